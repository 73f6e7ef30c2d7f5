//! Implements `plans`, which gives each group of consumers its own limit. A plan selects only the
//! limit, not the account, so usage continues when a consumer changes plan.

use dgate_core::FieldError;
use dgate_core::quota::{UNLIMITED, parse_limit};
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::Deserialize;
use serde_json::Value;
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::hash::{Hash, Hasher};
use std::sync::Arc;

/// The name is stored in each row of the usage report.
const MAX_NAME_BYTES: usize = 256;

/// The highest limit other than `none`.
const MAX_LIMIT: f64 = UNLIMITED - 1.0;

/// The limit of each group.
#[derive(Clone, Debug, Deserialize, Hash)]
#[serde(transparent)]
pub(crate) struct Plans(BTreeMap<Arc<str>, PlanLimit>);

/// One entry of [`Plans`].
#[derive(Clone, Copy)]
pub(crate) struct Plan<'a> {
    pub(crate) name: &'a Arc<str>,
    /// [`UNLIMITED`] for `none`.
    pub(crate) limit: f64,
}

impl Plans {
    pub(crate) fn get(&self, group: &str) -> Option<Plan<'_>> {
        let (name, limit) = self.0.get_key_value(group)?;
        Some(Plan {
            name,
            limit: limit.0,
        })
    }

    /// Returns the plan with the highest limit among a consumer's groups.
    pub(crate) fn highest(&self, groups: &[String]) -> Option<Plan<'_>> {
        let plans = groups.iter().filter_map(|group| self.get(group));
        plans.max_by(|a, b| a.limit.total_cmp(&b.limit))
    }

    pub(crate) fn validate(&self, allows_fractions: bool) -> Result<(), FieldError> {
        for (name, limit) in &self.0 {
            let detail = if name.is_empty() || name.len() > MAX_NAME_BYTES {
                format!("a plan's name is a group name of 1 to {MAX_NAME_BYTES} bytes")
            } else if !allows_fractions && limit.0.fract() > 0.0 {
                format!("the limit of the plan `{name}` must be a whole number")
            } else {
                continue;
            };
            return Err(FieldError::new("/plans", detail));
        }
        Ok(())
    }
}

/// A number or `none`. Unlike `units::Limit`, it rejects null, so that a plan whose number was
/// forgotten is not unlimited.
#[derive(Clone, Copy, Debug, Deserialize)]
#[serde(try_from = "Value")]
pub(crate) struct PlanLimit(f64);

impl TryFrom<Value> for PlanLimit {
    type Error = String;

    fn try_from(value: Value) -> Result<Self, String> {
        if value == "none" {
            return Ok(Self(UNLIMITED));
        }
        parse_limit(&value)
            .filter(|number| (0.0..=MAX_LIMIT).contains(number))
            .map(Self)
            .ok_or_else(|| format!("expected a number from 0 to {MAX_LIMIT}, or `none`"))
    }
}

impl Hash for PlanLimit {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.0.to_bits().hash(state);
    }
}

impl JsonSchema for PlanLimit {
    fn inline_schema() -> bool {
        true
    }

    fn schema_name() -> Cow<'static, str> {
        Cow::Borrowed("PlanLimit")
    }

    fn json_schema(_: &mut SchemaGenerator) -> Schema {
        json_schema!({
            "anyOf": [{ "type": "number", "minimum": 0, "maximum": MAX_LIMIT }, { "const": "none" }],
        })
    }
}
