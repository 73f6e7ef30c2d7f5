//! The `forward-auth` plugin checks each request with an external authentication service, such as
//! Authelia, authentik or oauth2-proxy. A 2xx response allows the request. Otherwise, the client
//! receives the service's rejection, a redirect to `sign_in`, or an error.

mod address;
mod names;
mod rejection;
mod set_headers;
mod subrequest;

use dgate_core::condition::{Condition, ConditionFlag};
use dgate_core::exchange::random_id;
use dgate_core::plugin::{Behavior, CacheRole, Fact, Login, Placement};
use dgate_core::reply::ResponseCause;
use dgate_core::transform::declare_empty_body;
use dgate_core::units::Duration;
use dgate_core::upstream::{PassProxyAuthorization, Via};
use dgate_core::{
    Body, BoxError, Error, ErrorKind, Exchange, FieldError, Flow, Interrupt, Plugin, Request,
    Response, Setup, Upstream, plugin,
};
use http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode, Uri, header};
use http_body_util::{BodyExt, Limited};
use names::HeaderPatterns;
use rejection::SignIn;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use set_headers::SetHeaders;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use tokio::time::{Instant, timeout_at};
use tower::ServiceExt;

/// The largest body that is read and dropped, so that its connection can be used again.
const MAX_DISCARDED: usize = 64 * 1024;
const MAX_TIMEOUT: Duration = Duration::from_secs(60);

/// Delegates the authentication of each request to an external service.
#[non_exhaustive]
#[derive(Clone, Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ForwardAuthConfig {
    /// URL of the authentication service, including the path that checks requests.
    #[schemars(length(min = 1))]
    pub address: String,
    /// HTTP method of the authentication request, which never has a body. Default `GET`.
    #[serde(default)]
    pub method: Option<String>,
    /// Allowlist of request headers to send to the authentication service. By default, all headers
    /// except `upstream_headers` are sent.
    #[serde(default)]
    pub request_headers: Option<Vec<String>>,
    /// Headers to set on the authentication request, with placeholders. They replace existing
    /// headers with the same name, including `Host`.
    #[serde(default)]
    pub set_headers: BTreeMap<String, String>,
    /// Headers to copy from a 2xx authentication response to the upstream request. Client-supplied
    /// values for these headers are always removed.
    #[serde(default = "upstream_headers")]
    pub upstream_headers: Vec<String>,
    /// Headers to copy from a 2xx authentication response to the client's response.
    #[serde(default = "client_headers")]
    pub client_headers: Vec<String>,
    /// Maximum time to wait for the authentication service's response headers, up to 60s.
    #[serde(default = "timeout")]
    pub timeout: Duration,
    /// Allows requests when the authentication service does not respond.
    #[serde(default)]
    pub fail_open: bool,
    /// The conventions that the authentication service follows. Use `auth_request` for services
    /// built for ingress-nginx.
    #[serde(default)]
    pub style: Style,
    /// Login URL to redirect to when the authentication service returns 401. Supports placeholders.
    #[serde(default)]
    pub sign_in: Option<String>,
    /// Whether the `sign_in` redirect includes the `Set-Cookie` headers from the 401 response.
    #[serde(default = "sign_in_cookies")]
    pub sign_in_cookies: bool,
}

/// The conventions that the authentication service follows.
#[non_exhaustive]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(inline)]
pub enum Style {
    /// Rejections from the authentication service are returned to the client unchanged.
    #[default]
    Forward,
    /// The authentication service also receives `X-Original-URL` and related headers, and rejects
    /// requests with 401 or 403.
    AuthRequest,
}

fn upstream_headers() -> Vec<String> {
    ["Remote-*", "X-Auth-Request-*", "X-Authentik-*"]
        .map(Into::into)
        .into()
}

fn client_headers() -> Vec<String> {
    vec!["Set-Cookie".into()]
}

fn sign_in_cookies() -> bool {
    true
}

/// The default is generous because the service may refresh a session with its identity provider,
/// and losing that response loses the session.
fn timeout() -> Duration {
    Duration::from_secs(15)
}

impl ForwardAuthConfig {
    fn declare(&self, setup: &Setup) {
        let credentials = match &self.request_headers {
            Some(names) => names.iter().map(Fact::header).collect(),
            None => vec![
                Fact::header(header::AUTHORIZATION),
                Fact::header(header::COOKIE),
            ],
        };
        let mut login = Login::new(credentials);
        login.is_delegated = true;
        login.withholds_other_headers = self.request_headers.is_some();
        login.fails_open = self.fail_open;
        setup.authenticates(login);
        for name in &self.upstream_headers {
            setup.provides(Fact::header(name));
        }
        // An application that trusts `Remote-User` usually reads `Remote-Groups` too.
        for family in upstream_headers() {
            setup.declare("", Behavior::ReservesHeader(family));
        }
    }

    /// Creates a default configuration for the authentication service at the given URL.
    pub fn new(address: impl Into<String>) -> Self {
        Self {
            address: address.into(),
            method: None,
            request_headers: None,
            set_headers: BTreeMap::new(),
            upstream_headers: upstream_headers(),
            client_headers: client_headers(),
            timeout: timeout(),
            fail_open: false,
            style: Style::default(),
            sign_in: None,
            sign_in_cookies: sign_in_cookies(),
        }
    }
}

/// The `forward-auth` plugin, which delegates authentication to an external service.
pub struct ForwardAuth {
    service: Upstream,
    /// The address without its path and query, for the log.
    origin: String,
    method: Method,
    target: Uri,
    request_headers: Option<HeaderPatterns>,
    set_headers: SetHeaders,
    upstream_headers: HeaderPatterns,
    client_headers: HeaderPatterns,
    timeout: Duration,
    fail_open: bool,
    style: Style,
    sign_in: Option<SignIn>,
    sign_in_cookies: bool,
    /// Whether the last request was allowed by `fail_open`. Used to log each outage only once.
    is_failing_open: AtomicBool,
    outage: ConditionFlag,
    /// The namespace to include in log records.
    namespace: Option<String>,
}

/// A call variable holding the headers that one plugin instance will add to the client's response.
struct ClientHeaders {
    /// The memory address that identifies the plugin instance.
    instance: usize,
    headers: Vec<(HeaderName, HeaderValue)>,
    is_taken: AtomicBool,
    outer: Option<Arc<ClientHeaders>>,
}

#[plugin]
impl Plugin for ForwardAuth {
    const NAME: &'static str = "forward-auth";
    const CACHE_ROLE: CacheRole = CacheRole::Shapes;
    const PLACEMENT: Placement = Placement::AccessControl;
    type Config = ForwardAuthConfig;

    fn new(config: ForwardAuthConfig, setup: &Setup) -> Result<Self, BoxError> {
        config.declare(setup);
        if config.timeout.get().is_zero() || config.timeout.get() > MAX_TIMEOUT.get() {
            return Err(
                FieldError::new("/timeout", "expected more than 0s, and at most 60s").into(),
            );
        }
        let invalid = |detail: String| FieldError::new("/address", detail);
        let (origin, target) = address::split(&config.address, setup)?;
        let set_headers = SetHeaders::parse(&config.set_headers, setup)?;
        let service = Upstream::builder()
            .unmonitored()
            .endpoint(&origin)
            .preserve_host(set_headers.has_host())
            .via(unique_via())
            .hide_dgate_headers(true);
        let request_headers = config
            .request_headers
            .map(|list| HeaderPatterns::parse("request_headers", &list));
        if !config.sign_in_cookies && config.sign_in.is_none() {
            let detail = "`sign_in_cookies` has no effect without `sign_in`: remove it";
            setup.warn("/sign_in_cookies", detail);
        }
        let sign_in = config.sign_in.map(|url| SignIn::parse(&url, setup));
        Ok(Self {
            service: service
                .build()
                .map_err(|error| invalid(error.to_string()))?,
            origin,
            method: subrequest::method(config.method.as_deref())?,
            target,
            request_headers: request_headers.transpose()?,
            set_headers,
            upstream_headers: HeaderPatterns::parse("upstream_headers", &config.upstream_headers)?,
            client_headers: HeaderPatterns::parse("client_headers", &config.client_headers)?,
            timeout: config.timeout,
            fail_open: config.fail_open,
            style: config.style,
            sign_in: sign_in.transpose()?,
            sign_in_cookies: config.sign_in_cookies,
            namespace: setup.namespace_for_log(),
            is_failing_open: AtomicBool::new(false),
            outage: setup.condition_flag(),
        })
    }

    async fn request_modifier(&self, ctx: &Exchange, mut req: Request) -> Flow<Request> {
        // The service might renew the session for a shadow request, and the client would never
        // receive the new cookie.
        if ctx.is_shadow() {
            ctx.discard_shadow();
            return Err(Error::new(ErrorKind::AuthUnavailable).into());
        }
        let mut headers = subrequest::headers(
            ctx,
            &req,
            self.request_headers.as_ref(),
            &self.upstream_headers,
            self.style,
        )?;
        self.set_headers.apply(ctx, &req, &mut headers);
        ctx.set_personal();
        let deadline = Instant::now() + self.timeout.get();
        let response = self.call_service(ctx, headers, deadline).await;
        self.upstream_headers.remove_from(&mut req);
        let response = match response {
            Ok(response) => response,
            Err(error) => return self.on_outage(ctx, req, error),
        };
        self.outage.clear();
        if self.is_failing_open.load(Relaxed) && self.is_failing_open.swap(false, Relaxed) {
            tracing::info!(
                namespace = self.namespace.as_deref(),
                address = self.origin,
                "the authentication service responds again"
            );
        }
        let (head, body) = response.into_parts();
        if let Some(sign_in) = &self.sign_in
            && head.status == StatusCode::UNAUTHORIZED
            && let Some(mut redirect) = sign_in.redirect(ctx, &req, &head.headers)?
        {
            if !self.sign_in_cookies {
                redirect.headers_mut().remove(header::SET_COOKIE);
            }
            discard(body, deadline).await;
            return Err(denial(redirect, head.status));
        }
        if !head.status.is_success() {
            if self.style == Style::Forward {
                let status = head.status;
                return Err(denial(Response::from_parts(head, body), status));
            }
            discard(body, deadline).await;
            return Err(rejection::auth_request_error(&head, &self.origin).into());
        }
        ctx.set_verified();
        for (name, value) in self.upstream_headers.select(&head.headers) {
            req.headers_mut().append(name, value);
        }
        let for_client: Vec<_> = self.client_headers.select(&head.headers).collect();
        if !for_client.is_empty() {
            ctx.set_call_var(ClientHeaders {
                instance: self.instance(),
                headers: for_client,
                is_taken: AtomicBool::new(false),
                outer: ctx.call_var(),
            });
            // An error handler may build a new response, which lacks the headers that were taken.
            let all = all_client_headers(ctx);
            dgate_core::reply::on_error_handler_response(ctx, move |_, res| {
                add_client_headers(all.clone(), res)
            });
        }
        discard(body, deadline).await;
        Ok(req)
    }

    async fn response_modifier(&self, ctx: &Exchange, mut res: Response) -> Flow<Response> {
        add_client_headers(take_client_headers(ctx, self.instance()), &mut res);
        Ok(res)
    }

    /// A renewed session must reach the client even if the upstream fails.
    async fn error_handler(&self, ctx: &Exchange, err: Error) -> Result<Response, Error> {
        let added = take_client_headers(ctx, self.instance()).into_iter();
        Err(added.fold(err, |err, (name, value)| err.with_header(name, value)))
    }
}

impl ForwardAuth {
    fn instance(&self) -> usize {
        std::ptr::from_ref(self).addr()
    }

    async fn call_service(
        &self,
        ctx: &Exchange,
        mut headers: HeaderMap,
        deadline: Instant,
    ) -> Result<Response, Error> {
        let mut request = Request::new(Body::empty());
        *request.method_mut() = self.method.clone();
        declare_empty_body(&self.method, &mut headers, request.body());
        *request.uri_mut() = self.target.clone();
        let subrequest = ctx.subrequest(Self::NAME, &mut headers);
        if headers.contains_key(header::PROXY_AUTHORIZATION) {
            subrequest.vars().insert(PassProxyAuthorization);
        }
        subrequest.attach(&mut request);
        *request.headers_mut() = headers;
        match timeout_at(deadline, self.service.clone().oneshot(request)).await {
            Ok(result) => result.map_err(Error::classify),
            Err(_) => Err(Error::new(ErrorKind::UpstreamTimeout)
                .with_cause(format!("no response within {}", self.timeout))),
        }
    }

    fn report_outage(&self, cause: &str) {
        /// Only a request can clear the condition, so it expires on a route without traffic.
        const REPORT_TIME: std::time::Duration = std::time::Duration::from_secs(300);
        let condition = if self.fail_open {
            Condition::warning(
                "auth_failing_open",
                "forward-auth fails open, so requests pass without authentication",
            )
        } else {
            Condition::error(
                "auth_unavailable",
                "forward-auth cannot reach its authentication service",
            )
        };
        let detail = format!("{} does not respond: {cause}", self.origin);
        self.outage
            .raise_for(REPORT_TIME, condition.with_detail(detail));
    }

    fn on_outage(&self, ctx: &Exchange, req: Request, error: Error) -> Flow<Request> {
        // A client can trigger loop detection with forged headers, so applying `fail_open` here
        // would allow an authentication bypass.
        if error.kind() == ErrorKind::LoopDetected {
            return Err(error
                .with_cause("the `forward-auth` plugin's `address` points to a route that also uses this plugin")
                .into());
        }
        let cause = error.error_chain().unwrap_or_else(|| error.to_string());
        let address = &self.origin;
        self.report_outage(&cause);
        if !self.fail_open {
            let cause = format!("the authentication service `{address}` failed: {cause}");
            return Err(rejection::unavailable(self.style, cause).into());
        }
        ctx.trace_note(
            || "the authentication service failed, and `fail_open` let the request pass",
        );
        if !self.is_failing_open.swap(true, Relaxed) {
            tracing::warn!(
                namespace = self.namespace.as_deref(),
                address,
                cause,
                "the authentication service does not respond, and `fail_open` lets requests pass"
            );
        }
        Ok(req)
    }
}

/// Responds to a request that the authentication service has denied with `status`.
fn denial(mut response: Response, status: StatusCode) -> Interrupt {
    let reason = format!(
        "the authentication service responded with status {}",
        status.as_u16()
    );
    response
        .extensions_mut()
        .insert(ResponseCause::from_plugin("forward-auth", reason));
    Interrupt::reply(response)
}

/// Drains a body so that its connection can be reused. Errors are ignored because only the status
/// matters.
async fn discard(body: Body, deadline: Instant) {
    let _ = timeout_at(deadline, Limited::new(body, MAX_DISCARDED).collect()).await;
}

fn add_client_headers(added: Vec<(HeaderName, HeaderValue)>, res: &mut Response) {
    for (name, _) in added.iter().filter(|(name, _)| name != header::SET_COOKIE) {
        res.headers_mut().remove(name);
    }
    for (name, value) in added {
        let is_set = name == header::SET_COOKIE
            && res.headers().get_all(&name).iter().any(|set| *set == value);
        if !is_set {
            res.headers_mut().append(name, value);
        }
    }
}

/// Returns the headers of all instances that the call has passed.
fn all_client_headers(ctx: &Exchange) -> Vec<(HeaderName, HeaderValue)> {
    let innermost = ctx.call_var::<ClientHeaders>();
    let entries = std::iter::successors(innermost.as_deref(), |inner| inner.outer.as_deref());
    entries.flat_map(|entry| entry.headers.clone()).collect()
}

/// Takes the headers of one instance.
fn take_client_headers(ctx: &Exchange, instance: usize) -> Vec<(HeaderName, HeaderValue)> {
    let innermost = ctx.call_var::<ClientHeaders>();
    let mut taken = Vec::new();
    for entry in std::iter::successors(innermost.as_deref(), |inner| inner.outer.as_deref()) {
        if entry.instance == instance && !entry.is_taken.swap(true, Relaxed) {
            taken.extend_from_slice(&entry.headers);
        }
    }
    taken
}

/// Creates a `Via` pseudonym for loop detection. It differs from the gateway's, because the service may
/// be behind this gateway.
fn unique_via() -> Via {
    let name = random_id()
        .to_str()
        .ok()
        .and_then(|id| Via::new(&format!("dgate-auth-{id}")));
    name.unwrap_or_else(|| Via::process().clone())
}
