//! The trailers of received gRPC responses. JavaScript streams carry only bytes, so `bridge/grpc`
//! adds the trailers to a response that a module has derived from a received one.

use dgate_core::grpc::STATUS;
use http::HeaderMap;
use parking_lot::Mutex;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

/// The trailers of one received body. The body shares them with its `Response`, and with each
/// `Response` that is created from that one.
#[derive(Default)]
pub(crate) struct BodyTrailers {
    progress: Mutex<BodyProgress>,
    is_edited: AtomicBool,
}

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
        *self.progress.lock() = progress;
    }

    pub(crate) fn progress(&self) -> BodyProgress {
        self.progress.lock().clone()
    }

    /// Changes the trailers of a body that has ended, and their copy in `fallback`.
    pub(crate) fn edit(
        &self,
        fallback: Option<&FallbackTrailers>,
        edit: impl FnOnce(&mut HeaderMap),
    ) {
        let BodyProgress::Ended(before) = self.progress() else {
            return;
        };
        let mut after = before.clone();
        edit(&mut after);
        if let Some(fallback) = fallback
            && let Some((_, selected)) = &mut *fallback.0.lock()
            && *selected == before
        {
            selected.clone_from(&after);
        }
        self.set(BodyProgress::Ended(after));
        self.is_edited.store(true, Relaxed);
    }

    /// Returns the trailers if a module has changed them.
    pub(crate) fn edited(&self) -> Option<HeaderMap> {
        if !self.is_edited.load(Relaxed) {
            return None;
        }
        match self.progress() {
            BodyProgress::Ended(trailers) => Some(trailers),
            BodyProgress::Unread | BodyProgress::Started => None,
        }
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
