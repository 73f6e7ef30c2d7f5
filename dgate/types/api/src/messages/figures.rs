//! Admin API types for recent traffic statistics: request counts, error rates and latencies.
//! `Figures` in a type name means statistics, and the names are fixed by the published OpenAPI
//! document. Errors and latencies are defined as in rollout statistics.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A list that may be truncated.
#[derive(Clone, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct Shortened<T> {
    pub items: Vec<T>,
    /// The number of omitted items.
    pub omitted: usize,
}

impl<T> Shortened<T> {
    /// Creates a list from the leading items of a list with `total` items in total.
    pub fn new(first: impl Iterator<Item = T>, total: usize) -> Self {
        let items: Vec<_> = first.collect();
        let omitted = total.saturating_sub(items.len());
        Self { items, omitted }
    }
}

/// Recent traffic statistics for this node.
#[derive(Clone, Serialize, Deserialize, JsonSchema)]
pub struct RecentFigures {
    pub total: WindowFigures,
    /// The time between two items of `history`.
    pub step_seconds: u64,
    /// Up to 15 minutes of traffic, oldest first. Callers restricted to `namespaces` see only their
    /// own routes and services.
    pub history: Vec<HistoryStep>,
    /// The routes with the most requests in the last five minutes.
    pub busiest: Shortened<RouteFigures>,
    /// The routes with the most errors in the last five minutes.
    pub failing: Shortened<RouteFigures>,
    /// Usage recorded by `token-usage` on this node since startup, highest cost first. Absent if
    /// there is none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tokens: Option<Shortened<TokenFigures>>,
}

/// Selects one route, service or module.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct TrafficQuery {
    /// The namespace of the resource. Defaults to `default`.
    pub namespace: Option<String>,
    /// The route's name. Set exactly one of `route`, `service` and `module`.
    pub route: Option<String>,
    /// The service's name.
    pub service: Option<String>,
    /// The module's name.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub module: Option<String>,
}

/// Recent traffic statistics for one route, service or module on this node. A request counts for
/// the service that the access log names. For a module, `requests` are the calls of its hooks,
/// `errors` are the calls that threw or exceeded a limit, and latencies are the durations of all
/// calls.
#[derive(Serialize, Deserialize, JsonSchema)]
pub struct ResourceFigures {
    pub total: WindowFigures,
    /// The length of each item of `history`.
    pub step_seconds: u64,
    /// Up to 15 minutes of traffic, oldest first. `upstream_errors` is 0.
    pub history: Vec<HistoryStep>,
    /// The number of steps missing from `history`, because more than 250 resources were active.
    /// Reading a resource's history gives it priority for the next 15 minutes.
    pub omitted_steps: usize,
}

/// Token usage for one consumer and model, across a namespace's existing routes.
#[derive(Clone, Serialize, Deserialize, JsonSchema)]
pub struct TokenFigures {
    pub namespace: String,
    /// The consumer's name. Null for unauthenticated requests.
    pub consumer: Option<String>,
    /// The model's name, or `other` for models without a price.
    pub model: String,
    pub input: u64,
    pub cached: u64,
    pub output: u64,
    /// The cost, in the currency of the configured prices.
    pub cost: f64,
}

/// Request statistics for the last five minutes.
#[derive(Clone, Serialize, Deserialize, JsonSchema)]
pub struct WindowFigures {
    /// The exact window length in seconds: 270 to 300, or less shortly after startup.
    pub seconds: f64,
    pub requests: u64,
    pub requests_per_second: f64,
    /// The number of 5xx responses, equivalent gRPC errors and incomplete responses.
    pub errors: u64,
    /// The number of 4xx responses and equivalent gRPC errors.
    pub client_errors: u64,
    /// The fraction of requests counted in `errors`, from 0 to 1. Null if there were no requests.
    pub error_rate: Option<f64>,
    /// A description of the most frequent cause of `errors`. Not reported for a module.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub main_cause: Option<String>,
    /// The number of attempts with a 5xx, missing or broken response, even if a retry succeeded.
    /// Not reported for a single resource.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub upstream_errors: Option<u64>,
    /// The CPU time in milliseconds. Reported only for a module.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cpu_ms: Option<f64>,
    #[serde(flatten)]
    pub latency: Percentiles,
}

#[derive(Clone, Copy, Serialize, Deserialize, JsonSchema)]
pub struct Percentiles {
    /// The median time to the response headers. All percentiles exclude `errors` and
    /// `client_errors`, and are null if there were no other requests.
    pub latency_p50_ms: Option<f64>,
    pub latency_p95_ms: Option<f64>,
    pub latency_p99_ms: Option<f64>,
}

/// Statistics for the requests that completed in one interval.
#[derive(Clone, Serialize, Deserialize, JsonSchema)]
pub struct HistoryStep {
    /// The end of the interval.
    #[schemars(extend("format" = "date-time"))]
    pub time: String,
    pub per_second: Rates,
    /// Milliseconds of CPU time per second. Reported only for a module.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cpu_ms_per_second: Option<f64>,
    #[serde(flatten)]
    pub latency: Percentiles,
}

#[derive(Clone, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct Rates {
    #[serde(rename = "1xx")]
    pub informational: f64,
    #[serde(rename = "2xx")]
    pub successful: f64,
    #[serde(rename = "3xx")]
    pub redirection: f64,
    #[serde(rename = "4xx")]
    pub client_error: f64,
    #[serde(rename = "5xx")]
    pub server_error: f64,
    pub requests: f64,
    pub errors: f64,
    pub upstream_errors: f64,
}

/// Statistics for a route, combining both versions during a rollout.
#[derive(Clone, Serialize, Deserialize, JsonSchema)]
pub struct RouteFigures {
    pub namespace: String,
    pub route: String,
    pub figures: WindowFigures,
}
