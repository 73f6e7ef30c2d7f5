//! The fields that a page of `GET /api/v1/logs` has in addition to those of other pages.

use serde::{Deserialize, Serialize};

/// Says which part of the requested period the log buffer does not cover.
#[derive(Default, Serialize, Deserialize)]
pub struct LogCoverage {
    /// Present if matching lines up to this time may have been evicted.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub complete_since: Option<String>,
    /// When the gateway started. Present if `since` is earlier.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub started_at: Option<String>,
}
