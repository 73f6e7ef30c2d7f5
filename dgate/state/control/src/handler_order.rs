//! Keeps the protections of data from a release before 4.0, in which all request handlers ran
//! after all other hooks.
//!
//! In the listed order, a handler that responds by itself skips the entries after it. Older data
//! therefore gets `request_handlers: last` wherever the order makes a difference: once for the
//! stored state, and again whenever a restore or a rollback brings older resources back. Until the
//! stored state is migrated, `last` is its default.
//!
//! The same steps pin the other defaults that have changed (`State::pin_older_defaults`).

use super::checks::check_module_sizes;
use super::preload::without_documents;
use super::{ChangeSet, Control, Op, Options, Rejection};
use dgate_ledger::{Command, Entry};
use dgate_model::resource::{HandlerOrder, Key, State};
use dgate_snapshot::{Preloaded, Snapshot};
use std::collections::BTreeSet;

const LOG_TARGET: &str = "dgate::control::handler_order";

impl Control {
    /// Migrates the stored state unless that is done. Returns `false` if it fails, for example on
    /// a full disk, and the gateway then keeps the older order. Blocks the thread.
    pub fn migrate_handler_order(&self) -> bool {
        // A node that was changed outside its cluster could not rejoin.
        if self.committed().listed_order_since().is_some()
            || self.ledger.is_unchanged_outside_cluster()
        {
            return true;
        }
        match self.commit_migration() {
            Ok(()) => true,
            // Another node was faster, or the cluster is still starting.
            Err(Rejection::Revision { .. } | Rejection::NoQuorum) => false,
            Err(error) => {
                tracing::warn!(target: LOG_TARGET, %error, "cannot migrate the order of request handlers yet, so `request_handlers` defaults to `last`");
                false
            }
        }
    }

    fn commit_migration(&self) -> Result<(), Rejection> {
        if let Some(log) = self.ledger.log() {
            log.catch_up()?;
        }
        let (state, snapshot) = {
            let writer = self.writer.lock();
            (self.committed(), writer.compiled.clone())
        };
        if state.listed_order_since().is_some() {
            return Ok(());
        }
        let keys = order_dependent(&state, &snapshot, |order| order.is_none());
        let change = ChangeSet {
            author: "dgate".to_owned(),
            message: "keep the order of request handlers and the defaults from before release 4.0"
                .to_owned(),
            ..ChangeSet::default()
        };
        let options = Options {
            expected_revision: Some(state.revision()),
            ..Options::default()
        };
        let command = Command::migrate_handler_order(&state, keys.into_iter());
        self.apply_entry(Entry::with_command(command, change, options), None)
            .map(drop)
    }

    /// If an entry brings older resources back, sets `request_handlers: last` on those that need
    /// it. That includes a route whose module the entry restores.
    ///
    /// Returns the loaded modules, so that the entry does not load them again.
    pub(super) fn keep_older_handler_order(
        &self,
        entry: &mut Entry,
    ) -> Result<Preloaded, Rejection> {
        if !entry.options.predates_listed_order {
            return Ok(Preloaded::default());
        }
        let (current, writer) = {
            let writer = self.writer.lock();
            (self.committed(), writer.clone())
        };
        if current.listed_order_since().is_none() {
            return Ok(Preloaded::default());
        }
        pin_older_defaults(entry, &current);
        let planned = self.ledger.plan_on(&current, without_documents(entry))?;
        let next = planned.configuration().unwrap_or(&current);
        check_module_sizes(&planned, &current, next)?;
        let modules = self.preload(entry);
        let reason = writer.reason_for(&planned, &current);
        let snapshot = writer
            .compiler
            .compile_for(reason, next, Some(&writer.compiled));
        // The entry may also restore the plugins that its routes inherit.
        pin_older_defaults(entry, next);
        let is_listed = |order| order != Some(HandlerOrder::Last);
        let mut keys = order_dependent(next, &snapshot, is_listed);
        let already_listed = order_dependent(&current, &writer.compiled, is_listed);
        for op in &mut entry.change.ops {
            if let Op::Put(spec, _) | Op::Restore(spec) = op
                && keys.remove(&spec.key())
            {
                spec.default_to_handlers_last();
            }
        }
        for stored in keys
            .difference(&already_listed)
            .filter_map(|key| next.get(key))
        {
            let mut spec = stored.spec.clone();
            spec.default_to_handlers_last();
            entry.change.ops.push(Op::Restore(Box::new(spec)));
        }
        Ok(modules)
    }
}

fn pin_older_defaults(entry: &mut Entry, state: &State) {
    for op in &mut entry.change.ops {
        if let Op::Put(spec, _) | Op::Restore(spec) = op {
            state.pin_older_defaults(spec);
        }
    }
}

/// The resources that depend on the order, live or in a candidate, and whose setting is `selected`.
fn order_dependent(
    state: &State,
    snapshot: &Snapshot,
    selected: fn(Option<HandlerOrder>) -> bool,
) -> BTreeSet<Key> {
    let candidates = state.active_rollouts().map(|rollout| Some(rollout.id));
    candidates
        .chain([None])
        .flat_map(|version| snapshot.order_dependent(version))
        .filter_map(|(key, order)| selected(order).then_some(key))
        .collect()
}
