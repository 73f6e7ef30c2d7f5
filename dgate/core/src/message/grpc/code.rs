//! gRPC status codes and their mapping to and from HTTP statuses.

use super::STATUS;
use http::{HeaderMap, StatusCode};

/// A failed call's `grpc-status`. Never OK.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Code(u8);

impl Code {
    pub(crate) const UNKNOWN: Self = Self(2);
    pub(crate) const DEADLINE_EXCEEDED: Self = Self(4);
    pub(crate) const UNIMPLEMENTED: Self = Self(12);
    pub(crate) const INTERNAL: Self = Self(13);
    /// The highest code that gRPC defines.
    const MAX: u8 = 16;

    /// Reads the code from headers or trailers. Returns `None` if it is absent or OK. An invalid
    /// code becomes UNKNOWN, as in gRPC clients.
    pub(crate) fn from_headers(headers: &HeaderMap) -> Option<Self> {
        let text = headers.get(STATUS)?.to_str().unwrap_or_default();
        match text.parse() {
            Ok(0) => None,
            Ok(number) if number <= Self::MAX => Some(Self(number)),
            _ => Some(Self::UNKNOWN),
        }
    }

    /// Maps the HTTP status of a gateway error to a gRPC code.
    pub(crate) fn from_http_status(status: StatusCode) -> Self {
        Self(match status.as_u16() {
            401 => 16,             // UNAUTHENTICATED
            403 => 7,              // PERMISSION_DENIED
            404 | 405 | 501 => 12, // UNIMPLEMENTED
            408 | 504 => 4,        // DEADLINE_EXCEEDED
            413 | 429 => 8,        // RESOURCE_EXHAUSTED
            502 | 503 => 14,       // UNAVAILABLE
            400..=499 => 3,        // INVALID_ARGUMENT
            _ => 13,               // INTERNAL
        })
    }

    /// The HTTP status with the same meaning, as in `google/rpc/code.proto`.
    pub(crate) fn http_status(self) -> StatusCode {
        let status = match self.0 {
            1 => 499,          // CANCELLED
            3 | 9 | 11 => 400, // INVALID_ARGUMENT, FAILED_PRECONDITION, OUT_OF_RANGE
            4 => 504,          // DEADLINE_EXCEEDED
            5 => 404,          // NOT_FOUND
            6 | 10 => 409,     // ALREADY_EXISTS, ABORTED
            7 => 403,          // PERMISSION_DENIED
            8 => 429,          // RESOURCE_EXHAUSTED
            12 => 501,         // UNIMPLEMENTED
            14 => 503,         // UNAVAILABLE
            16 => 401,         // UNAUTHENTICATED
            _ => 500,          // UNKNOWN, INTERNAL, DATA_LOSS
        };
        StatusCode::from_u16(status).expect("the table above holds valid statuses")
    }

    pub(crate) fn number(self) -> u16 {
        self.0.into()
    }
}
