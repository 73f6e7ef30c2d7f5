//! Lets a plugin that a rollout reconfigures share state, such as rate limit counters, with its
//! live instance. An entry whose `when` or `unless` is edited gets its previous state in the same way.
//!
//! During a rollout, the live configuration and the new one (the *candidate*) both serve traffic.
//! Plugin entries have no IDs, so this module matches each new instance to the live instance that
//! it most likely replaces. A `Handover` gives the new instance access to that instance's state. An
//! *owner* is the route or service that lists a plugin.

use super::Compilation;
use super::plugins::PluginArtifact;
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
    /// and its service.
    pub(super) fn handover(&mut self, owner: Option<&Key>, usage: &PluginUse) -> Handover {
        let Some(live) = self.live else {
            return self.handover_for_new_condition(owner, usage);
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

    /// Continues the state of a replaced entry that differs from `usage` only in its condition or
    /// its position. The instance itself cannot be reused, because routes recognize a changed entry by its instance.
    fn handover_for_new_condition(&mut self, owner: Option<&Key>, usage: &PluginUse) -> Handover {
        let Some(old) = self.old else {
            return Handover::default();
        };
        let listed: &[PluginUse] = match owner {
            Some(owner) => self.listed_plugins(owner),
            None => &self.compiler.globals.plugins,
        };
        let found = old.plugins.all_of(owner).find(|(position, artifact)| {
            artifact.usage.name == usage.name
                && artifact.usage.config == usage.config
                && !self.paired.contains(*position)
                && !listed.iter().any(|entry| may_declare(entry, artifact))
        });
        let Some((position, artifact)) = found else {
            return Handover::default();
        };
        self.paired.insert(position.clone());
        Handover::for_candidate(&artifact.handover)
    }

    /// Returns the plugin entries that `owner` lists in the new version.
    fn listed_plugins(&self, owner: &Key) -> &[PluginUse] {
        match self.state.get(owner) {
            Some(stored) => stored.spec.plugins(),
            None => &[],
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

/// Whether `artifact` may have been created from `entry`, whose secrets are not resolved.
fn may_declare(entry: &PluginUse, artifact: &PluginArtifact) -> bool {
    let usage = &artifact.usage;
    entry.name == usage.name
        && entry.when == usage.when
        && entry.unless == usage.unless
        && entry.position == usage.position
        && (entry.config == usage.config || !artifact.secret_fields.is_empty())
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
