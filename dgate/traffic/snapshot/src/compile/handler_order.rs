//! Decides which `request_handlers` setting applies to a chain, and finds the resources for which
//! the setting makes a difference.

use super::routes::RouteArtifact;
use super::unavailable::broken_keys;
use super::{Artifacts, Compilation, Snapshot};
use crate::order::PluginOrder;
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
    /// Whether a chain without a setting has the same order in `state`.
    pub(super) fn has_default_order_of(&self, state: &State) -> bool {
        default_order(&self.state) == default_order(state)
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
        let state = &self.state;
        let broken: BTreeSet<_> = broken_keys(&self.errors)
            .chain(&self.unavailable_routes)
            .collect();
        let mut found = BTreeMap::new();
        let mut add = |key: &Key, owners: &[&Arc<Stored>]| {
            found.insert(key.clone(), explicit_order(owners.iter().copied()));
        };
        for (key, stored) in state.of_kind(Kind::Route) {
            let routes = self.routes.get(&key.namespace);
            let compiled = routes.and_then(|all| all.get(&*key.name));
            let compiled = compiled.filter(|_| !broken.contains(key));
            let owners = || route_owners(state, key, stored);
            if compiled.map_or_else(|| may_depend(&owners()), |it| depends(&it.route.order)) {
                add(key, &owners());
            }
        }
        for (namespace, routes) in self.routes.iter() {
            let services = routes.values().find_map(RouteArtifact::namespace_services);
            // A route that does not compile may choose any service once it is repaired.
            let has_broken = broken.iter().any(|key| key.namespace == *namespace);
            for (key, stored) in state.of_kind_in_namespace(Kind::Service, namespace) {
                let compiled = services.and_then(|all| all.choosable.get(&*key.name));
                let is_dependent = match compiled.filter(|_| !broken.contains(key)) {
                    Some(service) => depends(&service.order),
                    None => has_broken && may_depend(&[stored]),
                };
                if is_dependent {
                    add(key, &[stored]);
                }
            }
        }
        if let Some(namespace) = &self.app.namespace {
            let all = self.app.routes.values();
            let orders: Vec<_> = all.map(|artifact| &artifact.route.order).collect();
            if orders.iter().any(|order| depends(order))
                || orders.is_empty() && may_depend(&[namespace])
            {
                add(&namespace.spec.key(), &[namespace]);
            }
        }
        found
    }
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
