//! A service: an upstream with its endpoints and settings.

use super::declared::Declared;
use super::handler_order::HandlerOrder;
use super::outbound_proxy::OutboundProxy;
use super::{default_namespace, is_default};
use crate::input::{NAME, PluginUse};
use dgate_core::layer::{
    BreakerConfig, InvalidPrefix, MaxInflightConfig, RequireAuthLayer, RetryConfig,
};
use dgate_core::units::Size;
pub use dgate_core::upstream::{Balancing, LoadBalancerConfig as LoadBalancer};
use dgate_core::upstream::{
    ConnectionsConfig, HeaderCase, HealthConfig, Protocol, ProxyProtocol, RewriteLocation,
    TimeoutsConfig, TlsConfig,
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// An upstream with one or more endpoints.
#[non_exhaustive]
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Service {
    /// The service's namespace. Default: `default`.
    #[serde(default = "default_namespace")]
    #[schemars(regex(pattern = NAME))]
    pub namespace: String,
    /// The service's name.
    #[schemars(regex(pattern = NAME))]
    pub name: String,
    /// Endpoints: `http://`, `https://` or `h2c://` URLs, `unix:/run/app.sock`, or
    /// `{url, weight, backup}`. A URL's path is prepended to each request path. Without endpoints,
    /// requests get 503 `no_endpoint`, unless a module selects the upstream with `fetchUpstream`. A
    /// service for streams accepts only `tcp://host:port`.
    pub urls: Vec<Endpoint>,
    /// How requests are load balanced across the endpoints.
    #[serde(default, skip_serializing_if = "is_default")]
    pub load_balancer: LoadBalancer,
    /// Timeouts for upstream connections and requests.
    #[serde(default, skip_serializing_if = "is_default")]
    pub timeouts: TimeoutsConfig,
    /// Connection pool settings, and the size limit for response headers.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub connections: Option<ConnectionsConfig>,
    /// The retry policy. Retries are enabled by default; `{attempts: 0}` disables them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub retry: Option<RetryConfig>,
    /// A circuit breaker, which temporarily stops sending requests to failing endpoints. Disabled
    /// by default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub circuit_breaker: Option<BreakerConfig>,
    /// Active and passive health checks for the endpoints. Disabled by default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub health_check: Option<HealthConfig>,
    /// Limits concurrent requests; excess requests get 503 `overloaded`. Disabled by default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_inflight: Option<MaxInflightConfig>,
    /// Name of a shared counter for `max_inflight`. Services in a namespace share one limit and
    /// queue if their zone and their `max_inflight` settings are the same.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(regex(pattern = NAME))]
    pub inflight_zone: Option<String>,
    /// TLS for `https://` endpoints. Configuration files can use `ca_cert_file`, `client_cert_file`
    /// and `client_key_file` in place of the PEM text.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tls: Option<TlsConfig>,
    /// The HTTP proxy through which the service connects to its endpoints. By default, connections
    /// are direct.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub outbound_proxy: Option<OutboundProxy>,
    /// The upstream HTTP version: `auto` (HTTP/1.1, or negotiated with TLS), `http1`, `http2` (with
    /// TLS) or `h2c`. WebSockets and other upgrades require `auto` or `http1`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub protocol: Protocol,
    /// Translates gRPC-Web from browsers to gRPC. The service must speak HTTP/2.
    #[serde(default, skip_serializing_if = "is_default")]
    pub grpc_web: bool,
    /// Sends the client's IP address in a PROXY protocol header on each connection: `none`, `v1` or
    /// `v2`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub proxy_protocol: ProxyProtocol,
    /// Forwards the client's `Host` header instead of using the endpoint's host. Most web
    /// applications require this.
    #[serde(default, skip_serializing_if = "is_default")]
    pub preserve_host: bool,
    /// Rewrites the endpoint's address in `Location`, `Content-Location` and `Refresh` to the
    /// address that the client requested. For HTTPS clients, `http://` URLs for the requested host
    /// also become `https://`. `prefix` also restores the prefix that `strip_path` removed, in paths
    /// such as `/login`. Default true.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rewrite_location: Option<RewriteLocation>,
    /// Rewrites the `Path` attribute in `Set-Cookie`, as `{from: to}`. Also applies to paths below
    /// `from`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub cookie_path: BTreeMap<String, String>,
    /// Rewrites the `Domain` attribute in `Set-Cookie`, as `{from: to}`. An empty `to` removes the
    /// attribute.
    #[serde(default, skip_serializing_if = "is_default")]
    pub cookie_domain: BTreeMap<String, String>,
    /// Capitalization of header names in HTTP/1 requests. Use `title` (`Content-Length`) for legacy
    /// upstreams. Default `lower`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub header_case: HeaderCase,
    /// Stops the gateway from adding `Via` to requests and responses. Requests carry `CDN-Loop`
    /// instead, for loop detection.
    #[serde(default, skip_serializing_if = "is_default")]
    pub hide_dgate_headers: bool,
    /// Withholds the client's IP address, consumer, credentials and cookies from the upstream, as
    /// well as the request ID and trace context. Headers set by this service's plugins are still
    /// sent.
    #[serde(default, skip_serializing_if = "is_default")]
    pub hide_client: bool,
    /// Removes the query string from requests to the upstream.
    #[serde(default, skip_serializing_if = "is_default")]
    pub disable_query_params: bool,
    /// Rejects unauthenticated requests with 403, whichever route they took: `true`, or a list of
    /// path prefixes such as `["/admin"]`. The routes still need an authentication plugin, a
    /// required client certificate or an IP allowlist.
    #[serde(default, skip_serializing_if = "is_default")]
    pub require_auth: RequireAuth,
    /// Buffers request bodies of unknown length up to this size, and sends them with
    /// `Content-Length`; larger ones get 413. For applications that cannot read chunked requests,
    /// such as Django. Off by default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub request_buffer: Option<Size>,
    /// Plugins that run on every route that uses this service.
    #[serde(default, skip_serializing_if = "is_default")]
    pub plugins: Vec<PluginUse>,
    /// The default for `request_handlers` of the service's routes. It also applies to the service's
    /// plugins when a module chooses the service. A write that omits this field keeps only a value
    /// that a migration has set.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub request_handlers: Option<HandlerOrder>,
    /// Labels for filtering lists. Modules can also read them.
    #[serde(default, skip_serializing_if = "is_default")]
    pub tags: Vec<String>,
    /// The user's original form of the fields that serde would serialize differently.
    #[serde(skip)]
    pub(super) declared: Declared,
}

/// The paths of a service that require authentication.
#[non_exhaustive]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(untagged)]
#[schemars(inline)]
pub enum RequireAuth {
    /// Whether all paths require authentication.
    All(bool),
    /// The paths below these prefixes, as the upstream receives them.
    Prefixes(Vec<String>),
}

impl Default for RequireAuth {
    fn default() -> Self {
        Self::All(false)
    }
}

impl RequireAuth {
    pub fn is_enabled(&self) -> bool {
        *self != Self::All(false)
    }

    /// The prefixes as written. `true` stands for `/`.
    pub fn prefixes(&self) -> Vec<&str> {
        match self {
            Self::All(false) => Vec::new(),
            Self::All(true) => vec!["/"],
            Self::Prefixes(prefixes) => prefixes.iter().map(String::as_str).collect(),
        }
    }

    /// Returns the layer that enforces the setting, or `None` if it is disabled.
    ///
    /// # Errors
    /// The list is empty, or a prefix is invalid.
    pub fn layer(&self) -> Result<Option<RequireAuthLayer>, InvalidPrefix> {
        if !self.is_enabled() {
            return Ok(None);
        }
        RequireAuthLayer::for_prefixes(self.prefixes()).map(Some)
    }
}

/// One of a service's upstream addresses.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(untagged)]
pub enum Endpoint {
    /// A URL.
    Url(String),
    /// A URL with a weight or a backup flag.
    Weighted(WeightedEndpoint),
}

/// An endpoint URL with a weight or a backup flag.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct WeightedEndpoint {
    /// The endpoint's URL.
    pub url: String,
    /// The endpoint's load balancing weight, relative to the other endpoints.
    #[serde(default = "default_weight")]
    #[schemars(range(min = 0, max = 1_000_000))]
    pub weight: u32,
    /// Makes this a failover endpoint, which receives requests only while no other endpoint is
    /// available.
    #[serde(default, skip_serializing_if = "is_default")]
    pub backup: bool,
}

fn default_weight() -> u32 {
    1
}

impl Endpoint {
    /// Returns the endpoint's URL.
    pub fn url(&self) -> &str {
        match self {
            Self::Url(url) => url,
            Self::Weighted(endpoint) => &endpoint.url,
        }
    }
    /// Returns the endpoint's load balancing weight, which defaults to 1.
    pub fn weight(&self) -> u32 {
        match self {
            Self::Url(_) => default_weight(),
            Self::Weighted(endpoint) => endpoint.weight,
        }
    }
    /// Returns whether this is a backup endpoint, which receives requests only when no primary
    /// endpoint is available.
    pub fn is_backup(&self) -> bool {
        matches!(self, Self::Weighted(endpoint) if endpoint.backup)
    }
}
