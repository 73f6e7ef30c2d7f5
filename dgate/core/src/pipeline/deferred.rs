//! What a call carries from an outer layer to the *end* of its stack, the position directly before
//! the innermost service. None of it admits or rejects a request, so a layer that drops it cannot
//! cause a bypass.

use super::{Answer, Pipeline};
use crate::body::{BoxError, BoxFuture, Request, Response};
use crate::exchange::{Exchange, ServiceChoice};
use std::sync::Arc;

type ResponseFuture = BoxFuture<Result<Response, BoxError>>;

/// Layers that are applied to each request's inner service.
pub(crate) type Layers = Arc<dyn Fn(Pipeline) -> Pipeline + Send + Sync>;

/// A call variable. Running its parts does not remove them from the call, so a layer that repeats
/// the request cannot skip one.
#[derive(Clone, Default)]
pub(crate) struct Deferred {
    /// The layers that may repeat the request, innermost first. They run before the next request
    /// handler, if there is one.
    repeaters: Vec<Layers>,
    /// The last handlers of the plugins around a route that is defined in code.
    last_handlers: Option<Layers>,
    replacement: Option<Replacement>,
    /// Describes the replacement, if a module has chosen it.
    pub(super) choice: Option<ServiceChoice>,
}

/// The service that takes the place of the innermost one.
#[derive(Clone)]
pub(super) enum Replacement {
    Choice(Pipeline),
    /// Later choices are ignored.
    Final(Pipeline),
}

impl Replacement {
    pub(super) fn into_service(self) -> Pipeline {
        match self {
            Self::Choice(service) | Self::Final(service) => service,
        }
    }
}

impl Deferred {
    #[inline]
    pub(crate) fn of(ctx: &Exchange) -> Option<Arc<Self>> {
        ctx.has_deferred_hook().then(|| ctx.call_var()).flatten()
    }

    fn update(ctx: &Exchange, change: impl FnOnce(&mut Self)) {
        ctx.mark_deferred_hook();
        change(ctx.locals().get_or_insert_default());
    }

    /// Adds a layer that may repeat the request, outside the existing ones.
    pub(crate) fn add_repeater(ctx: &Exchange, repeater: Layers) {
        Self::update(ctx, |deferred| deferred.repeaters.push(repeater));
    }

    pub(super) fn replace_service(&mut self, replacement: Replacement) {
        if !matches!(self.replacement, Some(Replacement::Final(_))) {
            self.replacement = Some(replacement);
        }
    }

    /// Keeps the request's [`ServiceChoice`], because a later hook may build a new request.
    pub(super) fn save_choice(&mut self, req: &Request) {
        if let Some(choice) = req.extensions().get::<ServiceChoice>() {
            self.choice = Some(choice.clone());
        }
    }

    /// Tells a handler such as `cache` which service the request will reach.
    pub(crate) fn restore_choice(&self, req: &mut Request) {
        if let Some(choice) = &self.choice {
            req.extensions_mut().get_or_insert_with(|| choice.clone());
        }
    }

    pub(crate) fn has_repeaters(&self) -> bool {
        !self.repeaters.is_empty()
    }

    /// Sends the request through the repeaters to `stack`, in a call that keeps the other parts.
    pub(crate) fn run_repeaters(
        mut self,
        ctx: &Exchange,
        mut stack: Pipeline,
        mut req: Request,
    ) -> ResponseFuture {
        for repeater in self.repeaters.drain(..) {
            stack = repeater(stack);
        }
        let call = ctx.new_call(&mut req);
        if self.last_handlers.is_none() && self.replacement.is_none() {
            call.locals().remove::<Self>();
        } else {
            call.set_call_var(self);
        }
        stack.answer_in(call, req)
    }

    /// Runs all parts at the end of a stack, whose innermost service is `service`.
    fn run(mut self, ctx: &Exchange, service: &Pipeline, mut req: Request) -> ResponseFuture {
        self.restore_choice(&mut req);
        // The handlers may choose a service too, so the stack ends again after them.
        let stack = match self.last_handlers.take() {
            Some(handlers) => handlers(service.clone().into_end()),
            None => {
                let replacement = self.replacement.take();
                replacement.map_or_else(|| service.clone(), Replacement::into_service)
            }
        };
        self.run_repeaters(ctx, stack, req)
    }
}

/// Calls the innermost service of a stack, through whatever the call has deferred.
#[inline]
pub(crate) fn call_end(ctx: Exchange, service: &Pipeline, req: Request) -> ResponseFuture {
    ctx.set_reached_handler();
    match Deferred::of(&ctx) {
        Some(deferred) => Arc::unwrap_or_clone(deferred).run(&ctx, service, req),
        None => service.answer_in(ctx, req),
    }
}

/// The innermost service of a stack.
pub(super) struct StackEnd(pub(super) Pipeline);

impl Answer for StackEnd {
    fn answer(&self, req: Request) -> ResponseFuture {
        match Exchange::of(&req).filter(|ctx| Deferred::of(ctx).is_some()) {
            Some(ctx) => call_end(ctx.clone(), &self.0, req),
            None => self.0.answer(req),
        }
    }

    fn answer_in(&self, ctx: Exchange, req: Request) -> ResponseFuture {
        call_end(ctx, &self.0, req)
    }
}

/// Applies `handlers` at the end of an application's `stack`, inside the application's own layers.
pub fn at_end(
    handlers: impl Fn(Pipeline) -> Pipeline + Send + Sync + 'static,
    stack: Pipeline,
) -> Pipeline {
    let handlers = Arc::new(handlers);
    Pipeline::of(HandOver { handlers, stack })
}

struct HandOver {
    handlers: Layers,
    stack: Pipeline,
}

impl Answer for HandOver {
    fn answer(&self, mut req: Request) -> ResponseFuture {
        self.answer_in(Exchange::ensure(&mut req), req)
    }

    fn answer_in(&self, ctx: Exchange, req: Request) -> ResponseFuture {
        let handlers = Some(self.handlers.clone());
        Deferred::update(&ctx, |deferred| deferred.last_handlers = handlers);
        self.stack.answer_in(ctx, req)
    }
}
