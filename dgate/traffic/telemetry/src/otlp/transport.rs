//! Sends a single export request over HTTP or gRPC, and classifies the collector's response
//! according to [OTLP](https://opentelemetry.io/docs/specs/otlp/).

use super::proto::ExportResponse;
use bytes::Bytes;
use dgate_core::internal::retry_after;
use dgate_core::internal::upstream::{HttpsProxy, TlsFields};
use dgate_core::upstream::{Protocol, TimeoutsConfig, TlsConfig, Via};
use dgate_core::{Body, BoxError, Error, ErrorKind, Target, Upstream};
use dgate_model::config::{Limit, OtlpProtocol};
use flate2::read::GzDecoder;
use flate2::write::GzEncoder;
use http::header::{self, HeaderValue};
use http::response::Parts;
use http::{HeaderMap, Method, Request, Uri};
use http_body_util::{BodyExt, LengthLimitError, Limited};
use percent_encoding::percent_decode;
use prost::Message;
use std::io::{self, Read, Write};
use std::time::Duration;

const USER_AGENT: &str = concat!("dgate/", env!("CARGO_PKG_VERSION"));
const MAX_RESPONSE: usize = 64 << 10;
/// The maximum number of bytes to log from a collector's error message.
const MAX_MESSAGE_BYTES: usize = 300;
/// The size of the gRPC message prefix: a compression flag and a length.
const GRPC_PREFIX: usize = 5;

/// Whether the connection was refused or its TLS handshake failed, so the protocol cannot be the
/// cause.
fn is_connection_failure(error: &Error) -> bool {
    let mut next = std::error::Error::source(error);
    while let Some(cause) = next {
        let kind = cause.downcast_ref::<io::Error>().map(io::Error::kind);
        if matches!(
            kind,
            Some(io::ErrorKind::ConnectionRefused | io::ErrorKind::InvalidData)
        ) {
            return true;
        }
        next = cause.source();
    }
    false
}

/// The collector endpoint and transport settings for one signal.
#[derive(Clone, PartialEq)]
pub(super) struct Collector {
    pub(super) target: Target,
    pub(super) path: Uri,
    pub(super) protocol: OtlpProtocol,
    pub(super) headers: HeaderMap,
    pub(super) gzip: bool,
    pub(super) timeout: Duration,
    pub(super) tls: TlsConfig,
}

/// The result of an attempt.
pub(super) enum Outcome {
    /// The collector accepted all but `rejected` items. It may include a warning even if it
    /// rejected none.
    Accepted { rejected: u64, text: String },
    /// A permanent failure that must not be retried.
    Rejected(String),
    /// A retryable failure, with the delay that the collector requested, if any.
    Retryable(String, Option<Duration>),
    /// There was no complete response.
    Unreachable(String),
}

impl Collector {
    /// Creates a client with an empty connection pool.
    pub(super) fn client(&self) -> Result<Upstream, BoxError> {
        let protocol = match self.protocol {
            OtlpProtocol::Http => Protocol::Auto,
            OtlpProtocol::Grpc if self.target.https() => Protocol::Http2,
            OtlpProtocol::Grpc => Protocol::H2c,
        };
        // `timeout` covers the whole attempt.
        let mut timeouts = TimeoutsConfig::default();
        timeouts.request = Some(Limit::None);
        // Use a distinct `Via` name, because a collector behind this gateway would otherwise
        // trigger loop detection.
        let name = format!("dgate-telemetry-{:08x}", fastrand::u32(..));
        Upstream::builder()
            .protocol(protocol)
            .tls_from(self.tls.clone(), TlsFields::Otlp)
            .timeouts(&timeouts)
            .via(Via::new(&name).ok_or("invalid name for Via")?)
            .hide_dgate_headers(true)
            .preserve_host(true)
            .rewrite_location(false)
            .outbound_proxy(HttpsProxy::for_own_requests())
            .build()
    }

    /// Returns the URL for logging. The query is omitted because it may contain an API key.
    pub(super) fn url(&self) -> String {
        match self.protocol {
            OtlpProtocol::Http => self.target.origin() + self.path.path(),
            OtlpProtocol::Grpc => self.target.origin(),
        }
    }

    /// Compresses and frames a message as a request body.
    pub(super) fn body(&self, mut message: Vec<u8>) -> io::Result<Bytes> {
        if self.gzip {
            let mut encoder = GzEncoder::new(Vec::new(), flate2::Compression::fast());
            encoder.write_all(&message)?;
            message = encoder.finish()?;
        }
        if self.protocol == OtlpProtocol::Grpc {
            let length = u32::try_from(message.len()).map_err(io::Error::other)?;
            message = [&[u8::from(self.gzip)][..], &length.to_be_bytes(), &message].concat();
        }
        Ok(message.into())
    }

    /// Sends a [`Self::body`].
    pub(super) async fn send(&self, client: &Upstream, body: Bytes) -> Outcome {
        match tokio::time::timeout(self.timeout, self.exchange(client, body)).await {
            Ok(Ok(outcome)) => outcome,
            Ok(Err(error)) => Outcome::Unreachable(self.describe_failure(&Error::classify(error))),
            Err(_) => Outcome::Unreachable(format!("no response within {:?}", self.timeout)),
        }
    }

    /// Describes a transport error. The upstream client's advice refers to service settings, so it
    /// is replaced.
    fn describe_failure(&self, error: &Error) -> String {
        let text = error.error_chain().unwrap_or_else(|| error.to_string());
        match self.protocol {
            _ if error.kind() == ErrorKind::OutboundProxy => text,
            OtlpProtocol::Http if error.kind() == ErrorKind::UpstreamProtocol => {
                "the collector does not respond with HTTP/1.1: set `telemetry.otlp.protocol: grpc`, or use its port for HTTP".into()
            }
            // An HTTP/1 server can fail the HTTP/2 handshake with many different errors.
            OtlpProtocol::Grpc if !is_connection_failure(error) => {
                format!("{text}; if this is the collector's port for HTTP, set `telemetry.otlp.protocol: http/protobuf`")
            }
            _ => text,
        }
    }

    async fn exchange(&self, client: &Upstream, body: Bytes) -> Result<Outcome, BoxError> {
        let mut request = Request::new(Body::from(body));
        *request.method_mut() = Method::POST;
        *request.uri_mut() = self.path.clone();
        *request.headers_mut() = self.request_headers();
        let response = client.send_to(self.target.clone(), request).await?;
        let (mut head, body) = response.into_parts();
        let body = match Limited::new(body, MAX_RESPONSE).collect().await {
            Ok(body) => {
                head.headers
                    .extend(body.trailers().cloned().unwrap_or_default());
                body.to_bytes()
            }
            // Ignore an oversized body, because the status and headers determine the outcome.
            Err(error) if error.is::<LengthLimitError>() => Bytes::new(),
            Err(error) => return Err(error),
        };
        Ok(match self.protocol {
            OtlpProtocol::Grpc if head.status.is_success() => self.read_grpc(&head.headers, &body),
            _ => self.read_http(&head, &body),
        })
    }

    fn request_headers(&self) -> HeaderMap {
        let mut headers = self.headers.clone();
        headers.remove(header::CONTENT_LENGTH);
        headers.remove(header::CONTENT_ENCODING);
        headers
            .entry(header::USER_AGENT)
            .or_insert(HeaderValue::from_static(USER_AGENT));
        let mut set = |name: &'static str, value: &'static str| {
            headers.insert(name, HeaderValue::from_static(value));
        };
        let encoding = match self.protocol {
            OtlpProtocol::Http => {
                set("content-type", "application/x-protobuf");
                set("accept-encoding", "identity");
                "content-encoding"
            }
            OtlpProtocol::Grpc => {
                set("content-type", "application/grpc");
                set("te", "trailers");
                "grpc-encoding"
            }
        };
        if self.gzip {
            set(encoding, "gzip");
        }
        headers
    }

    fn read_http(&self, head: &Parts, body: &[u8]) -> Outcome {
        let media = header_text(&head.headers, "content-type").unwrap_or_default();
        let is_html = media.starts_with("text/html");
        if head.status.is_success() {
            if is_html {
                return Outcome::Rejected("the response is a web page: check the endpoint".into());
            }
            return self.accepted(body);
        }
        let message = match Status::decode(body) {
            _ if is_html => String::new(),
            Ok(status) if media.contains("protobuf") => status.message,
            _ => String::from_utf8_lossy(body).into_owned(),
        };
        let text = self.with_redacted_message(format!("status {}", head.status.as_u16()), &message);
        match head.status.as_u16() {
            429 | 502..=504 => Outcome::Retryable(text, retry_after(&head.headers)),
            _ => Outcome::Rejected(text),
        }
    }

    /// Classifies a gRPC response. `fields` contains both headers and trailers.
    fn read_grpc(&self, fields: &HeaderMap, body: &[u8]) -> Outcome {
        let Some(code) =
            header_text(fields, "grpc-status").and_then(|code| code.parse::<u8>().ok())
        else {
            return Outcome::Rejected("the response is not gRPC: check the endpoint".into());
        };
        if code == 0 {
            let message = body.get(GRPC_PREFIX..).unwrap_or_default();
            if body.first() != Some(&1) {
                return self.accepted(message);
            }
            let mut decompressed = Vec::new();
            // Ignore decompression errors, because the status already indicates success.
            let _ = GzDecoder::new(message)
                .take(MAX_RESPONSE as u64)
                .read_to_end(&mut decompressed);
            return self.accepted(&decompressed);
        }
        let message = fields.get("grpc-message").map(HeaderValue::as_bytes);
        let message = percent_decode(message.unwrap_or_default()).decode_utf8_lossy();
        let text = self.with_redacted_message(format!("gRPC status {code}"), &message);
        match (code, retry_info(fields)) {
            // CANCELLED, DEADLINE_EXCEEDED, ABORTED, OUT_OF_RANGE, UNAVAILABLE and DATA_LOSS.
            (1 | 4 | 10 | 11 | 14 | 15, delay) => Outcome::Retryable(text, delay),
            // Without a delay, RESOURCE_EXHAUSTED is permanent, as for a message that is too large.
            (8, delay @ Some(_)) => Outcome::Retryable(text, delay),
            _ => Outcome::Rejected(text),
        }
    }

    fn accepted(&self, message: &[u8]) -> Outcome {
        let response = ExportResponse::decode(message).unwrap_or_default();
        let partial = response.partial_success.unwrap_or_default();
        Outcome::Accepted {
            rejected: u64::try_from(partial.rejected).unwrap_or(0),
            text: self.with_redacted_message(String::new(), &partial.error_message),
        }
    }

    /// Appends a collector's truncated message to `text`. Credentials are redacted, because some
    /// collectors echo a rejected API key.
    fn with_redacted_message(&self, text: String, message: &str) -> String {
        let mut message = message.trim().to_owned();
        let values = self.headers.values().map(HeaderValue::as_bytes);
        let words = values
            .filter_map(|value| str::from_utf8(value).ok())
            .flat_map(str::split_whitespace)
            .chain(self.path.query().unwrap_or_default().split(['&', '=']));
        // Shorter words would match by chance.
        for secret in words.filter(|word| word.len() >= 6) {
            message = message.replace(secret, "[redacted]");
        }
        let message = &message[..message.floor_char_boundary(MAX_MESSAGE_BYTES)];
        if text.is_empty() || message.is_empty() {
            text + message
        } else {
            format!("{text}: {message}")
        }
    }
}

fn header_text<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    headers.get(name)?.to_str().ok()
}

fn retry_info(fields: &HeaderMap) -> Option<Duration> {
    let text = header_text(fields, "grpc-status-details-bin")?.trim_end_matches('=');
    let bytes = data_encoding::BASE64_NOPAD.decode(text.as_bytes()).ok()?;
    let mut details = Status::decode(&bytes[..]).ok()?.details.into_iter();
    let detail = details.find(|detail| detail.type_url.ends_with("/google.rpc.RetryInfo"))?;
    let delay = RetryInfo::decode(&detail.value[..]).ok()?.retry_delay;
    let Delay { seconds, nanos } = delay.unwrap_or_default();
    let fraction = Duration::from_nanos(u64::try_from(nanos).ok()?);
    Duration::from_secs(u64::try_from(seconds).ok()?).checked_add(fraction)
}

/// `google.rpc.Status`, in which a collector describes an error.
#[derive(Message)]
struct Status {
    #[prost(string, tag = "2")]
    message: String,
    #[prost(message, repeated, tag = "3")]
    details: Vec<Detail>,
}

/// `google.protobuf.Any`.
#[derive(Message)]
struct Detail {
    #[prost(string, tag = "1")]
    type_url: String,
    #[prost(bytes = "vec", tag = "2")]
    value: Vec<u8>,
}

/// `google.rpc.RetryInfo`.
#[derive(Message)]
struct RetryInfo {
    #[prost(message, optional, tag = "1")]
    retry_delay: Option<Delay>,
}

/// `google.protobuf.Duration`.
#[derive(Message)]
struct Delay {
    #[prost(int64, tag = "1")]
    seconds: i64,
    #[prost(int32, tag = "2")]
    nanos: i32,
}
