//! The steps of a rollout (canary release): `10%`, `shadow` or `hold`. Each step determines how
//! much traffic reaches the new configuration, called the *candidate*.

use super::Percent;
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Serialize};
use std::borrow::Cow;
use std::fmt;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub enum Step {
    /// The candidate serves this share of the clients.
    Share(Percent),
    /// The candidate receives mirrored requests, and only responds to preview requests.
    Shadow,
    /// The previous step continues until an operator advances the rollout.
    Hold,
}

impl Step {
    pub(crate) fn share(self) -> Option<Percent> {
        match self {
            Self::Share(share) => Some(share),
            Self::Shadow | Self::Hold => None,
        }
    }
}

impl TryFrom<String> for Step {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        match &*text {
            "shadow" => Ok(Self::Shadow),
            "hold" => Ok(Self::Hold),
            _ => text.try_into().map(Self::Share),
        }
    }
}

impl From<Step> for String {
    fn from(step: Step) -> Self {
        step.to_string()
    }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Share(share) => share.fmt(f),
            Self::Shadow => f.write_str("shadow"),
            Self::Hold => f.write_str("hold"),
        }
    }
}

impl JsonSchema for Step {
    fn schema_name() -> Cow<'static, str> {
        "Step".into()
    }

    fn json_schema(_: &mut SchemaGenerator) -> Schema {
        json_schema!({
            "type": "string",
            "pattern": r"^([0-9]{1,6}(\.[0-9]{1,2})?%|shadow|hold)$",
            "x-expect": "a percentage such as `10%` or `0.25%`, `shadow` or `hold`",
        })
    }
}
