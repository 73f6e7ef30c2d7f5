//! Decides which responses count as errors in the dashboard and in rollout analysis.

use crate::error::{ErrorKind, Origin};
use crate::grpc::Code;
use http::{HeaderMap, StatusCode};

/// The category of a failed request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// A 5xx response, its gRPC equivalent, or a truncated response.
    Error,
    /// A 4xx response or its gRPC equivalent.
    ClientError,
    /// A module has exceeded a limit. Only rollouts count this.
    ModuleLimit,
}

impl Fault {
    /// Classifies a response, returning `None` if it is not a failure. `error` is set if the
    /// gateway generated the response or its body failed. If `strict` is set, gateway rejections
    /// such as 401 and 413 also count as errors.
    #[inline]
    pub fn from_outcome(
        status: StatusCode,
        error: Option<ErrorKind>,
        strict: bool,
    ) -> Option<Self> {
        match error {
            Some(ErrorKind::ClientClosed) => None,
            // Not an error even in strict mode, because lowering a rate limit is meant to reject
            // more requests.
            Some(ErrorKind::RateLimited) => Some(Self::ClientError),
            Some(kind) if strict || kind.origin() != Origin::Client => Some(Self::Error),
            // gRPC's CANCELLED maps to this status.
            _ if status == ErrorKind::ClientClosed.status() => None,
            _ if status.is_server_error() => Some(Self::Error),
            _ => status.is_client_error().then_some(Self::ClientError),
        }
    }

    /// Returns a failed gRPC call's status code and category, from its headers or trailers.
    pub fn from_grpc_status(headers: &HeaderMap) -> Option<(u16, Self)> {
        let code = Code::from_headers(headers)?;
        let fault = Self::from_outcome(code.http_status(), None, false)?;
        Some((code.number(), fault))
    }
}
