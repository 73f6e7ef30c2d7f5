//! Compiled TCP streams: selects the stream for a connection, and tracks connection counts across
//! configuration changes.

use crate::Snapshot;
use crate::destination::Endpoint;
use crate::domain::{DomainPattern, DomainTable};
use crate::order::Checks;
use dgate_core::internal::metrics::MetricFamily;
use dgate_core::metrics::{Counter, Gauge};
use dgate_core::networks::Networks;
use dgate_core::{Setup, Upstream};
use dgate_model::resource;
use std::collections::HashMap;
use std::net::IpAddr;
use std::num::NonZeroU32;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
use std::time::Duration;

/// A compiled stream.
pub struct Stream {
    pub namespace: Arc<str>,
    pub name: Arc<str>,
    pub service: String,
    pub upstream: Upstream,
    pub terminates_tls: bool,
    pub idle_timeout: Option<Duration>,
    /// Whether to close open connections when their endpoint becomes unhealthy.
    pub closes_unhealthy: bool,
    /// Whether to close open connections when their endpoint is removed.
    pub closes_removed: bool,
    pub(crate) max_connections: Option<NonZeroU32>,
    /// Empty for all clients.
    pub(crate) clients: Networks,
    pub(crate) counts: Arc<StreamCounters>,
    pub(crate) spec: resource::Stream,
    /// The service's endpoints.
    pub(crate) endpoints: Arc<[Endpoint]>,
    /// The global and namespace access checks, which streams bypass. Used by the access audit.
    pub(crate) skipped_checks: Checks,
}

impl Stream {
    /// Returns whether a client may connect. An unknown IP address is allowed only if `clients` is
    /// empty.
    pub fn allows(&self, client: Option<IpAddr>) -> bool {
        self.clients.is_empty() || client.is_some_and(|client| self.clients.contains(client))
    }

    /// Reserves a connection slot until the result is dropped. Returns `None` if `max_connections`
    /// is reached.
    pub fn admit(&self) -> Option<OpenConnection> {
        let max = self.max_connections.map_or(u32::MAX, NonZeroU32::get);
        let one_more = |open: u32| (open < max).then(|| open + 1);
        self.counts
            .open
            .try_update(Relaxed, Relaxed, one_more)
            .ok()?;
        self.counts.open_gauge.add(1);
        Some(OpenConnection(self.counts.clone()))
    }

    /// Returns the counters, which all versions of this stream share.
    pub fn counts(&self) -> Arc<StreamCounters> {
        self.counts.clone()
    }
}

/// A guard that occupies one of a stream's `max_connections` slots.
pub struct OpenConnection(Arc<StreamCounters>);

impl Drop for OpenConnection {
    fn drop(&mut self) {
        self.0.open.fetch_sub(1, Relaxed);
        self.0.open_gauge.add(-1);
    }
}

/// Why a connection has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CloseReason {
    ClientClosed,
    UpstreamClosed,
    ClientReset,
    UpstreamReset,
    Idle,
    /// The stream was deleted, or no longer allows the client.
    Revoked,
    Shutdown,
    Denied,
    Full,
    HandshakeFailed,
    ConnectFailed,
    EndpointUnhealthy,
    EndpointRemoved,
}

impl CloseReason {
    /// The labels for logs and metrics, in variant order.
    const LABELS: [&str; 13] = [
        "client_closed",
        "upstream_closed",
        "client_reset",
        "upstream_reset",
        "idle",
        "revoked",
        "shutdown",
        "denied",
        "full",
        "handshake_failed",
        "connect_failed",
        "endpoint_unhealthy",
        "endpoint_removed",
    ];

    /// Returns the label for logs and metrics.
    pub fn as_str(self) -> &'static str {
        Self::LABELS[self as usize]
    }
}

/// A stream's counters, which persist across configuration changes.
pub struct StreamCounters {
    open: AtomicU32,
    open_gauge: Gauge,
    ended: [Counter; CloseReason::LABELS.len()],
    sent: Counter,
    received: Counter,
}

impl StreamCounters {
    pub(crate) fn for_stream(namespace: Arc<str>, name: Arc<str>) -> Arc<Self> {
        static ALL: MetricFamily<StreamCounters> = MetricFamily::new();
        ALL.get([namespace, name, Arc::default()], |[namespace, name, _]| {
            let setup = Setup::default();
            let namespace_label = ("namespace", &*namespace);
            let stream_label = ("stream", &*name);
            let counter =
                |metric, label| setup.counter(metric, &[namespace_label, stream_label, label]);
            Self {
                open: AtomicU32::new(0),
                open_gauge: setup.gauge(
                    "dgate_stream_open_connections",
                    &[namespace_label, stream_label],
                ),
                ended: CloseReason::LABELS
                    .map(|end| counter("dgate_stream_connections_total", ("end", end))),
                sent: counter("dgate_stream_bytes_total", ("direction", "sent")),
                received: counter("dgate_stream_bytes_total", ("direction", "received")),
            }
        })
    }

    /// Counts a connection that has ended.
    pub fn add(&self, end: CloseReason, sent: u64, received: u64) {
        self.ended[end as usize].add(1);
        self.sent.add(sent);
        self.received.add(received);
    }
}

/// A stream with one of its server name (SNI) patterns.
pub(crate) struct NamedStream {
    pub(crate) pattern: DomainPattern,
    pub(crate) stream: Arc<Stream>,
}

/// All streams of a snapshot.
#[derive(Default)]
pub(crate) struct Streams {
    /// By namespace and name.
    pub(crate) all: HashMap<[Arc<str>; 2], Arc<Stream>>,
    /// The streams without `hosts`, by port.
    pub(crate) unnamed: HashMap<u16, Arc<Stream>>,
    /// The streams with both `hosts` and `ports`, by port.
    pub(crate) named: HashMap<u16, DomainTable<NamedStream>>,
    /// The streams without `ports`.
    pub(crate) anywhere: DomainTable<NamedStream>,
}

impl Streams {
    /// Returns the server name tables for a port. Streams without `ports` are skipped on plain TCP
    /// ports, which must not wait for a ClientHello.
    fn tables(
        &self,
        port: u16,
        has_https: bool,
    ) -> impl Iterator<Item = &DomainTable<NamedStream>> {
        let routes_by_sni = has_https || !self.unnamed.contains_key(&port);
        let anywhere = routes_by_sni.then_some(&self.anywhere);
        self.named.get(&port).into_iter().chain(anywhere)
    }
}

impl Snapshot {
    /// Returns whether any stream is configured.
    #[inline]
    pub fn has_streams(&self) -> bool {
        !self.streams.all.is_empty()
    }

    /// Returns whether streams are selected by server name (SNI) on this port.
    pub fn has_named_streams(&self, port: u16, has_https: bool) -> bool {
        self.has_streams()
            && self
                .streams
                .tables(port, has_https)
                .any(|table| !table.values().is_empty())
    }

    /// Selects the stream for a connection. On an HTTPS listener, `None` means that the connection
    /// is served as HTTPS.
    pub fn find_stream(
        &self,
        port: u16,
        has_https: bool,
        name: Option<&str>,
    ) -> Option<&Arc<Stream>> {
        let named = name.and_then(|name| {
            let found = self
                .streams
                .tables(port, has_https)
                .filter_map(|table| table.find(name));
            let best = found.min_by_key(|found| found.pattern.rank())?;
            let belongs_to_domain = (has_https || best.stream.terminates_tls)
                && self.is_outranked_by_domain(name, port, best);
            (!belongs_to_domain).then_some(&best.stream)
        });
        if has_https {
            return named;
        }
        named.or_else(|| self.streams.unnamed.get(&port))
    }

    /// Returns the server name to assume for TLS clients that send none. If a port has a single
    /// stream and it terminates TLS, this is the stream's first host, whose certificate and `mtls`
    /// settings then apply.
    pub fn default_server_name(&self, port: u16) -> Option<String> {
        let entries = self.streams.named.get(&port)?.values();
        let stream = &entries.first()?.stream;
        let is_only_stream = !self.streams.unnamed.contains_key(&port)
            && entries
                .iter()
                .all(|other| Arc::ptr_eq(&other.stream, stream));
        if !is_only_stream || !stream.terminates_tls {
            return None;
        }
        let host = stream
            .spec
            .hosts
            .iter()
            .find(|host| !host.starts_with('/'))?;
        let name = DomainPattern::parse(host)
            .ok()?
            .text
            .replace('*', "default");
        Arc::ptr_eq(self.find_stream(port, false, Some(&name))?, stream).then_some(name)
    }

    /// Returns whether a domain takes precedence over the stream for `name`. The domain determines
    /// the certificate and `mtls` settings, so a stream terminates TLS only for domains in its own
    /// namespace.
    fn is_outranked_by_domain(&self, name: &str, port: u16, found: &NamedStream) -> bool {
        let port_domain_rank = self
            .domains
            .by_port
            .get(&port)
            .and_then(|domains| domains.names.find(name));
        if port_domain_rank.is_some_and(|rank| *rank < found.pattern.rank()) {
            return true;
        }
        let Some(domain) = self.domains.matches.find(name) else {
            let has_own_domain =
                port_domain_rank.is_some() && &*found.stream.namespace == "default";
            return found.stream.terminates_tls && !has_own_domain;
        };
        let is_other_namespace = domain.namespace != found.stream.namespace;
        if is_other_namespace && (found.stream.terminates_tls || domain.priority > 0) {
            return true;
        }
        domain.rank < found.pattern.rank()
    }

    /// A stream by namespace and name.
    pub fn stream(&self, names: &[Arc<str>; 2]) -> Option<&Arc<Stream>> {
        self.streams.all.get(names)
    }
}
