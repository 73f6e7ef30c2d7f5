//! Cleartext HTTP/1.1 through an outbound proxy without a tunnel. The request line contains the
//! whole URL (RFC 9112 §3.2.2), as in `GET http://shop.example/cart HTTP/1.1`, because most proxies
//! allow `CONNECT` only to port 443.
//!
//! The proxy then interprets the request, and may respond itself. Requests that would not survive
//! this use a tunnel, like all other traffic.

use super::https_proxy::{ProxyServer, is_named_by_url};
use super::outgoing::OutgoingRequest;
use crate::buffer::put_header;
use crate::content::list_items;
use crate::error::{Error, ErrorKind};
use crate::target::Target;
use http::header::{CACHE_CONTROL, HOST, MAX_FORWARDS, PROXY_AUTHORIZATION, SERVER, UPGRADE};
use http::{HeaderValue, Method, StatusCode};
use std::sync::Arc;

/// Whether a proxy can forward the request without changing its meaning.
pub(super) fn can_forward(request: &OutgoingRequest, target: &Target) -> bool {
    let headers = &request.headers;
    // A proxy connects to the URL's host, and replaces `Host` with it.
    let host = headers.get(HOST);
    let has_host_of_url = host.is_some_and(|host| host == target.authority());
    // The response to `TRACE` would contain the proxy's credentials.
    let is_trace = request.method == Method::TRACE;
    let needs_own_connection = request.has_connection_auth || headers.contains_key(UPGRADE);
    // The proxy would respond to these itself, and its error would count against the endpoint.
    let stops_at_proxy = headers.contains_key(MAX_FORWARDS) && request.method == Method::OPTIONS
        || list_items(headers, CACHE_CONTROL).any(is_only_if_cached);
    !target.https()
        && is_named_by_url(target)
        && has_host_of_url
        && request.path.path().starts_with('/')
        && !is_trace
        && !stops_at_proxy
        && !needs_own_connection
        && !headers.contains_key(PROXY_AUTHORIZATION)
}

fn is_only_if_cached(directive: &[u8]) -> bool {
    let mut parts = directive.split(|byte| *byte == b'=');
    parts
        .next()
        .is_some_and(|name| name.eq_ignore_ascii_case(b"only-if-cached"))
}

/// The proxy at the other end of a connection, and the endpoint to which it forwards.
pub(super) struct ForwardProxy {
    server: Arc<ProxyServer>,
    authority: Box<str>,
}

impl ForwardProxy {
    pub(super) fn new(server: Arc<ProxyServer>, target: &Target) -> Self {
        Self {
            server,
            authority: target.authority().into(),
        }
    }

    /// Writes the part of the URL that precedes the path.
    #[cold]
    pub(super) fn put_origin(&self, text: &mut Vec<u8>) {
        text.extend_from_slice(b"http://");
        text.extend_from_slice(self.authority.as_bytes());
    }

    /// Writes the header lines for the proxy. They must precede the request's own, because an open
    /// quote in a client's `Cache-Control` would hide any later directives.
    #[cold]
    pub(super) fn put_headers(&self, text: &mut Vec<u8>, method: &Method) {
        // The proxy cannot tell the gateway's clients apart, so its cache would give one client's
        // response to another. Servers such as S3 would store this header with an upload.
        if method == Method::GET || method == Method::HEAD {
            put_header(text, "Cache-Control", b"no-cache, no-store", false);
        }
        if let Some(credentials) = &self.server.authorization {
            put_header(text, "Proxy-Authorization", credentials.as_bytes(), false);
        }
    }

    /// Returns an error if the proxy has created the response. Its error page must not reach the
    /// client, because it may quote the request with its credentials.
    ///
    /// Only 407 is certain to come from a proxy. Squid and Tinyproxy also mark their other errors.
    #[cold]
    pub(super) fn own_error(&self, head: &http::Response<()>, method: &Method) -> Option<Error> {
        let status = head.status();
        if !status.is_client_error() && !status.is_server_error() {
            return None;
        }
        let headers = head.headers();
        let squid_code = headers.get("x-squid-error").map(HeaderValue::as_bytes);
        let software = headers.get(SERVER).map(HeaderValue::as_bytes);
        let is_own = status == StatusCode::PROXY_AUTHENTICATION_REQUIRED
            || squid_code.is_some()
            || software.is_some_and(|name| name.starts_with(b"tinyproxy"));
        if !is_own {
            return None;
        }
        let is_unreachable = match squid_code {
            Some(code) => {
                code.starts_with(b"ERR_CONNECT_FAIL") || code.starts_with(b"ERR_DNS_FAIL")
            }
            // Tinyproxy uses 500 only when it cannot connect, and 503 for later failures.
            None => status == StatusCode::INTERNAL_SERVER_ERROR,
        };
        if status.is_client_error() || is_unreachable {
            return Some(self.server.rejection(method, status, &self.authority));
        }
        // The endpoint may have received the request, so it must not count as unsent.
        let cause = format!(
            "{} got no response from {}: {method} returned {status}",
            self.server, self.authority
        );
        Some(Error::new(ErrorKind::UpstreamReset).with_cause(cause))
    }
}
