//! The query and the response of `GET /api/v1/in-flight`.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

#[derive(Default, Serialize, Deserialize, JsonSchema)]
pub struct InFlightQuery {
    /// The service's namespace. Defaults to `default`.
    pub namespace: Option<String>,
    /// The service's name.
    pub service: String,
}

/// A service's requests in flight, including WebSockets and TCP streams.
#[derive(Serialize, Deserialize, JsonSchema)]
pub struct ServiceInFlight {
    pub nodes: Vec<NodeInFlight>,
}

#[derive(Serialize, Deserialize, JsonSchema)]
pub struct NodeInFlight {
    /// The node's ID. Null for a standalone gateway.
    pub node: Option<u64>,
    /// The revision that serves the node's new requests. Null if `error` is set.
    pub revision: Option<u64>,
    /// Why the node's requests are unknown.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
    pub endpoints: Vec<UrlInFlight>,
}

#[derive(Serialize, Deserialize, JsonSchema)]
pub struct UrlInFlight {
    /// An item of the service's `urls`, or a removed URL that still has requests.
    pub url: String,
    /// The requests across all addresses of the URL.
    pub requests: u64,
}
