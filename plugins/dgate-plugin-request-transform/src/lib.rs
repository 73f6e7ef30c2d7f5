//! `request-transform`: changes the headers, query and JSON body of requests.
//!
//! ```
//! use dgate_core::{Body, Exchange, Pipeline, Request, Response, plugin};
//! use dgate_plugin_request_transform::{RequestTransform, RequestTransformConfig};
//! use tower::{ServiceExt, service_fn};
//! # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), dgate_core::BoxError> {
//! let mut config = RequestTransformConfig::default();
//! config.remove.headers.push("x-internal".to_owned());
//! config.set.query.insert("version".to_owned(), "2".to_owned());
//! let layer = plugin::new::<RequestTransform>(config)?;
//! let stack = Pipeline::builder()
//!     .layer(layer)
//!     .service(service_fn(|req: Request| async move {
//!         assert!(!req.headers().contains_key("x-internal"));
//!         assert_eq!(req.uri(), "/list?page=1&version=2");
//!         Ok::<_, std::convert::Infallible>(Response::new(Body::empty()))
//!     }));
//! let request = http::Request::get("/list?page=1").header("x-internal", "1").body(Body::empty())?;
//! stack.oneshot(request).await?;
//! # Ok(()) }
//! ```

mod effects;
mod header_aliases;
mod keep;
mod method;
mod query;
mod query_aliases;
mod query_string;
mod warnings;

pub use keep::Allowlists;
pub use method::NewMethod;

use dgate_core::body::with_read_timeout;
use dgate_core::exchange::CredentialSource;
use dgate_core::layer::body_limit;
use dgate_core::plugin::{CacheRole, Fact, Placement};
use dgate_core::transform::{BodyTransform, HeaderOperations, JsonOperations};
use dgate_core::transform_operations;
use dgate_core::units::Size;
use dgate_core::upstream::{AssignedHost, PassProxyAuthorization, UnsolicitedUpgrade};
use dgate_core::{
    Body, BoxError, Error, ErrorKind, Exchange, Flow, Plugin, Request, Setup, plugin,
};
use header_aliases::HeaderAliases;
use http::uri::PathAndQuery;
use http::{HeaderMap, HeaderName, HeaderValue, Uri, header};
use keep::Filter;
use query::QueryOperations;
use query_string::QueryString;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::collections::BTreeMap;
use std::time::Duration;

/// The timeout between body frames when the plugin runs outside a gateway.
const BODY_TIMEOUT: Duration = Duration::from_secs(60);

/// Changes the headers, the query string and the JSON body of requests.
#[non_exhaustive]
#[derive(Clone, Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct RequestTransformConfig {
    /// Allowlists of fields to forward, applied before all other operations.
    pub keep: Allowlists,
    /// Fields to delete.
    pub remove: Removals,
    /// Fields to rename. An existing field with the new name is overwritten.
    pub rename: Renames,
    /// New values for existing fields.
    pub replace: Values,
    /// Fields to set, overwriting any values from the client.
    pub set: Values,
    /// Fields to add if the client has not sent them.
    pub add: Values,
    /// Values to append, even if the field already exists.
    pub append: Values,
    /// Replaces the method. `GET` also removes the body.
    pub method: Option<NewMethod>,
    /// A URL-encoded query string, such as `v=2&id={request.query.id}`, that replaces the original
    /// before the other operations.
    pub query_string: Option<String>,
    /// Sends `Upgrade: websocket` even if the client did not request an upgrade. If the upstream
    /// accepts that upgrade, the client gets 502.
    pub offer_websocket: bool,
    /// Maximum size of a JSON body to transform, or of a URL-encoded form to check. Larger requests
    /// get 413 `body_too_large`. Default 1MiB.
    pub max_body: Size,
    /// Replaces placeholders such as `{client.ip}` in the values of headers and query parameters.
    /// Default true.
    pub placeholders: bool,
}

impl Default for RequestTransformConfig {
    fn default() -> Self {
        Self {
            keep: Allowlists::default(),
            remove: Removals::default(),
            rename: Renames::default(),
            replace: Values::default(),
            set: Values::default(),
            add: Values::default(),
            append: Values::default(),
            method: None,
            query_string: None,
            offer_websocket: false,
            max_body: Size::mib(1),
            placeholders: true,
        }
    }
}

/// Fields to delete.
#[non_exhaustive]
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
#[schemars(inline)]
pub struct Removals {
    /// Names of the headers to remove. `*` is a wildcard, as in `X-Internal-*`.
    pub headers: Vec<String>,
    /// Names of the query parameters to remove. `*` is a wildcard, as in `utm_*`.
    pub query: Vec<String>,
    /// JSON Pointers to the body fields to remove, such as `/user/password` or `/users/*/password`.
    pub json: Vec<String>,
}

/// Fields to rename, as maps from old name to new name.
#[non_exhaustive]
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
#[schemars(inline)]
pub struct Renames {
    /// Maps old header names to new names.
    pub headers: BTreeMap<String, String>,
    /// Maps old query parameter names to new names.
    pub query: BTreeMap<String, String>,
    /// Moves body fields, as a map from old JSON Pointer to new JSON Pointer.
    pub json: BTreeMap<String, String>,
}

/// Values for headers, query parameters and JSON body fields.
#[non_exhaustive]
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
#[schemars(inline)]
pub struct Values {
    /// Maps header names to values.
    pub headers: BTreeMap<String, String>,
    /// Maps query parameter names to values.
    pub query: BTreeMap<String, String>,
    /// Maps JSON Pointers in the body to any JSON values.
    pub json: BTreeMap<String, Value>,
}

/// The `request-transform` plugin, which modifies request headers, query parameters and JSON
/// bodies.
pub struct RequestTransform {
    method: Option<NewMethod>,
    filter: Option<Filter>,
    aliases: Option<HeaderAliases>,
    headers: HeaderOperations,
    query: QueryOperations,
    query_string: Option<QueryString>,
    offers_websocket: bool,
    /// Whether `set` supplies `Proxy-Authorization`. A client's value is never forwarded.
    sets_proxy_authorization: bool,
    /// Whether the operations always remove or overwrite the client's `Host`.
    changes_host: bool,
    host_sources: Vec<HeaderName>,
    credential_source: Option<CredentialSource>,
    body: BodyTransform,
}

#[plugin]
impl Plugin for RequestTransform {
    const NAME: &'static str = "request-transform";
    const CACHE_ROLE: CacheRole = CacheRole::Shapes;
    const PLACEMENT: Placement = Placement::AfterGuards;
    type Config = RequestTransformConfig;

    fn new(config: RequestTransformConfig, setup: &Setup) -> Result<Self, BoxError> {
        warnings::warn(&config, setup);
        effects::declare(&config, setup);
        let headers = transform_operations!(config.headers);
        let headers = HeaderOperations::with_placeholders(headers, config.placeholders, setup)?;
        let headers = headers.with_set(&config.set.headers, config.placeholders, setup)?;
        let aliases = HeaderAliases::new(&config, setup)?;
        let filter = Filter::new(config.keep.headers.as_deref(), config.rename.headers.keys())?;
        let query = QueryOperations::new(&config, setup)?;
        let query_string = config.query_string.as_ref();
        let query_string =
            query_string.map(|text| QueryString::new(text, config.placeholders, setup));
        let json = JsonOperations::new(transform_operations!(config.json))?;
        let json = json.with_set(&config.set.json)?;
        let body = BodyTransform::for_requests(json, config.max_body);
        if body.is_empty() && config.max_body != RequestTransformConfig::default().max_body {
            let detail = "`max_body` has no effect without an operation on `json`: to limit all bodies, set `max_body` on the route";
            setup.warn("/max_body", detail);
        }
        let removes_body = config.method == Some(NewMethod::Get);
        if removes_body && !body.is_empty() {
            let detail = "`method: GET` removes the body, so the operations on `json` have no effect: remove them";
            setup.warn("/method", detail);
        }
        if removes_body || !body.is_empty() {
            setup.overwrites(Fact::Body);
        }
        setup.renders_in_place();
        let mut set_names = config.set.headers.keys();
        Ok(Self {
            sets_proxy_authorization: set_names
                .any(|name| name.eq_ignore_ascii_case("proxy-authorization")),
            changes_host: warnings::changes_header(&config, "host"),
            host_sources: host_sources(&config),
            credential_source: effects::credential_source(&config),
            method: config.method,
            filter,
            aliases,
            headers,
            query,
            query_string: query_string.transpose()?,
            offers_websocket: config.offer_websocket,
            body,
        })
    }

    async fn request_modifier(&self, ctx: &Exchange, mut req: Request) -> Flow<Request> {
        self.headers.keep(ctx, &req);
        self.query.capture_placeholders(ctx, &req);
        if let Some(query_string) = &self.query_string {
            query_string.capture_placeholders(ctx, &req);
        }
        if let Some(aliases) = &self.aliases {
            aliases.capture_placeholders(ctx, &req);
        }
        if let Some(method) = self.method {
            method.apply(ctx, &mut req)?;
        }
        let (mut head, mut body) = req.into_parts();
        // Transform the body first, because header operations may change the headers that describe
        // it.
        if !self.body.is_empty() {
            body = Box::pin(self.transform_body(ctx, &mut head.headers, body)).await?;
        }
        if let Some(filter) = &self.filter {
            filter.apply(&mut head.headers);
        }
        if let Some(aliases) = &self.aliases {
            aliases.apply(ctx, &mut head.headers);
        }
        let mut host_sources = self.host_sources.iter();
        let writes_host =
            self.changes_host || host_sources.any(|name| head.headers.contains_key(name));
        self.headers.apply_for(ctx, &mut head.headers, false);
        if writes_host && let Some(host) = head.headers.get(header::HOST) {
            ctx.set_call_var(AssignedHost(host.clone()));
        }
        if self.sets_proxy_authorization {
            ctx.set_call_var(PassProxyAuthorization);
        }
        if let Some(source) = self.credential_source {
            ctx.record_credential_source(source);
        }
        if self.offers_websocket && !ctx.wants_upgrade() {
            offer_websocket(ctx, &mut head.headers);
        }
        if !self.query.is_empty() || self.query_string.is_some() {
            head.uri = self.target(ctx, head.uri)?;
        }
        Ok(Request::from_parts(head, body))
    }
}

impl RequestTransform {
    async fn transform_body(
        &self,
        ctx: &Exchange,
        headers: &mut HeaderMap,
        mut body: Body,
    ) -> Result<Body, Error> {
        let timeout = ctx
            .route()
            .map_or(Some(BODY_TIMEOUT), |route| route.body_timeout);
        if !self
            .body
            .applies_to_request(headers, &mut body, timeout)
            .await?
        {
            return Ok(body);
        }
        let body = with_read_timeout(body_limit::buffered(ctx, body)?, timeout);
        self.body.apply_to_request(headers, body).await
    }

    fn target(&self, ctx: &Exchange, uri: Uri) -> Result<Uri, Error> {
        let query = match &self.query_string {
            None => self.query.apply(ctx, uri.query().unwrap_or("")),
            Some(text) if self.query.is_empty() => text.render(ctx)?,
            Some(text) => self.query.apply(ctx, &text.render(ctx)?),
        };
        let target = match query.as_str() {
            "" => uri.path().to_owned(),
            query => format!("{}?{query}", uri.path()),
        };
        // The original target is valid, and additions are encoded, so only the length can be
        // invalid.
        let too_long = |cause: BoxError| Error::new(ErrorKind::UriTooLong).with_cause(cause);
        let target: PathAndQuery = target
            .try_into()
            .map_err(|e: http::uri::InvalidUri| too_long(e.into()))?;
        let mut parts = uri.into_parts();
        parts.path_and_query = Some(target);
        Uri::from_parts(parts).map_err(|e| too_long(e.into()))
    }
}

/// The headers that `rename` turns into `Host`.
fn host_sources(config: &RequestTransformConfig) -> Vec<HeaderName> {
    let renames = config.rename.headers.iter();
    let sources = renames.filter(|(_, to)| to.eq_ignore_ascii_case("host"));
    sources.filter_map(|(from, _)| from.parse().ok()).collect()
}

fn offer_websocket(ctx: &Exchange, headers: &mut HeaderMap) {
    headers.insert(header::UPGRADE, HeaderValue::from_static("websocket"));
    headers.append(header::CONNECTION, HeaderValue::from_static("upgrade"));
    ctx.set_call_var(UnsolicitedUpgrade);
}
