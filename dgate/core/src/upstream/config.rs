//! Upstream connection settings, used by services, routes and applications.

use crate::target::Target;
use crate::units::{Duration as ConfigDuration, Limit, Size};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// HTTP version for an upstream.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Protocol {
    /// HTTP/1.1 without TLS, and negotiated by ALPN with TLS.
    #[default]
    Auto,
    /// Always HTTP/1.1.
    Http1,
    /// HTTP/2 over TLS.
    Http2,
    /// HTTP/2 without TLS, by prior knowledge.
    H2c,
}

impl Protocol {
    /// Returns the protocol for `target`. An `h2c://` URL overrides the setting.
    pub(crate) fn for_target(self, target: &Target) -> Self {
        if target.h2c() { Self::H2c } else { self }
    }
}

/// Version of the PROXY protocol header that begins each connection to an upstream.
#[non_exhaustive]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum ProxyProtocol {
    /// No PROXY protocol header is sent.
    #[default]
    None,
    /// Version 1, the text format.
    V1,
    /// Version 2, the binary format.
    V2,
}

/// Capitalization of HTTP/1 header names.
#[non_exhaustive]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum HeaderCase {
    /// Lowercase, as in `content-length`.
    #[default]
    Lower,
    /// Title case, as in `Content-Length`.
    Title,
}

/// Upstream timeouts. Omitted fields use their defaults; on a route, they inherit the service's
/// values.
#[non_exhaustive]
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct TimeoutsConfig {
    /// Maximum time to connect, including the TLS handshake but not the DNS lookup. Default 5s.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub connect: Option<Limit<ConfigDuration>>,
    /// Maximum time to wait for the response headers, across all attempts. The timer restarts
    /// whenever a chunk of the request body arrives. Default 60s.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub request: Option<Limit<ConfigDuration>>,
    /// Maximum time that one attempt waits for the response headers. The timer restarts whenever a
    /// chunk of the request body arrives. Default none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub attempt: Option<Limit<ConfigDuration>>,
    /// Maximum time between chunks of a response body while the client is also idle. The total
    /// transfer time is unlimited. Default 60s.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub idle: Option<Limit<ConfigDuration>>,
    /// Idle time after which the gateway sends a keep-alive comment on an event stream (SSE), so
    /// that load balancers keep it open. Default none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ping: Option<Limit<ConfigDuration>>,
}

/// Each method takes a `std::time::Duration`, or `None` to disable the timeout.
///
/// ```
/// use dgate_core::upstream::TimeoutsConfig;
/// let timeouts = TimeoutsConfig::default().connect(std::time::Duration::from_secs(1)).idle(None);
/// let upstream = dgate_core::Upstream::builder().timeouts(&timeouts);
/// ```
impl TimeoutsConfig {
    /// Sets the maximum time to connect.
    #[must_use]
    pub fn connect(mut self, limit: impl Into<Option<Duration>>) -> Self {
        self.connect = Some(limit.into().map(ConfigDuration::from).into());
        self
    }

    /// Sets the maximum time until the response headers, across all attempts.
    #[must_use]
    pub fn request(mut self, limit: impl Into<Option<Duration>>) -> Self {
        self.request = Some(limit.into().map(ConfigDuration::from).into());
        self
    }

    /// Sets the maximum time until the response headers of one attempt.
    #[must_use]
    pub fn attempt(mut self, limit: impl Into<Option<Duration>>) -> Self {
        self.attempt = Some(limit.into().map(ConfigDuration::from).into());
        self
    }

    /// Sets the maximum time between chunks of a response body.
    #[must_use]
    pub fn idle(mut self, limit: impl Into<Option<Duration>>) -> Self {
        self.idle = Some(limit.into().map(ConfigDuration::from).into());
        self
    }
}

/// Connection pool settings and limits for an upstream. Omitted fields use their defaults.
#[non_exhaustive]
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct ConnectionsConfig {
    /// How long an idle keep-alive connection stays in the pool; it may close up to 20% later. Keep
    /// this shorter than the upstream's idle timeout, unless the upstream announces that timeout in
    /// a `Keep-Alive` header. Default 55s.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub idle_timeout: Option<ConfigDuration>,
    /// Maximum number of idle HTTP/1.1 connections per endpoint and worker. With 0, each request
    /// gets a new connection. Default 16384.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_idle: Option<u32>,
    /// Maximum total size of the response headers, from 1KiB to 8MiB. Larger headers cause a 502.
    /// Default 256KiB.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_response_header_bytes: Option<Size>,
}

impl ConnectionsConfig {
    /// The highest `max_response_header_bytes`, as in Envoy.
    pub(crate) const LARGEST_HEAD: Size = Size::mib(8);

    /// Sets how long an idle connection stays in the pool.
    #[must_use]
    pub fn idle_timeout(mut self, time: Duration) -> Self {
        self.idle_timeout = Some(time.into());
        self
    }

    /// Sets the maximum number of idle HTTP/1.1 connections per endpoint and worker.
    #[must_use]
    pub fn max_idle(mut self, count: u32) -> Self {
        self.max_idle = Some(count);
        self
    }

    /// Validates `max_response_header_bytes`, whose range the schema cannot express. Used by
    /// `dgate-snapshot`.
    #[doc(hidden)]
    pub fn check_header_limit(&self) -> Result<(), &'static str> {
        match self.max_response_header_bytes {
            Some(size) if !(Size::kib(1)..=Self::LARGEST_HEAD).contains(&size) => {
                Err("`max_response_header_bytes` must be from 1KiB to 8MiB")
            }
            _ => Ok(()),
        }
    }
}

/// The default for the maximum size of response headers, in bytes.
pub(crate) const MAX_HEAD: usize = 256 * 1024;

/// A [`ConnectionsConfig`] with defaults applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ConnectionLimits {
    pub(crate) idle_timeout: Duration,
    pub(crate) max_idle: usize,
    pub(crate) max_head_bytes: usize,
}

impl ConnectionLimits {
    pub(crate) fn from_config(config: &ConnectionsConfig) -> Self {
        let head = config.max_response_header_bytes;
        Self {
            // Shorter than the typical upstream idle timeout of 60 s or more.
            idle_timeout: config
                .idle_timeout
                .map_or(Duration::from_secs(55), ConfigDuration::get),
            // A high limit is safe because pools are LIFO, so they shrink to the number of
            // connections in concurrent use.
            max_idle: config.max_idle.map_or(16_384, |count| count as usize),
            max_head_bytes: head.map_or(MAX_HEAD, Size::as_usize),
        }
    }
}

/// TLS settings for connections to an upstream.
#[non_exhaustive]
#[derive(Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct TlsConfig {
    /// Hostname for SNI and certificate verification. Default: the host in the URL.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub server_name: Option<String>,
    /// Accepted hostnames or URIs, such as a SPIFFE ID. The upstream's certificate must contain one
    /// of them, and `server_name` is then used only for SNI.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub subject_alt_names: Vec<String>,
    /// PEM-encoded CA certificates to trust instead of the system trust store.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(extend("x-multiline" = true))]
    pub ca_cert: Option<String>,
    /// PEM-encoded certificate chain that the gateway presents for mutual TLS (mTLS).
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(extend("x-multiline" = true))]
    pub client_cert: Option<String>,
    /// PEM-encoded private key for `client_cert`. It cannot be read back, and an update that omits
    /// it keeps the stored key.
    #[serde(skip_serializing)]
    #[schemars(extend("writeOnly" = true, "x-multiline" = true))]
    pub client_key: Option<String>,
    /// Disables certificate verification, so that any certificate is accepted, including X.509
    /// version 1. Default false.
    pub skip_verify: bool,
    /// Minimum TLS version: `1.2` or `1.3`. Default 1.2.
    #[schemars(regex(pattern = "^1\\.[23]$"), extend("x-expect" = "`\"1.2\"` or `\"1.3\"`, in quotes"))]
    pub min_version: String,
}

impl TlsConfig {
    /// Sets the host name for SNI and certificate verification.
    #[must_use]
    pub fn server_name(mut self, name: impl Into<String>) -> Self {
        self.server_name = Some(name.into());
        self
    }

    /// Sets the PEM-encoded CA certificates to trust instead of the system's.
    #[must_use]
    pub fn ca_cert(mut self, pem: impl Into<String>) -> Self {
        self.ca_cert = Some(pem.into());
        self
    }

    /// Sets the PEM-encoded certificate chain and private key for mutual TLS.
    #[must_use]
    pub fn client_cert(mut self, chain: impl Into<String>, key: impl Into<String>) -> Self {
        self.client_cert = Some(chain.into());
        self.client_key = Some(key.into());
        self
    }
}

/// Identifies where a client's [`TlsConfig`] is configured, so that errors can name the right
/// fields.
#[derive(Clone, Copy, Debug, Default)]
pub enum TlsFields {
    /// TLS is not configurable, and the client trusts the system's certificates.
    #[default]
    None,
    /// In a service's `tls` settings.
    Service,
    /// In `proxy.tls.acme`.
    Acme,
    /// In `telemetry.otlp`.
    Otlp,
    /// In `counters`.
    Counters,
    /// In the options of a module's socket.
    Socket,
}

/// See [`TlsFields::pem_names`].
#[cfg(feature = "tls")]
pub(crate) struct PemNames {
    pub(crate) ca: &'static str,
    pub(crate) cert: &'static str,
    pub(crate) key: &'static str,
}

#[cfg(feature = "tls")]
impl TlsFields {
    pub(crate) fn ca_cert(self) -> Option<&'static str> {
        match self {
            Self::None => None,
            Self::Service => Some("tls.ca_cert"),
            Self::Acme => Some("proxy.tls.acme.ca_cert_file"),
            Self::Otlp => Some("telemetry.otlp.ca_cert_file"),
            Self::Counters => Some("counters.ca_cert_file"),
            Self::Socket => Some("ca"),
        }
    }

    pub(crate) fn client_cert(self) -> Option<&'static str> {
        match self {
            Self::None | Self::Acme => None,
            Self::Service => Some("tls.client_cert"),
            Self::Otlp => Some("telemetry.otlp.cert_file"),
            Self::Counters => Some("counters.cert_file"),
            Self::Socket => Some("cert"),
        }
    }

    /// Returns the setting names to use in errors about invalid PEM data.
    pub(crate) fn pem_names(self) -> PemNames {
        match self {
            Self::Socket => PemNames {
                ca: "`ca`",
                cert: "`cert`",
                key: "`key`",
            },
            Self::Counters => PemNames {
                ca: "`ca_cert_file`",
                cert: "`cert_file`",
                key: "`key_file`",
            },
            _ => PemNames {
                ca: "ca_cert",
                cert: "client_cert",
                key: "client_key",
            },
        }
    }
}

impl Default for TlsConfig {
    fn default() -> Self {
        Self {
            server_name: None,
            subject_alt_names: Vec::new(),
            ca_cert: None,
            client_cert: None,
            client_key: None,
            skip_verify: false,
            min_version: "1.2".to_owned(),
        }
    }
}

impl std::fmt::Debug for TlsConfig {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("TlsConfig")
            .field("server_name", &self.server_name)
            .field("skip_verify", &self.skip_verify)
            .finish_non_exhaustive()
    }
}

impl TimeoutsConfig {
    /// The default `connect` timeout. It allows for two lost packets, which are retransmitted after
    /// 1 s and 3 s (RFC 6298). Used only within `dgate-core`.
    #[doc(hidden)]
    pub const CONNECT: Duration = Duration::from_secs(5);
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Timeouts {
    pub(crate) connect: Option<Duration>,
    pub(crate) request: Option<Duration>,
    pub(crate) attempt: Option<Duration>,
    pub(crate) idle: Option<Duration>,
    pub(crate) ping: Option<Duration>,
    pub(crate) from_route: RouteTimeouts,
}

/// Which timeouts a route overrides, so that a cause can say where to change them.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct RouteTimeouts {
    pub(crate) connect: bool,
    pub(crate) request: bool,
    pub(crate) attempt: bool,
    pub(crate) idle: bool,
}

impl Default for Timeouts {
    fn default() -> Self {
        let secs = |s| Some(Duration::from_secs(s));
        Self {
            connect: Some(TimeoutsConfig::CONNECT),
            // Long polls take 30 to 50 s.
            request: secs(60),
            attempt: None,
            idle: secs(60),
            ping: None,
            from_route: RouteTimeouts::default(),
        }
    }
}

impl Timeouts {
    pub(crate) fn for_route(mut self, config: &TimeoutsConfig) -> Self {
        self.from_route.connect |= config.connect.is_some();
        self.from_route.request |= config.request.is_some();
        self.from_route.attempt |= config.attempt.is_some();
        self.from_route.idle |= config.idle.is_some();
        self.overridden_by(config)
    }

    pub(crate) fn overridden_by(self, config: &TimeoutsConfig) -> Self {
        let override_with = |field: &Option<Limit<ConfigDuration>>, base| {
            field.as_ref().map_or(base, |l| l.get().map(Into::into))
        };
        Self {
            connect: override_with(&config.connect, self.connect),
            request: override_with(&config.request, self.request),
            attempt: override_with(&config.attempt, self.attempt),
            idle: override_with(&config.idle, self.idle),
            ping: override_with(&config.ping, self.ping),
            from_route: self.from_route,
        }
    }
}
