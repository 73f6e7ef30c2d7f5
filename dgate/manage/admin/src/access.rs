//! Access control for the Admin API. [`Policy`] holds the current settings. Every request passes
//! [`check_source`] (IP allowlist and cross-site protection) and then [`with_authentication`].

use super::auth::{Auth, CALLER, Denied};
use super::endpoint::{Access, EndpointRules};
use super::problem::ApiError;
use super::{Shared, audit, permission};
use axum::extract::{DefaultBodyLimit, Request};
use axum::response::{IntoResponse, Response};
use dgate_core::body::with_read_timeout;
use dgate_model::StartError;
use dgate_model::config::{AdminConfig, ConfigError};
use http::{HeaderMap, HeaderName, StatusCode, header};
use ipnet::IpNet;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

/// Idle timeout between the chunks of a request body.
const BODY_TIMEOUT: Duration = Duration::from_secs(30);

/// The current `admin` configuration and the authenticator built from it.
pub(super) struct Policy {
    pub(super) config: AdminConfig,
    pub(super) auth: Arc<Auth>,
}

impl Policy {
    /// Creates a policy. If `admin.auth` is unchanged, the `previous` policy's authenticator is
    /// reused, because it caches verified passwords.
    pub(super) fn new(
        config: AdminConfig,
        previous: Option<&Self>,
        source: Option<&Path>,
    ) -> Result<Self, StartError> {
        if let Some(previous) = previous
            && previous.config.auth == config.auth
        {
            let auth = previous.auth.clone();
            return Ok(Self { config, auth });
        }
        let auth = Auth::new(&config.auth)
            .map_err(|errors| ConfigError::with_positions(source, errors))?;
        let auth = Arc::new(auth);
        Ok(Self { config, auth })
    }
}

/// Rejects peers outside `admin.allow` and cross-site browser requests. Otherwise a malicious web
/// page could reconfigure the gateway, either through an unauthenticated loopback listener
/// (including by DNS rebinding) or with a password that the browser has stored.
pub(super) fn check_source(
    shared: &Shared,
    peer: SocketAddr,
    access: Access,
    req: Request,
) -> Result<Request, ApiError> {
    let policy = shared.policy.load();
    // Public endpoints (the health probes) skip the allowlist, because load balancers may connect
    // from any address and the probes reveal no configuration.
    if access != Access::Public {
        require_allowed_peer(&policy.config, peer)?;
    }
    let headers = req.headers();
    let public = policy.config.public_url.as_deref();
    if policy.auth.is_none() {
        require_known_host(headers, public)?;
        // `X-Forwarded-Host` and `Sec-Fetch-Site` cannot vouch for an origin here: a page can reach
        // a local proxy by DNS rebinding.
        let is_cross_origin = !has_origin_among(headers, &[header::HOST], public);
        if is_cross_origin || is_cross_site(headers, public) {
            return Err(cross_origin(
                "without admin.auth, the Admin API rejects requests from web pages other than its dashboard: the \
                 Origin of the request differs from its Host. Behind a proxy, set admin.public_url",
            ));
        }
    } else if audit::is_write(req.method()) && is_cross_site(headers, public) {
        // A browser adds stored passwords to all requests. Reads are safe, because the page cannot
        // see the response.
        return Err(cross_origin(
            "the Admin API rejects writes from web pages of other sites: the Origin of the request differs from its \
             Host, or its Sec-Fetch-Site names another site. Behind a proxy, set admin.public_url",
        ));
    }
    let mut req = req.map(|body| with_read_timeout(body, Some(BODY_TIMEOUT)));
    DefaultBodyLimit::max(policy.config.max_body.as_usize()).apply(&mut req);
    Ok(req)
}

/// Like [`check_source`], but for the dashboard's static files, which other sites may link to.
#[cfg(feature = "js")]
pub(super) fn check_dashboard_source(
    shared: &Shared,
    peer: SocketAddr,
    headers: &HeaderMap,
) -> Result<(), ApiError> {
    let policy = shared.policy.load();
    require_allowed_peer(&policy.config, peer)?;
    if policy.auth.is_none() {
        require_known_host(headers, policy.config.public_url.as_deref())?;
    }
    Ok(())
}

/// Authenticates a request unless its endpoint is public, checks the caller's role, and writes the
/// audit log.
pub(super) async fn with_authentication<F: Future<Output = Response>>(
    shared: &Shared,
    peer: SocketAddr,
    rules: EndpointRules,
    dry_run: bool,
    req: Request,
    next: impl FnOnce(Request) -> F,
) -> Response {
    let EndpointRules { access, rule, .. } = rules;
    if access == Access::Public {
        return next(req).await;
    }
    let policy = shared.policy.load_full();
    let auth = &policy.auth;
    let caller = match auth.check(req.headers()).await {
        Ok(caller) => {
            caller.for_request(access == Access::Read || dry_run, policy.config.watch_only)
        }
        Err(denied) => {
            let (Denied::Unauthenticated(reason) | Denied::Unavailable(reason)) = denied;
            let method = req.method();
            let path = req.uri().path();
            shared
                .rejection_log
                .log_unauthenticated(peer, method, path, reason);
            return auth.rejection_response(&denied, req.headers());
        }
    };
    let mut audit_record = (access == Access::Write).then(|| audit::WriteRecord {
        author: caller.name().to_owned(),
        comment: audit::comment(req.uri()),
        method: req.method().clone(),
        path: req.uri().path().to_owned(),
        peer,
        dry_run,
        status: None,
        revision: None,
        is_heartbeat: false,
    });
    let (mut head, body) = req.into_parts();
    let is_data_request = permission::is_data_request(rules.data_access, &mut head).await;
    let caller = caller.with_data_grants(is_data_request);
    let response = match permission::check(&caller, rule, &mut head).await {
        Ok(()) => {
            CALLER
                .scope(caller, next(Request::from_parts(head, body)))
                .await
        }
        Err(error) => {
            // A rejected write is already logged through `audit_record`.
            if audit_record.is_none() {
                let method = &head.method;
                let path = head.uri.path();
                shared
                    .rejection_log
                    .log_forbidden(peer, method, path, caller.name());
            }
            error.into_response()
        }
    };
    if let Some(audit_record) = &mut audit_record {
        let revision = response.headers().get("x-dgate-revision");
        audit_record.revision = revision.and_then(|r| r.to_str().ok()?.parse().ok());
        audit_record.status = Some(response.status());
        audit_record.is_heartbeat = response.extensions().get::<audit::Heartbeat>().is_some();
    }
    response
}

fn require_allowed_peer(config: &AdminConfig, peer: SocketAddr) -> Result<(), ApiError> {
    let is_listed = |net: &IpNet| net.contains(&peer.ip().to_canonical());
    if config.allow.is_empty() || config.allow.iter().any(is_listed) {
        return Ok(());
    }
    let detail = "this address is not in admin.allow";
    Err(ApiError::forbidden(detail).with_field("setting", "admin.allow".into()))
}

fn cross_origin(detail: &str) -> ApiError {
    ApiError::new(StatusCode::FORBIDDEN, "cross_origin", detail)
}

/// Whether this is a cross-site browser request. Browsers set `Sec-Fetch-Site`, except over plain
/// HTTP to remote hosts, and always set `Origin` on writes. Non-browser clients send neither
/// header.
fn is_cross_site(headers: &HeaderMap, public_url: Option<&str>) -> bool {
    if let Some(site) = headers.get("sec-fetch-site") {
        // `none` means that the user entered the URL or used a bookmark.
        return site != "same-origin" && site != "none";
    }
    // A proxy in front may have replaced `Host`. Pages cannot set `X-Forwarded-Host` without a CORS
    // preflight.
    let host_headers = [header::HOST, HeaderName::from_static("x-forwarded-host")];
    !has_origin_among(headers, &host_headers, public_url)
}

/// Whether `Origin` is absent, matches the host in one of the named headers, or matches the public
/// URL.
fn has_origin_among(headers: &HeaderMap, names: &[HeaderName], public_url: Option<&str>) -> bool {
    let Some(origin) = headers.get(header::ORIGIN) else {
        return true;
    };
    let Some((scheme, host)) = origin.to_str().ok().and_then(|o| o.split_once("://")) else {
        return false;
    };
    let is_host = |candidate: &str| candidate.eq_ignore_ascii_case(host);
    let host_headers = names.iter().filter_map(|name| headers.get(name));
    if host_headers
        .filter_map(|value| value.to_str().ok())
        .any(is_host)
    {
        return true;
    }
    let Some((public_scheme, public_host)) = public_url.and_then(origin_of) else {
        return false;
    };
    public_scheme == scheme && is_host(public_host)
}

/// Returns a URL's scheme and host. As in `Origin`, the host includes any non-default port.
fn origin_of(url: &str) -> Option<(&str, &str)> {
    let (scheme, rest) = url.split_once("://")?;
    let host = rest.split('/').next()?;
    let default = if scheme == "https" { ":443" } else { ":80" };
    Some((scheme, host.strip_suffix(default).unwrap_or(host)))
}

/// Requires a `Host` that DNS rebinding cannot produce: an IP address, `localhost`, or the host of
/// the public URL.
fn require_known_host(headers: &HeaderMap, public_url: Option<&str>) -> Result<(), ApiError> {
    let Some(host) = headers.get(header::HOST).and_then(|h| h.to_str().ok()) else {
        return Ok(());
    };
    let name = without_port(host);
    let public = public_url.and_then(origin_of);
    if name.eq_ignore_ascii_case("localhost")
        || name.parse::<std::net::IpAddr>().is_ok()
        || public.is_some_and(|(_, public)| without_port(public).eq_ignore_ascii_case(name))
    {
        return Ok(());
    }
    Err(cross_origin(
        "without admin.auth, the Admin API needs an IP address or localhost as Host. Behind a proxy, set \
         admin.public_url",
    ))
}

fn without_port(host: &str) -> &str {
    let name = match host.rsplit_once(':') {
        Some((name, port)) if port.bytes().all(|b| b.is_ascii_digit()) => name,
        _ => host,
    };
    name.trim_start_matches('[').trim_end_matches(']')
}
