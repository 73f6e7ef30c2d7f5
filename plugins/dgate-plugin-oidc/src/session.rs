//! Defines the data stored in a session cookie, and the decrypted session that requests use.

use crate::claims::AccessGroups;
use crate::config::{ForwardToken, OidcConfig};
use crate::logouts::{Logouts, Registration, Subjects};
use crate::user::User;
use data_encoding::BASE64URL_NOPAD;
use dgate_core::jwt::Claims;
use http::HeaderValue;
use serde::{Deserialize, Serialize};

/// The content of the cookie.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct SessionData {
    /// A random number that stays the same after each refresh.
    pub(crate) login: u64,
    /// The time of the login.
    pub(crate) began: u64,
    pub(crate) id_token: Jwt,
    /// See [`claims_to_retain`](crate::claims::claims_to_retain).
    pub(crate) earlier_claims: Claims,
    /// The claims of the userinfo endpoint that the ID token lacks.
    pub(crate) more_claims: Claims,
    /// Whether the provider has a userinfo endpoint that returned no claims.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) lacks_userinfo: bool,
    /// Present if the access token is a JWT.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) access_groups: Option<AccessGroups>,
    /// The `sid` claim from the login, which refreshed tokens may omit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) provider_session: Option<String>,
    /// Stored only if it is forwarded to the upstream.
    pub(crate) access_token: Option<String>,
    pub(crate) refresh_token: Option<String>,
    /// When the tokens are refreshed.
    pub(crate) refresh_at: u64,
    /// When the user must log in again.
    pub(crate) ends_at: u64,
}

impl SessionData {
    /// The claims of the ID tokens and of the userinfo endpoint.
    pub(crate) fn claims(&self) -> Claims {
        let mut claims = self.earlier_claims.clone();
        claims.extend(self.more_claims.clone());
        claims.extend(self.id_token.claims());
        claims
    }

    /// Returns the subjects through which a logout can revoke this session.
    pub(crate) fn subjects(&self, registration: &Registration) -> Subjects {
        let mut claims = self.id_token.claims();
        if let Some(id) = &self.provider_session {
            claims.insert("sid".to_owned(), id.clone().into());
        }
        registration.subjects(&claims, Some(self.login))
    }
}

/// A JWT: its header, its claims as JSON, and its signature. JSON compresses much better than its
/// Base64.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Jwt(String, String, String);

impl Jwt {
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let (head, rest) = text.split_once('.')?;
        let (claims, signature) = rest.split_once('.')?;
        let claims = String::from_utf8(BASE64URL_NOPAD.decode(claims.as_bytes()).ok()?).ok()?;
        Some(Self(head.to_owned(), claims, signature.to_owned()))
    }

    pub(crate) fn text(&self) -> String {
        let Self(head, claims, signature) = self;
        let claims = BASE64URL_NOPAD.encode(claims.as_bytes());
        format!("{head}.{claims}.{signature}")
    }

    pub(crate) fn claims(&self) -> Claims {
        let Self(_, claims, _) = self;
        serde_json::from_str(claims).unwrap_or_default()
    }
}

/// Identifies a cookie: the Base64 of its nonce and of its authentication tag. It is as secret as
/// the cookie.
pub(crate) type SessionId = [u8; 36];

pub(crate) fn session_id(cookie: &[u8]) -> Option<SessionId> {
    let mut id = [0; 36];
    id[..16].copy_from_slice(cookie.first_chunk::<16>()?);
    id[16..].copy_from_slice(cookie.last_chunk::<20>()?);
    Some(id)
}

/// A decrypted session cookie and the values derived from it.
pub(crate) struct Session {
    pub(crate) id: SessionId,
    pub(crate) cookie: String,
    /// See [`Site::scope`](crate::site::Site::scope).
    pub(crate) scope: String,
    pub(crate) content: SessionData,
    pub(crate) user: User,
    pub(crate) subjects: Subjects,
    /// `Authorization` for the upstream.
    pub(crate) bearer: Option<HeaderValue>,
    /// Approximate memory usage in bytes.
    pub(crate) weight: u32,
}

fn bearer_header(token: &str) -> Option<HeaderValue> {
    let mut value = HeaderValue::try_from(format!("Bearer {token}")).ok()?;
    value.set_sensitive(true);
    Some(value)
}

impl Session {
    /// Returns `None` if the user name or token is not a valid header value, or if `content` lacks
    /// data that the configuration requires.
    pub(crate) fn new(
        cookie: String,
        scope: &str,
        content: SessionData,
        config: &OidcConfig,
        registration: &Registration,
    ) -> Option<Self> {
        let mut claims = content.claims();
        if let Some(groups) = &content.access_groups {
            groups.add_to(&mut claims, &config.groups_claim)?;
        }
        let token = match config.forward_token {
            ForwardToken::None => None,
            ForwardToken::Access => Some(content.access_token.clone()?),
            ForwardToken::Id => Some(content.id_token.text()),
        };
        let bearer = match token {
            Some(token) => Some(bearer_header(&token)?),
            None => None,
        };
        let claims_size = serde_json::to_vec(&claims).map_or(0, |json| json.len());
        // A rough estimate: fixed overhead, the cookie and its decoded tokens, and the parsed
        // claims, which are several times larger than their JSON.
        let size = 1024 + 3 * cookie.len() + 8 * claims_size;
        Some(Self {
            id: session_id(cookie.as_bytes())?,
            weight: u32::try_from(size).unwrap_or(u32::MAX),
            user: User::from_claims(claims, config, content.lacks_userinfo)?,
            subjects: content.subjects(registration),
            scope: scope.to_owned(),
            cookie,
            content,
            bearer,
        })
    }

    pub(crate) fn is_logged_out(&self, logouts: &Logouts) -> bool {
        logouts.is_revoked(&self.subjects, self.content.began)
    }

    pub(crate) fn needs_refresh(&self, now: u64) -> bool {
        self.content.refresh_token.is_some() && now >= self.content.refresh_at
    }
}
