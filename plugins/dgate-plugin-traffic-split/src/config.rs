//! Configuration for the `traffic-split` plugin.

use schemars::JsonSchema;
use serde::Deserialize;
use std::collections::BTreeMap;

/// Splits traffic between services by weight.
#[non_exhaustive]
#[derive(Clone, Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct TrafficSplitConfig {
    /// Rules to evaluate in order; the first match applies. Unmatched requests go to the route's
    /// service.
    #[schemars(length(min = 1))]
    pub rules: Vec<Rule>,
    /// Keeps each client on one service. If unset, requests are assigned at random.
    #[serde(default)]
    pub sticky: Option<Sticky>,
}

/// A rule that splits matching requests between services.
#[non_exhaustive]
#[derive(Clone, Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Rule {
    /// The conditions that a request must all meet. A rule without conditions matches every
    /// request.
    #[serde(default, rename = "match")]
    pub conditions: Conditions,
    /// The services that share the matching requests.
    pub backends: Vec<Backend>,
}

/// Match conditions, each an exact value or `/regex/` as in a route.
#[non_exhaustive]
#[derive(Clone, Debug, Default, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Conditions {
    /// An exact value or `/regex/` for each header.
    #[serde(default)]
    pub headers: BTreeMap<String, String>,
    /// An exact value or `/regex/` for each query parameter.
    #[serde(default)]
    pub query: BTreeMap<String, String>,
}

/// A weighted destination: a service or an error status.
#[non_exhaustive]
#[derive(Clone, Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Backend {
    /// The name of the service. Required without `status`.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub service: String,
    /// An error status to respond with instead of forwarding to a `service`.
    #[serde(default)]
    #[schemars(range(min = 400, max = 599))]
    pub status: Option<u16>,
    /// The backend's weight, relative to the other backends. A backend with weight 0 receives no
    /// requests.
    #[serde(default = "default_weight")]
    pub weight: u32,
    /// Header changes for requests sent to this backend.
    #[serde(default)]
    pub request_headers: Option<HeaderChanges>,
    /// Header changes for responses from this backend.
    #[serde(default)]
    pub response_headers: Option<HeaderChanges>,
}

/// Header changes, applied in the order `remove`, `set`, `append`.
#[non_exhaustive]
#[derive(Clone, Debug, Default, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct HeaderChanges {
    /// Headers to remove.
    pub remove: Vec<String>,
    /// Headers to set, replacing any existing values.
    pub set: BTreeMap<String, String>,
    /// Values to append after a header's existing values.
    pub append: BTreeMap<String, String>,
}

fn default_weight() -> u32 {
    1
}

/// How clients are identified for sticky assignment.
#[non_exhaustive]
#[derive(Clone, Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Sticky {
    /// The key that identifies a client: `client_ip`, `consumer`, `header:NAME` or `cookie:NAME`.
    /// Requests without the key are assigned by IP address.
    pub by: String,
}
