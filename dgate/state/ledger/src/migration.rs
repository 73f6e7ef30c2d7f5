//! Describes the steps that migrate the resources of an older release, so that they behave as before.
//! `dgate-control` finds the resources that need it. [`migrate`](super::migrate) only converts the
//! format of records.

use super::layout::encode_key;
use dgate_model::resource::{Key, Spec, State};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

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
    pub(super) keys: Vec<String>,
    /// The active rollouts whose candidates were examined.
    pub(super) rollouts: Vec<u64>,
    /// The entries to mark: the rollout whose candidate has them, the resource, and their indexes.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) marks: Vec<(Option<u64>, String, BTreeSet<usize>)>,
    /// The resources whose `request_handlers: last` a user has written.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) declared_orders: Vec<String>,
    /// If set, the entry migrates a `webhook-relay` instead: see [`Self::for_relay`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) relay_documents: Option<Vec<String>>,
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
            relay_documents: None,
        }
    }

    /// Applies the entry's operations, which may turn a collection with documents into a queue. The
    /// events among `documents` then become messages, and the other `documents` are deleted.
    pub fn for_relay(state: &State, documents: &[Key]) -> Self {
        // The relay follows this step, whose entries no member of release 4.0 applies.
        let step = MigrationStep::EntryPositions;
        Self {
            relay_documents: Some(documents.iter().map(encode_key).collect()),
            ..Self::new(step, state, BTreeMap::new(), &BTreeSet::new())
        }
    }
}
