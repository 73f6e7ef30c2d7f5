//! A rollout's settings: its steps, how clients are assigned to versions, and its failure
//! thresholds.

use super::{Notify, Percent, Step};
use crate::input::{Diagnostic, NAME, Span};
use dgate_core::units::{Duration, Limit};
use dgate_core::upstream::HashKey;
use http::{HeaderName, HeaderValue};
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Serialize};
use std::borrow::Cow;

/// The longest interval in seconds: 30 days.
const MAX_INTERVAL: u64 = 30 * 24 * 3600;

/// The longest deadline in seconds: 365 days.
const MAX_DEADLINE: u64 = 365 * 24 * 3600;

/// The settings of a rollout (canary release).
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct Settings {
    /// The namespace to change. A namespace can have only one active rollout.
    #[schemars(pattern(NAME))]
    pub namespace: String,
    /// Increasing traffic percentages, optionally preceded by `shadow`, with `hold` allowed
    /// anywhere. The change is committed after the last step.
    #[schemars(length(min = 1, max = 100))]
    pub steps: Vec<Step>,
    /// Minimum time in each step, from 1 second to 30 days.
    pub interval: Duration,
    /// Time limit after which the rollout is aborted, from 1 second to 365 days. It includes time
    /// spent paused.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub deadline: Option<Duration>,
    /// The key that keeps a client on one version. Requests without the key are assigned by IP
    /// address.
    pub sticky: Sticky,
    /// Requests with this header always get the candidate.
    pub preview: Option<Preview>,
    /// Thresholds for how much worse the candidate may perform than the live version.
    pub guard: Guard,
    /// What happens when the candidate exceeds a `guard` threshold.
    pub on_failure: OnFailure,
    /// What happens when no request has tried a changed resource, such as a job or an idle route.
    #[serde(skip_serializing_if = "OnUntried::is_default")]
    pub on_untried: OnUntried,
    /// A webhook that receives a POST whenever the rollout changes state. It cannot be read back.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(extend("writeOnly" = true))]
    pub notify: Option<Notify>,
    /// Comment for the revision.
    #[schemars(length(max = 4096))]
    pub message: String,
}

/// A header that selects the candidate.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Preview {
    /// Name of the header.
    #[schemars(length(max = 256))]
    pub header: String,
    /// The header value that selects the candidate.
    #[schemars(length(min = 1, max = 1024))]
    pub value: String,
}

/// Thresholds for how much worse the candidate may perform than the live version in each step.
/// `none` disables a check.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct Guard {
    /// Minimum number of requests in each step that must use a changed resource on the candidate. 0
    /// also accepts resources that no request has tried.
    pub min_requests: u64,
    /// Allowed increase in 5xx responses and gateway errors, in percentage points.
    pub error_ratio: Limit<Percent>,
    /// Allowed relative increase in 99th percentile latency, measured up to the response headers.
    pub latency_p99: Limit<Percent>,
    /// Allowed number of additional requests in which a module exceeds a limit.
    pub module_limits: Limit<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum OnFailure {
    Rollback,
    Pause,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum OnUntried {
    #[default]
    Pause,
    Accept,
}

impl OnUntried {
    /// The default is not stored, so that stored rollouts keep their form.
    fn is_default(&self) -> bool {
        *self == Self::default()
    }
}

/// The request attribute that assigns a client to a version. With `None`, requests are assigned at
/// random.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Sticky(pub Limit<HashKey>);

impl Default for Settings {
    fn default() -> Self {
        Self {
            namespace: "default".to_owned(),
            // 1%, 10% and 50%. `Percent` counts hundredths of a percent.
            steps: [100, 1000, 5000].map(|n| Step::Share(Percent(n))).into(),
            interval: Duration::from_secs(300),
            deadline: None,
            sticky: Sticky(Limit::Of(HashKey::ClientIp)),
            preview: None,
            guard: Guard::default(),
            on_failure: OnFailure::Rollback,
            on_untried: OnUntried::Pause,
            notify: None,
            message: String::new(),
        }
    }
}

impl Default for Guard {
    fn default() -> Self {
        Self {
            min_requests: 200,
            error_ratio: Limit::Of(Percent(100)),
            latency_p99: Limit::Of(Percent(2000)),
            module_limits: Limit::Of(0),
        }
    }
}

impl Settings {
    /// Returns whether the rollout may commit resources that no request has tried.
    pub fn accepts_untried(&self) -> bool {
        self.on_untried == OnUntried::Accept || self.guard.min_requests == 0
    }

    /// Validates the constraints that the schema cannot express.
    pub fn check(&self) -> Vec<Diagnostic> {
        let mut errors = Vec::new();
        let mut error = |at: &str, text: &str| errors.push(Diagnostic::new(at, Span::NONE, text));
        let mut highest = None;
        for (at, step) in self.steps.iter().enumerate() {
            let pointer = format!("/steps/{at}");
            match (*step, highest) {
                (Step::Share(share), _) if share > Percent::ALL => {
                    error(&pointer, &format!("step {share} is above 100%"));
                }
                (Step::Share(share), Some(before)) if before >= share => {
                    let text = format!("steps must increase, but {share} follows {before}");
                    error(&pointer, &text);
                }
                (Step::Shadow, Some(before)) if before > Percent(0) => {
                    let text =
                        format!("`shadow` follows {before}: put it before the percentage steps");
                    error(&pointer, &text);
                }
                _ => {}
            }
            highest = step.share().or(highest);
        }
        if !(1..=MAX_INTERVAL).contains(&self.interval.as_secs()) {
            error("/interval", "interval must be from 1 second to 30 days");
        }
        if self
            .deadline
            .is_some_and(|time| !(1..=MAX_DEADLINE).contains(&time.as_secs()))
        {
            error("/deadline", "deadline must be from 1 second to 365 days");
        }
        if self.guard.error_ratio.get() > Some(Percent::ALL) {
            error(
                "/guard/error_ratio",
                "error_ratio is above 100%: use `none`",
            );
        }
        if let Some(preview) = &self.preview {
            if preview.header.parse::<HeaderName>().is_err() {
                error("/preview/header", "invalid header name");
            }
            if HeaderValue::from_bytes(preview.value.as_bytes()).is_err() {
                error("/preview/value", "invalid header value");
            }
        }
        errors.extend(self.notify.iter().flat_map(Notify::check));
        errors
    }
}

impl JsonSchema for Sticky {
    fn schema_name() -> Cow<'static, str> {
        "Sticky".into()
    }

    fn json_schema(_: &mut SchemaGenerator) -> Schema {
        json_schema!({
            "type": "string",
            "pattern": "^(client_ip|consumer|none|(header|cookie):[!#$%&'*+.^_`|~0-9A-Za-z-]{1,256})$",
            "x-expect": "`client_ip`, `consumer`, `header:NAME`, `cookie:NAME` or `none`",
        })
    }
}
