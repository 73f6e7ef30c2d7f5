//! Builds the manifest for a Gateway's dedicated Service. It copies the Helm release's Service
//! (`--publish-service`) and adds the Gateway's ports, address and `infrastructure` metadata.

use crate::kubernetes::objects::services::RELEASE_LABEL;
use crate::kubernetes::objects::{ApiObject, Spec};
use crate::kubernetes::translate::DesiredService;
use crate::resource::unique_name;
use serde_json::{Value, json};
use std::collections::BTreeMap;

const MAX_LABEL: usize = 63;

/// Annotations containing these substrings are not copied. They would make the copy take over the
/// original's address, load balancer or DNS records, or cause the deployment tool to delete it.
const NOT_INHERITED: &[&str] = &[
    "helm.sh/",
    "argocd.argoproj.io/",
    "kapp.k14s.io/",
    "cattle.io/",
    "external-dns.",
    "/neg-status",
    "/loadbalancerips",
    "/allow-shared-ip",
    "/ip-allocated-from-pool",
    "/ips",
    "lb-ipam-ips",
    "sharing-key",
    "balancer-id",
    "balancer-name",
    "balancer-hostname",
    "balancer-address",
    "balancer-ip-addresses",
    "azure-load-balancer-ipv",
    "azure-pip-name",
    "azure-dns-label-name",
    "eip-allocations",
    "ipv4-addresses",
    "ipv6-addresses",
    "hetzner.cloud/name",
    "hetzner.cloud/hostname",
];

/// Parses the metadata and `spec` fields that control how a Service is exposed.
pub(super) fn exposure(service: &ApiObject) -> Value {
    serde_json::from_str(&service.exposure).unwrap_or_default()
}

/// Builds the manifest. `listeners` maps each Gateway port to a DGate listener port.
pub(super) fn build(
    desired: &DesiredService,
    listeners: &BTreeMap<u16, u16>,
    release_name: &str,
    release: &ApiObject,
) -> Value {
    let mut inherited = exposure(release);
    let mut annotations = inherited["metadata"]["annotations"]
        .as_object()
        .cloned()
        .unwrap_or_default();
    annotations.retain(|name, _| {
        !NOT_INHERITED
            .iter()
            .any(|part| name.to_ascii_lowercase().contains(part))
    });
    for (name, value) in &desired.infrastructure.annotations {
        annotations.insert(name.clone(), json!(value));
    }
    let mut labels = json!(desired.infrastructure.labels);
    labels[RELEASE_LABEL] = json!(release_name);
    labels["dgate.io/gateway-namespace"] = json!(desired.gateway.namespace);
    if desired.gateway.name.len() <= MAX_LABEL {
        labels["gateway.networking.k8s.io/gateway-name"] = json!(desired.gateway.name);
    }
    let mut spec = inherited["spec"].take();
    spec["ports"] = listeners.iter().map(|(port, listener)| json!({"name": format!("port-{port}"), "protocol": "TCP", "port": port, "targetPort": listener})).collect();
    if let Some(address) = &desired.address {
        spec["loadBalancerIP"] = json!(address);
    }
    // Kubernetes deletes the Service together with the release.
    let owner = json!({"apiVersion": "v1", "kind": "Service", "name": release_name, "uid": release.object.uid});
    let mut manifest = json!({
        "apiVersion": "v1",
        "kind": "Service",
        "metadata": {"name": desired.key.name, "labels": labels, "annotations": annotations, "ownerReferences": [owner]},
        "spec": spec,
    });
    // Other controllers add annotations too, so a digest is needed to detect that one was removed
    // from the manifest.
    manifest["metadata"]["annotations"]["dgate.io/digest"] =
        json!(unique_name(["", ""], &manifest));
    manifest
}

/// Whether the current Service already contains everything in the manifest.
pub(super) fn is_applied(manifest: &Value, current: &ApiObject) -> bool {
    let Spec::Service(service) = &current.object.spec else {
        return false;
    };
    let mut fields = exposure(current);
    fields["spec"]["loadBalancerIP"] = json!(service.load_balancer_ip);
    fields["spec"]["ports"] = service.ports.iter().map(|port| json!({"name": port.name, "protocol": port.protocol, "port": port.port, "targetPort": port.target_number()})).collect();
    includes(&fields["spec"], &manifest["spec"])
        && ["labels", "annotations"]
            .iter()
            .all(|field| includes(&fields["metadata"][field], &manifest["metadata"][field]))
}

pub(super) fn has_infrastructure(desired: &DesiredService, current: &ApiObject) -> bool {
    let infrastructure = &desired.infrastructure;
    let metadata =
        json!({"labels": infrastructure.labels, "annotations": infrastructure.annotations});
    includes(&exposure(current)["metadata"], &metadata)
}

/// Whether `whole` recursively contains every field and array item in `part`.
fn includes(whole: &Value, part: &Value) -> bool {
    match (whole, part) {
        (_, Value::Object(fields)) => fields
            .iter()
            .all(|(name, value)| includes(&whole[name], value)),
        (Value::Array(all), Value::Array(items)) => items.iter().all(|item| all.contains(item)),
        _ => whole == part,
    }
}
