//! Lenient deserializers for response fields that vary between gateway releases or come from a
//! proxy.

use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer};
use serde_json::Value;

/// Falls back to the default if the value has an unexpected type, so that the rest of the message
/// still parses.
pub(super) fn or_default<'de, D: Deserializer<'de>, T: DeserializeOwned + Default>(
    input: D,
) -> Result<T, D::Error> {
    let value = Value::deserialize(input)?;
    Ok(T::deserialize(&value).unwrap_or_default())
}

/// Deserializes a pagination cursor from a string or a number.
pub(super) fn cursor<'de, D: Deserializer<'de>>(input: D) -> Result<Option<String>, D::Error> {
    Ok(match Value::deserialize(input)? {
        Value::Null => None,
        Value::String(text) => Some(text),
        other => Some(other.to_string()),
    })
}
