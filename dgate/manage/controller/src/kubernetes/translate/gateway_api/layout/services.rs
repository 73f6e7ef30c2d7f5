//! Reads listener assignments from the Services of Gateways with a dedicated address.
//!
//! Each port of such a Service targets one of the *spare* DGate listeners reserved by
//! `--gateway-ports`. The *release* Service is the one installed by Helm, and a `family` is a
//! Gateway followed by its ListenerSets.
//!
//! The Services' `targetPort` fields are the single source of truth, so all pods serve a Gateway on
//! the same listeners.

use super::address::{NOT_USABLE, is_same_address, is_shared_address};
use super::parent::{Parent, listener_kinds};
use crate::kubernetes::objects::gateway::{Infrastructure, Listener};
use crate::kubernetes::objects::{Object, ObjectKey, ObjectKind, Spec};
use crate::kubernetes::settings::{ListenerKind, Settings};
use crate::kubernetes::translate::verdict::ConditionError;
use crate::kubernetes::translate::view::StoreView;
use crate::resource::unique_name;
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};

/// The length of the readable part of a Service name, leaving room for a digest within the
/// 63-character limit.
const READABLE_LENGTH: usize = 46;

/// A Service port that targets a DGate listener.
#[derive(Clone, PartialEq)]
pub(crate) struct ServicePortRef {
    pub(crate) service: ObjectKey,
    pub(crate) port: u16,
}

pub(crate) struct DesiredService {
    pub(crate) key: ObjectKey,
    pub(crate) gateway: ObjectKey,
    pub(crate) address: Option<String>,
    pub(crate) infrastructure: Infrastructure,
    pub(crate) ports: BTreeMap<u16, ListenerKind>,
}

#[derive(Default)]
pub(crate) struct GatewayServices {
    /// The desired Services, ordered from the oldest Gateway to the newest.
    pub(crate) desired: Vec<DesiredService>,
    /// The Services that must not be deleted. An invalid Gateway keeps its Service and therefore
    /// its address.
    pub(crate) retained: BTreeSet<ObjectKey>,
    /// The Service ports that target each listener. If there are several, the first one keeps the
    /// listener.
    pub(crate) ports_by_listener: BTreeMap<u16, Vec<ServicePortRef>>,
}

/// Returns the key of a Gateway's Service. The name depends on the UID, so a new internal Gateway
/// cannot inherit a deleted Gateway's public Service.
pub(super) fn service_key(
    settings: &Settings,
    gateway: &ObjectKey,
    object: &Object,
) -> Option<ObjectKey> {
    let release = settings.release_service.as_ref()?;
    let readable = format!("{}-{}", gateway.namespace, gateway.name);
    let readable = &readable[..readable.floor_char_boundary(READABLE_LENGTH)];
    let name = unique_name(["gw", readable], &json!([release.name, object.uid]));
    Some(ObjectKey::new(
        ObjectKind::Service,
        &release.namespace,
        &name.replace('.', "-"),
    ))
}

/// The kind of listener that each port of a Gateway and its ListenerSets needs.
pub(super) fn desired_ports(family: &[Parent]) -> BTreeMap<u16, ListenerKind> {
    let mut ports = BTreeMap::new();
    for listener in family.iter().flat_map(|parent| &parent.listeners) {
        if listener.exclusion.is_none()
            && let Ok([kind, ..]) = listener_kinds(&listener.spec)
            && ports.get(&listener.spec.port) != Some(&ListenerKind::Https)
        {
            ports.insert(listener.spec.port, *kind);
        }
    }
    ports
}

impl GatewayServices {
    pub(super) fn read(view: &StoreView<'_>) -> Self {
        let mut services = Self::default();
        let settings = view.settings;
        let Some(release) = settings
            .release_service
            .as_ref()
            .filter(|_| settings.spare_ports.is_some())
        else {
            return services;
        };
        let mut all = view.all(ObjectKind::Service, &release.namespace);
        all.sort_by_key(|(key, object)| (*key != release, object.created));
        for (key, object) in all {
            let Spec::Service(service) = &object.spec else {
                continue;
            };
            if key != release && service.release.as_ref() != Some(&release.name) {
                continue;
            }
            for port in &service.ports {
                if let Some(listener) = port.target_number() {
                    let listener_use = ServicePortRef {
                        service: key.clone(),
                        port: port.port,
                    };
                    services
                        .ports_by_listener
                        .entry(listener)
                        .or_default()
                        .push(listener_use);
                }
            }
        }
        services
    }

    /// Assigns the Service's current listeners and addresses to a Gateway and its ListenerSets.
    pub(super) fn assign_listeners(
        &mut self,
        view: &StoreView<'_>,
        desired: DesiredService,
        family: &mut [Parent],
    ) {
        let addresses = desired.usable_addresses(view);
        for parent in family
            .iter_mut()
            .filter(|parent| parent.rejection.is_none())
        {
            for listener in parent
                .listeners
                .iter_mut()
                .filter(|listener| listener.exclusion.is_none())
            {
                let port = self.listener_for(view, &desired, &listener.spec);
                listener.port = port.and_then(|port| addresses.clone().map(|_| port));
                if let Err(error) = &listener.port {
                    parent
                        .programming_error
                        .get_or_insert_with(|| error.clone());
                }
            }
            parent.dedicated_addresses = Some(addresses.clone().unwrap_or_default());
        }
        self.desired.push(desired);
    }

    /// Returns the DGate port that the Service assigns to a Gateway listener, or the reason that
    /// there is none.
    fn listener_for(
        &self,
        view: &StoreView<'_>,
        desired: &DesiredService,
        listener: &Listener,
    ) -> Result<u16, ConditionError> {
        let settings = view.settings;
        let kinds = listener_kinds(listener)?;
        let port = listener.port;
        let exclusive_use = [ServicePortRef {
            service: desired.key.clone(),
            port,
        }];
        // Require exclusive use, because a listener targeted by two Services would be reachable on
        // both addresses.
        if let Some((&found, _)) = self
            .ports_by_listener
            .iter()
            .find(|(_, ports)| **ports == exclusive_use)
            && settings.is_spare(found)
            && settings.has_listener(found, kinds)
        {
            return Ok(found);
        }
        if let Some(release) = &settings.release_service
            && view.get(release).is_none()
        {
            return Err(ConditionError::new(
                "Invalid",
                format!("{release} does not exist: correct `--publish-service`"),
            ));
        }
        let kind = desired.ports.get(&port).copied().unwrap_or(kinds[0]);
        if settings
            .spare_listeners(kind)
            .all(|spare| self.ports_by_listener.contains_key(&spare))
        {
            let message = format!(
                "no spare listener is left for port {port}: add one to `{}`, within `--gateway-ports`",
                kind.setting()
            );
            return Err(ConditionError::new("NoResources", message));
        }
        Err(ConditionError::new(
            ConditionError::PENDING,
            format!("{} does not have port {port} yet", desired.key),
        ))
    }
}

impl DesiredService {
    /// Returns the Service's addresses if they are safe to serve on. Some load balancers ignore
    /// `loadBalancerIP` and may assign a public address instead.
    fn usable_addresses(&self, view: &StoreView<'_>) -> Result<Vec<String>, ConditionError> {
        let service = &self.key;
        if view.is_stalled(service) {
            let message = format!(
                "{service} is missing the `infrastructure` metadata and may be public: see the controller log"
            );
            return Err(ConditionError::new("Invalid", message));
        }
        let addresses = match view.spec(service) {
            Some(Spec::Service(current)) => current.addresses.clone(),
            _ => Vec::new(),
        };
        if let Some(shared) = addresses
            .iter()
            .find(|address| is_shared_address(view, address))
        {
            let message = format!(
                "{service} was assigned the shared address {shared}: check its annotations"
            );
            return Err(ConditionError::new(NOT_USABLE, message));
        }
        let Some(requested) = &self.address else {
            return Ok(addresses);
        };
        if addresses
            .iter()
            .any(|address| is_same_address(address, requested))
        {
            return Ok(addresses);
        }
        let reason = if addresses.is_empty() {
            ConditionError::NO_ADDRESS
        } else {
            NOT_USABLE
        };
        Err(ConditionError::new(
            reason,
            format!(
                "the load balancer has not assigned {requested} to {service}: see the Service's events"
            ),
        ))
    }
}
