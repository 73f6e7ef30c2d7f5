//! The outcome of an upstream attempt: how it ended, which party was responsible, and the
//! upstream's latency.
//!
//! Only an [`OutcomeClassifier`] creates outcomes. Circuit breakers, passive health checks,
//! unresponsive endpoint detection, load balancers and endpoint metrics all use them instead of
//! defining their own failure rules. The manual lists the same rules in a table.

mod body;
mod classifier;

pub(crate) use classifier::{OutcomeClassifier, effective_status};

use crate::error::ErrorKind;
use http::StatusCode;
use std::time::Duration;

/// The outcome of an attempt, or of all attempts of a request.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Outcome {
    pub(crate) ending: OutcomeKind,
    pub(crate) responsible_party: ResponsibleParty,
    /// The time until the response headers arrived or the attempt ended, excluding time spent
    /// waiting for the client.
    pub(crate) waited: Duration,
}

/// How an attempt ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum OutcomeKind {
    /// The upstream responded, and the client read as much as it wanted. gRPC codes are mapped to
    /// HTTP statuses.
    Response(StatusCode),
    /// The body was truncated after headers with this status.
    BrokenResponse(StatusCode),
    /// No response headers were received.
    NoResponse(ErrorKind),
    /// The call was cancelled for a reason other than a timeout.
    Abandoned,
}

/// The party responsible for an attempt's outcome.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ResponsibleParty {
    /// The upstream worked correctly, even if it rejected the request with a status such as 404.
    Nobody,
    Upstream,
    /// A healthy upstream would also fail this request, because of an unknown method or version, or
    /// a malformed message.
    Request,
    Client,
    /// A limit, a module, or a lack of file descriptors.
    Gateway,
    /// The upstream failed, but possibly because it timed out a slow client.
    Unclear,
}

impl Outcome {
    /// Whether the outcome counts as an upstream failure.
    pub(crate) fn is_failure(&self) -> bool {
        self.responsible_party == ResponsibleParty::Upstream
    }

    /// Whether the upstream has sent a response head.
    pub(crate) fn has_head(&self) -> bool {
        matches!(
            self.ending,
            OutcomeKind::Response(_) | OutcomeKind::BrokenResponse(_)
        )
    }
}

/// Whether an HTTP status is classified as [`ResponsibleParty::Request`].
pub(crate) fn is_unsupported_request(status: StatusCode) -> bool {
    status == StatusCode::NOT_IMPLEMENTED || status == StatusCode::HTTP_VERSION_NOT_SUPPORTED
}
