//! The `hmac-auth` plugin authenticates consumers by verifying request signatures made with a
//! shared secret. It supports RFC 9421 and the older `Authorization: Signature` format.

mod digest;
mod draft;
mod signed;
mod standard;

use dgate_core::authenticate::{self, Access, AuthenticationResult};
use dgate_core::body::with_read_timeout;
use dgate_core::consumer::{Consumers, Credential, DEFAULT_SCOPE};
use dgate_core::plugin::{Behavior, CacheRole, Fact, Login, Placement};
use dgate_core::units::Duration;
use dgate_core::{
    Body, BoxError, Error, Exchange, FieldError, Flow, Plugin, Request, Setup, plugin,
};
use digest::Digest;
use hmac::{Hmac, KeyInit, Mac};
use http::{HeaderName, HeaderValue, header};
use schemars::JsonSchema;
use serde::Deserialize;
use sha2::Sha256;
use signed::{Message, UnverifiedSignature};
use standard::{SIGNATURE, SIGNATURE_INPUT};
use std::sync::Arc;

const CHALLENGE: HeaderValue =
    HeaderValue::from_static("Signature realm=\"dgate\",headers=\"(request-target) host date\"");
/// The timeout between body frames when the plugin runs outside a gateway.
const BODY_TIMEOUT: Duration = Duration::from_secs(60);

/// Authenticates consumers by HMAC request signatures (RFC 9421).
#[non_exhaustive]
#[derive(Clone, Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct HmacAuthConfig {
    /// Maximum difference between a signature's timestamp and the gateway's clock. At least 1s.
    /// Default 5m.
    pub max_age: Duration,
    /// Removes the signature from the request. Default true.
    pub hide_credentials: bool,
    /// The consumer to use for unsigned requests. If unset, such requests are rejected. Invalid
    /// signatures are always rejected.
    #[schemars(length(min = 1))]
    pub anonymous: Option<String>,
    /// Accepts the consumers in these `scopes`. If several scopes contain a credential, the first
    /// one wins. Default `[default]`.
    #[schemars(length(min = 1, max = 64))]
    pub consumer_scopes: Vec<String>,
}

impl Default for HmacAuthConfig {
    fn default() -> Self {
        Self {
            max_age: Duration::from_secs(300),
            hide_credentials: true,
            anonymous: None,
            consumer_scopes: vec![DEFAULT_SCOPE.to_owned()],
        }
    }
}

/// The `hmac-auth` plugin, which authenticates consumers by request signature.
#[derive(Clone, Debug)]
pub struct HmacAuth {
    access: Access,
    config: HmacAuthConfig,
}

/// A valid signature.
struct ValidSignature {
    proof: AuthenticationResult,
    digest: Option<Digest>,
    /// The headers with the signature.
    signature_headers: Vec<HeaderName>,
}

#[plugin]
impl Plugin for HmacAuth {
    const NAME: &'static str = "hmac-auth";
    const CACHE_ROLE: CacheRole = CacheRole::Shapes;
    const PLACEMENT: Placement = Placement::AccessControl;
    const CONSUMERS: bool = true;
    type Config = HmacAuthConfig;

    fn new(config: HmacAuthConfig, setup: &Setup) -> Result<Self, BoxError> {
        let mut login = Login::new(vec![
            Fact::header(SIGNATURE),
            Fact::header(header::AUTHORIZATION),
        ]);
        login.signed = vec![Fact::query("*"), Fact::Body];
        login
            .signed
            .extend(["host", "content-digest", "digest"].map(Fact::header));
        login.is_optional = config.anonymous.is_some();
        login.hides_credentials = config.hide_credentials;
        login.consumer_scopes.clone_from(&config.consumer_scopes);
        setup.authenticates(login);
        setup.declare("", Behavior::SignsMethod);
        setup.provides(Fact::Consumer);
        if config.max_age.get().as_secs() == 0 {
            return Err(FieldError::new("/max_age", "expected 1s or more").into());
        }
        let access = Access::new(CHALLENGE)
            .anonymous(config.anonymous.clone())
            .consumer_scopes(config.consumer_scopes.clone());
        Ok(Self { access, config })
    }

    fn consumer(&self) -> Option<&str> {
        self.config.anonymous.as_deref()
    }

    async fn request_modifier(&self, ctx: &Exchange, req: Request) -> Flow<Request> {
        self.access.require_consumers(ctx)?;
        let (mut head, body) = req.into_parts();
        let Some(valid) = self
            .verify(ctx, &Message::new(ctx, &head))
            .map_err(unauthorized)?
        else {
            self.access
                .admit(ctx, &mut head.headers, AuthenticationResult::Missing)?;
            return Ok(Request::from_parts(head, body));
        };
        let body = with_read_timeout(
            body,
            ctx.route()
                .map_or(Some(BODY_TIMEOUT.get()), |route| route.body_timeout),
        );
        let body = match valid.digest {
            Some(digest) => digest.verify(body).await?,
            None => {
                if digest::is_empty(body).await? {
                    Body::empty()
                } else {
                    let detail = "the request has a body, so the signature must also cover `content-digest` or `digest`";
                    return Err(unauthorized(detail).into());
                }
            }
        };
        self.access.admit(ctx, &mut head.headers, valid.proof)?;
        if self.config.hide_credentials {
            for name in &valid.signature_headers {
                authenticate::hide(ctx, &mut head.headers, name);
            }
        }
        Ok(Request::from_parts(head, body))
    }
}

impl HmacAuth {
    /// Authenticates against the given consumers instead of the route's consumers. Use this in
    /// stacks outside a gateway.
    #[doc(alias = "with_consumers")]
    pub fn among(mut self, consumers: Arc<Consumers>) -> Self {
        self.access = self.access.among(consumers);
        self
    }

    /// Verifies the request's signature, if present. The error message is sent to the client.
    fn verify(
        &self,
        ctx: &Exchange,
        message: &Message<'_>,
    ) -> Result<Option<ValidSignature>, String> {
        let find = |id: &str| self.access.scoped_consumers(ctx)?.by_hmac_id(id);
        let authorization = message.header(&header::AUTHORIZATION).unwrap_or_default();
        let (signed, signature_headers) = match (
            draft::credentials(&authorization),
            message.header(&SIGNATURE_INPUT),
        ) {
            (Some(credentials), _) => (
                draft::parse(message, credentials)?,
                vec![header::AUTHORIZATION],
            ),
            (None, Some(input)) => {
                let signed = standard::parse(message, &input, |id| find(id).is_some())?;
                (signed, vec![SIGNATURE, SIGNATURE_INPUT])
            }
            (None, None) => return Ok(None),
        };
        signed.check_time(self.config.max_age.get())?;
        let digest = Digest::from_message(message, &signed)?;
        let found = find(&signed.key_id).filter(|found| is_signed_with(&signed, found.credential));
        let found = found.ok_or("the signature is wrong, or its key is unknown or has expired")?;
        Ok(Some(ValidSignature {
            proof: found.into(),
            digest,
            signature_headers,
        }))
    }
}

fn is_signed_with(signed: &UnverifiedSignature, credential: &Credential) -> bool {
    let Credential::Hmac(credential) = credential else {
        return false;
    };
    let mac = Hmac::<Sha256>::new_from_slice(credential.secret.as_bytes());
    // `verify_slice` compares in constant time.
    mac.is_ok_and(|mac| {
        mac.chain_update(&signed.base)
            .verify_slice(&signed.signature)
            .is_ok()
    })
}

fn unauthorized(detail: impl Into<String>) -> Error {
    authenticate::unauthorized(&CHALLENGE).with_detail(detail)
}
