//! `fetch_upstream`: selects the target of a call's attempts.
//!
//! A *call* is one pass through the middleware stack, and may make several upstream attempts. The
//! selection is stored in the call, either as a fixed target or as hooks that run before each
//! attempt, so it persists across retries.
//!
//! ```
//! use dgate_core::{Exchange, Flow, Target, hook::FetchUpstreamLayer};
//! use http::request::Parts;
//! async fn by_region(_: Exchange, head: Parts) -> Flow<Option<Target>> {
//!     let eu = head.headers.get("x-region").is_some_and(|r| r == "eu");
//!     Ok(if eu { Some("http://10.1.0.1:8080".parse()?) } else { None })
//! }
//! let layer = FetchUpstreamLayer::from_fn(by_region);
//! ```

use super::single::hook_layer;
use super::{Flow, HookSet, Hooks};
use crate::body::{BoxError, BoxFuture, Request, Response};
use crate::exchange::Exchange;
use crate::exchange::selection::AttemptHeaders;
use crate::pipeline::Pipeline;
use crate::pipeline::step::{Call, Step};
use crate::target::Target;
use http::HeaderMap;
use http::request::Parts;
use std::mem::replace;
use std::sync::Arc;

hook_layer! {
    /// Runs a `fetch_upstream` hook at its position in a stack. The selected target applies to all
    /// attempts inside the layer. To select again for each attempt, put the layer inside a
    /// [`RetryLayer`](crate::layer::RetryLayer).
    ///
    /// To select among an upstream's own endpoints, use
    /// [`balance_with`](crate::upstream::UpstreamBuilder::balance_with) instead.
    FetchUpstreamLayer,
    /// The service created by [`FetchUpstreamLayer`].
    FetchUpstream,
    run_hook
}

impl FetchUpstreamLayer {
    /// Creates the layer from an async function that takes the exchange and the request head.
    pub fn from_fn<F, Fut>(hook: F) -> Self
    where
        F: Fn(Exchange, Parts) -> Fut + Send + Sync + 'static, // For captured values, use `from_fn_with_state`.
        Fut: Future<Output = Flow<Option<Target>>> + Send + 'static,
    {
        Self::new(super::from_fn::FetchUpstreamFn(hook))
    }

    /// Like [`Self::from_fn`], but passes a clone of `state` as the first argument. Use it instead
    /// of capturing state in the closure, because the future cannot borrow from the closure.
    pub fn from_fn_with_state<S, F, Fut>(state: S, hook: F) -> Self
    where
        S: Clone + Send + Sync + 'static,
        F: Fn(S, Exchange, Parts) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = Flow<Option<Target>>> + Send + 'static,
    {
        Self::from_fn(move |ctx, head| hook(state.clone(), ctx, head))
    }

    /// Creates a layer that calls the hooks that outer modules registered in the exchange.
    pub(crate) fn recorded() -> Self {
        Self::new(NoHooks)
    }
}

/// A call's `fetch_upstream` hooks, in invocation order.
#[derive(Clone, Default)]
struct DeferredHooks {
    hooks: Vec<Arc<dyn Hooks>>,
    /// The index at which the next hook is inserted.
    position: usize,
}

/// Registers a hook to run before each upstream attempt.
pub(super) fn record(ctx: &Exchange, hooks: &Arc<dyn Hooks>) {
    ctx.mark_deferred_hook();
    ctx.report_upstream_selector();
    let mut locals = ctx.locals();
    let deferred = locals.get_or_insert_default::<DeferredHooks>();
    // Avoid duplicates, because an application's `Answer` may send a request through the same layer
    // twice.
    if !deferred
        .hooks
        .iter()
        .any(|existing| Arc::ptr_eq(existing, hooks))
    {
        deferred.hooks.insert(deferred.position, hooks.clone());
        deferred.position += 1;
    }
}

/// Prepares a call for a service that a handler has chosen. That service's hooks take precedence
/// over the route's. A fixed target and the hooks of other services no longer apply.
///
/// `is_nested` indicates that the handler is itself a plugin of a chosen service.
pub fn enter_chosen_service(
    ctx: &Exchange,
    is_nested: bool,
    is_plugin_of_own_service: impl Fn(&str) -> bool,
) {
    crate::pipeline::nested_calls::enter_service(ctx);
    ctx.take_target();
    if let Some(deferred) = ctx.locals().get_mut::<DeferredHooks>() {
        if is_nested {
            deferred.hooks.drain(..deferred.position);
        }
        deferred
            .hooks
            .retain(|hooks| !is_plugin_of_own_service(hooks.name()));
        deferred.position = 0;
    }
}

impl Exchange {
    /// Returns whether a hook or a layer selects the upstream for this call. Check it before a
    /// cache lookup, and again before storing the response, because it covers inner layers only
    /// after they have run.
    pub fn has_fetch_upstream(&self) -> bool {
        self.has_reported_selector() || self.has_target() || self.has_attempt_hooks()
    }

    /// Whether `fetch_upstream` hooks run before each of this call's attempts.
    pub(crate) fn has_attempt_hooks(&self) -> bool {
        let locals = self.locals();
        locals
            .get::<DeferredHooks>()
            .is_some_and(|deferred| !deferred.hooks.is_empty())
    }

    /// Leaves the choice of an endpoint to the load balancer.
    pub(crate) fn clear_upstream_selection(&self) {
        self.take_target();
        self.locals().remove::<DeferredHooks>();
    }
}

struct NoHooks;

impl Hooks for NoHooks {
    fn points(&self) -> HookSet {
        HookSet::NONE
    }
}

fn run_hook(
    hooks: Arc<dyn Hooks>,
    inner: Pipeline,
    mut req: Request,
) -> BoxFuture<Result<Response, BoxError>> {
    let ctx = Exchange::ensure(&mut req);
    // Notify outer caches even if the hook selects nothing this time. It may select a target for
    // another request, and a cache hit would bypass it.
    if let Some(outer) = ctx.parent() {
        outer.report_upstream_selector();
    }
    let mut call = Call::new(ctx, req);
    Box::pin(async move {
        if let Some(result) = choose_target(&[hooks], &mut call, &mut None).await {
            return result;
        }
        if let Some(target) = call.target {
            call.ctx.set_target(Some(*target));
        }
        let req = Request::from_parts(call.head, call.body.take());
        inner.answer(req).await
    })
}

/// A load balancer that exposes its endpoints to `fetch_upstream` hooks. `X` is its state.
pub(crate) trait OfferEndpoints<X> {
    fn offer_endpoints(&self, ctx: &Exchange, state: &X);
    fn withdraw_endpoints(&self, ctx: &Exchange);
}

/// Applies the call's selection to an attempt.
impl<X: Send, S: Step<X> + OfferEndpoints<X>> Step<X> for FetchUpstream<S> {
    async fn run(&self, call: &mut Call, state: &mut X) -> Result<Response, BoxError> {
        let mut original_headers = None;
        if call.ctx.has_target() {
            call.target = call.ctx.target().map(Box::new);
        } else if call.ctx.has_deferred_hook()
            && let Some(deferred) = call.ctx.call_var::<DeferredHooks>()
        {
            self.0.inner.offer_endpoints(&call.ctx, state);
            let interrupted = choose_target(&deferred.hooks, call, &mut original_headers).await;
            self.0.inner.withdraw_endpoints(&call.ctx);
            if let Some(result) = interrupted {
                restore_headers(call, original_headers);
                return result;
            }
        }
        let result = self.0.inner.run(call, state).await;
        restore_headers(call, original_headers);
        result
    }
}

/// Restores the original headers, because a hook's headers apply to only one attempt.
fn restore_headers(call: &mut Call, original_headers: Option<Box<HeaderMap>>) {
    if let Some(original_headers) = original_headers {
        call.head.headers = *original_headers;
    }
}

/// Sets the first target that a hook returns. If a hook responds or fails, returns that as the
/// attempt's result. If a hook replaces the headers, the originals are saved in `original_headers`.
async fn choose_target(
    hooks: &[Arc<dyn Hooks>],
    call: &mut Call,
    original_headers: &mut Option<Box<HeaderMap>>,
) -> Option<Result<Response, BoxError>> {
    for hooks in hooks {
        let selection = hooks.fetch_upstream(&call.ctx, &call.head).await;
        if let Some(headers) = AttemptHeaders::take(&call.ctx) {
            let replaced = replace(&mut call.head.headers, headers);
            original_headers.get_or_insert_with(|| Box::new(replaced));
        }
        match selection {
            Ok(None) => {}
            Ok(Some(target)) => {
                call.target = Some(Box::new(target));
                break;
            }
            Err(interrupt) => return Some(interrupt.into_result(&**hooks, "fetch_upstream")),
        }
    }
    None
}
