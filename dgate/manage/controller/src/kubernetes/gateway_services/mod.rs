//! Creates, updates and deletes per-Gateway Services in a background task.
//!
//! With `--gateway-ports`, each Gateway gets a dedicated Service that targets spare DGate
//! listeners.

mod manifest;
mod plan;

pub(super) use plan::{Planner, ServiceChange};

use super::client::{FIELD_MANAGER, RequestError, api_resource, request};
use super::objects::{ObjectKey, ObjectKind, Spec};
use super::state::State;
use kube::api::{DeleteParams, DynamicObject, Patch, PatchParams};
use kube::{Api, Client};
use std::collections::BTreeMap;
use tokio::task::JoinSet;

/// The number of ticks between retries of a failed write.
const RETRY_TICKS: u64 = 5;

pub(super) struct ServiceWriter {
    client: Client,
    planner: Planner,
    /// At most one task, which returns the errors by Service.
    writes: JoinSet<BTreeMap<ObjectKey, String>>,
    failures: BTreeMap<ObjectKey, String>,
    ticks: u64,
}

impl ServiceWriter {
    pub(super) fn new(client: Client) -> Self {
        Self {
            client,
            planner: Planner::default(),
            writes: JoinSet::new(),
            failures: BTreeMap::new(),
            ticks: 0,
        }
    }

    /// Plans the Service changes and starts writing them. Without `may_write`, it still tracks
    /// listener usage in case this controller acquires the Lease.
    pub(super) fn tick(&mut self, state: &mut State, may_write: bool) {
        if !state.is_translated {
            return;
        }
        if self.ticks == 0 {
            warn_of_leftovers(state);
        }
        self.ticks += 1;
        self.collect_failures();
        let mut changes = self.planner.changes(&state.store, &state.translator);
        state.store.set_stalled(self.planner.stalled());
        self.failures
            .retain(|service, _| changes.contains_key(service));
        state.translator.set_service_failures(&self.failures);
        if !self.ticks.is_multiple_of(RETRY_TICKS) {
            changes.retain(|service, _| !self.failures.contains_key(service));
        }
        if may_write && self.writes.is_empty() && !changes.is_empty() {
            self.writes.spawn(write_all(self.client.clone(), changes));
        }
    }

    fn collect_failures(&mut self) {
        let Some(Ok(failures)) = self.writes.try_join_next() else {
            return;
        };
        for (service, message) in failures {
            if !self.failures.contains_key(&service) {
                super::warnings::log(&service, &message);
            }
            self.failures.insert(service, message);
        }
    }
}

/// Warns about Services left over from an earlier run with `--gateway-ports`. Without that flag,
/// the controller lacks permission to delete them.
fn warn_of_leftovers(state: &State) {
    let settings = state.translator.settings();
    let (Some(release), None) = (&settings.release_service, &settings.spare_ports) else {
        return;
    };
    for (key, object) in state
        .store
        .all(ObjectKind::Service, Some(&release.namespace))
    {
        if matches!(&object.spec, Spec::Service(service) if service.release.as_ref() == Some(&release.name))
        {
            tracing::warn!(
                "{key} is left over from --gateway-ports: run `kubectl delete service {} --namespace {}`",
                key.name,
                key.namespace
            );
        }
    }
}

async fn write_all(
    client: Client,
    changes: BTreeMap<ObjectKey, ServiceChange>,
) -> BTreeMap<ObjectKey, String> {
    let mut failures = BTreeMap::new();
    for (service, change) in changes {
        if let Err(error) = write(client.clone(), &service, &change).await {
            let message = format!("cannot write {service}: {error}");
            failures.insert(service, message);
        }
    }
    failures
}

async fn write(
    client: Client,
    service: &ObjectKey,
    change: &ServiceChange,
) -> Result<(), RequestError> {
    let resource = api_resource(ObjectKind::Service, "v1");
    let api: Api<DynamicObject> = Api::namespaced_with(client, &service.namespace, &resource);
    match change {
        // Server-side apply preserves node ports and other managers' fields, and removes fields
        // dropped from the manifest.
        ServiceChange::Apply(manifest) => {
            let parameters = PatchParams::apply(FIELD_MANAGER).force();
            request(api.patch(&service.name, &parameters, &Patch::Apply(manifest)))
                .await
                .map(drop)
        }
        ServiceChange::Delete => request(api.delete(&service.name, &DeleteParams::default()))
            .await
            .map(drop),
    }
}
