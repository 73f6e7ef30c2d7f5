//! Handles ordinary configuration changes that overlap with an active rollout (a canary release).
//!
//! A rollout sends part of the traffic to *candidate* versions of some resources. A change that
//! writes those versions directly completes the rollout. A change that redeclares the live versions
//! leaves the rollout running, and produces a warning.

use super::{Applied, ChangeSet, Control, Op};
use dgate_ledger::{Command, Entry};
use dgate_model::problem::Warning;
use dgate_model::resource::Key;
use std::collections::BTreeSet;

impl Control {
    /// Returns the keys in a changeset, or an empty set if no rollout is active.
    pub(super) fn keys_if_rollout_active(&self, change: &ChangeSet) -> BTreeSet<Key> {
        if self.committed().active_rollouts().next().is_none() {
            return BTreeSet::new();
        }
        let key = |op: &Op| match op {
            Op::Put(spec, _) | Op::Restore(spec) => Some(spec.key()),
            Op::Delete(key) => Some(key.clone()),
            Op::Write(_) => None,
        };
        change.ops.iter().filter_map(key).collect()
    }

    /// Sets `completes_rollouts` on a change that affects an active rollout's resources.
    pub(super) fn enable_rollout_completion(&self, entry: &mut Entry) {
        let input_keys = self.keys_if_rollout_active(&entry.change);
        let prune = entry.options.prune;
        let state = self.committed();
        let mut rollouts = state.active_rollouts();
        if let Command::Change {
            completes_rollouts, ..
        } = &mut entry.command
        {
            *completes_rollouts =
                rollouts.any(|r| r.first_affected_key(&input_keys, prune).is_some());
        }
    }
}

/// Warns about each active rollout that will later overwrite a resource that the changeset declared
/// unchanged.
pub(super) fn warn_of_rollouts(applied: &mut Applied, input_keys: &BTreeSet<Key>, prune: bool) {
    let changed = |key: Key| applied.changes.iter().any(|change| change.key == key);
    for rollout in applied.state.active_rollouts() {
        // Skip rollouts whose resources were modified. The change ends them, but after a dry run
        // they are still listed as active.
        if let Some(key) = rollout.first_affected_key(input_keys, prune)
            && !rollout.keys().any(changed)
        {
            let id = rollout.id;
            let detail = format!(
                "rollout {id} is still running and will overwrite this resource: `dgate rollout abort {id}` keeps the live version"
            );
            applied.warnings.push(Warning { key, detail });
        }
    }
}
