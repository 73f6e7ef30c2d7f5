//! Plans the entries that migrate the resources of an older release, so that they behave as before.
//! `dgate-control` finds the resources that need it. [`migrate`](super::migrate) only converts the
//! format of records.

use super::entry::decode_key;
use super::layout::encode_key;
use super::plan::{self, Deletions, HasDocuments};
use super::{Entry, LedgerError, Op, PlannedChange, Rejection};
use dgate_model::resource::rollout::{Rollout, Specs};
use dgate_model::resource::{Key, Spec, State, Stored};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// What older data gets, in this order. Each step is an entry of its own.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MigrationStep {
    /// Data from before release 4.0 gets `request_handlers: last`, and the defaults of its time.
    /// This is the default, because the entries of release 4.0 name no step.
    #[default]
    HandlerOrder,
    /// Data from before release 5.0 gets `position: migrated`.
    EntryPositions,
}

impl MigrationStep {
    pub const ALL: [Self; 2] = [Self::HandlerOrder, Self::EntryPositions];

    /// The first revision of `state` after this step, or `None` if the step is pending.
    pub fn done_since(self, state: &State) -> Option<u64> {
        match self {
            Self::HandlerOrder => state.listed_order_since(),
            Self::EntryPositions => state.entry_positions_since(),
        }
    }

    /// The first step that a revision of `state` predates.
    pub fn first_missing(state: &State, revision: u64) -> Option<Self> {
        let is_missing = |step: &Self| step.done_since(state).is_none_or(|since| revision < since);
        Self::ALL.into_iter().find(is_missing)
    }

    /// The next step that `state` needs.
    pub fn pending(state: &State) -> Option<Self> {
        Self::first_missing(state, state.revision())
    }

    /// Amends a resource that needs this step. `entries` are the indexes of the plugins to mark.
    pub fn amend(self, spec: &mut Spec, entries: &BTreeSet<usize>) {
        match self {
            Self::HandlerOrder => spec.default_to_handlers_last(),
            Self::EntryPositions => spec.mark_entries(entries),
        }
    }
}

/// The resources that need a step, each with the argument for [`MigrationStep::amend`].
pub type Amendments = BTreeMap<Key, BTreeSet<usize>>;

/// One step for the stored state. Keys have the store's encoding.
#[derive(Debug, Serialize, Deserialize)]
pub struct Migration {
    #[serde(default)]
    pub(super) step: MigrationStep,
    /// The resources that need the step, live or in a candidate.
    keys: Vec<String>,
    /// The active rollouts whose candidates were examined.
    rollouts: Vec<u64>,
    /// The entries to mark: the rollout whose candidate has them, the resource, and their indexes.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    marks: Vec<(Option<u64>, String, BTreeSet<usize>)>,
    /// The resources whose `request_handlers: last` a user has written.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    declared_orders: Vec<String>,
}

impl Migration {
    /// `versions` has the amendments of the live resources under `None`, and of each candidate's own
    /// resources under its rollout.
    pub fn new(
        step: MigrationStep,
        state: &State,
        versions: BTreeMap<Option<u64>, Amendments>,
        declared_orders: &BTreeSet<Key>,
    ) -> Self {
        let mut keys = BTreeSet::new();
        let mut marks = Vec::new();
        for (rollout, amendments) in versions {
            for (key, entries) in amendments {
                keys.insert(encode_key(&key));
                if !entries.is_empty() {
                    marks.push((rollout, encode_key(&key), entries));
                }
            }
        }
        Self {
            step,
            keys: keys.into_iter().collect(),
            rollouts: state.active_rollouts().map(|rollout| rollout.id).collect(),
            marks,
            declared_orders: declared_orders.iter().map(encode_key).collect(),
        }
    }
}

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
    let (live, rollouts) = amended_resources(current, migration)?;
    let restore = |spec: &Spec| Op::Restore(Box::new(spec.clone()));
    entry.change.ops.extend(live.values().map(restore));
    let mut planned = plan::plan(current, entry, Deletions::Checked, has_documents)?;
    let next = planned.next_state.get_or_insert_with(|| current.clone());
    // The resources still show their last edit, and preconditions on its revision still hold.
    for key in live.keys() {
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
