//! Pairs a plugin that a rollout changes with its live instance, so that the two can share state
//! such as rate limit counters.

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
        let replaced = |owner: Key| {
            let listed = self.plugins_of(&owner);
            (0..)
                .map_while(move |at| live.plugins.get_key_value(&(Some(owner.clone()), at)))
                .filter(move |(_, artifact)| !listed.contains(&artifact.usage))
                .filter(|(slot, artifact)| {
                    artifact.usage.name == usage.name && !self.paired.contains(*slot)
                })
                .min_by_key(|(_, artifact)| differences(&artifact.usage.config, &usage.config))
        };
        let found = replaced(owner.clone())
            .or_else(|| self.related_owners(owner).into_iter().find_map(replaced));
        let Some((slot, artifact)) = found else {
            return Handover::default();
        };
        self.paired.insert(slot.clone());
        Handover::for_candidate(&artifact.handover)
    }

    fn plugins_of(&self, owner: &Key) -> &[PluginUse] {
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
fn differences(one: &Json, other: &Json) -> usize {
    let Some(one) = one.as_object() else {
        return 0;
    };
    let Some(other) = other.as_object() else {
        return 0;
    };
    let changed = one.keys().filter(|name| one.get(*name) != other.get(*name));
    changed.count() + other.keys().filter(|name| !one.contains_key(*name)).count()
}
