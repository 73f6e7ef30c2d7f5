//! Path rewriting: removes leading segments, replaces the path, adds a base path and drops the
//! query.

mod upstream_path;

pub use upstream_path::UpstreamPathLayer;

use crate::body::{Body, BoxError, Request, Response};
use crate::exchange::Exchange;
use crate::exchange::route_internals::NestPrefix;
use crate::pipeline::CompatibleService;
use crate::pipeline::step::{Call, Step};
use crate::placeholder::INVALID_IN_URL;
use http::uri::PathAndQuery;
use http::{HeaderValue, StatusCode, Uri, header};
use percent_encoding::utf8_percent_encode;
use std::borrow::Cow;
use std::sync::Arc;
use std::task::{Context, Poll};
use tower_layer::Layer;
use tower_service::Service;

/// Removes leading path segments before calling the inner service. An inner
/// [`Upstream`](crate::Upstream) sends the removed prefix in `X-Forwarded-Prefix` and restores it
/// in redirects.
///
/// ```
/// assert_eq!(dgate_core::layer::rewrite::strip("/api/v1/users", 2), "/users");
/// assert_eq!(dgate_core::layer::rewrite::strip("/api", 1), "/");
/// ```
#[derive(Clone, Copy, Debug)]
pub struct StripPrefixLayer<C = usize>(C);

impl StripPrefixLayer {
    /// Creates a layer that removes as many path segments as `prefix` contains, such as two for
    /// `/api/v1`.
    pub fn new(prefix: &str) -> Self {
        Self(prefix.split('/').filter(|s| !s.is_empty()).count())
    }
}

impl<S> Layer<S> for StripPrefixLayer {
    type Service = StripPrefix<S>;
    fn layer(&self, inner: S) -> StripPrefix<S> {
        StripPrefix {
            inner,
            cut: StripRule::Segments(self.0),
        }
    }
}

impl StripPrefixLayer<StripRule> {
    /// Creates the layer, or returns `None` if the rule strips nothing.
    pub(crate) fn from_rule(rule: &StripRule) -> Option<Self> {
        if matches!(rule, StripRule::Segments(0)) {
            return None;
        }
        Some(Self(rule.clone()))
    }
}

impl<S> Layer<S> for StripPrefixLayer<StripRule> {
    type Service = StripPrefix<S>;
    fn layer(&self, inner: S) -> StripPrefix<S> {
        StripPrefix {
            inner,
            cut: self.0.clone(),
        }
    }
}

/// The service created by [`StripPrefixLayer`].
#[derive(Clone, Debug)]
pub struct StripPrefix<S> {
    inner: S,
    cut: StripRule,
}

impl<S: CompatibleService> Service<Request> for StripPrefix<S> {
    type Response = S::Res;
    type Error = S::Err;
    type Future = S::Fut;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), S::Err>> {
        self.inner.poll_ready(cx)
    }

    fn call(&mut self, mut req: Request) -> Self::Future {
        let uri = req.uri();
        let (prefix, rest) = uri.path().split_at(self.cut.length(uri.path()));
        if let Ok(path) = join_target(uri, rest, "", "/", true) {
            let outer = req
                .extensions()
                .get::<StrippedPrefix>()
                .map_or("", |outer| &outer.0);
            let stripped = StrippedPrefix([outer, prefix].concat());
            req.extensions_mut().insert(stripped);
            let mut parts = std::mem::take(req.uri_mut()).into_parts();
            parts.path_and_query = Some(path);
            *req.uri_mut() = Uri::from_parts(parts).unwrap_or_default();
        }
        self.inner.call(req)
    }
}

/// In an upstream's stack, the prefix is not removed until the request is forwarded, because
/// `fetch_upstream` hooks and the load balancer read the full URL.
impl<X: Send, S: Step<X>> Step<X> for StripPrefix<S> {
    fn run(
        &self,
        call: &mut Call,
        state: &mut X,
    ) -> impl Future<Output = Result<Response, BoxError>> + Send {
        call.stripped_bytes = self.cut.length(call.head.uri.path());
        self.inner.run(call, state)
    }
}

/// A request extension that records the path prefix removed by outer layers.
#[derive(Clone)]
struct StrippedPrefix(String);

/// A request extension that records the URI before [`UpstreamPathLayer`] rewrote it.
#[derive(Clone)]
struct OriginalUri(Uri);

/// Returns the path that the client requested, before any prefix stripping or rewriting.
pub fn original_path(head: &http::request::Parts) -> Cow<'_, str> {
    original_path_from(&head.uri, &head.extensions)
}

/// Like [`original_path`], for a request that is not split into its parts.
pub fn original_path_from<'r>(uri: &'r Uri, extensions: &'r http::Extensions) -> Cow<'r, str> {
    let replaced = extensions.get::<OriginalUri>();
    let path = replaced.map_or(uri, |replaced| &replaced.0).path();
    match extensions.get::<StrippedPrefix>() {
        Some(stripped) => [&stripped.0, path].concat().into(),
        None => path.into(),
    }
}

/// Returns the path that the route's service would receive. The result is empty if `strip_path`
/// removes the entire path.
pub fn upstream_path<'p>(ctx: &Exchange, path: &'p str) -> &'p str {
    if let Some(NestPrefix(prefix)) = ctx.locals().get::<NestPrefix>() {
        return without_prefix(std::slice::from_ref(prefix), path);
    }
    ctx.route().map_or(path, |route| {
        without_prefix(&route.internals.prefixes, path)
    })
}

/// Creates a 308 redirect that adds a trailing slash to the path, or removes one that is present.
/// The redirect always stays on the requested host.
pub fn trailing_slash_redirect(ctx: &Exchange, path: &str, query: Option<&str>) -> Response {
    let address = ctx.client().address.as_ref();
    let outer = address.and_then(|address| address.prefix.as_deref());
    let full_path = [outer.unwrap_or("").trim_end_matches('/'), path].concat();
    let slash = if full_path.ends_with('/') { "" } else { "/" };
    let separator = if query.is_some() { "?" } else { "" };
    let query = query.unwrap_or_default();
    // Collapse leading slashes, because clients would interpret `//name` as a host.
    let target = ["/", full_path.trim_matches('/'), slash, separator, query].concat();
    let location = utf8_percent_encode(&target, INVALID_IN_URL).to_string();
    let mut response = Response::new(Body::empty());
    *response.status_mut() = StatusCode::PERMANENT_REDIRECT;
    if let Ok(location) = HeaderValue::try_from(location) {
        response.headers_mut().insert(header::LOCATION, location);
    }
    response
}

/// Strips the first prefix that matches whole leading segments. Returns the whole path if none
/// matches.
fn without_prefix<'p>(prefixes: &[Box<str>], path: &'p str) -> &'p str {
    let mut rests = prefixes.iter().filter_map(|p| path.strip_prefix(&**p));
    rests
        .find(|rest| rest.is_empty() || rest.starts_with('/'))
        .unwrap_or(path)
}

/// Returns the prefix that was stripped from the client's path.
pub(crate) fn stripped_prefix(call: &Call) -> Cow<'_, str> {
    let route_prefix = &call.head.uri.path()[..call.stripped_bytes];
    match call.head.extensions.get::<StrippedPrefix>() {
        Some(outer) => [&outer.0, route_prefix].concat().into(),
        None => route_prefix.into(),
    }
}

/// Returns the path without its first `segments` segments. The result always starts with `/`.
/// Repeated slashes count as one.
pub fn strip(path: &str, segments: usize) -> &str {
    match without_segments(path, segments) {
        "" => "/",
        rest => rest,
    }
}

/// Strips `segments` leading segments. The result is empty or starts with a slash.
fn without_segments(path: &str, segments: usize) -> &str {
    let mut rest = path;
    for _ in 0..segments {
        let name = rest.trim_start_matches('/');
        rest = &name[name.find('/').unwrap_or(name.len())..];
    }
    if rest.starts_with('/') { rest } else { "" }
}

/// The part of a path that is removed before the upstream gets it.
#[derive(Clone, Debug)]
pub(crate) enum StripRule {
    /// This number of leading segments.
    Segments(usize),
    /// The first of these prefixes that matches whole leading segments, if any.
    Prefix(Arc<[Box<str>]>),
}

impl StripRule {
    /// The number of bytes that are removed from `path`.
    pub(crate) fn length(&self, path: &str) -> usize {
        path.len() - self.remaining_path(path).len()
    }

    fn remaining_path<'p>(&self, path: &'p str) -> &'p str {
        match self {
            Self::Segments(count) => without_segments(path, *count),
            Self::Prefix(prefixes) => without_prefix(prefixes, path),
        }
    }
}

/// Builds the path and query for an upstream request: removes `strip_segments` leading segments,
/// prepends `base`, and optionally keeps the query.
///
/// `base` must be empty or have the form `/…` without a trailing slash. Nothing is copied if the
/// result is unchanged.
///
/// # Errors
/// [`BoxError`] if the result is not a valid request target. The base path of a parsed URL cannot
/// cause this.
pub fn rewritten(
    uri: &Uri,
    strip_segments: usize,
    base: &str,
    keep_query: bool,
) -> Result<PathAndQuery, BoxError> {
    let empty_path = if base.is_empty() { "/" } else { "" };
    let rest = match strip_segments {
        0 => uri.path(),
        segments => without_segments(uri.path(), segments),
    };
    join_target(uri, rest, base, empty_path, keep_query)
}

/// Like [`rewritten`], with `rest` in place of the path of `uri`. If `rest` is empty, `empty_path`
/// follows the base.
pub(crate) fn join_target(
    uri: &Uri,
    rest: &str,
    base: &str,
    empty_path: &str,
    keep_query: bool,
) -> Result<PathAndQuery, BoxError> {
    let query = if keep_query { uri.query() } else { None };
    if let Some(full_path) = uri.path_and_query()
        && base.is_empty()
        && query.is_some() == full_path.query().is_some()
        && rest == full_path.path()
    {
        return Ok(full_path.clone());
    }
    let rest = if rest.starts_with('/') {
        rest
    } else {
        empty_path
    };
    let separator = if query.is_some() { "?" } else { "" };
    let target = [base, rest, separator, query.unwrap_or_default()].concat();
    Ok(PathAndQuery::try_from(target)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn strips_whole_segments() {
        for (path, segments, left) in [
            ("/strip/v1/users/7", 2, "/users/7"),
            ("/%73trip/v1/users", 2, "/users"),
            ("/strip/v1", 2, "/"),
            ("/strip/v1/", 2, "/"),
            ("/strip/v1/a%2Fb", 2, "/a%2Fb"),
            ("/strip/v1//x", 2, "//x"),
            ("/cut/5/rest", 1, "/5/rest"),
            ("/", 1, "/"),
            ("/a", 0, "/a"),
            ("*", 0, "/"),
            ("//strip//v1//x", 2, "//x"),
        ] {
            assert_eq!(strip(path, segments), left, "{path}");
        }
    }

    #[test]
    fn removes_a_prefix_only_if_it_matches() {
        let rule = StripRule::Prefix(["/shop".into(), "/a/b".into()].into());
        for (path, left) in [
            ("/shop", "/"),
            ("/shop/", "/"),
            ("/shop//x", "//x"),
            ("/shopping", "/shopping"),
            ("/v2/orders", "/v2/orders"),
            ("/a/b/c", "/c"),
            ("/a", "/a"),
        ] {
            let uri = format!("http://h{path}?q").parse().unwrap();
            let target = join_target(&uri, rule.remaining_path(path), "", "/", true).unwrap();
            assert_eq!(target, format!("{left}?q").as_str(), "{path}");
        }
    }

    #[test]
    fn adds_no_slash_to_an_empty_rest() {
        let uri = "/people?page=2".parse().unwrap();
        let target = rewritten(&uri, 1, "/v1/users", true).unwrap();
        assert_eq!(target, "/v1/users?page=2");
        assert_eq!(rewritten(&uri, 1, "", false).unwrap(), "/");
    }
}
