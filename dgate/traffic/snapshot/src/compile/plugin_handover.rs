//! Lets a plugin that a rollout reconfigures share state, such as rate limit counters, with its
//! live instance.
//!
//! During a rollout, the live configuration and the new one (the *candidate*) both serve traffic.
//! Plugin entries have no IDs, so this module matches each new instance to the live instance that
//! it most likely replaces. A `Handover` gives the new instance access to that instance's state. An
//! *owner* is the route or service that lists a plugin.

use super::Compilation;
use dgate_core::handover::Handover;
use dgate_model::config::PluginUse;
use dgate_model::resource::{Key, Kind, Spec};
use serde_json::Value as Json;

impl Compilation<'_> {
    /// Returns the `Handover` through which a new plugin can access the state of the live plugin
    /// that it replaces.
    ///
    /// The replaced plugin has the same name and is no longer listed in the candidate. The most
    /// similar one on the same resource is preferred, followed by one that moved between a route
    /// and its service. Outside a rollout, the handover is empty.
    pub(super) fn handover(&mut self, owner: Option<&Key>, usage: &PluginUse) -> Handover {
        let Some(live) = self.live else {
            return Handover::default();
        };
        let Some(owner) = owner else {
            return Handover::default();
        };
        let find_replaced = |owner: Key| {
            let listed = self.listed_plugins(&owner);
            (0..)
                .map_while(move |at| live.plugins.get_key_value(&(Some(owner.clone()), at)))
                .filter(move |(_, artifact)| !listed.contains(&artifact.usage))
                .filter(|(position, artifact)| {
                    artifact.usage.name == usage.name && !self.paired.contains(*position)
                })
                .min_by_key(|(_, artifact)| {
                    count_differing_fields(&artifact.usage.config, &usage.config)
                })
        };
        let found = find_replaced(owner.clone()).or_else(|| {
            self.related_owners(owner)
                .into_iter()
                .find_map(find_replaced)
        });
        let Some((position, artifact)) = found else {
            return Handover::default();
        };
        self.paired.insert(position.clone());
        Handover::for_candidate(&artifact.handover)
    }

    /// Returns the plugin entries that `owner` lists in the candidate.
    fn listed_plugins(&self, owner: &Key) -> &[PluginUse] {
        match self.state.get(owner).map(|stored| &stored.spec) {
            Some(Spec::Route(route)) => &route.plugins,
            Some(Spec::Service(service)) => &service.plugins,
            _ => &[],
        }
    }

    /// Returns a route's service, or a service's routes.
    fn related_owners(&self, owner: &Key) -> Vec<Key> {
        let service_of = |spec: &Spec| match spec {
            Spec::Route(route) => {
                let name = route.service.as_deref()?;
                Some(Key::new(Kind::Service, &*route.namespace, name))
            }
            _ => None,
        };
        if owner.kind == Kind::Route {
            let route = self.state.get(owner);
            return Vec::from_iter(route.and_then(|route| service_of(&route.spec)));
        }
        let routes = self.state.of_kind(Kind::Route);
        routes
            .filter(|(_, route)| service_of(&route.spec).as_ref() == Some(owner))
            .map(|(key, _)| key.clone())
            .collect()
    }
}

/// The number of fields that differ between two configurations.
fn count_differing_fields(left: &Json, right: &Json) -> usize {
    let Some(left) = left.as_object() else {
        return 0;
    };
    let Some(right) = right.as_object() else {
        return 0;
    };
    let changed = left
        .keys()
        .filter(|name| left.get(*name) != right.get(*name));
    changed.count()
        + right
            .keys()
            .filter(|name| !left.contains_key(*name))
            .count()
}
