//! Warns about routes that set `trace_sample` on a node that does not export traces. Such routes
//! are valid, because other nodes may export traces.

use super::{Control, log};
use dgate_ledger::PlannedChange;
use dgate_model::problem::Warning;
use dgate_model::resource::{Key, Kind, Spec, State};
use std::sync::atomic::Ordering::Relaxed;

const NO_EXPORT: &str = "`trace_sample` has no effect, because this gateway exports no traces: \
                         add `telemetry` with the signal `traces` to its configuration";

impl Control {
    /// Sets whether this node exports traces, and logs the affected routes when exporting becomes
    /// disabled.
    pub fn set_exports_traces(&self, exports: bool) {
        let was_disabled = self.lacks_trace_export.swap(!exports, Relaxed);
        if !was_disabled {
            log::possible_errors(&self.trace_sample_warnings());
        }
    }

    /// One warning for each route whose `trace_sample` has no effect.
    pub fn trace_sample_warnings(&self) -> Vec<Warning> {
        let state = self.state();
        let routes = state.of_kind(Kind::Route);
        routes
            .filter_map(|(key, _)| self.trace_sample_warning(&state, key))
            .collect()
    }

    /// Adds the warnings about the routes in the input of a change.
    pub(super) fn warn_of_trace_samples(&self, planned: &mut PlannedChange) {
        let Some(next) = planned.configuration() else {
            return;
        };
        let keys = planned.input_pointers.keys();
        let warnings: Vec<_> = keys
            .filter_map(|key| self.trace_sample_warning(next, key))
            .collect();
        planned.warnings.extend(warnings);
    }

    fn trace_sample_warning(&self, state: &State, key: &Key) -> Option<Warning> {
        if !self.lacks_trace_export.load(Relaxed) {
            return None;
        }
        let Spec::Route(route) = &state.get(key)?.spec else {
            return None;
        };
        route.trace_sample.map(|_| Warning {
            key: key.clone(),
            detail: NO_EXPORT.to_owned(),
        })
    }
}
