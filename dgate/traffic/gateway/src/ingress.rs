//! The first stage of request processing. Rejects ambiguous requests, and removes hop-by-hop
//! headers, identity headers, and headers that an untrusted peer must not set. Then sets
//! `X-Forwarded-*` and `X-Real-IP` for the upstream.

use super::Settings;
use super::header_notes::{HeaderNotes, Removal};
use super::origin::{
    FOR, HOST, PORT, PROTO, REAL_IP, has_nonstandard_separator, is_origin_header, is_same_origin,
    is_shadow_header, is_variant_of, normalize_scheme, port_digits, port_or_default,
    reported_address, reported_port,
};
use super::{client_ip, debug_token, trailers};
use bytes::Bytes;
use dgate_core::authenticate::claims_identity;
use dgate_core::exchange::{Client, ClientTls, Connection, PublicAddress};
use dgate_core::layer::trace::Record;
use dgate_core::reply::problem_json;
use dgate_core::upstream::join_cookies;
use dgate_core::{Error, ErrorKind, Request};
use dgate_server::{ConnInfo, check_limits};
use http::uri::Authority;
use http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode, Version, header};
use std::cell::RefCell;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Once};

const LOG_TARGET: &str = "dgate::gateway::ingress";

const HTTP: HeaderValue = HeaderValue::from_static("http");
const HTTPS: HeaderValue = HeaderValue::from_static("https");

/// A request extension with the port on which a test's request counts as received.
#[derive(Clone, Copy)]
pub struct ListenerPort(pub u16);

/// Determines the client and sets `X-Forwarded-*` accordingly. Also returns whether the request has
/// a debug token.
pub(super) fn identify_client(
    req: &mut Request,
    host: Option<&HeaderValue>,
    conn: Option<&Arc<ConnInfo>>,
    settings: &Settings,
    notes: &mut HeaderNotes,
) -> (Client, bool) {
    let mut client = Client::default();
    client.connection = conn.map(|conn| Connection::new(conn, req.version()));
    match conn {
        Some(conn) => {
            client.peer = Some(conn.peer);
            client.listener_port = conn.listener_port;
            client.tls = conn.tls.as_ref().map(|tls| tls.client.clone());
        }
        None => {
            client.peer = embedded_peer(req);
            if let Some(port) = req.extensions().get::<ListenerPort>() {
                client.listener_port = port.0;
            }
            client.tls = req.extensions().get::<ClientTls>().cloned().map(Arc::new);
        }
    }
    client.balancer_tls = conn.and_then(|conn| conn.balancer_tls);
    let peer_ip = client.peer.map(|p| p.ip());
    let is_trusted = peer_ip.is_some_and(|ip| settings.trusts(ip));
    trailers::restrict(req);
    let is_http2_or_later = req.version() >= Version::HTTP_2;
    let headers = req.headers_mut();
    // Space for six headers here, and for the request id, the trace and `Via`, so that the table
    // grows only once.
    headers.reserve(9);
    let present = PresentHeaders::scan(headers, is_trusted);
    let is_proxied = present.forwarding && is_trusted;

    // Read the client's IP address before `Connection` can remove the header that contains it.
    let mut reported_ip = None;
    client.ip = peer_ip;
    if let Some(names) = &settings.client_ip_headers {
        if is_trusted {
            client.ip_headers = Some(names.clone());
        } else {
            notes.remove(headers, Removal::UntrustedPeer(peer_ip), |name| {
                names.iter().any(|known| is_variant_of(name, known))
            });
        }
        if let Some(name) = client_ip::first_present(headers, names) {
            reported_ip = client_ip::from_header(headers, name, peer_ip, settings);
            client.ip = reported_ip;
        }
        // If this header is not listed, the proxy may have forwarded it unchecked from the client.
        let removal = if is_trusted {
            Removal::NotClientIpHeader
        } else {
            Removal::UntrustedPeer(peer_ip)
        };
        notes.remove_one(headers, removal, &REAL_IP);
        if !names.contains(&FOR) {
            notes.remove_one(headers, removal, &FOR);
        }
    }
    let forged = if is_trusted {
        Removal::Misspelled
    } else {
        Removal::UntrustedPeer(peer_ip)
    };
    remove_disallowed(headers, &present, forged, notes);
    client.has_clean_headers = true;
    if is_proxied && settings.client_ip_headers.is_none() {
        client.ip = client_ip::from_header(headers, &FOR, peer_ip, settings);
    }

    let mut forwarded = ForwardedHeaders {
        headers,
        conn,
        is_proxied,
        has_port_mapping: settings.has_port_mapping,
    };
    if let Some(peer_ip) = peer_ip {
        forwarded.set_client(peer_ip, client.ip, reported_ip);
    }
    client.address = forwarded.set_public_address(host, client.is_https());
    if present.origin_header
        && let Some(address) = &mut client.address
    {
        address.same_origin = is_same_origin(headers, &address.host);
    }
    if is_http2_or_later {
        convert_to_http1(headers, host);
    }
    let has_debug_token = present.reserved && headers.contains_key(debug_token::HEADER);
    (client, has_debug_token)
}

/// The kinds of special headers that a request has. One pass finds them, so that most requests need
/// no further lookups.
#[derive(Default)]
struct PresentHeaders {
    connection: bool,
    /// `Origin`.
    origin_header: bool,
    /// `X-Forwarded-*` and the like.
    forwarding: bool,
    /// A forwarding header from an untrusted peer, or with a misspelled name.
    forged_forwarding: bool,
    /// A header that only the gateway sets or reads.
    reserved: bool,
}

impl PresentHeaders {
    #[inline(always)]
    fn scan(headers: &HeaderMap, is_trusted: bool) -> Self {
        let mut present = Self::default();
        for name in headers.keys() {
            present.connection |= *name == header::CONNECTION;
            present.origin_header |= *name == header::ORIGIN;
            if is_origin_header(name) {
                present.forwarding = true;
                present.forged_forwarding |= !is_trusted || has_nonstandard_separator(name);
            }
            present.reserved |= claims_identity(name) || is_for_gateway(name);
        }
        present
    }
}

/// Removes the headers that belong to the client's connection, or that the peer must not set.
/// `forged` says which forwarding headers to remove.
#[inline(always)]
fn remove_disallowed(
    headers: &mut HeaderMap,
    present: &PresentHeaders,
    forged: Removal,
    notes: &mut HeaderNotes,
) {
    // This must precede any headers added by the gateway or plugins, because a client could list
    // them in `Connection`.
    if present.connection {
        remove_hop_by_hop(headers, notes);
    }
    if present.forged_forwarding {
        let removes_all = matches!(forged, Removal::UntrustedPeer(_));
        notes.remove(headers, forged, |name| {
            is_origin_header(name) && (removes_all || has_nonstandard_separator(name))
        });
    }
    // Even trusted proxies may not set these headers, so upstreams can rely on them coming from the
    // gateway.
    if present.reserved {
        notes.remove(headers, Removal::Reserved, |name| {
            claims_identity(name) || is_shadow_header(name)
        });
    }
}

/// Gives hooks the same headers as with HTTP/1.1.
#[inline(always)]
fn convert_to_http1(headers: &mut HeaderMap, host: Option<&HeaderValue>) {
    if !headers.contains_key(header::HOST)
        && let Some(host) = host
    {
        headers.insert(header::HOST, host.clone());
    }
    join_cookies(headers);
}

/// Writes `X-Forwarded-*` and `X-Real-IP`. It keeps what a trusted proxy has set.
struct ForwardedHeaders<'a> {
    headers: &'a mut HeaderMap,
    conn: Option<&'a Arc<ConnInfo>>,
    /// Whether a trusted proxy has sent any of these headers.
    is_proxied: bool,
    has_port_mapping: bool,
}

impl ForwardedHeaders<'_> {
    #[inline(always)]
    fn is_set_by_proxy(&self, name: HeaderName) -> bool {
        self.is_proxied && self.headers.contains_key(name)
    }

    /// Sets `X-Forwarded-For` and `X-Real-IP`. `reported_ip` is the address in one of
    /// `proxy.client_ip_headers`.
    #[inline(always)]
    fn set_client(
        &mut self,
        peer_ip: IpAddr,
        client_ip: Option<IpAddr>,
        reported_ip: Option<IpAddr>,
    ) {
        let peer = match self.conn {
            Some(conn) => Some(conn.forwarded_for().clone()),
            None => ip_value(peer_ip),
        };
        let mut has_earlier_hops = self.is_set_by_proxy(FOR);
        // Applications that read only `X-Forwarded-For` find the client there too.
        if !has_earlier_hops && let Some(first) = reported_ip.and_then(ip_value) {
            self.headers.insert(FOR, first);
            has_earlier_hops = true;
        }
        // Keep a trusted proxy's `X-Real-IP` if it sent no `X-Forwarded-For`, because nothing else
        // identifies the client.
        if has_earlier_hops || !self.is_set_by_proxy(REAL_IP) {
            let real_ip = match client_ip {
                Some(ip) if ip != peer_ip => ip_value(ip),
                Some(_) => peer.clone(),
                None => None,
            };
            match real_ip {
                Some(real_ip) => self.headers.insert(REAL_IP, real_ip),
                None => self.headers.remove(REAL_IP),
            };
        }
        let Some(peer) = peer else { return };
        if has_earlier_hops {
            append_forwarded_for(self.headers, peer);
        } else {
            self.headers.insert(FOR, peer);
        }
    }

    /// Sets `X-Forwarded-Proto`, `-Host` and `-Port`. Returns the address at which the client has
    /// reached the gateway.
    #[inline(always)]
    fn set_public_address(
        &mut self,
        host: Option<&HeaderValue>,
        is_tls: bool,
    ) -> Option<PublicAddress> {
        let has_scheme = self.is_proxied && normalize_scheme(self.headers);
        if !has_scheme && !self.is_set_by_proxy(PROTO) {
            let scheme = if is_tls { HTTPS } else { HTTP };
            self.headers.insert(PROTO, scheme);
        }
        let has_host = self.is_set_by_proxy(HOST);
        if !has_host && let Some(host) = host {
            self.headers.insert(HOST, host.clone());
        }
        let has_port = self.is_set_by_proxy(PORT);
        if !has_port && let Some(port) = self.client_port(host, is_tls, has_scheme) {
            self.headers.insert(PORT, port);
        }
        if !self.is_proxied {
            return host.map(|host| PublicAddress::new(is_tls, host.clone()));
        }
        let mut address = reported_address(self.headers, has_port)?;
        address.has_reported_host = has_host;
        // With an empty host in a redirect, browsers would take the start of the path as the host.
        valid_host(address.host.as_bytes()).then_some(address)
    }

    /// The port that the client used, which differs from the listener's port behind a proxy or a
    /// port mapping. `has_scheme` means that a trusted proxy has reported the scheme.
    #[inline(always)]
    fn client_port(
        &self,
        host: Option<&HeaderValue>,
        is_tls: bool,
        has_scheme: bool,
    ) -> Option<HeaderValue> {
        if !has_scheme && !self.has_port_mapping {
            let conn = self.conn?;
            let port = conn.local.port();
            let is_from_proxy_header = port != conn.listener_port;
            // A Unix socket has no port.
            if port != 0 && (is_from_proxy_header || host.is_none()) {
                return Some(conn.forwarded_port().clone());
            }
        }
        if self.is_proxied {
            return Some(reported_port(self.headers));
        }
        let digits = host.and_then(|host| port_digits(host.as_bytes()));
        // The connection caches its own port's value, which saves an allocation.
        if let Some(own) = self.conn.map(|conn| conn.forwarded_port())
            && digits == Some(own.as_bytes())
        {
            return Some(own.clone());
        }
        Some(port_or_default(digits, is_tls))
    }
}

/// Whether a header is `X-DGate-Shadow` or `X-DGate-Debug`. One comparison rules out most names.
#[inline]
fn is_for_gateway(name: &HeaderName) -> bool {
    // `x-dgate-debug` has 13 bytes, and `x-dgate-shadow` has 14.
    matches!(name.as_str().len(), 13 | 14)
        && (is_shadow_header(name) || *name == debug_token::HEADER)
}

fn ip_value(ip: IpAddr) -> Option<HeaderValue> {
    HeaderValue::try_from(ip.to_string()).ok()
}

/// Removes the headers listed in `Connection`, which apply to this hop only (RFC 9110 §7.6.1), and
/// keeps the options that the upstream client needs. Headers set by proxies stay, because a client
/// must not be able to remove them.
fn remove_hop_by_hop(headers: &mut HeaderMap, notes: &mut HeaderNotes) {
    // Browsers send this with every request.
    let is_keep_alive = |value: &HeaderValue| value.as_bytes().eq_ignore_ascii_case(b"keep-alive");
    if headers
        .get_all(header::CONNECTION)
        .iter()
        .all(is_keep_alive)
    {
        return;
    }
    let mut known = Vec::new();
    let mut listed = Vec::new();
    for value in headers.get_all(header::CONNECTION) {
        for option in value.as_bytes().split(|b| *b == b',') {
            let option = option.trim_ascii();
            let known_options = ["close", "keep-alive", "upgrade", "te"];
            if known_options
                .iter()
                .any(|o| option.eq_ignore_ascii_case(o.as_bytes()))
            {
                known.push(option);
            } else if let Ok(name) = HeaderName::from_bytes(option) {
                listed.push(name);
            }
        }
    }
    if listed.is_empty() {
        return;
    }
    let known = HeaderValue::from_bytes(&known.join(&b", "[..]));
    listed.retain(|name| {
        !is_origin_header(name) && !matches!(name.as_str(), "host" | "via" | "cdn-loop")
    });
    for name in &listed {
        notes.remove_one(headers, Removal::HopByHop, name);
    }
    match known {
        Ok(known) if !known.is_empty() => drop(headers.insert(header::CONNECTION, known)),
        _ => drop(headers.remove(header::CONNECTION)),
    }
}

fn append_forwarded_for(headers: &mut HeaderMap, peer: HeaderValue) {
    let hops: Vec<_> = headers
        .get_all(FOR)
        .iter()
        .map(HeaderValue::as_bytes)
        .chain([peer.as_bytes()])
        .collect();
    if let Ok(all) = HeaderValue::from_bytes(&hops.join(&b", "[..])) {
        headers.insert(FOR, all);
    }
}

/// Returns the peer address from axum, if the application serves with `ConnectInfo`.
fn embedded_peer(req: &Request) -> Option<SocketAddr> {
    if let Some(axum::extract::ConnectInfo(peer)) = req
        .extensions()
        .get::<axum::extract::ConnectInfo<SocketAddr>>()
    {
        return Some(SocketAddr::new(peer.ip().to_canonical(), peer.port()));
    }
    let has_tls = req.extensions().get::<ClientTls>().is_some();
    if req.extensions().len() == usize::from(has_tls) {
        return None; // The application created the request itself, as in tests.
    }
    static WARNED: Once = Once::new();
    WARNED.call_once(|| {
        tracing::warn!(target: LOG_TARGET, "no peer address: X-Forwarded-For is not sent; serve the router with `into_make_service_with_connect_info::<SocketAddr>()`");
    });
    None
}

/// The host of a request with its port.
pub(super) fn request_host(req: &Request) -> Option<HeaderValue> {
    req.headers()
        .get(header::HOST)
        .cloned()
        .or_else(|| host_value(req.uri().authority()?.as_str()))
}

/// Converts an authority to a header value. The last value is cached, because a new one costs two
/// allocations and consecutive requests usually share a host.
fn host_value(authority: &str) -> Option<HeaderValue> {
    thread_local! { static LAST: RefCell<Option<HeaderValue>> = const { RefCell::new(None) }; }
    LAST.with_borrow_mut(|last| {
        if last
            .as_ref()
            .is_none_or(|last| last.as_bytes() != authority.as_bytes())
        {
            *last = HeaderValue::from_str(authority).ok();
        }
        last.clone()
    })
}

/// Creates the error returned until the gateway has received its routes.
#[cold]
pub(super) fn not_ready() -> Error {
    Error::new(ErrorKind::NotReady)
        .with_responsible("the gateway's startup")
        .with_header(header::RETRY_AFTER, HeaderValue::from_static("1"))
}

/// Rejects requests that exceed a limit or are ambiguous. `has_connection` is false for requests
/// created by the application, which may omit `Host`.
pub(super) fn check(req: &Request, settings: &Settings, has_connection: bool) -> Result<(), Error> {
    check_limits(req, &settings.limits).map_err(too_large)?;
    // An ambiguous request's framing cannot be trusted, so its connection is closed.
    let with_close =
        |error: Error| error.with_header(header::CONNECTION, HeaderValue::from_static("close"));
    let bad_request = |detail: &str| {
        Err(with_close(
            Error::new(ErrorKind::BadRequest).with_detail(detail),
        ))
    };
    if let Some(detail) = &settings.not_ready {
        return Err(with_close(not_ready().with_detail(&**detail)));
    }
    if req.method() == Method::CONNECT {
        return Err(Error::new(ErrorKind::NotImplemented).with_detail("CONNECT is not supported"));
    }
    let mut host = None;
    let mut is_chunked = false;
    for (name, value) in req.headers() {
        match *name {
            header::HOST if host.is_some() => {
                return bad_request("the request has more than one Host");
            }
            header::HOST => host = Some(value),
            header::TRANSFER_ENCODING if is_chunked => {
                return bad_request("the request has more than one Transfer-Encoding");
            }
            header::TRANSFER_ENCODING if req.version() < Version::HTTP_11 => {
                return bad_request("Transfer-Encoding in HTTP/1.0");
            }
            header::TRANSFER_ENCODING
                if !value
                    .as_bytes()
                    .trim_ascii()
                    .eq_ignore_ascii_case(b"chunked") =>
            {
                return Err(with_close(
                    Error::new(ErrorKind::NotImplemented)
                        .with_detail("only the transfer coding `chunked` is supported"),
                ));
            }
            header::TRANSFER_ENCODING => is_chunked = true,
            _ => {}
        }
    }
    let authority = req.uri().authority();
    match (host, authority) {
        (None, None) if has_connection && req.version() >= Version::HTTP_11 => {
            return bad_request("the request has no Host");
        }
        (None, Some(_)) if has_connection && req.version() == Version::HTTP_11 => {
            return bad_request("the request has no Host");
        }
        (Some(host), _) if !valid_host(host.as_bytes()) => {
            return bad_request("invalid Host header");
        }
        (Some(host), Some(authority))
            if !same_host(host.as_bytes(), authority.as_str(), req.uri().scheme_str()) =>
        {
            return bad_request("Host and the request target name different hosts");
        }
        _ => {}
    }
    if authority.is_some_and(|a| a.as_str().contains('@')) {
        return bad_request("the request target contains credentials");
    }
    Ok(())
}

/// The bytes allowed on the fast path for host names.
static IS_HOSTNAME_BYTE: [bool; 256] = {
    let mut table = [false; 256];
    let mut byte = 0_u8;
    while byte.is_ascii() {
        table[byte as usize] = byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'.' | b'_');
        byte += 1;
    }
    table
};

/// Whether a host, with or without a port, is valid (RFC 3986 §3.2.2). Names and IPv4 addresses
/// take a fast path; `http` parses everything else.
fn valid_host(host: &[u8]) -> bool {
    match host.iter().position(|b| !IS_HOSTNAME_BYTE[usize::from(*b)]) {
        None => !host.is_empty(),
        Some(at) if host[at] == b':' && host[at + 1..].iter().all(u8::is_ascii_digit) => true,
        Some(_) => !host.iter().any(|b| b"@,".contains(b)) && Authority::try_from(host).is_ok(),
    }
}

fn same_host(host: &[u8], authority: &str, scheme: Option<&str>) -> bool {
    let default = if scheme == Some("https") {
        ":443"
    } else {
        ":80"
    };
    let host = host.strip_suffix(default.as_bytes()).unwrap_or(host);
    let authority = authority.strip_suffix(default).unwrap_or(authority);
    host.eq_ignore_ascii_case(authority.as_bytes())
}

fn too_large(status: StatusCode) -> Error {
    if status == StatusCode::URI_TOO_LONG {
        return Error::new(ErrorKind::UriTooLong).with_responsible("`proxy.limits.max_uri`");
    }
    Error::new(ErrorKind::HeadersTooLarge)
        .with_responsible("`proxy.limits.max_header_bytes` or `max_headers`")
}

/// Records a request head that the HTTP parser rejected, and returns the problem details body.
pub(super) fn reject(
    peer: Option<SocketAddr>,
    head: &[u8],
    status: StatusCode,
    detail: Option<&str>,
    namespace_of: impl FnOnce(&str) -> Option<std::sync::Arc<str>>,
) -> Bytes {
    let kind = match status {
        StatusCode::REQUEST_TIMEOUT => ErrorKind::RequestTimeout,
        StatusCode::URI_TOO_LONG => ErrorKind::UriTooLong,
        StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE => ErrorKind::HeadersTooLarge,
        StatusCode::NOT_IMPLEMENTED => ErrorKind::NotImplemented,
        _ => ErrorKind::BadRequest,
    };
    let detail = detail.unwrap_or(kind.title());
    let body = problem_json(status, kind.code(), kind.title(), detail, "");
    // A rejected request's headers are unreliable, so the peer is treated as the client, even
    // behind a trusted proxy.
    let mut client = Client::default();
    client.peer = peer;
    client.ip = peer.map(|peer| peer.ip());
    let error = match kind {
        ErrorKind::RequestTimeout => {
            let reason = "the request head did not arrive in time";
            Error::from_setting(kind, "`proxy.limits.header_timeout`", reason)
        }
        ErrorKind::UriTooLong | ErrorKind::HeadersTooLarge => too_large(status),
        _ => Error::new(kind),
    };
    let error = error.with_status(status).with_detail(detail);
    Record::rejected(client, head, &error, body.len() as u64, namespace_of);
    body
}

#[cfg(test)]
mod tests {
    use super::*;
    use dgate_server::TlsInfo;

    #[test]
    fn hooks_see_the_tls_session() {
        let peer = SocketAddr::from(([203, 0, 113, 7], 1234));
        let seen = |tls: Option<TlsInfo>| {
            let conn = Arc::new(ConnInfo::new(peer, peer, tls, None));
            let mut req = Request::new(dgate_core::Body::empty());
            let mut notes = HeaderNotes::new(false);
            identify_client(
                &mut req,
                None,
                Some(&conn),
                &Settings::default(),
                &mut notes,
            )
            .0
            .tls
        };
        assert_eq!(seen(None), None);
        let tls = TlsInfo::new(Some("api.test".into()), "TLSv1.3", Some("h2"));
        let seen = seen(Some(tls)).expect("a session");
        assert_eq!(
            (seen.version, seen.sni.as_deref()),
            ("TLSv1.3", Some("api.test"))
        );
        assert_eq!(seen.cert, None);
    }
}
