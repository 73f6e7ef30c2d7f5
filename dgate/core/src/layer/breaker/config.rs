//! The configuration of a circuit breaker.

use crate::units::{Duration, Statuses};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A circuit breaker, which temporarily stops sending requests to failing endpoints. Disabled by
/// default.
#[non_exhaustive]
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct BreakerConfig {
    /// Time window over which failed and slow requests are counted. Default 10s.
    pub window: Duration,
    /// Minimum number of requests in the window before `error_ratio` or `slow_ratio` can open the
    /// breaker. Default 20.
    #[schemars(range(min = 1, max = 100_000))]
    pub min_requests: u32,
    /// Ratio of failed requests that opens the breaker. Default 0.5.
    #[schemars(range(min = 0.0, max = 1.0))]
    pub error_ratio: f64,
    /// A request counts as slow when its response headers take this long, excluding time spent
    /// waiting for the client. Disabled by default.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub slow_call: Option<Duration>,
    /// Ratio of slow requests that opens the breaker. Default 0.5.
    #[schemars(range(min = 0.0, max = 1.0))]
    pub slow_ratio: f64,
    /// Number of consecutive failures that opens the breaker, regardless of the error ratio.
    /// Default none.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1))]
    pub consecutive_failures: Option<u32>,
    /// Status codes that count as failures, in addition to missing and broken responses. Ranges
    /// exclude 501 and 505. Default 500-599.
    pub failure_statuses: Vec<Statuses>,
    /// How long the breaker stays open. The time doubles whenever the trial requests fail. Default
    /// 5s.
    pub open_for: Duration,
    /// Maximum time that the breaker stays open. Default 60s.
    pub max_open_for: Duration,
    /// Number of trial requests allowed after `open_for` has elapsed. The breaker closes if they
    /// all succeed. Default 3.
    #[schemars(range(min = 1, max = 1000))]
    pub half_open_requests: u32,
    /// `endpoint`: one breaker for each endpoint. `service`: one for the whole service. Default
    /// endpoint.
    pub scope: Scope,
    /// What to serve while the circuit is open, instead of 503 `circuit_open`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub fallback: Option<FallbackConfig>,
}

/// What a circuit breaker protects.
#[non_exhaustive]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Scope {
    /// Each endpoint has its own circuit breaker.
    #[default]
    Endpoint,
    /// The whole service shares one circuit breaker.
    Service,
}

/// A fixed response or another service to use while the circuit is open.
#[non_exhaustive]
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct FallbackConfig {
    /// Status code of the fallback response. Default 503.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 200, max = 599))]
    pub status: Option<u16>,
    /// Body of the fallback response. A JSON object or array is sent as JSON, and anything else as
    /// plain text.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub body: Option<String>,
    /// A service in the same namespace that receives the request instead. That service's own
    /// fallback is not used.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub service: Option<String>,
}

impl Default for BreakerConfig {
    fn default() -> Self {
        Self {
            window: Duration::from_secs(10),
            min_requests: 20,
            error_ratio: 0.5,
            slow_call: None,
            slow_ratio: 0.5,
            consecutive_failures: None,
            failure_statuses: vec![Statuses::new(500, 599)],
            open_for: Duration::from_secs(5),
            max_open_for: Duration::from_secs(60),
            half_open_requests: 3,
            scope: Scope::Endpoint,
            fallback: None,
        }
    }
}

impl BreakerConfig {
    /// Sets the time over which failed and slow requests are counted.
    #[must_use]
    pub fn window(mut self, time: std::time::Duration) -> Self {
        self.window = time.into();
        self
    }

    /// Sets the ratio of failed requests that opens the circuit.
    #[must_use]
    pub fn error_ratio(mut self, ratio: f64) -> Self {
        self.error_ratio = ratio;
        self
    }

    /// Sets the number of consecutive failures that opens the circuit.
    #[must_use]
    pub fn consecutive_failures(mut self, count: u32) -> Self {
        self.consecutive_failures = Some(count);
        self
    }

    /// Sets the time after which a request counts as slow.
    #[must_use]
    pub fn slow_call(mut self, time: std::time::Duration) -> Self {
        self.slow_call = Some(time.into());
        self
    }

    /// Sets whether an upstream has one breaker, or one for each endpoint.
    #[must_use]
    pub fn scope(mut self, scope: Scope) -> Self {
        self.scope = scope;
        self
    }

    /// Sets the minimum number of calls required before the failure or slow-call ratio can open the
    /// circuit.
    pub fn min_requests(mut self, calls: u32) -> Self {
        self.min_requests = calls;
        self
    }
    /// Sets how long the circuit stays open the first time.
    pub fn open_for(mut self, time: std::time::Duration) -> Self {
        self.open_for = time.into();
        self
    }
}
