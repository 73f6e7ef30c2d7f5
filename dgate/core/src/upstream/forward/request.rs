//! Builds the request sent to an endpoint: prepends the base path, keeps the end-to-end headers,
//! and adds this hop's headers.

use super::ForwardLayer;
use crate::content::{compressed_tag, tag_suffix};
use crate::context::own_cookies;
use crate::error::{Error, ErrorKind};
use crate::exchange::Exchange;
use crate::exchange::features::shadow::Shadow;
use crate::layer::rewrite::{join_target, stripped_prefix};
use crate::pipeline::step::Call;
use crate::target::Target;
use crate::upstream::client::{OutgoingRequest, SwitchedConnection, is_connection_auth};
use crate::upstream::hop::{connection_options, options};
use http::uri::PathAndQuery;
use http::{HeaderMap, HeaderName, HeaderValue, header};
use smallvec::SmallVec;

const CDN_LOOP: HeaderName = HeaderName::from_static("cdn-loop");
const X_FORWARDED_PREFIX: HeaderName = HeaderName::from_static("x-forwarded-prefix");

/// Marks an exchange that sends an `Upgrade` header upstream although the client did not request an
/// upgrade. A 101 response is then converted to 502.
#[derive(Clone, Copy, Debug)]
pub struct UnsolicitedUpgrade;

/// Insert this marker into [`Exchange::vars`] to forward the `Proxy-Authorization` header, which is
/// otherwise removed. It is intended for services that check the header on the gateway's behalf.
#[derive(Clone, Copy, Debug)]
pub struct PassProxyAuthorization;

/// A `Host` header that is forwarded even without `preserve_host`. A plugin that sets the header
/// passes the same value to [`Exchange::set_call_var`].
#[derive(Clone, Debug)]
pub struct AssignedHost(pub HeaderValue);

/// Builds the path and query to send to `target`.
pub(super) fn path(
    call: &Call,
    target: &Target,
    rules: &ForwardLayer,
) -> Result<PathAndQuery, Error> {
    let uri = &call.head.uri;
    let base = target.base_path();
    let rest = call
        .ctx
        .forwarded_path(uri.path(), call.stripped_bytes, base);
    join_target(uri, rest, base, target.trailing_slash(), rules.keep_query)
        .map_err(|error| Error::new(ErrorKind::Internal).with_cause(error.to_string()))
}

/// Builds the outgoing request by removing hop-by-hop headers and adding this hop's own.
///
/// The header map is edited in place, which takes a quarter of the time of building a new one.
pub(super) fn outgoing(
    call: &Call,
    path: PathAndQuery,
    mut headers: HeaderMap,
    rules: &ForwardLayer,
) -> Result<OutgoingRequest, Error> {
    let ctx = &call.ctx;
    let head = &call.head;
    let mut host = None;
    let mut upgrade = None;
    let mut upgrading = false;
    let mut cookie_lines = 0;
    let mut has_marked_tag = false;
    let mut accepts_trailers = false;
    let mut has_connection_auth = false;
    let mut hop_headers: SmallVec<HeaderName, 6> = SmallVec::new();
    for (name, value) in &headers {
        match *name {
            header::HOST if rules.preserve_host || is_assigned_host(ctx, value) => {
                host = Some(value.clone());
            }
            header::VIA if rules.via.get().is_in_via(value) => {
                return Err(loop_error());
            }
            header::UPGRADE => {
                hop_headers.push(name.clone());
                upgrade = Some(value.clone());
            }
            header::AUTHORIZATION => has_connection_auth |= is_connection_auth(value),
            // Forward these credentials: the gateway never sends this challenge, so it came from an
            // upstream.
            header::PROXY_AUTHORIZATION if is_connection_auth(value) => has_connection_auth = true,
            header::PROXY_AUTHORIZATION if has_marker::<PassProxyAuthorization>(ctx) => {}
            header::EXPECT if crate::content::signs_expect(&headers) => {}
            // The listener has already handled `Expect`.
            header::EXPECT | header::TRANSFER_ENCODING | header::PROXY_AUTHORIZATION => {
                hop_headers.push(name.clone())
            }
            header::CONNECTION => {
                hop_headers.push(name.clone());
                hop_headers.extend(connection_options(value));
                upgrading |= options(value).any(|option| option.eq_ignore_ascii_case(b"upgrade"));
            }
            header::TE => {
                hop_headers.push(name.clone());
                accepts_trailers |= options(value).any(|t| t.eq_ignore_ascii_case(b"trailers"));
            }
            header::IF_MATCH => has_marked_tag |= value.as_bytes().contains(&b'~'),
            header::COOKIE => cookie_lines += 1,
            // These are not standard names in `http`, so they are cheapest to compare as strings.
            _ => match name.as_str() {
                "cdn-loop" if rules.via.get().is_in_cdn_loop(value) => {
                    return Err(loop_error());
                }
                "keep-alive" | "proxy-connection" => hop_headers.push(name.clone()),
                _ => {}
            },
        }
    }
    for name in &hop_headers {
        headers.remove(name);
    }
    if cookie_lines > 0 {
        own_cookies::remove(&mut headers);
    }
    // The client may have read the resource on another route, whose plugins marked the ETag.
    if has_marked_tag {
        compressed_tag::restore(&mut headers, header::IF_MATCH);
        tag_suffix::restore_if_match(&mut headers);
    }
    let upgrade =
        upgrade.filter(|protocol| upgrading && may_upgrade(ctx) && !tunnels_http(protocol));
    if let Some(protocol) = &upgrade {
        headers.insert(header::UPGRADE, protocol.clone());
        headers.insert(header::CONNECTION, HeaderValue::from_static("upgrade"));
    }
    if accepts_trailers {
        headers.insert(header::TE, HeaderValue::from_static("trailers"));
        if upgrade.is_none() {
            headers.insert(header::CONNECTION, HeaderValue::from_static("te"));
        }
    }
    if rules.hide_via || rules.hide_client_from.is_some() {
        headers.append(CDN_LOOP, rules.via.get().name.clone());
    } else {
        headers.append(header::VIA, rules.via.get().value(head.version).clone());
    }
    // Reapply the shadow marker, because a hook may have replaced the headers.
    Shadow::mark(ctx, &mut headers);
    match &*stripped_prefix(call) {
        "" => {}
        stripped => add_prefix(&mut headers, stripped, ctx),
    }
    if rules.preserve_host && host.is_none() {
        host = head
            .uri
            .authority()
            .and_then(|authority| HeaderValue::from_str(authority.as_str()).ok());
    }
    let keeps_host = host.is_some();
    if let Some(host) = host {
        // `insert` also removes any duplicate `Host` that a hook added.
        headers.insert(header::HOST, host);
    }
    Ok(OutgoingRequest {
        method: head.method.clone(),
        path,
        headers,
        keeps_host,
        has_connection_auth,
        has_split_cookies: cookie_lines > 1,
    })
}

fn is_assigned_host(ctx: &Exchange, value: &HeaderValue) -> bool {
    ctx.call_var::<AssignedHost>()
        .is_some_and(|host| host.0 == *value)
}

fn may_upgrade(ctx: &Exchange) -> bool {
    if ctx.wants_upgrade() {
        return true;
    }
    has_marker::<SwitchedConnection>(ctx) || has_marker::<UnsolicitedUpgrade>(ctx)
}

/// Returns whether a plugin has set the marker `T` for this call or for the whole client request.
fn has_marker<T: Send + Sync + 'static>(ctx: &Exchange) -> bool {
    ctx.call_var::<T>().is_some() || ctx.vars().get::<T>().is_some()
}

/// Sets `X-Forwarded-Prefix` to the stripped prefix, appended to any prefix from a trusted proxy. A
/// value set by a hook is kept.
fn add_prefix(headers: &mut HeaderMap, stripped: &str, ctx: &Exchange) {
    let outer = ctx
        .client()
        .address
        .as_ref()
        .and_then(|a| a.prefix.as_deref());
    let value = match (headers.get(X_FORWARDED_PREFIX), outer) {
        (None, _) => HeaderValue::from_bytes(stripped.as_bytes()),
        (Some(value), Some(outer)) if value == outer => {
            HeaderValue::from_bytes([outer.trim_end_matches('/'), stripped].concat().as_bytes())
        }
        _ => return,
    };
    if let Ok(value) = value {
        headers.insert(X_FORWARDED_PREFIX, value);
    }
}

/// Returns whether the upgraded protocol carries HTTP (`h2c`, `HTTP/2.0`, `TLS/1.0`). Tunneled
/// requests would bypass routes, hooks and limits. Clients must accept that an upgrade is ignored
/// (RFC 9110 §7.8).
fn tunnels_http(protocol: &HeaderValue) -> bool {
    options(protocol).any(|p| {
        let name = p.split(|b| *b == b'/').next().unwrap_or(p);
        [&b"h2c"[..], b"h2", b"h3", b"http", b"tls"]
            .iter()
            .any(|other| name.eq_ignore_ascii_case(other))
    })
}

#[cold]
fn loop_error() -> Error {
    Error::new(ErrorKind::LoopDetected).with_responsible("`urls` of the service")
}
