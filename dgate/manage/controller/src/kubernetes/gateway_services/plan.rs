//! Plans the Kubernetes Services that give each Gateway a dedicated address. This module performs
//! no I/O.
//!
//! `--gateway-ports` reserves a pool of *spare* DGate listeners. Each Gateway port is assigned one
//! of them, and the Gateway's Service records the assignment as its `targetPort`. These Services
//! are copies of the Helm release's Service.

use super::manifest;
use crate::kubernetes::objects::{ObjectKey, ObjectKind, Spec};
use crate::kubernetes::settings::{ListenerKind, Settings};
use crate::kubernetes::store::Store;
use crate::kubernetes::translate::{ServicePortRef, Translator};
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
    /// The number of planning rounds so far, used as a clock.
    round: u64,
    /// The last round in which each listener was in use.
    last_used: HashMap<u16, u64>,
    /// The previous round's assignments. The watch may not have delivered the resulting Services
    /// yet.
    assigned: BTreeMap<u16, ServicePortRef>,
    /// The first round in which each Service was missing `infrastructure` metadata.
    outdated_since: HashMap<ObjectKey, u64>,
}

impl Planner {
    /// Assigns listeners to all Gateway ports and returns the Services to create, update or delete.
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
        let mut owners = std::mem::take(&mut self.assigned);
        // Assignments recorded in Kubernetes supersede the ones in memory.
        owners.retain(|_, assigned| {
            !services
                .ports_by_listener
                .values()
                .any(|service_ports| service_ports == std::slice::from_ref(assigned))
        });
        for (listener, service_ports) in &services.ports_by_listener {
            owners.extend(
                service_ports
                    .first()
                    .map(|first| (*listener, first.clone())),
            );
            self.last_used.insert(*listener, self.round);
        }
        let previously_outdated = std::mem::take(&mut self.outdated_since);
        for desired in &services.desired {
            let mut listeners = BTreeMap::new();
            for (&port, &kind) in &desired.ports {
                let service_port = ServicePortRef {
                    service: desired.key.clone(),
                    port,
                };
                if let Some(listener) = self.choose_listener(settings, &owners, &service_port, kind)
                {
                    listeners.insert(port, listener);
                    owners.insert(listener, service_port.clone());
                    self.assigned.insert(listener, service_port);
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
            let is_managed = matches!(&object.spec, Spec::Service(service) if service.release.as_ref() == Some(&release_key.name));
            if is_managed && !services.retained.contains(key) && !is_being_deleted(store, key) {
                changes.insert(key.clone(), ServiceChange::Delete);
            }
        }
        changes
    }

    /// Returns the Services that still lack their Gateway's `infrastructure` metadata after the
    /// grace period. That metadata may request an internal load balancer, so these Services may be
    /// public by mistake.
    pub(crate) fn stalled(&self) -> BTreeSet<ObjectKey> {
        let stalled = self
            .outdated_since
            .iter()
            .filter(|(_, since)| self.round - **since >= GRACE_ROUNDS);
        stalled.map(|(service, _)| service.clone()).collect()
    }

    /// Chooses a listener for a port, preferring its current one. A new port gets the least
    /// recently used free listener, because a load balancer briefly outlives its Service.
    fn choose_listener(
        &self,
        settings: &Settings,
        owners: &BTreeMap<u16, ServicePortRef>,
        service_port: &ServicePortRef,
        kind: ListenerKind,
    ) -> Option<u16> {
        if let Some(current_listener) = settings
            .spare_listeners(kind)
            .find(|listener| owners.get(listener) == Some(service_port))
        {
            return Some(current_listener);
        }
        let free = settings
            .spare_listeners(kind)
            .filter(|listener| !owners.contains_key(listener));
        if let Some(oldest) = free.min_by_key(|listener| self.last_used.get(listener)) {
            return Some(oldest);
        }
        // Keep a listener of the wrong kind, because it may still serve some of the port's traffic.
        let (current_listener, _) = owners
            .iter()
            .find(|(listener, owner)| *owner == service_port && settings.is_spare(**listener))?;
        Some(*current_listener)
    }
}

fn is_being_deleted(store: &Store, service: &ObjectKey) -> bool {
    let exposure = store
        .received(service)
        .map(manifest::exposure)
        .unwrap_or_default();
    !exposure["metadata"]["deletionTimestamp"].is_null()
}
