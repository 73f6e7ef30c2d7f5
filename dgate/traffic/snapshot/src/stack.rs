//! Assembles a route's stack of tower layers. `upstream/stack.rs` in `dgate-core` does the same for
//! a service. A request passes through the layers in this order:
//!
//! 1. `OuterLayers`, such as error pages, which plugins add around the whole stack.
//! 2. *Exclusive* plugins such as `cors`, of which only the most specific instance runs.
//! 3. The gRPC timeout and the body limit.
//! 4. All other plugins, and then the route's `modules`, as `order/rule.rs` arranges them.
//! 5. The `upstream_path` rewrite.
//! 6. The last handlers, such as `cache`, and then the upstream.

use super::order::{ExclusivePlugin, PluginOrder, RouteModule, RouteShape, Step};
use dgate_core::internal::pipeline::{at_end, nest_layers};
use dgate_core::internal::placeholder::RequestParts;
use dgate_core::internal::plugin::Declarations;
use dgate_core::layer::grpc_timeout::GrpcTimeoutLayer;
use dgate_core::layer::rewrite::trailing_slash_redirect;
use dgate_core::layer::{BodyLimitLayer, PingLayer, UpstreamPathLayer};
use dgate_core::pipeline::Answer;
use dgate_core::plugin::{Behavior, RouteLookup};
use dgate_core::reply::ResponseCause;
use dgate_core::{BoxError, BoxFuture, Error, Exchange, Hooks, Pipeline};
use dgate_core::{Request, Response, Upstream};
use dgate_model::resource::HandlerOrder;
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

/// Assembles the part of the stack that follows all hooks: the path rewrite, the last handlers and
/// the upstream.
pub(super) fn service_call(
    order: &PluginOrder,
    path: Option<&UpstreamPathLayer>,
    upstream: Option<Upstream>,
) -> Pipeline {
    let stack = upstream.map_or_else(|| order.end_without_service(), Upstream::pipeline);
    let stack = around(&order.last_steps(), stack);
    // The last handlers replace the upstream or prepare its request, so they see the rewritten path.
    match path {
        Some(path) => order.with_upstream_path(path, stack),
        None => stack,
    }
}

/// Like [`service_call`], for a route defined in code. Handlers such as `cache` run at the end of
/// the application's stack, because its layers may authenticate. `is_included` selects among those.
pub(super) fn application_call(
    order: &PluginOrder,
    mut stack: Pipeline,
    is_included: impl Fn(&dyn Hooks) -> bool,
) -> Pipeline {
    let steps = order.last_steps().into_iter();
    let (inner, outer): (Vec<_>, Vec<_>) = steps.partition(Step::is_part_of_service_call);
    let inner = inner.iter().filter(|step| is_included(&**step.hooks()));
    let handlers: Vec<_> = inner.filter_map(Step::handler_layer).collect();
    if !handlers.is_empty() {
        stack = at_end(move |service| around(&handlers, service), stack);
    }
    around(&outer, stack)
}

/// Assembles a route without its plugins and its body limit, for the sandbox of the Admin API.
pub fn without_plugins(
    modules: &[Arc<dyn Hooks>],
    handler_order: HandlerOrder,
    path: Option<&UpstreamPathLayer>,
    upstream: Option<Upstream>,
) -> Pipeline {
    let mut outer = OuterLayers::default();
    outer.add_upstream_path(path);
    let describe = |hooks: &Arc<dyn Hooks>| RouteModule {
        hooks: hooks.clone(),
        exported: hooks.points(),
        exported_position: None,
        position: None,
    };
    let modules: Vec<_> = modules.iter().map(describe).collect();
    let route = RouteShape {
        handler_order,
        has_service: upstream.is_some(),
        has_upstream_path: path.is_some(),
        lacks_marks: false,
    };
    let mut order = PluginOrder::default();
    order.plan_stages(&[], &modules, route);
    outer.around(around(&order.steps(), service_call(&order, path, upstream)))
}

/// Assembles a route's stack. The first `exclusive_count` plugins are exclusive plugins such as
/// `cors`. Each line wraps the layers above it.
pub(super) fn route(
    plugins: &[Step<'_>],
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

/// Puts plugins around a stack, outermost first.
fn around(plugins: &[impl Layer<Pipeline, Service = Pipeline>], inner: Pipeline) -> Pipeline {
    nest_layers(plugins.iter(), inner, |plugin, inner| plugin.layer(inner))
}

/// Puts exclusive plugins around a response from the gateway itself, which no handler may replace.
fn with_exclusive(plugins: &[ExclusivePlugin], inner: Pipeline) -> Pipeline {
    nest_layers(plugins.iter(), inner, ExclusivePlugin::without_handler)
}

/// Assembles the stack for `trailing_slash` redirects. It includes `cors`, so that cross-origin
/// requests can follow the redirect.
pub(super) fn redirect(exclusive: &[ExclusivePlugin], outer: &OuterLayers) -> Pipeline {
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
    outer.around(with_exclusive(exclusive, Pipeline::of(Redirecting)))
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
    exclusive: &[ExclusivePlugin],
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
    Ok(outer.around(with_exclusive(exclusive, inner)))
}
