//! Assembles the stack of a route from layers. `upstream/stack.rs` in `dgate-core` does the same for a service.

use dgate_core::hook::Handlers;
use dgate_core::layer::grpc_timeout::GrpcTimeoutLayer;
use dgate_core::layer::rewrite::to_other_slash;
use dgate_core::layer::{BodyLimitLayer, UpstreamPathLayer};
use dgate_core::pipeline::Answer;
use dgate_core::placeholder::Reads;
use dgate_core::plugin::{Declarations, Plugged};
use dgate_core::{BoxError, BoxFuture, Error, Exchange, Hooks, ModuleLayer, Pipeline};
use dgate_core::{Request, Response, Upstream};
use parking_lot::Mutex;
use std::sync::Arc;
use tower_layer::Layer;

/// The parts of a route's stack, from which a rollout assembles a forked one.
pub(super) struct Parts {
    pub(super) plugins: Vec<Plugged>,
    /// The number of plugins up to the last one that authenticates consumers.
    pub(super) authenticating: usize,
    /// Everything inside the plugins.
    pub(super) end: Pipeline,
}

impl Default for Parts {
    fn default() -> Self {
        Self {
            plugins: Vec::new(),
            authenticating: 0,
            end: Pipeline::of(Handlers),
        }
    }
}

/// What is around all plugins of a route.
#[derive(Clone, Default)]
pub(super) struct Outer {
    /// The plugins with outer layers, outermost first.
    plugins: Vec<Arc<Declarations>>,
    /// The plugins that serve paths of their own.
    serving: Vec<Arc<Declarations>>,
    /// What the placeholders of the route read.
    pub(super) reads: Reads,
}

impl Outer {
    /// Adds what a plugin has declared, inside the others.
    pub(super) fn add(&mut self, declared: &Arc<Declarations>) {
        self.reads = self.reads.max(declared.reads);
        self.plugins
            .extend((!declared.outer.is_empty()).then(|| declared.clone()));
        self.serving
            .extend((!declared.paths.is_empty()).then(|| declared.clone()));
    }

    /// The paths that its plugins serve, with their handlers.
    pub(super) fn paths(&self) -> impl Iterator<Item = &(String, Pipeline)> {
        self.serving.iter().flat_map(|plugin| &plugin.paths)
    }

    /// Without the layers that `other` has too.
    pub(super) fn without(&self, other: &Self) -> Self {
        let mut own = self.clone();
        own.plugins
            .retain(|plugin| !other.plugins.iter().any(|known| Arc::ptr_eq(known, plugin)));
        own
    }

    /// Whether it has no layers of plugins.
    pub(super) fn is_empty(&self) -> bool {
        self.plugins.is_empty()
    }

    pub(super) fn is_same(&self, other: &Self) -> bool {
        let [own, others] = [self, other].map(|outer| outer.plugins.iter().map(Arc::as_ptr));
        self.reads == other.reads && own.eq(others)
    }

    /// Completes a stack. Each line wraps those above it.
    pub(super) fn around(&self, inner: Pipeline) -> Pipeline {
        // Error pages and their headers cover the errors of all plugins, in whatever order those are listed.
        let layers = self.plugins.iter().flat_map(|plugin| &plugin.outer);
        let stack = layers.rev().fold(inner, |inner, layer| layer.layer(inner));
        // Placeholders have the values that the client has sent.
        self.reads.around(stack)
    }
}

/// Assembles the stack inside the plugins.
pub(super) fn end(
    modules: &[Arc<dyn Hooks>],
    path: Option<&UpstreamPathLayer>,
    upstream: Option<Upstream>,
) -> Pipeline {
    // Request handlers run in front of the service, so that all request modifiers have run by then.
    let end = upstream.map_or_else(|| Pipeline::of(Handlers), Upstream::pipeline);
    // Request modifiers see the client's path. Handlers answer in place of the upstream, so they get its path.
    let end = path.into_iter().fold(end, |inner, path| path.layer(inner));
    // Modules run as listed: request modifiers from the first to the last, and response modifiers the other way.
    let around = |inner, module: &Arc<dyn Hooks>| ModuleLayer::shared(module.clone()).layer(inner);
    modules.iter().rev().fold(end, around)
}

/// Assembles the stack of a route. The first `deciding` plugins are those that decide alone. Each line wraps those above it.
pub(super) fn route(
    plugins: &[Plugged],
    deciding: usize,
    limit: BodyLimitLayer,
    end: Pipeline,
) -> Pipeline {
    let (first, others) = plugins.split_at(deciding.min(plugins.len()));
    // Plugins are outside the modules, so that a limit rejects requests before JavaScript runs, and modules know the consumer.
    let stack = around(others, end);
    // No other plugin or module sees a request that is too large.
    let stack = limit.layer(stack);
    // `grpc-timeout` includes the time in plugins and modules.
    let stack = Pipeline::of(GrpcTimeoutLayer.layer(stack));
    // `cors` answers preflights before any authentication, and lets web pages read all errors.
    match first {
        [] => stack,
        // They see a request whose declared length is too large, but cannot read beyond the limit either.
        _ => Pipeline::of(limit.while_read().layer(around(first, stack))),
    }
}

/// Puts plugins around a stack, outermost first.
fn around(plugins: &[Plugged], inner: Pipeline) -> Pipeline {
    plugins
        .iter()
        .rev()
        .fold(inner, |inner, plugin| plugin.layer(inner))
}

/// The stack for the paths that `trailing_slash` redirects. It passes `cors`, so that web pages can follow.
pub(super) fn redirect(first: &[Plugged], outer: &Outer) -> Pipeline {
    struct Redirecting;
    impl Answer for Redirecting {
        fn answer(&self, mut req: Request) -> BoxFuture<Result<Response, BoxError>> {
            let response = to_other_slash(
                &Exchange::ensure(&mut req),
                req.uri().path(),
                req.uri().query(),
            );
            Box::pin(std::future::ready(Ok(response)))
        }
    }
    outer.around(around(first, Pipeline::of(Redirecting)))
}

/// Passes an error from before the route's stack through the plugins that decide alone, so that web pages can read it
/// (CORS), and through the outer layers.
pub(super) fn refuse(first: &[Plugged], outer: &Outer, error: Error) -> Result<Pipeline, Error> {
    struct Refusing(Mutex<Option<Error>>);
    impl Answer for Refusing {
        fn answer(&self, _: Request) -> BoxFuture<Result<Response, BoxError>> {
            let error = self.0.lock().take();
            // For a layer that calls the inner service twice.
            let error = error.unwrap_or_else(|| dgate_core::ErrorKind::BadRequest.into());
            Box::pin(std::future::ready(Err(error.into())))
        }
    }
    if first.is_empty() && outer.is_empty() {
        return Err(error);
    }
    let end = Pipeline::of(Refusing(Mutex::new(Some(error))));
    Ok(outer.around(around(first, end)))
}
