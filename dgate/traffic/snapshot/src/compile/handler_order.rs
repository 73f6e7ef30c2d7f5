//! Decides which `request_handlers` setting applies to a chain, and finds the resources for which
//! the setting makes a difference. It also finds the entries of older data that need
//! `position: migrated`.

use super::routes::RouteArtifact;
use super::unavailable::broken_keys;
use super::{Artifacts, Compilation, Snapshot};
use crate::order::{ListPosition, PluginOrder};
use dgate_model::resource::{HandlerOrder, Key, Kind, Spec, State, Stored};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

impl Compilation<'_> {
    /// The order of a chain's request handlers. `owners` goes from the namespace to the route, and
    /// the most specific setting wins.
    pub(super) fn handler_order<'s>(
        &self,
        owners: impl Iterator<Item = &'s Arc<Stored>>,
    ) -> HandlerOrder {
        explicit_order(owners).unwrap_or(default_order(self.state))
    }
}

fn explicit_order<'s>(owners: impl Iterator<Item = &'s Arc<Stored>>) -> Option<HandlerOrder> {
    let settings = owners.filter_map(|owner| owner.spec.request_handlers());
    settings.last()
}

/// Older data keeps its order until it is migrated.
fn default_order(state: &State) -> HandlerOrder {
    match state.listed_order_since() {
        Some(_) => HandlerOrder::Listed,
        None => HandlerOrder::Last,
    }
}

impl Snapshot {
    /// The resources whose request handlers run differently under `listed` and `last`, each with
    /// the setting that it has or inherits. `rollout` selects a candidate.
    ///
    /// Besides routes, these are the services that modules can choose, and the namespace `default`
    /// for the routes defined in code.
    pub fn order_dependent(&self, rollout: Option<u64>) -> BTreeMap<Key, Option<HandlerOrder>> {
        let mut found = self.artifacts_of(rollout).order_dependent();
        if let Some(rollout) = rollout.and_then(|id| self.artifacts.state.rollouts().get(&id)) {
            found.retain(|key, _| key.namespace == rollout.settings.namespace);
        }
        found
    }

    /// The entries without a `position` that need `migrated` to keep their place of release 4.0:
    /// for each resource, the indexes in its `plugins`. Global entries are under [`Key::globals`].
    /// `rollout` selects a candidate.
    pub fn entries_to_mark(&self, rollout: Option<u64>) -> BTreeMap<Key, BTreeSet<usize>> {
        let mut found = self.artifacts_of(rollout).entries_to_mark();
        if let Some(rollout) = rollout.and_then(|id| self.artifacts.state.rollouts().get(&id)) {
            found.retain(|key, _| {
                key.namespace == rollout.settings.namespace || *key == Key::globals()
            });
        }
        found
    }

    /// The live resources that `request_handlers: last` keeps from running in the listed order.
    pub fn handlers_last(&self) -> &[Key] {
        self.handlers_last.get_or_init(|| {
            let mut found = self.order_dependent(None);
            found.retain(|_, order| *order == Some(HandlerOrder::Last));
            found.into_keys().collect()
        })
    }
}

impl Artifacts {
    /// Whether a chain without a setting or marks has the same order in `state`.
    pub(super) fn has_default_order_of(&self, state: &State) -> bool {
        default_order(&self.state) == default_order(state)
            && self.state.has_entry_positions() == state.has_entry_positions()
    }

    /// A copy from which no chain can be reused.
    pub(super) fn without_chains(&self) -> Self {
        Self {
            routes: Default::default(),
            app: Default::default(),
            ..self.clone()
        }
    }

    fn order_dependent(&self) -> BTreeMap<Key, Option<HandlerOrder>> {
        let mut found = BTreeMap::new();
        self.visit_chains(&mut |key, owners, order| {
            if order.map_or_else(|| may_depend(owners), depends) {
                found.insert(key.clone(), explicit_order(owners.iter().copied()));
            }
        });
        found
    }

    fn entries_to_mark(&self) -> BTreeMap<Key, BTreeSet<usize>> {
        let mut found = BTreeMap::<Key, BTreeSet<usize>>::new();
        self.visit_chains(&mut |_, owners, order| {
            let marks = match order {
                Some(order) => order.migration_marks().to_vec(),
                None => possible_marks(owners),
            };
            for mark in marks {
                if let Some(owner) = owner_of(mark, owners) {
                    found.entry(owner).or_default().insert(mark.index);
                }
            }
        });
        found
    }

    /// Visits the chains of the routes, of the services that modules can choose, and of the routes
    /// in code.
    pub(super) fn visit_chains(&self, visit: VisitChain<'_>) {
        let state = &self.state;
        let broken: BTreeSet<_> = broken_keys(&self.errors)
            .chain(&self.unavailable_routes)
            .collect();
        for (key, stored) in state.of_kind(Kind::Route) {
            let routes = self.routes.get(&key.namespace);
            let compiled = routes.and_then(|all| all.get(&*key.name));
            let compiled = compiled.filter(|_| !broken.contains(key));
            let owners = route_owners(state, key, stored);
            visit(key, &owners, compiled.map(|it| &it.route.order));
        }
        for (namespace, routes) in self.routes.iter() {
            let services = routes.values().find_map(RouteArtifact::namespace_services);
            // A route that does not compile may choose any service once it is repaired.
            let has_broken = broken.iter().any(|key| key.namespace == *namespace);
            for (key, stored) in state.of_kind_in_namespace(Kind::Service, namespace) {
                let compiled = services.and_then(|all| all.choosable.get(&*key.name));
                let compiled = compiled.filter(|_| !broken.contains(key));
                if compiled.is_some() || has_broken {
                    visit(key, &[stored], compiled.map(|service| &service.order));
                }
            }
        }
        if let Some(namespace) = &self.app.namespace {
            let key = namespace.spec.key();
            for artifact in self.app.routes.values() {
                visit(&key, &[namespace], Some(&artifact.route.order));
            }
            if self.app.routes.values().next().is_none() {
                visit(&key, &[namespace], None);
            }
        }
    }
}

/// Gets the resource that a chain belongs to, the resources that list its entries, and its order
/// unless the chain does not compile.
type VisitChain<'a> = &'a mut dyn FnMut(&Key, &[&Arc<Stored>], Option<&PluginOrder>);

/// The one of a chain's `owners` that lists an entry.
pub(super) fn owner_of(listing: ListPosition, owners: &[&Arc<Stored>]) -> Option<Key> {
    let Some(kind) = listing.owner else {
        return Some(Key::globals());
    };
    let mut keys = owners.iter().map(|owner| owner.spec.key());
    keys.find(|key| key.kind == kind)
}

fn depends(order: &PluginOrder) -> bool {
    !order.order_dependent_handlers().is_empty()
}

/// For a chain that does not compile, and whose hooks are therefore unknown: whether it lists a
/// module before another entry.
fn may_depend(owners: &[&Arc<Stored>]) -> bool {
    let plugins = owners.iter().flat_map(|owner| owner.spec.plugins());
    let mut is_module: Vec<_> = plugins.map(|usage| usage.module().is_some()).collect();
    if let Some(Spec::Route(route)) = owners.last().map(|owner| &owner.spec) {
        is_module.extend(route.modules.iter().map(|_| true));
    }
    is_module.pop();
    is_module.contains(&true)
}

/// The marks of a chain that does not compile: each module that precedes another entry, because it
/// may guard or prepare a later login. Access control may pass the other entries, which puts them
/// behind more checks.
fn possible_marks(owners: &[&Arc<Stored>]) -> Vec<ListPosition> {
    let mut entries = Vec::new();
    for owner in owners {
        let kind = Some(owner.spec.key().kind);
        for (index, usage) in owner.spec.plugins().iter().enumerate() {
            entries.push((ListPosition { owner: kind, index }, usage));
        }
    }
    let last = owners.last().map(|owner| &owner.spec);
    if !matches!(last, Some(Spec::Route(route)) if !route.modules.is_empty()) {
        entries.pop();
    }
    entries
        .into_iter()
        .filter(|(_, usage)| usage.module().is_some() && usage.position.is_none())
        .map(|(listing, _)| listing)
        .collect()
}

fn route_owners<'a>(state: &'a State, key: &Key, route: &'a Arc<Stored>) -> Vec<&'a Arc<Stored>> {
    let mut owners = Vec::from_iter(state.get(&Key::namespace(&key.namespace)));
    if let Spec::Route(spec) = &route.spec
        && let Some(service) = &spec.service
    {
        owners.extend(state.get(&Key::new(Kind::Service, &*key.namespace, &**service)));
    }
    owners.push(route);
    owners
}
