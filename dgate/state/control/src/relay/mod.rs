//! Migrates the `webhook-relay` of release 4.0 to a queue. [`dgate_model::relay`] describes
//! both forms, and `input` converts changes to the form that their namespace has.
//!
//! A relay is migrated at startup, after the last member's upgrade, and after any change that leaves
//! one with a `schedule`. It keeps delivering until the last entry changes its module, so a migration
//! that fails or is interrupted loses nothing, and the next one continues.

mod input;

use super::{ChangeSet, Control, DocumentQuery, Op, Options, Rejection};
use dgate_ledger::{Command, Entry, Migration};
use dgate_model::relay::{self, COUNTERS, QUEUE, RETIRED, STATE, collection_key};
use dgate_model::resource::{Key, Kind, Module, Spec, State};
use std::sync::Arc;

const LOG_TARGET: &str = "dgate::control::migration";

/// One entry converts about this much, because its commit holds the documents in memory.
const BATCH_DOCUMENTS: usize = 1000;
const BATCH_BYTES: usize = 4 << 20;

/// Another change, or a new dead letter, can come between reading and committing.
const MAX_ATTEMPTS: usize = 4;

impl Control {
    /// Migrates each relay that is ready for it. Returns `false` if one fails. Blocks the thread.
    pub(super) fn migrate_relays(&self) -> bool {
        let state = self.committed();
        let mut is_done = true;
        for module in pending_relays(&state) {
            let mut result = Ok(());
            for _ in 0..MAX_ATTEMPTS {
                result = self.migrate_relay(module);
                if !matches!(
                    result,
                    Err(Rejection::Revision { .. } | Rejection::Referenced { .. })
                ) {
                    break;
                }
            }
            if let Err(error) = result {
                tracing::warn!(target: LOG_TARGET, namespace = module.namespace, module = module.name, %error, "cannot migrate the webhook relay to a queue yet, so it keeps its schedule");
                is_done = false;
            }
        }
        is_done
    }

    fn migrate_relay(&self, key: &Key) -> Result<(), Rejection> {
        let mut state = self.current_for_write(&Options::default())?;
        let namespace = &*key.namespace;
        let stored = |key: &Key| {
            let spec = state.get(key).map(|stored| stored.spec.clone());
            spec.ok_or_else(|| Rejection::NotFound(key.clone()))
        };
        if !pending_relays(&state).any(|pending| pending == key) {
            return Ok(());
        }
        let mut module = stored(key)?;
        let mut queue = stored(&collection_key(namespace, QUEUE))?;
        if let Some(module) = relay::module_in(&module) {
            relay::to_queue(&mut queue, module, self.lacks_storage());
        }
        let mut ops = vec![Op::Restore(Box::new(queue))];

        let mut documents = Vec::new();
        let mut bytes = 0;
        for collection in [QUEUE].into_iter().chain(RETIRED) {
            let mut query = DocumentQuery {
                namespace: Some(namespace),
                collection: Some(collection),
                limit: BATCH_DOCUMENTS,
                ..DocumentQuery::default()
            };
            loop {
                let page = self.ledger.documents(&query)?;
                for document in page
                    .items
                    .into_iter()
                    .filter(|item| item.delivery.is_none())
                {
                    if documents.len() == BATCH_DOCUMENTS || bytes > BATCH_BYTES {
                        state = self.commit_relay_entry(&state, ops.clone(), &documents)?;
                        documents.clear();
                        bytes = 0;
                    }
                    bytes += document.data.len();
                    documents.push(document.key);
                }
                query.after = page.next;
                if query.after.is_none() {
                    break;
                }
            }
        }

        documents.extend(COUNTERS.map(|id| Key::document(namespace, STATE, id)));
        relay::to_consumer(&mut module);
        ops.push(Op::Restore(Box::new(module)));
        // The ledger rejects the deletion of a collection that still has a dead letter.
        let retired = RETIRED.map(|name| collection_key(namespace, name));
        let existing = retired.into_iter().filter(|key| state.get(key).is_some());
        ops.extend(existing.map(Op::Delete));
        self.commit_relay_entry(&state, ops, &documents).map(drop)
    }

    /// Returns the state after the entry.
    fn commit_relay_entry(
        &self,
        state: &State,
        ops: Vec<Op>,
        documents: &[Key],
    ) -> Result<Arc<State>, Rejection> {
        let change = ChangeSet {
            ops,
            author: "dgate".to_owned(),
            message: "move the webhook relay of release 4.0 to a queue".to_owned(),
        };
        let options = Options {
            expected_revision: Some(state.revision()),
            ..Options::default()
        };
        let command = Command::Migrate(Arc::new(Migration::for_relay(state, documents)));
        let entry = Entry::with_command(command, change, options);
        Ok(self.apply_expanded(entry, None, &mut |_| {})?.state)
    }

    fn lacks_storage(&self) -> bool {
        self.writer.lock().compiler.lacks_storage
    }
}

/// Returns the modules that need the migration, and can have it now.
pub(super) fn pending_relays(state: &State) -> impl Iterator<Item = &Key> {
    state.of_kind(Kind::Module).filter_map(|(key, stored)| {
        let is_pending = relay::module_in(&stored.spec).is_some_and(Module::is_scheduled_relay)
            && state.has_entry_positions()
            && !shares_collections(state, key);
        is_pending.then_some(key)
    })
}

/// Whether a rollout's candidate or another module, such as a copy of the template, still needs the
/// relay's collections as they are.
fn shares_collections(state: &State, relay: &Key) -> bool {
    let needs_them = |spec: &Spec| match spec {
        Spec::Module(module) if module.namespace == relay.namespace => {
            module.is_scheduled_relay() || module.names_relay_dead_letters()
        }
        _ => false,
    };
    let mut live = state.of_kind_in_namespace(Kind::Module, &relay.namespace);
    let mut rollouts = state.active_rollouts();
    live.any(|(key, stored)| key != relay && needs_them(&stored.spec))
        || rollouts.any(|rollout| rollout.candidate.0.iter().any(needs_them))
}
