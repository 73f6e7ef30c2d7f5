//! Assigns spare listeners to Gateway ports and computes the required Service changes. This module
//! performs no I/O.

use super::manifest;
use crate::kubernetes::objects::{ObjectKey, ObjectKind, Spec};
use crate::kubernetes::settings::{ListenerKind, Settings};
use crate::kubernetes::store::Store;
use crate::kubernetes::translate::{ListenerUse, Translator};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet, HashMap};

/// How many planning rounds a Service may lack its Gateway's `infrastructure` metadata. This allows
/// enough time for a leader failover.
const GRACE_ROUNDS: u64 = 30;

pub(crate) enum ServiceChange {
    Apply(Value),
    Delete,
}

#[derive(Default)]
pub(crate) struct Planner {
    round: u64,
    /// The last round in which each listener was in use.
    last_used: HashMap<u16, u64>,
    /// The previous round's assignments. The watch may not have delivered the resulting Services
    /// yet.
    chosen: BTreeMap<u16, ListenerUse>,
    /// The first round in which each Service was missing `infrastructure` metadata.
    outdated_since: HashMap<ObjectKey, u64>,
}

impl Planner {
    pub(in crate::kubernetes) fn changes(
        &mut self,
        store: &Store,
        translator: &Translator,
    ) -> BTreeMap<ObjectKey, ServiceChange> {
        let mut changes = BTreeMap::new();
        let settings = translator.settings();
        let Some(release_key) = settings
            .release_service
            .as_ref()
            .filter(|_| settings.spare_ports.is_some())
        else {
            return changes;
        };
        let Some(release) = store.received(release_key) else {
            return changes;
        };
        let services = translator.gateway_services();
        self.round += 1;
        let mut owners = std::mem::take(&mut self.chosen);
        // Assignments recorded in Kubernetes supersede the ones in memory.
        owners.retain(|_, chosen| {
            !services
                .uses
                .values()
                .any(|uses| uses == std::slice::from_ref(chosen))
        });
        for (listener, uses) in &services.uses {
            owners.extend(uses.first().map(|first| (*listener, first.clone())));
            self.last_used.insert(*listener, self.round);
        }
        let previously_outdated = std::mem::take(&mut self.outdated_since);
        for desired in &services.desired {
            let mut listeners = BTreeMap::new();
            for (&port, &kind) in &desired.ports {
                let user = ListenerUse {
                    service: desired.key.clone(),
                    port,
                };
                if let Some(listener) = self.choose(settings, &owners, &user, kind) {
                    listeners.insert(port, listener);
                    owners.insert(listener, user.clone());
                    self.chosen.insert(listener, user);
                }
            }
            // Kubernetes rejects a Service without ports.
            if listeners.is_empty() {
                continue;
            }
            let manifest = manifest::build(desired, &listeners, &release_key.name, release);
            if !store
                .received(&desired.key)
                .is_some_and(|current| manifest::is_applied(&manifest, current))
            {
                if store
                    .received(&desired.key)
                    .is_some_and(|current| !manifest::has_infrastructure(desired, current))
                {
                    let since = previously_outdated.get(&desired.key).unwrap_or(&self.round);
                    self.outdated_since.insert(desired.key.clone(), *since);
                }
                changes.insert(desired.key.clone(), ServiceChange::Apply(manifest));
            }
        }
        for (key, object) in store.all(ObjectKind::Service, Some(&release_key.namespace)) {
            let is_own = matches!(&object.spec, Spec::Service(service) if service.release.as_ref() == Some(&release_key.name));
            if is_own && !services.retained.contains(key) && !is_being_deleted(store, key) {
                changes.insert(key.clone(), ServiceChange::Delete);
            }
        }
        changes
    }

    /// The Services that may still be public, although their Gateways have become internal.
    pub(crate) fn stalled(&self) -> BTreeSet<ObjectKey> {
        let stalled = self
            .outdated_since
            .iter()
            .filter(|(_, since)| self.round - **since >= GRACE_ROUNDS);
        stalled.map(|(service, _)| service.clone()).collect()
    }

    /// Chooses a listener for a port, preferring its current one. A new port gets the least
    /// recently used free listener, because a load balancer briefly outlives its Service.
    fn choose(
        &self,
        settings: &Settings,
        owners: &BTreeMap<u16, ListenerUse>,
        user: &ListenerUse,
        kind: ListenerKind,
    ) -> Option<u16> {
        if let Some(own) = settings
            .spare_listeners(kind)
            .find(|listener| owners.get(listener) == Some(user))
        {
            return Some(own);
        }
        let free = settings
            .spare_listeners(kind)
            .filter(|listener| !owners.contains_key(listener));
        if let Some(oldest) = free.min_by_key(|listener| self.last_used.get(listener)) {
            return Some(oldest);
        }
        // Keep a listener of the wrong kind, because it may still serve some of the port's traffic.
        let (own, _) = owners
            .iter()
            .find(|(listener, owner)| *owner == user && settings.is_spare(**listener))?;
        Some(*own)
    }
}

fn is_being_deleted(store: &Store, service: &ObjectKey) -> bool {
    let exposure = store
        .received(service)
        .map(manifest::exposure)
        .unwrap_or_default();
    !exposure["metadata"]["deletionTimestamp"].is_null()
}
