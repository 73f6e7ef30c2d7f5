//! The bodies of requests and responses. Resources, revisions and rollouts are not here: the control plane writes their
//! JSON, which is part of the Rust API too.

use super::figures::{RecentFigures, WindowFigures};
use super::queries::CREDENTIAL_TYPES;
use dgate_core::shadow::SKIPS;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::collections::BTreeMap;

#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Backup {
    /// What opens the backup again, of 12 characters or more.
    #[schemars(length(min = 12, max = 1024), extend("writeOnly" = true))]
    pub(crate) passphrase: String,
}

#[cfg(feature = "cluster")]
#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct ClusterNode {
    /// `node.id` of the node.
    #[schemars(range(min = 1))]
    pub(crate) id: u64,
    /// Its `cluster.advertise`. Only for `add`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) address: Option<String>,
}

#[derive(Serialize, JsonSchema)]
#[schemars(inline)]
pub(crate) struct Page<T> {
    pub(crate) items: Vec<T>,
    /// The `cursor` of the next page, or null.
    pub(crate) next: Option<String>,
    pub(crate) revision: u64,
}

#[derive(Serialize, JsonSchema)]
pub(crate) struct StoredCredential {
    /// The `X-Credential-Identifier` that upstreams get.
    pub(crate) id: String,
    #[schemars(extend("enum" = CREDENTIAL_TYPES))]
    pub(crate) r#type: String,
    #[schemars(extend("format" = "date-time"))]
    pub(crate) created_at: String,
    #[schemars(extend("format" = "date-time"))]
    pub(crate) expires_at: Option<String>,
    /// Last use since the start of the process.
    #[schemars(extend("format" = "date-time"))]
    pub(crate) last_used_at: Option<String>,
    /// The generated key. Only the response to its creation has it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) key: Option<String>,
}

#[derive(Serialize, JsonSchema)]
pub(crate) struct Plugins {
    pub(crate) items: Vec<Plugin>,
}

#[derive(Serialize, JsonSchema)]
pub(crate) struct Plugin {
    pub(crate) name: String,
    pub(crate) hooks: Vec<String>,
    #[schemars(extend("type" = "object"))]
    pub(crate) schema: Value,
}

#[derive(Serialize, JsonSchema)]
pub(crate) struct Ready {
    pub(crate) ready: bool,
    pub(crate) revision: u64,
    /// In a cluster: role, applied_revision, state_hash and lag of this node.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(extend("type" = "object"))]
    pub(crate) cluster: Option<Value>,
    pub(crate) checks: BTreeMap<&'static str, String>,
}

#[derive(Serialize, Deserialize, JsonSchema)]
pub(crate) struct Stats {
    #[schemars(extend("format" = "date-time"))]
    pub(crate) since: String,
    pub(crate) namespaces: Vec<StatsRow>,
    pub(crate) routes: Vec<StatsRow>,
    pub(crate) services: Vec<StatsRow>,
    pub(crate) endpoints: Vec<StatsRow>,
    pub(crate) modules: Vec<StatsRow>,
    pub(crate) figures: Option<RecentFigures>,
}

/// An endpoint has `namespace`, `service` and `url`, a namespace has `name`, and the others have `namespace` and `name`.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
pub(crate) struct StatsRow {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) namespace: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) name: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) service: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) url: Option<String>,
    /// Set for the candidate of a rollout.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) rollout: Option<u64>,
    pub(crate) requests: u64,
    pub(crate) errors: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) statuses: Option<BTreeMap<String, u64>>,
    pub(crate) latency: Latency,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(extend("type" = "string", "enum" = ["healthy", "unhealthy", "ejected"]))]
    pub(crate) health: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(extend("type" = "string", "enum" = ["closed", "half_open", "open"]))]
    pub(crate) breaker: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) inflight: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) waiting: Option<u64>,
    /// For an endpoint from an SRV record, its priority. The lowest number serves first.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) priority: Option<u16>,
    /// For an endpoint in its slow start, the percentage of its weight that it has.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) slow_start_percent: Option<u8>,
    /// For a route with requests in the last five minutes, in both versions of a rollout. Only the 100 busiest routes and
    /// the 100 with the most errors keep their latencies.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) figures: Option<WindowFigures>,
}

/// Quantiles since the start. Null without measurements.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
pub(crate) struct Latency {
    pub(crate) p50: Option<f64>,
    pub(crate) p90: Option<f64>,
    pub(crate) p99: Option<f64>,
    #[schemars(extend("const" = "seconds"))]
    pub(crate) unit: String,
}

#[derive(Serialize, Deserialize, JsonSchema)]
pub(crate) struct RolloutDiff {
    pub(crate) id: u64,
    pub(crate) namespace: String,
    pub(crate) routes: Vec<RouteDifferences>,
    /// GET and HEAD requests that were not copied, by reason.
    #[schemars(extend("properties" = skip_reasons(), "required" = SKIPS))]
    pub(crate) skipped: BTreeMap<String, u64>,
    /// The nodes that did not respond.
    pub(crate) missing_nodes: Vec<u64>,
}

fn skip_reasons() -> BTreeMap<&'static str, Value> {
    SKIPS.map(|why| (why, json!({"type": "integer"}))).into()
}

#[derive(Serialize, Deserialize, JsonSchema)]
pub(crate) struct RouteDifferences {
    pub(crate) route: String,
    /// Pairs of responses. The other counts, except `discarded`, are parts of it.
    pub(crate) compared: u64,
    /// Copies that do not count, such as those that tried to write.
    pub(crate) discarded: u64,
    pub(crate) statuses: Vec<StatusDifference>,
    pub(crate) headers: Vec<HeaderDifference>,
    pub(crate) paths: Vec<PathDifference>,
    /// Bodies that differ and are not JSON.
    pub(crate) other_bodies: u64,
    /// Bodies that were too large, incomplete or not decodable.
    pub(crate) bodies_not_compared: u64,
    /// Whether there are more differences than the lists hold.
    pub(crate) truncated: bool,
}

#[derive(Serialize, Deserialize, JsonSchema)]
pub(crate) struct StatusDifference {
    pub(crate) live: u16,
    pub(crate) candidate: u16,
    pub(crate) count: u64,
}

#[derive(Serialize, Deserialize, JsonSchema)]
pub(crate) struct HeaderDifference {
    pub(crate) name: String,
    pub(crate) count: u64,
}

#[derive(Serialize, Deserialize, JsonSchema)]
pub(crate) struct PathDifference {
    pub(crate) path: String,
    pub(crate) count: u64,
}

#[derive(Serialize, Deserialize, JsonSchema)]
pub(crate) struct Purged {
    /// The number of responses that this node has removed.
    pub(crate) purged: u64,
}

#[derive(Serialize, Deserialize, JsonSchema)]
pub(crate) struct Certificates {
    pub(crate) items: Vec<CertificateStatus>,
}

#[derive(Serialize, Deserialize, JsonSchema)]
pub(crate) struct CertificateStatus {
    /// A host name, or the pattern of a domain with its own certificate.
    pub(crate) name: String,
    pub(crate) source: CertificateSource,
    pub(crate) namespace: String,
    /// Null for a host of a route.
    pub(crate) domain: Option<String>,
    /// Null until there is a certificate, like `serial` and `not_after`.
    pub(crate) issuer: Option<String>,
    /// Hex digits with colons.
    pub(crate) serial: Option<String>,
    pub(crate) not_after: Option<String>,
    pub(crate) renew_at: Option<String>,
    /// Why the last order has failed, in the words of the authority or the hook.
    pub(crate) error: Option<String>,
    /// The time of the next order after a failure.
    pub(crate) next_try: Option<String>,
    /// The certificate with its chain. Only in the response for one name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) pem: Option<String>,
}

#[derive(PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(inline)]
pub(crate) enum CertificateSource {
    /// From the authority of `proxy.tls.acme`.
    Acme,
    /// Signed by the gateway, because the authority cannot certify the name.
    Local,
    /// The `cert` of a domain.
    Own,
}
