//! Request IDs, W3C trace context, access logging and request metrics.
//!
//! This is the outermost layer. It creates the [`Exchange`] and sets `X-Request-Id` and
//! `traceparent` (<https://www.w3.org/TR/trace-context/>), unless the request has valid ones. It
//! turns errors into responses, and writes one access record (target `dgate::access`) after the
//! *body* of the response has ended.

#[doc(hidden)]
pub mod access;
mod failure;
mod grpc;
mod live;
mod metered;
#[doc(hidden)]
pub mod policy;
mod rejected;
pub(crate) mod request_size;
#[doc(hidden)]
pub mod shutdown;
mod span;
mod traceparent;
mod unlogged;

#[doc(hidden)]
pub use live::begin_live;
#[doc(hidden)]
pub use span::sample_by_route;

use crate::authenticate::drop_all;
use crate::body::{Body, BoxError, Request, Response};
use crate::error::{Error, ErrorKind, catch_panic, chain};
use crate::exchange::features::completion::CompletionHooks;
use crate::exchange::features::consumer_metrics::ConsumerCount;
use crate::exchange::features::live_trace;
use crate::exchange::features::spans;
use crate::exchange::{CallLog, CallRecord, Cancellation, RespondedBy};
use crate::exchange::{Client, Exchange, ExchangeId, ResponseEnd, carries_trace, random_u128};
use crate::grpc::Code;
use crate::metrics::{HeadTiming, RequestAttributes, RouteMetrics, exports_durations};
use crate::pipeline::CompatibleService;
use crate::pipeline::compat::dropped::UnexplainedDrops;
use crate::reply::grpc::GrpcClient;
use crate::reply::{
    CallOutcome, ResponseCause, is_converted_error, problem, problem_exposed, take_error,
};
use crate::timeline::{self, IncomingTrace, Link, Tracer};
use access::{AccessRecord, Outcome, Text};
use axum_core::response::IntoResponse;
use failure::RequestFailure;
use http::header::Entry;
use http::{HeaderName, HeaderValue, Method, StatusCode};
use http_body::Body as _;
use pin_project_lite::pin_project;
use request_size::RequestSize;
use std::convert::Infallible;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tower_layer::Layer;
use tower_service::Service;
use traceparent::{Traceparent, is_nonzero_hex, valid_traceparent};

/// The `x-request-id` header name.
pub const X_REQUEST_ID: HeaderName = HeaderName::from_static("x-request-id");
/// The W3C `traceparent` header name.
pub const TRACEPARENT: HeaderName = timeline::TRACEPARENT;

/// A layer that adds request IDs, trace context, access logging and metrics by wrapping a service
/// in [`Trace`].
///
/// ```
/// use dgate_core::{Body, Exchange, Pipeline, layer::TraceLayer};
/// use tower::{Layer, ServiceExt};
/// # #[tokio::main(flavor = "current_thread")] async fn main() {
/// let id = Pipeline::handler(|ctx: Exchange| async move { ctx.id().to_owned() });
/// let request = http::Request::get("/").header("x-request-id", "abc-1").body(Body::empty()).unwrap();
/// let Ok(response) = TraceLayer::new().layer(id).oneshot(request).await;
/// assert_eq!(response.status(), 200);
/// # }
/// ```
#[derive(Clone, Copy, Debug, Default)]
pub struct TraceLayer;

impl TraceLayer {
    /// Creates the layer, which has no settings.
    pub fn new() -> Self {
        Self
    }
}

impl<S> Layer<S> for TraceLayer {
    type Service = Trace<S>;
    fn layer(&self, inner: S) -> Trace<S> {
        Trace { inner }
    }
}

/// The service created by [`TraceLayer`].
#[derive(Clone, Debug)]
pub struct Trace<S> {
    inner: S,
}

impl<S: CompatibleService> Service<Request> for Trace<S> {
    type Response = Response;
    type Error = Infallible;
    type Future = Tracing<S::Fut>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        // If the inner service is not ready because of an error, `call` responds with that error.
        // Pipelines are always ready.
        let _ = ready!(self.inner.poll_ready(cx));
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, mut req: Request) -> Self::Future {
        // An existing exchange is already recorded by the gateway or an outer trace layer.
        let existing = Exchange::of(&req).cloned();
        let is_nested = existing.is_some();
        let ctx = existing.unwrap_or_else(|| {
            let ctx = begin(&mut req, Client::default());
            ctx.attach(&mut req);
            ctx
        });
        let record = if is_nested {
            Record::silent(ctx)
        } else {
            Record::new(ctx, &req).measure(&mut req)
        };
        Tracing {
            record: Some(record),
            inner: self.inner.call(req),
        }
    }
}

pin_project! {
    /// The response future for [`Trace`].
    pub struct Tracing<F> {
        #[pin]
        inner: F,
        record: Option<Record>,
    }
}

impl<F, T, E> Future for Tracing<F>
where
    F: Future<Output = Result<T, E>>,
    T: IntoResponse,
    E: Into<BoxError>,
{
    type Output = Result<Response, Infallible>;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let this = self.project();
        let result = ready!(this.inner.poll(cx));
        let record = this
            .record
            .take()
            .expect("a future is not polled after it has ended");
        let response = record.finish(result.map(IntoResponse::into_response).map_err(Into::into));
        Poll::Ready(Ok(response.map(RecordedBody::boxed)))
    }
}

/// Creates a request's exchange and sets the request ID and trace context headers. Valid incoming
/// values are kept, and missing ones are generated.
pub fn begin(req: &mut Request, client: Client) -> Exchange {
    assign_ids(req, client, trace_id_for, |_, _| {})
}

/// Like [`begin`], but also records spans if the request is sampled or has a valid debug token.
/// Used by `dgate-gateway`.
#[doc(hidden)]
pub fn begin_recorded(
    req: &mut Request,
    client: Client,
    tracer: Option<&Tracer>,
    has_debug_token: bool,
) -> Exchange {
    begin_trace(req, client, tracer, has_debug_token, trace_id_for, None)
}

/// Like [`begin_recorded`], but discards the incoming trace context and starts a new trace. Used by
/// `dgate-gateway`.
#[doc(hidden)]
pub fn begin_without_context(
    req: &mut Request,
    client: Client,
    tracer: Option<&Tracer>,
    has_debug_token: bool,
) -> Exchange {
    let headers = req.headers_mut();
    let parent = headers.remove(TRACEPARENT);
    drop_all(headers, carries_trace);
    let parent = parent.filter(|parent| valid_traceparent(parent.as_bytes()));
    let context = parent.as_ref().and_then(timeline::Context::new);
    let ignored = context.as_ref().map(timeline::Context::link);
    // Use a random trace ID, because the request ID is also client-controlled.
    begin_trace(
        req,
        client,
        tracer,
        has_debug_token,
        |_: &HeaderValue| random_u128(),
        ignored,
    )
}

fn begin_trace(
    req: &mut Request,
    client: Client,
    tracer: Option<&Tracer>,
    has_debug_token: bool,
    new_trace_id: impl FnOnce(&HeaderValue) -> u128,
    ignored: Option<Link>,
) -> Exchange {
    let mut incoming_trace = None;
    let ctx = assign_ids(req, client, new_trace_id, |parent, is_inherited| {
        incoming_trace = timeline::Context::new(parent).map(|context| IncomingTrace {
            context,
            is_inherited,
            ignored,
        });
    });
    match incoming_trace {
        Some(incoming_trace) => span::begin(ctx, req, incoming_trace, tracer, has_debug_token),
        None => ctx,
    }
}

/// Ensures valid `X-Request-Id` and `traceparent` headers and creates the exchange.
///
/// `new_trace_id` derives a trace ID for a request that has a request ID but no trace context.
/// `inspect` receives the final `traceparent` and whether the client sent it.
#[inline(always)]
fn assign_ids(
    req: &mut Request,
    client: Client,
    new_trace_id: impl FnOnce(&HeaderValue) -> u128,
    inspect: impl FnOnce(&HeaderValue, bool),
) -> Exchange {
    let headers = req.headers_mut();
    let (id, trace) = match headers.entry(X_REQUEST_ID) {
        // Copy the bytes, because a clone would keep the connection's read buffer alive until the
        // exchange ends.
        Entry::Occupied(existing) if valid_id(existing.get().as_bytes()) => {
            let id = HeaderValue::from_bytes(existing.get().as_bytes());
            (id.expect("it is a copy of a header value"), None)
        }
        entry => {
            let trace = Traceparent::new(random_u128());
            let id = trace.trace_id();
            match entry {
                Entry::Occupied(mut invalid) => drop(invalid.insert(id.clone())),
                Entry::Vacant(absent) => _ = absent.insert(id.clone()),
            }
            (id, Some(trace))
        }
    };
    let is_from_client = trace.is_none();
    let trace = || {
        let trace = trace.unwrap_or_else(|| Traceparent::new(new_trace_id(&id)));
        trace.into_value()
    };
    let (parent, is_inherited) = match headers.entry(TRACEPARENT) {
        Entry::Occupied(mut existing) => {
            let is_valid = valid_traceparent(existing.get().as_bytes());
            if !is_valid {
                existing.insert(trace());
            }
            (existing.into_mut(), is_valid)
        }
        Entry::Vacant(absent) => (absent.insert(trace()), false),
    };
    inspect(parent, is_inherited);
    let trace_id = parent.as_bytes().get(3..35);
    let trace_id = trace_id.and_then(|id| id.try_into().ok());
    Exchange::with_trace(ExchangeId::new(id, is_from_client), client, trace_id)
}

/// Returns the ID for a new trace, reusing the request ID if it is a valid trace ID.
fn trace_id_for(request_id: &HeaderValue) -> u128 {
    if let Ok(text) = request_id.to_str()
        && text.len() == 32
        && is_nonzero_hex(text)
        && let Ok(id) = u128::from_str_radix(text, 16)
    {
        return id;
    }
    random_u128()
}

fn valid_id(id: &[u8]) -> bool {
    !id.is_empty() && id.len() <= 128 && id.iter().all(u8::is_ascii_graphic)
}

/// Collects the data for a request's access log record.
///
/// Dropping the record before the response finishes logs a client disconnect with status 499. If a
/// shutdown closed the connection, the shutdown is logged as the cause instead.
pub struct Record {
    ctx: Exchange,
    /// Whether the record has been written.
    is_written: bool,
    /// Whether responses to module errors include the cause.
    exposes_errors: bool,
    /// Whether the method is HEAD, so the server discards the response body.
    is_head_request: bool,
    /// Set for a gRPC call.
    grpc_client: Option<GrpcClient>,
    /// The status code of a failed gRPC call.
    grpc_code: Option<Code>,
    /// Whether a `grpc-status` trailer is still expected.
    awaits_grpc_status: bool,
    /// An error that a hook replaced with its own response. It appears in the access log, but
    /// metrics and rollouts count the hook's response instead.
    replaced_error: Option<ErrorKind>,
    /// Whether the record only triggers completion hooks, without logs or metrics.
    is_unlogged: bool,
    head: HeadTiming,
    access: Option<Box<AccessRecord>>,
    /// The method and path for error logs, set only if `access` is `None`.
    request_line: Option<Box<str>>,
}

impl Record {
    /// Starts an access log record for a request. When access logging is disabled, only the method
    /// and path are captured.
    pub fn new(ctx: Exchange, req: &Request) -> Self {
        let is_enabled = AccessRecord::is_enabled() || spans::has_debug_token(&ctx);
        let access = is_enabled.then(|| AccessRecord::begin(req));
        let request_line = || {
            let method = req.method().as_str();
            let path = req.uri().path();
            let mut request_line = String::with_capacity(method.len() + 1 + path.len());
            request_line.extend([method, " ", path]);
            request_line.into()
        };
        ctx.set_tracked();
        Self {
            ctx,
            is_written: false,
            exposes_errors: false,
            is_head_request: req.method() == Method::HEAD,
            grpc_client: GrpcClient::from_request(req),
            grpc_code: None,
            awaits_grpc_status: false,
            head: HeadTiming::default(),
            replaced_error: None,
            is_unlogged: false,
            request_line: access.is_none().then(request_line),
            access,
        }
    }

    /// Adds the request body size to the record. Used by `dgate-gateway`.
    #[doc(hidden)]
    #[inline]
    pub fn measure(mut self, req: &mut Request) -> Self {
        if let Some(access) = &mut self.access {
            access.request_size = RequestSize::measure(req);
        }
        self
    }

    /// Counts and logs a request whose head was rejected before an exchange was created. `head`
    /// contains the bytes received, and `bytes` is the response body size. `namespace_of` maps a
    /// host to its namespace. Used by `dgate-gateway`.
    #[doc(hidden)]
    pub fn rejected(
        client: Client,
        head: &[u8],
        error: &Error,
        bytes: u64,
        namespace_of: impl FnOnce(&str) -> Option<std::sync::Arc<str>>,
    ) {
        let mut record = Self::silent(Exchange::new(client));
        if AccessRecord::is_enabled() {
            let head = rejected::read(head);
            if let Some(namespace) = str::from_utf8(head.host).ok().and_then(namespace_of) {
                record.ctx.set_searched_namespace(namespace);
            }
            record.access = Some(AccessRecord::from_head(&head));
        }
        record.record_error(error);
        record.write(error.status(), bytes, Some(error.kind()));
    }

    /// Creates a record that converts errors to responses but writes no access log.
    fn silent(ctx: Exchange) -> Self {
        Self {
            ctx,
            is_written: true,
            exposes_errors: false,
            is_head_request: false,
            grpc_client: None,
            grpc_code: None,
            awaits_grpc_status: false,
            head: HeadTiming::default(),
            replaced_error: None,
            is_unlogged: false,
            access: None,
            request_line: None,
        }
    }

    /// Sets whether error responses reveal the cause of a module error to the client.
    pub fn expose_module_errors(mut self, exposes_errors: bool) -> Self {
        self.exposes_errors = exposes_errors;
        self
    }

    /// Returns the exchange that this record describes.
    pub fn exchange(&self) -> &Exchange {
        &self.ctx
    }

    /// Builds the final response, converting an error to a problem document or a `grpc-status`. The
    /// access log record is written when the response body ends.
    pub fn finish(mut self, result: Result<Response, BoxError>) -> http::Response<RecordedBody> {
        let mut error = None;
        let has_no_extensions = result
            .as_ref()
            .is_ok_and(|response| response.extensions().is_empty());
        if !self.is_written && (!has_no_extensions || CallLog::has_details(&self.ctx)) {
            error = self.record_ending(&result);
        }
        let mut response = result.unwrap_or_else(|cause| {
            let cause = Error::classify(cause);
            self.log_failure(cause.status(), |failure| failure.log(&cause));
            self.record_error(&cause);
            let to_response = if self.exposes_errors {
                problem_exposed
            } else {
                problem
            };
            let response = to_response(&cause, self.ctx.id());
            error = Some(cause.kind());
            response
        });
        if !self.is_written {
            let error = self.replaced_error.or(error);
            UnexplainedDrops::conclude_with(&self.ctx, response.status(), error);
        }
        if let Some(observer) = self.ctx.observer() {
            observer.responded(&mut response, error);
        }
        match self.grpc_client {
            None => self.attach_to_body(response, error),
            Some(grpc_client) => self.attach_to_grpc_body(grpc_client, response, error),
        }
    }

    /// Records which component produced the response, and logs an error that an inner layer has
    /// already converted to a response. Returns that error's kind if the client gets an error
    /// status because of it.
    #[inline(never)]
    fn record_ending(&mut self, result: &Result<Response, BoxError>) -> Option<ErrorKind> {
        let ending = CallOutcome::from_result(&self.ctx, result);
        let response = result.as_ref().ok();
        if response.is_some_and(|response| !is_converted_error(response)) {
            self.replaced_error = ending.error;
        }
        let log = CallLog::of_request(&self.ctx);
        let converted_error = log.error.clone();
        let was_superseded = log.is_error_superseded;
        drop(log);
        ending.adopt(self.ctx.root(), result);
        let (cause, is_superseded) = match response.and_then(take_error) {
            Some(cause) => (cause, false),
            None => (converted_error?.lock().take()?, was_superseded),
        };
        let status = response.map(Response::status);
        self.log_failure(status.unwrap_or(cause.status()), |failure| {
            failure.log(&cause)
        });
        if is_superseded || status?.as_u16() < 400 {
            return None;
        }
        self.record_error(&cause);
        Some(cause.kind())
    }

    /// Wraps the response body so that the record is written when the body ends.
    #[inline(always)]
    fn attach_to_body(
        mut self,
        response: Response,
        error: Option<ErrorKind>,
    ) -> http::Response<RecordedBody> {
        let status = match error {
            // An aborted upload gets a 400, in case the client has closed only its sending side.
            Some(closed @ ErrorKind::ClientClosed) => closed.status(),
            _ => response.status(),
        };
        if let Some(capture) = live_trace::capture(&self.ctx) {
            capture.set_response_headers(response.headers());
        }
        let exact_length = response.body().size_hint().exact();
        let expected_length = exact_length.or_else(|| self.declared_length(&response));
        self.head = HeadTiming::from_response(&response, self.ctx.started());
        if !self.is_written && response.body().is_end_stream() {
            // A trailers-only gRPC response carries its status in the headers.
            self.record_grpc_status(response.headers());
            self.write(status, 0, error);
        }
        response.map(|body| RecordedBody {
            body,
            pending: (!self.is_written).then_some(PendingRecord {
                record: self,
                status,
                error,
            }),
            bytes: 0,
            is_unread: exact_length.is_some(),
            expected_length,
        })
    }

    /// Calls `log` with the request details for an error log record.
    #[cold]
    fn log_failure(&self, status: StatusCode, log: impl FnOnce(RequestFailure<'_>)) {
        let text = |field| self.access.as_ref()?.text(field);
        let method = text(Text::Method);
        let path = text(Text::Path);
        let request_line = self
            .request_line
            .as_ref()
            .and_then(|request_line| request_line.split_once(' '));
        log(RequestFailure {
            ctx: &self.ctx,
            method: method
                .as_deref()
                .or(request_line.map(|request_line| request_line.0)),
            path: path
                .as_deref()
                .or(request_line.map(|request_line| request_line.1)),
            status,
        });
    }

    /// Counts the request in `http.server.request.duration`.
    #[inline(never)]
    fn export_duration(
        &self,
        metrics: &RouteMetrics,
        status: StatusCode,
        error: Option<ErrorKind>,
        latency: Duration,
    ) {
        let logged = self.access.as_ref().and_then(|all| all.text(Text::Method));
        let fallback_method = self
            .request_line
            .as_ref()
            .and_then(|request_line| request_line.split(' ').next());
        let method = logged.as_deref().or(fallback_method).unwrap_or_default();
        let is_https = self.ctx.client().is_https();
        let attributes = RequestAttributes::new(method, is_https, status, error);
        metrics.export_duration(attributes, latency, || spans::exemplar(&self.ctx));
    }

    /// Records the cause of a failure for the access log, the exchange's span and its live trace.
    fn trace_failure(&self, kind: ErrorKind, cause: &(dyn std::error::Error + 'static)) {
        if (self.access.is_some() || self.ctx.is_traced())
            && let Some(error) = chain(Some(cause)).find_map(|link| link.downcast_ref::<Error>())
            && let Some(stated) = error.response_cause()
        {
            CallRecord::set_cause(&self.ctx, stated);
        }
        if let Some(timeline) = spans::timeline(&self.ctx) {
            timeline.record_exception(kind, cause);
        }
        if let Some(capture) = live_trace::capture(&self.ctx) {
            capture.set_error(cause);
        }
    }

    fn record_error(&mut self, error: &Error) {
        self.trace_failure(error.kind(), error);
        if let Some(access) = &mut self.access {
            access.set_error_detail(&self.ctx, error);
        }
    }

    /// Whether the server sends only the head of a response with this status.
    fn omits_body(&self, status: StatusCode) -> bool {
        self.is_head_request || matches!(status, StatusCode::NO_CONTENT | StatusCode::NOT_MODIFIED)
    }

    /// The number of bytes after which the server drops a body of unknown size.
    fn declared_length(&self, response: &Response) -> Option<u64> {
        if self.omits_body(response.status()) {
            return Some(0);
        }
        let length = response.headers().get(http::header::CONTENT_LENGTH)?;
        length.to_str().ok()?.parse().ok()
    }

    /// Records a client disconnect and calls `cancel`, which must drop the request's future. Unlike
    /// dropping the record first, this lets the log and live traces show the phase of the last
    /// attempt. Used by `dgate-gateway`.
    #[doc(hidden)]
    #[cold]
    pub fn abandon(mut self, cancel: &mut dyn FnMut()) {
        if self.is_written || self.is_unlogged {
            drop(self);
            return cancel();
        }
        let closed = ErrorKind::ClientClosed;
        let reason = match shutdown::reclassify_disconnect(closed.status(), Some(closed)) {
            (_, Some(ErrorKind::Shutdown)) => Cancellation::Shutdown,
            _ => Cancellation::ClientLeft,
        };
        self.ctx.set_cancellation(reason);
        CallLog::of_request(&self.ctx).record.responded_by = RespondedBy::gateway();
        self.write_and_cancel(closed.status(), 0, Some(closed), Some(cancel));
    }

    #[inline(always)]
    fn write(&mut self, status: StatusCode, bytes: u64, error: Option<ErrorKind>) {
        self.write_and_cancel(status, bytes, error, None);
    }

    /// Finishes the request: updates the metrics, ends the trace span, starts the completion hooks
    /// and writes the access log record. `cancel`, if given, drops the request's future before the
    /// record is written.
    fn write_and_cancel(
        &mut self,
        status: StatusCode,
        bytes: u64,
        error: Option<ErrorKind>,
        cancel: Option<&mut dyn FnMut()>,
    ) {
        self.is_written = true;
        if self.is_unlogged {
            return self.complete(status, bytes, error, self.ctx.started().elapsed());
        }
        let ctx = &self.ctx;
        let closed = ErrorKind::ClientClosed;
        if error == Some(closed) && (!self.is_head_request || status == closed.status()) {
            ctx.set_client_left();
        }
        ctx.set_ended();
        UnexplainedDrops::abandon(ctx);
        let latency = ctx.started().elapsed();
        let route = ctx.route();
        let mut candidate = None;
        if let Some(observer) = ctx.observer() {
            observer.ended(error);
            candidate = observer.candidate();
        }
        let (rollout, candidate_metrics) = candidate.unzip();
        // Do this after notifying the observers, so that a rollout does not blame a shutdown on the
        // version that served the request.
        let (status, error) = shutdown::reclassify_disconnect(status, error);
        if let Some(kind @ (ErrorKind::ClientClosed | ErrorKind::Shutdown)) = error
            && self.replaced_error.is_none()
        {
            record_interruption(ctx, kind);
        }
        let grpc_code = self.grpc_failure(status, error);
        let status = match grpc_code {
            Some(code) => self.grpc_log_status(code, status, error),
            None => status,
        };
        let route_metrics = route.map(|route| &route.metrics);
        let metrics = match candidate_metrics.or(route_metrics) {
            Some(metrics) => metrics,
            None => &RouteMetrics::default(),
        };
        let head = self.head.until(latency);
        let chosen = CallRecord::selected_name(ctx);
        let exemplar = || spans::exemplar(ctx);
        metrics.ended(status, bytes, head, error, chosen.as_ref(), exemplar);
        if exports_durations() {
            self.export_duration(metrics, status, error, latency);
        }
        ConsumerCount::record(ctx, status);
        let outcome = || Outcome {
            status,
            grpc_status: grpc_code.map(Code::number),
            bytes,
            latency,
            rollout,
            error,
        };
        let logged = || Outcome {
            error: self.replaced_error.or(error),
            ..outcome()
        };
        if let Some(timeline) = spans::timeline(ctx) {
            span::end(timeline, ctx, &outcome());
            if cancel.is_none() {
                live::end(ctx, &logged());
            }
        }
        self.complete(status, bytes, error, latency);
        if let Some(cancel) = cancel {
            // The request's future owns the usage meters, so hand them the record before cancelling
            // it.
            let _record_guard = self
                .access
                .take()
                .map(|access| metered::defer_write(access, ctx, logged()));
            cancel();
            live::end(ctx, &logged());
        } else if let Some(access) = self.access.take() {
            metered::write_after_meters(access, ctx, logged());
        }
    }

    /// Starts the request's completion hooks, if it has any.
    #[inline]
    fn complete(
        &self,
        status: StatusCode,
        bytes_out: u64,
        error: Option<ErrorKind>,
        duration: Duration,
    ) {
        CompletionHooks::start(&self.ctx, || ResponseEnd {
            status,
            duration,
            bytes_in: self
                .access
                .as_ref()
                .map(|access| access.request_size.bytes()),
            bytes_out,
            error: self.replaced_error.or(error),
        });
    }
}

/// States the cause of a request that the client or a shutdown has cut off.
#[cold]
fn record_interruption(ctx: &Exchange, kind: ErrorKind) {
    let responsible = if kind == ErrorKind::Shutdown {
        "`proxy.shutdown_timeout`"
    } else {
        "the client"
    };
    CallRecord::set_cause(ctx, ResponseCause::new(responsible, kind.title()));
}

impl Drop for Record {
    fn drop(&mut self) {
        if !self.is_written {
            self.write(
                ErrorKind::ClientClosed.status(),
                0,
                Some(ErrorKind::ClientClosed),
            );
        }
    }
}

/// A record that waits for the end of the response body.
struct PendingRecord {
    record: Record,
    status: StatusCode,
    error: Option<ErrorKind>,
}

/// A response body that writes the access record when it ends, fails or is dropped.
pub struct RecordedBody {
    body: Body,
    pending: Option<PendingRecord>,
    bytes: u64,
    /// Whether the body has an exact length, and has never been polled.
    is_unread: bool,
    /// The expected length, from the size hint or else the response head.
    expected_length: Option<u64>,
}

impl RecordedBody {
    /// Converts this body into a [`Body`], allocating only if a log record remains to be written.
    pub fn boxed(mut self) -> Body {
        if self.pending.is_some() {
            Body::new(self)
        } else {
            std::mem::take(&mut self.body)
        }
    }

    /// Records that the client did not get the whole response. Used by `dgate-gateway`.
    #[doc(hidden)]
    pub fn record_abort(&mut self) {
        self.end(Some(ErrorKind::ClientClosed));
    }

    fn end(&mut self, error: Option<ErrorKind>) {
        if let Some(mut pending) = self.pending.take() {
            let error = error.or_else(|| pending.record.missing_grpc_status());
            pending
                .record
                .write(pending.status, self.bytes, pending.error.or(error));
        }
    }
}

impl http_body::Body for RecordedBody {
    type Data = bytes::Bytes;
    type Error = axum_core::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<http_body::Frame<bytes::Bytes>, Self::Error>>> {
        self.is_unread = false;
        let polled = match catch_panic(|| Pin::new(&mut self.body).poll_frame(cx)) {
            Ok(polled) => ready!(polled),
            Err(panic) => {
                if let Some(pending) = &self.pending {
                    pending
                        .record
                        .log_failure(pending.status, |failure| failure.log(&panic));
                    pending.record.trace_failure(panic.kind(), &panic);
                }
                self.end(Some(panic.kind()));
                return Poll::Ready(Some(Err(axum_core::Error::new(panic))));
            }
        };
        match &polled {
            _ if self.pending.is_none() => {}
            Some(Ok(frame)) => {
                if let Some(data) = frame.data_ref() {
                    self.bytes += data.len() as u64;
                } else if let Some(trailers) = frame.trailers_ref()
                    && let Some(pending) = &mut self.pending
                {
                    pending.record.record_grpc_status(trailers);
                    // Trailers are the last frame, even if the body does not report its end.
                    self.end(None);
                }
            }
            Some(Err(cause)) => {
                let kind = ErrorKind::of_response_body(cause);
                if let Some(pending) = &self.pending {
                    let record = &pending.record;
                    record.log_failure(pending.status, |failure| {
                        failure.log_incomplete(kind, cause)
                    });
                    record.trace_failure(kind, cause);
                }
                self.end(Some(kind));
            }
            None => self.end(None),
        }
        Poll::Ready(polled)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> http_body::SizeHint {
        self.body.size_hint()
    }
}

impl Drop for RecordedBody {
    fn drop(&mut self) {
        let Some(pending) = &self.pending else {
            return;
        };
        // Servers drop a body after its last frame without polling for the end. An application that
        // calls the gateway directly may use only the head.
        let is_complete = self.body.is_end_stream()
            || self.expected_length == Some(self.bytes)
            || pending.record.omits_body(pending.status)
            || self.is_unread && !shutdown::is_forced();
        if is_complete {
            self.end(None);
        } else {
            self.end(Some(ErrorKind::ClientClosed));
        }
    }
}
