//! The response of `GET /api/v1/status`. States are strings, so that the CLI can print values added
//! by later releases.

use super::figures::{Shortened, WindowFigures};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The state of this node.
#[derive(Serialize, Deserialize, JsonSchema)]
pub struct GatewayStatus {
    /// The worst severity of `problems`.
    #[schemars(extend("enum" = ["ok", "warning", "error"]))]
    pub health: String,
    /// A one-line summary of the gateway's health.
    pub summary: String,
    /// The current problems, with errors first.
    pub problems: Vec<StatusProblem>,
    /// Conditions that an operator should know about. They do not affect `health`.
    #[serde(default)]
    pub notices: Vec<StatusNotice>,
    pub version: String,
    pub revision: u64,
    #[schemars(extend("format" = "date-time"))]
    pub started_at: String,
    pub caller: StatusCaller,
    pub resources: ResourceCounts,
    pub listeners: Vec<OpenListener>,
    pub endpoints_down: Shortened<EndpointDown>,
    pub open_circuits: Shortened<OpenCircuit>,
    /// Certificates that expire soon or whose automatic issuance is failing, most urgent
    /// first.
    pub certificates: Shortened<CertificateAlert>,
    /// Whether `proxy.tls.acme` is enabled.
    #[serde(default)]
    pub automatic_certificates: bool,
    /// The cluster's state. Null for a standalone gateway.
    pub cluster: Option<ClusterSummary>,
    /// The state of scheduled backups, if this node makes them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backups: Option<BackupSummary>,
    /// The rollouts that are running or paused.
    pub rollouts: Shortened<RolloutSummary>,
    pub traffic: WindowFigures,
    /// The number of upstream requests in flight, including WebSockets and TCP streams.
    pub requests_in_flight: Option<u64>,
    /// The endpoints that have requests in flight, busiest first.
    pub in_flight: Option<Shortened<EndpointInFlight>>,
    /// The modules that have running engines, largest first.
    pub module_memory: Option<Shortened<ModuleMemory>>,
}

#[derive(Serialize, Deserialize, JsonSchema)]
pub struct EndpointInFlight {
    pub namespace: String,
    pub service: String,
    /// The endpoint's URL, or `dynamic` for all URLs that hooks choose.
    pub url: String,
    pub requests: u64,
    /// How many of the requests have no response headers yet.
    pub awaiting_response: u64,
}

#[derive(Serialize, Deserialize, JsonSchema)]
pub struct ModuleMemory {
    pub namespace: String,
    pub module: String,
    /// The memory of all engines that run the module. Modules that share engines each show the
    /// total.
    pub bytes: u64,
}

/// The `health` field of [`GatewayStatus`], which parses even if the other fields are incompatible.
#[derive(Default, Deserialize)]
pub struct StatusHealth {
    pub health: String,
}

/// Like [`StatusHealth`], for the problems.
#[derive(Default, Deserialize)]
pub struct StatusProblems {
    pub problems: Vec<StatusProblem>,
}

#[derive(Clone, Serialize, Deserialize, JsonSchema)]
pub struct StatusProblem {
    /// The severity, which is `error` if requests fail or changes are rejected.
    #[schemars(extend("enum" = ["warning", "error"]))]
    pub severity: String,
    #[schemars(extend("enum" = [
        "proxy", "configuration", "storage", "cluster", "traffic", "endpoints", "circuits", "queues", "certificates", "rollouts",
        "backups", "owners", "telemetry", "counters", "plugins",
    ]))]
    pub subject: String,
    pub summary: String,
    /// The cause, which may have several lines.
    pub detail: Option<String>,
    /// A stable identifier, such as `connection_limit`. The warning `open_admin` (nodes without
    /// `admin.auth`) does not fail `dgate status --exit-code`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "String")]
    pub code: Option<String>,
}

impl StatusProblem {
    pub const OPEN_ADMIN: &str = "open_admin";

    /// Whether `dgate status --exit-code` ignores this problem, so that upgrading an unchanged
    /// gateway does not trigger monitoring alerts.
    pub fn is_advisory(&self) -> bool {
        self.code.as_deref() == Some(Self::OPEN_ADMIN)
    }
}

/// A condition that may be intended, such as drift from the configuration file.
#[derive(Clone, Serialize, Deserialize, JsonSchema)]
pub struct StatusNotice {
    /// A stable identifier, such as `storage_off` or `drift`. Later releases may add more.
    pub code: String,
    pub summary: String,
    /// The cause and what to do, possibly on several lines. It can be null for a caller who is
    /// limited to some namespaces.
    pub detail: Option<String>,
}

/// A report of what an owner could not apply. It replaces the owner's previous report, and expires
/// after five minutes unless `lost_after_seconds` is set.
#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct OwnerProblems {
    pub owner: String,
    /// One line for each problem.
    pub problems: Vec<String>,
    /// If no further report arrives within this time, the status warns that the owner's controller
    /// is lost.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lost_after_seconds: Option<u32>,
}

#[derive(Serialize, Deserialize, JsonSchema)]
pub struct StatusCaller {
    /// The caller's name, which revisions record as their author.
    pub name: String,
    #[schemars(extend("enum" = ["none", "basic", "key", "jwt"]))]
    pub auth: String,
    /// Whether the caller can make changes. False for a `viewer`, or if `admin.watch_only` is set.
    pub can_write: bool,
    /// What the caller may do. Only a token can have several grants.
    #[serde(default)]
    pub grants: Vec<StatusGrant>,
}

#[derive(Serialize, Deserialize, JsonSchema)]
pub struct StatusGrant {
    #[schemars(extend("enum" = ["viewer", "data", "editor", "admin"]))]
    pub role: String,
    /// The namespaces that the grant covers. Null for all namespaces.
    pub namespaces: Option<Vec<String>>,
    /// The hosts that domains in `namespaces` may use.
    pub hosts: Vec<String>,
}

#[derive(Clone, Copy, Serialize, Deserialize, JsonSchema)]
pub struct ResourceCounts {
    pub namespaces: usize,
    pub routes: usize,
    pub services: usize,
    pub modules: usize,
}

#[derive(Clone, Serialize, Deserialize, JsonSchema)]
pub struct OpenListener {
    #[schemars(extend("enum" = ["proxy", "stream", "admin", "status", "cluster"]))]
    pub role: String,
    /// The listen address: `HOST:PORT` or `unix:PATH`.
    pub address: String,
    pub tls: bool,
    /// The protocols that the listener serves: `http/1.1`, `h2`, `h2c`, `h3` or `tcp`.
    pub protocols: Vec<String>,
}

#[derive(Clone, Serialize, Deserialize, JsonSchema)]
pub struct EndpointDown {
    pub namespace: String,
    pub service: String,
    /// The endpoint's URL, or only its hostname if the state is `unresolved`.
    pub url: String,
    /// Why the endpoint is down: `unhealthy` (active checks), `ejected` (passive checks),
    /// `unreachable` (it accepts no connections, or has never responded), `failing` (it has
    /// responded, but recent attempts got no valid response) or `unresolved` (DNS).
    #[schemars(extend("enum" = ["unhealthy", "ejected", "unreachable", "failing", "unresolved"]))]
    pub state: String,
    /// Why the last health check, attempt or DNS lookup failed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
}

#[derive(Clone, Serialize, Deserialize, JsonSchema)]
pub struct OpenCircuit {
    pub namespace: String,
    pub service: String,
    /// The endpoint's URL. Null if the circuit breaker covers the whole service.
    pub url: Option<String>,
    #[schemars(extend("enum" = ["open", "half_open"]))]
    pub state: String,
}

#[derive(Clone, Serialize, Deserialize, JsonSchema)]
pub struct CertificateAlert {
    #[schemars(extend("enum" = ["domain", "service", "automatic", "setting"]))]
    pub kind: String,
    /// The resource's namespace. Null for a certificate from a server setting.
    pub namespace: Option<String>,
    /// The name of the resource, the host of an automatic certificate, or a setting such as
    /// `proxy.tls`.
    pub name: String,
    #[schemars(extend("enum" = ["expired", "failing", "expiring"]))]
    pub state: String,
    /// When the certificate expires. Null until a certificate is issued.
    pub not_after: Option<String>,
    /// Why the last certificate order failed.
    pub error: Option<String>,
}

/// The scheduled backups of this node.
#[derive(Serialize, Deserialize, JsonSchema)]
pub struct BackupSummary {
    /// When the most recent backup was made. Null before the first backup.
    pub newest_at: Option<String>,
    /// When the next backup is due. This is in the past while a backup is running or failing.
    pub next_at: String,
}

/// This node's most recent view of the cluster.
#[derive(Serialize, Deserialize, JsonSchema)]
pub struct ClusterSummary {
    /// The id of this node.
    pub node: u64,
    pub role: String,
    pub leader: Option<u64>,
    pub nodes: usize,
    pub voters: usize,
    /// The voters that are reachable and able to write.
    pub reachable_voters: usize,
}

#[derive(Serialize, Deserialize, JsonSchema)]
pub struct RolloutSummary {
    pub id: u64,
    pub namespace: String,
    #[schemars(extend("enum" = ["running", "paused"]))]
    pub status: String,
    /// The candidate's share of the traffic, such as `10%`.
    pub share: String,
    /// The index of the current step, from 0.
    pub step: usize,
    /// The number of steps.
    pub steps: usize,
    /// The earliest time for the next step.
    pub next_at: Option<String>,
    /// Why the gateway paused the rollout.
    pub reason: Option<String>,
}
