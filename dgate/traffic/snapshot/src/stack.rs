//! Assembles a route's stack of tower layers. `upstream/stack.rs` in `dgate-core` does the same for
//! a service. A request passes through the layers in this order:
//!
//! 1. `OuterLayers`, such as error pages, which plugins add around the whole stack.
//! 2. *Exclusive* plugins such as `cors`, of which only the most specific instance runs.
//! 3. The gRPC timeout and the body limit.
//! 4. All other plugins, and then the JavaScript modules.
//! 5. The `upstream_path` rewrite.
//! 6. The request handlers, which plugins and modules defer to this point, and then the upstream.
//!    An entry that responds earlier runs the handlers that may reject the request itself
//!    (`order/execution.rs`).

use super::order::PluginLayer;
use dgate_core::hook::Handlers;
use dgate_core::internal::hook::{EarlyResponse, with_whole_responses};
use dgate_core::internal::pipeline::nest_layers;
use dgate_core::internal::placeholder::RequestParts;
use dgate_core::internal::plugin::Declarations;
use dgate_core::layer::grpc_timeout::GrpcTimeoutLayer;
use dgate_core::layer::rewrite::trailing_slash_redirect;
use dgate_core::layer::{BodyLimitLayer, PingLayer, UpstreamPathLayer};
use dgate_core::pipeline::Answer;
use dgate_core::plugin::{Behavior, PluginInstance, RouteLookup};
use dgate_core::reply::ResponseCause;
use dgate_core::{BoxError, BoxFuture, Error, Exchange, Hooks, ModuleLayer, Pipeline};
use dgate_core::{Flow, HookLayer, HookSet, Next, Request, Response, Upstream};
use parking_lot::Mutex;
use std::sync::Arc;
use tower_layer::Layer;

/// The layers that wrap all of a route's plugins.
#[derive(Clone, Default)]
pub(super) struct OuterLayers {
    /// The plugins with outer layers, outermost first.
    plugins: Vec<Arc<Declarations>>,
    /// The plugins that serve paths of their own.
    with_endpoints: Vec<Arc<Declarations>>,
    /// The parts of the original request that placeholders read.
    pub(super) reads: RequestParts,
    pub(super) ping: Option<PingLayer>,
    /// Whether the router gives each request a [`RouteLookup`].
    pub(super) looks_up_routes: bool,
}

impl OuterLayers {
    /// Adds a plugin's outer layers and endpoints, inside the existing layers.
    pub(super) fn add(&mut self, declared: &Arc<Declarations>) {
        self.reads = self.reads.max(declared.reads);
        let mut behaviors = declared.role.behaviors.iter();
        self.looks_up_routes |= behaviors.any(|(_, behavior)| *behavior == Behavior::LooksUpRoutes);
        if !declared.outer.is_empty() {
            self.plugins.push(declared.clone());
        }
        if !declared.paths.is_empty() {
            self.with_endpoints.push(declared.clone());
        }
    }

    /// Records the request parts that the placeholders in `upstream_path` read.
    pub(super) fn add_upstream_path(&mut self, path: Option<&UpstreamPathLayer>) {
        if let Some(path) = path {
            self.reads = self.reads.max(path.path_template().needed_request_parts());
        }
    }

    /// Returns the paths that the plugins serve themselves, each with its handler.
    pub(super) fn paths(&self) -> impl Iterator<Item = &(String, Pipeline)> {
        self.with_endpoints.iter().flat_map(|plugin| &plugin.paths)
    }

    /// Returns whether the same plugin instances serve paths in both.
    pub(super) fn has_same_paths(&self, other: &Self) -> bool {
        let others = other.with_endpoints.iter().map(Arc::as_ptr);
        self.with_endpoints.iter().map(Arc::as_ptr).eq(others)
    }

    /// Returns a copy without the plugin layers that `other` also contains.
    pub(super) fn without(&self, other: &Self) -> Self {
        let mut own = self.clone();
        own.plugins
            .retain(|plugin| !other.plugins.iter().any(|known| Arc::ptr_eq(known, plugin)));
        own
    }

    /// Returns whether no plugin adds an outer layer.
    pub(super) fn is_empty(&self) -> bool {
        self.plugins.is_empty()
    }

    pub(super) fn is_same(&self, other: &Self) -> bool {
        let own = self.plugins.iter().map(Arc::as_ptr);
        let others = other.plugins.iter().map(Arc::as_ptr);
        self.reads == other.reads && own.eq(others)
    }

    /// Wraps `inner` in these layers, from the innermost to the outermost.
    pub(super) fn around(&self, inner: Pipeline) -> Pipeline {
        // Error pages and their headers cover the errors of all plugins, in whatever order those
        // are listed.
        let layers = self.plugins.iter().flat_map(|plugin| &plugin.outer);
        let mut stack = nest_layers(layers, inner, |layer, inner| layer.layer(inner));
        // Plugins and modules never see pings, and streams that they create or delay are still kept
        // alive.
        if let Some(ping) = &self.ping {
            stack = ping.layer(stack);
        }
        if self.looks_up_routes {
            stack = Pipeline::of(ReleaseRouteLookup(stack));
        }
        // Placeholders use the values that the client originally sent.
        self.reads.around(stack)
    }
}

/// Drops the request's [`RouteLookup`] when the response starts, so that a long-lived stream does
/// not keep all routes of an old revision in memory.
struct ReleaseRouteLookup(Pipeline);

impl Answer for ReleaseRouteLookup {
    fn answer(&self, mut req: Request) -> BoxFuture<Result<Response, BoxError>> {
        self.answer_in(Exchange::ensure(&mut req), req)
    }

    fn answer_in(&self, ctx: Exchange, req: Request) -> BoxFuture<Result<Response, BoxError>> {
        let response = self.0.answer_in(ctx.clone(), req);
        Box::pin(async move {
            let result = response.await;
            ctx.vars().remove::<RouteLookup>();
            result
        })
    }
}

/// Assembles the part of the stack that follows the plugins: modules, the path rewrite and the
/// upstream. `early_response` returns the wrapper for a module by its name.
pub(super) fn inside_plugins(
    modules: &[Arc<dyn Hooks>],
    early_response: &dyn Fn(&str) -> Option<EarlyResponse>,
    has_plugin_handler: bool,
    path: Option<&UpstreamPathLayer>,
    upstream: Option<Upstream>,
) -> Pipeline {
    // Request handlers run in front of the service, so that all request modifiers have run by then.
    let mut stack = upstream.map_or_else(|| Pipeline::of(Handlers), Upstream::pipeline);
    // Request modifiers see the client's path. Handlers replace the upstream, so they see the
    // rewritten path.
    if let Some(path) = path {
        stack = path.layer(stack);
    }
    // Modules run as listed: request modifiers from the first to the last, and response modifiers
    // the other way.
    stack = nest_layers(modules.iter(), stack, |module, inner| {
        let entry = |inner| ModuleLayer::shared(module.clone()).layer(inner);
        match early_response(module.name()) {
            Some(early) => early.around(entry, inner),
            None => entry(inner),
        }
    });
    // A module cannot safely modify a partial (206) response. If one does, the modules receive the
    // complete response instead, and plugins see only that result.
    with_whole_responses(modules, has_plugin_handler, stack)
}

/// Assembles a route without its plugins and its body limit, for the sandbox of the Admin API.
pub fn without_plugins(
    modules: &[Arc<dyn Hooks>],
    path: Option<&UpstreamPathLayer>,
    upstream: Option<Upstream>,
) -> Pipeline {
    let mut outer = OuterLayers::default();
    outer.add_upstream_path(path);
    // A wrapper does nothing unless a check precedes the module, so every module can have one.
    let early_response = |_: &str| {
        Some(EarlyResponse::Possible {
            precedes_authentication: false,
        })
    };
    outer.around(inside_plugins(
        modules,
        &early_response,
        false,
        path,
        upstream,
    ))
}

/// Assembles a route's stack. The first `exclusive_count` plugins are exclusive plugins such as
/// `cors`. Each line wraps the layers above it.
pub(super) fn route(
    plugins: &[PluginLayer<'_>],
    exclusive_count: usize,
    limit: BodyLimitLayer,
    inner: Pipeline,
) -> Pipeline {
    let (exclusive, others) = plugins.split_at(exclusive_count.min(plugins.len()));
    // Plugins are outside the modules, so that a limit rejects requests before JavaScript runs, and
    // modules know the consumer.
    let stack = around(others, inner);
    // No other plugin or module sees a request that is too large.
    let stack = limit.layer(stack);
    // `grpc-timeout` includes the time in plugins and modules.
    let stack = Pipeline::of(GrpcTimeoutLayer.layer(stack));
    // `cors` responds to preflights before any authentication, and lets web pages read all errors.
    match exclusive {
        [] => stack,
        // Exclusive plugins see requests whose declared length is too large, but cannot read beyond
        // the limit.
        _ => Pipeline::of(limit.without_length_check().layer(around(exclusive, stack))),
    }
}

/// Runs request handlers that may authenticate before the stack of a route defined in code.
/// Handlers are normally deferred to the end of the stack, where the application's middleware could
/// respond first and bypass them. A cache still runs at the end.
pub(super) fn after_authenticating_handlers(stack: Pipeline) -> Pipeline {
    /// A no-op handler. Its `HookLayer` runs the deferred handlers first.
    struct PassThrough;
    impl Hooks for PassThrough {
        fn is_internal(&self) -> bool {
            true
        }

        fn points(&self) -> HookSet {
            HookSet::REQUEST_HANDLER
        }

        fn name(&self) -> &str {
            "route"
        }

        fn request_handler_with_next<'s, 'c, 'f>(
            &'s self,
            _: &'c Exchange,
            req: Request,
            next: Next,
        ) -> futures_util::future::BoxFuture<'f, Flow<Response>>
        where
            's: 'f,
            'c: 'f,
            Self: 'f,
        {
            Box::pin(async move { Ok(next.run(req).await?) })
        }
    }
    Pipeline::builder()
        .layer(HookLayer::new(PassThrough))
        .service(stack)
}

/// Puts plugins around a stack, outermost first.
fn around(plugins: &[impl Layer<Pipeline, Service = Pipeline>], inner: Pipeline) -> Pipeline {
    nest_layers(plugins.iter(), inner, |plugin, inner| plugin.layer(inner))
}

/// Assembles the stack for `trailing_slash` redirects. It includes `cors`, so that cross-origin
/// requests can follow the redirect.
pub(super) fn redirect(exclusive: &[PluginInstance], outer: &OuterLayers) -> Pipeline {
    struct Redirecting;
    impl Answer for Redirecting {
        fn answer(&self, mut req: Request) -> BoxFuture<Result<Response, BoxError>> {
            let ctx = Exchange::ensure(&mut req);
            let route = ctx.route().map_or("", |route| &route.name);
            let mut response = trailing_slash_redirect(&ctx, req.uri().path(), req.uri().query());
            response
                .extensions_mut()
                .insert(trailing_slash_cause(route));
            Box::pin(std::future::ready(Ok(response)))
        }
    }
    outer.around(around(exclusive, Pipeline::of(Redirecting)))
}

/// The cause of a [`redirect`].
pub(super) fn trailing_slash_cause(route: &str) -> ResponseCause {
    ResponseCause::new(
        format!("`trailing_slash` of route `{route}`"),
        "the path differs from the route's path by a trailing slash",
    )
}

/// Passes an error that occurred before the route's stack through the outer layers and exclusive
/// plugins, so that CORS lets web pages read it.
pub(super) fn reject(
    exclusive: &[PluginInstance],
    outer: &OuterLayers,
    error: Error,
) -> Result<Pipeline, Error> {
    struct Rejecting(Mutex<Option<Error>>);
    impl Answer for Rejecting {
        fn answer(&self, _: Request) -> BoxFuture<Result<Response, BoxError>> {
            let error = self.0.lock().take();
            // The error can be taken only once, so a layer that retries gets a generic error.
            let error = error.unwrap_or_else(|| dgate_core::ErrorKind::BadRequest.into());
            Box::pin(std::future::ready(Err(error.into())))
        }
    }
    if exclusive.is_empty() && outer.is_empty() {
        return Err(error);
    }
    let inner = Pipeline::of(Rejecting(Mutex::new(Some(error))));
    Ok(outer.around(around(exclusive, inner)))
}
