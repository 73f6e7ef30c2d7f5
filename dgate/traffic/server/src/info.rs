//! Client connection metadata and request size limits.

use super::acceptor::{Address, Permit};
use super::protocol::ExpectedProtocol;
use super::state::ConnState;
use dgate_core::exchange::{ClientCert, ClientConnection, ClientTls, ConnectionState};
use dgate_core::internal::proxy_protocol::TlsVersion;
use dgate_model::tls::ClientAuth;
use http::header::COOKIE;
use http::{HeaderMap, HeaderValue, Request, StatusCode};
use std::fmt;
use std::future::Future;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

/// Information about a connection, shared by all of its requests.
pub struct ConnInfo {
    /// The address of the client. IPv4-mapped addresses are converted to IPv4.
    pub peer: SocketAddr,
    /// The local address.
    pub local: SocketAddr,
    /// The listener's port, regardless of any PROXY header. 0 for a Unix socket. Used by
    /// `dgate-gateway`.
    pub listener_port: u16,
    /// The TLS session, if there is one.
    pub tls: Option<TlsInfo>,
    /// Set if the PROXY header indicates that a load balancer terminated TLS. Used by
    /// `dgate-gateway`.
    pub balancer_tls: Option<TlsVersion>,
    /// Allocated separately, because wakers reference it and may outlive the connection.
    pub(super) state: Arc<ConnState>,
    forwarded_for: OnceLock<HeaderValue>,
    forwarded_port: OnceLock<HeaderValue>,
    /// Storage for values that live as long as the connection.
    connection_state: ConnectionState,
    /// Set when the connection is served.
    pub(super) drain: OnceLock<super::drain::Drain>,
    /// Held as long as the socket is open, including after an upgrade.
    pub(super) permit: Option<Permit>,
}

/// Information about a connection's TLS session.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct TlsInfo {
    /// The TLS session details that are exposed to hooks.
    pub client: Arc<ClientTls>,
    /// The protocol negotiated through ALPN. If it is `h2` or `http/1.1`, the server skips protocol
    /// detection.
    pub alpn: Option<&'static str>,
    /// The domain settings that requested a client certificate in the handshake.
    pub client_auth: Option<Arc<ClientAuth>>,
    /// Whether the connection's port also serves HTTP/3. Used by `dgate-gateway`.
    pub http3: bool,
}

/// Per-connection limits, which are read when a connection is accepted.
#[derive(Debug, Clone, Copy)]
pub struct ConnLimits {
    /// The maximum total size of the request headers, counting names, values, and 4 bytes per
    /// header for `: ` and the line ending. Larger requests are rejected with 431.
    pub max_header_bytes: usize,
    /// The maximum number of request headers. Requests with more are rejected with 431. A limit
    /// above 100 costs one allocation per request.
    pub max_headers: usize,
    /// The maximum length of the request URI. Longer URIs are rejected with 414.
    pub max_uri: usize,
    /// The timeout for receiving the request head, measured from its first byte. The client
    /// receives 408 when it expires.
    pub header_timeout: Option<Duration>,
    /// The timeout for idle connections and stalled writes.
    pub idle_timeout: Option<Duration>,
    /// Whether to offer WebSocket over HTTP/2 (RFC 8441). Only for handlers that support it.
    pub extended_connect: bool,
}

/// Extra parser allowance for separators, the version and a long method, so that [`check_limits`]
/// enforces the exact limits.
pub(super) const HEAD_SLACK: usize = 4 * 1024;

impl ConnLimits {
    /// Maximum size of an HTTP/1 head that is parsed.
    pub(super) fn max_head(&self) -> usize {
        self.max_header_bytes + self.max_uri + HEAD_SLACK
    }
}

/// Checks a request's URI length, header count and header size against `limits`, and returns the
/// error status if any is exceeded.
pub fn check_limits<B>(req: &Request<B>, limits: &ConnLimits) -> Result<(), StatusCode> {
    // For the common origin-form, the target consists only of `path_and_query`.
    let uri = req.uri();
    let mut target_length = uri.path_and_query().map_or(0, |p| p.as_str().len());
    if req.version() < http::Version::HTTP_2 {
        target_length += uri.authority().map_or(0, |a| a.as_str().len());
        target_length += uri.scheme_str().map_or(0, |s| s.len() + "://".len());
    }
    if target_length > limits.max_uri {
        return Err(StatusCode::URI_TOO_LONG);
    }
    let headers = req.headers();
    let mut lines = headers.len();
    let mut bytes: usize = headers
        .iter()
        .map(|(name, value)| name.as_str().len() + value.len() + ": \r\n".len())
        .sum();
    let allowed = |lines, bytes| lines <= limits.max_headers && bytes <= limits.max_header_bytes;
    if !allowed(lines, bytes) && req.version() >= http::Version::HTTP_2 {
        // Cookies may be on separate lines, but count as one header, joined by `; ` (RFC 9113
        // §8.2.3).
        let extra_cookie_lines = headers.get_all(COOKIE).iter().count().saturating_sub(1);
        lines -= extra_cookie_lines;
        bytes -= extra_cookie_lines * ("cookie: \r\n".len() - "; ".len());
    }
    if allowed(lines, bytes) {
        Ok(())
    } else {
        Err(StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE)
    }
}

/// Marks a request as in flight from the handler call until the end of the response body.
#[derive(Debug)]
pub(super) struct InFlight(pub(super) Arc<ConnInfo>);

impl InFlight {
    pub(super) fn begin(info: &Arc<ConnInfo>, has_body: bool) -> Self {
        info.state.begin_call(has_body);
        Self(info.clone())
    }

    /// Keeps an HTTP/2 connection busy for a request body, which can outlast its response.
    pub(super) fn upload(&self) -> Self {
        self.0.state.begin_upload();
        Self(self.0.clone())
    }
}

impl Drop for InFlight {
    fn drop(&mut self) {
        self.0.state.end_call();
    }
}

impl ConnInfo {
    /// Creates the metadata for an accepted connection.
    pub(super) fn from_addresses(
        peer: &Address,
        local: &Address,
        listener_port: u16,
        tls: Option<TlsInfo>,
        balancer_tls: Option<TlsVersion>,
        permit: Permit,
    ) -> Arc<Self> {
        let mut info = Self::new(peer.socket_addr(), local.socket_addr(), tls, Some(permit));
        info.listener_port = listener_port;
        info.balancer_tls = balancer_tls;
        Arc::new(info)
    }

    /// A connection from `peer` to `local`.
    pub fn new(
        peer: SocketAddr,
        local: SocketAddr,
        tls: Option<TlsInfo>,
        permit: Option<Permit>,
    ) -> Self {
        Self {
            peer: SocketAddr::new(peer.ip().to_canonical(), peer.port()),
            local,
            listener_port: local.port(),
            tls,
            balancer_tls: None,
            state: Arc::default(),
            forwarded_for: OnceLock::new(),
            forwarded_port: OnceLock::new(),
            connection_state: ConnectionState::default(),
            drain: OnceLock::new(),
            permit,
        }
    }

    /// Polls hyper's connection with a separate waker, which wakes the task of `cx`.
    pub(super) fn poll_with_waker<F: Future + Unpin>(
        &self,
        conn: &mut F,
        waker: &Waker,
        cx: &mut Context<'_>,
    ) -> Poll<F::Output> {
        self.state.task().register(cx.waker());
        Pin::new(conn).poll(&mut Context::from_waker(waker))
    }

    /// The client's address as a value for `X-Forwarded-For`.
    pub fn forwarded_for(&self) -> &HeaderValue {
        self.forwarded_for.get_or_init(|| {
            HeaderValue::try_from(self.peer.ip().to_string()).expect("addresses are ASCII")
        })
    }

    /// The local port as a value for `X-Forwarded-Port`.
    pub fn forwarded_port(&self) -> &HeaderValue {
        self.forwarded_port.get_or_init(|| self.local.port().into())
    }

    /// Number of requests started on this connection.
    pub fn requests(&self) -> u32 {
        self.state.requests()
    }

    /// Sends a `103 Early Hints` response with these headers before the final response, if
    /// possible.
    ///
    /// Returns `false` if that is not possible: over HTTP/2 and HTTP/3, where a connection has many
    /// requests, or after the response has started. HTTP/1.0 clients do not support 1xx responses
    /// (RFC 9110 §15.2), so check the version of the request first.
    pub fn early_hints(&self, headers: &HeaderMap) -> bool {
        self.state.queue_interim(StatusCode::EARLY_HINTS, headers)
    }

    pub(super) fn expected_protocol(&self) -> ExpectedProtocol {
        match self.tls.as_ref().and_then(|tls| tls.alpn) {
            Some("h2") => ExpectedProtocol::Http2,
            Some("http/1.1") => ExpectedProtocol::Http1,
            // After the first request, the protocol is known.
            _ if self.state.requests() > 0 => ExpectedProtocol::Http1,
            _ => ExpectedProtocol::Either,
        }
    }
}

impl ClientConnection for ConnInfo {
    fn send_interim_response(&self, status: StatusCode, headers: &HeaderMap) -> bool {
        self.state.queue_interim(status, headers)
    }

    fn has_ended(&self) -> bool {
        self.state.has_ended()
    }

    fn mark_forwarded(&self) {
        self.state.set_forwarded();
        super::client_disconnect::mark_forwarded();
    }

    fn shutdown_guard(&self) -> Option<Box<dyn Send>> {
        Some(Box::new(self.drain.get()?.hold()))
    }

    fn background_token(&self) -> Option<Arc<()>> {
        Some(self.drain.get()?.background_token())
    }

    fn destination(&self) -> Option<SocketAddr> {
        Some(self.local)
    }

    fn connection_state(&self) -> &ConnectionState {
        &self.connection_state
    }
}

impl fmt::Debug for ConnInfo {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ConnInfo")
            .field("peer", &self.peer)
            .field("local", &self.local)
            .field("tls", &self.tls)
            .finish_non_exhaustive()
    }
}

impl TlsInfo {
    /// A session with this server name, version and protocol.
    pub fn new(sni: Option<Arc<str>>, version: &'static str, alpn: Option<&'static str>) -> Self {
        Self {
            client: Arc::new(ClientTls::new(version, sni)),
            alpn,
            client_auth: None,
            http3: false,
        }
    }

    /// Records the client certificate and the mutual TLS settings that requested it.
    pub fn with_client_auth(
        mut self,
        client_auth: Option<Arc<ClientAuth>>,
        cert: Option<ClientCert>,
    ) -> Self {
        Arc::make_mut(&mut self.client).cert = cert;
        self.client_auth = client_auth;
        self
    }
}
