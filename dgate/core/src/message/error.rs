//! Request errors and their classification.
//!
//! Errors are boxed inside a pipeline. [`Error::classify`] determines each error's kind and origin,
//! and whether it can be retried. The `reply` module converts the result to a response. Underlying
//! causes are logged, but never sent to clients.
//!
//! ```
//! use dgate_core::{Error, ErrorKind};
//! let error = Error::new(ErrorKind::UpstreamConnect).with_cause("connection refused");
//! assert_eq!(error.status(), 502);
//! assert_eq!(error.code(), "upstream_connect_failed");
//! ```

use super::cause::ResponseCause;
use http::{Extensions, HeaderName, HeaderValue, StatusCode};
use std::borrow::Cow;
use std::error::Error as _;
use std::fmt;

type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// The party that caused an error, logged as `error.source`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Origin {
    /// The client's request caused the error.
    Client,
    /// The gateway caused the error, through its configuration, its limits or a bug.
    Gateway,
    /// A module or a native plugin caused the error.
    Module,
    /// The upstream, or the network path to it, caused the error.
    Upstream,
}

impl Origin {
    /// Returns the origin's lowercase name, as used in logs and metrics.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Client => "client",
            Self::Gateway => "gateway",
            Self::Module => "module",
            Self::Upstream => "upstream",
        }
    }
}

macro_rules! kinds {
    ($($(#[$doc:meta])* $name:ident = $status:literal $code:literal $origin:ident $title:literal;)*) => {
        /// The category of an error. Each kind has an HTTP status, a stable `code` and a
        /// client-facing title.
        #[non_exhaustive]
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
        pub enum ErrorKind { $($(#[$doc])* $name,)* }

        impl ErrorKind {
            /// Every kind, for documentation and tests.
            pub const ALL: &'static [ErrorKind] = &[$(ErrorKind::$name,)*];

            /// Returns the stable, machine-readable identifier, used as `code` in problem documents
            /// and `error.kind` in logs.
            pub fn code(self) -> &'static str {
                match self { $(Self::$name => $code,)* }
            }
            /// Returns the default HTTP status for this kind of error.
            pub fn status(self) -> StatusCode {
                let code: u16 = match self { $(Self::$name => $status,)* };
                StatusCode::from_u16(code).expect("the table above holds valid statuses")
            }
            /// Returns a one-sentence, client-facing summary without internal details.
            pub fn title(self) -> &'static str {
                match self { $(Self::$name => $title,)* }
            }
            /// Returns the party that errors of this kind are attributed to by default.
            pub fn origin(self) -> Origin {
                match self { $(Self::$name => Origin::$origin,)* }
            }
        }
    };
}

kinds! {
    /// Malformed or ambiguous HTTP (RFC 9112), or a request that a plugin finds invalid.
    BadRequest = 400 "bad_request" Client "The request is invalid";
    /// The request has no credentials, or invalid ones. `WWW-Authenticate` names the accepted
    /// scheme (RFC 9110 §15.5.2).
    Unauthorized = 401 "unauthorized" Client "The request is not authenticated";
    /// The client is not allowed to make this request.
    Forbidden = 403 "forbidden" Client "The request is not allowed";
    /// No domain, namespace or route matches the request.
    NoRoute = 404 "no_route" Client "No route matches this request";
    /// A route matches the path, but not the method. `Allow` lists the supported methods.
    MethodNotAllowed = 405 "method_not_allowed" Client "The method is not allowed on this path";
    /// The request did not arrive in time.
    RequestTimeout = 408 "request_timeout" Client "The request did not arrive in time";
    /// The request does not declare the length of its body, which is required here (RFC 9110
    /// §15.5.12).
    LengthRequired = 411 "length_required" Client "The length of the request body must be declared";
    /// The body is larger than `max_body`.
    BodyTooLarge = 413 "body_too_large" Client "The request body is too large";
    /// The request target is longer than `max_uri`.
    UriTooLong = 414 "uri_too_long" Client "The request target is too long";
    /// The host requires client certificates, and the connection was made for another host (RFC
    /// 9110 §15.5.20).
    Misdirected = 421 "misdirected" Client "The connection does not serve the host of the request";
    /// The request exceeds a rate limit.
    RateLimited = 429 "rate_limited" Client "Too many requests";
    /// The headers exceed `max_header_bytes` or `max_headers`.
    HeadersTooLarge = 431 "headers_too_large" Client "The request headers are too large";
    /// The client disconnected before the response was ready. It appears in logs only.
    ClientClosed = 499 "client_closed" Client "The client closed the connection";
    /// A bug in the gateway, or an unclassified error.
    Internal = 500 "internal" Gateway "The gateway failed";
    /// A module or a plugin failed.
    Module = 500 "module_error" Module "A module failed";
    /// A module or a plugin exceeded one of its limits.
    ModuleLimit = 500 "module_limit" Module "A module reached a limit";
    /// The gateway does not support this request.
    NotImplemented = 501 "not_implemented" Client "The gateway does not support this request";
    /// No connection to the upstream was possible, so nothing was sent.
    UpstreamConnect = 502 "upstream_connect_failed" Upstream "The upstream cannot be reached";
    /// The upstream closed or reset the connection before its response.
    UpstreamReset = 502 "upstream_reset" Upstream "The upstream closed the connection";
    /// The upstream sent invalid HTTP.
    UpstreamProtocol = 502 "upstream_protocol" Upstream "The upstream sent an invalid answer";
    /// A concurrency limit was reached and its queue is full.
    Overloaded = 503 "overloaded" Gateway "The gateway is overloaded";
    /// The credentials cannot be verified because the authentication service is unavailable.
    AuthUnavailable = 503 "auth_unavailable" Gateway "Credentials cannot be checked at the moment";
    /// The circuit breaker is open.
    CircuitOpen = 503 "circuit_open" Upstream "The circuit breaker is open";
    /// The service has no endpoint for the request.
    NoEndpoint = 503 "no_endpoint" Upstream "The service has no endpoint";
    /// The connection to the upstream took longer than `timeouts.connect`, so nothing was sent.
    ConnectTimeout = 504 "upstream_connect_timeout" Upstream "The upstream did not accept a connection in time";
    /// The upstream did not respond in time.
    UpstreamTimeout = 504 "upstream_timeout" Upstream "The upstream did not answer in time";
    /// The request was forwarded back to this gateway, forming a loop.
    LoopDetected = 508 "loop_detected" Gateway "The request came back to this gateway";
    /// A new cluster node has not received all routes yet. Another node can serve the request.
    NotReady = 503 "not_ready" Gateway "The gateway does not have its configuration yet";
    /// A shutdown closed the connection before the end of the response. It appears in logs only.
    Shutdown = 503 "shutdown" Gateway "The gateway shut down before the end of the response";
    /// The `files` plugin found no file for the path.
    NoFile = 404 "no_file" Client "No file matches this request";
    /// The route does not accept the media type or the encoding of the request body.
    UnsupportedMediaType = 415 "unsupported_media_type" Client "The type of the request body is not supported";
    /// The request body does not match the schema of the route.
    InvalidBody = 422 "invalid_body" Client "The request body is invalid";
    /// The `fault-injection` plugin aborted the request with its configured status.
    Injected = 503 "fault_injected" Gateway "The gateway has injected a fault";
    /// The request has `Cache-Control: only-if-cached`, and the cache has no response for it.
    NotCached = 504 "not_cached" Client "No stored response matches this request";
    /// A module rejected the request with a 4xx status that has no more specific kind.
    Rejected = 400 "rejected" Client "The request was rejected";
    /// A module deliberately failed the request with a 5xx status.
    Unavailable = 503 "unavailable" Module "The request cannot be served at the moment";
    /// The outbound proxy is unreachable or rejected the connection, so nothing was sent.
    OutboundProxy = 502 "outbound_proxy_failed" Gateway "The outbound proxy did not open a connection";
}

impl ErrorKind {
    /// The kind of the first [`Error`] in a chain of causes.
    pub fn of(error: &(dyn std::error::Error + 'static)) -> Option<Self> {
        chain(Some(error)).find_map(|link| link.downcast_ref().map(Error::kind))
    }

    /// Classifies the error of a response body.
    ///
    /// An [`Error`] in the chain of causes keeps its kind. An error of hyper or h2, or a broken
    /// connection, comes from an application's own client and is an
    /// [`UpstreamReset`](Self::UpstreamReset). Any other error is classified as in
    /// [`Error::classify`].
    pub fn of_response_body(error: &(dyn std::error::Error + 'static)) -> Self {
        if let Some(classified) = body_causes(error).find_map(|link| link.downcast_ref::<Error>()) {
            return classified.kind();
        }
        if body_causes(error).any(is_transport_error) {
            return Self::UpstreamReset;
        }
        body_causes(error)
            .find_map(Self::from_foreign)
            .unwrap_or(Self::Internal)
    }

    /// Returns whether the upstream received the request but did not respond.
    pub(crate) fn is_unanswered(self) -> bool {
        matches!(self, Self::UpstreamReset | Self::UpstreamTimeout)
    }

    /// Classifies a well-known third-party error. This also covers reqwest, which exposes hyper's
    /// client error as its source.
    pub(crate) fn from_foreign(error: &(dyn std::error::Error + 'static)) -> Option<Self> {
        if error.is::<http_body_util::LengthLimitError>() {
            Some(Self::BodyTooLarge)
        } else if error.is::<tower::load_shed::error::Overloaded>() {
            Some(Self::Overloaded)
        } else if error.is::<tower::timeout::error::Elapsed>() {
            Some(Self::UpstreamTimeout)
        } else {
            let client = error.downcast_ref::<hyper_util::client::legacy::Error>()?;
            client.is_connect().then_some(Self::UpstreamConnect)
        }
    }
}

/// Iterates over an error and its chain of sources.
pub(crate) fn chain<'a>(
    first: Option<&'a (dyn std::error::Error + 'static)>,
) -> impl Iterator<Item = &'a (dyn std::error::Error + 'static)> {
    std::iter::successors(first, |&link| link.source())
}

/// Like [`chain`], but includes the payload of an `io::Error`, which its `source` skips. A body's
/// error becomes such a payload when the body passes through an `AsyncRead`, as in compression.
fn body_causes<'a>(
    error: &'a (dyn std::error::Error + 'static),
) -> impl Iterator<Item = &'a (dyn std::error::Error + 'static)> {
    std::iter::successors(Some(error), |&link| {
        match link.downcast_ref::<std::io::Error>() {
            Some(io_error) => io_error.get_ref().map(|payload| payload as _),
            None => link.source(),
        }
    })
}

/// Whether an error reports a broken connection or HTTP stream.
fn is_transport_error(error: &(dyn std::error::Error + 'static)) -> bool {
    use std::io::ErrorKind::{BrokenPipe, ConnectionAborted, ConnectionReset, UnexpectedEof};
    match error.downcast_ref::<std::io::Error>() {
        Some(error) => matches!(
            error.kind(),
            BrokenPipe | ConnectionAborted | ConnectionReset | UnexpectedEof
        ),
        None => error.is::<hyper::Error>() || error.is::<h2::Error>(),
    }
}

/// Removes the wrappers that each [`Body`](crate::Body) adds to the error of its inner body.
fn unwrap_body_error(error: axum_core::Error) -> BoxError {
    match error.into_inner().downcast::<axum_core::Error>() {
        Ok(wrapped) => unwrap_body_error(*wrapped),
        Err(original) => original,
    }
}

/// Calls `work`, converting any panic into an [`ErrorKind::Internal`] error.
///
/// # Errors
/// Fails if `work` panics. Do not reuse any state that it was modifying.
#[inline]
pub fn catch_panic<T>(work: impl FnOnce() -> T) -> Result<T, Error> {
    std::panic::catch_unwind(std::panic::AssertUnwindSafe(work)).map_err(|panic| panicked(&*panic))
}

/// Awaits `work`, and turns its panic into an [`ErrorKind::Internal`].
pub(crate) async fn panic_to_error<T>(
    work: impl Future<Output = Result<T, Error>>,
) -> Result<T, Error> {
    let mut work = std::pin::pin!(work);
    std::future::poll_fn(|cx| match catch_panic(|| work.as_mut().poll(cx)) {
        Ok(poll) => poll,
        Err(panic) => std::task::Poll::Ready(Err(panic)),
    })
    .await
}

#[cold]
fn panicked(panic: &(dyn std::any::Any + Send)) -> Error {
    let formatted = panic.downcast_ref::<String>().map(String::as_str);
    let message = formatted.or_else(|| panic.downcast_ref::<&str>().copied());
    Error::new(ErrorKind::Internal)
        .with_cause(format!("panic: {}", message.unwrap_or("no message")))
}

/// A request error with a kind, an origin and an optional cause. It is pointer-sized, so it is
/// cheap to move.
pub struct Error(Box<Inner>);

struct Inner {
    kind: ErrorKind,
    origin: Origin,
    status: Option<StatusCode>,
    detail: Option<String>,
    is_detail_private: bool,
    page: Option<Box<str>>,
    errors: Vec<serde_json::Value>,
    headers: Vec<(HeaderName, HeaderValue)>,
    attempts: u32,
    upstream: Option<String>,
    plugin: Option<Box<str>>,
    /// Set if a specific setting is responsible.
    setting_cause: Option<ResponseCause>,
    attachments: Extensions,
    has_another_endpoint: bool,
    is_backup_next: bool,
    is_rejection: bool,
    is_final: bool,
    cause: Option<BoxError>,
}

impl Error {
    /// Creates an error of the given kind, with that kind's default origin and title.
    pub fn new(kind: ErrorKind) -> Self {
        Self(Box::new(Inner {
            kind,
            origin: kind.origin(),
            status: None,
            detail: None,
            is_detail_private: false,
            page: None,
            errors: Vec::new(),
            headers: Vec::new(),
            attempts: 0,
            upstream: None,
            plugin: None,
            setting_cause: None,
            attachments: Extensions::new(),
            has_another_endpoint: false,
            is_backup_next: false,
            is_rejection: false,
            is_final: false,
            cause: None,
        }))
    }

    /// Adds the cause for logs. Clients never see it.
    pub fn with_cause(mut self, cause: impl Into<BoxError>) -> Self {
        self.0.cause = Some(cause.into());
        self
    }

    /// Sets the client-facing `detail` message.
    pub fn with_detail(mut self, detail: impl Into<String>) -> Self {
        self.0.detail = Some(detail.into());
        self.0.is_detail_private = false;
        self
    }

    /// Sets a `detail` message that only the log and error handlers can see. Clients receive the
    /// error's title instead.
    pub fn with_private_detail(self, detail: impl Into<String>) -> Self {
        let mut error = self.with_detail(detail);
        error.0.is_detail_private = true;
        error
    }

    /// Sets an HTML page to send instead of the problem document, for errors shown in a browser.
    pub fn with_page(mut self, html: String) -> Self {
        self.0.page = Some(html.into());
        self
    }

    pub(crate) fn page(&self) -> Option<&str> {
        self.0.page.as_deref()
    }

    /// Sets the problem document's `errors` list, which describes individual problems to the
    /// client.
    pub fn with_errors(mut self, errors: Vec<serde_json::Value>) -> Self {
        self.0.errors = errors;
        self
    }

    /// Returns the individual problems, so that an error handler can write them in another format.
    /// For an invalid request, each is an object with `in`, `name` and `message`.
    pub fn errors(&self) -> &[serde_json::Value] {
        &self.0.errors
    }

    /// Returns the client-facing message: the detail, or the title if the detail is private.
    pub fn public_detail(&self) -> &str {
        if self.0.is_detail_private {
            self.0.kind.title()
        } else {
            self.detail()
        }
    }

    /// Overrides the error response's HTTP status, for example for a limit whose status is
    /// configurable.
    pub fn with_status(mut self, status: StatusCode) -> Self {
        self.0.status = Some(status);
        self
    }

    /// Adds a header to the default response, such as `Allow` or `Retry-After`.
    pub fn with_header(mut self, name: HeaderName, value: HeaderValue) -> Self {
        self.0.headers.push((name, value));
        self
    }

    /// Names the plugin that rejects the request, for the access log and
    /// [`CallOutcome`](crate::reply::CallOutcome). The errors of request and response hooks get the
    /// name automatically, so only a plugin's tower layer needs this.
    pub fn with_plugin(mut self, name: &str) -> Self {
        self.0.plugin = Some(name.into());
        self
    }

    pub(crate) fn plugin(&self) -> Option<&str> {
        self.0.plugin.as_deref()
    }

    /// Records the number of upstream attempts and the last endpoint that was tried.
    pub fn with_attempts(mut self, attempts: u32, upstream: Option<String>) -> Self {
        self.0.attempts = attempts;
        self.0.upstream = upstream.or(self.0.upstream);
        self
    }

    /// Marks the error as a deliberate rejection by a healthy upstream.
    pub(crate) fn into_rejection(mut self) -> Self {
        self.0.is_rejection = true;
        self
    }

    /// See [`Self::into_rejection`].
    pub(crate) fn is_rejection(&self) -> bool {
        self.0.is_rejection
    }

    /// Marks the error as permanent, because a retry would fail in the same way.
    pub(crate) fn into_final(mut self) -> Self {
        self.0.is_final = true;
        self
    }

    /// See [`Self::into_final`].
    pub(crate) fn is_final(&self) -> bool {
        self.0.is_final
    }

    /// Sets whether there is another endpoint that this request has not tried.
    pub(crate) fn set_another_endpoint(&mut self, exists: bool) {
        self.0.has_another_endpoint = exists;
    }

    /// Whether there is another endpoint that this request has not tried.
    pub(crate) fn has_another_endpoint(&self) -> bool {
        self.0.has_another_endpoint
    }

    /// Sets whether a retry would be the request's first attempt at a backup endpoint.
    pub(crate) fn set_backup_next(&mut self, is_next: bool) {
        self.0.is_backup_next = is_next;
    }

    /// Returns and clears the backup flag, so that an outer retry layer does not see it.
    pub(crate) fn take_backup_next(&mut self) -> bool {
        std::mem::take(&mut self.0.is_backup_next)
    }

    /// Sets the number of attempts after `calls` calls. The last call does not count if it was
    /// [refused](Self::refused).
    pub(crate) fn with_attempts_after(self, calls: u32) -> Self {
        let attempts = calls - u32::from(self.is_rejected_locally());
        self.with_attempts(attempts, None)
    }

    /// Classifies a boxed error. An [`Error`] is returned unchanged. Otherwise, a known cause in
    /// the source chain, such as a timeout or an exceeded body limit, determines the kind. The
    /// default is [`ErrorKind::Internal`].
    pub fn classify(error: BoxError) -> Self {
        let error = match error.downcast::<Error>() {
            Ok(classified) => return *classified,
            Err(other) => other,
        };
        let mut next: Option<&(dyn std::error::Error + 'static)> = Some(error.as_ref());
        while let Some(link) = next {
            if let Some(classified) = link.downcast_ref::<Error>() {
                let mut copy = Self::new(classified.kind()).with_detail(classified.detail());
                copy.0.is_detail_private = classified.0.is_detail_private;
                copy.0.errors.clone_from(&classified.0.errors);
                copy.0.attachments.clone_from(&classified.0.attachments);
                return copy.with_setting_of(classified).with_cause(error);
            }
            if let Some(kind) = ErrorKind::from_foreign(link) {
                return Self::new(kind).with_cause(error);
            }
            next = link.source();
        }
        Self::new(ErrorKind::Internal).with_cause(error)
    }

    /// Wraps an error returned by `hook` in the module or plugin `name`. An [`Error`] is returned
    /// unchanged, and a body read error keeps its kind.
    pub fn module(error: BoxError, name: &str, hook: &str) -> Self {
        match error.downcast::<Error>() {
            Ok(classified) => *classified,
            Err(other) if other.is::<axum_core::Error>() && ErrorKind::of(&*other).is_some() => {
                Self::classify(other)
            }
            Err(other) => Self::new(ErrorKind::Module)
                .with_private_detail(format!("module `{name}` failed in {hook}"))
                .with_cause(other),
        }
    }

    /// Returns the error's kind.
    pub fn kind(&self) -> ErrorKind {
        self.0.kind
    }

    /// The party that caused the error.
    pub fn origin(&self) -> Origin {
        self.0.origin
    }

    /// Returns the stable, machine-readable error code.
    pub fn code(&self) -> &'static str {
        self.0.kind.code()
    }

    /// Returns the HTTP status of the default error response.
    pub fn status(&self) -> StatusCode {
        self.0.status.unwrap_or(self.0.kind.status())
    }

    /// Returns the error's detail message, even if it is private, or the title if no detail is set.
    pub fn detail(&self) -> &str {
        self.0.detail.as_deref().unwrap_or(self.0.kind.title())
    }

    /// Returns the extra headers for the default error response.
    pub fn headers(&self) -> &[(HeaderName, HeaderValue)] {
        &self.0.headers
    }

    /// Returns the number of upstream attempts that were made.
    pub fn attempts(&self) -> u32 {
        self.0.attempts
    }

    /// The endpoint of the last attempt, for logs and error handlers.
    pub fn upstream(&self) -> Option<&str> {
        self.0.upstream.as_deref()
    }

    /// Formats the chain of underlying causes as a string, for logs and error handlers.
    pub fn error_chain(&self) -> Option<String> {
        let links: Vec<_> = chain(self.source()).map(ToString::to_string).collect();
        (!links.is_empty()).then(|| links.join(": "))
    }

    /// Returns whether the request failed before it was sent to the upstream, so that any method
    /// can be retried safely.
    pub fn unsent(&self) -> bool {
        matches!(
            self.0.kind,
            ErrorKind::UpstreamConnect | ErrorKind::ConnectTimeout | ErrorKind::OutboundProxy
        )
    }

    /// Returns whether the request was rejected without contacting an endpoint, because the circuit
    /// is open, no endpoint is available, or the concurrency limit was reached.
    pub fn is_rejected_locally(&self) -> bool {
        matches!(
            self.0.kind,
            ErrorKind::CircuitOpen | ErrorKind::NoEndpoint | ErrorKind::Overloaded
        )
    }

    /// Returns whether circuit breakers and health checks count this error as an upstream failure.
    /// Errors caused by clients, limits, modules or file descriptor exhaustion are not counted.
    pub fn is_upstream_failure(&self) -> bool {
        let failed = self.0.origin == Origin::Upstream || self.0.kind == ErrorKind::Internal;
        failed && !self.is_rejected_locally() && !self.is_resource_shortage()
    }

    /// Whether a connection failed because this process has no file descriptor or memory left.
    pub(crate) fn is_resource_shortage(&self) -> bool {
        // ENFILE and EMFILE have no `ErrorKind`.
        let is_exhausted = |e: &std::io::Error| {
            e.kind() == std::io::ErrorKind::OutOfMemory || matches!(e.raw_os_error(), Some(23 | 24))
        };
        let causes = std::iter::successors(self.source(), |&e| e.source());
        self.unsent() && causes.filter_map(|e| e.downcast_ref()).any(is_exhausted)
    }
}

// For inner crates only.
#[doc(hidden)]
impl Error {
    /// Creates an error for which `setting` is responsible. See [`ResponseCause::new`].
    pub fn from_setting(
        kind: ErrorKind,
        setting: impl Into<Cow<'static, str>>,
        reason: impl Into<Cow<'static, str>>,
    ) -> Self {
        Self::new(kind).with_setting(setting, reason)
    }

    /// Makes `setting` responsible for this error.
    pub fn with_setting(
        mut self,
        setting: impl Into<Cow<'static, str>>,
        reason: impl Into<Cow<'static, str>>,
    ) -> Self {
        self.0.setting_cause = Some(ResponseCause::new(setting, reason));
        self
    }

    /// Makes a plugin responsible for an error that names nobody else.
    pub(crate) fn with_default_plugin(mut self, name: &str) -> Self {
        let cause = self.response_cause();
        let own = || ResponseCause::from_plugin(name, self.detail().to_owned());
        self.0.setting_cause = Some(cause.unwrap_or_else(own));
        self
    }

    /// Keeps the responsible setting of the error that this one replaces.
    pub(crate) fn with_setting_of(mut self, original: &Self) -> Self {
        self.0.setting_cause.clone_from(&original.0.setting_cause);
        self
    }

    /// Makes a setting or party responsible for this error, with the error's message as the reason.
    #[cold]
    pub fn with_responsible(self, responsible: impl Into<Cow<'static, str>>) -> Self {
        // The titles of an upstream's errors hide what to repair, such as a certificate for
        // another name.
        let is_vague = self.0.origin == Origin::Upstream && self.0.detail.is_none();
        let reason = match self.error_chain() {
            Some(text) if is_vague => text,
            _ => self.detail().to_owned(),
        };
        self.with_setting(responsible, reason)
    }

    /// Returns the cause that operators see, if the error names a responsible setting or plugin.
    pub fn response_cause(&self) -> Option<ResponseCause> {
        if let Some(cause) = &self.0.setting_cause {
            return Some(cause.clone());
        }
        // A plugin's underlying errors stay out, because the access log does not redact global
        // secrets.
        Some(ResponseCause::from_plugin(
            self.plugin()?,
            self.detail().to_owned(),
        ))
    }

    /// The values that travel with the error, like the extensions of a response.
    pub fn attachments(&self) -> &Extensions {
        &self.0.attachments
    }

    /// See [`Self::attachments`].
    pub fn attachments_mut(&mut self) -> &mut Extensions {
        &mut self.0.attachments
    }

    /// Classifies the error of a request body. An [`Error`], such as an exceeded limit, is returned
    /// unchanged. An unknown error comes from an application's own server, when a client
    /// disconnects.
    #[cold]
    pub fn from_request_body(error: axum_core::Error) -> Self {
        let error = unwrap_body_error(error);
        let is_too_large = |link| ErrorKind::from_foreign(link) == Some(ErrorKind::BodyTooLarge);
        if ErrorKind::of(&*error).is_some() || chain(Some(&*error)).any(is_too_large) {
            return Self::classify(error);
        }
        Self::new(ErrorKind::BadRequest)
            .with_detail("the request body ended early or is malformed")
            .with_cause(error)
    }

    /// Classifies the error of a response body as [`ErrorKind::of_response_body`] does. An
    /// [`Error`] is returned unchanged.
    #[cold]
    pub fn from_response_body(error: axum_core::Error) -> Self {
        match unwrap_body_error(error).downcast::<Self>() {
            Ok(classified) => *classified,
            Err(other) => Self::new(ErrorKind::of_response_body(&*other)).with_cause(other),
        }
    }

    /// Copies the error for another reader of the body that has failed. The causes become a string.
    pub fn duplicate(&self) -> Self {
        Self(Box::new(Inner {
            detail: self.0.detail.clone(),
            page: self.0.page.clone(),
            errors: self.0.errors.clone(),
            headers: self.0.headers.clone(),
            upstream: self.0.upstream.clone(),
            plugin: self.0.plugin.clone(),
            setting_cause: self.0.setting_cause.clone(),
            attachments: self.0.attachments.clone(),
            cause: self.error_chain().map(BoxError::from),
            ..*self.0
        }))
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.code())?;
        if let Some(detail) = &self.0.detail {
            write!(f, ": {detail}")?;
        }
        chain(self.source()).try_for_each(|cause| write!(f, ": {cause}"))
    }
}

impl fmt::Debug for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Error")
            .field("kind", &self.0.kind)
            .field("origin", &self.0.origin)
            .field("detail", &self.0.detail)
            .field("cause", &self.0.cause)
            .finish_non_exhaustive()
    }
}

impl std::error::Error for Error {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        self.0.cause.as_deref().map(|e| e as _)
    }
}

impl From<ErrorKind> for Error {
    fn from(kind: ErrorKind) -> Self {
        Self::new(kind)
    }
}
