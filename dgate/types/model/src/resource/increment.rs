//! Increments a counter in a document. The ledger and the in-memory stores share this logic.

use crate::input::{Diagnostic, Node, Span, join, typed_at};
use dgate_core::units::Duration;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value as Json};

/// The largest integer that JavaScript represents exactly.
const MAX: i64 = (1 << 53) - 1;

/// Adds an integer to the data of a document, or to one of its fields. A missing document or field
/// counts as 0.
#[non_exhaustive]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct Increment {
    /// The integer to add, which may be negative. Default 1.
    pub by: i64,
    /// The field to increment. By default, the document's whole value is the counter.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub field: Option<String>,
    /// Time until the document expires, if this increment creates it. Default: the `ttl` of its
    /// collection.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ttl: Option<Duration>,
}

impl Default for Increment {
    fn default() -> Self {
        Self {
            by: 1,
            field: None,
            ttl: None,
        }
    }
}

impl Increment {
    /// Validates and deserializes an increment from a module's options or a request body.
    pub fn read(node: &Node) -> Result<Self, Vec<Diagnostic>> {
        let increment: Self = typed_at(node, "")?;
        let invalid = |pointer, detail| Err(vec![Diagnostic::new(pointer, Span::NONE, detail)]);
        if !(-MAX..=MAX).contains(&increment.by) {
            return invalid("/by", format!("must be between -{MAX} and {MAX}"));
        }
        // Document timestamps have millisecond precision.
        if increment.ttl.is_some_and(|ttl| ttl.as_millis() == 0) {
            return invalid("/ttl", "must be at least 1ms".to_owned());
        }
        Ok(increment)
    }

    /// Returns the updated document data and the counter's new value. `data` is the current JSON,
    /// or `None` if the document does not exist.
    pub fn apply(&self, data: Option<&str>) -> Result<(Json, i64), Diagnostic> {
        let invalid = |pointer: &str, detail| Diagnostic::new(pointer, Span::NONE, detail);
        let data = data.map(|text| serde_json::from_str::<Json>(text).unwrap_or_default());
        let Some(field) = &self.field else {
            let value = self.add(data.as_ref()).map_err(|e| invalid("/data", e))?;
            return Ok((value.into(), value));
        };
        let mut fields = match data {
            None => Map::new(),
            Some(Json::Object(fields)) => fields,
            Some(other) => {
                let found = describe(&other);
                let detail = format!("the data is {found}, which has no fields: omit `field`");
                return Err(invalid("/data", detail));
            }
        };
        let value = self.add(fields.get(field));
        let value = value.map_err(|e| invalid(&join("/data", field), e))?;
        fields.insert(field.clone(), value.into());
        Ok((fields.into(), value))
    }

    fn add(&self, counter: Option<&Json>) -> Result<i64, String> {
        let current = match counter {
            None => 0,
            Some(Json::Object(_)) if self.field.is_none() => {
                return Err("the data is an object: name the counter with `field`".to_owned());
            }
            Some(value) => integer(value).ok_or_else(|| {
                let found = describe(value);
                format!("the counter is {found}: it must be an integer between -{MAX} and {MAX}")
            })?,
        };
        let sum = current.checked_add(self.by);
        sum.filter(|sum| (-MAX..=MAX).contains(sum)).ok_or_else(|| {
            let by = self.by;
            format!("{current} + {by} overflows: a counter stays between -{MAX} and {MAX}")
        })
    }
}

/// Converts a value to a safe integer. `3.0` counts as an integer, as in JavaScript and JSON
/// Schema.
fn integer(value: &Json) -> Option<i64> {
    let number = value.as_f64()?;
    (number.fract() == 0.0 && number.abs() <= MAX as f64).then_some(number as i64)
}

/// Describes a value for an error message, omitting content that may be large.
fn describe(value: &Json) -> String {
    match value {
        Json::String(_) => "a string".to_owned(),
        Json::Array(_) => "an array".to_owned(),
        Json::Object(_) => "an object".to_owned(),
        short => short.to_string(),
    }
}
