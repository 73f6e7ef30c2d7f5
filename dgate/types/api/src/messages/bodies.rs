//! General Admin API request and response bodies: pagination, credentials, plugins, statistics,
//! rollout diffs and certificates.

use super::changes::ChangeWarning;
use super::figures::{RecentFigures, WindowFigures};
use super::lenient;
use super::queries::CREDENTIAL_TYPES;
use dgate_core::shadow::SKIPS;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::collections::BTreeMap;

#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Backup {
    /// The passphrase that encrypts the backup, at least 12 characters long.
    #[schemars(length(min = 12, max = 1024), extend("writeOnly" = true))]
    pub passphrase: String,
}

#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ClusterNode {
    /// The node's ID (`node.id`).
    #[schemars(range(min = 1))]
    pub id: u64,
    /// The node's `cluster.advertise` address. Used only by `add`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub address: Option<String>,
}

#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(!default, inline)]
pub struct Page<T> {
    pub items: Vec<T>,
    /// The `cursor` of the next page, or null.
    #[serde(deserialize_with = "lenient::cursor")]
    pub next: Option<String>,
    pub revision: u64,
}

impl<T> Default for Page<T> {
    fn default() -> Self {
        Self {
            items: Vec::new(),
            next: None,
            revision: 0,
        }
    }
}

/// The payload of the `lost` event, which reports that a stream dropped events.
#[derive(Default, Serialize, Deserialize)]
pub struct LostEvents {
    /// The number of dropped events, if known.
    pub lost: Option<u64>,
}

#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(!default)]
pub struct StoredCredential {
    /// The credential's ID, which upstreams receive in `X-Credential-Identifier`.
    pub id: String,
    #[schemars(extend("enum" = CREDENTIAL_TYPES))]
    pub r#type: String,
    #[schemars(extend("format" = "date-time"))]
    pub created_at: String,
    #[schemars(extend("format" = "date-time"))]
    pub expires_at: Option<String>,
    /// When the credential was last used since this process started.
    #[schemars(extend("format" = "date-time"))]
    pub last_used_at: Option<String>,
    /// The generated API key. It is returned only when the credential is created.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
    /// Warnings about the credential, returned only when it is created.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<ChangeWarning>,
}

#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(!default)]
pub struct Plugins {
    pub items: Vec<Plugin>,
    /// The TypeScript plugins in the binary, as `dgate/NAME`. A write that lists one also creates
    /// its `module` and `collections`, and stores the entry as `module/NAME`.
    pub shipped: Vec<Plugin>,
}

#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(!default)]
pub struct Plugin {
    pub name: String,
    pub hooks: Vec<String>,
    #[schemars(extend("type" = "object"))]
    pub schema: Value,
    /// A module's `position` export: `last` or `before-auth`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub position: Option<String>,
    /// The module that runs a shipped plugin, with its permissions and without a namespace.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(extend("type" = "object"))]
    pub module: Option<Value>,
    /// The collections that a shipped plugin needs, without a namespace.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[schemars(extend("items" = {"type": "object"}))]
    pub collections: Vec<Value>,
}

#[derive(Serialize, Deserialize, JsonSchema)]
pub struct Ready {
    pub ready: bool,
    #[serde(default)]
    #[schemars(!default)]
    pub revision: u64,
    /// In a cluster: role, applied_revision, state_hash and lag of this node.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(extend("type" = "object"))]
    pub cluster: Option<Value>,
    pub checks: BTreeMap<String, String>,
}

#[derive(Serialize, Deserialize, JsonSchema)]
pub struct Stats {
    #[schemars(extend("format" = "date-time"))]
    pub since: String,
    pub namespaces: Vec<StatsRow>,
    pub routes: Vec<StatsRow>,
    pub services: Vec<StatsRow>,
    pub endpoints: Vec<StatsRow>,
    pub modules: Vec<StatsRow>,
    pub figures: Option<RecentFigures>,
}

/// One row of statistics. Endpoints are identified by `namespace`, `service` and `url`, namespaces
/// by `name`, and everything else by `namespace` and `name`.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
pub struct StatsRow {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub namespace: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub service: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub url: Option<String>,
    /// Set for the candidate of a rollout.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rollout: Option<u64>,
    pub requests: u64,
    pub errors: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub statuses: Option<BTreeMap<String, u64>>,
    pub latency: Latency,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(extend("type" = "string", "enum" = ["healthy", "unhealthy", "ejected"]))]
    pub health: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(extend("type" = "string", "enum" = ["closed", "half_open", "open"]))]
    pub breaker: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub inflight: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub waiting: Option<u64>,
    /// Why an endpoint is unhealthy or unreachable.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// The memory of all engines that run a module.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub memory_bytes: Option<u64>,
    /// True for a backup endpoint, and otherwise absent.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub backup: Option<bool>,
    /// For an endpoint from an SRV record, its priority. The lowest number serves first.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub priority: Option<u16>,
    /// The percentage of its full weight that an endpoint has reached during slow start.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub slow_start_percent: Option<u8>,
    /// Statistics for a route that received requests in the last five minutes, across both versions
    /// of a rollout. Latencies are kept only for the 100 busiest routes and the 100 with the most
    /// errors.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub figures: Option<WindowFigures>,
}

/// Latency quantiles since startup. Null if there are no measurements.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
pub struct Latency {
    pub p50: Option<f64>,
    pub p90: Option<f64>,
    pub p99: Option<f64>,
    #[schemars(extend("const" = "seconds"))]
    pub unit: String,
}

#[derive(Serialize, Deserialize, JsonSchema)]
pub struct RolloutDiff {
    pub id: u64,
    pub namespace: String,
    pub routes: Vec<RouteDifferences>,
    /// GET and HEAD requests that were not copied, by reason.
    #[schemars(extend("properties" = skip_reasons(), "required" = SKIPS))]
    pub skipped: BTreeMap<String, u64>,
    /// The nodes that did not respond.
    pub missing_nodes: Vec<u64>,
}

fn skip_reasons() -> BTreeMap<&'static str, Value> {
    SKIPS.map(|why| (why, json!({"type": "integer"}))).into()
}

#[derive(Serialize, Deserialize, JsonSchema)]
pub struct RouteDifferences {
    pub route: String,
    /// The number of response pairs compared. All other counts except `discarded` are subsets of
    /// this total.
    pub compared: u64,
    /// The number of shadow requests excluded from the comparison, for example because they tried
    /// to write.
    pub discarded: u64,
    pub statuses: Vec<StatusDifference>,
    pub headers: Vec<HeaderDifference>,
    pub paths: Vec<PathDifference>,
    /// Bodies that differ and are not JSON.
    pub other_bodies: u64,
    /// Bodies that were too large, incomplete or not decodable.
    pub bodies_not_compared: u64,
    /// Whether there are more differences than the lists hold.
    pub truncated: bool,
}

#[derive(Serialize, Deserialize, JsonSchema)]
pub struct StatusDifference {
    pub live: u16,
    pub candidate: u16,
    pub count: u64,
}

#[derive(Serialize, Deserialize, JsonSchema)]
pub struct HeaderDifference {
    pub name: String,
    pub count: u64,
}

#[derive(Serialize, Deserialize, JsonSchema)]
pub struct PathDifference {
    pub path: String,
    pub count: u64,
}

#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(!default)]
pub struct Purged {
    /// The number of responses that this node has removed.
    pub purged: u64,
}

#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(!default)]
pub struct Certificates {
    pub items: Vec<CertificateStatus>,
}

#[derive(Serialize, Deserialize, JsonSchema)]
pub struct LocalRoot {
    /// The PEM-encoded certificate, without its private key.
    pub pem: String,
}

#[derive(Serialize, Deserialize, JsonSchema)]
pub struct CertificateStatus {
    /// A host name, or the pattern of a domain with its own certificate.
    pub name: String,
    pub source: CertificateSource,
    pub namespace: String,
    /// The domain resource that the certificate belongs to. Null for a route's host and for an
    /// on-demand certificate.
    pub domain: Option<String>,
    /// The certificate's issuer. Like `serial` and `not_after`, it is null until a certificate is
    /// issued.
    pub issuer: Option<String>,
    /// The serial number, as colon-separated hex digits.
    pub serial: Option<String>,
    pub not_after: Option<String>,
    pub renew_at: Option<String>,
    /// When the certificate counts as expiring: with 30 days or a quarter of its lifetime left,
    /// whichever is later, and not before `renew_at`.
    pub warn_at: Option<String>,
    /// Why the last order failed, as reported by the certificate authority or the hook.
    pub error: Option<String>,
    /// When a failed order will be retried.
    pub next_try: Option<String>,
    /// The PEM-encoded certificate chain. Returned only when you request a single certificate.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pem: Option<String>,
}

#[derive(PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(inline)]
pub enum CertificateSource {
    /// Issued by the certificate authority configured in `proxy.tls.acme`.
    Acme,
    /// Signed by the gateway, because the certificate authority cannot issue certificates for this
    /// name.
    Local,
    /// Provided in a domain's `cert` field.
    Own,
    /// A source added in a later release.
    #[serde(untagged)]
    #[schemars(skip)]
    Other(String),
}

impl CertificateSource {
    pub fn as_str(&self) -> &str {
        match self {
            Self::Acme => "acme",
            Self::Local => "local",
            Self::Own => "own",
            Self::Other(name) => name,
        }
    }
}
