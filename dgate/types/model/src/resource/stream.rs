//! The `stream` resource, which forwards TCP connections to a service by port or TLS server name.

use super::declared::Declared;
use super::{Spec, default_namespace, field_error, is_default};
use crate::input::{Diagnostic, NAME, Node};
use dgate_core::units::{Duration, Limit};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::num::NonZeroU32;

/// The default of `idle_timeout`.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60 * 60);

/// Forwards TCP connections to a service, for example for databases, SSH or TLS passthrough.
#[non_exhaustive]
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Stream {
    /// The stream's namespace. Default: `default`.
    #[serde(default = "default_namespace")]
    #[schemars(regex(pattern = NAME))]
    pub namespace: String,
    /// The stream's name.
    #[schemars(regex(pattern = NAME))]
    pub name: String,
    /// The service that receives the connections. It must be in the same namespace and use `tcp://`
    /// URLs.
    pub service: String,
    /// Ports from `proxy.streams.listen`. With `hosts`, ports from `proxy.tls.listen` are also
    /// allowed. Required unless `hosts` is set. Default: all TLS listeners, plus the stream
    /// listeners not taken by a stream without `hosts`.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(inner(range(min = 1)))]
    pub ports: Vec<u16>,
    /// TLS server names (SNI) to match, using the same patterns as a domain.
    #[serde(default, skip_serializing_if = "is_default")]
    pub hosts: Vec<String>,
    /// Whether the gateway terminates TLS or passes it through. Default `passthrough`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub tls: StreamTls,
    /// Allowlist of client IP addresses and CIDR ranges, such as `10.0.0.0/8`. Default: all.
    #[serde(default, skip_serializing_if = "is_default")]
    pub clients: Vec<String>,
    /// Closes a connection after this long without traffic in either direction. Default `1h`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub idle_timeout: Option<Limit<Duration>>,
    /// Maximum number of open connections per node. Additional connections are closed. Default: no
    /// limit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_connections: Option<NonZeroU32>,
    /// Closes existing connections when health checks mark their endpoint unhealthy. Default: they
    /// stay open.
    #[serde(default, skip_serializing_if = "is_default")]
    pub close_unhealthy: bool,
    /// Closes existing connections when a configuration or DNS change removes their endpoint.
    /// Default: they stay open.
    #[serde(default, skip_serializing_if = "is_default")]
    pub close_removed: bool,
    /// Labels for filtering lists.
    #[serde(default, skip_serializing_if = "is_default")]
    pub tags: Vec<String>,
    /// The user's original form of the fields that serde would serialize differently.
    #[serde(skip)]
    pub(super) declared: Declared,
}

/// Where a stream's TLS is terminated.
#[non_exhaustive]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(inline)]
pub enum StreamTls {
    /// The upstream terminates TLS, and the gateway forwards all bytes unchanged.
    #[default]
    Passthrough,
    /// The gateway terminates TLS with the matching domain's certificate and forwards plaintext.
    /// Requires `hosts`. If no other stream lists the port in `ports`, a client without SNI gets
    /// the first host.
    Terminate,
}

impl Spec {
    /// Returns whether this is a service with a `tcp://` URL, which only streams can use.
    pub fn is_tcp_service(&self) -> bool {
        let Self::Service(service) = self else {
            return false;
        };
        service.urls.iter().any(|endpoint| {
            let scheme = endpoint.url().trim_start().split(':').next();
            scheme.is_some_and(|scheme| scheme.eq_ignore_ascii_case("tcp"))
        })
    }
}

impl Stream {
    /// Returns the timeout after which idle connections are closed, or `None` if it is disabled.
    pub fn idle_limit(&self) -> Option<std::time::Duration> {
        let limit = self.idle_timeout.unwrap_or(Limit::Of(IDLE_TIMEOUT));
        limit.get().map(Into::into)
    }

    /// Validates the constraints that the schema cannot express.
    pub(super) fn check(&self, node: &Node, prefix: &str) -> Vec<Diagnostic> {
        let mut errors = Vec::new();
        let mut report = |field, detail| errors.push(field_error(node, prefix, field, detail));
        if self.ports.is_empty() && self.hosts.is_empty() {
            report(
                "ports",
                "is missing: a stream needs `ports`, `hosts` or both",
            );
        }
        if self.tls == StreamTls::Terminate && self.hosts.is_empty() {
            report(
                "tls",
                "`terminate` needs `hosts`, which select the certificate: add the name of a domain. On a dedicated port, the stream also serves clients without SNI",
            );
        }
        if self.idle_limit().is_some_and(|limit| limit.is_zero()) {
            report(
                "idle_timeout",
                "of zero would close every connection: write `none` for no limit",
            );
        }
        errors
    }
}
