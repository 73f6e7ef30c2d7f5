//! Reports translation results through the log, object statuses and Kubernetes events.
//!
//! Writes run in background tasks, so a slow API server does not delay gateway updates.

use super::client::{
    FIELD_MANAGER, RequestError, api_resource, format_time, named_resource, request,
};
use super::objects::ObjectKey;
use super::state::State;
use super::status::{StatusWriter, truncate_message};
use super::translate::verdict::ObjectStatus;
use super::warnings;
use crate::resource::unique_name;
use k8s_openapi::jiff::Timestamp;
use kube::api::{ApiResource, DynamicObject, Patch, PatchParams};
use kube::{Api, Client};
use serde_json::{Value, json};
use std::collections::{BTreeSet, HashMap, HashSet};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::task::JoinSet;

const PARALLEL_WRITES: usize = 4;

/// How often events are renewed, because the API server deletes them after an hour.
const EVENT_RENEWAL: Duration = Duration::from_secs(30 * 60);

/// The maximum number of events per object.
const MAX_EVENTS: usize = 20;

const NO_LONGER_SERVED: &str = "this controller no longer serves the Ingress, because its class has changed or is gone: \
    to keep it, name its class in `--classes`";

struct Warnings {
    messages: BTreeSet<String>,
    /// The object's UID. A recreated object with the same name needs its own events.
    uid: String,
    /// When the messages were last written as events.
    sent_at: Option<Instant>,
}

/// The pending status patch and events for one object.
struct PendingWrite {
    key: ObjectKey,
    resource: ApiResource,
    status: Option<Value>,
    events: Vec<Value>,
}

pub(super) struct Reporter {
    client: Client,
    addresses: Arc<[String]>,
    warnings: HashMap<ObjectKey, Warnings>,
    /// The addresses that this controller has published in each Ingress's status.
    published: HashMap<ObjectKey, Arc<[String]>>,
    /// When the next certificate of each Gateway or ListenerSet expires, which changes its status.
    expiries: HashMap<ObjectKey, Timestamp>,
    /// The objects that may need a write.
    pending: BTreeSet<ObjectKey>,
    /// The objects to reconsider after the next tick.
    deferred: BTreeSet<ObjectKey>,
    /// The objects written since the last tick. One write per tick limits update loops with a
    /// competing controller.
    written: HashSet<ObjectKey>,
    writes: JoinSet<(ObjectKey, Result<(), RequestError>)>,
    is_failing: bool,
}

impl Reporter {
    pub(super) fn new(client: Client) -> Self {
        Self {
            client,
            addresses: Arc::default(),
            warnings: HashMap::new(),
            published: HashMap::new(),
            expiries: HashMap::new(),
            pending: BTreeSet::new(),
            deferred: BTreeSet::new(),
            written: HashSet::new(),
            writes: JoinSet::new(),
            is_failing: false,
        }
    }

    /// Queues the objects whose status may have changed, and logs new warnings.
    pub(super) fn queue_status_changes(&mut self, state: &mut State, addresses: &[String]) {
        if *self.addresses != *addresses {
            self.addresses = addresses.into();
            self.pending.extend(state.store.translated_keys().cloned());
        }
        for key in state.take_status_changes() {
            let Some(object) = state.store.get(&key) else {
                self.warnings.remove(&key);
                self.published.remove(&key);
                self.expiries.remove(&key);
                self.pending.remove(&key);
                continue;
            };
            let mut messages = warnings::for_object(&state.translator, &state.applier, &key);
            let status = state
                .translator
                .translation(&key)
                .map(|translation| &translation.status);
            if self.published.contains_key(&key) && matches!(status, Some(ObjectStatus::Unmanaged))
            {
                messages.insert(NO_LONGER_SERVED.to_owned());
            }
            self.update_warnings(&key, &object.uid, messages);
            self.pending.insert(key);
        }
    }

    fn update_warnings(&mut self, key: &ObjectKey, uid: &str, messages: BTreeSet<String>) {
        let earlier = self
            .warnings
            .remove(key)
            .filter(|earlier| earlier.uid == uid);
        let mut sent_at = earlier.as_ref().and_then(|earlier| earlier.sent_at);
        for message in &messages {
            if !earlier
                .as_ref()
                .is_some_and(|earlier| earlier.messages.contains(message))
            {
                warnings::log(key, message);
                sent_at = None;
            }
        }
        if !messages.is_empty() {
            let uid = uid.to_owned();
            self.warnings.insert(
                key.clone(),
                Warnings {
                    messages,
                    uid,
                    sent_at,
                },
            );
        }
    }

    pub(super) fn warning_count(&self) -> usize {
        self.warnings
            .values()
            .map(|warnings| warnings.messages.len())
            .sum()
    }

    pub(super) fn tick(&mut self) {
        self.written.clear();
        let now = Timestamp::now();
        let expired = self.expiries.extract_if(|_, time| *time < now);
        self.pending.extend(expired.map(|(key, _)| key));
        // After a failure, process the other pending objects before retrying.
        if !self.is_failing || self.pending.is_empty() {
            self.pending.append(&mut self.deferred);
        }
        for (key, warnings) in &mut self.warnings {
            if warnings
                .sent_at
                .take_if(|at| at.elapsed() >= EVENT_RENEWAL)
                .is_some()
            {
                self.pending.insert(key.clone());
            }
        }
    }

    /// Starts pending writes up to the concurrency limit. Only the Lease holder calls this.
    pub(super) fn start_writes(&mut self, state: &State) {
        while self.writes.len() < PARALLEL_WRITES {
            // After a failure, probe with one write per tick.
            if self.is_failing && !self.written.is_empty() {
                return;
            }
            let Some(key) = self.pending.pop_first() else {
                return;
            };
            if self.written.contains(&key) {
                self.deferred.insert(key);
            } else if let Some(write) = self.prepare(state, key) {
                self.written.insert(write.key.clone());
                self.writes.spawn(write.run(self.client.clone()));
            }
        }
    }

    fn prepare(&mut self, state: &State, key: ObjectKey) -> Option<PendingWrite> {
        let received = state.store.received(&key)?;
        let resource = api_resource(key.kind, state.versions.get(&key.kind)?);
        let now = Timestamp::now();
        self.schedule_expiry(state, &key, now);
        let writer = StatusWriter {
            translator: &state.translator,
            applier: &state.applier,
            key: &key,
            generation: received.object.generation,
            addresses: &self.addresses,
            apply_error: warnings::rejection(&state.translator, &state.applier, &key),
            published: self.published.get(&key).map_or(&[], Arc::as_ref),
            now,
        };
        let current = serde_json::from_str(&received.status).unwrap_or_default();
        let changes = writer.changes(&current);
        let checks = state.filter_checks.as_ref();
        let awaits_verdict = checks.is_some_and(|checks| checks.is_pending(&key));
        let is_held = writer.is_held(&state.store, awaits_verdict, &current);
        if matches!(
            state.translator.translation(&key)?.status,
            ObjectStatus::Ingress
        ) && !self.addresses.is_empty()
        {
            self.published.insert(key.clone(), self.addresses.clone());
        } else if changes.is_empty() {
            self.published.remove(&key);
        }
        // With the version, a write fails instead of replacing what another controller has just
        // added.
        let metadata = json!({"resourceVersion": received.resource_version});
        let status = (!changes.is_empty() && !is_held)
            .then(|| json!({"metadata": metadata, "status": changes}));
        let events = self.take_events(&key, &resource, &format_time(now));
        (status.is_some() || !events.is_empty()).then_some(PendingWrite {
            key,
            resource,
            status,
            events,
        })
    }

    fn schedule_expiry(&mut self, state: &State, key: &ObjectKey, now: Timestamp) {
        let status = state
            .translator
            .translation(key)
            .map(|translation| &translation.status);
        let Some(ObjectStatus::Gateway(gateway)) = status else {
            return;
        };
        let listeners = gateway.listeners.iter();
        let times = listeners.filter_map(|listener| listener.certificates.expires_at);
        if let Some(next) = times.filter(|time| *time >= now).min() {
            self.expiries.insert(key.clone(), next);
        }
    }

    fn take_events(&mut self, key: &ObjectKey, resource: &ApiResource, now: &str) -> Vec<Value> {
        let unsent = self
            .warnings
            .get_mut(key)
            .filter(|warnings| warnings.sent_at.is_none());
        let Some(warnings) = unsent.filter(|_| key.kind.is_namespaced()) else {
            return Vec::new();
        };
        warnings.sent_at = Some(Instant::now());
        let object = json!({
            "apiVersion": resource.api_version,
            "kind": resource.kind,
            "namespace": key.namespace,
            "name": key.name,
            "uid": warnings.uid,
        });
        let event = |message: &String| {
            json!({
                "apiVersion": "v1",
                "kind": "Event",
                // A deterministic name makes a repeated warning update its event, even from another
                // controller.
                "metadata": {"name": unique_name([&key.name, "dgate"], &json!([warnings.uid, message]))},
                "involvedObject": object,
                "type": "Warning",
                "reason": "NotAsDeclared",
                "message": truncate_message(message),
                "source": {"component": FIELD_MANAGER},
                "firstTimestamp": now,
                "lastTimestamp": now,
                "count": 1,
            })
        };
        warnings
            .messages
            .iter()
            .take(MAX_EVENTS)
            .map(event)
            .collect()
    }

    /// Waits for a write to finish and handles its result. Never returns if no write is in flight.
    pub(super) async fn finish_write(&mut self) {
        let Some(joined) = self.writes.join_next().await else {
            return std::future::pending().await;
        };
        let Ok((key, Err(error))) = joined else {
            self.is_failing = false;
            return;
        };
        if let Some(warnings) = self.warnings.get_mut(&key) {
            warnings.sent_at = None;
        }
        match error.status {
            // The object was changed or deleted, and the watch will deliver that update.
            Some(404 | 409) => return,
            // The same request would fail again.
            Some(400 | 422) => return tracing::warn!("cannot report on {key}: {error}"),
            _ if self.is_failing => {}
            _ => tracing::warn!("cannot report on {key}: {error}"),
        }
        self.is_failing = true;
        self.deferred.insert(key);
    }
}

impl PendingWrite {
    async fn run(self, client: Client) -> (ObjectKey, Result<(), RequestError>) {
        let status = self.write_status(client.clone()).await;
        let events = self.write_events(client).await;
        (self.key, status.and(events))
    }

    async fn write_status(&self, client: Client) -> Result<(), RequestError> {
        let Some(status) = &self.status else {
            return Ok(());
        };
        let api: Api<DynamicObject> = if self.key.kind.is_namespaced() {
            Api::namespaced_with(client, &self.key.namespace, &self.resource)
        } else {
            Api::all_with(client, &self.resource)
        };
        let parameters = PatchParams::apply(FIELD_MANAGER);
        request(api.patch_status(&self.key.name, &parameters, &Patch::Merge(status))).await?;
        Ok(())
    }

    async fn write_events(&self, client: Client) -> Result<(), RequestError> {
        let resource = named_resource("", "v1", "Event", "events");
        let api: Api<DynamicObject> = Api::namespaced_with(client, &self.key.namespace, &resource);
        let parameters = PatchParams::apply(FIELD_MANAGER).force();
        for event in &self.events {
            let name = event["metadata"]["name"].as_str().unwrap_or_default();
            request(api.patch(name, &parameters, &Patch::Apply(event))).await?;
        }
        Ok(())
    }
}
