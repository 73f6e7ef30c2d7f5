//! The trailers of received gRPC responses. JavaScript streams carry only bytes, so `bridge/grpc`
//! adds the trailers to a response that a module has derived from a received one.

use dgate_core::grpc::STATUS;
use http::HeaderMap;
use parking_lot::Mutex;

/// The trailers of one received body. The body shares them with its `Response`, and with each
/// `Response` that is created from that one.
#[derive(Default)]
pub(crate) struct BodyTrailers(Mutex<BodyProgress>);

/// How much of a body has been received.
#[derive(Clone, Default)]
pub(crate) enum BodyProgress {
    #[default]
    Unread,
    /// The body is still arriving, or has ended without trailers.
    Started,
    Ended(HeaderMap),
}

impl BodyTrailers {
    pub(crate) fn set(&self, progress: BodyProgress) {
        *self.0.lock() = progress;
    }

    pub(crate) fn progress(&self) -> BodyProgress {
        self.0.lock().clone()
    }
}

/// The trailers for a response that does not name its source, selected from all the gRPC responses
/// that its hook has read.
#[derive(Default)]
pub(crate) struct FallbackTrailers(Mutex<Option<(Precedence, HeaderMap)>>);

/// The service outranks `fetch`, which is usually a side call. Between equal sources a failure wins,
/// so that a successful side call cannot make a failed call look complete.
#[derive(Clone, Copy, PartialEq, PartialOrd)]
enum Precedence {
    Fetch,
    FailedFetch,
    Service,
    FailedService,
}

impl FallbackTrailers {
    /// Replaces the selected trailers, unless they take precedence over these.
    pub(crate) fn offer(&self, trailers: &HeaderMap, is_from_service: bool) {
        let has_failed = trailers.get(STATUS).is_some_and(|status| status != "0");
        let precedence = match (has_failed, is_from_service) {
            (true, true) => Precedence::FailedService,
            (true, false) => Precedence::FailedFetch,
            (false, true) => Precedence::Service,
            (false, false) => Precedence::Fetch,
        };
        let mut selected = self.0.lock();
        if selected
            .as_ref()
            .is_none_or(|(known, _)| *known <= precedence)
        {
            *selected = Some((precedence, trailers.clone()));
        }
    }

    pub(crate) fn get(&self) -> Option<HeaderMap> {
        self.0.lock().as_ref().map(|(_, trailers)| trailers.clone())
    }
}
