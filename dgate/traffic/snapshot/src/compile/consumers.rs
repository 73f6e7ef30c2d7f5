//! Compiles each namespace's consumers (configured API clients) into an index that authentication
//! plugins search by credential.

use super::super::consumers::ConsumerVersion;
use super::plugins::ListedPlugin;
use super::{Artifacts, Compilation, ProblemKind};
use dgate_core::consumer::{Consumer, Consumers};
use dgate_model::resource::{Key, Kind, Spec, Stored};
use serde_json::Value as Json;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, LazyLock};

/// A consumer that a plugin refers to by name, as with `anonymous`.
#[derive(Clone)]
pub(super) struct NamedConsumer {
    pub(super) name: Arc<str>,
    /// The scopes that the plugin accepts. A consumer outside them counts as missing.
    scopes: Vec<String>,
}

impl NamedConsumer {
    pub(super) fn from_plugin(plugin: &ListedPlugin<'_>) -> Option<Self> {
        let login = plugin.declared.role.login.as_ref();
        Some(Self {
            name: plugin.plugged.consumer.clone()?,
            scopes: login.map_or_else(Vec::new, |login| login.consumer_scopes.clone()),
        })
    }
}

fn build_consumer(stored: &Stored) -> Option<Consumer> {
    let Spec::Consumer(spec) = &stored.spec else {
        return None;
    };
    let credentials = spec.credentials.clone().unwrap_or_default();
    let mut consumer = Consumer::new(&*spec.name, credentials);
    consumer.expires_at = spec.expiries().collect();
    consumer.groups.clone_from(&spec.groups);
    consumer.routes.clone_from(&spec.routes);
    consumer.scopes.clone_from(&spec.scopes);
    consumer.metadata = Json::Object(spec.metadata.clone());
    consumer.disabled = spec.disabled;
    Some(consumer)
}

impl Compilation<'_> {
    /// Updates the index of each namespace with the consumers that have changed since the last
    /// compilation.
    pub(super) fn consumers(&mut self) {
        // `live` is set when compiling a rollout's candidate. Rollouts cannot change consumers, so
        // it shares the live index.
        if let Some(live) = self.live {
            self.artifacts.consumers.clone_from(&live.consumers);
            return;
        }
        let state = self.state;
        let empty = Artifacts::default();
        let old = self.old.unwrap_or(&empty);
        let mut changed: BTreeMap<&str, Vec<&Key>> = BTreeMap::new();
        let mut deleted = Vec::new();
        for (key, _) in old.state.differences(state) {
            if key.kind == Kind::Consumer {
                changed.entry(&key.namespace).or_default().push(key);
            } else if key.kind == Kind::Namespace && state.get(key).is_none() {
                deleted.push(key);
            }
        }
        // These indexes lack some consumers, so they cannot be updated.
        let mut incomplete = BTreeSet::new();
        for error in old
            .errors
            .iter()
            .filter(|error| error.key.kind == Kind::Consumer)
        {
            incomplete.insert(error.key.namespace.as_str());
            changed.entry(&error.key.namespace).or_default();
        }
        self.artifacts.consumers.clone_from(&old.consumers);
        for (namespace, keys) in changed {
            let previous = self.artifacts.consumers.remove(namespace);
            let previous = previous
                .and_then(|previous| previous.all.clone())
                .unwrap_or_default();
            let has_consumers = state
                .of_kind_in_namespace(Kind::Consumer, namespace)
                .next()
                .is_some();
            let names: Vec<_> = keys.iter().map(|key| key.name.as_str()).collect();
            let added = keys
                .iter()
                .filter_map(|key| build_consumer(state.get(key)?));
            let mut index = None;
            if has_consumers {
                let updated = previous.with_changes(&names, added.collect());
                index = Some(match updated {
                    Ok(updated) if !incomplete.contains(namespace) => updated,
                    _ => self.index_without_duplicates(namespace, &previous),
                });
            }
            let version = ConsumerVersion::new(index);
            self.artifacts
                .consumers
                .insert(namespace.to_owned(), version);
        }
        // Report consumers whose namespace does not exist.
        for namespace in self.changes.namespaces() {
            if let Some((first, _)) = state.of_kind_in_namespace(Kind::Consumer, namespace).next() {
                self.namespace_of(first);
            }
        }
        for key in deleted {
            if self.artifacts.consumers_of(&key.name).is_none() {
                self.artifacts.consumers.remove(&key.name);
            }
        }
    }

    /// Indexes the consumers that share no credential with another. Reports each duplicate on the
    /// consumer whose name sorts last, regardless of which one changed.
    fn index_without_duplicates(&mut self, namespace: &str, previous: &Consumers) -> Consumers {
        let all = self.state.of_kind_in_namespace(Kind::Consumer, namespace);
        let mut all: Vec<_> = all
            .filter_map(|(_, stored)| build_consumer(stored))
            .collect();
        let mut ambiguous = BTreeSet::new();
        for duplicate in Consumers::new(all.clone()).err().into_iter().flatten() {
            let key = Key::new(Kind::Consumer, namespace, &*duplicate.second);
            let pointer = format!("/credentials/{}", duplicate.at);
            self.problem(&key, pointer, duplicate.to_string(), ProblemKind::Conflict);
            ambiguous.extend([duplicate.first, duplicate.second]);
        }
        all.retain(|consumer| !ambiguous.contains(&consumer.name));
        previous.renewed(all).unwrap_or_default()
    }

    pub(super) fn has_consumer(&self, namespace: &str, name: &str) -> bool {
        self.state
            .get(&Key::new(Kind::Consumer, namespace, name))
            .is_some()
    }

    pub(super) fn has_named_consumer(&self, namespace: &str, named: &NamedConsumer) -> bool {
        let all = self.artifacts.consumers_or_empty(namespace);
        match all.by_name(&named.name) {
            Some(consumer) => consumer.is_in_scopes(&named.scopes),
            // A consumer with a duplicate credential is not indexed, which is already reported.
            None => self.has_consumer(namespace, &named.name),
        }
    }
}

impl Artifacts {
    /// The consumers of a namespace.
    pub(crate) fn consumers_of(&self, namespace: &str) -> Option<&Arc<Consumers>> {
        self.consumers.get(namespace)?.all.as_ref()
    }

    /// Like [`Self::consumers_of`], with an empty index for a namespace without consumers.
    pub(super) fn consumers_or_empty(&self, namespace: &str) -> &Consumers {
        static EMPTY: LazyLock<Consumers> = LazyLock::new(Consumers::default);
        self.consumers_of(namespace).map_or(&*EMPTY, Arc::as_ref)
    }
}
