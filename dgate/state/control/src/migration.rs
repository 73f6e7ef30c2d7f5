//! Keeps the protections of data from an older release, whose plugins ran in another order.
//!
//! | Data from before | Gets | Because |
//! | --- | --- | --- |
//! | 4.0 | `request_handlers: last`, and the defaults of its time | a handler that responds would skip the entries after it |
//! | 5.0 | `position: migrated` | access control would move in front of the entry |
//!
//! Each [step](MigrationStep) runs once for the stored state, and again whenever a restore or a
//! rollback brings older resources back. Until the stored state has had a step, the compiler acts as
//! if it had. The [webhook relay](super::relay) is migrated after these steps.

use super::checks::check_module_sizes;
use super::preload::without_documents;
use super::relay::pending_relays;
use super::{ChangeSet, Control, Op, Options, Rejection};
use dgate_ledger::{Amendments, Command, Entry, Migration, MigrationStep};
use dgate_model::resource::{HandlerOrder, Key, State};
use dgate_snapshot::{Preloaded, Snapshot};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

const LOG_TARGET: &str = "dgate::control::migration";

impl Control {
    /// Migrates the stored state unless that is done. Returns `false` if it fails, for example on
    /// a full disk, and the gateway then keeps the older order. Blocks the thread.
    pub fn migrate(&self) -> bool {
        // A node that was changed outside its cluster could not rejoin.
        if self.is_migrated() || self.ledger.is_unchanged_outside_cluster() {
            return true;
        }
        let mut steps = MigrationStep::ALL.into_iter();
        match steps.try_for_each(|step| self.commit_step(step)) {
            Ok(()) => self.migrate_relays(),
            // Another node was faster, or the cluster is still starting.
            Err(Rejection::Revision { .. } | Rejection::NoQuorum) => false,
            Err(error) => {
                tracing::warn!(target: LOG_TARGET, %error, "cannot migrate the stored resources yet, so they keep the order of the older release");
                false
            }
        }
    }

    /// Whether the stored state needs no further migration.
    pub fn is_migrated(&self) -> bool {
        let state = self.committed();
        MigrationStep::pending(&state).is_none() && pending_relays(&state).next().is_none()
    }

    fn commit_step(&self, step: MigrationStep) -> Result<(), Rejection> {
        if let Some(log) = self.ledger.log() {
            log.catch_up()?;
        }
        let (state, snapshot) = {
            let writer = self.writer.lock();
            (self.committed(), writer.compiled.clone())
        };
        if MigrationStep::pending(&state) != Some(step) {
            return Ok(());
        }
        let (message, declared_orders) = match step {
            MigrationStep::HandlerOrder => (
                "keep the order of request handlers and the defaults from before release 4.0",
                BTreeSet::new(),
            ),
            MigrationStep::EntryPositions => (
                "keep the order of plugin entries from before release 5.0",
                self.ledger.declared_handler_orders(&state),
            ),
        };
        let change = ChangeSet {
            author: "dgate".to_owned(),
            message: message.to_owned(),
            ..ChangeSet::default()
        };
        let options = Options {
            expected_revision: Some(state.revision()),
            ..Options::default()
        };
        let versions = amendments(step, &state, &snapshot);
        let migration = Migration::new(step, &state, versions, &declared_orders);
        let command = Command::Migrate(Arc::new(migration));
        let entry = Entry::with_command(command, change, options);
        self.apply_expanded(entry, None, &mut |_| {}).map(drop)
    }

    /// If an entry brings older resources back, gives them the steps that they lack and that the
    /// stored state has had.
    ///
    /// Returns the loaded modules, so that the entry does not load them again.
    pub(super) fn migrate_older_input(&self, entry: &mut Entry) -> Result<Preloaded, Rejection> {
        let mut modules = Preloaded::default();
        let Some(first) = entry.options.first_missing_step else {
            return Ok(modules);
        };
        for step in MigrationStep::ALL {
            if step >= first && step.done_since(&self.committed()).is_some() {
                modules = self.amend_entry(step, entry)?;
            }
        }
        Ok(modules)
    }

    /// Amends the entry's resources, and the stored ones that need the step because of the entry,
    /// such as a route whose module it restores.
    fn amend_entry(&self, step: MigrationStep, entry: &mut Entry) -> Result<Preloaded, Rejection> {
        let (current, writer) = {
            let writer = self.writer.lock();
            (self.committed(), writer.clone())
        };
        pin_older_defaults(step, entry, &current);
        let planned = self.ledger.plan_on(&current, without_documents(entry))?;
        let next = planned.configuration().unwrap_or(&current);
        check_module_sizes(&planned, &current, next)?;
        let modules = self.preload(entry);
        let reason = writer.reason_for(&planned, &current);
        let snapshot = writer
            .compiler
            .compile_for(reason, next, Some(&writer.compiled));
        // The entry may also restore the plugins that its routes inherit.
        pin_older_defaults(step, entry, next);
        let live = |state: &State, snapshot: &Snapshot| {
            let mut versions = amendments(step, state, snapshot);
            versions.remove(&None).unwrap_or_default()
        };
        let mut needed = live(next, &snapshot);
        for op in &mut entry.change.ops {
            if let Op::Put(spec, _) | Op::Restore(spec) = op
                && let Some(entries) = needed.remove(&spec.key())
            {
                step.amend(spec, &entries);
            }
        }
        // What has today's order already keeps it.
        let needed_before = live(&current, &writer.compiled);
        for (key, mut entries) in needed {
            let Some(stored) = next.get(&key) else {
                continue;
            };
            let before = needed_before.get(&key);
            entries.retain(|index| before.is_none_or(|before| !before.contains(index)));
            let is_amended = match step {
                MigrationStep::HandlerOrder => before.is_none(),
                // A mark could make an entry public that its author has listed under today's rule.
                MigrationStep::EntryPositions => {
                    !entries.is_empty() && Some(stored.revision) <= step.done_since(&current)
                }
            };
            if is_amended {
                let mut spec = stored.spec.clone();
                step.amend(&mut spec, &entries);
                entry.change.ops.push(Op::Restore(Box::new(spec)));
            }
        }
        Ok(modules)
    }
}

fn pin_older_defaults(step: MigrationStep, entry: &mut Entry, state: &State) {
    if step != MigrationStep::HandlerOrder {
        return;
    }
    for op in &mut entry.change.ops {
        if let Op::Put(spec, _) | Op::Restore(spec) = op {
            state.pin_older_defaults(spec);
        }
    }
}

/// What needs a step: the live resources under `None`, including those that only a candidate needs,
/// and each candidate's own resources under its rollout.
fn amendments(
    step: MigrationStep,
    state: &State,
    snapshot: &Snapshot,
) -> BTreeMap<Option<u64>, Amendments> {
    let mut versions = BTreeMap::<_, Amendments>::new();
    for rollout in state.active_rollouts().map(Some).chain([None]) {
        let id = rollout.map(|rollout| rollout.id);
        let own: BTreeSet<Key> = rollout.iter().flat_map(|rollout| rollout.keys()).collect();
        for (key, entries) in amendments_of_version(step, state, snapshot, id) {
            let version = versions.entry(id.filter(|_| own.contains(&key)));
            version.or_default().entry(key).or_default().extend(entries);
        }
    }
    versions
}

fn amendments_of_version(
    step: MigrationStep,
    state: &State,
    snapshot: &Snapshot,
    rollout: Option<u64>,
) -> Amendments {
    match step {
        MigrationStep::HandlerOrder => {
            let mut found = snapshot.order_dependent(rollout);
            // An older resource has no setting, but may inherit `listed` from a newer one.
            let is_done = step.done_since(state).is_some();
            found.retain(|_, order| {
                order.is_none() || is_done && *order == Some(HandlerOrder::Listed)
            });
            found
                .into_keys()
                .map(|key| (key, BTreeSet::new()))
                .collect()
        }
        MigrationStep::EntryPositions => {
            let mut found = snapshot.entries_to_mark(rollout);
            found.remove(&Key::globals());
            found
        }
    }
}
