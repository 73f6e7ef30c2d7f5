//! Converts a change to the form that the relay of its namespace has. A file, an export, a backup or a
//! revision from release 4.0 therefore never undoes the migration, and a file without `schedule`
//! works beside a member of that release.
//!
//! The node that receives the change does this, so the replicas apply ordinary operations.

use crate::{Control, Op, Rejection, clock};
use dgate_ledger::{Command, Entry};
use dgate_model::relay::{self, Message, QUEUE, RETIRED, collection_key};
use dgate_model::resource::{Key, Kind, Module, Spec, State};
use std::collections::BTreeSet;
use std::sync::Arc;

impl Control {
    /// Converts the resources and the documents of an entry. Blocks the thread.
    pub(crate) fn conform_to_relays(&self, entry: &mut Entry) -> Result<(), Rejection> {
        let namespaces = affected_namespaces(entry);
        if namespaces.is_empty() {
            return Ok(());
        }
        let state = self.current_for_write(&entry.options)?;
        for spec in specs_mut(&mut entry.change.ops) {
            relay::conform_module(spec, &state);
        }
        for namespace in namespaces {
            let Some(module) = resulting_relay(entry, &state, &namespace) else {
                continue;
            };
            let lacks_storage = self.lacks_storage();
            for spec in specs_mut(&mut entry.change.ops) {
                relay::conform_queue(spec, &module, &state, lacks_storage);
            }
            if module.is_scheduled_relay() {
                keep_retired_collections(entry, &state, &module);
            } else {
                convert_events(entry, &state, &namespace);
            }
        }
        Ok(())
    }

    /// Converts an entry that has only documents, such as a batch of a large restore.
    pub(crate) fn conform_documents_to_relays(&self, entry: &mut Entry) {
        for namespace in affected_namespaces(entry) {
            let state = self.committed();
            if relay::stored_in(&state, &namespace).any(|module| !module.is_scheduled_relay()) {
                convert_events(entry, &state, &namespace);
            }
        }
    }
}

fn spec_of(op: &Op) -> Option<&Spec> {
    match op {
        Op::Put(spec, _) | Op::Restore(spec) => Some(spec),
        Op::Write(_) | Op::Delete(_) => None,
    }
}

fn specs_mut(ops: &mut [Op]) -> impl Iterator<Item = &mut Spec> {
    ops.iter_mut().filter_map(|op| match op {
        Op::Put(spec, _) | Op::Restore(spec) => Some(&mut **spec),
        Op::Write(_) | Op::Delete(_) => None,
    })
}

/// The namespaces in which an entry writes a relay, or something with the name of its collections.
fn affected_namespaces(entry: &Entry) -> BTreeSet<String> {
    let is_affected = |collection: &str| collection == QUEUE || RETIRED.contains(&collection);
    let specs = entry.change.ops.iter().filter_map(spec_of);
    let affected = specs.filter(|spec| match spec {
        Spec::Collection(collection) => is_affected(&collection.name),
        Spec::Document(document) => is_affected(&document.collection),
        _ => relay::module_in(spec).is_some(),
    });
    affected.map(|spec| spec.key().namespace).collect()
}

/// Returns the relay that a namespace has after the entry.
fn resulting_relay(entry: &Entry, state: &State, namespace: &str) -> Option<Module> {
    let ops = &entry.change.ops;
    let mut written = ops.iter().filter_map(spec_of).filter_map(relay::module_in);
    if let Some(module) = written.find(|module| module.namespace == namespace) {
        return Some(module.clone());
    }
    let mut stored = relay::stored_in(state, namespace);
    let unchanged = stored.find(|module| {
        let key = Key::new(Kind::Module, namespace, &*module.name);
        ops.iter().all(|op| op.key() != key)
    });
    unchanged.cloned()
}

/// Declares the collections that a scheduled relay needs, and that today's manifest lacks.
fn keep_retired_collections(entry: &mut Entry, state: &State, module: &Module) {
    let mut specs = entry.change.ops.iter().filter_map(spec_of);
    let writes_relay = specs.any(|spec| relay::module_in(spec) == Some(module));
    for declared in relay::retired_collections(&module.namespace) {
        let key = declared.key();
        if !module.required_collections().contains(&key.name)
            || entry.change.ops.iter().any(|op| op.key() == key)
        {
            continue;
        }
        if let Command::Change {
            file: Some(file), ..
        } = &mut entry.command
        {
            file.dropped.retain(|dropped| *dropped != key);
        }
        let owner = entry.options.pruning_owner();
        let spec = match state.get(&key) {
            None if writes_relay => declared,
            // Otherwise the change would delete the collection as undeclared.
            Some(stored) if entry.options.prune || owner.is_some() && stored.owner() == owner => {
                stored.spec.clone()
            }
            _ => continue,
        };
        entry
            .change
            .ops
            .push(Op::Put(Box::new(spec), String::new()));
    }
}

/// Turns the entry's events into messages, and omits the collections that the migration has deleted.
fn convert_events(entry: &mut Entry, state: &State, namespace: &str) {
    let is_deleted = |collection: &str| {
        RETIRED.contains(&collection) && state.get(&collection_key(namespace, collection)).is_none()
    };
    let now = clock::now();
    for spec in specs_mut(&mut entry.change.ops) {
        let key = spec.key();
        if let Spec::Document(event) = spec
            && event.namespace == namespace
            && event.delivery.is_none()
            && (event.collection == QUEUE || is_deleted(&event.collection))
            && let Some(message) =
                Message::from_event(&event.collection, &event.id, &event.data, now)
        {
            QUEUE.clone_into(&mut event.collection);
            event.id = message.id;
            event.expires_at = event.expires_at.filter(|_| !message.delivery.dead);
            event.delivery = Some(message.delivery);
            if let Some(rules) = &mut entry.options.restore_rules {
                Arc::make_mut(rules).rename(&key, &spec.key());
            }
        }
    }
    entry.change.ops.retain(|op| match (op, spec_of(op)) {
        // A request for this one collection expects it in the response.
        (Op::Put(_, pointer), _) if pointer.is_empty() => true,
        (_, Some(Spec::Collection(collection))) => {
            collection.namespace != namespace || !is_deleted(&collection.name)
        }
        (_, Some(Spec::Document(document))) => {
            document.namespace != namespace || !is_deleted(&document.collection)
        }
        _ => true,
    });
}
