//! The span data passed to trace exporters. Attribute names follow the OpenTelemetry semantic
//! conventions (<https://opentelemetry.io/docs/specs/semconv/http/http-spans/>) or start with
//! `dgate.`.

use super::exception::Exception;
use crate::error::ErrorKind;
use crate::recording::conventions::{OTHER_METHOD, is_failure, known_method};
use http::{Method, StatusCode, Version};

/// The maximum length of a span name or string attribute, in bytes.
const MAX_TEXT_LENGTH: usize = 256;

/// A batch of spans from one exchange.
#[derive(Debug)]
pub struct Trace {
    /// The trace id.
    pub id: [u8; 16],
    /// The `tracestate` of the request.
    pub state: Option<String>,
    /// The spans, starting with the root span. Spans that end or are dropped after the root span
    /// are reported in separate batches.
    pub spans: Vec<Span>,
    /// The number of spans dropped because of the per-exchange limit.
    pub dropped: u32,
}

impl Trace {
    /// Returns the trace's memory usage in bytes.
    pub fn weight(&self) -> usize {
        let spans: usize = self.spans.iter().map(Span::weight).sum();
        size_of::<Self>() + self.state.as_ref().map_or(0, String::len) + spans
    }
}

/// A timed operation within a trace.
#[derive(Debug, Default)]
pub struct Span {
    /// The span id.
    pub id: [u8; 8],
    /// The parent span's ID. A [`Kind::Server`] span's parent is in another process.
    pub parent: Option<[u8; 8]>,
    /// A low-cardinality span name, which may include the route but never the path.
    pub name: String,
    /// Whether this is a server, client or internal span.
    pub kind: Kind,
    /// The start time, in nanoseconds since the Unix epoch.
    pub start: u64,
    /// The end time, in nanoseconds since the Unix epoch.
    pub end: u64,
    /// The error message, if the operation failed. It may be empty.
    pub error: Option<String>,
    /// The cause of the failure, if more than a status is known.
    pub exception: Option<Box<Exception>>,
    /// A link to the client's parent span, if the gateway ignored it.
    pub link: Option<Link>,
    /// The span's attributes, which never contain queries, credentials or error causes.
    pub attributes: Vec<(&'static str, Value)>,
}

/// A link to a span in another trace.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Link {
    /// The linked trace's ID.
    pub trace_id: [u8; 16],
    /// The linked span's ID.
    pub span_id: [u8; 8],
}

/// The role of a span.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Kind {
    /// The span for the whole incoming request.
    Server,
    /// An attempt or a `fetch`.
    Client,
    /// A hook, a layer or a wait.
    #[default]
    Internal,
}

/// The value of an attribute.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Value {
    /// A string of at most 256 bytes.
    Text(String),
    /// A number.
    Int(i64),
    /// A flag.
    Bool(bool),
}

impl Span {
    pub(crate) fn set_name(&mut self, parts: &[&str]) {
        self.name = parts.join(" ");
        self.name.truncate(truncated(&self.name).len());
    }

    pub(crate) fn add_text(&mut self, key: &'static str, text: &str) {
        let text = crate::recording::secrets::redact_and_truncate(text, MAX_TEXT_LENGTH);
        self.attributes.push((key, Value::Text(text)));
    }

    pub(crate) fn add_number(&mut self, key: &'static str, number: impl TryInto<i64>) {
        let number = number.try_into().unwrap_or(i64::MAX);
        self.attributes.push((key, Value::Int(number)));
    }

    /// Records the method and uses it as the span name. Unknown methods share one name, to bound
    /// cardinality.
    pub(crate) fn set_method(&mut self, method: &Method) {
        let method = method.as_str();
        if known_method(method).is_some() {
            self.set_name(&[method]);
            self.add_text("http.request.method", method);
        } else {
            self.set_name(&["HTTP"]);
            self.add_text("http.request.method", OTHER_METHOD);
            self.add_text("http.request.method_original", method);
        }
    }

    pub(crate) fn set_version(&mut self, version: Version) {
        let version = match version {
            Version::HTTP_09 => "0.9",
            Version::HTTP_10 => "1.0",
            Version::HTTP_2 => "2",
            Version::HTTP_3 => "3",
            _ => "1.1",
        };
        self.add_text("network.protocol.version", version);
    }

    /// Records the response status. A 4xx status marks only client spans as failed.
    pub(crate) fn set_status(&mut self, status: StatusCode) {
        self.add_number("http.response.status_code", status.as_u16());
        let first_failure = if self.kind == Kind::Client { 400 } else { 500 };
        if status.as_u16() >= first_failure && self.error.is_none() {
            self.add_text("error.type", status.as_str());
            self.error = Some(String::new());
        }
    }

    /// Records a gateway error. Errors caused by the client do not mark the span as failed.
    pub(crate) fn set_error(&mut self, kind: ErrorKind) {
        self.add_text("dgate.error.kind", kind.code());
        if is_failure(kind) {
            self.add_text("error.type", kind.code());
            self.error = Some(kind.title().to_owned());
        }
    }

    fn weight(&self) -> usize {
        let texts = self.attributes.iter().map(|(_, value)| match value {
            Value::Text(text) => text.capacity(),
            Value::Int(_) | Value::Bool(_) => 0,
        });
        size_of::<Self>()
            + self.name.capacity()
            + self.error.as_ref().map_or(0, String::capacity)
            + self.exception.as_deref().map_or(0, Exception::weight)
            + self.attributes.capacity() * size_of::<(&str, Value)>()
            + texts.sum::<usize>()
    }
}

fn truncated(text: &str) -> &str {
    let mut end = text.len().min(MAX_TEXT_LENGTH);
    while !text.is_char_boundary(end) {
        end -= 1;
    }
    &text[..end]
}
