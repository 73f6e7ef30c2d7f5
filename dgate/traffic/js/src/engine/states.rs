//! The objects `ctx.state` that an engine keeps between the hooks of a request. `bridge/state.rs` fills them.
//!
//! Only the engine can free its objects, and the end of a request does not enter it. So each hook checks some states before
//! its code runs, which may need their memory.

use super::raw::ids::ById;
use dgate_core::Exchange;
use dgate_core::exchange::WeakExchange;
use dgate_core::internal::ExchangeInternals;
use rquickjs::{JsLifetime, Object};
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

/// The number of states that a hook checks. Checking all would slow down an engine with many running requests.
const CHECKS: usize = 16;

/// The age at which a request counts as ended, if its stack does not report that. A state that refers to `ctx` would
/// keep it forever.
const MAX_UNREPORTED_AGE: Duration = Duration::from_secs(300);

/// The state of one module in one request.
#[derive(JsLifetime)]
pub(crate) struct KeptState<'js> {
    pub(crate) object: Object<'js>,
    /// The JSON of the exchange, as the module has last read or written it.
    pub(crate) json: Vec<u8>,
    /// Whether the object may have more than that JSON.
    pub(crate) has_more: bool,
    /// Each `ctx` that has the object holds a clone.
    pub(crate) users: Arc<()>,
    request: WeakExchange,
}

impl<'js> KeptState<'js> {
    pub(crate) fn new(object: Object<'js>, json: Vec<u8>, request: &Exchange) -> Self {
        Self {
            object,
            json,
            has_more: false,
            users: Arc::default(),
            request: request.downgrade(),
        }
    }

    /// Whether a new object from the JSON would not do.
    fn is_needed(&self) -> bool {
        self.has_more || Arc::strong_count(&self.users) > 1
    }

    fn has_request_ended(&self) -> bool {
        let Some(request) = self.request.upgrade() else {
            return true;
        };
        if request.reports_its_end() {
            return request.has_completed();
        }
        request.started().elapsed() > MAX_UNREPORTED_AGE
    }
}

/// The states of an engine, by the id of the call that has created each.
#[derive(Default, JsLifetime)]
pub(crate) struct States<'js> {
    table: ById<KeptState<'js>>,
    /// The ids, in the order of their next check.
    unchecked: VecDeque<u64>,
}

impl<'js> States<'js> {
    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.table.is_empty()
    }

    /// A state, if it is needed.
    pub(crate) fn get(&mut self, id: u64) -> Option<&mut KeptState<'js>> {
        self.table.get_mut(&id).filter(|state| state.is_needed())
    }

    pub(crate) fn insert(&mut self, id: u64, state: KeptState<'js>) {
        self.table.insert(id, state);
        self.unchecked.push_back(id);
    }

    /// Frees states that no hook can get any more.
    #[inline]
    pub(crate) fn free_unused(&mut self) {
        for _ in 0..CHECKS.min(self.unchecked.len()) {
            self.check_oldest();
        }
    }

    fn check_oldest(&mut self) {
        let Some(id) = self.unchecked.pop_front() else {
            return;
        };
        if self.get(id).is_some_and(|state| !state.has_request_ended()) {
            self.unchecked.push_back(id);
        } else {
            self.table.remove(&id);
        }
    }
}
