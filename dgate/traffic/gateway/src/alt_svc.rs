//! Advertises HTTP/3 to HTTPS clients with the `Alt-Svc` header (RFC 7838).
//!
//! The advertised port comes from the `Host` header rather than the listener, so port mappings need
//! no configuration.

use super::access::HttpsSettings;
use dgate_core::Exchange;
use dgate_server::ConnInfo;
use http::header::ALT_SVC;
use http::{HeaderMap, HeaderValue};
use std::cell::RefCell;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

/// The header value, stored in the exchange until the response is ready.
#[derive(Clone)]
struct AltSvc(HeaderValue);

/// Prepares the header and returns `true` if the listener supports HTTP/3.
#[inline]
pub(super) fn prepare(
    https: &HttpsSettings,
    conn: Option<&Arc<ConnInfo>>,
    ctx: &Exchange,
    host: Option<&HeaderValue>,
) -> bool {
    cfg!(feature = "http3") && https.http3.load(Relaxed) && store_header(conn, ctx, host)
}

#[inline(never)]
fn store_header(conn: Option<&Arc<ConnInfo>>, ctx: &Exchange, host: Option<&HeaderValue>) -> bool {
    let tls = conn.and_then(|conn| conn.tls.as_ref());
    if !tls.is_some_and(|tls| tls.http3) {
        return false;
    }
    let Some(value) = value_for(host) else {
        return false;
    };
    ctx.vars().insert(AltSvc(value));
    true
}

fn value_for(host: Option<&HeaderValue>) -> Option<HeaderValue> {
    // Cache the last value, because consecutive requests usually use the same port.
    thread_local! { static LAST: RefCell<Option<(u16, HeaderValue)>> = const { RefCell::new(None) }; }
    let port = host.and_then(|host| host.to_str().ok()?.rsplit_once(':')?.1.parse().ok());
    let port: u16 = port.unwrap_or(443);
    LAST.with_borrow_mut(|last| {
        if last
            .as_ref()
            .is_none_or(|(last_port, _)| *last_port != port)
        {
            let value = HeaderValue::try_from(format!("h3=\":{port}\"; ma=86400"));
            *last = value.ok().map(|value| (port, value));
        }
        last.as_ref().map(|(_, value)| value.clone())
    })
}

/// Adds the prepared header, unless a plugin, module or handler has set one. The upstream's
/// `Alt-Svc` header has already been removed.
pub(super) fn set(ctx: &Exchange, headers: &mut HeaderMap) {
    if let Some(AltSvc(value)) = ctx.vars().remove()
        && !headers.contains_key(ALT_SVC)
    {
        // This fails only if a handler has filled the map.
        let _ = headers.try_insert(ALT_SVC, value);
    }
}
