//! The response of `GET /api/v1/status`. Its states are strings, so that the command line can print those of later
//! releases.

use super::figures::{Shortened, WindowFigures};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The state of this node.
#[derive(Serialize, Deserialize, JsonSchema)]
pub(crate) struct GatewayStatus {
    /// The worst severity of `problems`.
    #[schemars(extend("enum" = ["ok", "warning", "error"]))]
    pub(crate) health: String,
    /// One line that says whether all is well.
    pub(crate) summary: String,
    /// At most one for each subject. Errors come first.
    pub(crate) problems: Vec<StatusProblem>,
    pub(crate) version: String,
    pub(crate) revision: u64,
    #[schemars(extend("format" = "date-time"))]
    pub(crate) started_at: String,
    pub(crate) caller: StatusCaller,
    pub(crate) resources: ResourceCounts,
    pub(crate) listeners: Vec<OpenListener>,
    pub(crate) endpoints_down: Shortened<EndpointDown>,
    pub(crate) open_circuits: Shortened<OpenCircuit>,
    /// Those that expire within 30 days, and automatic ones that fail. The most urgent come first.
    pub(crate) certificates: Shortened<CertificateAlert>,
    /// Null for a single gateway.
    pub(crate) cluster: Option<ClusterSummary>,
    /// Those that are running or paused.
    pub(crate) rollouts: Shortened<RolloutSummary>,
    pub(crate) traffic: WindowFigures,
}

#[derive(Clone, Serialize, Deserialize, JsonSchema)]
pub(crate) struct StatusProblem {
    /// `error` if requests fail or changes are refused.
    #[schemars(extend("enum" = ["warning", "error"]))]
    pub(crate) severity: String,
    #[schemars(extend("enum" = [
        "proxy", "configuration", "storage", "cluster", "traffic", "endpoints", "circuits", "certificates", "rollouts",
    ]))]
    pub(crate) subject: String,
    pub(crate) summary: String,
    /// The cause, which may have several lines.
    pub(crate) detail: Option<String>,
}

#[derive(Serialize, Deserialize, JsonSchema)]
pub(crate) struct StatusCaller {
    /// The author of the caller's revisions.
    pub(crate) name: String,
    #[schemars(extend("enum" = ["none", "basic", "key", "jwt"]))]
    pub(crate) auth: String,
    /// False for a `viewer`, and with `admin.watch_only`.
    pub(crate) can_write: bool,
    /// What the caller may do. Only a token can have several grants.
    #[serde(default)]
    pub(crate) grants: Vec<StatusGrant>,
}

#[derive(Serialize, Deserialize, JsonSchema)]
pub(crate) struct StatusGrant {
    #[schemars(extend("enum" = ["viewer", "editor", "admin"]))]
    pub(crate) role: String,
    /// Null for all namespaces.
    pub(crate) namespaces: Option<Vec<String>>,
    /// The hosts that domains of `namespaces` may have.
    pub(crate) hosts: Vec<String>,
}

#[derive(Clone, Copy, Serialize, Deserialize, JsonSchema)]
pub(crate) struct ResourceCounts {
    pub(crate) namespaces: usize,
    pub(crate) routes: usize,
    pub(crate) services: usize,
    pub(crate) modules: usize,
}

#[derive(Clone, Serialize, Deserialize, JsonSchema)]
pub(crate) struct OpenListener {
    #[schemars(extend("enum" = ["proxy", "admin", "status", "cluster"]))]
    pub(crate) role: String,
    /// `HOST:PORT` or `unix:PATH`.
    pub(crate) address: String,
    pub(crate) tls: bool,
    /// `http/1.1`, `h2`, `h2c` or `h3`.
    pub(crate) protocols: Vec<String>,
}

#[derive(Clone, Serialize, Deserialize, JsonSchema)]
pub(crate) struct EndpointDown {
    pub(crate) namespace: String,
    pub(crate) service: String,
    /// Only the host name if the state is `unresolved`.
    pub(crate) url: String,
    /// `unhealthy` by active checks, `ejected` by passive ones, `unreachable` if its last attempts have got no response,
    /// or `unresolved` by DNS.
    #[schemars(extend("enum" = ["unhealthy", "ejected", "unreachable", "unresolved"]))]
    pub(crate) state: String,
}

#[derive(Clone, Serialize, Deserialize, JsonSchema)]
pub(crate) struct OpenCircuit {
    pub(crate) namespace: String,
    pub(crate) service: String,
    /// Null for the circuit of a whole service.
    pub(crate) url: Option<String>,
    #[schemars(extend("enum" = ["open", "half_open"]))]
    pub(crate) state: String,
}

#[derive(Clone, Serialize, Deserialize, JsonSchema)]
pub(crate) struct CertificateAlert {
    #[schemars(extend("enum" = ["domain", "service", "automatic", "setting"]))]
    pub(crate) kind: String,
    /// Null for a setting.
    pub(crate) namespace: Option<String>,
    /// The name of the resource, the host of an automatic certificate, or a setting such as `proxy.tls`.
    pub(crate) name: String,
    #[schemars(extend("enum" = ["expired", "failing", "expiring"]))]
    pub(crate) state: String,
    /// Null until there is a certificate.
    pub(crate) not_after: Option<String>,
    /// Why the last order has failed.
    pub(crate) error: Option<String>,
}

/// The cluster as this node has last seen it.
#[derive(Serialize, Deserialize, JsonSchema)]
pub(crate) struct ClusterSummary {
    /// The id of this node.
    pub(crate) node: u64,
    pub(crate) role: String,
    pub(crate) leader: Option<u64>,
    pub(crate) nodes: usize,
    pub(crate) voters: usize,
    /// The voters that answer and can write.
    pub(crate) reachable_voters: usize,
}

#[derive(Serialize, Deserialize, JsonSchema)]
pub(crate) struct RolloutSummary {
    pub(crate) id: u64,
    pub(crate) namespace: String,
    #[schemars(extend("enum" = ["running", "paused"]))]
    pub(crate) status: String,
    /// Such as `10%`.
    pub(crate) share: String,
    /// The index of the current step, from 0.
    pub(crate) step: usize,
    /// The number of steps.
    pub(crate) steps: usize,
    /// The earliest time for the next step.
    pub(crate) next_at: Option<String>,
    /// Why the gateway has paused it.
    pub(crate) reason: Option<String>,
}
