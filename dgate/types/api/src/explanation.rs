//! The response of `POST /api/v1/explain`, which describes how the gateway would handle a request.
//! Field comments appear in the OpenAPI document.

use dgate_core::reply::ResponseCause;
use dgate_core::{Error, ErrorKind, Response};
use http::{HeaderName, HeaderValue};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// What the gateway would do with a request. Fields that do not apply are absent.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
pub struct Explanation {
    /// The revision that serves requests on this node.
    pub revision: u64,
    pub outcome: Outcome,
    /// The outcome as a sentence.
    pub summary: String,
    /// The response, if the gateway generates it instead of forwarding the request.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub response: Option<ExplainedResponse>,
    pub request: ExplainedRequest,
    /// The domain that matches the host.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub domain: Option<ExplainedDomain>,
    /// The matching domain's namespace, or otherwise `default` if that exists.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub namespace: Option<String>,
    /// The version that serves the request, if the namespace has a rollout.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rollout: Option<ExplainedRollout>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub route: Option<ExplainedRoute>,
    /// Other routes that match or nearly match, closest first. Limited to 20 in total and 5 per
    /// reason.
    pub other_routes: Vec<OtherRoute>,
    /// The number of routes omitted from `other_routes`.
    pub other_routes_omitted: usize,
    /// The plugins that run for the request, outermost first.
    pub plugins: Vec<ExplainedHooks>,
    /// The plugins that `when` or `unless` skips for the request.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub skipped_plugins: Vec<SkippedPlugin>,
    /// The modules that run after the plugins, outermost first.
    pub modules: Vec<ExplainedHooks>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub service: Option<ExplainedService>,
    /// Maximum size of the request body, such as `10MiB`, or `none`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_body: Option<String>,
    /// Assumptions behind the explanation, and decisions that are made only at run time.
    pub notes: Vec<String>,
}

/// What handles the request: a service (`proxy`); a plugin, module or application code (`handler`);
/// `cors` (`preflight`); or the gateway itself.
#[derive(Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(inline)]
pub enum Outcome {
    Proxy,
    Handler,
    Preflight,
    Redirect,
    Rejected,
    MethodNotAllowed,
    #[default]
    NoRoute,
}

/// The request as the router sees it.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct ExplainedRequest {
    pub method: String,
    /// The scheme of the connection to the gateway: `http` or `https`.
    pub scheme: String,
    pub host: String,
    pub path: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub query: Option<String>,
    /// The path that routes are matched against, if it differs from `path`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub normalized_path: Option<String>,
    /// The client's IP address. Absent if a trusted proxy reports an invalid address.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub client_ip: Option<String>,
    /// Whether the connecting peer is in `proxy.trusted_proxies`.
    pub trusted_proxy: bool,
}

#[derive(Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct ExplainedResponse {
    pub status: u16,
    /// The `code` of the problem document.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub code: Option<String>,
    /// The `detail` of the problem document.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub detail: Option<String>,
    /// The responsible setting or plugin and the reason, as in the access log and in traces.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cause: Option<String>,
    /// The internal cause, which is not sent to the client.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// Headers that accompany the status code, such as `allow` and `location`.
    pub headers: BTreeMap<String, String>,
}

#[derive(Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct ExplainedDomain {
    pub name: String,
    /// The object that this resource was generated from, according to its `source:` tag, such as
    /// `HTTPRoute shop/orders`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub source: Option<String>,
    /// The pattern that matches.
    pub pattern: String,
    pub priority: i32,
}

#[derive(Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct ExplainedRollout {
    pub id: u64,
    /// `live` or `candidate`: the version that the other fields describe.
    pub version: String,
    /// The percentage of traffic that the candidate receives.
    pub share: f64,
    /// False if the version is chosen at random or depends on the authenticated consumer.
    pub certain: bool,
    /// Why this version was selected.
    pub detail: String,
}

#[derive(Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct ExplainedRoute {
    pub name: String,
    /// The object that this route was generated from, according to its `source:` tag, such as
    /// `HTTPRoute shop/orders`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub source: Option<String>,
    /// The path pattern that matches.
    pub path: String,
    /// The host pattern that matches, if the route has hosts.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub host: Option<String>,
    /// The listener port, taken from the URL. Present if the route sets `ports`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub port: Option<u16>,
    /// The matching IP address or CIDR range, if the route sets `clients`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub client: Option<String>,
    /// The methods that the route matches. Empty if it matches all methods.
    pub methods: Vec<String>,
    pub priority: i32,
    /// Who can use the route, as in `GET /api/v1/access`. Absent for a path served by a plugin.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub access: Option<String>,
    /// As in `GET /api/v1/access`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub custom_check: bool,
    /// The decoded path parameters.
    pub params: BTreeMap<String, String>,
}

#[derive(Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct OtherRoute {
    pub namespace: String,
    pub name: String,
    /// The object that this route was generated from, according to its `source:` tag, such as
    /// `HTTPRoute shop/orders`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub source: Option<String>,
    /// The route's path pattern that comes closest to matching the request.
    pub path: String,
    pub reason: Reason,
    /// A human-readable reason. It never reveals the value that a condition expects.
    pub detail: String,
}

/// Why a route was not selected for the request.
// Routes are listed in the order of the variants.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(inline)]
pub enum Reason {
    Rollout,
    Method,
    Header,
    Query,
    Port,
    Client,
    TrailingSlash,
    Case,
    Host,
    Namespace,
    Priority,
    Precedence,
    Path,
}

/// A plugin entry whose condition excludes the request.
#[derive(Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct SkippedPlugin {
    pub name: String,
    /// Where the plugin is configured: `global`, `namespace`, `service` or `route`.
    pub origin: String,
    /// The part of `when` or `unless` that excludes the request.
    pub reason: String,
}

/// A plugin or a module, without its settings.
#[derive(Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct ExplainedHooks {
    pub name: String,
    /// Where the plugin or module is configured: `global`, `namespace`, `service` or `route`.
    pub origin: String,
    /// The hooks that the plugin or module implements. Empty for a plugin that is only a layer.
    pub hooks: Vec<String>,
    /// Where the plugin runs and why, if it cannot work in its configured position.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub moved: Option<String>,
}

#[derive(Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct ExplainedService {
    pub name: String,
    /// The object that this service was generated from, according to its `source:` tag, such as
    /// `HTTPRoute shop/orders`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub source: Option<String>,
    /// The service's load balancing policy.
    pub load_balancer: String,
    /// The name of the service's sticky session cookie.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sticky: Option<String>,
    /// The service's slow start duration, such as `30s`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub slow_start: Option<String>,
    /// The service's active health check, such as `GET /health every 5s` or
    /// `gRPC for shop.Orders every 5s`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub active_check: Option<String>,
    /// The state of the circuit breaker, if its scope is `service`: `closed`, `half_open` or
    /// `open`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub breaker: Option<String>,
    /// The service that gets the request while the circuit is open.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub fallback: Option<String>,
    /// Up to 50 endpoints. A hostname appears once for each IP address whose state is known.
    pub endpoints: Vec<ExplainedEndpoint>,
    /// The number of endpoints that are not listed.
    pub endpoints_omitted: usize,
    pub timeouts: ExplainedTimeouts,
    pub retries: ExplainedRetries,
}

#[derive(Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct ExplainedEndpoint {
    /// The endpoint's URL, as it appears in the statistics.
    pub url: String,
    /// The weight of the URL, or of the SRV record.
    pub weight: u32,
    /// True for a backup endpoint, and otherwise absent.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub backup: Option<bool>,
    /// The priority of the SRV record. The lowest number serves first.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub priority: Option<u16>,
    /// The percentage of its full weight that the endpoint has reached during slow start.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub slow_start_percent: Option<u8>,
    /// The endpoint's health: `healthy`, `unhealthy`, `ejected`, `unreachable` or `unresolved`.
    /// Absent if unknown.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub health: Option<String>,
    /// Why active health checks marked the endpoint unhealthy.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// The state of the endpoint's circuit breaker, if it has one: `closed`, `half_open` or `open`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub breaker: Option<String>,
    /// The URL that the endpoint would receive, unless a plugin or module changes the request.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub upstream_url: Option<String>,
    /// The `Host` header that the endpoint would receive.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub host: Option<String>,
}

/// The effective timeouts for the route and its service, including defaults. Each is a duration
/// such as `5s`, or `none`.
#[derive(Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct ExplainedTimeouts {
    pub connect: String,
    pub request: String,
    pub attempt: String,
    pub idle: String,
}

#[derive(Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct ExplainedRetries {
    /// Maximum number of retries of this request.
    pub attempts: u32,
    /// The conditions under which the request is retried.
    pub detail: String,
}

impl Explanation {
    /// Sets the outcome and summary, and clears any response.
    pub fn conclude(&mut self, outcome: Outcome, summary: impl Into<String>) {
        self.outcome = outcome;
        self.summary = summary.into();
        self.response = None;
    }

    /// Records that the gateway rejects the request with this error.
    pub fn reject(&mut self, error: &Error) {
        let detail = error.detail();
        match error.kind() {
            ErrorKind::NoRoute => self.conclude(Outcome::NoRoute, detail),
            ErrorKind::MethodNotAllowed => self.conclude(Outcome::MethodNotAllowed, detail),
            _ => self.conclude(
                Outcome::Rejected,
                format!("the request is rejected: {detail}"),
            ),
        }
        self.response = Some(ExplainedResponse {
            status: error.status().as_u16(),
            code: Some(error.code().to_owned()),
            detail: Some(detail.to_owned()),
            cause: error.response_cause().map(|cause| cause.to_string()),
            reason: error.error_chain(),
            headers: header_strings(error.headers().iter().map(|(name, value)| (name, value))),
        });
    }

    /// Records that the gateway redirects the request.
    pub fn redirect(&mut self, response: &Response, cause: &ResponseCause) {
        let setting = cause.responsible();
        let headers = header_strings(response.headers().iter());
        let location = headers.get("location").map_or("", String::as_str);
        let summary = format!("{setting} redirects the request to {location}");
        self.conclude(Outcome::Redirect, summary);
        self.response = Some(ExplainedResponse {
            status: response.status().as_u16(),
            code: None,
            detail: None,
            cause: Some(cause.to_string()),
            reason: None,
            headers,
        });
    }
}

fn header_strings<'a>(
    headers: impl Iterator<Item = (&'a HeaderName, &'a HeaderValue)>,
) -> BTreeMap<String, String> {
    let text = |value: &HeaderValue| String::from_utf8_lossy(value.as_bytes()).into_owned();
    headers
        .map(|(name, value)| (name.to_string(), text(value)))
        .collect()
}
