//! Configuration for the `oidc` plugin, and validation that its schema cannot express.

use dgate_core::plugin::{Behavior, Sensitive};
use dgate_core::units::Duration;
use dgate_core::{FieldError, Setup};
use http::Uri;
use schemars::JsonSchema;
use serde::Deserialize;
use std::collections::BTreeMap;
use std::fmt;
use std::net::IpAddr;

/// The path of the discovery document, below the issuer.
pub(crate) const DISCOVERY_PATH: &str = "/.well-known/openid-configuration";

pub(crate) const GOOGLE: &str = "https://accounts.google.com";

/// Providers with public sign-up.
const OPEN_ISSUERS: &[&str] = &[
    GOOGLE,
    "https://access.line.me",
    "https://api.login.yahoo.com",
    "https://appleid.apple.com",
    "https://codeberg.org",
    "https://discord.com",
    "https://gitea.com",
    "https://gitlab.com",
    "https://huggingface.co",
    "https://id.twitch.tv/oauth2",
    "https://identity.xero.com",
    "https://kauth.kakao.com",
    "https://login.live.com",
    "https://login.microsoftonline.com/9188040d-6c67-4c5b-b112-36a304b66dad/v2.0",
    "https://login.microsoftonline.com/common/v2.0",
    "https://login.microsoftonline.com/consumers/v2.0",
    "https://login.microsoftonline.com/organizations/v2.0",
    "https://login.salesforce.com",
    "https://orcid.org",
    "https://slack.com",
    "https://www.dropbox.com",
    "https://www.facebook.com",
    "https://www.linkedin.com/oauth",
    "https://www.paypal.com",
];

/// A session must outlast the redirect that follows the login.
const MIN_SESSION: Duration = Duration::from_secs(5);
/// Browsers keep a cookie for 400 days at most.
const MAX_SESSION: Duration = Duration::from_secs(400 * 86_400);

/// Authorization parameters that the plugin sets, or that would change the login flow.
const RESERVED_PARAMETERS: [&str; 9] = [
    "client_id",
    "code_challenge",
    "code_challenge_method",
    "nonce",
    "redirect_uri",
    "response_mode",
    "response_type",
    "scope",
    "state",
];

/// Signs users in with an OpenID Connect provider (single sign-on).
#[non_exhaustive]
#[derive(Clone, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct OidcConfig {
    /// The provider's issuer URL, as it appears in the `iss` claim. `http://` is allowed only for
    /// loopback addresses.
    pub issuer: String,
    /// The application's client ID, as registered with the provider.
    #[schemars(length(min = 1))]
    pub client_id: String,
    /// The client secret, usually given as `${secret:NAME}`. Without a secret, only PKCE protects
    /// the authorization code.
    #[serde(default)]
    #[schemars(with = "Option<Sensitive<String>>", length(min = 1))]
    pub client_secret: Option<String>,
    /// The scopes to request. Some providers require `offline_access` to issue refresh tokens.
    #[serde(default = "scopes")]
    pub scopes: Vec<String>,
    /// Allowlist of verified email addresses, such as `ann@example.com` or `*@example.com`.
    /// `["*"]` allows every account. A provider with public sign-up requires this field or an `acl`.
    #[serde(default)]
    pub emails: Vec<String>,
    /// Maximum session lifetime. Users must then log in again, even if their tokens were refreshed.
    #[serde(default = "session")]
    pub session: Duration,
    /// Which token to forward to the upstream in `Authorization: Bearer`.
    #[serde(default)]
    pub forward_token: ForwardToken,
    /// Path prefix for the `/login`, `/callback`, `/logout` and `/backchannel-logout` endpoints.
    #[serde(default = "path")]
    pub path: String,
    /// The claim that lists the user's groups, in the ID token, userinfo response or access token.
    /// Use dots for nested claims, as in `realm_access.roles`.
    #[serde(default = "groups_claim")]
    #[schemars(length(min = 1))]
    pub groups_claim: String,
    /// Additional query parameters for the authorization request, such as `audience` or
    /// `acr_values`.
    #[serde(default)]
    pub parameters: BTreeMap<String, String>,
    /// The provider's full logout URL, if its discovery document does not list a working one.
    #[serde(default)]
    pub logout_url: Option<String>,
    /// The path or URL to redirect to after logout. It must be registered with the provider.
    #[serde(default)]
    pub after_logout: Option<String>,
    /// The address at which the gateway reaches the provider, such as `http://keycloak:8080`.
    /// Browsers still use `issuer`.
    #[serde(default)]
    pub internal_url: Option<String>,
    /// A domain whose hosts share one session, such as `example.com`. All its subdomains receive
    /// the cookie.
    #[serde(default)]
    pub cookie_domain: Option<String>,
    /// Separates routes that do not trust each other. Only routes with the same zone share
    /// sessions and logouts.
    #[serde(default)]
    #[schemars(length(min = 1))]
    pub session_zone: Option<String>,
    /// The single host within `cookie_domain` that the provider redirects back to. A route with
    /// this plugin must match that host.
    #[serde(default)]
    pub callback_host: Option<String>,
    /// Also accepts the provider's tokens for one of these audiences in `Authorization: Bearer`.
    #[serde(default)]
    pub bearer_audiences: Vec<String>,
}

/// Which token to forward to the upstream.
#[non_exhaustive]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, serde::Serialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(inline)]
pub enum ForwardToken {
    /// No token.
    #[default]
    None,
    /// The access token.
    Access,
    /// The ID token.
    Id,
}

fn scopes() -> Vec<String> {
    ["openid", "profile", "email"].map(Into::into).into()
}

fn session() -> Duration {
    Duration::from_secs(12 * 3600)
}

fn groups_claim() -> String {
    "groups".to_owned()
}

fn path() -> String {
    "/oidc".to_owned()
}

impl OidcConfig {
    /// Creates a default configuration for a public client, which has no client secret.
    pub fn new(issuer: impl Into<String>, client_id: impl Into<String>) -> Self {
        Self {
            issuer: issuer.into(),
            client_id: client_id.into(),
            client_secret: None,
            scopes: scopes(),
            emails: Vec::new(),
            session: session(),
            forward_token: ForwardToken::None,
            path: path(),
            groups_claim: groups_claim(),
            parameters: BTreeMap::new(),
            logout_url: None,
            after_logout: None,
            internal_url: None,
            cookie_domain: None,
            session_zone: None,
            callback_host: None,
            bearer_audiences: Vec::new(),
        }
    }

    /// Validates and normalizes the settings.
    pub(crate) fn checked(mut self, setup: &Setup) -> Result<Self, FieldError> {
        // Provider consoles often show the discovery URL instead of the issuer.
        self.issuer = self
            .issuer
            .trim_end_matches(DISCOVERY_PATH)
            .trim_end_matches('/')
            .to_owned();
        if !is_secure(&self.issuer) || self.issuer.contains(['?', '#', '@']) {
            let detail = "expected a URL such as `https://id.example.com`, without a query; `http://` is only for loopback and for `internal_url`";
            return Err(FieldError::new("/issuer", detail));
        }
        if !(MIN_SESSION.get()..=MAX_SESSION.get()).contains(&self.session.get()) {
            return Err(FieldError::new(
                "/session",
                "expected at least 5s, and at most 400d",
            ));
        }
        if let Some(index) = self.scopes.iter().position(|scope| !is_scope(scope)) {
            return Err(FieldError::new(
                format!("/scopes/{index}"),
                "expected one scope per list item",
            ));
        }
        if !self.scopes.iter().any(|scope| scope == "openid") {
            self.scopes.insert(0, "openid".to_owned());
        }
        if let Some(name) = RESERVED_PARAMETERS
            .iter()
            .find(|name| self.parameters.contains_key(**name))
        {
            return Err(FieldError::new(
                format!("/parameters/{name}"),
                "the plugin controls this parameter: remove it",
            ));
        }
        if self.logout_url.as_ref().is_some_and(|url| !is_secure(url)) {
            return Err(FieldError::new(
                "/logout_url",
                "expected a URL that starts with `https://`",
            ));
        }
        if let Some(target) = &self.after_logout
            && !is_path_or_url(target)
        {
            return Err(FieldError::new(
                "/after_logout",
                "expected a path such as `/bye`, or a URL",
            ));
        }
        self.check_internal_url()?;
        self.check_domain()?;
        self.path.truncate(self.path.trim_end_matches('/').len());
        // A secret from a file often ends with a line break.
        self.client_secret = self
            .client_secret
            .map(|secret| secret.trim_end_matches(['\r', '\n']).to_owned());
        let is_issuer = |issuer: &&str| issuer.eq_ignore_ascii_case(&self.issuer);
        if self.emails.is_empty() && OPEN_ISSUERS.iter().any(is_issuer) {
            setup.declare("/issuer", Behavior::AdmitsPublicAccounts);
        }
        self.warn_about_likely_mistakes(setup);
        Ok(self)
    }

    fn check_internal_url(&mut self) -> Result<(), FieldError> {
        let Some(url) = &mut self.internal_url else {
            return Ok(());
        };
        *url = url
            .trim_end_matches(DISCOVERY_PATH)
            .trim_end_matches('/')
            .to_owned();
        let is_http = url.starts_with("http://") || url.starts_with("https://");
        let has_host = url
            .parse::<Uri>()
            .is_ok_and(|uri| uri.host().is_some_and(|host| !host.is_empty()));
        if !is_http || !has_host || url.contains(['?', '#', '@']) {
            let detail = "expected a URL such as `http://keycloak:8080`, without a query";
            return Err(FieldError::new("/internal_url", detail));
        }
        Ok(())
    }

    fn check_domain(&mut self) -> Result<(), FieldError> {
        if let Some(domain) = &mut self.cookie_domain {
            *domain = domain.trim_start_matches('.').to_ascii_lowercase();
            if !is_domain(domain) {
                let detail =
                    "expected a domain such as `example.com`, without `*`, a scheme or a port";
                return Err(FieldError::new("/cookie_domain", detail));
            }
        }
        let Some(authority) = &mut self.callback_host else {
            return Ok(());
        };
        authority.make_ascii_lowercase();
        let invalid = |detail: &str| Err(FieldError::new("/callback_host", detail));
        let (host, port) = authority.split_once(':').unwrap_or((authority, "443"));
        if !is_domain(host) || port.parse::<u16>().is_err() {
            return invalid(
                "expected a host such as `auth.example.com`, without a scheme or a path",
            );
        }
        match &self.cookie_domain {
            Some(domain) if is_in_domain(host, domain) => Ok(()),
            Some(domain) => invalid(&format!(
                "`{host}` cannot set cookies for `{domain}`: use a host in `cookie_domain`"
            )),
            None => invalid(
                "`callback_host` needs `cookie_domain`: set it to the hosts' common parent domain",
            ),
        }
    }

    fn warn_about_likely_mistakes(&self, setup: &Setup) {
        if self.logout_url.is_some() && self.after_logout.is_some() {
            let detail = "`after_logout` has no effect with `logout_url`: put the target into the query of that URL";
            setup.warn("/after_logout", detail);
        }
        if self
            .parameters
            .get("max_age")
            .is_some_and(|text| text.parse::<u64>().is_err())
        {
            let detail = "`max_age` is not checked: write a number of seconds, such as `\"300\"`";
            setup.warn_outdated("/parameters/max_age", detail);
        }
    }
}

/// Whether a name has two labels or more, and is not an IP address.
fn is_domain(name: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
    let is_label = |label: &str| !label.is_empty() && label.bytes().all(is_allowed);
    name.contains('.') && name.split('.').all(is_label) && name.parse::<IpAddr>().is_err()
}

/// Whether a host is a domain or one of its subdomains.
pub(crate) fn is_in_domain(host: &str, domain: &str) -> bool {
    let Some(start) = host.len().checked_sub(domain.len()) else {
        return false;
    };
    let (subdomain, end) = host.as_bytes().split_at(start);
    end.eq_ignore_ascii_case(domain.as_bytes()) && matches!(subdomain, [] | [.., b'.'])
}

fn is_scope(text: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_graphic() && !b"\",\\".contains(&byte);
    !text.is_empty() && text.bytes().all(is_allowed)
}

fn is_path_or_url(text: &str) -> bool {
    text.parse::<Uri>()
        .is_ok_and(|uri| text.starts_with('/') || uri.scheme().is_some())
}

/// Whether secrets may be sent to a URL.
pub(crate) fn is_secure(url: &str) -> bool {
    let Ok(uri) = url.parse::<Uri>() else {
        return false;
    };
    let host = uri.host().unwrap_or("").trim_matches(['[', ']']);
    let is_loopback = host == "localhost"
        || host.ends_with(".localhost")
        || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback());
    match uri.scheme_str() {
        Some("https") => !host.is_empty(),
        Some("http") => is_loopback,
        _ => false,
    }
}

impl fmt::Debug for OidcConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("OidcConfig")
            .field("issuer", &self.issuer)
            .field("client_id", &self.client_id)
            .finish_non_exhaustive()
    }
}
