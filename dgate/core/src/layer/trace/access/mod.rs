//! Builds and emits access log records.
//!
//! By default, a record is a `tracing` event with the target `dgate::access`. The binary receives
//! records directly through [`divert`] instead, because a general-purpose subscriber takes almost
//! as long to format a record as the gateway takes to serve the request.
//!
//! This module is public only for DGate's own crates.

mod stream;

pub use stream::StreamRecord;

use super::policy;
use super::request_size::RequestSize;
use crate::body::Request;
use crate::cause::ResponseCause;
use crate::error::{Error, ErrorKind};
use crate::exchange::features::denial::Denial;
use crate::exchange::features::log_fields::CustomFields;
use crate::exchange::features::spans;
use crate::exchange::{AttemptState, CacheResult, CallLog, CallRecord, Exchange, LogFields};
use crate::reply::write_responder;
use crate::secrets::{self, Scope};
use crate::timeline::Timeline;
use http::{HeaderValue, StatusCode, Version, header};
use std::borrow::Cow;
use std::net::IpAddr;
use std::sync::OnceLock;
use std::time::Duration;

/// Buffer space for the method, IDs, endpoint and resource names of typical length.
const EXTRA_CAPACITY: usize = 136;

/// The shortest wait for the request body that is logged. Shorter waits are normal.
pub(crate) const MIN_UPLOAD_MICROS: u64 = 10_000;

type Sink = Box<dyn Fn(Box<AccessRecord>) + Send + Sync>;

static SINK: OnceLock<Sink> = OnceLock::new();

/// Sends all access records of the process to `sink` instead of `tracing`. Only the first call has
/// an effect.
pub fn divert(sink: impl Fn(Box<AccessRecord>) + Send + Sync + 'static) {
    let _ = SINK.set(Box::new(sink));
}

/// The string fields of an access log record.
#[derive(Clone, Copy, Debug)]
#[allow(missing_docs, reason = "they are the fields of the access log")]
pub enum Text {
    Method,
    Host,
    Path,
    UserAgent,
    Referer,
    Detail,
    Id,
    Trace,
    Namespace,
    Route,
    Consumer,
    Service,
    Span,
    Timing,
    Responder,
    Cause,
    FailedIn,
    Connection,
    Endpoint,
}

const TEXT_COUNT: usize = Text::Endpoint as usize + 1;

/// One request's access log record.
#[derive(Debug, Default)]
pub struct AccessRecord {
    /// All string fields, concatenated. They are copied because a slice of the request head would
    /// keep the connection's whole read buffer alive. UTF-8 validation is skipped because it costs
    /// more than the copy.
    texts: Vec<u8>,
    /// The byte range of each [`Text`] field. An empty range means that the field is absent.
    ranges: [(u32, u32); TEXT_COUNT],
    client: Option<IpAddr>,
    version: Option<Version>,
    /// `None` for a TCP connection.
    is_https: Option<bool>,
    attempt: u32,
    revision: u64,
    request_bytes: u64,
    /// Becomes `request_bytes` when the record is written.
    pub(super) request_size: RequestSize,
    upstream_micros: Option<u64>,
    upload_micros: Option<u64>,
    cache: Option<CacheResult>,
    outcome: Outcome,
    added: LogFields,
}

/// How an exchange has ended.
#[derive(Debug, Default)]
pub(super) struct Outcome {
    pub(super) status: StatusCode,
    /// The status code of a failed gRPC call.
    pub(super) grpc_status: Option<u16>,
    pub(super) bytes: u64,
    pub(super) latency: Duration,
    pub(super) rollout: Option<u64>,
    pub(super) error: Option<ErrorKind>,
}

/// The logged fields of a request head. Unknown fields are empty.
#[derive(Default)]
pub(super) struct Head<'a> {
    pub(super) method: &'a [u8],
    pub(super) host: &'a [u8],
    pub(super) path: &'a [u8],
    pub(super) user_agent: &'a [u8],
    pub(super) referer: &'a [u8],
    pub(super) version: Option<Version>,
}

/// The value of an access log field.
#[derive(Clone, Copy, Debug)]
pub enum Value<'a> {
    /// A string, which may be invalid UTF-8 if it comes from a header.
    Text(&'a [u8]),
    /// An integer.
    Number(u64),
    /// A number with three decimal places, multiplied by 1000.
    Thousandths(u64),
    /// An IP address.
    Address(IpAddr),
}

/// Receives a log record's fields. Unlike a closure, it can be inlined for each field with a
/// constant name.
pub trait Visitor {
    /// Receives one field. Absent fields are skipped.
    fn field(&mut self, name: &'static str, value: Value<'_>);
}

impl<F: FnMut(&'static str, Value<'_>)> Visitor for F {
    fn field(&mut self, name: &'static str, value: Value<'_>) {
        self(name, value);
    }
}

impl AccessRecord {
    /// The message of every record.
    pub const MESSAGE: &str = "answered";

    /// Whether access records are logged.
    #[inline]
    pub(super) fn is_enabled() -> bool {
        match SINK.get() {
            Some(_) => policy::is_on(),
            None => tracing::enabled!(target: "dgate::access", tracing::Level::INFO),
        }
    }

    /// Starts the record of a request.
    pub(super) fn begin(req: &Request) -> Box<Self> {
        let headers = req.headers();
        let host = headers.get(header::HOST).map(HeaderValue::as_bytes);
        let user_agent = headers.get(header::USER_AGENT).map(HeaderValue::as_bytes);
        let referer = headers.get(header::REFERER);
        let referer = referer.map(|url| without_userinfo(without_query(url.as_bytes())));
        Self::from_head(&Head {
            method: req.method().as_str().as_bytes(),
            host: host.unwrap_or_else(|| req.uri().host().unwrap_or_default().as_bytes()),
            path: req.uri().path().as_bytes(),
            user_agent: user_agent.unwrap_or_default(),
            referer: &referer.unwrap_or_default(),
            version: Some(req.version()),
        })
    }

    #[inline]
    pub(super) fn from_head(head: &Head<'_>) -> Box<Self> {
        let size = head.host.len() + head.path.len() + head.user_agent.len() + head.referer.len();
        let mut record = Box::new(Self {
            texts: Vec::with_capacity(size + EXTRA_CAPACITY),
            version: head.version,
            ..Self::default()
        });
        record.set_text(Text::Method, head.method);
        // A `Host` with credentials is invalid, but the request is still logged.
        let host = head.host.rsplit(|byte| *byte == b'@').next();
        record.set_text(Text::Host, host.unwrap_or_default());
        record.set_text(Text::Path, head.path);
        record.set_text(Text::UserAgent, head.user_agent);
        record.set_text(Text::Referer, head.referer);
        record
    }

    /// Records the error's client-facing message.
    #[cold]
    pub(super) fn set_error_detail(&mut self, ctx: &Exchange, error: &Error) {
        let detail = policy::mask_ip_in_message(error.public_detail(), ctx.client_ip());
        self.set_text(Text::Detail, detail.as_bytes());
    }

    #[cold]
    fn set_cause(&mut self, ctx: &Exchange, cause: &ResponseCause) {
        let cause = cause.to_string();
        let cause = policy::mask_ip_in_message(&cause, ctx.client_ip());
        self.set_text(Text::Cause, cause.as_bytes());
    }

    #[cold]
    fn add_rejection_reason(&mut self, denial_reason: &str) {
        let detail = match self.text(Text::Detail) {
            Some(error) => format!("{error}; {denial_reason}"),
            None => denial_reason.to_owned(),
        };
        self.set_text(Text::Detail, detail.as_bytes());
    }

    #[cold]
    fn add_timeline(&mut self, ctx: &Exchange, timeline: &Timeline) {
        if let Some(context) = timeline.sampled() {
            self.set_text(Text::Span, context.span_digits());
        }
        if timeline.has_token() {
            let timing = timeline.timing_without_secrets(ctx.namespace().as_deref());
            self.set_text(Text::Timing, timing.as_bytes());
        }
    }

    #[inline]
    fn add_attempt(&mut self, state: &AttemptState) {
        let upload_micros = match state {
            AttemptState::Running { begun, upload } => {
                let upload_micros = upload.total_wait_micros();
                self.upstream_micros = Some(micros(begun.elapsed()).saturating_sub(upload_micros));
                upload_micros
            }
            AttemptState::Ended {
                upstream_micros,
                upload_micros,
                failure,
            } => {
                self.upstream_micros = Some(*upstream_micros);
                if let Some(failure) = failure {
                    self.set_text(Text::FailedIn, failure.phase.unwrap_or_default().as_bytes());
                    self.set_text(
                        Text::Connection,
                        failure.connection.unwrap_or_default().as_bytes(),
                    );
                }
                *upload_micros
            }
        };
        self.upload_micros = (upload_micros >= MIN_UPLOAD_MICROS).then_some(upload_micros);
    }

    /// Completes the record and logs it.
    pub(super) fn write(mut self: Box<Self>, ctx: &Exchange, outcome: Outcome) {
        let denial_reason = Denial::detail(ctx);
        let failed =
            || outcome.error.is_some() || outcome.status.as_u16() >= 400 || denial_reason.is_some();
        let route = ctx.route();
        let sampling = route.and_then(|route| route.internals.access_log.as_deref());
        if !policy::should_log(sampling, failed) && !spans::has_debug_token(ctx) {
            return;
        }
        if let Some(denial_reason) = denial_reason {
            self.add_rejection_reason(&denial_reason);
        }
        self.set_text(Text::Id, ctx.id_value().as_bytes());
        if let Some(trace) = ctx.trace_id_bytes() {
            self.set_text(Text::Trace, &trace);
        }
        if let Some(timeline) = spans::timeline(ctx) {
            self.add_timeline(ctx, timeline);
        }
        if let Some(route) = route {
            self.set_text(Text::Namespace, route.namespace.as_bytes());
            self.set_text(Text::Route, route.name.as_bytes());
            let chosen = CallRecord::selected_name(ctx);
            if let Some(service) = chosen.as_ref().or(route.service.as_ref()) {
                self.set_text(Text::Service, service.as_bytes());
            }
        } else if let Some(namespace) = ctx.namespace() {
            self.set_text(Text::Namespace, namespace.as_bytes());
        }
        if let Some(identity) = ctx.identity() {
            self.set_text(Text::Consumer, identity.name.as_bytes());
        }
        let log = CallLog::of_request(ctx);
        if let Some(attempt) = &log.record.attempt {
            let start = self.texts.len();
            attempt
                .endpoint
                .write_name(attempt.configured, &mut self.texts);
            self.set_range(Text::Endpoint, start);
            self.add_attempt(&attempt.state);
        }
        let start = self.texts.len();
        write_responder(ctx, &log.record, &mut self.texts);
        self.set_range(Text::Responder, start);
        if let Some(cause) = &log.cause {
            self.set_cause(ctx, cause);
        }
        drop(log);
        self.request_bytes = self.request_size.bytes();
        self.client = ctx.client_ip().and_then(policy::mask_ip);
        self.is_https = Some(ctx.client().is_https());
        self.attempt = ctx.last_attempt_number();
        self.revision = ctx.revision();
        self.cache = ctx.cache_result();
        self.outcome = outcome;
        self.added = CustomFields::all(ctx);
        self.send();
    }

    #[inline]
    fn send(mut self: Box<Self>) {
        if let Some(sink) = SINK.get() {
            return sink(self);
        }
        self.hide_secrets();
        self.emit();
    }

    /// Redacts plugin [secrets]. The sink passed to [`divert`] must call this, and may do so on
    /// another thread.
    pub fn hide_secrets(&mut self) {
        const FREE_TEXTS: [Text; 7] = [
            Text::Path,
            Text::UserAgent,
            Text::Referer,
            Text::Detail,
            Text::Cause,
            Text::Consumer,
            Text::Endpoint,
        ];
        if !secrets::exist() {
            return;
        }
        let namespace = self.text(Text::Namespace).map(Cow::into_owned);
        let scope = Scope::from(namespace.as_deref()).without_global_plugins();
        for field in FREE_TEXTS {
            let text = self.text(field).unwrap_or_default();
            if let Cow::Owned(hidden) = secrets::hide(&text, scope) {
                self.set_text(field, hidden.as_bytes());
            }
        }
        for (_, value) in self.added.iter_mut() {
            if let serde_json::Value::String(text) = value {
                secrets::hide_in(text, scope);
            }
        }
    }

    /// Emits the record as a `tracing` event. A test checks that it has the same fields as
    /// [`Self::fields`].
    fn emit(&self) {
        let text = |field| self.text(field);
        tracing::info!(
            target: "dgate::access",
            client = self.client.map(tracing::field::display),
            exchange.id = text(Text::Id).as_deref(),
            method = text(Text::Method).as_deref(),
            host = text(Text::Host).as_deref(),
            path = text(Text::Path).as_deref(),
            status = self.outcome.status.as_u16(),
            grpc_status = self.outcome.grpc_status,
            bytes = self.outcome.bytes,
            latency_ms = micros(self.outcome.latency) as f64 / 1000.0,
            namespace = text(Text::Namespace).as_deref(),
            route = text(Text::Route).as_deref(),
            consumer = text(Text::Consumer).as_deref(),
            attempt = self.attempt,
            revision = self.revision,
            rollout = self.outcome.rollout,
            error.kind = self.outcome.error.map(ErrorKind::code),
            error.detail = text(Text::Detail).as_deref(),
            cache = self.cache(),
            service = text(Text::Service).as_deref(),
            endpoint = text(Text::Endpoint).as_deref(),
            upstream_ms = self.upstream_micros.map(|micros| micros as f64 / 1000.0),
            upload_ms = self.upload_micros.map(|micros| micros as f64 / 1000.0),
            failed_in = text(Text::FailedIn).as_deref(),
            connection = text(Text::Connection).as_deref(),
            responded_by = text(Text::Responder).as_deref(),
            cause = text(Text::Cause).as_deref(),
            request_bytes = self.request_bytes,
            scheme = self.scheme(),
            protocol = self.protocol(),
            user_agent = text(Text::UserAgent).as_deref(),
            referer = text(Text::Referer).as_deref(),
            trace_id = text(Text::Trace).as_deref(),
            span_id = text(Text::Span).as_deref(),
            timing = text(Text::Timing).as_deref(),
            fields = self.added_as_json(),
            "{}",
            Self::MESSAGE
        );
    }

    /// Serializes the custom fields as one JSON object, because `tracing` field names must be
    /// constants.
    fn added_as_json(&self) -> Option<String> {
        if self.added.is_empty() {
            return None;
        }
        let fields = self.added().map(|(name, value)| (name, value.clone()));
        Some(serde_json::Value::from_iter(fields).to_string())
    }

    /// Returns the custom fields added by modules and plugins: strings, numbers and booleans. Their
    /// names need no escaping.
    #[inline]
    pub fn added(&self) -> impl ExactSizeIterator<Item = (&str, &serde_json::Value)> {
        self.added.iter().map(|(name, value)| (&**name, value))
    }

    /// Passes every built-in field that is present to `visitor`.
    #[inline]
    pub fn fields(&self, visitor: &mut impl Visitor) {
        macro_rules! fields {
            ($($name:literal $kind:ident $value:expr;)*) => {
                $(if let Some(value) = $value {
                    visitor.field($name, Value::$kind(value));
                })*
            };
        }
        let outcome = &self.outcome;
        fields! {
            "client" Address self.client;
            "exchange.id" Text self.raw(Text::Id);
            "method" Text self.raw(Text::Method);
            "host" Text self.raw(Text::Host);
            "path" Text self.raw(Text::Path);
            "status" Number Some(self.status().into());
            "grpc_status" Number outcome.grpc_status.map(u64::from);
            "bytes" Number Some(outcome.bytes);
            "latency_ms" Thousandths Some(micros(outcome.latency));
            "namespace" Text self.raw(Text::Namespace);
            "route" Text self.raw(Text::Route);
            "consumer" Text self.raw(Text::Consumer);
            "attempt" Number Some(self.attempt.into());
            "revision" Number Some(self.revision);
            "rollout" Number outcome.rollout;
            "error.kind" Text outcome.error.map(|kind| kind.code().as_bytes());
            "error.detail" Text self.raw(Text::Detail);
            "cache" Text self.cache().map(str::as_bytes);
            "service" Text self.raw(Text::Service);
            "endpoint" Text self.raw(Text::Endpoint);
            "upstream_ms" Thousandths self.upstream_micros;
            "upload_ms" Thousandths self.upload_micros;
            "failed_in" Text self.raw(Text::FailedIn);
            "connection" Text self.raw(Text::Connection);
            "responded_by" Text self.raw(Text::Responder);
            "cause" Text self.raw(Text::Cause);
            "request_bytes" Number Some(self.request_bytes);
            "scheme" Text self.scheme().map(str::as_bytes);
            "protocol" Text self.protocol().map(str::as_bytes);
            "user_agent" Text self.raw(Text::UserAgent);
            "referer" Text self.raw(Text::Referer);
            "trace_id" Text self.raw(Text::Trace);
            "span_id" Text self.raw(Text::Span);
            "timing" Text self.raw(Text::Timing);
        }
    }

    /// Returns a string field as raw bytes.
    #[inline(always)]
    pub fn raw(&self, field: Text) -> Option<&[u8]> {
        let (start, end) = self.ranges[field as usize];
        if start == end {
            return None;
        }
        self.texts.get(start as usize..end as usize)
    }

    /// Returns a string field, replacing invalid UTF-8 with U+FFFD.
    pub fn text(&self, field: Text) -> Option<Cow<'_, str>> {
        self.raw(field).map(String::from_utf8_lossy)
    }

    /// Returns all externally supplied strings as one slice, so that they can be checked in a
    /// single pass.
    pub fn all_texts(&self) -> &[u8] {
        &self.texts
    }

    /// Returns the client's IP address, masked according to the log settings.
    pub fn client(&self) -> Option<IpAddr> {
        self.client
    }

    /// The status of the response.
    #[inline]
    pub fn status(&self) -> u16 {
        self.outcome.status.as_u16()
    }

    /// Returns whether the gateway or the upstream failed, which a broken body or a gRPC status can
    /// show despite status 200. Used by `dgate-telemetry`.
    #[doc(hidden)]
    pub fn is_server_failure(&self) -> bool {
        // UNKNOWN, DEADLINE_EXCEEDED, UNIMPLEMENTED, INTERNAL, UNAVAILABLE and DATA_LOSS.
        let has_grpc_failure = matches!(
            self.outcome.grpc_status.map(u64::from),
            Some(2 | 4 | 12..=15)
        );
        let has_error = self
            .outcome
            .error
            .is_some_and(|kind| kind.status().is_server_error());
        self.status() >= 500 || has_error || has_grpc_failure
    }

    /// The time from the request head to the end of the response.
    pub fn latency(&self) -> Duration {
        self.outcome.latency
    }

    /// The size of the response body.
    pub fn bytes(&self) -> u64 {
        self.outcome.bytes
    }

    /// Returns how the cache handled the request.
    #[inline]
    pub fn cache(&self) -> Option<&'static str> {
        self.cache.map(CacheResult::as_str)
    }

    /// Returns the scheme that the client used, which a trusted proxy may have reported.
    #[inline]
    fn scheme(&self) -> Option<&'static str> {
        Some(if self.is_https? { "https" } else { "http" })
    }

    /// Returns the HTTP version in the format that nginx and Apache log.
    #[inline]
    pub fn protocol(&self) -> Option<&'static str> {
        Some(match self.version? {
            Version::HTTP_09 => "HTTP/0.9",
            Version::HTTP_10 => "HTTP/1.0",
            Version::HTTP_2 => "HTTP/2.0",
            Version::HTTP_3 => "HTTP/3.0",
            _ => "HTTP/1.1",
        })
    }

    /// Returns the record's approximate memory usage in bytes.
    pub fn memory_size(&self) -> usize {
        let field_size = |(name, value): (&str, &serde_json::Value)| {
            size_of::<(Box<str>, serde_json::Value)>()
                + name.len()
                + value.as_str().map_or(0, str::len)
        };
        let added: usize = self.added().map(field_size).sum();
        size_of::<Self>() + self.texts.capacity() + added
    }

    #[inline(always)]
    fn set_text(&mut self, field: Text, text: &[u8]) {
        if !text.is_empty() {
            let start = self.texts.len();
            self.texts.extend_from_slice(text);
            self.set_range(field, start);
        }
    }

    /// Assigns the bytes from `start` onward to a field. `u32` offsets suffice because request
    /// heads are limited to far less than 4 GiB. An overflow would garble the field but not panic.
    #[inline(always)]
    fn set_range(&mut self, field: Text, start: usize) {
        self.ranges[field as usize] = (start as u32, self.texts.len() as u32);
    }
}

/// Strips a URL's query and fragment, which may contain tokens.
pub(super) fn without_query(url: &[u8]) -> &[u8] {
    let end = url.iter().position(|byte| matches!(byte, b'?' | b'#'));
    &url[..end.unwrap_or(url.len())]
}

/// Strips a URL's user name and password. Browsers remove them, but other clients do not.
fn without_userinfo(url: &[u8]) -> Cow<'_, [u8]> {
    let slashes = url.windows(2).position(|two| two == b"//");
    let (scheme, rest) = url.split_at(slashes.map_or(0, |at| at + 2));
    let authority = rest.split(|byte| *byte == b'/').next().unwrap_or_default();
    match authority.iter().rposition(|byte| *byte == b'@') {
        Some(at) => [scheme, &rest[at + 1..]].concat().into(),
        None => url.into(),
    }
}

#[inline]
fn micros(time: Duration) -> u64 {
    let seconds_as_micros = time.as_secs().wrapping_mul(1_000_000);
    seconds_as_micros.wrapping_add(time.subsec_micros().into())
}
