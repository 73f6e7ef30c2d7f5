//! The configuration of health checks.

use crate::units::{Duration, Statuses};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Endpoint health checks, disabled by default. If no endpoint is healthy, all endpoints receive
/// requests.
#[non_exhaustive]
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct HealthConfig {
    /// Active health checks, which probe each endpoint periodically.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub active: Option<ActiveConfig>,
    /// Passive health checks (outlier detection), which count failures in real traffic.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub passive: Option<PassiveConfig>,
}

/// Active health checks, which send `GET` requests or gRPC calls on separate connections. A
/// `tcp://` endpoint only has to accept the connection, unless `path`, `statuses` or `host` differs
/// from its default. In that case, the endpoint receives connections only while it passes the
/// check.
#[non_exhaustive]
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct ActiveConfig {
    /// Path to request, with an optional query string. The path in the endpoint's URL is not
    /// prepended. Default `/`.
    #[schemars(regex(pattern = "^/[!-~]*$"), extend("x-expect" = "a path without spaces, such as `/health`"))]
    pub path: String,
    /// Time between two checks. Default 5s.
    pub interval: Duration,
    /// Timeout for a check, including the time to connect. Default 1s.
    pub timeout: Duration,
    /// Number of consecutive successes that make an endpoint healthy again. Default 2.
    #[schemars(range(min = 1, max = 1000))]
    pub healthy: u32,
    /// Number of consecutive failures that make an endpoint unhealthy. Default 3.
    #[schemars(range(min = 1, max = 1000))]
    pub unhealthy: u32,
    /// Response statuses that count as successes. Default 200-399.
    pub statuses: Vec<Statuses>,
    /// Port to send health checks to. Default: the endpoint's port.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1))]
    pub port: Option<u16>,
    /// `Host` header for health checks. Default: the endpoint's host.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(regex(pattern = "^[!-~]+$"), extend("x-expect" = "a host without spaces, such as `example.com`"))]
    pub host: Option<String>,
    /// Calls the gRPC health service (`grpc.health.v1`) instead of requesting `path`, and expects
    /// `SERVING`. `{}` checks the whole server. The service must use HTTP/2.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub grpc: Option<GrpcCheckConfig>,
}

/// An active health check that uses the gRPC health service.
#[non_exhaustive]
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct GrpcCheckConfig {
    /// Name under which the server reports the health of a service, such as `shop.Orders`. Default:
    /// the whole server.
    #[serde(skip_serializing_if = "String::is_empty")]
    #[schemars(length(max = 1024))]
    pub service: String,
}

/// Passive health checks, which temporarily eject an endpoint whose requests fail.
#[non_exhaustive]
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct PassiveConfig {
    /// Number of failures within `window` that ejects an endpoint. A failure is a missing or broken
    /// response, or a 5xx status other than 501 and 505. Default 5.
    #[schemars(range(min = 1, max = 10_000))]
    pub failures: u32,
    /// Time window over which failures are counted. Default 10s.
    pub window: Duration,
    /// How long an endpoint stays ejected. If the endpoint was down, successful active checks
    /// restore it sooner. Default 30s.
    pub eject_for: Duration,
    /// Maximum fraction of endpoints that can be ejected at the same time. With SRV records, the
    /// limit applies to each priority group, unless a later group is healthy. Default 0.5.
    #[schemars(range(min = 0.0, max = 1.0))]
    pub max_ejected: f64,
}

/// ```
/// use dgate_core::upstream::{ActiveConfig, HealthConfig, PassiveConfig};
/// use std::time::Duration;
///
/// let checks = HealthConfig::default()
///     .active(ActiveConfig::new("/healthz").interval(Duration::from_secs(2)))
///     .passive(PassiveConfig::default().failures(3));
/// let upstream = dgate_core::Upstream::builder().health_check(checks);
/// ```
impl HealthConfig {
    /// Enables active health checks.
    #[must_use]
    pub fn active(mut self, config: ActiveConfig) -> Self {
        self.active = Some(config);
        self
    }

    /// Enables passive health checks.
    #[must_use]
    pub fn passive(mut self, config: PassiveConfig) -> Self {
        self.passive = Some(config);
        self
    }
}

impl PassiveConfig {
    /// Sets the number of failures that ejects an endpoint.
    #[must_use]
    pub fn failures(mut self, count: u32) -> Self {
        self.failures = count;
        self
    }

    /// Sets the time over which failures are counted.
    #[must_use]
    pub fn window(mut self, time: std::time::Duration) -> Self {
        self.window = time.into();
        self
    }

    /// Sets how long an endpoint stays ejected.
    #[must_use]
    pub fn eject_for(mut self, time: std::time::Duration) -> Self {
        self.eject_for = time.into();
        self
    }

    /// Sets the fraction of endpoints that can be ejected at the same time.
    #[must_use]
    pub fn max_ejected(mut self, fraction: f64) -> Self {
        self.max_ejected = fraction;
        self
    }
}

impl ActiveConfig {
    /// Creates a check that requests `path`, with the default timing.
    pub fn new(path: impl Into<String>) -> Self {
        Self {
            path: path.into(),
            ..Self::default()
        }
    }

    /// Sets the time between two checks.
    #[must_use]
    pub fn interval(mut self, time: std::time::Duration) -> Self {
        self.interval = time.into();
        self
    }

    /// Sets the timeout for a check.
    #[must_use]
    pub fn timeout(mut self, time: std::time::Duration) -> Self {
        self.timeout = time.into();
        self
    }

    /// Sets the number of consecutive successes that make an endpoint healthy.
    #[must_use]
    pub fn healthy(mut self, count: u32) -> Self {
        self.healthy = count;
        self
    }

    /// Sets the number of consecutive failures that make an endpoint unhealthy.
    #[must_use]
    pub fn unhealthy(mut self, count: u32) -> Self {
        self.unhealthy = count;
        self
    }

    /// Returns whether any HTTP-specific setting differs from its default, in which case health
    /// checks send a request even to `tcp://` endpoints.
    pub fn describes_request(&self) -> bool {
        let default = Self::default();
        self.path != default.path || self.statuses != default.statuses || self.host.is_some()
    }
}

impl Default for ActiveConfig {
    fn default() -> Self {
        Self {
            path: "/".to_owned(),
            interval: Duration::from_secs(5),
            timeout: Duration::from_secs(1),
            healthy: 2,
            unhealthy: 3,
            statuses: vec![Statuses::new(200, 399)],
            port: None,
            host: None,
            grpc: None,
        }
    }
}

impl Default for PassiveConfig {
    fn default() -> Self {
        Self {
            failures: 5,
            window: Duration::from_secs(10),
            eject_for: Duration::from_secs(30),
            max_ejected: 0.5,
        }
    }
}
