//! Computes the desired status of a Kubernetes object. This module performs no I/O.
//!
//! Entries and conditions written by other controllers are preserved in order. A condition's timestamp changes
//! only with its value, so an unchanged object needs no write.

mod gateway;

use super::client::format_time;
use super::features::supported_features;
use super::objects::gateway::Reference;
use super::objects::{GATEWAY_GROUP, ObjectKey, ObjectKind};
use super::settings::CONTROLLER_NAME;
use super::store::Store;
use super::translate::verdict::{ConditionError, FilterStatus, ObjectStatus, RouteStatus};
use super::translate::{Relation, Translator, WaitingChange};
use super::warnings::{bypass, failed_revocation};
use crate::apply::Applier;
use k8s_openapi::jiff::Timestamp;
use serde::Deserialize;
use serde_json::{Map, Value, json};
use std::net::IpAddr;

/// The API server rejects longer ancestor lists.
const MAX_ANCESTORS: usize = 16;
const MAX_MESSAGE: usize = 1000;

/// True while an object's changes wait for a watch that is behind.
const PAUSED: &str = "dgate.io/Paused";

/// True while a public route reaches what a protected route serves. Both have the condition.
const BYPASS: &str = "dgate.io/AuthenticationBypass";

/// Converts one object's translation result into Kubernetes status JSON.
pub(super) struct StatusWriter<'w> {
    pub(super) translator: &'w Translator,
    pub(super) applier: &'w Applier,
    pub(super) key: &'w ObjectKey,
    pub(super) generation: i64,
    /// The published addresses of the gateway.
    pub(super) addresses: &'w [String],
    /// Why the gateway rejected one of the object's resources.
    pub(super) apply_error: Option<&'w str>,
    /// The addresses that this controller last published on the Ingress. No other addresses are
    /// ever removed.
    pub(super) published: &'w [String],
    pub(super) now: Timestamp,
}

impl StatusWriter<'_> {
    /// Whether the `current` status has to stay, because the gateway still serves the last good
    /// state, or has not validated the Filter yet. Neither hides a failed revocation.
    pub(super) fn is_held(&self, store: &Store, awaits_verdict: bool, current: &Value) -> bool {
        if failed_revocation(self.applier, self.key).is_some() {
            return false;
        }
        // A rejection may describe a revocation that has succeeded since.
        let is_rejected_filter = self.key.kind == ObjectKind::Filter
            && find_condition(current, "Accepted")
                .is_some_and(|accepted| accepted["status"] == "False");
        let translation = self.translator.translation(self.key);
        let has_unavailable_input = translation.is_some_and(|own| own.has_unavailable_input(store));
        awaits_verdict || (has_unavailable_input && !is_rejected_filter)
    }

    /// The fields of the status that have to change.
    pub(super) fn changes(&self, current: &Value) -> Map<String, Value> {
        let Some(translation) = self.translator.translation(self.key) else {
            return Map::new();
        };
        let waiting_change = self.translator.waiting_change(self.key);
        let pause = waiting_change.and_then(WaitingChange::pause_message);
        let desired = match &translation.status {
            // The status must not describe a version that is not served yet.
            _ if waiting_change.is_some() && pause.is_none() => Value::Null,
            ObjectStatus::Gateway(_) if pause.is_some() => {
                json!({"conditions": self.paused_conditions(pause.as_deref(), current)})
            }
            ObjectStatus::Ingress if !self.addresses.is_empty() => {
                json!({"loadBalancer": load_balancer(self.addresses)})
            }
            ObjectStatus::Unmanaged | ObjectStatus::Ingress
                if current["loadBalancer"] == load_balancer(self.published) =>
            {
                json!({"loadBalancer": {"ingress": null}})
            }
            ObjectStatus::Unmanaged | ObjectStatus::Ingress => Value::Null,
            ObjectStatus::Class(rejection) => {
                json!({
                    "conditions": merge_conditions(current, vec![self.condition("Accepted", rejection, current)], &[]),
                    "supportedFeatures": supported_features(self.translator.settings()),
                })
            }
            ObjectStatus::Gateway(status) if self.key.kind == ObjectKind::ListenerSet => {
                self.listener_set(status, current)
            }
            ObjectStatus::Gateway(status) => self.gateway(status, current),
            ObjectStatus::Route(status) => {
                json!({"parents": self.parents(status, pause.as_deref(), current)})
            }
            ObjectStatus::Policy(status) => {
                let conditions = |previous: &Value| {
                    let own = vec![
                        self.condition("Accepted", &status.rejection, previous),
                        self.condition("ResolvedRefs", &status.reference_error, previous),
                    ];
                    merge_conditions(previous, own, &[])
                };
                json!({"ancestors": self.ancestors(conditions, current)})
            }
            ObjectStatus::Filter(status) => self.filter(status, pause.as_deref(), current),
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

    /// Builds a condition that is true unless there is an error. `parent` is the status entry
    /// containing the previous `conditions`.
    fn condition(&self, kind: &str, error: &Option<ConditionError>, parent: &Value) -> Value {
        match error {
            Some(error) => self.explicit_condition(kind, false, error, parent),
            None => self.explicit_condition(kind, true, &ConditionError::new("", ""), parent),
        }
    }

    fn explicit_condition(
        &self,
        kind: &str,
        is_true: bool,
        cause: &ConditionError,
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
            "message": truncate_message(&cause.message),
            "observedGeneration": self.generation,
            "lastTransitionTime": transition_time.map_or_else(|| format_time(self.now), str::to_owned),
        })
    }

    /// Adds [`PAUSED`] to the previous conditions, which still describe what is served.
    fn paused_conditions(&self, message: Option<&str>, previous: &Value) -> Vec<Value> {
        let message = message.unwrap_or_default();
        let cause = ConditionError::new("WatchBehind", message);
        let mut own = vec![self.explicit_condition(PAUSED, true, &cause, previous)];
        if find_condition(previous, "Accepted").is_none() {
            let cause = ConditionError::new(ConditionError::PENDING, message);
            let mut accepted = self.explicit_condition("Accepted", false, &cause, previous);
            accepted["status"] = json!("Unknown");
            own.insert(0, accepted);
        }
        merge_conditions(previous, own, &[])
    }

    /// Builds a route's `status.parents`, with one entry per Gateway or ListenerSet.
    fn parents(&self, status: &RouteStatus, pause: Option<&str>, current: &Value) -> Vec<Value> {
        let mut reference_error = status.reference_error.clone();
        let mut unsupported_feature = status.unsupported_feature.clone();
        match self.apply_error {
            Some(cause) if status.has_filter => {
                reference_error = reference_error.or(Some(ConditionError::new(
                    ConditionError::INVALID_FILTER,
                    cause,
                )))
            }
            Some(cause) => {
                unsupported_feature =
                    unsupported_feature.or(Some(ConditionError::unsupported(cause)))
            }
            None => {}
        }
        let bypass = bypass(self.translator, self.applier, self.key);
        let mut entries = ParentStatuses::new(&current["parents"], "parentRef");
        for parent in &status.parents {
            let previous = entries.previous(&parent.reference);
            if pause.is_some() {
                entries.add(&parent.reference, self.paused_conditions(pause, previous));
                continue;
            }
            // An unsupported feature causes a rejection only if no rule of the route is usable.
            let unusable = unsupported_feature
                .clone()
                .filter(|_| !status.has_supported_rule);
            let rejection = parent.rejection.clone().or(unusable);
            let mut conditions = vec![
                self.condition("Accepted", &rejection, previous),
                self.condition("ResolvedRefs", &reference_error, previous),
            ];
            if let (None, Some(error)) = (&rejection, &unsupported_feature) {
                conditions.push(self.explicit_condition("PartiallyInvalid", true, error, previous));
            }
            if let (None, Some(message)) = (&rejection, bypass) {
                let cause = ConditionError::new("PublicRoute", message);
                conditions.push(self.explicit_condition(BYPASS, true, &cause, previous));
            }
            let conditions =
                merge_conditions(previous, conditions, &["PartiallyInvalid", PAUSED, BYPASS]);
            entries.add(&parent.reference, conditions);
        }
        let others: Vec<_> = status.other_parents.iter().map(reference_json).collect();
        entries.merge(|reference| others.contains(&reference_json(reference)))
    }

    /// Builds a Filter's status. Unlike other policies, a Filter also has `conditions` of its own,
    /// because it has no ancestor while it is unused, or if a route refers to it.
    fn filter(&self, status: &FilterStatus, pause: Option<&str>, current: &Value) -> Value {
        let invalid = |cause: &str| ConditionError::new(ConditionError::INVALID, cause);
        let rejection = match (&status.rejection, failed_revocation(self.applier, self.key)) {
            // The revocation comes first, because a long message is truncated.
            (Some(error), Some(failure)) => Some(invalid(&format!("{failure}; {}", error.message))),
            (rejection, _) => rejection.clone().or_else(|| self.apply_error.map(invalid)),
        };
        let omissions = [
            status.omissions.as_slice(),
            self.translator.conflicts(self.key),
        ]
        .concat();
        // GEP-713 defines these conditions, and omits `Programmed` for a rejected policy.
        let policy_conditions = |previous: &Value| {
            let mut own = vec![self.condition("Accepted", &rejection, previous)];
            if rejection.is_none() {
                let cause = match pause {
                    Some(message) => ConditionError::new("Reconciling", message),
                    None if omissions.is_empty() => ConditionError::new("Programmed", ""),
                    None => ConditionError::new("PartiallyProgrammed", omissions.join("; ")),
                };
                own.push(self.explicit_condition("Programmed", pause.is_none(), &cause, previous));
            }
            own
        };
        let ancestors = self.ancestors(
            |previous| merge_conditions(previous, policy_conditions(previous), &["Programmed"]),
            current,
        );
        let has_verdict = find_condition(current, "Accepted")
            .is_some_and(|accepted| accepted["observedGeneration"] == self.generation);
        if status.may_be_served_elsewhere && has_verdict {
            return json!({"ancestors": ancestors});
        }
        let mut own = policy_conditions(current);
        // kstatus, which Flux uses, reads `observedGeneration`, `Stalled` and `Reconciling`.
        if let Some(error) = &rejection {
            // The target may be created a moment after its Filter.
            let may_resolve =
                status.may_be_served_elsewhere || error.reason == ConditionError::TARGET_NOT_FOUND;
            let kind = if may_resolve {
                "Reconciling"
            } else {
                "Stalled"
            };
            own.push(self.explicit_condition(kind, true, error, current));
        } else if let Some(message) = pause {
            let cause = ConditionError::new("WatchBehind", message);
            own.push(self.explicit_condition("Reconciling", true, &cause, current));
        }
        json!({
            "ancestors": ancestors,
            "conditions": merge_conditions(current, own, &["Programmed", "Reconciling", "Stalled"]),
            "observedGeneration": self.generation,
        })
    }

    /// Builds a policy's `status.ancestors`, with one entry per Gateway that uses it.
    fn ancestors(&self, conditions: impl Fn(&Value) -> Vec<Value>, current: &Value) -> Vec<Value> {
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
            entries.add(&reference, conditions(previous));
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
            .is_some_and(|translation| matches!(translation.status, ObjectStatus::Unmanaged));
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

fn find_condition<'v>(parent: &'v Value, kind: &str) -> Option<&'v Value> {
    items(&parent["conditions"]).find(|condition| condition["type"] == kind)
}

/// Updates the `conditions` of `parent` with this controller's `own`. Of the others, only the types
/// in `optional` are removed, which this controller sets in some situations.
fn merge_conditions(parent: &Value, mut own: Vec<Value>, optional: &[&str]) -> Vec<Value> {
    let mut merged = Vec::new();
    for previous in items(&parent["conditions"]) {
        let kind = &previous["type"];
        match own.iter().position(|condition| condition["type"] == *kind) {
            Some(index) => merged.push(own.remove(index)),
            None if optional.iter().any(|optional| kind == optional) => {}
            None => merged.push(previous.clone()),
        }
    }
    merged.extend(own);
    merged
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

pub(super) fn truncate_message(message: &str) -> &str {
    &message[..message.floor_char_boundary(MAX_MESSAGE)]
}
