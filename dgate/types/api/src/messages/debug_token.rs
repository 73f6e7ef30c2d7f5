//! The query and the response of `/api/v1/explain/token`.

use dgate_core::units::Duration;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct DebugTokenQuery {
    /// How long the token is valid: 10m by default, from 1s to 1h.
    pub ttl: Option<Duration>,
}

/// A debug token. Requests that carry it get a `Server-Timing` response header and are always
/// logged.
#[derive(Serialize, Deserialize, JsonSchema)]
pub struct DebugToken {
    /// The value for the header. All nodes of a cluster accept it.
    pub token: String,
    /// The name of the request header.
    pub header: String,
    /// When the token expires (RFC 3339).
    pub expires: String,
}
