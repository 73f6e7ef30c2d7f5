//! The fields that `GET /api/v1/logs` adds to the standard paginated response.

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
