//! The field filter of `GET /api/v1/logs`, and what it adds to the standard paginated response.

use serde::{Deserialize, Serialize};

/// Describes the part of the requested period that the log buffer does not cover.
#[derive(Default, Serialize, Deserialize)]
pub struct LogCoverage {
    /// Present if matching lines up to this time may have been evicted.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub complete_since: Option<String>,
    /// When the gateway started. Present if `since` is earlier.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub started_at: Option<String>,
}

/// The value that a field of an access record must have, written as `tenant=acme`.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct LogFieldFilter {
    /// The name as the Admin API writes it.
    pub name: String,
    pub value: String,
}

impl TryFrom<String> for LogFieldFilter {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        let (name, value) = text
            .split_once('=')
            .ok_or("expected NAME=VALUE, such as `tenant=acme`")?;
        Ok(Self {
            name: parse_log_field_name(name)?,
            value: value.to_owned(),
        })
    }
}

impl From<LogFieldFilter> for String {
    fn from(filter: LogFieldFilter) -> Self {
        format!("{}={}", filter.name, filter.value)
    }
}

/// Converts a log field's name to the Admin API's spelling, which has `_` instead of `.`.
///
/// # Errors
/// No log field can have this name.
pub fn parse_log_field_name(text: &str) -> Result<String, &'static str> {
    let name = text.replace('.', "_");
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'_';
    if name.is_empty() || !name.bytes().all(is_allowed) {
        return Err("expected a field name of letters, digits and `_`, such as `tenant`");
    }
    Ok(name)
}

/// Removes the port and a final dot from a logged host. Compare the result case-insensitively.
pub fn host_name(host: &str) -> &str {
    let name = match host.rsplit_once(':') {
        Some((name, port)) if port.bytes().all(|byte| byte.is_ascii_digit()) => name,
        _ => host,
    };
    name.strip_suffix('.').unwrap_or(name)
}
