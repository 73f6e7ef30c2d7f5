//! Admin API types for the `rate-limit` plugin's budgets and quotas: balances, usage reports and
//! resets.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct BudgetQuery {
    /// Filter by namespace.
    pub namespace: Option<String>,
    /// Filter by consumer name.
    pub consumer: Option<String>,
    /// Page size: 100 by default, at most 1000. 0 counts as 1.
    pub limit: Option<usize>,
    /// The `next` value from the previous page.
    pub cursor: Option<String>,
}

/// An account in a `rate-limit` budget. Amounts are in the unit given by `count`.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(!default)]
pub struct BudgetItem {
    /// The account's namespace. Null if the account belongs to a global plugin and all namespaces
    /// share it.
    pub namespace: Option<String>,
    /// Where the budget is configured: `route/NAME`, `service/NAME`, `zone/NAME`, `namespace` or
    /// `global`.
    pub budget: String,
    /// The kind of key that identifies the account.
    #[schemars(extend("enum" = ["consumer", "metadata", "client_ip", "header", "route", "global"]))]
    pub by: String,
    /// The consumer, team, IP address, route or hashed header value. Null for `global`, and for the
    /// entry that represents a new, unused account.
    pub name: Option<String>,
    /// The consumer's source, if the budget distinguishes consumers by source.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub source: Option<String>,
    #[schemars(extend("enum" = ["requests", "tokens", "cost"]))]
    pub count: String,
    /// The group in `plans` that applies to the consumer, if any.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub plan: Option<String>,
    /// The amount refilled per window. Null for an unlimited plan.
    pub limit: Option<f64>,
    /// The window length, such as `30d`. For a calendar quota, the length of the current period.
    pub window: String,
    /// `minute`, `hour`, `day` or `month`, for a calendar quota.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub period: Option<String>,
    /// Present and false if requests above the limit pass.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub enforce: Option<bool>,
    /// Which gateways share the budget. With `node`, the amounts apply only to the responding node.
    #[schemars(extend("enum" = ["node", "cluster"]))]
    pub scope: String,
    /// The account's maximum balance. Null for an unlimited plan.
    pub burst: Option<f64>,
    /// The amount spent and not yet refilled. Anything above `burst` is debt.
    pub spent: f64,
    /// The amount currently available. Null for an unlimited plan.
    pub remaining: Option<f64>,
    /// Whether the allowance is used up.
    pub exhausted: bool,
    /// Seconds until requests are allowed again. Null if they are allowed now, or if the limit
    /// is 0.
    pub retry_after_seconds: Option<u64>,
}

#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ResetQuery {
    /// The consumer's source, as in the usage list. Default: `declared`, or the only source that
    /// has used this name.
    pub source: Option<String>,
    /// Comment for the audit log.
    pub message: Option<String>,
}

/// The result of resetting a consumer's budgets.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(!default)]
pub struct BudgetsReset {
    /// The budgets that were reset, such as `route/api`.
    pub budgets: Vec<String>,
}

#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct UsageQuery {
    /// Filter by namespace.
    pub namespace: Option<String>,
    /// Filter by consumer name.
    pub consumer: Option<String>,
    /// A month such as `2027-01` for monthly quotas, or a day such as `2027-01-15` for daily
    /// quotas. Default: the current month and day, in UTC.
    pub period: Option<String>,
    /// Page size: 100 by default, at most 1000. 0 counts as 1.
    pub limit: Option<usize>,
    /// The `next` value from the previous page.
    pub cursor: Option<String>,
}

/// A consumer's quota usage in one period. Amounts are in the unit given by `count`.
#[derive(Serialize, Deserialize, JsonSchema)]
pub struct UsageItem {
    pub namespace: String,
    /// Where the quota is configured: `route/NAME`, `service/NAME`, `zone/NAME`, `namespace` or
    /// `global`.
    pub budget: String,
    /// The consumer's name.
    pub name: String,
    /// Where the consumer's identity comes from: `declared`, a token issuer, `module/NAME` or
    /// `external`.
    pub source: String,
    #[schemars(extend("enum" = ["requests", "tokens", "cost"]))]
    pub count: String,
    /// The month or day, such as `2027-01` or `2027-01-15`.
    pub period: String,
    /// The total that all nodes have charged.
    pub used: serde_json::Number,
    /// The consumer's limit at the last charge. Null for an unlimited plan.
    pub limit: Option<serde_json::Number>,
    /// The consumer's plan at the last charge, if any.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub plan: Option<String>,
}
