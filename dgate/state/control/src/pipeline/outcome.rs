//! The result of `dgate apply --rollout`, including partial progress after an error.

use crate::Applied;
use dgate_model::resource::rollout::Rollout;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The changes and rollouts that resulted from deploying a set of files.
#[derive(Default)]
pub struct Outcome {
    /// The changes that were committed without a rollout, and all warnings.
    pub applied: Applied,
    /// The rollouts that deploy the files, whether newly started or already running.
    pub rollouts: BTreeMap<u64, Arc<Rollout>>,
    /// The IDs of the newly started rollouts.
    pub started: Vec<u64>,
    /// The superseded rollouts that were aborted.
    pub aborted: Vec<Arc<Rollout>>,
}

impl Outcome {
    /// Describes what has taken effect, or returns `None` if nothing has.
    pub fn effects(&self) -> Option<String> {
        let Applied {
            changes, revision, ..
        } = &self.applied;
        let mut effects = Vec::new();
        if !changes.is_empty() {
            effects.push(format!("revision {revision} was committed"));
        }
        for older in &self.aborted {
            effects.push(format!("rollout {} was aborted", older.id));
        }
        for id in &self.started {
            effects.push(format!("rollout {id} was started"));
        }
        if effects.is_empty() {
            return None;
        }
        Some(effects.join(", "))
    }
}
