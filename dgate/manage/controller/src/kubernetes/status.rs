//! Computes the desired status of a Kubernetes object. This module performs no I/O.
//!
//! Entries written by other controllers are preserved in order. A condition's timestamp changes
//! only with its value, so an unchanged object needs no write.

use super::features::supported_features;
use super::objects::gateway::Reference;
use super::objects::{GATEWAY_GROUP, ObjectKey, ObjectKind};
use super::settings::CONTROLLER_NAME;
use super::translate::verdict::{
    Condition, Fault, GatewayVerdict, ListenerVerdict, PolicyVerdict, RouteVerdict, Verdict,
};
use super::translate::{Relation, Translator};
use serde::Deserialize;
use serde_json::{Map, Value, json};
use std::net::IpAddr;

/// The API server rejects longer ancestor lists.
const MAX_ANCESTORS: usize = 16;
const MAX_MESSAGE: usize = 1000;

pub(super) struct StatusWriter<'w> {
    pub(super) translator: &'w Translator,
    pub(super) key: &'w ObjectKey,
    pub(super) generation: i64,
    /// The published addresses of the gateway.
    pub(super) addresses: &'w [String],
    /// Why the gateway rejected one of the object's resources.
    pub(super) rejection: Option<&'w str>,
    /// The addresses that this controller last published on the Ingress. No other addresses are
    /// ever removed.
    pub(super) published: &'w [String],
    pub(super) now: &'w str,
}

impl StatusWriter<'_> {
    /// The fields of the status that have to change.
    pub(super) fn changes(&self, current: &Value) -> Map<String, Value> {
        let Some(translation) = self.translator.translation(self.key) else {
            return Map::new();
        };
        let desired = match &translation.verdict {
            Verdict::Ingress if !self.addresses.is_empty() => {
                json!({"loadBalancer": load_balancer(self.addresses)})
            }
            Verdict::Unmanaged | Verdict::Ingress
                if current["loadBalancer"] == load_balancer(self.published) =>
            {
                json!({"loadBalancer": {"ingress": null}})
            }
            Verdict::Unmanaged | Verdict::Ingress => Value::Null,
            Verdict::Class(accepted) => {
                json!({
                    "conditions": [self.condition("Accepted", accepted, current)],
                    "supportedFeatures": supported_features(self.translator.settings()),
                })
            }
            Verdict::Gateway(verdict) if self.key.kind == ObjectKind::ListenerSet => {
                self.listener_set(verdict, current)
            }
            Verdict::Gateway(verdict) => self.gateway(verdict, current),
            Verdict::Route(verdict) => json!({"parents": self.parents(verdict, current)}),
            Verdict::Policy(verdict) => json!({"ancestors": self.ancestors(verdict, current)}),
        };
        let Value::Object(mut fields) = desired else {
            return Map::new();
        };
        let is_same = |desired: &Value, current: &Value| {
            desired == current || (*desired == json!([]) && current.is_null())
        };
        fields.retain(|name, desired| !is_same(desired, &current[name]));
        fields
    }

    /// Builds a condition that is true unless there is a fault. `parent` is the status entry
    /// containing the previous `conditions`.
    fn condition(&self, kind: &str, condition: &Condition, parent: &Value) -> Value {
        match condition {
            Some(fault) => self.explicit_condition(kind, false, fault, parent),
            None => self.explicit_condition(kind, true, &Fault::new("", ""), parent),
        }
    }

    fn explicit_condition(
        &self,
        kind: &str,
        is_true: bool,
        cause: &Fault,
        parent: &Value,
    ) -> Value {
        let status = if is_true { "True" } else { "False" };
        let previous = items(&parent["conditions"])
            .find(|previous| previous["type"] == kind && previous["status"] == status);
        let transition_time = previous.and_then(|previous| previous["lastTransitionTime"].as_str());
        json!({
            "type": kind,
            "status": status,
            "reason": if cause.reason.is_empty() { kind } else { cause.reason },
            "message": shortened(&cause.message),
            "observedGeneration": self.generation,
            "lastTransitionTime": transition_time.unwrap_or(self.now),
        })
    }

    fn gateway_addresses<'v>(&'v self, verdict: &'v GatewayVerdict) -> &'v [String] {
        verdict
            .dedicated_addresses
            .as_deref()
            .unwrap_or(self.addresses)
    }

    /// `Accepted` and `Programmed` of a Gateway or a ListenerSet.
    fn main_conditions(&self, verdict: &GatewayVerdict, current: &Value) -> Vec<Value> {
        let accepted = match (&verdict.accepted, &verdict.invalid_listeners) {
            (None, Some(fault)) => self.explicit_condition("Accepted", true, fault, current),
            (accepted, _) => self.condition("Accepted", accepted, current),
        };
        let mut programmed = verdict.programmed.clone();
        if let Some(failure) = self.translator.service_failure(self.key) {
            programmed = Some(Fault::new("Invalid", failure));
        }
        if programmed.is_none() && self.gateway_addresses(verdict).is_empty() {
            let message = "no address has been assigned yet: check the Service's load balancer and the controller's `--publish-service`";
            programmed = Some(Fault::new(Fault::NO_ADDRESS, message));
        }
        vec![accepted, self.condition("Programmed", &programmed, current)]
    }

    fn gateway(&self, verdict: &GatewayVerdict, current: &Value) -> Value {
        let mut conditions = self.main_conditions(verdict, current);
        conditions.push(self.condition("ResolvedRefs", &verdict.resolved, current));
        if verdict.allows_invalid_clients {
            let cause = Fault::new(
                "ConfigurationChanged",
                "`AllowInsecureFallback` admits clients without a valid certificate",
            );
            conditions.push(self.explicit_condition(
                "InsecureFrontendValidationMode",
                true,
                &cause,
                current,
            ));
        }
        let addresses = self.gateway_addresses(verdict).iter().map(|value| json!({"type": if is_ip(value) { "IPAddress" } else { "Hostname" }, "value": value}));
        let extended = Relation::Extends {
            gateway: self.key.clone(),
        };
        json!({
            "addresses": addresses.collect::<Value>(),
            "attachedListenerSets": self.translator.relations().get(&extended),
            "conditions": conditions,
            "listeners": self.listeners(verdict, current),
        })
    }

    fn listener_set(&self, verdict: &GatewayVerdict, current: &Value) -> Value {
        json!({"conditions": self.main_conditions(verdict, current), "listeners": self.listeners(verdict, current)})
    }

    fn listeners(&self, verdict: &GatewayVerdict, current: &Value) -> Value {
        verdict
            .listeners
            .iter()
            .map(|listener| self.listener(listener, current))
            .collect()
    }

    fn listener(&self, listener: &ListenerVerdict, gateway: &Value) -> Value {
        let previous =
            items(&gateway["listeners"]).find(|previous| previous["name"] == *listener.name);
        let previous = previous.unwrap_or(&Value::Null);
        let attached = Relation::Attached {
            parent: self.key.clone(),
            listener: listener.name.clone(),
        };
        let mut conditions = vec![
            self.condition("Accepted", &listener.accepted, previous),
            self.condition("Programmed", &listener.programmed, previous),
            self.condition("ResolvedRefs", &listener.resolved, previous),
        ];
        if let Some(conflict) = listener
            .accepted
            .as_ref()
            .filter(|fault| fault.is_conflict())
        {
            conditions.push(self.explicit_condition("Conflicted", true, conflict, previous));
        }
        if listener.overlaps {
            let cause = Fault::new(
                "OverlappingHostnames",
                "another listener on this port has overlapping hosts: a client that uses one connection for both gets 421",
            );
            conditions.push(self.explicit_condition(
                "OverlappingTLSConfig",
                true,
                &cause,
                previous,
            ));
        }
        let kinds = listener
            .kinds
            .iter()
            .map(|kind| json!({"group": GATEWAY_GROUP, "kind": kind.name()}));
        json!({
            "name": listener.name,
            "attachedRoutes": self.translator.relations().get(&attached).unwrap_or(&0),
            "supportedKinds": kinds.collect::<Value>(),
            "conditions": conditions,
        })
    }

    fn parents(&self, verdict: &RouteVerdict, current: &Value) -> Vec<Value> {
        let mut resolved = verdict.resolved.clone();
        let mut supported = verdict.supported.clone();
        match self.rejection {
            Some(cause) if verdict.has_filter => {
                resolved = resolved.or(Some(Fault::new(Fault::INVALID_FILTER, cause)))
            }
            Some(cause) => supported = supported.or(Some(Fault::unsupported(cause))),
            None => {}
        }
        let mut entries = ParentStatuses::new(&current["parents"], "parentRef");
        for parent in &verdict.parents {
            let previous = entries.previous(&parent.reference);
            let unusable = supported.clone().filter(|_| !verdict.has_supported_rule);
            let accepted = parent.accepted.clone().or(unusable);
            let mut conditions = vec![
                self.condition("Accepted", &accepted, previous),
                self.condition("ResolvedRefs", &resolved, previous),
            ];
            if let (None, Some(fault)) = (&accepted, &supported) {
                conditions.push(self.explicit_condition("PartiallyInvalid", true, fault, previous));
            }
            entries.add(&parent.reference, conditions);
        }
        let others: Vec<_> = verdict.other_parents.iter().map(reference_json).collect();
        entries.merge(|reference| others.contains(&reference_json(reference)))
    }

    fn ancestors(&self, verdict: &PolicyVerdict, current: &Value) -> Vec<Value> {
        let mut entries = ParentStatuses::new(&current["ancestors"], "ancestorRef");
        for relation in self.translator.relations().keys() {
            let Relation::Uses { policy, gateway } = relation else {
                continue;
            };
            if policy != self.key {
                continue;
            }
            let reference = Reference {
                namespace: Some(gateway.namespace.clone()),
                name: gateway.name.clone(),
                ..Reference::default()
            };
            let previous = entries.previous(&reference);
            let accepted = self.condition("Accepted", &verdict.accepted, previous);
            let resolved = self.condition("ResolvedRefs", &verdict.resolved, previous);
            entries.add(&reference, vec![accepted, resolved]);
        }
        let mut ancestors = entries.merge(|reference| self.may_be_served_elsewhere(reference));
        ancestors.truncate(MAX_ANCESTORS);
        ancestors
    }

    fn may_be_served_elsewhere(&self, gateway: &Reference) -> bool {
        let key = ObjectKey::new(
            ObjectKind::Gateway,
            gateway.namespace_or(&self.key.namespace),
            &gateway.name,
        );
        let is_foreign = self
            .translator
            .translation(&key)
            .is_some_and(|translation| matches!(translation.verdict, Verdict::Unmanaged));
        is_foreign || !self.translator.settings().watches(&key.namespace)
    }
}

/// Updates a `parents` or `ancestors` status list, which contains one entry per controller and
/// Gateway.
struct ParentStatuses<'e> {
    current: &'e Value,
    /// The field of an entry that names its Gateway.
    field: &'static str,
    updated_entries: Vec<Value>,
}

impl<'e> ParentStatuses<'e> {
    fn new(current: &'e Value, field: &'static str) -> Self {
        let updated_entries = Vec::new();
        Self {
            current,
            field,
            updated_entries,
        }
    }

    /// Returns the entry's Gateway reference if this controller's name is on the entry.
    fn own_reference(&self, entry: &Value) -> Option<Reference> {
        if entry["controllerName"] != CONTROLLER_NAME {
            return None;
        }
        Reference::deserialize(&entry[self.field]).ok()
    }

    fn previous(&self, reference: &Reference) -> &'e Value {
        let desired = reference_json(reference);
        let is_same = |entry: &&Value| {
            self.own_reference(entry)
                .is_some_and(|entry_reference| reference_json(&entry_reference) == desired)
        };
        items(self.current).find(is_same).unwrap_or(&Value::Null)
    }

    fn add(&mut self, reference: &Reference, conditions: Vec<Value>) {
        let entry = json!({self.field: reference_json(reference), "controllerName": CONTROLLER_NAME, "conditions": conditions});
        self.updated_entries.push(entry);
    }

    /// Returns the updated list. An entry with this controller's name that was not added again is
    /// retained only if `should_retain` returns true.
    fn merge(mut self, should_retain: impl Fn(&Reference) -> bool) -> Vec<Value> {
        let mut merged = Vec::new();
        for entry in items(self.current) {
            let Some(reference) = self.own_reference(entry) else {
                merged.push(entry.clone());
                continue;
            };
            let desired = reference_json(&reference);
            match self
                .updated_entries
                .iter()
                .position(|updated| updated[self.field] == desired)
            {
                Some(index) => merged.push(self.updated_entries.remove(index)),
                None if should_retain(&reference) => merged.push(entry.clone()),
                None => {}
            }
        }
        merged.extend(self.updated_entries);
        merged
    }
}

fn load_balancer(addresses: &[String]) -> Value {
    let entry = |address: &String| {
        let field = if is_ip(address) { "ip" } else { "hostname" };
        json!({field: address})
    };
    json!({"ingress": addresses.iter().map(entry).collect::<Value>()})
}

/// A reference to a Gateway or a ListenerSet, with the defaults that the API server would add.
fn reference_json(reference: &Reference) -> Value {
    let mut fields = json!({
        "group": GATEWAY_GROUP,
        "kind": reference.kind.as_deref().unwrap_or("Gateway"),
        "namespace": reference.namespace,
        "name": reference.name,
        "sectionName": reference.section_name,
        "port": reference.port,
    });
    if let Some(fields) = fields.as_object_mut() {
        fields.retain(|_, value| !value.is_null());
    }
    fields
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

fn is_ip(address: &str) -> bool {
    address.parse::<IpAddr>().is_ok()
}

pub(super) fn shortened(message: &str) -> &str {
    &message[..message.floor_char_boundary(MAX_MESSAGE)]
}
