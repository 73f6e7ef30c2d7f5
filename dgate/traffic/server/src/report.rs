//! Metrics and rate-limited logs for connections and streams that the gateway rejects or aborts.
//!
//! Each reason has its own rate limit, so that a flood of one kind does not hide another. The
//! `suppressed` field counts the records dropped since the previous one.

use dgate_core::layer::trace::policy::client_field;
use dgate_core::log_limit::LogRateLimit;
use std::fmt::Display;
use std::net::SocketAddr;
use std::sync::LazyLock;

const REFUSED: &str = "dgate_connections_refused_total";
const CLOSED: &str = "dgate_connections_closed_total";
const RESET: &str = "dgate_http2_streams_reset_total";
const RESET_HTTP3: &str = "dgate_http3_streams_reset_total";

/// Log records per second for gateway-wide limits, whose records are all identical.
const GATEWAY_RATE: u32 = 1;
/// Log records per second for events that concern one client or listener.
const CLIENT_RATE: u32 = 5;

/// Why a connection or stream was rejected or aborted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(not(feature = "http3"), allow(dead_code))]
pub(super) enum Reason {
    MaxConnections,
    Descriptors,
    /// `accept` has failed for lack of descriptors.
    NoDescriptor,
    AcceptFailed,
    /// The Admin API, status or cluster listener reached its fixed connection limit.
    InternalListener,
    MaxPerIp,
    TlsHandshake,
    /// A load balancer sent an invalid or incomplete PROXY protocol header.
    ProxyHeader,
    /// A peer that is not listed in `proxy.proxy_protocol` sent a PROXY protocol header.
    ProxyUnlisted,
    /// No TCP stream matches the connection's port and server name.
    NoStream,
    /// An idle connection was evicted at the connection limit.
    IdleEviction,
    Unread,
    Unreachable,
    HalfClosed,
    Http2Protocol,
    Http2Flood,
    Panic,
    MaxStreams,
    StreamHeaders,
    StreamProtocol,
    StreamUnread,
    StreamPanic,
    Http3Protocol,
    Http3Flood,
    Http3StreamHeaders,
    Http3HeaderTimeout,
    Http3StreamProtocol,
    Http3StreamUnread,
    Http3StreamPanic,
}

/// How a [`Reason`] is reported.
struct Entry {
    reason: Reason,
    metric: &'static str,
    label: &'static str,
    message: &'static str,
    hint: Option<&'static str>,
    rate: LogRateLimit,
}

/// The hint to log when the open file limit is too low.
pub(super) const OPEN_FILES_HINT: &str =
    "raise the hard limit of open files: `LimitNOFILE` in systemd, `--ulimit nofile` in Docker";

#[rustfmt::skip]
static ENTRIES: LazyLock<Vec<Entry>> = LazyLock::new(|| {
    use Reason::*;
    let entry = |reason, metric, label, per_second, message, hint| {
        Entry { reason, metric, label, message, hint, rate: LogRateLimit::new(per_second) }
    };
    let raise = Some("raise `proxy.limits.max_connections`, or add a gateway");
    vec![
        entry(MaxConnections, REFUSED, "max_connections", GATEWAY_RATE, "too many connections: new clients wait", raise),
        entry(Descriptors, REFUSED, "descriptors", GATEWAY_RATE, "too few file descriptors: new clients wait", Some(OPEN_FILES_HINT)),
        entry(NoDescriptor, REFUSED, "descriptors", CLIENT_RATE, "cannot accept connections", Some(OPEN_FILES_HINT)),
        entry(AcceptFailed, REFUSED, "accept_failed", GATEWAY_RATE, "cannot accept connections", None),
        entry(InternalListener, REFUSED, "internal_listener", GATEWAY_RATE, "too many connections to the Admin API, the status listener or the cluster port", None),
        entry(MaxPerIp, REFUSED, "max_connections_per_ip", CLIENT_RATE, "too many connections from one client", None),
        entry(TlsHandshake, REFUSED, "tls_handshake", CLIENT_RATE, "TLS handshake failed", None),
        entry(ProxyHeader, REFUSED, "proxy_protocol", CLIENT_RATE, "cannot read the PROXY protocol header of a load balancer", None),
        entry(ProxyUnlisted, REFUSED, "proxy_protocol_unlisted", CLIENT_RATE, "refused a PROXY protocol header from an address that is not listed", Some("if this is your load balancer, add its network to `proxy.proxy_protocol`")),
        entry(NoStream, REFUSED, "no_stream", CLIENT_RATE, "closed a connection that no stream matches", Some("a client without a server name requires exactly one stream that lists this port in `ports`, and that stream must set both `tls: terminate` and `hosts`, or neither")),
        entry(IdleEviction, CLOSED, "full", GATEWAY_RATE, "closed an idle connection to make room for a new one", None),
        entry(Unread, CLOSED, "unread", CLIENT_RATE, "closed a connection whose client does not read", None),
        entry(Unreachable, CLOSED, "unreachable", CLIENT_RATE, "closed a connection whose client is unreachable", None),
        entry(HalfClosed, CLOSED, "half_closed", CLIENT_RATE, "closed a half-closed connection whose response has paused", None),
        entry(Http2Protocol, CLOSED, "http2_protocol", CLIENT_RATE, "closed an HTTP/2 connection after a protocol error", None),
        entry(Http2Flood, CLOSED, "http2_flood", CLIENT_RATE, "closed an HTTP/2 connection that sends too many frames", None),
        entry(Panic, CLOSED, "panic", CLIENT_RATE, "closed a connection after a panic", None),
        entry(MaxStreams, RESET, "max_http2_streams", CLIENT_RATE, "refused an HTTP/2 stream", Some("raise `proxy.limits.max_http2_streams`")),
        entry(StreamHeaders, RESET, "headers_too_large", CLIENT_RATE, "refused an HTTP/2 stream with status 431", Some("raise `proxy.limits.max_header_bytes`")),
        entry(StreamProtocol, RESET, "protocol", CLIENT_RATE, "reset an HTTP/2 stream after a protocol error", None),
        entry(StreamUnread, RESET, "unread", CLIENT_RATE, "reset an HTTP/2 stream whose client does not read", None),
        entry(StreamPanic, RESET, "panic", CLIENT_RATE, "reset an HTTP/2 stream after a panic", None),
        entry(Http3Protocol, CLOSED, "http3_protocol", CLIENT_RATE, "closed an HTTP/3 connection after a protocol error", None),
        entry(Http3Flood, CLOSED, "http3_flood", CLIENT_RATE, "closed an HTTP/3 connection with too many cancelled or invalid requests", None),
        entry(Http3StreamHeaders, RESET_HTTP3, "headers_too_large", CLIENT_RATE, "refused an HTTP/3 stream with status 431", Some("raise `proxy.limits.max_header_bytes`")),
        entry(Http3HeaderTimeout, RESET_HTTP3, "header_timeout", CLIENT_RATE, "reset an HTTP/3 stream whose head did not arrive in time", None),
        entry(Http3StreamProtocol, RESET_HTTP3, "protocol", CLIENT_RATE, "reset an HTTP/3 stream after a protocol error", None),
        entry(Http3StreamUnread, RESET_HTTP3, "unread", CLIENT_RATE, "reset an HTTP/3 stream whose client does not read", None),
        entry(Http3StreamPanic, RESET_HTTP3, "panic", CLIENT_RATE, "reset an HTTP/3 stream after a panic", None),
    ]
});

/// The optional fields of a log record.
#[derive(Clone, Copy, Default)]
pub(super) struct Details<'a> {
    pub(super) client: Option<SocketAddr>,
    pub(super) listen: Option<&'a dyn Display>,
    pub(super) server_name: Option<&'a str>,
    pub(super) limit: Option<usize>,
    pub(super) error: Option<&'a dyn Display>,
}

impl Reason {
    /// Reports an event with the client's address.
    #[cold]
    pub(super) fn report_for(self, client: SocketAddr) {
        self.report(Details {
            client: Some(client),
            ..Details::default()
        });
    }

    /// Reports an event with the client's address and the cause.
    #[cold]
    pub(super) fn report_error(self, client: SocketAddr, error: &dyn Display) {
        self.report(Details {
            client: Some(client),
            error: Some(error),
            ..Details::default()
        });
    }

    /// Increments the reason's counter, and logs the event unless it is rate limited.
    #[cold]
    pub(super) fn report(self, details: Details<'_>) {
        let Some(entry) = ENTRIES.iter().find(|entry| entry.reason == self) else {
            return;
        };
        metrics::counter!(entry.metric, "reason" => entry.label).increment(1);
        let Some(suppressed) = entry.rate.admit() else {
            return;
        };
        let client = details.client.map(|client| client.ip().to_canonical());
        macro_rules! record {
            ($level:ident) => {
                tracing::$level!(
                    listen = details.listen.map(tracing::field::display),
                    reason = entry.label,
                    client = client.and_then(client_field),
                    server_name = details.server_name,
                    limit = details.limit,
                    error = details.error.map(tracing::field::display),
                    hint = entry.hint,
                    suppressed = (suppressed > 0).then_some(suppressed),
                    "{}",
                    entry.message
                )
            };
        }
        match self {
            Self::Panic | Self::StreamPanic | Self::Http3StreamPanic => record!(error),
            // Client disconnects are normal.
            Self::Unreachable | Self::HalfClosed => record!(info),
            _ => record!(warn),
        }
    }
}

/// Initializes all counters to 0, because Prometheus would otherwise miss each counter's first
/// increment.
pub(super) fn publish() {
    for entry in ENTRIES.iter() {
        metrics::counter!(entry.metric, "reason" => entry.label).increment(0);
    }
}
