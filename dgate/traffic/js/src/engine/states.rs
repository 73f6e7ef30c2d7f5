//! Retains `ctx.state` objects between the hooks of a request. `bridge/state.rs` creates and
//! updates them.
//!
//! JavaScript objects can be freed only inside the engine, which does not run when a request ends.
//! Each hook therefore sweeps a few retained objects first, which frees memory before the hook
//! needs it.

use super::raw::ids::IdMap;
use dgate_core::Exchange;
use dgate_core::exchange::WeakExchange;
use dgate_core::internal::ExchangeInternals;
use dgate_core::internal::exchange::CompletionHooks;
use rquickjs::{JsLifetime, Object};
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

/// Number of states swept per hook. Sweeping all of them would be slow with many concurrent
/// requests.
const SWEEP_BATCH: usize = 16;

/// The age at which a request is assumed to have ended if its tower stack does not report
/// completion. A state that references `ctx` would otherwise keep the request alive forever.
const MAX_UNREPORTED_AGE: Duration = Duration::from_secs(300);

/// The state of one module in one request.
#[derive(JsLifetime)]
pub(crate) struct RetainedState<'js> {
    pub(crate) object: Object<'js>,
    /// The exchange's state as the module last read or wrote it.
    pub(crate) json: Vec<u8>,
    /// Whether the object may contain data that is missing from `json`.
    pub(crate) has_unsaved_data: bool,
    /// Counts the `ctx` objects that use this state, each of which holds a clone.
    pub(crate) users: Arc<()>,
    request: WeakExchange,
}

impl<'js> RetainedState<'js> {
    pub(crate) fn new(object: Object<'js>, json: Vec<u8>, request: &Exchange) -> Self {
        Self {
            object,
            json,
            has_unsaved_data: false,
            users: Arc::default(),
            request: request.downgrade(),
        }
    }

    /// Whether the object must be retained, because it cannot be recreated from JSON or is still in
    /// use.
    fn is_needed(&self) -> bool {
        self.has_unsaved_data || Arc::strong_count(&self.users) > 1
    }

    fn has_request_ended(&self) -> bool {
        let Some(request) = self.request.upgrade() else {
            return true;
        };
        if request.is_tracked() {
            return CompletionHooks::have_finished(&request);
        }
        request.started().elapsed() > MAX_UNREPORTED_AGE
    }
}

/// An engine's retained states, keyed by the ID of the call that created them.
#[derive(Default, JsLifetime)]
pub(crate) struct RetainedStates<'js> {
    table: IdMap<RetainedState<'js>>,
    /// State IDs in sweep order.
    sweep_queue: VecDeque<u64>,
}

impl<'js> RetainedStates<'js> {
    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.table.is_empty()
    }

    /// Returns a state, unless it no longer needs to be retained.
    pub(crate) fn get(&mut self, id: u64) -> Option<&mut RetainedState<'js>> {
        self.table.get_mut(&id).filter(|state| state.is_needed())
    }

    pub(crate) fn insert(&mut self, id: u64, state: RetainedState<'js>) {
        self.table.insert(id, state);
        self.sweep_queue.push_back(id);
    }

    /// Sweeps a few states and frees those that no hook can use.
    #[inline]
    pub(crate) fn free_unused(&mut self) {
        for _ in 0..SWEEP_BATCH.min(self.sweep_queue.len()) {
            self.check_oldest();
        }
    }

    fn check_oldest(&mut self) {
        let Some(id) = self.sweep_queue.pop_front() else {
            return;
        };
        if self.get(id).is_some_and(|state| !state.has_request_ended()) {
            self.sweep_queue.push_back(id);
        } else {
            self.table.remove(&id);
        }
    }
}
