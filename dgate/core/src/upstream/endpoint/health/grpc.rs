//! Encodes `grpc.health.v1.Health/Check` requests and interprets their responses.
//!
//! The protocol is described in `doc/health-checking.md` of <https://github.com/grpc/grpc>. Both
//! messages have a single field, so no protobuf library is needed.

use crate::body::{Body, Response};
use crate::error::Error;
use crate::grpc;
use http::request::Builder;
use http::{HeaderMap, Request, StatusCode, header};
use http_body_util::{BodyExt, LengthLimitError, Limited};

/// Maximum size of a response body. A typical body is 7 bytes.
const MAX_RESPONSE: usize = 4 * 1024;
/// Maximum number of `grpc-message` characters included in a failure reason.
const MAX_MESSAGE: usize = 200;

/// The protobuf keys of field 1: `service` in the request and `status` in the response.
const SERVICE_KEY: u8 = 0x0a;
const STATUS_KEY: u64 = 0x08;

/// The values of `grpc-status` that the protocol uses.
const OK: u32 = 0;
const NOT_FOUND: u32 = 5;
const UNIMPLEMENTED: u32 = 12;

/// The values of `status`.
const UNKNOWN: u64 = 0;
const SERVING: u64 = 1;
const NOT_SERVING: u64 = 2;
const SERVICE_UNKNOWN: u64 = 3;

/// Why a gRPC health check failed.
#[derive(Debug, thiserror::Error)]
pub(super) enum GrpcFailure {
    #[error("the server reports NOT_SERVING")]
    NotServing,
    #[error("the server reports UNKNOWN instead of SERVING")]
    Undecided,
    #[error(
        "the server does not know the service `{0}`: correct `health_check.active.grpc.service`, or register the name in the server"
    )]
    UnknownService(String),
    #[error(
        "the server reports no overall health status: name one of its services in `health_check.active.grpc.service`"
    )]
    UnknownServer,
    #[error(
        "the server has no health service: add `grpc.health.v1.Health` to it, or remove `health_check.active.grpc`"
    )]
    NoHealthService,
    #[error("the call failed with gRPC status {0}")]
    Failed(String),
    #[error(
        "the response has HTTP status {0} and is not gRPC: check the port, or remove `health_check.active.grpc`"
    )]
    NotGrpc(StatusCode),
    #[error("the response is not a valid message of `grpc.health.v1`")]
    Invalid,
    #[error("the response was truncated: {0}")]
    Incomplete(String),
}

/// Builds the request head.
pub(super) fn request() -> Builder {
    Request::post("/grpc.health.v1.Health/Check")
        .header(header::CONTENT_TYPE, "application/grpc")
        .header(header::TE, "trailers")
}

/// Encodes the request body. An empty `service` checks the whole server.
pub(super) fn request_body(service: &str) -> Body {
    let mut message = Vec::new();
    if !service.is_empty() {
        message.push(SERVICE_KEY);
        write_varint(service.len(), &mut message);
        message.extend(service.as_bytes());
    }
    let mut framed = vec![0];
    framed.extend((message.len() as u32).to_be_bytes());
    framed.extend(message);
    Body::from(framed)
}

/// Reads the response and succeeds if it reports `SERVING`.
pub(super) async fn check_response(response: Response, service: &str) -> Result<(), GrpcFailure> {
    let (head, body) = response.into_parts();
    // A trailers-only response carries the status in its headers.
    if head.headers.contains_key(grpc::STATUS) {
        check_status(&head.headers, service)?;
    }
    if head.status != StatusCode::OK || !grpc::is_grpc(&head.headers) {
        return Err(GrpcFailure::NotGrpc(head.status));
    }
    let body = match Limited::new(body, MAX_RESPONSE).collect().await {
        Ok(body) => body,
        Err(error) if error.is::<LengthLimitError>() => return Err(GrpcFailure::Invalid),
        Err(error) => {
            return Err(GrpcFailure::Incomplete(super::describe_cause(
                &Error::classify(error),
            )));
        }
    };
    check_status(body.trailers().ok_or(GrpcFailure::Invalid)?, service)?;
    match serving_status(&body.to_bytes()) {
        Some(SERVING) => Ok(()),
        Some(NOT_SERVING) => Err(GrpcFailure::NotServing),
        Some(SERVICE_UNKNOWN) => Err(unknown(service)),
        Some(UNKNOWN) => Err(GrpcFailure::Undecided),
        _ => Err(GrpcFailure::Invalid),
    }
}

fn check_status(fields: &HeaderMap, service: &str) -> Result<(), GrpcFailure> {
    let status = fields
        .get(grpc::STATUS)
        .and_then(|value| value.to_str().ok());
    match status.and_then(|text| text.parse().ok()) {
        Some(OK) => Ok(()),
        Some(NOT_FOUND) => Err(unknown(service)),
        Some(UNIMPLEMENTED) => Err(GrpcFailure::NoHealthService),
        Some(status) => Err(GrpcFailure::Failed(describe_status(status, fields))),
        None => Err(GrpcFailure::Invalid),
    }
}

fn unknown(service: &str) -> GrpcFailure {
    if service.is_empty() {
        GrpcFailure::UnknownServer
    } else {
        GrpcFailure::UnknownService(service.to_owned())
    }
}

/// Formats the status code with a truncated `grpc-message`.
fn describe_status(status: u32, fields: &HeaderMap) -> String {
    let Some(message) = fields.get(grpc::MESSAGE) else {
        return status.to_string();
    };
    let message = percent_encoding::percent_decode(message.as_bytes()).decode_utf8_lossy();
    let printable = message.chars().filter(|c| !c.is_control());
    let message: String = printable.take(MAX_MESSAGE).collect();
    format!("{status}: {message}")
}

/// Decodes `status` from a body with one uncompressed message. Unknown fields are skipped for
/// forward compatibility.
pub(super) fn serving_status(body: &[u8]) -> Option<u64> {
    let (length, mut message) = body.strip_prefix(&[0])?.split_first_chunk()?;
    if u32::from_be_bytes(*length) as usize != message.len() {
        return None;
    }
    let mut status = UNKNOWN;
    while !message.is_empty() {
        let key = read_varint(&mut message)?;
        if key == STATUS_KEY {
            status = read_varint(&mut message)?;
        } else {
            skip_value(key, &mut message)?;
        }
    }
    Some(status)
}

/// Skips a field's value. The low three bits of `key` are the wire type.
fn skip_value(key: u64, message: &mut &[u8]) -> Option<()> {
    let length = match key & 0b111 {
        0 => return read_varint(message).map(drop),
        1 => 8,
        2 => usize::try_from(read_varint(message)?).ok()?,
        5 => 4,
        _ => return None,
    };
    *message = message.get(length..)?;
    Some(())
}

fn read_varint(message: &mut &[u8]) -> Option<u64> {
    let mut value = 0;
    for shift in (0..u64::BITS).step_by(7) {
        let (byte, rest) = message.split_first()?;
        *message = rest;
        value |= u64::from(byte & 0x7f) << shift;
        if byte & 0x80 == 0 {
            return Some(value);
        }
    }
    None
}

fn write_varint(mut value: usize, message: &mut Vec<u8>) {
    while value >= 0x80 {
        message.push(value as u8 | 0x80);
        value >>= 7;
    }
    message.push(value as u8);
}
