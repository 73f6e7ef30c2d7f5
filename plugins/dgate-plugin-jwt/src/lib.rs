//! The `jwt` plugin authenticates requests with a JSON Web Token (RFC 7519) in
//! `Authorization: Bearer` (RFC 6750), a query parameter or a cookie.
//!
//! Consumers sign tokens with their own keys, or an issuer signs them and publishes its key set.
//! [`dgate_core::jwt`] verifies the tokens, and this crate determines the consumer.
//!
//! ```
//! use dgate_core::consumer::{Consumer, Consumers, Credential};
//! use dgate_core::{Body, Error, Exchange, HookLayer, Pipeline, Plugin, Setup};
//! use dgate_plugin_jwt::{Jwt, JwtConfig};
//! use tower::ServiceExt;
//! # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let credential = serde_json::json!({"jwt": {"key": "ann-key", "secret": "a secret of 32 bytes or some more"}});
//! let credential: Credential = serde_json::from_value(credential)?;
//! let consumers = Consumers::new(vec![Consumer::new("ann", vec![credential])]).expect("one only");
//! let jwt = Jwt::new(JwtConfig::default(), &Setup::default()).expect("valid").among(consumers.into());
//! let stack = Pipeline::builder()
//!     .layer(HookLayer::plugin(jwt))
//!     .service(Pipeline::handler(|ctx: Exchange| async move { ctx.identity().unwrap().name.clone() }));
//!
//! let error = stack.clone().oneshot(http::Request::new(Body::empty())).await.unwrap_err();
//! assert_eq!(Error::classify(error).status(), 401);
//! let token = "eyJhbGciOiJIUzI1NiJ9.eyJpc3MiOiJhbm4ta2V5IiwiZXhwIjo0MTAyNDQ0ODAwfQ.\
//!              dn5iIQy82Dej2gRcdldDA3aST4UXK_qoTfNNKM8YgKc";
//! let request = http::Request::get("/").header("authorization", format!("Bearer {token}")).body(Body::empty())?;
//! let response = stack.oneshot(request).await.expect("the token is ann's");
//! # Ok(()) }
//! ```

mod locations;
mod scopes;

pub use dgate_core::jwt::{Algorithm, check};

use dgate_core::authenticate::{self, Access, AuthenticationResult};
use dgate_core::consumer::{Consumers, Credential, DEFAULT_SCOPE, ScopedConsumers};
use dgate_core::jwt::bearer::{CHALLENGE, MIN_FETCH_INTERVAL, unauthorized_with_challenge};
use dgate_core::jwt::{
    Claims, InvalidToken, Issuer, RefreshPolicy, Rules, SignatureVerifier, Token, VerifyError,
    algorithm_of, identity_from_claims,
};
use dgate_core::plugin::{Behavior, CacheRole, CredentialMatch, Fact, Login, Placement};
use dgate_core::units::Duration;
use dgate_core::{
    BoxError, Error, Exchange, FieldError, Flow, Guard, Plugin, Request, Setup, plugin,
};
use http::{HeaderValue, StatusCode, Uri, header};
use locations::TokenLocations;
use schemars::JsonSchema;
use scopes::RequiredScopes;
use serde::Deserialize;
use std::net::IpAddr;
use std::sync::Arc;

/// Authenticates requests by a JSON Web Token, from an identity provider or a consumer.
#[non_exhaustive]
#[derive(Clone, Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct JwtConfig {
    /// URL of the issuer's JSON Web Key Set (JWKS, RFC 7517). If set, every valid token from
    /// `issuer` is accepted. Otherwise, tokens are verified against consumers' `jwt` credentials.
    #[schemars(length(min = 1))]
    pub jwks_uri: Option<String>,
    /// Expected value of the `iss` claim. Required with `jwks_uri`. `"*"` accepts any issuer that
    /// shares the key set, and tokens without `iss`.
    #[schemars(length(min = 1))]
    pub issuer: Option<String>,
    /// Accepted values of the `aud` claim. Required with `jwks_uri`. `["*"]` accepts any audience,
    /// including tokens issued for other applications.
    pub audiences: Vec<String>,
    /// Accepted signature algorithms. An empty list accepts each key's own algorithm. With
    /// `jwks_uri`, `HS…` is never accepted.
    pub algorithms: Vec<Algorithm>,
    /// The claim that is matched against the `key` of a consumer's credential. `kid` may also be
    /// in the token's header. Default `iss`.
    #[schemars(length(min = 1))]
    pub key_claim: String,
    /// Allowed clock skew when checking `exp` and `nbf`. Default 60s.
    pub leeway: Duration,
    /// How long the key set is cached before it is fetched again. At least 1s. Default 10m.
    pub refresh: Duration,
    /// Query parameters that can carry the token if `Authorization` has none.
    pub query_names: Vec<String>,
    /// Cookies that can carry the token if neither `Authorization` nor a query parameter has one.
    pub cookie_names: Vec<String>,
    /// Removes the token from the request. Default true.
    pub hide_credentials: bool,
    /// The consumer to use for requests without a token. If unset, such requests are rejected.
    /// Invalid tokens are always rejected.
    #[schemars(length(min = 1))]
    pub anonymous: Option<String>,
    /// Accepts the consumers in these `scopes`. If several scopes contain a credential, the first
    /// one wins. Default `[default]`.
    #[schemars(length(min = 1, max = 64))]
    pub consumer_scopes: Vec<String>,
    /// URL of this API's protected resource metadata (RFC 9728), advertised in `WWW-Authenticate`
    /// on 401 responses. MCP clients use it to discover how to authenticate.
    pub resource_metadata: Option<String>,
    /// OAuth scopes that a token must all have, in its `scope` or `scp` claim. A token that lacks
    /// one is rejected with 403 and `insufficient_scope`.
    pub scopes: Vec<String>,
}

impl Default for JwtConfig {
    fn default() -> Self {
        Self {
            jwks_uri: None,
            issuer: None,
            audiences: Vec::new(),
            algorithms: Vec::new(),
            key_claim: KEY_CLAIM.to_owned(),
            leeway: Duration::from_secs(60),
            refresh: Duration::from_secs(600),
            query_names: Vec::new(),
            cookie_names: Vec::new(),
            hide_credentials: true,
            anonymous: None,
            consumer_scopes: vec![DEFAULT_SCOPE.to_owned()],
            resource_metadata: None,
            scopes: Vec::new(),
        }
    }
}

const KEY_CLAIM: &str = "iss";

/// The value of `issuer`, or the only item of `audiences`, that disables the check.
const ANY: &str = "*";

/// The domains that public DNS does not resolve.
const PRIVATE_DOMAINS: [&str; 8] = [
    ".consul",
    ".home.arpa",
    ".internal",
    ".lan",
    ".local",
    ".localhost",
    ".svc",
    ".test",
];

/// Whether a URL may be fetched over the internet without TLS.
fn is_public_cleartext(url: &str) -> bool {
    let uri = Uri::try_from(url).unwrap_or_default();
    if uri.scheme_str() != Some("http") {
        return false;
    }
    let host = uri.host().unwrap_or_default().to_ascii_lowercase();
    let host = host.trim_matches(['[', ']', '.']);
    let is_private = match host.parse::<IpAddr>().map(|ip| ip.to_canonical()) {
        Ok(IpAddr::V4(ip)) => {
            // Clusters and VPNs also use the shared address space of RFC 6598.
            let is_shared = matches!(ip.octets(), [100, 64..128, ..]);
            ip.is_loopback() || ip.is_private() || ip.is_link_local() || is_shared
        }
        Ok(IpAddr::V6(ip)) => ip.is_loopback() || ip.is_unique_local(),
        Err(_) => !host.contains('.') || PRIVATE_DOMAINS.iter().any(|end| host.ends_with(end)),
    };
    !is_private
}

impl JwtConfig {
    /// Reports the checks that are omitted for a provider's tokens, and then removes the checks that
    /// are explicitly disabled.
    fn with_explicit_checks(mut self, setup: &Setup) -> Self {
        if self.jwks_uri.is_some() {
            if self.issuer.is_none() {
                let detail = "`jwks_uri` has no `issuer`, so the tokens of the provider's other tenants may be accepted: \
                              set `issuer` to your tokens' `iss` claim, or to \"*\" for any issuer";
                setup.warn_outdated("/issuer", detail);
            }
            if self.audiences.is_empty() {
                let detail = "`jwks_uri` has no `audiences`, so tokens for other applications are accepted: set \
                              `audiences` to your tokens' `aud` claim, or to [\"*\"] for any audience";
                setup.warn_outdated("/audiences", detail);
            }
            self.issuer.take_if(|issuer| *issuer == ANY);
        }
        if self.audiences == [ANY] {
            self.audiences.clear();
        } else if self.audiences.iter().any(|audience| audience == ANY) {
            let detail = "`*` accepts any audience only as the single item of `audiences`: remove it, or the other items";
            setup.warn_outdated("/audiences", detail);
        }
        self
    }
}

/// The `jwt` plugin, which authenticates requests with JSON Web Tokens.
pub struct Jwt {
    access: Access,
    /// The value of `WWW-Authenticate`, without a reason.
    challenge: HeaderValue,
    anonymous: Option<String>,
    keys: Keys,
    locations: TokenLocations,
    scopes: RequiredScopes,
}

/// A token with a valid signature and valid claims.
struct VerifiedToken {
    proof: AuthenticationResult,
    has_scopes: bool,
}

impl VerifiedToken {
    /// Takes the consumer from the claims of an issuer's token.
    fn from_claims(claims: Claims, scopes: &RequiredScopes) -> Result<Self, InvalidToken> {
        Ok(Self {
            has_scopes: scopes.are_granted(&claims),
            proof: identity_from_claims(claims)?,
        })
    }
}

/// The source of the keys.
enum Keys {
    Consumers(Box<ConsumerKeys>),
    Issuer(Box<Issuer>),
}

/// Verifies tokens against consumers' `jwt` credentials.
struct ConsumerKeys {
    /// The claim with the `key` of the credential.
    claim: String,
    /// The accepted algorithms, or all if empty.
    algorithms: Vec<Algorithm>,
    rules: Rules,
    signatures: SignatureVerifier,
}

/// The `key` of the credential that a token names. As in Kong, a claim takes precedence over the
/// `kid` in the token's header.
fn credential_key<'t>(token: &'t Token<'_>, claim: &str) -> Option<&'t str> {
    match token.claim(claim) {
        None if claim == "kid" => token.kid.as_deref(),
        key => key,
    }
}

/// Classifies a constant token set by another plugin. Only the issuer is checked.
fn recognize(config: &JwtConfig, text: &[u8], consumers: &Consumers) -> CredentialMatch {
    let Ok(token) = Token::parse(text) else {
        return CredentialMatch::Refused;
    };
    let issuer = credential_key(&token, &config.key_claim);
    if config.jwks_uri.is_some() {
        if config.issuer.is_some() && config.issuer.as_deref() != issuer {
            return CredentialMatch::Refused;
        }
        return CredentialMatch::Accepted(None);
    }
    let consumers = consumers.in_scopes(&config.consumer_scopes);
    match issuer.and_then(|issuer| consumers.owner_of_issuer(issuer)) {
        Some(owner) => CredentialMatch::Accepted(Some(owner.to_owned())),
        None => CredentialMatch::Refused,
    }
}

/// Builds a challenge that includes the `resource_metadata` URL verbatim.
fn challenge_with_metadata(url: &str) -> Result<HeaderValue, FieldError> {
    let invalid = || {
        let detail = "expected a URL such as `https://mcp.example.com/.well-known/oauth-protected-resource/mcp`";
        FieldError::new("/resource_metadata", detail)
    };
    let uri = Uri::try_from(url).map_err(|_| invalid())?;
    let is_absolute = matches!(uri.scheme_str(), Some("http" | "https"));
    if !is_absolute || !url.is_ascii() || url.contains(['"', '\\', ' ']) {
        return Err(invalid());
    }
    let parameter = format!(", resource_metadata=\"{url}\"");
    HeaderValue::try_from([CHALLENGE.as_bytes(), parameter.as_bytes()].concat())
        .map_err(|_| invalid())
}

#[plugin]
impl Plugin for Jwt {
    const NAME: &'static str = "jwt";
    const CACHE_ROLE: CacheRole = CacheRole::Shapes;
    const PLACEMENT: Placement = Placement::AccessControl;
    const CONSUMERS: bool = true;
    type Config = JwtConfig;

    fn new(config: JwtConfig, setup: &Setup) -> Result<Self, BoxError> {
        let config = config.with_explicit_checks(setup);
        if config.jwks_uri.as_deref().is_some_and(is_public_cleartext) {
            let detail = "`jwks_uri` is not encrypted, so anyone on the network path can replace the keys and forge tokens: \
                          use `https`, a private IP address, or an internal name such as `keycloak` or `keycloak.auth.svc`";
            setup.warn_outdated("/jwks_uri", detail);
        }
        if config.jwks_uri.is_none() && config.refresh != JwtConfig::default().refresh {
            let detail = "`refresh` has no effect without `jwks_uri`: remove it";
            setup.warn("/refresh", detail);
        }
        let locations = TokenLocations::new(&config)?;
        let mut login = Login::new(locations.credential_fields());
        login.http_scheme = Some("bearer");
        login.is_optional = config.anonymous.is_some();
        login.hides_credentials = config.hide_credentials;
        login.consumer_scopes.clone_from(&config.consumer_scopes);
        setup.authenticates(login);
        let settings = config.clone();
        let searched = locations.clone();
        setup.recognizes(Arc::new(move |field, value, consumers| {
            let Ok(value) = HeaderValue::from_bytes(value.as_bytes()) else {
                return CredentialMatch::Refused;
            };
            match searched.token_in_constant(field, &value) {
                Some(token) => recognize(&settings, token, consumers),
                None => CredentialMatch::Ignored,
            }
        }));
        setup.provides(Fact::Consumer);
        if !config.scopes.is_empty() {
            setup.declare("/scopes", Behavior::RejectsWith(StatusCode::FORBIDDEN));
        }
        let scopes = RequiredScopes::new(&config.scopes)?;
        let challenge = match &config.resource_metadata {
            Some(url) => challenge_with_metadata(url)?,
            None => CHALLENGE,
        };
        let challenge = scopes.add_to(challenge);
        Ok(Self {
            keys: Keys::new(&config, setup)?,
            access: Access::new(challenge.clone())
                .anonymous(config.anonymous.clone())
                .consumer_scopes(config.consumer_scopes.clone()),
            challenge,
            anonymous: config.anonymous,
            locations,
            scopes,
        })
    }

    fn consumer(&self) -> Option<&str> {
        self.anonymous.as_deref()
    }

    /// The synchronous fast path. Defers to `request_modifier` if the key set must be fetched.
    fn guard(&self, ctx: &Exchange, req: &mut Request) -> Flow<Guard> {
        if matches!(self.keys, Keys::Consumers(_)) {
            self.access.require_consumers(ctx)?;
        }
        let authorization =
            authenticate::original_header_values(ctx, req.headers(), &header::AUTHORIZATION);
        let refused = |reason: VerifyError| unauthorized_with_challenge(&self.challenge, reason);
        let token = self
            .locations
            .find(ctx, req, &authorization)
            .map_err(|reason| refused(reason.into()))?;
        let proof = match token {
            None => AuthenticationResult::Missing,
            Some(text) => match self
                .verify(ctx, &text)
                .inspect_err(|reason| explain(ctx, &text, *reason))
                .map_err(refused)?
            {
                Some(verified) => self.check_scopes(verified)?,
                None => return Ok(Guard::Undecided),
            },
        };
        self.admit(ctx, req, &authorization, proof)?;
        Ok(Guard::Passed)
    }

    async fn request_modifier(&self, ctx: &Exchange, mut req: Request) -> Flow<Request> {
        let authorization =
            authenticate::original_header_values(ctx, req.headers(), &header::AUTHORIZATION);
        let token = self
            .locations
            .find(ctx, &req, &authorization)
            .map_err(|reason| unauthorized_with_challenge(&self.challenge, reason))?;
        let verified = self
            .verify_with_new_keys(token.as_deref())
            .await
            .inspect_err(|reason| explain(ctx, token.as_deref().unwrap_or_default(), *reason))
            .map_err(|reason| self.error_after_fetch(reason))?;
        let proof = self.check_scopes(verified)?;
        self.admit(ctx, &mut req, &authorization, proof)?;
        Ok(req)
    }
}

impl Jwt {
    /// Authenticates against the given consumers instead of the route's consumers. Use this in
    /// stacks outside a gateway.
    #[doc(alias = "with_consumers")]
    pub fn among(mut self, consumers: Arc<Consumers>) -> Self {
        self.access = self.access.among(consumers);
        self
    }

    fn error_after_fetch(&self, reason: VerifyError) -> Error {
        let error = unauthorized_with_challenge(&self.challenge, reason);
        match &self.keys {
            Keys::Issuer(issuer) => issuer.add_cause(error),
            Keys::Consumers(_) => error,
        }
    }

    fn check_scopes(&self, token: VerifiedToken) -> Result<AuthenticationResult, Error> {
        if !token.has_scopes {
            return Err(self.scopes.insufficient(&self.challenge));
        }
        Ok(token.proof)
    }

    fn admit(
        &self,
        ctx: &Exchange,
        req: &mut Request,
        authorization: &[HeaderValue],
        proof: AuthenticationResult,
    ) -> Result<(), Error> {
        let has_token = matches!(proof, AuthenticationResult::Of { .. });
        self.access.admit(ctx, req.headers_mut(), proof)?;
        if has_token {
            self.locations.strip_tokens(ctx, req, authorization)?;
        }
        Ok(())
    }

    /// Verifies a token with the cached keys. Returns `None` if the key set must be fetched first.
    fn verify(&self, ctx: &Exchange, text: &[u8]) -> Result<Option<VerifiedToken>, VerifyError> {
        match &self.keys {
            Keys::Issuer(issuer) => {
                let claims = issuer.verify_now(text)?;
                let verified =
                    claims.map(|claims| VerifiedToken::from_claims(claims, &self.scopes));
                Ok(verified.transpose()?)
            }
            Keys::Consumers(keys) => {
                let consumers = self.access.scoped_consumers(ctx).ok_or(InvalidToken::Key);
                Ok(Some(keys.verify(consumers, text, &self.scopes)?))
            }
        }
    }

    /// Refreshes the issuer's key set, unless it was fetched too recently, and then verifies the
    /// token.
    async fn verify_with_new_keys(
        &self,
        token: Option<&[u8]>,
    ) -> Result<VerifiedToken, VerifyError> {
        let text = token.ok_or(InvalidToken::Malformed)?;
        match &self.keys {
            Keys::Issuer(issuer) => {
                let claims = issuer.refresh_and_verify(text).await?;
                Ok(VerifiedToken::from_claims(claims, &self.scopes)?)
            }
            Keys::Consumers(_) => Err(InvalidToken::Key.into()),
        }
    }
}

/// Adds the claim that caused a rejection to the live trace.
fn explain(ctx: &Exchange, text: &[u8], reason: VerifyError) {
    let claim = match reason {
        VerifyError::Rejected(InvalidToken::Expired) => "exp",
        VerifyError::Rejected(InvalidToken::NotYet) => "nbf",
        VerifyError::Rejected(InvalidToken::Issuer | InvalidToken::Key) => "iss",
        VerifyError::Rejected(InvalidToken::Audience) => "aud",
        _ => return,
    };
    if ctx.is_traced()
        && let Ok(token) = Token::parse(text)
    {
        ctx.trace_note(|| match token.claims.get(claim) {
            Some(value) => format!("the claim `{claim}` is {value}"),
            None => format!("the claim `{claim}` is missing"),
        });
        if reason == VerifyError::Rejected(InvalidToken::Key)
            && let Some(kid) = &token.kid
        {
            ctx.trace_note(|| format!("`kid` is {kid:?}"));
        }
    }
}

impl ConsumerKeys {
    fn verify(
        &self,
        consumers: Result<ScopedConsumers<'_>, InvalidToken>,
        text: &[u8],
        scopes: &RequiredScopes,
    ) -> Result<VerifiedToken, InvalidToken> {
        let token = Token::parse(text)?;
        // Check the claims first, because signature verification is expensive.
        self.rules.check(&token.claims)?;
        let key_id = credential_key(&token, &self.claim).ok_or(InvalidToken::Key)?;
        let found = consumers?.by_issuer(key_id).ok_or(InvalidToken::Key)?;
        let Credential::Jwt(credential) = found.credential else {
            return Err(InvalidToken::Key);
        };
        let accepted = self.algorithms.is_empty() || self.algorithms.contains(&token.algorithm);
        if algorithm_of(credential) != Some(token.algorithm) || !accepted {
            return Err(InvalidToken::Algorithm);
        }
        let key = self.signatures.key(credential).ok_or(InvalidToken::Key)?;
        self.signatures.verify(&key, &token)?;
        Ok(VerifiedToken {
            proof: found.into(),
            has_scopes: scopes.are_granted(&token.claims),
        })
    }
}

impl Keys {
    fn new(config: &JwtConfig, setup: &Setup) -> Result<Self, FieldError> {
        let invalid = |field: &str, detail: &str| Err(FieldError::new(field, detail));
        let rules = Rules::new(config.leeway).audiences(config.audiences.iter().cloned());
        let Some(url) = &config.jwks_uri else {
            if config.issuer.is_some() {
                return invalid("/issuer", "`issuer` needs `jwks_uri`, the URL of its keys");
            }
            return Ok(Self::Consumers(Box::new(ConsumerKeys {
                claim: config.key_claim.clone(),
                algorithms: config.algorithms.clone(),
                rules,
                signatures: SignatureVerifier::default(),
            })));
        };
        if config.key_claim != KEY_CLAIM {
            let detail = "`key_claim` has no effect with `jwks_uri`: remove it";
            return invalid("/key_claim", detail);
        }
        let rules = match &config.issuer {
            Some(issuer) if HeaderValue::from_bytes(issuer.as_bytes()).is_err() => {
                return invalid("/issuer", "expected visible ASCII characters");
            }
            Some(issuer) => rules.issuer(issuer),
            None => rules,
        };
        if let Some(index) = config
            .algorithms
            .iter()
            .position(|algorithm| algorithm.is_symmetric())
        {
            let detail = format!(
                "{} needs a shared secret, but a key set contains only public keys",
                config.algorithms[index]
            );
            return invalid(&format!("/algorithms/{index}"), &detail);
        }
        if config.refresh.get() < std::time::Duration::from_secs(1) {
            return invalid("/refresh", "expected 1s or more");
        }
        let algorithms = if config.algorithms.is_empty() {
            Algorithm::ALL
                .into_iter()
                .filter(|algorithm| !algorithm.is_symmetric())
                .collect()
        } else {
            config.algorithms.clone()
        };
        let refresh = RefreshPolicy {
            age: config.refresh.get(),
            min_interval: MIN_FETCH_INTERVAL,
        };
        let issuer = Issuer::with_key_set(rules, url, algorithms, refresh)
            .map_err(|detail| FieldError::new("/jwks_uri", detail))?;
        issuer.report_outages(setup.condition_flag());
        issuer.log_in_namespace(setup.namespace_for_log().as_deref());
        Ok(Self::Issuer(Box::new(issuer)))
    }
}
