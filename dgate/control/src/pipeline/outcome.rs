//! The result of `dgate apply --rollout`, also after an error.

use crate::control::Applied;
use crate::resource::rollout::Rollout;
use std::collections::BTreeMap;
use std::sync::Arc;

/// What the files have caused.
#[derive(Default)]
pub(crate) struct Outcome {
    /// The changes that were committed without a rollout, and all warnings.
    pub(crate) applied: Applied,
    /// The rollouts of the files, whether they are new or not.
    pub(crate) rollouts: BTreeMap<u64, Arc<Rollout>>,
    /// The ids of the new ones.
    pub(crate) started: Vec<u64>,
    /// The rollouts of older files.
    pub(crate) aborted: Vec<Arc<Rollout>>,
}

impl Outcome {
    /// What has taken effect, in words. `None` if nothing has.
    pub(crate) fn effects(&self) -> Option<String> {
        let Applied {
            changes, revision, ..
        } = &self.applied;
        let applied = (!changes.is_empty()).then(|| format!("revision {revision} was committed"));
        let aborted =
            (self.aborted.iter()).map(|older| format!("rollout {} was aborted", older.id));
        let started = (self.started.iter()).map(|id| format!("rollout {id} was started"));
        let all: Vec<_> = applied.into_iter().chain(aborted).chain(started).collect();
        (!all.is_empty()).then(|| all.join(", "))
    }
}
