//! gRPC and gRPC-Web media types, status codes and message framing.
//!
//! `reply` converts errors to gRPC statuses, and the `grpc_timeout` and `grpc_web` layers handle
//! deadlines and translation. The protocols are specified in `doc/PROTOCOL-HTTP2.md` and
//! `doc/PROTOCOL-WEB.md` at <https://github.com/grpc/grpc>.

mod code;
mod deadline;
#[cfg(any(test, dgate_fuzz))]
pub mod fuzz;
mod messages;
mod text;

pub(crate) use code::Code;
pub(crate) use deadline::Deadline;
pub(crate) use messages::{MessageFramer, trailer_frame};
pub(crate) use text::{Decoder, Encoder};

use http::{HeaderMap, HeaderName, HeaderValue, Method, header};

/// The `grpc-status` field, which carries a call's result in the trailers, or in the headers if the
/// response has no body.
pub const STATUS: HeaderName = HeaderName::from_static("grpc-status");
/// The `grpc-message` field, which carries a percent-encoded description of the status.
pub const MESSAGE: HeaderName = HeaderName::from_static("grpc-message");

/// A variant of the gRPC wire protocol.
#[non_exhaustive]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Variant {
    /// Native gRPC, which requires HTTP/2 or HTTP/3 trailers.
    Native,
    /// gRPC-Web, whose trailers are the last frame of the body.
    Web,
    /// gRPC-Web in base64.
    WebText,
}

impl Variant {
    /// Returns a request's gRPC variant, or `None` if it is not a gRPC call. Headers are inspected
    /// only for `POST` requests.
    #[inline]
    pub fn from_request<B>(req: &http::Request<B>) -> Option<Self> {
        match *req.method() {
            Method::POST => Self::from_headers(req.headers()),
            _ => None,
        }
    }

    /// Detects the gRPC variant from the `Content-Type` header.
    pub fn from_headers(headers: &HeaderMap) -> Option<Self> {
        Self::from_content_type(headers.get(header::CONTENT_TYPE)?)
    }

    /// Detects the gRPC variant from a `Content-Type` value, or from the first entry of an `Accept`
    /// value.
    pub fn from_content_type(value: &HeaderValue) -> Option<Self> {
        Self::parse(value).map(|(variant, _)| variant)
    }

    /// Parses a media type into its variant and message format suffix, such as `+proto`.
    pub(crate) fn parse(value: &HeaderValue) -> Option<(Self, &[u8])> {
        let (start, rest) = value.as_bytes().split_at_checked(NATIVE.len())?;
        if !start.eq_ignore_ascii_case(NATIVE.as_bytes()) {
            return None;
        }
        let rest = rest.split(|b| b";, \t".contains(b)).next()?;
        let plus = rest.iter().position(|b| *b == b'+');
        let (name, suffix) = rest.split_at(plus.unwrap_or(rest.len()));
        let variant = match name {
            [] => Self::Native,
            _ if name.eq_ignore_ascii_case(b"-web") => Self::Web,
            _ if name.eq_ignore_ascii_case(b"-web-text") => Self::WebText,
            _ => return None,
        };
        Some((variant, suffix))
    }

    /// Whether this is a form of gRPC-Web.
    pub fn is_web(self) -> bool {
        self != Self::Native
    }

    /// The media type of this variant with a suffix from [`Self::parse`].
    pub(crate) fn media_type(self, suffix: &[u8]) -> HeaderValue {
        let name = match self {
            Self::Native => NATIVE,
            Self::Web => "application/grpc-web",
            Self::WebText => "application/grpc-web-text",
        };
        if suffix.is_empty() {
            return HeaderValue::from_static(name);
        }
        let with_suffix = [name.as_bytes(), suffix].concat();
        HeaderValue::try_from(with_suffix).unwrap_or(HeaderValue::from_static(name))
    }
}

const NATIVE: &str = "application/grpc";

/// Whether the `Content-Type` of a request or a response is gRPC or gRPC-Web.
pub fn is_grpc(headers: &HeaderMap) -> bool {
    Variant::from_headers(headers).is_some()
}

/// Whether the response to a call is incomplete without a status in its trailers.
pub(crate) fn needs_trailers<B>(response: &http::Response<B>) -> bool {
    let headers = response.headers();
    response.status().is_success()
        && Variant::from_headers(headers) == Some(Variant::Native)
        && !headers.contains_key(STATUS)
}

/// Whether these trailers have a status other than OK.
pub(crate) fn has_failed(trailers: &HeaderMap) -> bool {
    Code::from_headers(trailers).is_some()
}

/// Marks a response to a gRPC call as coming from the upstream service, so that its HTTP status is
/// not treated as a gateway error.
#[derive(Clone, Copy)]
pub(crate) struct FromService;

/// Marks a response that a service's layers generated in place of the upstream's response.
#[derive(Clone, Copy)]
pub(crate) struct SubstituteResponse;

/// Marks a response that was translated to gRPC-Web. Its HTTP trailers are only for the metrics and
/// the rollout guard.
#[derive(Clone, Copy)]
pub(crate) struct GrpcWebResponse;
