//! Turns objects into resources and verdicts. It does no I/O, and reads no clock.
//!
//! Each Ingress, Gateway and route is translated by itself into a [`Part`], so an invalid one affects no other. A part
//! knows what it has read, and is made again only when that changes. `assembly` then joins all parts. A change of
//! endpoints skips both steps.

mod assembly;
mod backend;
mod cors;
mod filter;
mod gateway_api;
mod handling;
mod ingress;
mod matcher;
mod part;
pub(super) mod verdict;
mod view;

pub(super) use part::{Part, Relation};

use super::objects::{Object, ObjectKey, Spec};
use super::settings::Settings;
use super::store::{Changes, Store};
use crate::resource::{Resource, ResourceKey, Wanted};
use assembly::Assembly;
use backend::Backend;
use part::Draft;
use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::sync::Arc;
use verdict::Verdict;
use view::View;

/// A backend with its current endpoints.
struct Service {
    backend: Arc<Backend>,
    resource: Arc<Resource>,
}

/// The next step towards the wanted resources.
pub(super) enum Output {
    All(Vec<Wanted>),
    /// Only these services have changed.
    Services(Vec<Wanted>),
}

#[derive(Default)]
pub(super) struct Translator {
    settings: Settings,
    parts: BTreeMap<ObjectKey, Box<Part>>,
    services: HashMap<ResourceKey, Service>,
    conflicts: BTreeMap<ObjectKey, Vec<String>>,
    /// How many routes have each relation.
    relations: BTreeMap<Relation, usize>,
    needs_assembly: bool,
    /// The Services whose endpoints have changed since the last output.
    moved: HashSet<ObjectKey>,
    /// The objects whose status or warnings may have changed.
    news: BTreeSet<ObjectKey>,
}

impl Translator {
    pub(super) fn new(store: &Store, settings: Settings) -> Self {
        let mut translator = Self {
            settings,
            needs_assembly: true,
            ..Self::default()
        };
        for key in store.translated_keys() {
            translator.translate(store, key.clone());
        }
        translator
    }

    pub(super) fn settings(&self) -> &Settings {
        &self.settings
    }

    /// Translates the objects that the changes affect, and returns their number.
    pub(super) fn update(&mut self, store: &Store, changes: Changes) -> usize {
        let mut affected = changes.objects;
        if !changes.topics.is_empty() {
            let topics: BTreeSet<_> = changes.topics.into_iter().collect();
            let has_read = |part: &Part| part.topics.iter().any(|topic| topics.contains(topic));
            let readers = self.parts.iter().filter(|(_, part)| has_read(part));
            affected.extend(readers.map(|(key, _)| key.clone()));
        }
        let count = affected.len();
        for key in affected {
            self.translate(store, key);
        }
        self.moved.extend(changes.endpoints);
        self.news.extend(changes.versions);
        count
    }

    fn translate(&mut self, store: &Store, key: ObjectKey) {
        self.needs_assembly = true;
        self.news.insert(key.clone());
        let Some(object) = store.get(&key) else {
            self.parts.remove(&key);
            return;
        };
        let part = translate_object(View::new(store, &self.settings), &key, object);
        self.parts.insert(key, Box::new(part));
    }

    /// The objects to read on demand. `None` if they are the same as at the last output.
    pub(super) fn demands(&self) -> Option<HashSet<&ObjectKey>> {
        let demands = self.parts.values().flat_map(|part| &part.demands);
        self.needs_assembly.then(|| demands.collect())
    }

    pub(super) fn take_output(&mut self, store: &Store) -> Output {
        let renewed = self.renew_endpoints(store);
        if !std::mem::take(&mut self.needs_assembly) {
            return Output::Services(renewed);
        }
        let Assembly {
            mut wanted,
            conflicts,
        } = Assembly::new(&self.parts);
        self.renew_services(store);
        wanted.extend(
            self.services
                .values()
                .map(|service| service.resource.clone().into()),
        );
        self.news
            .extend(differing_keys(&self.conflicts, &conflicts).cloned());
        self.conflicts = conflicts;
        self.count_relations();
        Output::All(wanted)
    }

    fn renew_endpoints(&mut self, store: &Store) -> Vec<Wanted> {
        let moved: BTreeSet<_> = self.moved.drain().collect();
        let mut renewed = Vec::new();
        if moved.is_empty() {
            return renewed;
        }
        for service in self.services.values_mut() {
            if service.backend.services().any(|key| moved.contains(key)) {
                service.resource = service.backend.to_resource(store);
                renewed.push(service.resource.clone().into());
            }
        }
        renewed
    }

    fn renew_services(&mut self, store: &Store) {
        let mut earlier = std::mem::take(&mut self.services);
        self.services.reserve(earlier.len());
        for backend in self.parts.values().flat_map(|part| &part.backends) {
            let create = || Service {
                backend: backend.clone(),
                resource: backend.to_resource(store),
            };
            let entry = self.services.entry(backend.key.clone());
            entry.or_insert_with(|| earlier.remove(&backend.key).unwrap_or_else(create));
        }
    }

    fn count_relations(&mut self) {
        let mut counts = BTreeMap::<_, usize>::new();
        for relation in self.parts.values().flat_map(|part| &part.relations) {
            *counts.entry(relation).or_default() += 1;
        }
        let counts = counts
            .into_iter()
            .map(|(relation, count)| (relation.clone(), count))
            .collect();
        for relation in differing_keys(&self.relations, &counts) {
            let (Relation::Attached { gateway: key, .. } | Relation::Uses { policy: key, .. }) =
                relation;
            self.news.insert(key.clone());
        }
        self.relations = counts;
    }

    pub(super) fn part(&self, key: &ObjectKey) -> Option<&Part> {
        self.parts.get(key).map(Box::as_ref)
    }

    pub(super) fn parts(&self) -> impl Iterator<Item = (&ObjectKey, &Part)> {
        self.parts.iter().map(|(key, part)| (key, part.as_ref()))
    }

    /// What an object has lost to older ones.
    pub(super) fn conflicts(&self, key: &ObjectKey) -> &[String] {
        self.conflicts.get(key).map_or(&[], Vec::as_slice)
    }

    pub(super) fn relations(&self) -> &BTreeMap<Relation, usize> {
        &self.relations
    }

    pub(super) fn take_news(&mut self) -> BTreeSet<ObjectKey> {
        std::mem::take(&mut self.news)
    }
}

fn translate_object<'s>(view: View<'s>, key: &'s ObjectKey, object: &'s Object) -> Part {
    let mut draft = Draft::new(view, key, object);
    let verdict = match &object.spec {
        Spec::Ingress(spec) => ingress::translate(&mut draft, spec),
        Spec::GatewayClass(spec) => gateway_api::translate_class(&draft, spec),
        Spec::Gateway(spec) => gateway_api::translate_gateway(&mut draft, spec),
        Spec::Route(spec) => gateway_api::translate_route(&mut draft, spec),
        Spec::BackendTlsPolicy(spec) => gateway_api::translate_policy(&draft, spec),
        Spec::Unreadable(cause) => {
            draft.warn(format!(
                "the object is ignored, because it cannot be read: {cause}"
            ));
            Verdict::Foreign
        }
        _ => Verdict::Foreign,
    };
    draft.finish(verdict)
}

fn differing_keys<'m, K: Ord, V: PartialEq>(
    a: &'m BTreeMap<K, V>,
    b: &'m BTreeMap<K, V>,
) -> impl Iterator<Item = &'m K> {
    a.keys()
        .chain(b.keys())
        .filter(|key| a.get(key) != b.get(key))
}
