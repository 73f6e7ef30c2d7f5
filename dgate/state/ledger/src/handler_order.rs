//! Plans the entry that migrates data from a release before 4.0, in which all request handlers ran
//! last. `dgate-control` finds the resources that depend on that order.

use super::command::HandlerOrderMigration;
use super::entry::decode_key;
use super::plan::{self, Deletions, HasDocuments};
use super::{Entry, LedgerError, Op, PlannedChange, Rejection};
use dgate_model::resource::rollout::{Rollout, Specs};
use dgate_model::resource::{Key, State, Stored};
use std::collections::BTreeSet;
use std::sync::Arc;

/// Sets `request_handlers: last` on the live resources and in the rollouts' candidates, and makes
/// `listed` the default. The other defaults that have changed are pinned too. No route behaves
/// differently, so the rollouts continue.
pub(super) fn plan(
    current: &State,
    mut entry: Entry,
    migration: &HandlerOrderMigration,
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
    let keys = migration.keys.iter().map(|text| decode_key(text));
    let keys: BTreeSet<Key> = keys.collect::<Result<_, _>>().map_err(LedgerError::from)?;
    let mut migrated_keys = Vec::new();
    for (key, stored) in current.all() {
        let mut migrated = current.with_older_defaults(&stored.spec);
        if keys.contains(key) {
            let spec = migrated.get_or_insert_with(|| stored.spec.clone());
            spec.default_to_handlers_last();
        }
        if let Some(spec) = migrated {
            entry.change.ops.push(Op::Restore(Box::new(spec)));
            migrated_keys.push(key);
        }
    }
    let mut planned = plan::plan(current, entry, Deletions::Checked, has_documents)?;
    let next = planned.next_state.get_or_insert_with(|| current.clone());
    // The resources still show their last edit, and preconditions on its revision still hold.
    for key in migrated_keys {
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
    next.set_listed_order_since(current.listed_order_since().or(Some(next.revision())));
    for rollout in current.active_rollouts() {
        let mut specs = rollout.candidate.0.to_vec();
        for spec in &mut specs {
            current.pin_older_defaults(spec);
            if keys.contains(&spec.key()) {
                spec.default_to_handlers_last();
            }
        }
        next.put_rollout(Rollout {
            candidate: Specs(specs.into()),
            ..Rollout::clone(rollout)
        });
    }
    Ok(planned)
}
