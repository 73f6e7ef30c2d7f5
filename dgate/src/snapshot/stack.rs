//! Assembles the stack of a route, outermost layer first:
//!
//! ```text
//! error_handler      of each module, inside its layer: the innermost one runs first
//! body limit         applied by the gateway before the stack, so that no layer sees a body that is too large
//! plugins            one that decides alone (`cors`) first; then global, namespace, service, route, each as listed
//! modules            as listed: request_modifier 1 → n … response_modifier n → 1
//! request_handler    of the first plugin or module that has one: responds, nothing below runs; otherwise
//! service breaker and fallback ─ max_inflight ─ request timeout ─ retry ─ fetch_upstream ─ balance ─
//! endpoint breaker ─ attempt timeout ─ client      (one future: `Upstream`)
//! ```

use dgate_core::hook::Handlers;
use dgate_core::pipeline::Answer;
use dgate_core::plugin::Plugged;
use dgate_core::{BoxError, BoxFuture, Error, Hooks, ModuleLayer, Pipeline};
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

/// Assembles the stack inside the plugins. Without modules, it is only the upstream, in one box.
pub(super) fn end(modules: &[Arc<dyn Hooks>], upstream: Option<Upstream>) -> Pipeline {
    let end = match upstream {
        Some(upstream) => upstream.pipeline(),
        None => Pipeline::of(Handlers),
    };
    // Modules are inside the plugins, so that a limit rejects requests before JavaScript runs, and modules know the
    // consumer.
    modules.iter().rev().fold(end, |inner, module| {
        ModuleLayer::shared(module.clone()).layer(inner)
    })
}

/// Puts plugins around the end of a stack.
pub(super) fn around(plugins: &[Plugged], end: Pipeline) -> Pipeline {
    let around = |inner, plugin: &Plugged| plugin.layer(inner);
    plugins.iter().rev().fold(end, around)
}

/// Passes an error from before the route's stack through the plugins that decide alone, so that web pages can read it
/// (CORS).
pub(super) fn refuse(first: &[Plugged], error: Error) -> Result<Pipeline, Error> {
    struct Refusing(Mutex<Option<Error>>);
    impl Answer for Refusing {
        fn answer(&self, _: Request) -> BoxFuture<Result<Response, BoxError>> {
            let error = self.0.lock().take();
            // For a layer that calls the inner service twice.
            let error = error.unwrap_or_else(|| dgate_core::ErrorKind::BadRequest.into());
            Box::pin(std::future::ready(Err(error.into())))
        }
    }
    if first.is_empty() {
        return Err(error);
    }
    let end = Pipeline::of(Refusing(Mutex::new(Some(error))));
    Ok(around(first, end))
}
