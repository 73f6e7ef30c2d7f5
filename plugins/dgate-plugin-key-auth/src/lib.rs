//! The `key-auth` plugin authenticates consumers by API key.
//!
//! ```
//! use dgate_core::consumer::{Consumer, Consumers, Credential};
//! use dgate_core::{Body, Exchange, HookLayer, Pipeline};
//! use dgate_plugin_key_auth::{KeyAuth, KeyAuthConfig};
//! use tower::ServiceExt;
//! # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), dgate_core::BoxError> {
//! let ann = Consumer::new("ann", vec![Credential::Key("s3cret".into())]);
//! let consumers = Consumers::new(vec![ann]).expect("no duplicate keys");
//! let key_auth = KeyAuth::new(KeyAuthConfig::default())?.among(consumers.into());
//! let stack = Pipeline::builder()
//!     .layer(HookLayer::plugin(key_auth))
//!     .service(Pipeline::handler(|_: Exchange| async { "hello" }));
//! let request = http::Request::get("/?a=1").header("apikey", "s3cret");
//! let response = stack.oneshot(request.body(Body::empty())?).await?;
//! assert_eq!(response.status(), 200);
//! # Ok(()) }
//! ```

use dgate_core::authenticate::{self, Access, AuthenticationResult};
use dgate_core::consumer::{Consumers, DEFAULT_SCOPE, ScopedConsumers};
use dgate_core::plugin::{CacheRole, CredentialMatch, Fact, Login, Placement};
use dgate_core::query::parameters;
use dgate_core::{
    BoxError, Error, ErrorKind, Exchange, FieldError, Flow, Guard, Plugin, Request, Setup, plugin,
};
use http::{HeaderName, HeaderValue, header};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// Authenticates consumers by an API key.
#[non_exhaustive]
#[derive(Clone, Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct KeyAuthConfig {
    /// Names of the headers and query parameters that can carry the API key. In `Authorization`,
    /// the key can have a `Bearer` prefix. Default `[apikey]`.
    #[schemars(length(min = 1))]
    pub key_names: Vec<String>,
    /// Where to look for the API key: `header`, `query` or both. Default both.
    #[schemars(length(min = 1))]
    pub r#in: Vec<KeyLocation>,
    /// Removes the key from the request. Default true.
    pub hide_credentials: bool,
    /// The consumer to use for requests without a key. If unset, such requests are rejected.
    /// Invalid keys are always rejected.
    pub anonymous: Option<String>,
    /// Accepts the consumers in these `scopes`. If several scopes contain a credential, the first
    /// one wins. Default `[default]`.
    #[schemars(length(min = 1, max = 64))]
    pub consumer_scopes: Vec<String>,
}

/// Where to look for the API key.
#[non_exhaustive]
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum KeyLocation {
    /// In a header.
    Header,
    /// In a query parameter.
    Query,
}

impl Default for KeyAuthConfig {
    fn default() -> Self {
        Self {
            key_names: vec!["apikey".to_owned()],
            r#in: vec![KeyLocation::Header, KeyLocation::Query],
            hide_credentials: true,
            anonymous: None,
            consumer_scopes: vec![DEFAULT_SCOPE.to_owned()],
        }
    }
}

impl KeyAuthConfig {
    /// Sets the names of the headers and query parameters that may carry the API key.
    pub fn key_names(mut self, names: impl IntoIterator<Item = impl Into<String>>) -> Self {
        self.key_names = names.into_iter().map(Into::into).collect();
        self
    }

    /// The headers and query parameters that can carry the key.
    fn credentials(&self) -> Vec<Fact> {
        let mut facts = Vec::new();
        for place in &self.r#in {
            facts.extend(self.key_names.iter().map(|name| match place {
                KeyLocation::Header => Fact::header(name),
                KeyLocation::Query => Fact::query(name),
            }));
        }
        facts
    }

    /// Allows requests without an API key, and attributes them to the named consumer.
    pub fn anonymous(mut self, consumer: impl Into<String>) -> Self {
        self.anonymous = Some(consumer.into());
        self
    }
}

/// The `key-auth` plugin, which authenticates consumers by API key.
#[derive(Clone, Debug)]
pub struct KeyAuth {
    access: Access,
    anonymous: Option<String>,
    /// The headers with keys, if any.
    headers: Vec<HeaderName>,
    /// The query parameters with keys, if any.
    params: Vec<String>,
    hide: bool,
    /// The error message that tells a client where to send its key.
    missing_key_message: String,
}

impl KeyAuth {
    /// Creates the plugin.
    ///
    /// # Errors
    /// `key_names` or `in` is empty, or a name is not valid for a header.
    pub fn new(config: KeyAuthConfig) -> Result<Self, FieldError> {
        let names = &config.key_names;
        let places = &config.r#in;
        if places.is_empty() {
            return Err(FieldError::new("/in", "expected `header`, `query` or both"));
        }
        if names.is_empty() {
            return Err(FieldError::new("/key_names", "expected a name"));
        }
        let mut headers = Vec::new();
        for (index, name) in names.iter().enumerate() {
            let pointer = format!("/key_names/{index}");
            if name.is_empty() {
                return Err(FieldError::new(pointer, "expected a name"));
            }
            if places.contains(&KeyLocation::Header) {
                headers.push(name.parse().map_err(|_| {
                    FieldError::new(pointer, format!("invalid header name `{name}`"))
                })?);
            }
        }
        let missing_key_message = missing_key_message(&names[0], places);
        let params = if places.contains(&KeyLocation::Query) {
            config.key_names
        } else {
            Vec::new()
        };
        let challenge = HeaderValue::from_static("Key");
        Ok(Self {
            access: Access::new(challenge)
                .anonymous(config.anonymous.clone())
                .consumer_scopes(config.consumer_scopes.clone()),
            anonymous: config.anonymous,
            headers,
            params,
            hide: config.hide_credentials,
            missing_key_message,
        })
    }

    /// Authenticates against the given consumers instead of the route's consumers. Use this in
    /// stacks outside a gateway.
    #[doc(alias = "with_consumers")]
    pub fn among(mut self, consumers: Arc<Consumers>) -> Self {
        self.access = self.access.among(consumers);
        self
    }

    /// Calls `visit` for each key in the request's headers and query.
    fn for_each_key(&self, ctx: &Exchange, req: &Request, mut visit: impl FnMut(&[u8])) {
        for name in &self.headers {
            for value in authenticate::original_header_values(ctx, req.headers(), name) {
                if let Some(key) = key_in(name, &value) {
                    visit(key);
                }
            }
        }
        if !self.params.is_empty() {
            let original = authenticate::original_uri(ctx);
            if let Some(query) = original.as_ref().unwrap_or(req.uri()).query() {
                for parameter in parameters(query) {
                    let name = parameter.name();
                    if self.params.iter().any(|listed| *listed == name) {
                        visit(parameter.value().as_bytes());
                    }
                }
            }
        }
    }

    fn has_different_keys(&self, ctx: &Exchange, req: &Request) -> bool {
        let mut first_key = None;
        let mut is_different = false;
        self.for_each_key(ctx, req, |key| {
            is_different |= first_key.get_or_insert_with(|| key.to_vec()).as_slice() != key;
        });
        is_different
    }

    fn check(&self, ctx: &Exchange, req: &mut Request) -> Result<(), Error> {
        self.access.require_consumers(ctx)?;
        let mut proof = AuthenticationResult::Missing;
        let mut keys = 0_usize;
        self.for_each_key(ctx, req, |key| {
            if keys == 0 {
                proof = self.verify(ctx, key);
            }
            keys += 1;
        });
        // The upstream might use a different key from the one verified here. Comparing them in a
        // second pass saves a copy of the key on the fast path.
        if keys > 1 && self.has_different_keys(ctx, req) {
            proof = AuthenticationResult::Wrong("the request has more than one API key");
        }
        if let AuthenticationResult::Wrong(reason) = proof {
            // As in RFC 6750, `error` tells a wrong credential from a missing one.
            let challenge = HeaderValue::from_static("Key error=\"invalid_key\"");
            return Err(authenticate::unauthorized(&challenge).with_detail(reason));
        }
        let has_key = !matches!(proof, AuthenticationResult::Missing);
        if let Err(error) = self.access.admit(ctx, req.headers_mut(), proof) {
            if !has_key && error.kind() == ErrorKind::Unauthorized {
                return Err(error.with_detail(self.missing_key_message.as_str()));
            }
            return Err(error);
        }
        if self.hide && has_key {
            self.strip(ctx, req)?;
        }
        Ok(())
    }

    fn verify(&self, ctx: &Exchange, key: &[u8]) -> AuthenticationResult {
        let consumers = self.access.scoped_consumers(ctx);
        match consumers.and_then(|consumers| consumers.by_key(key)) {
            Some(found) => found.into(),
            None if consumers.is_some_and(|consumers| consumers.has_expired(key)) => {
                AuthenticationResult::Wrong("the API key has expired")
            }
            None => AuthenticationResult::Wrong("the API key is not valid"),
        }
    }

    fn strip(&self, ctx: &Exchange, req: &mut Request) -> Result<(), Error> {
        for name in &self.headers {
            let is_key = |value: &HeaderValue| key_in(name, value).is_some();
            if *name != header::AUTHORIZATION || req.headers().get_all(name).iter().any(is_key) {
                authenticate::hide(ctx, req.headers_mut(), name);
            }
        }
        authenticate::hide_parameters(ctx, req.uri_mut(), &self.params)
    }
}

/// The message for a request without a key. It prefers the header, because URLs end up in logs.
fn missing_key_message(name: &str, places: &[KeyLocation]) -> String {
    let place = if places.contains(&KeyLocation::Header) {
        "header"
    } else {
        "query parameter"
    };
    format!("the API key is missing: send it in the {place} `{name}`")
}

/// Finds the key in the value of a header. In `Authorization`, the key is the whole value or
/// follows `Bearer`. Other schemes are ignored.
fn key_in<'a>(name: &HeaderName, value: &'a HeaderValue) -> Option<&'a [u8]> {
    let value = value.as_bytes();
    if *name != header::AUTHORIZATION {
        return Some(value);
    }
    key_in_authorization(value)
}

fn key_in_authorization(value: &[u8]) -> Option<&[u8]> {
    match value.split_first_chunk::<7>() {
        Some((scheme, key)) if scheme.eq_ignore_ascii_case(b"bearer ") => Some(key.trim_ascii()),
        _ if value.contains(&b' ') => None,
        _ => Some(value),
    }
}

/// Classifies a constant API key set by another plugin.
fn recognize(place: &Fact, value: &str, consumers: ScopedConsumers<'_>) -> CredentialMatch {
    let mut key = value.as_bytes();
    if Fact::header(header::AUTHORIZATION).includes(place) {
        let Some(found) = key_in_authorization(key) else {
            return CredentialMatch::Ignored;
        };
        key = found;
    }
    match consumers.owner_of_key(key) {
        Some(owner) => CredentialMatch::Accepted(Some(owner.to_owned())),
        None => CredentialMatch::Refused,
    }
}

#[plugin]
impl Plugin for KeyAuth {
    const NAME: &'static str = "key-auth";
    const CACHE_ROLE: CacheRole = CacheRole::Shapes;
    const PLACEMENT: Placement = Placement::AccessControl;
    const CONSUMERS: bool = true;
    type Config = KeyAuthConfig;

    fn new(config: KeyAuthConfig, setup: &Setup) -> Result<Self, BoxError> {
        let mut login = Login::new(config.credentials());
        login.is_optional = config.anonymous.is_some();
        login.hides_credentials = config.hide_credentials;
        login.consumer_scopes.clone_from(&config.consumer_scopes);
        setup.authenticates(login);
        let scopes = config.consumer_scopes.clone();
        setup.recognizes(Arc::new(move |place, value, consumers| {
            recognize(place, value, consumers.in_scopes(&scopes))
        }));
        setup.provides(Fact::Consumer);
        Ok(Self::new(config)?)
    }

    fn consumer(&self) -> Option<&str> {
        self.anonymous.as_deref()
    }

    fn guard(&self, ctx: &Exchange, req: &mut Request) -> Flow<Guard> {
        self.check(ctx, req)?;
        Ok(Guard::Passed)
    }
}
