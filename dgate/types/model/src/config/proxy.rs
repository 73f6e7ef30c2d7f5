//! The `proxy` section of the configuration file: listeners, and settings that apply to all
//! requests.

use super::acme::AcmeConfig;
use super::fetch_proxy::FetchProxyConfig;
use crate::input::PluginUse;
use crate::input::address::{self, ListenAddr};
use dgate_core::internal::upstream::HttpsProxy;
use dgate_core::units::{Duration, Limit, Size};
use dgate_core::upstream::HeaderCase;
use ipnet::IpNet;
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;

/// The proxy that clients connect to.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
#[non_exhaustive]
pub struct ProxyConfig {
    /// One or more HTTP listen addresses; use `unix:PATH` for a Unix socket. The list can be empty
    /// if `tls` or `streams` has an address.
    #[serde(deserialize_with = "address::with_sockets")]
    #[schemars(schema_with = "address::with_sockets_schema")]
    pub listen: Vec<ListenAddr>,
    /// File permissions for the Unix sockets in `listen`, such as `"0660"`. By default, the umask
    /// applies.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(extend("pattern" = "^0?[0-7]{3}$", "x-expect" = "octal permissions in quotes, such as `\"0660\"`"))]
    pub socket_mode: Option<String>,
    /// Addresses and default certificate for HTTPS.
    pub tls: Option<ProxyTlsConfig>,
    /// Listen addresses for streams, which proxy TCP connections.
    #[serde(skip_serializing_if = "crate::resource::is_default")]
    pub streams: ProxyStreamsConfig,
    /// Number of worker threads. 0 means one per core.
    pub workers: usize,
    /// Global plugins, which run on every route before namespace, service and route plugins.
    pub plugins: Vec<PluginUse>,
    /// This gateway's name in the `Via` header, which is also used to detect loops.
    #[schemars(extend(
        "pattern" = "^[!#$%&'*+.^_`|~0-9A-Za-z:-]+$",
        "x-expect" = "a name without spaces"
    ))]
    pub via: Option<String>,
    /// Capitalization of header names in HTTP/1 responses. Use `title` (`Content-Length`) for
    /// legacy clients.
    pub header_case: HeaderCase,
    /// Includes module error details in responses to clients. Intended for development.
    pub expose_module_errors: bool,
    /// Takes `X-Forwarded-Port` from `Host` even if a PROXY protocol header names a port. Enable
    /// this when there is a port mapping in front of the load balancer.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub port_mapping: bool,
    /// Validates requests much as nginx does. Rejects `TRACE`, methods with lowercase letters or
    /// digits, paths that contain an invalid `%` or escape the root, hosts with `..`, lines longer
    /// than `limits.max_uri`, a `Connection` header that names other headers, and duplicates of
    /// `Authorization`, `If-*` or any header used for routing. Rejections use the error pages and
    /// headers of the host's broadest route.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub strict_requests: bool,
    /// IP addresses or CIDR ranges whose `X-Forwarded-*` headers are trusted, such as `10.0.0.0/8`.
    #[serde(deserialize_with = "address::networks")]
    #[schemars(schema_with = "address::networks_schema")]
    pub trusted_proxies: Vec<IpNet>,
    /// Headers in which trusted proxies send the real client IP address, such as
    /// `CF-Connecting-IP`. The first one present in a request is used.
    #[schemars(schema_with = "header_names_schema")]
    pub client_ip_headers: Vec<String>,
    /// The peers whose trace context is accepted. For other peers, the gateway removes the trace
    /// headers and starts a new trace. Default `all`.
    #[serde(skip_serializing_if = "crate::resource::is_default")]
    pub trace_context_from: TraceContextFrom,
    /// IP addresses or CIDR ranges of load balancers that send the client's IP address using the
    /// PROXY protocol.
    #[serde(
        deserialize_with = "address::networks",
        skip_serializing_if = "Vec::is_empty"
    )]
    #[schemars(schema_with = "address::networks_schema")]
    pub proxy_protocol: Vec<IpNet>,
    /// DNS servers for resolving service endpoints, such as `127.0.0.1:8600`. They replace the
    /// system resolvers. The default port is 53.
    #[serde(
        deserialize_with = "address::name_servers",
        skip_serializing_if = "Vec::is_empty"
    )]
    #[schemars(schema_with = "address::name_servers_schema")]
    pub resolvers: Vec<SocketAddr>,
    /// The outbound HTTP proxy for `fetch`, `node:http` and `WebSocket` in modules. By default,
    /// connections are direct.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub fetch_proxy: Option<FetchProxyConfig>,
    /// One or more MaxMind GeoIP databases for `{client.country}` and `{client.asn}`, relative to
    /// the configuration file. They are read again on reload.
    #[serde(
        deserialize_with = "address::one_or_many",
        skip_serializing_if = "Vec::is_empty"
    )]
    #[schemars(schema_with = "address::one_or_many_schema::<PathBuf>")]
    pub geoip_file: Vec<PathBuf>,
    /// Limits on client requests and connections.
    pub limits: LimitsConfig,
    /// How long the gateway keeps accepting connections after SIGTERM, while `/readyz` returns 503.
    /// By default, it waits until every client that polls `/readyz` has seen the 503, for at most
    /// 10s.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub drain_delay: Option<Duration>,
    /// Maximum time for in-flight requests to finish during a graceful shutdown. The default
    /// includes `drain_delay`; any other value starts after that delay.
    pub shutdown_timeout: Duration,
    /// Headers to set on every response. They replace the upstream's values, except that
    /// `Set-Cookie`, `Vary`, `Link` and `Server-Timing` are appended.
    #[schemars(schema_with = "headers_schema")]
    pub response_headers: BTreeMap<String, String>,
    /// Replaces placeholders such as `{client.ip}` in `response_headers`.
    pub placeholders: bool,
}

/// The peers whose trace context is accepted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(inline)]
pub enum TraceContextFrom {
    /// Accepts trace context from every client.
    #[default]
    All,
    /// Accepts trace context only from `trusted_proxies`.
    TrustedProxies,
    /// Never accepts incoming trace context.
    None,
}

fn header_name_schema() -> Schema {
    json_schema!({ "pattern": "^[!#$%&'*+.^_`|~0-9A-Za-z-]+$", "x-expect": "a header name" })
}

fn header_names_schema(_: &mut SchemaGenerator) -> Schema {
    let mut name = header_name_schema();
    name.insert("type".to_owned(), "string".into());
    json_schema!({ "type": "array", "items": name })
}

fn headers_schema(_: &mut SchemaGenerator) -> Schema {
    json_schema!({
        "type": "object",
        "propertyNames": header_name_schema(),
        "additionalProperties": {
            "type": "string",
            "pattern": r"^[^\x00-\x08\x0a-\x1f\x7f]*$",
            "x-expect": "a header value without control characters",
        },
    })
}

impl ProxyConfig {
    /// The default `shutdown_timeout`. It leaves time to flush the storage and the log before
    /// Kubernetes sends SIGKILL after 30 s.
    pub const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(25);

    /// The outbound proxy for `fetch`. Loading the configuration has validated the settings.
    pub fn build_fetch_proxy(&self) -> Option<Arc<HttpsProxy>> {
        self.fetch_proxy.as_ref()?.build().ok()?.map(Arc::new)
    }

    pub fn acme(&self) -> Option<&AcmeConfig> {
        self.tls.as_ref()?.acme.as_ref()
    }
}

impl Default for ProxyConfig {
    fn default() -> Self {
        Self {
            listen: vec![ListenAddr::loopback(8080)],
            socket_mode: None,
            tls: None,
            streams: ProxyStreamsConfig::default(),
            workers: 0,
            plugins: Vec::new(),
            via: None,
            header_case: HeaderCase::default(),
            expose_module_errors: false,
            port_mapping: false,
            strict_requests: false,
            trusted_proxies: Vec::new(),
            client_ip_headers: vec!["X-Forwarded-For".to_owned()],
            trace_context_from: TraceContextFrom::default(),
            proxy_protocol: Vec::new(),
            resolvers: Vec::new(),
            fetch_proxy: None,
            geoip_file: Vec::new(),
            limits: LimitsConfig::default(),
            drain_delay: None,
            shutdown_timeout: Self::SHUTDOWN_TIMEOUT,
            response_headers: BTreeMap::new(),
            placeholders: true,
        }
    }
}

/// Addresses and default certificate for HTTPS.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct ProxyTlsConfig {
    /// One or more HTTPS listen addresses.
    #[serde(deserialize_with = "address::one_or_many")]
    #[schemars(schema_with = "address::one_or_many_schema::<ListenAddr>")]
    pub listen: Vec<ListenAddr>,
    /// The external HTTPS port, if a port mapping forwards it to `listen`. Redirects to HTTPS use
    /// this port.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1))]
    pub public_port: Option<u16>,
    /// PEM file with the default certificate chain, relative to the configuration file. It is
    /// served when no domain provides a certificate for the host. Without a default certificate,
    /// such handshakes fail.
    #[serde(default)]
    pub cert_file: Option<PathBuf>,
    /// PEM file with the private key for `cert_file`, relative to the configuration file.
    #[serde(default)]
    pub key_file: Option<PathBuf>,
    /// Generates a self-signed certificate at each startup if `cert_file` is not set. For testing
    /// only, because clients do not trust it.
    #[serde(default)]
    pub self_signed: bool,
    /// Minimum TLS version for clients, including stream clients: `1.2` or `1.3`. Default 1.2.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(extend("pattern" = "^1\\.[23]$", "x-expect" = "`\"1.2\"` or `\"1.3\"`, in quotes"))]
    pub min_version: Option<String>,
    /// Enables HTTP/3 (QUIC) over UDP, on the same port numbers as `listen`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub http3: bool,
    /// Automatically obtains and renews certificates for the hostnames in domains and routes. `{}`
    /// uses Let's Encrypt and accepts its terms of service.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub acme: Option<AcmeConfig>,
}

/// Listen addresses for TCP streams.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
#[non_exhaustive]
pub struct ProxyStreamsConfig {
    /// One or more listen addresses. A stream selects a listener by listing its port in `ports`.
    #[serde(deserialize_with = "address::one_or_many")]
    #[schemars(schema_with = "address::one_or_many_schema::<ListenAddr>")]
    pub listen: Vec<ListenAddr>,
}

/// Limits on client requests and connections. Where supported, `none` disables a limit.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
#[non_exhaustive]
pub struct LimitsConfig {
    /// Maximum total size of the request headers. Requests over the limit get 431.
    pub max_header_bytes: Size,
    /// Maximum number of request headers. Requests over the limit get 431.
    #[schemars(range(min = 1))]
    pub max_headers: u32,
    /// Maximum length of the request target (URI). Requests over the limit get 414.
    pub max_uri: Size,
    /// Maximum request body size, unless the route sets its own `max_body`. Larger requests
    /// get 413.
    pub max_body: Limit<Size>,
    /// Maximum size of a request body that a module or plugin reads into memory; above it 413.
    /// If you set it, no route can exceed it. Default: the route's `max_buffered_body`, or else
    /// 10MiB.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_buffered_body: Option<Limit<Size>>,
    /// Maximum time to receive the request line and headers, from the first byte.
    pub header_timeout: Limit<Duration>,
    /// How long a connection can be idle, or a client can stop reading its response.
    pub idle_timeout: Limit<Duration>,
    /// Maximum number of concurrent client connections.
    pub max_connections: Limit<u32>,
    /// Maximum number of concurrent connections per client IP address.
    pub max_connections_per_ip: Limit<u32>,
    /// Maximum number of concurrent requests on one HTTP/2 or HTTP/3 client connection. The client
    /// queues additional requests.
    #[schemars(range(min = 1, max = 65536))]
    pub max_http2_streams: u32,
}

impl LimitsConfig {
    /// The default `max_body`. It is large enough for images and backups, because streamed bodies
    /// are not held in memory.
    pub const MAX_BODY: Size = Size::mib(64 * 1024);
    /// The default of `max_buffered_body`.
    pub const MAX_BUFFERED_BODY: Size = Size::mib(10);
    /// The default of `max_http2_streams`, as in nginx. It is enough for browsers, and limits the
    /// work that one connection can start.
    pub const MAX_HTTP2_STREAMS: u32 = 128;
}

impl Default for LimitsConfig {
    fn default() -> Self {
        Self {
            max_header_bytes: Size::kib(64),
            max_headers: 100,
            max_uri: Size::kib(16),
            max_body: Limit::Of(Self::MAX_BODY),
            max_buffered_body: None,
            // The same as in nginx. A client with 14 KB of cookies and a connection of 1 KB/s is
            // legitimate.
            header_timeout: Limit::Of(Duration::from_secs(60)),
            // Longer than the default of load balancers, which keep idle connections for 60 s.
            idle_timeout: Limit::Of(Duration::from_secs(75)),
            max_connections: Limit::Of(65536),
            max_connections_per_ip: Limit::None,
            max_http2_streams: Self::MAX_HTTP2_STREAMS,
        }
    }
}
