//! Applies the access rules of domains: redirects plain HTTP to `https`, and rejects requests
//! without the required client certificate or over a connection for another name. This happens
//! before routes and hooks see the request.

use dgate_core::pipeline::Answer;
use dgate_core::reply::ResponseCause;
use dgate_core::{
    Body, BoxError, BoxFuture, Error, ErrorKind, Exchange, Pipeline, Request, Response,
};
use dgate_model::tls::ClientAuth;
use dgate_server::ConnInfo;
use dgate_snapshot::certificates::ListenerAccess;
use http::{HeaderValue, StatusCode, header};
use std::future::ready;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU16, Ordering};

/// The domain settings that requested a client certificate on this connection.
#[derive(Clone)]
struct HandshakeAuth(Arc<ClientAuth>);

/// The HTTPS listener settings used for redirects and `Alt-Svc`. The redirect port depends on the
/// port in the request's `Host` header.
#[derive(Default)]
pub(super) struct HttpsSettings {
    /// The port of the first TLS listener. 0 if there is none.
    listener: AtomicU16,
    /// The redirect port for requests to port 80. If the gateway does not listen on port 80 itself,
    /// a container or load balancer maps that port and usually maps 443 too.
    for_port_80: AtomicU16,
    /// `proxy.tls.public_port`, which overrides both ports above, or 0 if it is not set.
    public: AtomicU16,
    /// Whether any listener supports HTTP/3.
    pub(super) http3: AtomicBool,
}

impl HttpsSettings {
    pub(super) fn set_public(&self, port: Option<u16>) {
        self.public.store(port.unwrap_or(0), Ordering::Relaxed);
    }

    /// Sets the first TLS listener's port.
    #[cfg(feature = "tls")]
    pub(super) fn set(&self, port: u16, listens_on_port_80: bool) {
        self.listener.store(port, Ordering::Relaxed);
        let for_port_80 = if listens_on_port_80 { port } else { 443 };
        self.for_port_80.store(for_port_80, Ordering::Relaxed);
    }

    /// Records whether a TLS listener supports HTTP/3.
    #[cfg(feature = "tls")]
    pub(super) fn add_listener(&self, http3: bool) {
        if http3 {
            self.http3.store(true, Ordering::Relaxed);
            dgate_core::internal::upstream::drop_alt_svc();
        }
    }

    /// Whether the gateway has a TLS listener.
    pub(super) fn is_served(&self) -> bool {
        self.listener.load(Ordering::Relaxed) != 0
    }
}

/// Records the client authentication of the connection's handshake.
#[inline]
pub(super) fn record_client_auth(ctx: &Exchange, conn: Option<&Arc<ConnInfo>>) {
    if let Some(conn) = conn
        && let Some(tls) = &conn.tls
        && let Some(auth) = &tls.client_auth
    {
        ctx.vars().insert(HandshakeAuth(auth.clone()));
    }
}

/// Checks the access rules. Returns a redirect if the client should use `https`.
pub(super) fn check(
    access: &ListenerAccess<'_>,
    ctx: &Exchange,
    req: &Request,
    host: &str,
    https: &HttpsSettings,
    skips_redirect: impl FnOnce() -> bool,
) -> Result<Option<Pipeline>, Error> {
    let tls = ctx.client().tls.is_some();
    if access.redirect_https
        && !tls
        && !is_forwarded_https(req)
        && !skips_redirect()
        && let Ok(location) = HeaderValue::from_bytes(location(host, https, req).as_bytes())
    {
        return Ok(Some(Pipeline::of(Redirect(location))));
    }
    if access.is_misdirected {
        let detail = "this connection is for another domain: use one that names this host in its TLS handshake (SNI)";
        let reason = "the TLS handshake selected another domain";
        let error = Error::from_setting(ErrorKind::Misdirected, "`patterns` of the domain", reason);
        return Err(error.with_detail(detail));
    }
    let Some(domain_auth) = access.client_auth else {
        return Ok(None);
    };
    let handshake_auth = ctx.vars().get::<HandshakeAuth>().cloned();
    let admitted = match handshake_auth {
        Some(HandshakeAuth(handshake_auth)) => Arc::ptr_eq(&handshake_auth, domain_auth),
        // A client without TLS has no certificate, which is fine if certificates are optional.
        None => !tls && !domain_auth.required,
    };
    if admitted {
        if domain_auth.required {
            ctx.set_verified();
        }
        return Ok(None);
    }
    let reason = "the connection's handshake did not request this domain's client certificate";
    let error = Error::from_setting(ErrorKind::Misdirected, "`mtls` of the domain", reason);
    Err(error.with_detail(if tls {
        "this host requests client certificates: use a connection that names it in its TLS handshake (SNI)"
    } else {
        "this host requests client certificates: use https"
    }))
}

/// Returns whether a trusted proxy terminated TLS. The header has already been removed if the peer
/// is untrusted.
fn is_forwarded_https(req: &Request) -> bool {
    let proto = req.headers().get("x-forwarded-proto");
    proto.is_some_and(|proto| proto.as_bytes().eq_ignore_ascii_case(b"https"))
}

fn location(host: &str, https: &HttpsSettings, req: &Request) -> String {
    let (name, port) = match host.rsplit_once(':') {
        Some((name, "80")) => (name, &https.for_port_80),
        Some((name, digits)) if digits.bytes().all(|b| b.is_ascii_digit()) => {
            (name, &https.listener)
        }
        _ => (host, &https.for_port_80),
    };
    // The target `*` has no path.
    let target = req.uri().path_and_query().map_or("/", |t| t.as_str());
    let target = if target.starts_with('/') { target } else { "/" };
    let port = match https.public.load(Ordering::Relaxed) {
        0 => port.load(Ordering::Relaxed),
        public => public,
    };
    let prefix = super::nesting::reported_prefix(req);
    match port {
        0 | 443 => format!("https://{name}{prefix}{target}"),
        port => format!("https://{name}:{port}{prefix}{target}"),
    }
}

/// Redirects with status 308, which preserves the method and body.
struct Redirect(HeaderValue);

impl Answer for Redirect {
    fn answer(&self, _: Request) -> BoxFuture<Result<Response, BoxError>> {
        let mut response = Response::new(Body::empty());
        *response.status_mut() = StatusCode::PERMANENT_REDIRECT;
        response
            .headers_mut()
            .insert(header::LOCATION, self.0.clone());
        let reason = "the request arrived over plain HTTP, and no peer in `proxy.trusted_proxies` reported HTTPS";
        let cause = ResponseCause::new("`redirect_https` of the domain", reason);
        response.extensions_mut().insert(cause);
        Box::pin(ready(Ok(response)))
    }
}

#[cfg(all(test, feature = "tls"))]
mod tests {
    use super::*;

    #[test]
    fn redirects_keep_host_path_and_query() {
        for (host, port, listens_on_port_80, target, expected) in [
            ("a.test", 443, false, "/", "https://a.test/"),
            (
                "a.test:8080",
                443,
                false,
                "/x/../y?q=%20",
                "https://a.test/x/../y?q=%20",
            ),
            ("a.test:8080", 8443, false, "/?", "https://a.test:8443/?"),
            ("[::1]:80", 8443, true, "/a", "https://[::1]:8443/a"),
            ("[::1]", 8443, false, "/a", "https://[::1]/a"),
            ("a.test", 8443, true, "/", "https://a.test:8443/"),
            ("a.test", 443, true, "*", "https://a.test/"),
        ] {
            let mut req = Request::new(Body::empty());
            *req.uri_mut() = target.parse().unwrap();
            let https = HttpsSettings::default();
            https.set(port, listens_on_port_80);
            assert_eq!(location(host, &https, &req), expected);
        }
    }
}
