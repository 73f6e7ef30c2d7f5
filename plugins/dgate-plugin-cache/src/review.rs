//! Defers caching a request handler's subrequests until the handler's own response shows whether
//! they can be shared. This check is called a review.
//!
//! The handler receives each response immediately. Coalesced requests wait for the review, unless
//! the handler makes several subrequests, because it could then deadlock with itself or another
//! handler.

use crate::constraints::{HandlerConstraints, SubrequestResult};
use crate::flights::Flight;
use crate::status;
use dgate_core::Response;
use parking_lot::Mutex;
use std::mem::take;
use std::sync::Arc;

/// Maximum number of pending responses per handler invocation.
const MAX_PENDING: usize = 16;

/// A callback that receives the handlers' constraints, or `None` if caching was denied. Returns
/// whether it stored the response.
type StoreAfterReview = Box<dyn FnOnce(Option<&[Arc<HandlerConstraints>]>) -> bool + Send>;

/// A complete response awaiting review by every enclosing handler.
pub(crate) struct PendingEntry {
    pub(crate) commit: StoreAfterReview,
    /// The in-progress fetch that coalesced requests wait for. Dropping it wakes them.
    pub(crate) flight: Option<Flight>,
    /// The constraints of the handlers that have responded so far.
    pub(crate) handler_constraints: Vec<Arc<HandlerConstraints>>,
}

impl PendingEntry {
    fn release_waiters(&mut self) {
        if let Some(flight) = self.flight.take() {
            flight.end_unshared();
        }
    }
}

/// Tracks the subrequests of one handler invocation.
pub(crate) struct SubrequestTracker {
    /// The calling handler's review.
    outer: Option<Arc<SubrequestTracker>>,
    state: Mutex<ReviewProgress>,
}

#[derive(Default)]
struct ReviewProgress {
    subrequest_count: usize,
    /// The subrequest's result, if there was exactly one.
    sole_subrequest: Option<SubrequestResult>,
    pending: Vec<PendingEntry>,
    /// Whether the handler has responded, failed or been cancelled.
    has_ended: bool,
    /// The caching constraints from the handler's response. After the review ends, `None` denies
    /// caching.
    constraints: Option<Arc<HandlerConstraints>>,
}

impl SubrequestTracker {
    pub(crate) fn new(outer: Option<Arc<Self>>) -> Arc<Self> {
        Arc::new(Self {
            outer,
            state: Mutex::default(),
        })
    }

    /// Registers a subrequest and returns the review for its response. If the handler has already
    /// responded, the returned review denies caching.
    pub(crate) fn begin_subrequest(self: &Arc<Self>) -> Arc<Self> {
        let mut state = self.state.lock();
        if state.has_ended {
            let denying = Self::new(None);
            denying.conclude(None);
            return denying;
        }
        state.subrequest_count += 1;
        state.sole_subrequest = None;
        state
            .pending
            .iter_mut()
            .for_each(PendingEntry::release_waiters);
        self.clone()
    }

    pub(crate) fn end_subrequest(&self, result: SubrequestResult) {
        let mut state = self.state.lock();
        if state.subrequest_count == 1 {
            state.sole_subrequest = Some(result);
        }
    }

    /// Submits a response for review. Returns whether it was stored immediately.
    pub(crate) fn submit(&self, mut pending: PendingEntry) -> bool {
        let mut state = self.state.lock();
        if !state.has_ended {
            if state.subrequest_count > 1 {
                pending.release_waiters();
            }
            if state.pending.len() < MAX_PENDING {
                state.pending.push(pending);
            }
            return false;
        }
        let constraints = state.constraints.clone();
        drop(state);
        let Some(constraints) = constraints else {
            return (pending.commit)(None);
        };
        pending.handler_constraints.push(constraints);
        match &self.outer {
            Some(outer) => outer.submit(pending),
            None => (pending.commit)(Some(&pending.handler_constraints)),
        }
    }

    /// Ends the review and returns the pending responses. Only the first call takes effect.
    fn conclude(&self, constraints: Option<HandlerConstraints>) -> Vec<PendingEntry> {
        let mut state = self.state.lock();
        if !state.has_ended {
            state.has_ended = true;
            state.constraints = constraints.map(Arc::new);
        }
        take(&mut state.pending)
    }
}

/// A guard for a running handler's review. Nothing is stored if the handler fails or is cancelled.
pub(crate) struct ReviewGuard(pub(crate) Arc<SubrequestTracker>);

impl ReviewGuard {
    /// Ends the review with the handler's response, and stores the pending entries that it allows
    /// to be cached.
    pub(crate) fn conclude(self, request: &http::Request<()>, response: &mut Response) {
        let review = &self.0;
        let sole_subrequest = review.state.lock().sole_subrequest.take();
        let all_pending =
            review.conclude(HandlerConstraints::new(request, response, sole_subrequest));
        let mut is_stored = !all_pending.is_empty();
        for pending in all_pending {
            is_stored &= review.submit(pending);
        }
        if is_stored {
            status::add_stored(response.headers_mut());
        }
    }
}

impl Drop for ReviewGuard {
    fn drop(&mut self) {
        self.0.conclude(None);
    }
}
