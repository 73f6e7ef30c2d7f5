//! Detects when a tower layer has discarded a request's deferred handlers, and fails the request,
//! because a skipped handler may have been responsible for authentication.
//!
//! A *deferred* handler is registered by an outer layer but runs just before the innermost service.
//! Until then it is stored in the request's extensions, so a layer that rebuilds the request
//! without them loses it. There are two checks:
//!
//! - A layer added to a pipeline is placed between a `CheckpointTrigger` and a [`Checkpoint`],
//!   which verifies that the exchange passed through the layer.
//! - A prebuilt service cannot be instrumented inside, so [`Tracked`] puts a token into the
//!   extensions. If the token is dropped before the handlers have run, they were lost.

use crate::body::{BoxError, BoxFuture, Request, Response};
use crate::error::{Error, ErrorKind};
use crate::exchange::Exchange;
use crate::pipeline::next::{awaits_authentication, handler_run_count};
use crate::pipeline::{Answer, Pipeline};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Weak};

type ResponseFuture = BoxFuture<Result<Response, BoxError>>;

#[cold]
pub(crate) fn reject() -> ResponseFuture {
    let cause = "a layer dropped the request's extensions, which hold a deferred request handler: keep the extensions, \
                 or replace `ModuleLayer` with `HookLayer` and `plugin::layer` with `plugin::new`";
    let error = Error::new(ErrorKind::Internal).with_cause(cause);
    Box::pin(std::future::ready(Err(error.into())))
}

/// Wraps a layer's service, and arms the layer's [`Checkpoint`] on the first request with a
/// deferred handler.
pub(crate) struct CheckpointTrigger<A> {
    pub(crate) layer: A,
    pub(crate) is_armed: Arc<AtomicBool>,
}

impl<A: Answer> Answer for CheckpointTrigger<A> {
    fn answer(&self, mut req: Request) -> ResponseFuture {
        if self.is_armed.load(Relaxed) {
            // The armed checkpoint recognizes an intact exchange by this flag. Set it on every
            // request, because requests without a deferred handler may share this stack and would
            // otherwise be rejected.
            Exchange::ensure(&mut req).mark_deferred_hook();
        } else if Exchange::of(&req).is_some_and(awaits_authentication) {
            self.is_armed.store(true, Relaxed);
        }
        self.layer.answer(req)
    }
}

/// The inner service of a layer. Once armed, it rejects requests whose exchange is missing or new.
pub(crate) struct Checkpoint {
    pub(crate) inner: Pipeline,
    pub(crate) is_armed: Arc<AtomicBool>,
}

/// Returns whether the exchange came from outside the layer. An exchange created to replace a lost
/// one has neither a deferred hook nor a route.
fn is_original(ctx: &Exchange) -> bool {
    ctx.has_deferred_hook() || ctx.route().is_some()
}

impl Answer for Checkpoint {
    fn answer(&self, req: Request) -> ResponseFuture {
        if self.is_armed.load(Relaxed) && !Exchange::of(&req).is_some_and(is_original) {
            return reject();
        }
        self.inner.answer(req)
    }

    fn answer_in(&self, ctx: Exchange, req: Request) -> ResponseFuture {
        if self.is_armed.load(Relaxed) && !is_original(&ctx) {
            return reject();
        }
        self.inner.answer_in(ctx, req)
    }
}

tokio::task_local! {
    static TRACKED: TrackedRequest;
}

#[derive(Clone)]
struct TrackedRequest {
    ctx: Exchange,
    handler_runs_before: Option<u32>,
    token: Weak<Token>,
}

/// Lives as long as the extensions of a tracked request.
struct Token;

/// Wraps a prebuilt service and tracks its requests for `has_lost_handler`.
pub(super) struct Tracked<A>(pub(super) A);

impl<A: Answer> Answer for Tracked<A> {
    fn answer(&self, mut req: Request) -> ResponseFuture {
        let waiting = Exchange::of(&req).filter(|ctx| awaits_authentication(ctx));
        let Some(ctx) = waiting.cloned() else {
            return self.0.answer(req);
        };
        let token = req.extensions_mut().get_or_insert_with(|| Arc::new(Token));
        let tracked = TrackedRequest {
            handler_runs_before: handler_run_count(&ctx),
            token: Arc::downgrade(token),
            ctx,
        };
        Box::pin(TRACKED.scope(tracked, self.0.answer(req)))
    }
}

/// Returns whether the tracked request was dropped before its handlers ran. While the tracked
/// request still exists, any other request that reaches the end of the stack is a layer's
/// subrequest, which is not expected to run the handlers.
pub(crate) fn has_lost_handler() -> bool {
    let is_lost = TRACKED.try_with(|tracked| {
        tracked.token.strong_count() == 0
            && handler_run_count(&tracked.ctx) == tracked.handler_runs_before
    });
    is_lost.unwrap_or(false)
}
