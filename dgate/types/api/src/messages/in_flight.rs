//! The query and the response of `GET /api/v1/in-flight`.

use super::endpoint_states::EndpointStatus;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::net::IpAddr;

#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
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
    /// The service's endpoints, with their states on this node. Earlier releases omit them.
    pub endpoints: Option<Vec<EndpointStatus>>,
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
    /// The 20 oldest of these requests that have response headers, oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub streams: Vec<OpenStream>,
}

/// A response body, WebSocket or TCP stream that is still open.
#[derive(Clone, Serialize, Deserialize, JsonSchema)]
pub struct OpenStream {
    /// The client's IP address, masked according to `log.client`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub client: Option<IpAddr>,
    /// The route's name. Absent for a TCP stream.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub route: Option<String>,
    /// The time since the request arrived.
    pub age_seconds: u64,
}

impl NodeInFlight {
    /// Describes why this node has not finished draining a URL whose weight `revision` has set
    /// to 0. Returns `None` if it has finished.
    pub fn pending(&self, url: &str, revision: u64) -> Option<String> {
        let endpoints = self.endpoints.iter().filter(|endpoint| endpoint.url == url);
        let requests: u64 = endpoints.map(|endpoint| endpoint.requests).sum();
        let state = match (&self.error, requests) {
            (Some(error), _) => error.clone(),
            _ if self.revision < Some(revision) => format!("revision {revision} is not active yet"),
            (None, 0) => return None,
            (None, 1) => "1 request in flight".to_owned(),
            (None, _) => format!("{requests} requests in flight"),
        };
        Some(match self.node {
            Some(id) => format!("node {id}: {state}"),
            None => state,
        })
    }
}
