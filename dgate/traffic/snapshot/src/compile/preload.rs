//! Loads JavaScript modules before compilation. A module's top-level code may run for seconds, and
//! compilation holds a lock that blocks all other configuration changes.

use super::{Compiler, Snapshot};
use dgate_model::problem::CompileReason;
use dgate_model::resource::{Key, State};

/// A guard for preloaded modules. Compilations reuse them until the guard is dropped.
#[derive(Default)]
#[must_use]
pub struct Preloaded {
    #[cfg(feature = "js")]
    groups: dgate_js::Preloaded,
}

#[cfg(feature = "js")]
impl Preloaded {
    /// Returns whether a module's top-level code exceeded its CPU limit.
    pub fn is_out_of_time(&self) -> bool {
        self.groups.is_out_of_time()
    }
}

#[cfg(feature = "js")]
impl Compiler {
    /// Loads the modules that [`Self::compile`] would load, including for rollouts. Errors are left
    /// for that compilation to report. Modules in `retried` run even if they recently timed out.
    pub fn preload(
        &self,
        reason: CompileReason,
        state: &State,
        previous: &Snapshot,
        retried: &[Key],
    ) -> Preloaded {
        if reason == CompileReason::Retry {
            self.engine.clear_cached_timeouts();
        }
        for key in retried {
            self.engine.forget_timeout(&key.namespace, &key.name);
        }
        let preloaded = Preloaded::default();
        let compiler = self
            .clone()
            .with_engine(self.engine.preloading(&preloaded.groups));
        let live =
            compiler.compile_only_modules(reason, state, &previous.reusable_for(state), None);
        if live.has_slow_module {
            return preloaded;
        }
        for rollout in state.active_rollouts() {
            let reusable = live.reusable_for_candidate(rollout.id, Some(previous));
            let origin = super::CandidateOrigin::new(&live, rollout, Some(previous));
            compiler.compile_only_modules(reason, &origin.state(rollout), &reusable, Some(origin));
        }
        preloaded
    }
}

impl Compiler {
    /// Compiles only the modules.
    pub(super) fn compile_only_modules(
        &self,
        reason: CompileReason,
        state: &State,
        old: &super::Artifacts,
        origin: Option<super::CandidateOrigin<'_>>,
    ) -> super::Artifacts {
        self.with_compilation(reason, state, Some(old), origin, |mut run| {
            run.modules();
            run.artifacts
        })
    }
}

#[cfg(not(feature = "js"))]
impl Preloaded {
    /// Always returns `false` without the `js` feature.
    pub fn is_out_of_time(&self) -> bool {
        false
    }
}

#[cfg(not(feature = "js"))]
impl Compiler {
    /// Does nothing without the `js` feature.
    pub fn preload(&self, _: CompileReason, _: &State, _: &Snapshot, _: &[Key]) -> Preloaded {
        Preloaded::default()
    }
}
