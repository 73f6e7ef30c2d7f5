//! Admin API types for rollouts (canary releases). A rollout sends a growing share of traffic to a
//! changed configuration, the *candidate*, and compares its statistics (`figures`) with those of
//! the current, *live* one.

use super::changes::{Applied, Change, ChangeWarning};
use super::lenient;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(!default)]
pub struct Rollout {
    pub id: u64,
    #[schemars(extend("enum" = ["running", "paused", "completed", "rolled_back", "aborted"]))]
    pub status: String,
    /// The zero-based index of the current step in `steps`.
    pub step: usize,
    pub share: String,
    #[schemars(extend("format" = "date-time"))]
    pub created_at: String,
    #[schemars(extend("format" = "date-time"))]
    pub updated_at: String,
    #[schemars(extend("format" = "date-time"))]
    pub next_at: Option<String>,
    #[schemars(extend("format" = "date-time"))]
    pub deadline_at: Option<String>,
    pub waiting_for: Option<WaitingFor>,
    pub author: String,
    pub base_revision: u64,
    pub revision: Option<u64>,
    pub reason: Option<String>,
    pub changes: Vec<Change>,
    /// Counts of the rollout's webhook notifications. Null without `notify`.
    pub notifications: Option<NotificationCounts>,
    #[serde(deserialize_with = "lenient::or_default")]
    pub figures: RolloutFigures,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<ChangeWarning>,
    // The OpenAPI document takes these fields from the request that starts a rollout.
    #[serde(flatten)]
    #[schemars(skip)]
    pub settings: RolloutSettings,
}

impl Rollout {
    pub fn is_in_progress(&self) -> bool {
        matches!(self.status.as_str(), "running" | "paused")
    }

    pub fn is_completed(&self) -> bool {
        self.status == "completed"
    }
}

/// A rollout's settings as returned in a response. They are loosely typed, because a later release
/// may add steps and thresholds.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub struct RolloutSettings {
    pub namespace: String,
    pub steps: Vec<String>,
    pub interval: String,
    pub deadline: Option<String>,
    pub sticky: Value,
    pub preview: Option<PreviewHeader>,
    /// The thresholds for automatic analysis, by name.
    pub guard: Map<String, Value>,
    pub on_failure: String,
    pub on_untried: String,
    pub message: String,
}

/// A header that selects the candidate.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub struct PreviewHeader {
    pub header: String,
    pub value: String,
}

/// What the rollout is waiting for before it advances.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(!default, inline)]
pub struct WaitingFor {
    #[schemars(extend("enum" = ["interval", "requests", "next", "resume", "success", "evidence"]))]
    pub code: String,
    /// A phrase that follows `waits for`.
    pub detail: String,
}

#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(!default, inline)]
pub struct NotificationCounts {
    pub delivered: u64,
    pub pending: u64,
    pub failed: u64,
}

#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(!default, inline)]
pub struct RolloutFigures {
    pub live: VersionFigures,
    pub candidate: VersionFigures,
}

/// What requests have shown about a changed resource since the rollout began.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(!default, inline)]
pub struct ResourceEvidence {
    #[schemars(extend("enum" = ["route", "service", "endpoint", "module", "job"]))]
    pub kind: String,
    /// The name of the route, service or module.
    pub name: String,
    /// The URL of an endpoint.
    pub url: Option<String>,
    /// A `degraded` resource has succeeded, but fails more often than on the live version. `unused`
    /// is a deleted route without successful requests.
    #[schemars(extend("enum" = ["succeeded", "degraded", "failing", "not_tried", "unused"]))]
    pub state: String,
    /// Where the errors of a `degraded` or `failing` resource are, such as one hook or endpoint.
    pub failing_part: Option<String>,
    pub live: UseCounts,
    pub candidate: UseCounts,
}

/// The uses of a resource on one version: requests, calls, attempts or runs of hooks.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(!default)]
pub struct UseCounts {
    pub uses: u64,
    pub successes: u64,
    pub errors: u64,
}

/// Statistics for one version in the current step, across all nodes.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(!default)]
#[schemars(rename = "Figures")]
pub struct VersionFigures {
    #[serde(flatten)]
    pub total: Measurements,
    /// Up to 100 routes, in the same order for both versions.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub routes: Vec<RouteMeasurements>,
    /// For the candidate: up to 1,000 changed resources, starting with those that have not succeeded.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub resources: Vec<ResourceEvidence>,
}

/// Statistics for one route in one version.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(!default, inline)]
pub struct RouteMeasurements {
    #[serde(skip_serializing_if = "String::is_empty")]
    pub route: String,
    /// Whether only the candidate has this route.
    #[serde(rename = "new", skip_serializing_if = "std::ops::Not::not")]
    pub is_new: bool,
    #[serde(flatten)]
    pub measurements: Measurements,
}

#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(!default)]
pub struct Measurements {
    pub requests: u64,
    pub errors: u64,
    /// Responses with a 4xx status.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "u64")]
    pub client_errors: Option<u64>,
    pub latency_p99_ms: Option<f64>,
    // The number of requests in which a module has exceeded a limit.
    pub module_limits: u64,
}

// `R` is a `Rollout`, or its JSON.
/// The result of applying files through rollouts. `changes` lists what was committed directly, and
/// `rollouts` contains the remaining changes. `started` lists the IDs of new rollouts, and
/// `aborted` lists the rollouts that the files superseded.
#[derive(Serialize, Deserialize, JsonSchema)]
pub struct RolledOut<R = Rollout> {
    #[serde(flatten)]
    pub applied: Applied,
    pub rollouts: Vec<R>,
    pub started: Vec<u64>,
    pub aborted: Vec<R>,
}

/// The live and candidate versions of a rollout's resources.
#[derive(Serialize)]
pub struct RolloutChanges {
    /// Each resource's `kind` and `key`, with the live version as `before` and the candidate as `after`.
    pub changes: Vec<Value>,
}
