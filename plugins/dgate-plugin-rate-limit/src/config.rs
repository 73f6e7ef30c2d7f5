//! Configuration for the `rate-limit` plugin. [`Fields`] is the deserialized form, which accepts
//! fractional and larger limits than the public fields of [`RateLimitConfig`] can hold.

use crate::plans::{Plan, PlanLimit, Plans};
use dgate_core::quota::Period;
use dgate_core::units::Duration;
use dgate_core::{Exchange, FieldError, Key, Setup};
use http::StatusCode;
use schemars::{JsonSchema, Schema, SchemaGenerator};
use serde::{Deserialize, Serialize};
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::num::NonZeroU32;

const MIN_AMOUNT: f64 = 0.000_001;

/// The largest integer allowed in a structured header field. An `f64` represents it exactly.
pub(crate) const MAX_AMOUNT: f64 = 999_999_999_999_999.0;

/// Accounts with a shorter window do not survive a restart.
const MIN_STORED_WINDOW: std::time::Duration = std::time::Duration::from_secs(3600);

/// The configuration for a rate limit or quota.
#[non_exhaustive]
#[derive(Clone, Debug, Deserialize)]
#[serde(from = "Fields")]
pub struct RateLimitConfig {
    /// Maximum number of requests per key in a window, at most 1000000 per second.
    pub limit: NonZeroU32,
    /// The time window that `limit` applies to.
    pub window: Duration,
    /// The maximum number of requests in a burst. Defaults to `limit`.
    pub burst: Option<NonZeroU32>,
    /// How requests are grouped for counting, such as by client IP address or consumer.
    pub by: Key,
    /// Whether requests are counted per node or across all gateways.
    pub scope: Scope,
    /// The HTTP status returned when the limit is exceeded.
    pub status: u16,
    /// Also sends the rate limit headers defined by earlier IETF drafts.
    pub legacy_headers: bool,
    /// The unit of `limit` and `burst`.
    pub count: Count,
    /// The name of a numeric consumer metadata field that overrides `limit`.
    pub limit_from: Option<String>,
    /// The name of a shared counter. Plugin entries in a namespace that use the same zone count
    /// requests together.
    pub zone: Option<String>,
    /// The number of requests within `burst` that are reserved for the zone's other plugin entries.
    pub reserve: u32,
    /// Makes the limit a calendar quota, which ignores `window`.
    pub period: Option<Period>,
    /// Whether requests above the limit are rejected.
    pub enforce: bool,
    pub(crate) plans: Option<Plans>,
    has_explicit_window: bool,
    /// Whether a quota or a budget counts by consumer only because `by` is omitted.
    has_default_quota_key: bool,
    /// The configured limit, if `limit` cannot represent it exactly.
    wide_limit: Option<f64>,
    /// The configured burst, if `burst` cannot represent it exactly.
    wide_burst: Option<f64>,
}

/// Applies rate limits and quotas to requests, tokens or cost.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, rename = "RateLimitConfig")]
struct Fields {
    /// The allowance per key in each window or period, in the unit selected by `count`. At most
    /// 1000000 requests per second.
    #[schemars(with = "f64", range(min = MIN_AMOUNT, max = MAX_AMOUNT))]
    limit: Amount,
    /// Time window of `limit`. The allowance refills continuously, not all at once. Default 1m.
    #[schemars(with = "Duration", default = "minute")]
    window: Option<Duration>,
    /// Makes the limit a quota that resets at the start of each `minute`, `hour`, `day` or `month`,
    /// in UTC. Excludes `window` and `burst`.
    period: Option<Period>,
    /// With `false`, requests above the limit pass, and the access log and a metric report them.
    /// Default true.
    #[serde(default = "enabled")]
    enforce: bool,
    /// Maximum burst size: how much of the allowance can be used at one time. By default, `limit`.
    #[schemars(with = "Option<f64>", range(min = MIN_AMOUNT, max = MAX_AMOUNT))]
    burst: Option<Amount>,
    /// The key to limit by: `client_ip` (the /64 network for IPv6), `consumer`, `metadata:NAME`
    /// (consumers with the same value in that field share a limit), `header:NAME`, `route` or
    /// `global` (one limit for all requests). Requests without the consumer or header are limited
    /// by IP address. By default, `consumer` if `period`, `plans` or `limit_from` is set or `count`
    /// is `tokens` or `cost`, and otherwise `client_ip`.
    by: Option<Key>,
    /// With `node`, each gateway has its own counter. With `cluster`, all gateways in a cluster, or
    /// with the same `counters` server, share one counter. By default, `cluster` if `period` is
    /// set or `count` is `tokens` or `cost`, and otherwise `node`.
    scope: Option<Scope>,
    /// Status code for throttled requests. Default 429.
    #[serde(default = "too_many")]
    #[schemars(range(min = 400, max = 599))]
    status: u16,
    /// Also sends `RateLimit-Limit`, `RateLimit-Remaining` and `RateLimit-Reset`, for clients that
    /// use earlier drafts. Default false.
    #[serde(default)]
    legacy_headers: bool,
    /// What to count: `requests`, or the `tokens` or `cost` reported by the `token-usage` plugin.
    /// Default `requests`.
    #[serde(default)]
    count: Count,
    /// The limit of each consumer group, or `none` for no limit. The highest of a consumer's plans
    /// applies. Consumers without a plan get `limit`.
    #[schemars(with = "Option<BTreeMap<String, PlanLimit>>")]
    plans: Option<Plans>,
    /// A numeric field in the consumer's `metadata` that overrides `limit` and `plans`.
    #[serde(default)]
    #[schemars(length(min = 1))]
    limit_from: Option<String>,
    /// Name of a shared counter. Plugin entries in a namespace share the counter if their zone and
    /// other settings are the same.
    #[serde(default)]
    #[schemars(length(min = 1, max = 512))]
    zone: Option<String>,
    /// Number of requests in `burst` that this entry reserves for other entries in its `zone`. Each
    /// entry can have a different value.
    #[serde(default)]
    reserve: u32,
}

/// A number of requests or tokens, or a cost.
#[derive(Clone, Copy, Deserialize)]
#[serde(try_from = "f64")]
struct Amount(f64);

impl TryFrom<f64> for Amount {
    type Error = String;

    fn try_from(number: f64) -> Result<Self, String> {
        if (MIN_AMOUNT..=MAX_AMOUNT).contains(&number) {
            return Ok(Self(number));
        }
        Err(format!(
            "expected a number from {MIN_AMOUNT} to {MAX_AMOUNT}"
        ))
    }
}

impl Amount {
    fn to_nonzero_u32(self) -> NonZeroU32 {
        NonZeroU32::new(self.0 as u32).unwrap_or(NonZeroU32::MIN)
    }

    /// Returns the original number if converting it to `NonZeroU32` would lose information.
    fn unrepresentable_value(self) -> Option<f64> {
        (f64::from(self.to_nonzero_u32().get()) != self.0).then_some(self.0)
    }
}

impl From<Fields> for RateLimitConfig {
    fn from(fields: Fields) -> Self {
        let is_quota = fields.period.is_some() || fields.count != Count::Requests;
        let has_consumer_limits = fields.plans.is_some() || fields.limit_from.is_some();
        let default_scope = if is_quota {
            Scope::Cluster
        } else {
            Scope::Node
        };
        let default_key = if is_quota || has_consumer_limits {
            Key::Consumer
        } else {
            Key::ClientIp
        };
        Self {
            limit: fields.limit.to_nonzero_u32(),
            window: fields.window.unwrap_or_else(minute),
            period: fields.period,
            enforce: fields.enforce,
            has_explicit_window: fields.window.is_some(),
            has_default_quota_key: is_quota && !has_consumer_limits && fields.by.is_none(),
            burst: fields.burst.map(Amount::to_nonzero_u32),
            by: fields.by.unwrap_or(default_key),
            scope: fields.scope.unwrap_or(default_scope),
            status: fields.status,
            legacy_headers: fields.legacy_headers,
            count: fields.count,
            plans: fields.plans,
            limit_from: fields.limit_from,
            zone: fields.zone,
            reserve: fields.reserve,
            wide_limit: fields.limit.unrepresentable_value(),
            wide_burst: fields.burst.and_then(Amount::unrepresentable_value),
        }
    }
}

impl JsonSchema for RateLimitConfig {
    fn schema_name() -> Cow<'static, str> {
        Fields::schema_name()
    }
    fn schema_id() -> Cow<'static, str> {
        Fields::schema_id()
    }
    fn inline_schema() -> bool {
        false
    }
    fn json_schema(generator: &mut SchemaGenerator) -> Schema {
        Fields::json_schema(generator)
    }
}

/// What a limit counts.
#[non_exhaustive]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(inline)]
pub enum Count {
    /// Requests, counted on arrival.
    #[default]
    Requests,
    /// Language model (LLM) tokens, counted when the response ends.
    Tokens,
    /// The cost of the language model tokens.
    Cost,
}

impl Count {
    pub(crate) fn word(self) -> &'static str {
        match self {
            Self::Requests => "requests",
            Self::Tokens => "tokens",
            Self::Cost => "cost",
        }
    }
}

/// Which gateways share a counter.
#[non_exhaustive]
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema,
)]
#[serde(rename_all = "snake_case")]
#[schemars(inline)]
pub enum Scope {
    /// Each node has its own counter.
    #[default]
    Node,
    /// All nodes in the cluster share one counter.
    Cluster,
}

fn minute() -> Duration {
    Duration::from_secs(60)
}

fn enabled() -> bool {
    true
}

fn too_many() -> u16 {
    429
}

impl RateLimitConfig {
    /// Limits each client IP address to `limit` requests per window.
    pub fn new(limit: NonZeroU32, window: std::time::Duration) -> Self {
        Self {
            limit,
            window: window.into(),
            burst: None,
            by: Key::default(),
            scope: Scope::default(),
            status: too_many(),
            legacy_headers: false,
            count: Count::default(),
            plans: None,
            limit_from: None,
            zone: None,
            reserve: 0,
            period: None,
            enforce: true,
            has_explicit_window: false,
            has_default_quota_key: false,
            wide_limit: None,
            wide_burst: None,
        }
    }

    /// Limits each client IP address to `limit` requests per second. A limit of 0 is treated as 1.
    pub fn per_second(limit: u32) -> Self {
        let limit = NonZeroU32::new(limit).unwrap_or(NonZeroU32::MIN);
        Self::new(limit, std::time::Duration::from_secs(1))
    }

    /// Sets the key by which requests are counted.
    pub fn by(mut self, key: Key) -> Self {
        self.by = key;
        self.has_default_quota_key = false;
        self
    }

    /// Sets the maximum number of requests in a burst.
    pub fn burst(mut self, burst: NonZeroU32) -> Self {
        self.burst = Some(burst);
        self.wide_burst = None;
        self
    }

    pub(crate) fn exact_limit(&self) -> f64 {
        self.wide_limit.unwrap_or(self.limit.get().into())
    }

    pub(crate) fn exact_burst(&self) -> f64 {
        let burst = self.burst.map(|burst| burst.get().into());
        self.wide_burst.or(burst).unwrap_or(self.exact_limit())
    }

    pub(crate) fn has_long_window(&self) -> bool {
        self.window.get() >= MIN_STORED_WINDOW
    }

    /// Whether the limit uses budget accounts instead of token buckets.
    pub(crate) fn is_budget(&self) -> bool {
        !self.is_fixed_window() || self.is_by_consumer() && self.has_long_window()
    }

    /// Returns the settings that work only in a gateway, each with what happens elsewhere.
    pub(crate) fn settings_for_gateway(&self) -> Vec<(&'static str, &'static str)> {
        const NOT_STORED: &str = "a restart resets the counts";
        let mut settings = Vec::new();
        if self.scope == Scope::Cluster {
            settings.push(("/scope", "each process counts alone"));
        }
        if self.zone.is_some() {
            settings.push(("/zone", "each layer counts alone"));
        }
        if self.period.is_some() {
            settings.push(("/period", NOT_STORED));
        } else if self.is_budget() && self.has_long_window() {
            settings.push(("/window", NOT_STORED));
        }
        settings
    }

    /// Whether a quota or a budget without `by` counts for each consumer where one is identified,
    /// and otherwise like `by: client_ip`.
    pub(crate) fn is_quota_with_default_key(&self) -> bool {
        self.has_default_quota_key && self.by == Key::Consumer
    }

    /// Whether accounts belong to consumers, or to teams of consumers.
    pub(crate) fn is_by_consumer(&self) -> bool {
        matches!(self.by, Key::Consumer | Key::Metadata(_))
    }

    /// A suffix for the counter name, so that an unenforced limit never consumes an enforced
    /// limit's tokens.
    pub(crate) fn unenforced_suffix(&self) -> &'static str {
        if self.enforce { "" } else { " trial" }
    }

    /// The name of the setting that lets the limit differ between consumers, if any.
    pub(crate) fn consumer_limit_setting(&self) -> Option<&'static str> {
        if self.plans.is_some() {
            return Some("plans");
        }
        self.limit_from.is_some().then_some("limit_from")
    }

    /// Returns the plan of the request's consumer.
    pub(crate) fn plan(&self, ctx: &Exchange) -> Option<Plan<'_>> {
        self.plans.as_ref()?.highest(&ctx.identity()?.groups)
    }

    /// Whether every key gets the same number of requests in a `window`.
    pub(crate) fn is_fixed_window(&self) -> bool {
        self.count == Count::Requests
            && self.consumer_limit_setting().is_none()
            && self.period.is_none()
    }

    /// Names the limit in logs, metrics and the Admin API.
    pub(crate) fn display_location(&self, setup: &Setup) -> String {
        match &self.zone {
            Some(zone) if !setup.is_secret("/zone") => format!("zone/{zone}"),
            _ if !setup.place.is_empty() => setup.place.clone(),
            _ if setup.namespace.is_empty() => "global".to_owned(),
            _ => "namespace".to_owned(),
        }
    }

    /// Checks constraints that the schema cannot express. Returns the status code for rejected
    /// requests.
    pub(crate) fn validate(&self) -> Result<StatusCode, FieldError> {
        if self.window.is_zero() {
            let detail = "the window must be longer than 0s";
            return Err(FieldError::new("/window", detail));
        }
        for (pointer, unrepresentable_value) in
            [("/limit", self.wide_limit), ("/burst", self.wide_burst)]
        {
            let Some(number) = unrepresentable_value else {
                continue;
            };
            let expected = match self.count {
                Count::Requests => "expected a whole number of requests, from 1 to 4294967295",
                Count::Tokens if number.fract() > 0.0 => "expected a whole number of tokens",
                Count::Tokens | Count::Cost => continue,
            };
            return Err(FieldError::new(pointer, expected));
        }
        if let Some(plans) = &self.plans {
            plans.validate(self.count == Count::Cost)?;
        }
        if let Some(setting) = self.consumer_limit_setting()
            && matches!(self.by, Key::Route | Key::Global)
        {
            let detail = format!(
                "with `by: {}`, consumers share a count, so they cannot have their own limits: set `by: consumer`",
                self.by
            );
            return Err(FieldError::new(format!("/{setting}"), detail));
        }
        self.validate_period()?;
        self.validate_reserve()?;
        StatusCode::from_u16(self.status)
            .ok()
            .filter(|status| status.is_client_error() || status.is_server_error())
            .ok_or_else(|| FieldError::new("/status", "expected a status from 400 to 599"))
    }

    fn validate_period(&self) -> Result<(), FieldError> {
        if self.period.is_none() {
            return Ok(());
        }
        let field = if self.has_explicit_window {
            "window"
        } else if self.burst.is_some() {
            "burst"
        } else if self.reserve > 0 {
            "reserve"
        } else {
            return Ok(());
        };
        let detail = format!(
            "`period` cannot be combined with `{field}`: remove one, or list `rate-limit` twice for a quota and a rate"
        );
        Err(FieldError::new(format!("/{field}"), detail))
    }

    fn validate_reserve(&self) -> Result<(), FieldError> {
        if self.reserve == 0 {
            return Ok(());
        }
        let is_variable = self.count != Count::Requests || self.consumer_limit_setting().is_some();
        let detail = if self.zone.is_none() {
            "`reserve` requires a zone: set `zone`, or lower `burst` instead"
        } else if is_variable || self.scope == Scope::Cluster {
            "a reserve works only for requests with `scope: node`, and without `plans` or `limit_from`: remove it"
        } else if f64::from(self.reserve) >= self.exact_burst() {
            "`reserve` must be below `burst`, or every request would be rejected"
        } else {
            return Ok(());
        };
        Err(FieldError::new("/reserve", detail))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    #[test]
    fn defaults_depend_on_what_is_limited() {
        for (mut fields, by, scope) in [
            (json!({}), Key::ClientIp, Scope::Node),
            (json!({"limit_from": "plan"}), Key::Consumer, Scope::Node),
            (json!({"plans": {"pro": 2}}), Key::Consumer, Scope::Node),
            (json!({"period": "day"}), Key::Consumer, Scope::Cluster),
            (json!({"count": "tokens"}), Key::Consumer, Scope::Cluster),
            (json!({"count": "cost"}), Key::Consumer, Scope::Cluster),
            (
                json!({"count": "cost", "scope": "node"}),
                Key::Consumer,
                Scope::Node,
            ),
        ] {
            fields["limit"] = json!(1);
            let config: RateLimitConfig = serde_json::from_value(fields).unwrap();
            assert_eq!((config.by, config.scope), (by, scope));
        }
    }

    fn is_valid(mut config: Value) -> bool {
        config["limit"] = json!(1);
        serde_json::from_value::<RateLimitConfig>(config)
            .is_ok_and(|config| config.validate().is_ok())
    }

    #[test]
    fn a_plan_is_an_amount_or_none() {
        for limit in [json!(0), json!(5), json!("none")] {
            assert!(is_valid(json!({"plans": {"pro": limit}})), "{limit}");
        }
        for limit in [
            json!(null),
            json!(-1),
            json!(0.5),
            json!("50k"),
            json!(1e15),
        ] {
            assert!(!is_valid(json!({"plans": {"pro": limit}})), "{limit}");
        }
        assert!(is_valid(json!({"plans": {"pro": 0.5}, "count": "cost"})));
        assert!(!is_valid(json!({"plans": {"": 5}})));
    }

    #[test]
    fn plans_need_separate_counts() {
        let plans = json!({"pro": 5});
        assert!(is_valid(json!({"plans": plans, "by": "metadata:team"})));
        assert!(!is_valid(json!({"plans": plans, "by": "global"})));
        let reserve = json!({"plans": plans, "zone": "a", "burst": 5, "reserve": 1});
        assert!(!is_valid(reserve));
    }
}
