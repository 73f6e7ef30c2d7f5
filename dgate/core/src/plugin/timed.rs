//! Records a trace span for the tower layer of a plugin. The span lasts until the layer passes the request on, or responds
//! itself. A live trace gets a second step for what the layer does with the response.

use crate::body::{BoxError, BoxFuture, Request, Response};
use crate::error::ErrorKind;
use crate::exchange::Exchange;
use crate::pipeline::{Answer, Pipeline, PipelineLayer};
use crate::timeline::Timing;
use crate::timeline::live::{Phase, Reply, Step};
use parking_lot::Mutex;
use std::sync::{Arc, Weak};
use tower_layer::Layer;

type ResponseFuture = BoxFuture<Result<Response, BoxError>>;

/// Puts the layer of `plugin` around `inner`.
pub(super) fn around(layer: &PipelineLayer, plugin: &str, inner: Pipeline) -> Pipeline {
    Entrance::pipeline(layer, plugin, true, inner)
}

/// Makes a plugin's outer layer appear in live traces when it changes something.
pub(super) fn outer(layer: PipelineLayer, plugin: &'static str) -> PipelineLayer {
    PipelineLayer::new(tower_layer::layer_fn(move |inner: Pipeline| {
        Entrance::pipeline(&layer, plugin, false, inner)
    }))
}

/// One request's passage through a layer.
struct Passage {
    plugin: Arc<str>,
    /// The call in which the layer got the request. It may pass the request on in another.
    ctx: Exchange,
    timing: Option<Timing>,
    /// The step that is running. There is none while the layer waits for the inner service.
    step: Option<Step>,
}

impl Passage {
    fn begin_response_step(&self) -> Option<Step> {
        let step = self.ctx.enter_step(&self.plugin, Phase::Response)?;
        step.set_optional();
        Some(step)
    }

    fn end(&mut self, result: &Result<Response, BoxError>) {
        if let Some(step) = self.step.take().or_else(|| self.begin_response_step()) {
            step.pass_reply(Reply::from_result(result));
            step.end();
        }
        if let Some(mut timing) = self.timing.take() {
            if let Err(error) = result {
                let kind = ErrorKind::of(&**error).unwrap_or(ErrorKind::Internal);
                timing.fail(kind, &**error);
            }
            timing.end();
        }
    }
}

/// The passage through the layer that has the request, in the locals of the call. The future of
/// that layer owns it.
#[derive(Clone)]
struct Inside(Weak<Mutex<Passage>>);

struct Entrance {
    layer: Pipeline,
    plugin: Arc<str>,
    has_span: bool,
}

impl Entrance {
    fn pipeline(layer: &PipelineLayer, plugin: &str, has_span: bool, inner: Pipeline) -> Pipeline {
        Pipeline::of(Self {
            layer: layer.layer(Pipeline::of(Exit(inner))),
            plugin: plugin.into(),
            has_span,
        })
    }

    #[cold]
    fn timed(&self, ctx: Exchange, req: Request) -> ResponseFuture {
        let step = ctx.enter_step(&self.plugin, Phase::Request);
        if let Some(step) = &step {
            step.receive_request(&req);
            step.update(|step| step.is_optional = !self.has_span);
        }
        let timeline = ctx.timeline().filter(|_| self.has_span);
        let passage = Arc::new(Mutex::new(Passage {
            plugin: self.plugin.clone(),
            ctx: ctx.clone(),
            timing: timeline.and_then(|timeline| timeline.begin("plugin", &self.plugin)),
            step,
        }));
        ctx.locals().insert(Inside(Arc::downgrade(&passage)));
        let answer = self.layer.answer_in(ctx, req);
        Box::pin(async move {
            let result = answer.await;
            passage.lock().end(&result);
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

impl Exit {
    #[cold]
    fn timed(&self, ctx: Exchange, req: Request) -> ResponseFuture {
        let inside = ctx.locals().remove::<Inside>();
        let Some(passage) = inside.and_then(|inside| inside.0.upgrade()) else {
            return self.0.answer_in(ctx, req);
        };
        passage
            .lock()
            .timing
            .take()
            .into_iter()
            .for_each(Timing::end);
        let Some(step) = passage.lock().step.take() else {
            return self.0.answer_in(ctx, req);
        };
        step.pass_request(&req);
        step.end();
        let answer = self.0.answer_in(ctx, req);
        Box::pin(async move {
            let result = answer.await;
            let mut passage = passage.lock();
            passage.step = passage.begin_response_step();
            if let Some(step) = &passage.step {
                step.receive_reply(Reply::from_result(&result));
            }
            result
        })
    }
}

impl Answer for Exit {
    fn answer(&self, req: Request) -> ResponseFuture {
        match Exchange::of(&req).filter(|ctx| ctx.timeline().is_some()) {
            Some(ctx) => self.timed(ctx.clone(), req),
            None => self.0.answer(req),
        }
    }

    fn answer_in(&self, ctx: Exchange, req: Request) -> ResponseFuture {
        if ctx.timeline().is_some() {
            self.timed(ctx, req)
        } else {
            self.0.answer_in(ctx, req)
        }
    }
}
