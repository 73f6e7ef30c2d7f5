//! Ends active rollouts when an ordinary change supersedes them by modifying the same resources.

use crate::plan::{self, Deletions, HasDocuments};
use crate::{Change, Entry, PlannedChange, Rejection};
use dgate_model::problem::Warning;
use dgate_model::resource::rollout::{Rollout, Status};
use dgate_model::resource::{Key, State};
use std::collections::BTreeSet;

/// Plans a change, and ends the rollouts whose resources it writes or whose namespace it deletes.
pub(super) fn plan(
    current: &State,
    entry: Entry,
    has_documents: HasDocuments<'_>,
) -> Result<PlannedChange, Rejection> {
    let may_complete = entry.completes_rollouts();
    let mut planned = plan::plan(current, entry, Deletions::Checked, has_documents)?;
    let Some(next) = &mut planned.next_state else {
        return Ok(planned);
    };
    for rollout in current.active_rollouts() {
        let rollout_keys: BTreeSet<Key> = rollout.keys().collect();
        let namespace = Key::namespace(&rollout.settings.namespace);
        let is_edited =
            |key: &Key| current.get(key).map(|s| &s.spec) != next.get(key).map(|s| &s.spec);
        // A change of ownership alone matters only if the rollout would take the resource back.
        let is_taken = |key: &Key| {
            let new_owner = next.get(key).and_then(|stored| stored.owner());
            rollout.owner.is_some() && new_owner.is_some() && new_owner != rollout.owner.as_deref()
        };
        let supersedes = |c: &&Change| {
            (rollout_keys.contains(&c.key) && (is_edited(&c.key) || is_taken(&c.key)))
                || (c.op == "delete" && c.key == namespace)
        };
        let Some(Change { op, key }) = planned.changes.iter().find(supersedes) else {
            continue;
        };
        let mut ended = Rollout::clone(rollout);
        let revision = next.revision();
        if may_complete && next.get(&namespace).is_some() && is_fully_applied(rollout, next) {
            let author = &planned.entry.change.author;
            ended.status = Status::Completed;
            ended.revision = Some(revision);
            ended.reason = Some(format!("{author} has applied the candidate directly"));
            planned.rollout = Some(rollout.id);
        } else {
            ended.status = Status::RolledBack;
            ended.reason = Some(format!("revision {revision} has {op}d {key}"));
            planned.warnings.push(Warning {
                key: key.clone(),
                detail: ending_notice(rollout.id),
            });
        }
        ended.updated_at = planned.entry.at;
        ended.close(current, None);
        next.put_rollout(ended);
    }
    Ok(planned)
}

/// Returns the warning of a change that ends rollout `id` without completing it.
pub fn ending_notice(id: u64) -> String {
    format!(
        "this change ends rollout {id}, which modifies the same resource: start that rollout again if it is still needed"
    )
}

/// Returns whether `state` already contains all of a rollout's changes.
fn is_fully_applied(rollout: &Rollout, state: &State) -> bool {
    let mut specs = rollout.candidate.0.iter();
    specs.all(|spec| state.get(&spec.key()).is_some_and(|s| s.spec == *spec))
        && rollout.deletes().all(|key| state.get(&key).is_none())
}
