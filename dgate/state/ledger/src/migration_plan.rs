//! Plans the entry that performs one step of a [`Migration`].

use super::entry::decode_key;
use super::migration::{Migration, MigrationStep};
use super::plan::{self, Deletions, HasDocuments};
use super::{Entry, LedgerError, Op, PlannedChange, Rejection};
use dgate_model::resource::rollout::{Rollout, Specs};
use dgate_model::resource::{Key, Spec, State, Stored};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Amends the live resources and the rollouts' candidates, and records that the step is done. No
/// route behaves differently, so the rollouts continue.
pub(super) fn plan(
    current: &State,
    mut entry: Entry,
    migration: &Migration,
    has_documents: HasDocuments<'_>,
) -> Result<PlannedChange, Rejection> {
    // A new rollout creates no revision, so `expected_revision` does not detect it.
    let mut active = current.active_rollouts();
    if let Some(rollout) = active.find(|rollout| !migration.rollouts.contains(&rollout.id)) {
        return Err(Rejection::RolloutInProgress {
            namespace: rollout.settings.namespace.clone(),
            id: rollout.id,
        });
    }
    if migration.relay_documents.is_some() {
        let keys: Vec<Key> = entry.change.ops.iter().map(Op::key).collect();
        let mut planned = plan::plan(current, entry, Deletions::Checked, has_documents)?;
        if let Some(next) = &mut planned.next_state {
            keep_last_edits(current, next, keys.iter());
        }
        return Ok(planned);
    }
    let (live, rollouts) = amended_resources(current, migration)?;
    let restore = |spec: &Spec| Op::Restore(Box::new(spec.clone()));
    entry.change.ops.extend(live.values().map(restore));
    let mut planned = plan::plan(current, entry, Deletions::Checked, has_documents)?;
    let next = planned.next_state.get_or_insert_with(|| current.clone());
    keep_last_edits(current, next, live.keys());
    for key in decode_keys(&migration.declared_orders)? {
        if next.record_declared_handler_order(&key) {
            planned.redeclared.push(key);
        }
    }
    let since = migration.step.done_since(current).or(Some(next.revision()));
    match migration.step {
        MigrationStep::HandlerOrder => next.set_listed_order_since(since),
        MigrationStep::EntryPositions => next.set_entry_positions_since(since),
    }
    for rollout in rollouts {
        next.put_rollout(rollout);
    }
    Ok(planned)
}

/// Lets migrated resources show their last edit, so that preconditions on its revision still hold.
fn keep_last_edits<'a>(current: &State, next: &mut State, keys: impl Iterator<Item = &'a Key>) {
    for key in keys {
        if let Some(before) = current.get(key).filter(|stored| stored.revision > 0)
            && let Some(after) = next.get(key)
        {
            let mut stored = Stored::clone(after);
            stored.revision = before.revision;
            stored.updated_at = before.updated_at;
            stored.updated_by.clone_from(&before.updated_by);
            next.insert_stored(Arc::new(stored));
        }
    }
}

/// Returns the live resources that the migration may change, and all active rollouts, as they are
/// afterwards.
fn amended_resources(
    current: &State,
    migration: &Migration,
) -> Result<(BTreeMap<Key, Spec>, Vec<Rollout>), LedgerError> {
    let keys = decode_keys(&migration.keys)?;
    let mut marks = BTreeMap::new();
    for (rollout, key, entries) in &migration.marks {
        marks.insert((*rollout, decode_key(key)?), entries);
    }
    let amended = |rollout: Option<u64>, key: &Key, spec: &Spec| {
        let mut amended = match migration.step {
            MigrationStep::HandlerOrder => current.with_older_defaults(spec),
            MigrationStep::EntryPositions => None,
        };
        if keys.contains(key) {
            let spec = amended.get_or_insert_with(|| spec.clone());
            let entries = marks.get(&(rollout, key.clone())).copied();
            migration
                .step
                .amend(spec, entries.unwrap_or(&BTreeSet::new()));
        }
        amended
    };
    let mut live = BTreeMap::new();
    for (key, stored) in current.all() {
        live.extend(amended(None, key, &stored.spec).map(|spec| (key.clone(), spec)));
    }
    let mut rollouts = Vec::new();
    for rollout in current.active_rollouts() {
        let mut specs = Vec::new();
        for spec in rollout.candidate.0.iter() {
            let key = spec.key();
            let mut spec = amended(Some(rollout.id), &key, spec).unwrap_or_else(|| spec.clone());
            // Both versions get the same marks, so that the files of either still match it.
            if let Some(live) = live.get_mut(&key) {
                live.copy_marks_from(&spec);
                spec.copy_marks_from(live);
            }
            specs.push(spec);
        }
        rollouts.push(Rollout {
            candidate: Specs(specs.into()),
            ..Rollout::clone(rollout)
        });
    }
    Ok((live, rollouts))
}

fn decode_keys(keys: &[String]) -> Result<BTreeSet<Key>, LedgerError> {
    keys.iter().map(|text| Ok(decode_key(text)?)).collect()
}
