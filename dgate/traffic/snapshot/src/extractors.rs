//! Provides axum's `ConnectInfo`, `OriginalUri`, `Path` and `MatchedPath` to handlers and
//! middleware on routes defined in code.
//!
//! Only an axum `Router` can create `Path` and `MatchedPath`. Each route therefore has a router
//! with a single pattern, which receives a synthetic path built from the matched parameters. The
//! real path might not match that router, because DGate normalizes paths.
//!
//! An inner axum router appends to any matched path and parameters already in the request, so these
//! are removed before it runs. A service mounted on a route that ends in a wildcard is treated like
//! a router.

use axum::Router;
use axum::extract::{
    ConnectInfo, FromRequestParts, MatchedPath, NestedPath, OriginalUri, RawPathParams,
};
use dgate_core::internal::ExchangeInternals;
use dgate_core::internal::exchange::{Extractors, Recipient};
use dgate_core::pipeline::Answer;
use dgate_core::{Body, BoxError, BoxFuture, Exchange, Pipeline, Request, Response};
use dgate_pattern::route::{Pattern, Rest, Segment};
use futures_util::FutureExt;
use http::header::CONTENT_TYPE;
use http::{Extensions, StatusCode, Uri};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{LazyLock, OnceLock};
use tower_layer::layer_fn;
use tower_service::Service;

const LOG_TARGET: &str = "dgate::snapshot::extractors";

/// axum's router panics with more parameters.
const MAX_PARAMETERS: usize = 25;

/// Adds the address of the peer, as `axum::serve` does.
pub fn add_connect_info(ctx: &Exchange, req: &mut Request) {
    if let Some(peer) = ctx.client().peer
        && req.extensions().get::<ConnectInfo<SocketAddr>>().is_none()
    {
        req.extensions_mut().insert(ConnectInfo(peer));
    }
}

/// Sets `OriginalUri` before the layers of `stack` can rewrite the path.
pub fn with_original_uri(stack: Pipeline) -> Pipeline {
    stack.layer(layer_fn(|inner: Pipeline| {
        Pipeline::of(SetOriginalUri(inner))
    }))
}

struct SetOriginalUri(Pipeline);

impl Answer for SetOriginalUri {
    fn answer(&self, mut req: Request) -> BoxFuture<Result<Response, BoxError>> {
        let uri = OriginalUri(req.uri().clone());
        req.extensions_mut().get_or_insert(uri);
        self.0.answer(req)
    }
}

/// The URI that an axum router on a route has received. Its `NestedPath` refers to this URI, not to
/// `OriginalUri`.
#[derive(Clone)]
pub struct RouterUri(pub Uri);

/// Records which router produced the match in a request's extensions.
#[derive(Clone)]
enum MatchOwner {
    /// A DGate route, identified by the pointer address of its [`RouteExtractors`].
    Route(usize, OuterMatch),
    /// An axum router on the route, if there is one.
    InnerRouter,
}

/// The match made by an axum application that embeds the gateway. It is usually empty.
#[derive(Clone)]
struct OuterMatch {
    path: Option<MatchedPath>,
    params: Vec<(String, String)>,
}

impl OuterMatch {
    fn from_request(req: &mut Request) -> Self {
        let (mut head, body) = std::mem::take(req).into_parts();
        let mut params = Vec::new();
        if let Some(Ok(raw)) = RawPathParams::from_request_parts(&mut head, &()).now_or_never() {
            params.extend(
                raw.iter()
                    .map(|(name, value)| (name.to_owned(), value.to_owned())),
            );
        }
        *req = Request::from_parts(head, body);
        let path = req.extensions().get().cloned();
        Self { path, params }
    }

    /// Restores this match in `extensions`. axum keeps parameters in a private type that cannot be
    /// removed, so they are overwritten instead.
    fn restore(self, extensions: &mut Extensions) {
        static EMPTY: LazyLock<Option<Extensions>> = LazyLock::new(|| with_params(&[]));
        let match_extensions = if self.params.is_empty() {
            EMPTY.clone()
        } else {
            with_params(&self.params)
        };
        extensions.extend(match_extensions.unwrap_or_default());
        match self.path {
            Some(path) => extensions.insert(path),
            None => extensions.remove::<MatchedPath>(),
        };
    }
}

/// The extensions of a request with exactly these path parameters.
fn with_params(params: &[(String, String)]) -> Option<Extensions> {
    let mut segments = vec!["params".to_owned()];
    segments.extend(params.iter().map(|(name, _)| format!("{{{name}}}")));
    RouteExtractors::from_segments(segments).match_extensions(params)
}

/// The extractors of one route.
#[derive(Debug)]
pub(super) struct RouteExtractors {
    /// The segments of the pattern in axum's syntax. `*` and `**` are literal there.
    segments: Vec<String>,
    /// Whether each item of `segments` stands for one segment of the path, unlike the groups of a
    /// regular expression.
    is_aligned: bool,
    router: OnceLock<Router>,
    has_warned: AtomicBool,
}

impl RouteExtractors {
    pub(super) fn new(pattern: &Pattern) -> Self {
        let mut names = pattern.parameters();
        let mut segments = Vec::new();
        let parameter = |name: &str| format!("{{{name}}}");
        for segment in &pattern.segments {
            match segment {
                Segment::Static(literal) => segments.push(literal.clone()),
                Segment::Star => segments.push("*".to_owned()),
                Segment::Parameter => segments.extend(names.next().map(parameter)),
                // axum allows one parameter in a segment.
                Segment::Mixed(mixed) => {
                    segments.extend(names.by_ref().take(mixed.parameter_count()).map(parameter))
                }
            }
        }
        match pattern.rest {
            Some(Rest::Named) => segments.extend(names.next().map(|name| format!("{{*{name}}}"))),
            Some(Rest::Any) => segments.push("**".to_owned()),
            // The named groups of a regular expression.
            None => segments.extend(names.map(parameter)),
        }
        let is_aligned =
            segments.len() == pattern.segments.len() + usize::from(pattern.rest.is_some());
        Self {
            is_aligned,
            ..Self::from_segments(segments)
        }
    }

    fn from_segments(segments: Vec<String>) -> Self {
        Self {
            segments,
            is_aligned: true,
            has_warned: AtomicBool::new(false),
            router: OnceLock::new(),
        }
    }

    /// The extensions that axum's router sets for these parameters.
    fn match_extensions(&self, params: &[(String, String)]) -> Option<Extensions> {
        if params.len() > MAX_PARAMETERS {
            return None;
        }
        let mut path = String::new();
        let mut params = params.iter();
        for segment in &self.segments {
            path.push('/');
            if segment.starts_with('{') {
                path.extend(utf8_percent_encode(&params.next()?.1, NON_ALPHANUMERIC))
            } else {
                path.push_str(segment)
            }
        }
        let router = self.router.get_or_init(|| {
            let echo = axum::routing::any(|req: Request| {
                std::future::ready(req.into_parts().0.extensions)
            });
            let pattern = format!("/{}", self.segments.join("/"));
            Router::new().without_v07_checks().route(&pattern, echo)
        });
        let req = http::Request::get(path).body(Body::empty()).ok()?;
        let Ok(response) = router.clone().call(req).now_or_never()?;
        let mut extensions = response.into_parts().0.extensions;
        extensions.remove::<OriginalUri>();
        Some(extensions)
    }

    /// Returns whether the pattern ends in a catch-all, so that its service may be a nested router.
    fn is_mount(&self) -> bool {
        let last = self.segments.last();
        last.is_some_and(|segment| segment == "**" || segment.starts_with("{*"))
    }

    /// Whether an upstream would find other single-segment parameters in the path as the client
    /// sent it.
    fn has_ambiguous_parameters(&self, ctx: &Exchange) -> bool {
        let Some(original) = ctx.original_path() else {
            return false;
        };
        let is_parameter =
            |segment: &String| segment.starts_with('{') && !segment.starts_with("{*");
        match self.segments.iter().rposition(is_parameter) {
            None => false,
            Some(last) => !self.is_aligned || !original.keeps_segments(last + 1),
        }
    }

    /// Whether the recipient may base an access decision on the resolved path. Extractors do not
    /// report what they read.
    fn may_decide_on_path(&self, ctx: &Exchange, req: &Request, recipient: Recipient) -> bool {
        let reads_wildcard = match recipient {
            Recipient::Native => return false,
            Recipient::Router => return true,
            Recipient::Handler | Recipient::AxumMiddleware => self
                .segments
                .last()
                .is_some_and(|last| last.starts_with("{*")),
            // Object keys may contain `..`, and a layer such as a timeout must not reject them.
            Recipient::Middleware | Recipient::Unknown => false,
        };
        reads_wildcard || self.has_ambiguous_parameters(ctx) || has_inner_match(req.extensions())
    }

    /// Adds this route's matched path and parameters, once.
    fn insert_route_match(&self, ctx: &Exchange, req: &mut Request) {
        let address = std::ptr::from_ref(self).addr();
        let owner = req.extensions().get::<MatchOwner>();
        if matches!(owner, Some(MatchOwner::Route(known, _)) if *known == address) {
            return;
        }
        let Some(mut match_extensions) = self.match_extensions(ctx.unchecked_params()) else {
            return;
        };
        let outer = OuterMatch::from_request(req);
        if ctx.unchecked_params().is_empty() {
            // Preserve the parameters from an enclosing axum application.
            std::mem::swap(req.extensions_mut(), &mut match_extensions);
        }
        req.extensions_mut().extend(match_extensions);
        req.extensions_mut()
            .insert(MatchOwner::Route(address, outer));
    }
}

/// Removes this route's match from the request, so that an inner router can record its own.
fn remove_route_match(req: &mut Request) {
    let uri = RouterUri(req.uri().clone());
    let extensions = req.extensions_mut();
    if let Some(MatchOwner::Route(_, outer)) = extensions.insert(MatchOwner::InnerRouter) {
        outer.restore(extensions);
    }
    if extensions.get::<NestedPath>().is_none() {
        extensions.insert(uri);
    }
}

fn has_inner_match(extensions: &Extensions) -> bool {
    matches!(
        extensions.get::<MatchOwner>(),
        Some(MatchOwner::InnerRouter)
    ) && (extensions.get::<MatchedPath>().is_some() || extensions.get::<NestedPath>().is_some())
}

impl Extractors for RouteExtractors {
    /// Warns if a response looks like `Path` rejecting duplicate parameters: plain text with status
    /// 400 for a struct, or 500 otherwise.
    fn diagnose(&self, ctx: &Exchange, response: &Response) {
        let status = response.status();
        if !matches!(
            status,
            StatusCode::BAD_REQUEST | StatusCode::INTERNAL_SERVER_ERROR
        ) {
            return;
        }
        let content_type = response.headers().get(CONTENT_TYPE);
        let is_text = content_type.is_some_and(|value| value.as_bytes().starts_with(b"text/plain"));
        let got_parameters = !self.is_mount() && !ctx.unchecked_params().is_empty();
        if is_text && got_parameters && !self.has_warned.swap(true, Relaxed) {
            tracing::warn!(
                target: LOG_TARGET,
                route = ctx.route().map(|route| &*route.name),
                status = status.as_u16(),
                "if this route's service is a boxed or wrapped axum `Router`, `Path` failed because it got each \
                 parameter twice: pass `Router::new().fallback_service(service)` to `route`"
            );
        }
    }

    /// Sets up the request's extensions for the kind of service that receives it next.
    fn prepare(&self, ctx: &Exchange, req: &mut Request, recipient: Recipient) {
        add_connect_info(ctx, req);
        if self.may_decide_on_path(ctx, req, recipient) {
            ctx.set_path_checked();
        }
        match recipient {
            Recipient::Native => {}
            Recipient::Router => remove_route_match(req),
            Recipient::Middleware | Recipient::AxumMiddleware | Recipient::Unknown
                if has_inner_match(req.extensions()) => {}
            Recipient::Unknown if self.is_mount() => remove_route_match(req),
            Recipient::Handler
            | Recipient::Middleware
            | Recipient::AxumMiddleware
            | Recipient::Unknown => self.insert_route_match(ctx, req),
        }
    }
}
