//! Retry configuration: retry conditions, backoff and the per-service retry budget.

use crate::error::{Error, ErrorKind};
use crate::exchange::Exchange;
use crate::units::{Duration, Size};
use crate::values::backoff::ExponentialBackoff;
use http::{Method, StatusCode};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering::Relaxed};
use std::time::{self, Instant};

/// The maximum number of times that `backoff.base` is doubled.
const MAX_DOUBLINGS: u32 = 16;

/// The retry policy. Retries are enabled by default; `attempts: 0` disables them.
#[non_exhaustive]
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct RetryConfig {
    /// Number of retries after the first attempt, at most 100. A failed connection does not count
    /// as long as there is an untried endpoint. Default 2.
    #[schemars(range(max = 100))]
    pub attempts: u32,
    /// Errors and response statuses that are retried. Default: connect_failure, reset, timeout,
    /// 502, 503, 504.
    pub on: Vec<Condition>,
    /// Methods that can be retried. After a failed connection, any method is retried. Default: GET,
    /// HEAD, OPTIONS, PUT, DELETE, TRACE (RFC 9110 §9.2.2).
    pub methods: Vec<String>,
    /// Exponential backoff before each retry: a random delay up to `base × 2^n`, capped at `max`
    /// ("full jitter").
    pub backoff: Backoff,
    /// Maximum time that one attempt waits for the response headers. If `timeouts.attempt` is also
    /// set, the shorter timeout applies.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub per_try_timeout: Option<Duration>,
    /// A retry budget for the whole service, which prevents retries from overloading it.
    pub budget: BudgetConfig,
    /// Maximum size of a request body that is buffered for a retry. Default 64KiB.
    pub max_body: Size,
    #[serde(skip)]
    retry_if: Option<RetryIf>,
}

type IsRetryable = dyn Fn(&(dyn std::error::Error + 'static)) -> bool + Send + Sync;

/// The predicate passed to [`RetryConfig::retry_if`].
#[derive(Clone)]
struct RetryIf(Arc<IsRetryable>);

// Applications may rely on these auto traits, which a boxed closure would otherwise remove.
impl std::panic::UnwindSafe for RetryIf {}
impl std::panic::RefUnwindSafe for RetryIf {}

impl PartialEq for RetryIf {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

impl std::fmt::Debug for RetryIf {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("RetryIf")
    }
}

/// Exponential backoff between attempts.
#[non_exhaustive]
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct Backoff {
    /// Maximum delay before the first retry. Default 25ms.
    pub base: Duration,
    /// Maximum delay before any retry. This is also the longest `Retry-After` that the gateway
    /// waits for. Default 1s.
    pub max: Duration,
    /// Minimum delay before a retry. The random delay is added to this value. Default: none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub min: Option<Duration>,
}

/// The retry budget of a service.
#[non_exhaustive]
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct BudgetConfig {
    /// Average number of retries allowed per request. Failed connections do not count. Default 0.2.
    #[schemars(range(min = 0.0, max = 10.0))]
    pub ratio: f64,
    /// Retries per second that are always allowed. Default 10.
    pub min_per_sec: u32,
}

/// A reason for a retry.
#[non_exhaustive]
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(with = "ConditionSchema")]
pub enum Condition {
    /// `connect_failure`: the connection attempt failed or timed out.
    ConnectFailure,
    /// `reset`: the connection ended before the response.
    Reset,
    /// `timeout`: the upstream did not respond in time.
    Timeout,
    /// A status code from 400 to 599, such as 429 or 503.
    #[serde(untagged)]
    Status(u16),
}

#[derive(JsonSchema)]
#[serde(untagged)]
#[allow(
    dead_code,
    reason = "the schema of Condition, for messages and documentation"
)]
enum ConditionSchema {
    Word(ConditionWord),
    Status(#[schemars(range(min = 400, max = 599))] u16),
}

#[derive(JsonSchema)]
#[serde(rename_all = "snake_case")]
#[allow(
    dead_code,
    reason = "the schema of Condition, for messages and documentation"
)]
enum ConditionWord {
    ConnectFailure,
    Reset,
    Timeout,
}

impl<'de> Deserialize<'de> for Condition {
    fn deserialize<D: serde::Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        match serde_json::Value::deserialize(from)? {
            serde_json::Value::String(text) => match text.as_str() {
                "connect_failure" => Ok(Self::ConnectFailure),
                "reset" => Ok(Self::Reset),
                "timeout" => Ok(Self::Timeout),
                other => Err(serde::de::Error::custom(format!(
                    "unknown retry condition `{other}`"
                ))),
            },
            serde_json::Value::Number(n) if n.as_u64().is_some_and(|n| (400..600).contains(&n)) => {
                Ok(Self::Status(n.as_u64().unwrap_or(500) as u16))
            }
            other => Err(serde::de::Error::custom(format!(
                "invalid retry condition {other}"
            ))),
        }
    }
}

impl Default for RetryConfig {
    fn default() -> Self {
        Self {
            attempts: 2,
            on: vec![
                Condition::ConnectFailure,
                Condition::Reset,
                Condition::Timeout,
                Condition::Status(502),
                Condition::Status(503),
                Condition::Status(504),
            ],
            methods: ["GET", "HEAD", "OPTIONS", "PUT", "DELETE", "TRACE"]
                .map(str::to_owned)
                .to_vec(),
            backoff: Backoff::default(),
            per_try_timeout: None,
            budget: BudgetConfig::default(),
            max_body: Size::kib(64),
            retry_if: None,
        }
    }
}

impl Default for Backoff {
    fn default() -> Self {
        Self {
            base: time::Duration::from_millis(25).into(),
            max: time::Duration::from_secs(1).into(),
            min: None,
        }
    }
}

impl Default for BudgetConfig {
    fn default() -> Self {
        Self {
            ratio: 0.2,
            min_per_sec: 10,
        }
    }
}

impl RetryConfig {
    /// Sets the number of retries.
    pub fn attempts(mut self, attempts: u32) -> Self {
        self.attempts = attempts;
        self
    }
    /// Sets a predicate that decides whether to retry errors that DGate does not recognise.
    /// `methods`, `attempts` and the retry budget still apply.
    pub fn retry_if(
        mut self,
        decide: impl Fn(&(dyn std::error::Error + 'static)) -> bool + Send + Sync + 'static,
    ) -> Self {
        self.retry_if = Some(RetryIf(Arc::new(decide)));
        self
    }
    /// Sets the errors and statuses that are retried.
    #[must_use]
    pub fn on(mut self, conditions: impl IntoIterator<Item = Condition>) -> Self {
        self.on = conditions.into_iter().collect();
        self
    }

    /// Sets the maximum size of a request body that is buffered for a retry.
    #[must_use]
    pub fn max_body(mut self, size: Size) -> Self {
        self.max_body = size;
        self
    }

    /// Sets the maximum delays before the first retry (`base`) and before any retry (`max`).
    #[must_use]
    pub fn backoff(mut self, base: time::Duration, max: time::Duration) -> Self {
        self.backoff.base = base.into();
        self.backoff.max = max.into();
        self
    }

    /// Sets the timeout for each attempt.
    pub fn per_try_timeout(mut self, limit: time::Duration) -> Self {
        self.per_try_timeout = Some(limit.into());
        self
    }
}

/// A [`RetryConfig`] combined with the state of its retry budget.
#[derive(Debug)]
pub struct RetryPolicy {
    config: RetryConfig,
    methods: Vec<Method>,
    budget: Budget,
    /// A separate budget, so that retries of shadow requests never consume the budget for real
    /// requests.
    shadow_budget: Budget,
}

impl RetryPolicy {
    /// Creates a policy with a new retry budget. Invalid method names are ignored, because
    /// configurations are validated earlier.
    pub fn new(config: RetryConfig) -> Self {
        let methods = config
            .methods
            .iter()
            .filter_map(|m| m.parse().ok())
            .collect();
        Self {
            methods,
            budget: Budget::new(&config.budget),
            shadow_budget: Budget::new(&config.budget),
            config,
        }
    }
    /// Makes this policy a rollout candidate that shares its retry budget with `live`.
    pub(crate) fn sharing_with(mut self, live: &Self) -> Self {
        self.budget.bucket = live.budget.bucket.clone();
        self
    }
    /// Returns the retry configuration.
    pub fn config(&self) -> &RetryConfig {
        &self.config
    }
    /// Maximum number of retries.
    pub fn attempts(&self) -> u32 {
        self.config.attempts
    }
    /// Returns the timeout for each attempt, if any.
    pub fn per_try_timeout(&self) -> Option<time::Duration> {
        self.config.per_try_timeout.map(Into::into)
    }
    /// Returns the service's retry budget.
    pub fn budget(&self) -> &Budget {
        &self.budget
    }
    pub(super) fn budget_for(&self, ctx: &Exchange) -> &Budget {
        if ctx.is_shadow() {
            &self.shadow_budget
        } else {
            &self.budget
        }
    }
    pub(crate) fn max_body(&self) -> u64 {
        self.config.max_body.bytes()
    }
    pub(crate) fn retries_method(&self, method: &Method) -> bool {
        self.methods.contains(method)
    }
    pub(super) fn retries_connect(&self) -> bool {
        self.config.on.contains(&Condition::ConnectFailure)
    }
    pub(crate) fn retries_status(&self, status: StatusCode) -> bool {
        let failed = status.is_client_error() || status.is_server_error();
        failed && self.config.on.contains(&Condition::Status(status.as_u16()))
    }
    pub(super) fn retries_error(&self, error: &Error) -> bool {
        match error.kind() {
            _ if error.is_final() => false,
            ErrorKind::UpstreamReset => self.config.on.contains(&Condition::Reset),
            ErrorKind::UpstreamTimeout => self.config.on.contains(&Condition::Timeout),
            ErrorKind::Internal => {
                match (&self.config.retry_if, std::error::Error::source(error)) {
                    (Some(RetryIf(decide)), Some(cause)) => decide(cause),
                    _ => false,
                }
            }
            _ => false,
        }
    }
    /// Returns the delay before retry number `retry_number`, counting from 1, or `None` if
    /// `Retry-After` exceeds the configured backoff.
    pub(super) fn delay_before(
        &self,
        retry_number: u32,
        retry_after: Option<time::Duration>,
    ) -> Option<time::Duration> {
        let max: time::Duration = self.config.backoff.max.into();
        let min = self
            .config
            .backoff
            .min
            .map_or(time::Duration::ZERO, Into::into);
        if let Some(retry_after) = retry_after {
            return (retry_after <= max.max(min)).then_some(retry_after.max(min));
        }
        let base: time::Duration = self.config.backoff.base.into();
        let ceiling =
            ExponentialBackoff::new(base, max).delay((retry_number - 1).min(MAX_DOUBLINGS));
        Some(min.saturating_add(ceiling.mul_f64(fastrand::f64())))
    }
}

/// A retry budget, implemented as a token bucket.
///
/// Each request adds `ratio` tokens, each second adds `min_per_sec` tokens, and each retry consumes
/// one. The bucket starts with one second's worth of `min_per_sec` and holds at most ten seconds'
/// worth.
#[derive(Debug)]
pub struct Budget {
    bucket: Arc<Bucket>,
    /// The credit per request. All amounts are in thousandths of a token.
    deposit: i64,
    refill_per_ms: i64,
    capacity: i64,
}

#[derive(Debug)]
struct Bucket {
    /// In thousandths of a token.
    tokens: AtomicI64,
    begun: Instant,
    refilled_ms: AtomicU64,
}

impl Budget {
    fn new(config: &BudgetConfig) -> Self {
        let refill_per_ms = i64::from(config.min_per_sec);
        Self {
            bucket: Arc::new(Bucket {
                tokens: AtomicI64::new(refill_per_ms * 1000),
                begun: Instant::now(),
                refilled_ms: AtomicU64::new(0),
            }),
            deposit: (config.ratio * 1000.0) as i64,
            refill_per_ms,
            capacity: (refill_per_ms * 10_000).max(10_000),
        }
    }

    /// Credits the retry budget for one request.
    pub fn deposit(&self) {
        if self.bucket.tokens.load(Relaxed) < self.capacity {
            self.bucket.tokens.fetch_add(self.deposit, Relaxed);
        }
    }

    /// Consumes one retry token. Returns `false` if the budget is exhausted.
    pub fn withdraw(&self) -> bool {
        let bucket = &*self.bucket;
        let now = bucket.begun.elapsed().as_millis() as u64;
        let last = bucket.refilled_ms.swap(now, Relaxed);
        let elapsed_ms = now.saturating_sub(last).min(10_000) as i64;
        let refill = self.refill_per_ms.saturating_mul(elapsed_ms);
        let _ = bucket.tokens.try_update(Relaxed, Relaxed, |tokens: i64| {
            Some((tokens + refill).min(self.capacity))
        });
        bucket
            .tokens
            .try_update(Relaxed, Relaxed, |tokens: i64| {
                (tokens >= 1000).then_some(tokens - 1000)
            })
            .is_ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn budget_allows_the_minimum_and_then_the_ratio() {
        let budget = Budget::new(&BudgetConfig {
            ratio: 0.5,
            min_per_sec: 0,
        });
        assert!(!budget.withdraw());
        for _ in 0..10 {
            budget.deposit();
        }
        assert_eq!((0..20).filter(|_| budget.withdraw()).count(), 5);
    }

    #[test]
    fn delays_are_capped_and_honor_a_short_retry_after() {
        let policy = RetryPolicy::new(RetryConfig::default());
        for retry_number in 1..20 {
            assert!(
                policy
                    .delay_before(retry_number, None)
                    .is_some_and(|p| p <= time::Duration::from_secs(1))
            );
        }
        assert_eq!(
            policy.delay_before(1, Some(time::Duration::from_millis(700))),
            Some(time::Duration::from_millis(700))
        );
        assert_eq!(
            policy.delay_before(1, Some(time::Duration::from_secs(7))),
            None
        );
    }

    #[test]
    fn parses_and_prints_retry_conditions() {
        let text = r#"["connect_failure","reset","timeout",429,502]"#;
        let on: Vec<Condition> = serde_json::from_str(text).expect("valid conditions");
        assert_eq!(serde_json::to_string(&on).expect("conditions print"), text);
        assert!(serde_json::from_str::<Condition>("200").is_err());
    }
}
