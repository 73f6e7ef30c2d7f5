//! `cors`: defines which other origins may read responses in a browser (Cross-Origin Resource
//! Sharing, Fetch standard §3.3).
//!
//! The plugin's [`CorsLayer`] adapts tower-http's layer for a gateway. It forwards `OPTIONS`
//! requests that are not preflights, removes the upstream's CORS headers, and adds CORS headers to
//! errors so that web pages can read them.
//!
//! ```
//! use dgate_core::{Body, Exchange, Pipeline};
//! use dgate_plugin_cors::{CorsConfig, CorsLayer};
//! use tower::ServiceExt;
//! # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), dgate_core::BoxError> {
//! let stack = Pipeline::builder()
//!     .layer(CorsLayer::new(CorsConfig::new(["https://app.test"]))?)
//!     .service(Pipeline::handler(|_: Exchange| async { "ok" }));
//! let request = http::Request::get("/").header("origin", "https://app.test").body(Body::empty())?;
//! let response = stack.oneshot(request).await?;
//! assert_eq!(response.headers()["access-control-allow-origin"], "https://app.test");
//! # Ok(()) }
//! ```
//!
//! [`CorsLayer`]: tower_http::cors::CorsLayer

mod preflight;

use dgate_core::grpc::Variant;
use dgate_core::origin_pattern::{OriginPattern, OriginSet};
use dgate_core::plugin::{Behavior, CacheRole};
use dgate_core::reply::mark_plugin_reply;
use dgate_core::units::Duration;
use dgate_core::{
    Body, BoxError, BoxFuture, Error, Exchange, FieldError, Pipeline, PipelineLayer, Plugin,
    Request, Response, Setup, plugin,
};
use http::{HeaderMap, HeaderName, HeaderValue, Method, header};
use parking_lot::Mutex;
use preflight::TracedPreflight;
use schemars::JsonSchema;
use serde::Deserialize;
use std::convert::Infallible;
use std::str::FromStr;
use std::sync::Arc;
use std::task::{Context, Poll};
use tower_http::cors;
use tower_layer::Layer;
use tower_service::Service;

/// Enables cross-origin resource sharing (CORS), so that web pages on other origins can call the
/// API.
#[non_exhaustive]
#[derive(Clone, Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct CorsConfig {
    /// Allowed origins: `https://app.example.com`, `*.example.com` for all subdomains over HTTP and
    /// HTTPS, `https://*.example.com` for HTTPS only, `/regex/` to match the whole origin, or `*`
    /// for any origin.
    #[schemars(length(min = 1))]
    pub allow_origins: Vec<String>,
    /// Allowed methods (case-insensitive), or `*`. Default GET, HEAD, POST.
    #[serde(default = "safelisted")]
    pub allow_methods: Vec<String>,
    /// Allows any method that a preflight requests, even with `allow_credentials`. Default false.
    #[serde(default)]
    pub allow_any_method: bool,
    /// Allowed request headers in addition to the CORS-safelisted ones. `*` allows all except
    /// `Authorization`, which must be listed by name.
    #[serde(default)]
    pub allow_headers: Vec<String>,
    /// Allows any header that a preflight requests, even with `allow_credentials`. Default false.
    #[serde(default)]
    pub allow_any_header: bool,
    /// Response headers that pages can read in addition to the CORS-safelisted ones, or `*`.
    #[serde(default)]
    pub expose_headers: Vec<String>,
    /// Allows cookies and credentials. None of the lists can then be `*`. Default false.
    #[serde(default)]
    pub allow_credentials: bool,
    /// Time for which browsers cache a preflight response, in whole seconds. By default, browsers
    /// use 5s.
    #[serde(default)]
    pub max_age: Option<Duration>,
    /// Allows public pages to reach a private network, if their preflight asks for it. Default
    /// false.
    #[serde(default)]
    pub allow_private_network: bool,
    /// Treats preflights like other `OPTIONS` requests, instead of answering them. Default false.
    #[serde(default)]
    pub ignore_preflights: bool,
}

/// The CORS-safelisted methods.
fn safelisted() -> Vec<String> {
    ["GET", "HEAD", "POST"].map(str::to_owned).into()
}

impl CorsConfig {
    /// Allows these origins with the safelisted methods and headers.
    pub fn new<T: Into<String>>(origins: impl IntoIterator<Item = T>) -> Self {
        Self {
            allow_origins: origins.into_iter().map(Into::into).collect(),
            allow_methods: safelisted(),
            allow_any_method: false,
            allow_headers: Vec::new(),
            allow_any_header: false,
            expose_headers: Vec::new(),
            allow_credentials: false,
            max_age: None,
            allow_private_network: false,
            ignore_preflights: false,
        }
    }

    /// Returns whether an `allow_origins` entry matches every website, as `*` and `/https?://.*/`
    /// do.
    pub fn is_open(entry: &str) -> bool {
        OriginPattern::parse(entry).is_ok_and(|pattern| pattern.is_open())
    }
}

/// Applies a CORS policy. Use it as a tower layer or as the `cors` plugin.
#[derive(Clone, Debug)]
pub struct CorsLayer {
    policy: cors::CorsLayer,
    /// `expose_headers` for preflight responses, where Gateway API requires it but tower-http omits
    /// it.
    exposed_headers: Option<Arc<HeaderValue>>,
    ignores_preflights: bool,
}

impl CorsLayer {
    /// Creates a layer with this policy.
    ///
    /// # Errors
    /// An invalid origin, method or header name, or `*` together with credentials.
    pub fn new(config: CorsConfig) -> Result<Self, FieldError> {
        let lists = [
            ("allow_origins", &config.allow_origins),
            ("allow_methods", &config.allow_methods),
            ("allow_headers", &config.allow_headers),
            ("expose_headers", &config.expose_headers),
        ];
        for (field, list) in lists {
            let wildcard_index = list.iter().position(|entry| entry == "*");
            if config.allow_credentials
                && let Some(index) = wildcard_index
            {
                let text = "`*` cannot be used with `allow_credentials`: list the allowed values (Fetch standard §3.3.5)";
                return Err(FieldError::new(format!("/{field}/{index}"), text));
            }
        }
        if config.allow_origins.is_empty() {
            return Err(FieldError::new(
                "/allow_origins",
                "needs at least 1 entry, has 0",
            ));
        }
        let mut patterns = Vec::with_capacity(config.allow_origins.len());
        for (index, entry) in config.allow_origins.iter().enumerate() {
            let pattern = OriginPattern::parse(entry);
            patterns
                .push(pattern.map_err(|e| FieldError::new(format!("/allow_origins/{index}"), e))?);
        }
        let mut layer = cors::CorsLayer::new()
            .allow_credentials(config.allow_credentials)
            .allow_private_network(config.allow_private_network)
            // Only `Origin` affects cacheable responses. Preflight responses also depend on other
            // headers, but proxies do not cache them.
            .vary([header::ORIGIN]);
        layer = if config.allow_origins.iter().any(|entry| entry == "*") {
            layer.allow_origin(cors::Any).vary([])
        } else {
            let origins = OriginSet::from_iter(patterns);
            layer.allow_origin(cors::AllowOrigin::predicate(move |origin, head| {
                let origin = origin.to_str().unwrap_or_default();
                let allowed = origins.matches(origin);
                if !allowed && let Some(ctx) = head.extensions.get() {
                    log_disallowed_origin(ctx, origin);
                }
                allowed
            }))
        };
        layer = match parse_list::<Method>("allow_methods", &config.allow_methods)? {
            _ if config.allow_any_method => {
                layer.allow_methods(cors::AllowMethods::mirror_request())
            }
            None => layer.allow_methods(cors::Any),
            Some(methods) => layer.allow_methods(
                methods
                    .into_iter()
                    .flat_map(case_variants)
                    .collect::<Vec<_>>(),
            ),
        };
        layer = match parse_list::<HeaderName>("allow_headers", &config.allow_headers)? {
            _ if config.allow_any_header => {
                layer.allow_headers(cors::AllowHeaders::mirror_request())
            }
            None => layer.allow_headers(cors::Any),
            Some(names) => layer.allow_headers(names),
        };
        layer = match parse_list::<HeaderName>("expose_headers", &config.expose_headers)? {
            None => layer.expose_headers(cors::Any),
            Some(names) => layer.expose_headers(names),
        };
        if let Some(age) = config.max_age {
            layer = layer.max_age(age.get());
        }
        let exposed_headers = HeaderValue::try_from(config.expose_headers.join(",")).ok();
        Ok(Self {
            policy: layer,
            exposed_headers: exposed_headers
                .filter(|names| !names.is_empty())
                .map(Arc::new),
            ignores_preflights: config.ignore_preflights,
        })
    }
}

/// Records a disallowed origin in the access log, because otherwise only the browser would notice
/// it.
fn log_disallowed_origin(ctx: &Exchange, origin: &str) {
    // Browsers also send `Origin` to the page's own site, which needs no permission.
    let address = ctx.client().address.as_ref();
    if !address.is_some_and(|address| address.same_origin) {
        ctx.record_denial(format!("cors does not allow the origin `{origin}`"));
    }
}

/// Parses a list, or returns `None` if it contains only `*`. Entries alongside `*` are preserved,
/// because the wildcard does not cover `Authorization`.
fn parse_list<T: FromStr>(field: &str, list: &[String]) -> Result<Option<Vec<T>>, FieldError> {
    if !list.is_empty() && list.iter().all(|entry| entry == "*") {
        return Ok(None);
    }
    let noun = if field == "allow_methods" {
        "method"
    } else {
        "header name"
    };
    let parsed = list.iter().enumerate().map(|(index, entry)| {
        let invalid = |_| {
            FieldError::new(
                format!("/{field}/{index}"),
                format!("invalid {noun} `{entry}`"),
            )
        };
        entry.parse().map_err(invalid)
    });
    parsed.collect::<Result<_, _>>().map(Some)
}

/// Returns the case variants of a method that browsers may send. Browsers uppercase six standard
/// methods and send all others as written (Fetch standard, "normalize a method").
fn case_variants(method: Method) -> impl Iterator<Item = Method> {
    const NORMALIZED: [Method; 6] = [
        Method::DELETE,
        Method::GET,
        Method::HEAD,
        Method::OPTIONS,
        Method::POST,
        Method::PUT,
    ];
    let upper = method.as_str().to_ascii_uppercase();
    let upper = upper.parse().unwrap_or_else(|_| method.clone());
    let is_sent_as_written = upper != method && !NORMALIZED.contains(&upper);
    let as_written = is_sent_as_written.then_some(method);
    [upper].into_iter().chain(as_written)
}

#[plugin]
impl Plugin for CorsLayer {
    const NAME: &'static str = "cors";
    const CACHE_ROLE: CacheRole = CacheRole::Outside;
    // Browsers send preflights without credentials, so this plugin must respond before
    // authentication can reject them. Only one instance applies, because two policies could
    // conflict.
    const EXCLUSIVE: bool = true;
    type Config = CorsConfig;

    fn new(config: CorsConfig, setup: &Setup) -> Result<Self, BoxError> {
        warn_about_ineffective_settings(&config, setup);
        if config.ignore_preflights {
            setup.declare("/ignore_preflights", Behavior::IgnoresPreflights);
        }
        Ok(Self::new(config)?)
    }

    fn layer(&self) -> Option<PipelineLayer> {
        Some(PipelineLayer::new(self.clone()))
    }
}

impl Layer<Pipeline> for CorsLayer {
    type Service = Cors;
    fn layer(&self, inner: Pipeline) -> Cors {
        Cors {
            inner: self.policy.layer(ErrorsAsResponses(inner)),
            exposed_headers: self.exposed_headers.clone(),
            ignores_preflights: self.ignores_preflights,
        }
    }
}

/// The service created by [`CorsLayer`].
#[derive(Clone, Debug)]
pub struct Cors {
    inner: cors::Cors<ErrorsAsResponses>,
    exposed_headers: Option<Arc<HeaderValue>>,
    ignores_preflights: bool,
}

/// Marks an `OPTIONS` request that must be forwarded. tower-http treats every `OPTIONS` request as
/// a preflight, so the method is temporarily changed to `GET`.
#[derive(Clone, Copy)]
struct ForwardedOptions;

impl Service<Request> for Cors {
    type Response = Response;
    type Error = BoxError;
    type Future = BoxFuture<Result<Response, BoxError>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), BoxError>> {
        self.inner.poll_ready(cx).map_err(|never| match never {})
    }

    fn call(&mut self, mut req: Request) -> Self::Future {
        let has = |name| req.headers().contains_key(name);
        let preflight = has(header::ORIGIN) && has(header::ACCESS_CONTROL_REQUEST_METHOD);
        if req.method() == Method::OPTIONS && (!preflight || self.ignores_preflights) {
            req.extensions_mut().insert(ForwardedOptions);
            *req.method_mut() = Method::GET;
        }
        let handles_preflight = req.method() == Method::OPTIONS;
        let traced = handles_preflight
            .then(|| TracedPreflight::new(&req))
            .flatten();
        let exposed_headers = self
            .exposed_headers
            .as_deref()
            .filter(|_| handles_preflight)
            .cloned();
        let is_grpc_web = Variant::from_request(&req).is_some_and(Variant::is_web);
        let future = self.inner.call(req);
        Box::pin(async move {
            let Ok(mut response) = future.await;
            if handles_preflight {
                response = mark_plugin_reply(response, CorsLayer::NAME);
            }
            if let Some(preflight) = traced {
                preflight.explain(response.headers());
            }
            // For a disallowed origin, tower-http omits only `Access-Control-Allow-Origin`. Remove
            // the other CORS headers too.
            if !response
                .headers()
                .contains_key(header::ACCESS_CONTROL_ALLOW_ORIGIN)
            {
                remove_policy_headers(&mut response);
            } else if let Some(names) = exposed_headers {
                response
                    .headers_mut()
                    .insert(header::ACCESS_CONTROL_EXPOSE_HEADERS, names);
            } else if is_grpc_web {
                expose_grpc_status(response.headers_mut());
            }
            let deferred = response.extensions_mut().remove::<DeferredError>();
            let Some(error) = deferred.and_then(|deferred| deferred.0.lock().take()) else {
                return Ok(response);
            };
            let mut error = Error::classify(error);
            for (name, value) in response.headers() {
                error = error.with_header(name.clone(), value.clone());
            }
            Err(error.into())
        })
    }
}

/// Lets a page read the result of a gRPC-Web call that has failed before its first message.
fn expose_grpc_status(headers: &mut HeaderMap) {
    const NAMES: &str = "grpc-status,grpc-message,grpc-status-details-bin";
    let all = match headers.get(header::ACCESS_CONTROL_EXPOSE_HEADERS) {
        // Extend the existing header, because some proxies drop repeated headers.
        Some(listed) if !listed.is_empty() => {
            HeaderValue::try_from([listed.as_bytes(), b",", NAMES.as_bytes()].concat()).ok()
        }
        _ => Some(HeaderValue::from_static(NAMES)),
    };
    if let Some(all) = all {
        headers.insert(header::ACCESS_CONTROL_EXPOSE_HEADERS, all);
    }
}

/// Wraps pipeline errors in placeholder responses, because tower-http only adds CORS headers to
/// responses. `Cors` unwraps the error afterwards.
#[derive(Clone, Debug)]
struct ErrorsAsResponses(Pipeline);

#[derive(Clone)]
struct DeferredError(Arc<Mutex<Option<BoxError>>>);

const ALLOW_PRIVATE_NETWORK: HeaderName =
    HeaderName::from_static("access-control-allow-private-network");

/// The CORS response headers, except for `ALLOW_PRIVATE_NETWORK`.
const POLICY_HEADERS: [HeaderName; 6] = [
    header::ACCESS_CONTROL_ALLOW_ORIGIN,
    header::ACCESS_CONTROL_ALLOW_CREDENTIALS,
    header::ACCESS_CONTROL_ALLOW_METHODS,
    header::ACCESS_CONTROL_ALLOW_HEADERS,
    header::ACCESS_CONTROL_EXPOSE_HEADERS,
    header::ACCESS_CONTROL_MAX_AGE,
];

/// Removes CORS headers that the upstream set, or that were generated for a disallowed origin.
fn remove_policy_headers(response: &mut Response) {
    // Most responses contain none of these headers, and one scan is cheaper than seven lookups.
    let mut names = response.headers().keys();
    if !names.any(|name| name.as_str().starts_with("access-control-")) {
        return;
    }
    for name in POLICY_HEADERS {
        response.headers_mut().remove(name);
    }
    response.headers_mut().remove(ALLOW_PRIVATE_NETWORK);
}

impl Service<Request> for ErrorsAsResponses {
    type Response = Response;
    type Error = Infallible;
    type Future = BoxFuture<Result<Response, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(())) // a pipeline is always ready
    }

    fn call(&mut self, mut req: Request) -> Self::Future {
        if req.extensions_mut().remove::<ForwardedOptions>().is_some() {
            *req.method_mut() = Method::OPTIONS;
        }
        let future = self.0.answer(req);
        Box::pin(async move {
            Ok(match future.await {
                Ok(mut response) => {
                    remove_policy_headers(&mut response);
                    response
                }
                Err(error) => {
                    let mut response = Response::new(Body::empty());
                    let deferred = DeferredError(Arc::new(Mutex::new(Some(error))));
                    response.extensions_mut().insert(deferred);
                    response
                }
            })
        })
    }
}

/// Warns about the entries that match nothing, or that browsers ignore.
fn warn_about_ineffective_settings(config: &CorsConfig, setup: &Setup) {
    for (index, entry) in config.allow_origins.iter().enumerate() {
        if let Ok(pattern) = OriginPattern::parse(entry)
            && let Some(detail) = pattern.warning()
        {
            setup.warn(format!("/allow_origins/{index}"), detail);
        }
    }
    let lists = [
        ("allow_methods", &config.allow_methods),
        ("allow_headers", &config.allow_headers),
        ("expose_headers", &config.expose_headers),
    ];
    for (field, list) in lists {
        for (index, entry) in list.iter().enumerate() {
            let detail = if entry.contains('*') && entry != "*" {
                format!("browsers take `{entry}` literally: list each name in `{field}`")
            } else if field == "expose_headers" && entry.eq_ignore_ascii_case("set-cookie") {
                "browsers never expose `Set-Cookie` to scripts: remove it; cookies only require `allow_credentials`".to_owned()
            } else {
                continue;
            };
            setup.warn(format!("/{field}/{index}"), detail);
        }
    }
    if config.allow_any_header && !config.allow_headers.is_empty() {
        let detail = "`allow_headers` has no effect with `allow_any_header`: remove one of them";
        setup.warn("/allow_headers", detail);
    }
    if let Some(age) = config.max_age
        && !age.is_zero()
        && age.as_secs() == 0
    {
        setup.warn(
            "/max_age",
            "`max_age` below 1s is rounded down to 0s: use at least 1s",
        );
    }
}
