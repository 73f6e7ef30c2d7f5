//! Supports nested axum routers. `Router::nest` strips a prefix from the path, but plugins need the
//! client's full path for cache keys, signatures and redirects. The prefix is therefore restored
//! before a plugin runs and stripped again afterwards.

use axum::extract::{NestedPath, OriginalUri};
use dgate_core::exchange::Client;
use dgate_core::internal::ExchangeInternals;
use dgate_core::internal::exchange::NestPrefix;
use dgate_core::{Exchange, Request};
use dgate_snapshot::extractors::RouterUri;
use http::{HeaderValue, Uri};
use std::task::{Context, Poll};
use tower_service::Service;

/// The path prefix that an outer gateway or service already reports in `X-Forwarded-Prefix`.
#[derive(Clone)]
struct ReportedPrefix(String);

/// Keeps inner gateways and adapters from reporting this prefix a second time.
pub(super) fn mark_reported(req: &mut Request, prefix: &str) {
    let combined = [reported_prefix(req), prefix].concat();
    req.extensions_mut().insert(ReportedPrefix(combined));
}

/// The prefix below which the gateway is nested. Empty outside a nested router.
pub(super) fn reported_prefix(req: &Request) -> &str {
    req.extensions()
        .get::<ReportedPrefix>()
        .map_or("", |prefix| &prefix.0)
}

/// Treats the prefix of a nested gateway like one that a trusted proxy has removed, so that
/// redirects, cache keys and `X-Forwarded-Prefix` include it.
pub(super) fn adopt_prefix(req: &mut Request, client: &mut Client) {
    let Some((prefix, _)) = split_original_path(req) else {
        return;
    };
    let prefix = prefix.to_owned();
    mark_reported(req, &prefix);
    let outer = client
        .address
        .as_ref()
        .and_then(|address| address.prefix.as_deref());
    let combined = [outer.unwrap_or("").trim_end_matches('/'), &prefix].concat();
    if let Ok(value) = HeaderValue::from_bytes(combined.as_bytes()) {
        req.headers_mut().insert("x-forwarded-prefix", value);
    }
    if let Some(address) = &mut client.address {
        address.prefix = Some(combined.into());
    }
}

/// Restores the prefix in the request path and returns it, or `None` outside a nested router.
pub(super) fn restore_prefix(req: &mut Request) -> Result<Option<NestPrefix>, http::Error> {
    let Some((prefix, original_rest)) = split_original_path(req) else {
        return Ok(None);
    };
    let rest = match req.uri().path() {
        // axum turns both `/docs` and `/docs/` into `/`.
        "/" if original_rest.is_empty() => "",
        rest => rest,
    };
    let combined = with_path(req.uri(), &[prefix, rest].concat())?;
    let prefix = NestPrefix(prefix.into());
    *req.uri_mut() = combined;
    Ok(Some(prefix))
}

/// Strips the prefix again before calling the inner service, as axum would.
///
/// This must wrap the service directly. With a `Pipeline` in between, the plugin's request handler
/// would see the stripped path.
#[derive(Clone)]
pub(super) struct WithoutPrefix<S>(pub(super) S);

impl<S: Service<Request>> Service<Request> for WithoutPrefix<S> {
    type Response = S::Response;
    type Error = S::Error;
    type Future = S::Future;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.0.poll_ready(cx)
    }

    fn call(&mut self, mut req: Request) -> S::Future {
        remove_prefix(&mut req);
        self.0.call(req)
    }
}

fn remove_prefix(req: &mut Request) {
    let Some((prefix, _)) = split_original_path(req) else {
        return;
    };
    let prefix = prefix.to_owned();
    if let Some(outer) = Exchange::of(req).cloned() {
        // The plugin keeps the prefix for its later hooks and calls.
        outer.new_call(req).locals().remove::<NestPrefix>();
    }
    let rest = match req.uri().path().strip_prefix(&prefix) {
        Some("") => "/",
        Some(rest) if rest.starts_with('/') => rest,
        // A plugin has replaced the path.
        _ => return,
    };
    // A suffix of a valid path is always valid.
    if let Ok(uri) = with_path(req.uri(), rest) {
        *req.uri_mut() = uri;
    }
}

/// Splits the client's path into the prefix and the rest. It counts segments, because a prefix can
/// have parameters.
fn split_original_path(req: &Request) -> Option<(&str, &str)> {
    let pattern = req.extensions().get::<NestedPath>()?.as_str();
    let path = match req.extensions().get::<RouterUri>() {
        Some(RouterUri(uri)) => uri.path(),
        None => req.extensions().get::<OriginalUri>()?.0.path(),
    };
    let segments = pattern.trim_end_matches('/').matches('/').count();
    let next_slash = path.match_indices('/').nth(segments);
    let (prefix, rest) = path.split_at(next_slash.map_or(path.len(), |(at, _)| at));
    let unreported = prefix.strip_prefix(reported_prefix(req))?;
    (!unreported.is_empty()).then_some((unreported, rest))
}

fn with_path(uri: &Uri, path: &str) -> Result<Uri, http::Error> {
    let mut parts = uri.clone().into_parts();
    parts.path_and_query = Some(match uri.query() {
        Some(query) => format!("{path}?{query}").parse()?,
        None => path.parse()?,
    });
    Ok(Uri::from_parts(parts)?)
}
