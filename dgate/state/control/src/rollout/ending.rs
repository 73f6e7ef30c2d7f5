//! Gives an entry what a rollout keeps when the entry ends it: the statistics, and both versions of
//! its resources. The ledger discards the candidate, and cannot compute either.

use crate::Control;
use dgate_ledger::rollouts::{Action, RolloutEnding};
use dgate_ledger::{Command, Entry, RolloutCommand};
use dgate_model::resource::rollout::Rollout;
use dgate_model::resource::{Key, Spec, masks};
use serde_json::{Value as Json, json};
use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};

/// The maximum size in bytes of the resources that an ended rollout keeps, because every node holds
/// all ended rollouts in memory.
const MAX_TRIED_SIZE: usize = 128 * 1024;

impl Control {
    /// Returns each of a rollout's resources `before` and `after` the change, without sensitive
    /// fields. The list is empty for an ended rollout from a backup or from release 3.5.
    pub fn rollout_changes(&self, rollout: &Rollout) -> Vec<Json> {
        let schemas = self.plugin_schemas();
        if !rollout.is_active() {
            // A module may have marked more fields as sensitive since then.
            let mut changes = rollout.tried.clone();
            for change in &mut changes {
                for side in ["before", "after"] {
                    if let Some(resource) = change.get_mut(side).filter(|json| json.is_object()) {
                        *resource = masks::hidden(resource.take(), &schemas);
                    }
                }
            }
            return changes;
        }
        let live = self.state();
        let candidate = rollout.candidate.0.iter();
        let candidate: BTreeMap<_, _> = candidate.map(|spec| (spec.key(), spec)).collect();
        let redact = |spec: &Spec| masks::hidden(spec.to_json(), &schemas);
        let changes = rollout.keys().map(|key| {
            json!({
                "kind": key.kind.singular(),
                "key": key.path(),
                "before": live.get(&key).map(|stored| redact(&stored.spec)),
                "after": candidate.get(&key).map(|spec| redact(spec)),
            })
        });
        changes.collect()
    }

    /// Adds an ending for each active rollout that the entry may end.
    pub(crate) fn record_rollout_endings(&self, entry: &mut Entry) {
        let state = self.committed();
        if state.active_rollouts().next().is_none()
            || entry.options.dry_run
            || entry.changes_only_documents()
        {
            return;
        }
        let keys = self.keys_if_rollout_active(&entry.change);
        let stats = LazyCell::new(|| self.figures());
        let mut endings = Vec::new();
        for rollout in state.active_rollouts() {
            let figures = match &entry.command {
                Command::Rollout(command) if may_end(command, rollout) => None,
                Command::Change { .. } if may_supersede(entry, &keys, rollout) => {
                    Some(stats.for_rollout(rollout).to_json())
                }
                _ => continue,
            };
            endings.push(RolloutEnding {
                id: rollout.id,
                figures,
                tried: within_size_limit(self.rollout_changes(rollout)),
            });
        }
        entry.options.rollout_endings = endings;
    }
}

fn may_end(command: &RolloutCommand, rollout: &Rollout) -> bool {
    match command {
        RolloutCommand::Steer { id, action, .. } => {
            *id == rollout.id
                && !matches!(
                    action,
                    Action::Pause | Action::Resume | Action::Question { .. }
                )
        }
        RolloutCommand::Replace { older, .. } => {
            older.as_ref().is_some_and(|(id, _)| *id == rollout.id)
        }
        RolloutCommand::Start(_) | RolloutCommand::Overtake | RolloutCommand::Settle(_) => false,
    }
}

/// Whether an ordinary change of `keys` may write or delete one of the rollout's resources.
fn may_supersede(entry: &Entry, keys: &BTreeSet<Key>, rollout: &Rollout) -> bool {
    let may_prune = entry.options.prune || entry.applying_owner().is_some();
    may_prune
        || keys.contains(&Key::namespace(&rollout.settings.namespace))
        || rollout.keys().any(|key| keys.contains(&key))
}

/// Keeps only the operation, kind and key of the resources that do not fit into [`MAX_TRIED_SIZE`].
fn within_size_limit(mut changes: Vec<Json>) -> Vec<Json> {
    let mut remaining = MAX_TRIED_SIZE;
    for change in &mut changes {
        match remaining.checked_sub(change.to_string().len()) {
            Some(rest) => remaining = rest,
            None => {
                let op = match (&change["before"], &change["after"]) {
                    (Json::Null, _) => "create",
                    (_, Json::Null) => "delete",
                    _ => "update",
                };
                *change = json!({"op": op, "kind": change["kind"], "key": change["key"]});
            }
        }
    }
    changes
}
