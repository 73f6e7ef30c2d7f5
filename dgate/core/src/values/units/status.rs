//! Parses and formats HTTP status ranges, such as `500-599`.

use super::{STATUS_FORMAT, UnitError};
use http::StatusCode;
use schemars::JsonSchema;
use serde::de::{self, Deserializer, Visitor};
use serde::{Deserialize, Serialize, Serializer};
use std::fmt;
use std::str::FromStr;

/// A status code or a range of codes, such as `429` or `500-599`.
///
/// ```
/// use dgate_core::units::Statuses;
/// let failures: Statuses = "500-599".parse().unwrap();
/// assert!(failures.contains(http::StatusCode::BAD_GATEWAY));
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq, JsonSchema)]
#[schemars(
    with = "u16",
    description = "A status such as `429`, or a range such as `500-599`.",
    extend("type" = ["integer", "string"], "minimum" = 100, "maximum" = 599, "format" = STATUS_FORMAT)
)]
pub struct Statuses {
    first: u16,
    last: u16,
}

impl Statuses {
    /// All statuses from `first` to `last`, inclusive.
    pub const fn new(first: u16, last: u16) -> Self {
        Self { first, last }
    }
    /// Whether the range contains a status.
    pub fn contains(self, status: StatusCode) -> bool {
        (self.first..=self.last).contains(&status.as_u16())
    }
}

impl FromStr for Statuses {
    type Err = UnitError;

    fn from_str(text: &str) -> Result<Self, UnitError> {
        let status = |s: &str| {
            let digits = s.len() == 3 && s.bytes().all(|b| b.is_ascii_digit());
            digits.then(|| s.parse().ok()).flatten()
        };
        let (first, last) = text.split_once('-').unwrap_or((text, text));
        match (status(first.trim()), status(last.trim())) {
            (Some(first), Some(last)) if (100..=last).contains(&first) && last < 600 => {
                Ok(Self { first, last })
            }
            _ => Err(UnitError::new(format!(
                "invalid statuses `{text}`: expected a status from 100 to 599 such as 429, or an ascending range such as `500-599`"
            ))),
        }
    }
}

impl fmt::Display for Statuses {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.first == self.last {
            write!(f, "{}", self.first)
        } else {
            write!(f, "{}-{}", self.first, self.last)
        }
    }
}

impl Serialize for Statuses {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        if self.first == self.last {
            to.serialize_u16(self.first)
        } else {
            to.collect_str(self)
        }
    }
}

impl<'de> Deserialize<'de> for Statuses {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        struct StatusesVisitor;
        impl Visitor<'_> for StatusesVisitor {
            type Value = Statuses;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a status such as 429, or a range such as `500-599`")
            }
            fn visit_str<E: de::Error>(self, text: &str) -> Result<Statuses, E> {
                text.parse().map_err(E::custom)
            }
            fn visit_u64<E: de::Error>(self, status: u64) -> Result<Statuses, E> {
                self.visit_str(&status.to_string())
            }
            fn visit_i64<E: de::Error>(self, status: i64) -> Result<Statuses, E> {
                self.visit_str(&status.to_string())
            }
        }
        from.deserialize_any(StatusesVisitor)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn parses_and_prints_statuses_and_ranges() {
        for (value, inside, outside) in [
            (json!(429), 429, 428),
            (json!("500-599"), 599, 499),
            (json!("200-399"), 200, 400),
        ] {
            let set: Statuses = serde_json::from_value(value.clone()).expect("statuses");
            assert_eq!(serde_json::to_value(set).expect("statuses print"), value);
            let has = |status| set.contains(StatusCode::from_u16(status).expect("a status"));
            assert!(has(inside) && !has(outside), "{value}");
        }
        for invalid in [json!("599-500"), json!(99), json!("5xx"), json!("500-600")] {
            assert!(serde_json::from_value::<Statuses>(invalid).is_err());
        }
    }
}
