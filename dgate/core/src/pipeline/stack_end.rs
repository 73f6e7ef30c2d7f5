//! The end of a stack: the position just before the innermost service. Request handlers that outer
//! layers registered instead of calling (deferred handlers) run here.

use super::compat::lost;
use super::next::first_deferred;
use super::{Answer, Pipeline};
use crate::body::{BoxError, BoxFuture, Request, Response};
use crate::exchange::Exchange;

/// The innermost service of a stack. Deferred request handlers run before it.
pub(super) struct StackEnd(pub(super) Pipeline);

impl Answer for StackEnd {
    fn answer(&self, req: Request) -> BoxFuture<Result<Response, BoxError>> {
        match Exchange::of(&req).and_then(|ctx| first_deferred(ctx, &self.0)) {
            Some((handler, next)) => handler.call(next, req),
            None if lost::has_lost_handler() => lost::reject(),
            None => self.0.answer(req),
        }
    }

    fn answer_in(&self, ctx: Exchange, req: Request) -> BoxFuture<Result<Response, BoxError>> {
        ctx.set_reached_handler();
        match first_deferred(&ctx, &self.0) {
            Some((handler, next)) => handler.call(next, req),
            None => self.0.answer_in(ctx, req),
        }
    }
}
