//! Parses boolean query parameters.

use serde::de::Error as _;
use serde::{Deserialize, Deserializer};

/// Parses `true` or `false` (case-insensitive), `1` or `0`.
///
/// # Errors
/// The value is not `true`, `false`, `1` or `0`.
pub fn parse_flag(value: &str) -> Result<bool, &'static str> {
    match &*value.to_ascii_lowercase() {
        "true" | "1" => Ok(true),
        "false" | "0" => Ok(false),
        _ => Err("expected `true` or `false`"),
    }
}

/// Deserializes a boolean query parameter, for `#[serde(deserialize_with)]`.
pub(crate) fn flag<'de, D: Deserializer<'de>>(input: D) -> Result<bool, D::Error> {
    parse_flag(&String::deserialize(input)?).map_err(D::Error::custom)
}
