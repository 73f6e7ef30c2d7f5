//! Warns a module when the gateway drops a request header that the module set.
//!
//! The check runs on the outgoing request, because the service is not known while the hook runs.

use super::ForwardLayer;
use super::hidden_client::describes_client;
use crate::authenticate::claims_identity;
use crate::body::Request;
use crate::exchange::Exchange;
use http::{Extensions, HeaderMap, HeaderName, HeaderValue, header};
use std::sync::Arc;

/// Maximum number of watched headers per call.
const MAX_HEADERS: usize = 32;

/// The module or hook that set a header.
pub trait HeaderAuthor: Send + Sync {
    /// Receives a warning, which never contains the header's value.
    fn warn(&self, ctx: &Exchange, message: &str);
}

/// A request header that a hook has set.
#[derive(Clone)]
pub struct AssignedHeader {
    name: HeaderName,
    value: HeaderValue,
    author: Arc<dyn HeaderAuthor>,
}

impl AssignedHeader {
    /// Whether the gateway may drop this header even without `hide_client`.
    #[inline]
    pub fn is_managed(name: &HeaderName) -> bool {
        matches!(*name, header::HOST | header::CONTENT_LENGTH)
            || is_hop_by_hop(name)
            || claims_identity(name)
    }

    /// Warns `author` later, if the gateway drops the header from this call's upstream request.
    pub fn watch(
        ctx: &Exchange,
        name: &HeaderName,
        value: &HeaderValue,
        author: Arc<dyn HeaderAuthor>,
    ) {
        let assigned = Self {
            name: name.clone(),
            value: value.clone(),
            author,
        };
        let mut locals = ctx.locals();
        let WatchedHeaders(all) = locals.get_or_insert_default();
        if all.len() < MAX_HEADERS {
            all.push(assigned);
        }
    }

    /// The number of headers that this call watches.
    #[inline]
    pub fn count(ctx: &Exchange) -> usize {
        let locals = ctx.locals();
        locals.get::<WatchedHeaders>().map_or(0, |all| all.0.len())
    }

    /// Moves the headers that were added since [`Self::count`] to one of a handler's requests, so
    /// that its other requests do not inherit them.
    pub fn move_to_request(ctx: &Exchange, count_before: usize, req: &mut Request) {
        if let Some(WatchedHeaders(all)) = ctx.locals().get_mut()
            && all.len() > count_before
        {
            let WatchedHeaders(request_headers) = req.extensions_mut().get_or_insert_default();
            request_headers.extend(all.drain(count_before..));
        }
    }
}

/// The headers to check, stored in a call's locals or a request's extensions.
#[derive(Clone, Default)]
struct WatchedHeaders(Vec<AssignedHeader>);

/// Reports the watched headers that are missing in `outgoing_headers`.
pub(super) fn report_dropped(
    ctx: &Exchange,
    extensions: &Extensions,
    outgoing_headers: &HeaderMap,
    rules: &ForwardLayer,
) {
    let WatchedHeaders(mut watched) = ctx.locals().remove().unwrap_or_default();
    if let Some(WatchedHeaders(request_headers)) = extensions.get() {
        watched.extend_from_slice(request_headers);
    }
    for AssignedHeader {
        name,
        value,
        author,
    } in watched
    {
        let mut lines = outgoing_headers.get_all(&name).iter();
        if !lines.any(|line| line.as_bytes().eq_ignore_ascii_case(value.as_bytes()))
            && let Some(reason) = reason(ctx, &name, rules)
        {
            let message = format!(
                "the upstream does not receive the `{name}` header that this module sets: {reason}"
            );
            author.warn(ctx, &message);
        }
    }
}

/// Why the gateway drops a header. `None` if only another hook can have removed it.
fn reason(ctx: &Exchange, name: &HeaderName, rules: &ForwardLayer) -> Option<&'static str> {
    if name == header::HOST && !rules.preserve_host {
        Some("set `preserve_host: true` on the route or service")
    } else if name == header::CONTENT_LENGTH {
        Some("the gateway computes the length, so remove the header, or send a FixedLengthStream")
    } else if is_hop_by_hop(name) {
        Some("the gateway manages hop-by-hop headers, so remove the header or use another name")
    } else if rules.hide_client_from.is_some() && describes_client(name) {
        Some(
            "`hide_client` removes it, so use another name, or set it with `request-transform` in the service's `plugins`",
        )
    } else if claims_identity(name) && ctx.identity().is_some() {
        Some(
            "authentication replaces `X-Consumer-*` and `X-Credential-*`, so set it in a later `requestModifier`",
        )
    } else {
        None
    }
}

#[inline]
fn is_hop_by_hop(name: &HeaderName) -> bool {
    matches!(
        name.as_str(),
        "connection"
            | "expect"
            | "keep-alive"
            | "proxy-authorization"
            | "proxy-connection"
            | "te"
            | "trailer"
            | "transfer-encoding"
            | "upgrade"
    )
}
