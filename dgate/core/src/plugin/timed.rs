//! Records a trace span for the tower layer of a plugin. The span lasts until the layer passes the request on, or responds
//! itself.

use crate::body::{BoxError, BoxFuture, Request, Response};
use crate::error::ErrorKind;
use crate::exchange::Exchange;
use crate::hook::Hooks;
use crate::pipeline::{Answer, Pipeline, PipelineLayer};
use crate::timeline::Timing;
use parking_lot::Mutex;
use std::sync::{Arc, Weak};
use tower_layer::Layer;

type ResponseFuture = BoxFuture<Result<Response, BoxError>>;

/// Puts the layer of `plugin` around `inner`.
pub(super) fn around(layer: &PipelineLayer, plugin: Arc<dyn Hooks>, inner: Pipeline) -> Pipeline {
    let layer = layer.layer(Pipeline::of(Exit(inner)));
    Pipeline::of(Entrance { layer, plugin })
}

/// The span of the layer that has the request, in the locals of the call. The future of that layer owns it.
#[derive(Clone)]
struct Inside(Weak<Mutex<Option<Timing>>>);

struct Entrance {
    layer: Pipeline,
    plugin: Arc<dyn Hooks>,
}

impl Entrance {
    #[cold]
    fn timed(&self, ctx: Exchange, req: Request) -> ResponseFuture {
        let timing = Arc::new(Mutex::new(ctx.start_span("plugin", self.plugin.name())));
        ctx.locals().insert(Inside(Arc::downgrade(&timing)));
        let answer = self.layer.answer_in(ctx, req);
        Box::pin(async move {
            let result = answer.await;
            let timing = timing.lock().take();
            if let Some(mut timing) = timing {
                if let Err(error) = &result {
                    let kind = ErrorKind::of(&**error).unwrap_or(ErrorKind::Internal);
                    timing.fail(kind, &**error);
                }
                timing.end();
            }
            result
        })
    }
}

impl Answer for Entrance {
    fn answer(&self, req: Request) -> ResponseFuture {
        match Exchange::of(&req).filter(|ctx| ctx.timeline().is_some()) {
            Some(ctx) => self.timed(ctx.clone(), req),
            None => self.layer.answer(req),
        }
    }

    fn answer_in(&self, ctx: Exchange, req: Request) -> ResponseFuture {
        if ctx.timeline().is_some() {
            self.timed(ctx, req)
        } else {
            self.layer.answer_in(ctx, req)
        }
    }
}

struct Exit(Pipeline);

#[cold]
fn leave(ctx: &Exchange) {
    let inside = ctx.locals().remove::<Inside>();
    let timing = inside.and_then(|inside| inside.0.upgrade()?.lock().take());
    timing.into_iter().for_each(Timing::end);
}

impl Answer for Exit {
    fn answer(&self, req: Request) -> ResponseFuture {
        if let Some(ctx) = Exchange::of(&req).filter(|ctx| ctx.timeline().is_some()) {
            leave(ctx);
        }
        self.0.answer(req)
    }

    fn answer_in(&self, ctx: Exchange, req: Request) -> ResponseFuture {
        if ctx.timeline().is_some() {
            leave(&ctx);
        }
        self.0.answer_in(ctx, req)
    }
}
