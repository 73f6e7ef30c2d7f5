//! Records a trace span for a plugin's tower layer. The span lasts until the layer forwards the
//! request or responds. Live traces also get a second step for the layer's response processing.

use crate::body::{BoxError, BoxFuture, Request, Response};
use crate::error::ErrorKind;
use crate::exchange::Exchange;
use crate::exchange::features::live_trace;
use crate::exchange::features::spans;
use crate::pipeline::{Answer, Pipeline, PipelineLayer};
use crate::timeline::SpanGuard;
use crate::timeline::live::{Phase, Reply, Step};
use parking_lot::Mutex;
use std::sync::{Arc, Weak};
use tower_layer::Layer;

type ResponseFuture = BoxFuture<Result<Response, BoxError>>;

/// Applies a plugin's layer to `inner`, with tracing on both sides of the layer.
pub(super) fn around(layer: &PipelineLayer, plugin: &str, inner: Pipeline) -> Pipeline {
    BeforeLayer::pipeline(layer, plugin, true, inner)
}

/// Makes a plugin's outer layer appear in live traces when it changes something.
pub(super) fn outer(layer: PipelineLayer, plugin: &'static str) -> PipelineLayer {
    PipelineLayer::new(tower_layer::layer_fn(move |inner: Pipeline| {
        BeforeLayer::pipeline(&layer, plugin, false, inner)
    }))
}

/// The tracing state of one request in one layer.
struct LayerTrace {
    plugin: Arc<str>,
    /// The call that entered the layer, which may differ from the call that the layer forwards.
    ctx: Exchange,
    span_guard: Option<SpanGuard>,
    /// The current live trace step, or `None` while the layer waits for the inner service.
    step: Option<Step>,
}

impl LayerTrace {
    fn begin_response_step(&self) -> Option<Step> {
        let step = live_trace::enter_step(&self.ctx, &self.plugin, Phase::Response)?;
        step.set_optional();
        Some(step)
    }

    fn end(&mut self, result: &Result<Response, BoxError>) {
        if let Some(step) = self.step.take().or_else(|| self.begin_response_step()) {
            step.pass_reply(Reply::from_result(result));
            step.end();
        }
        if let Some(mut span_guard) = self.span_guard.take() {
            if let Err(error) = result {
                let kind = ErrorKind::of(&**error).unwrap_or(ErrorKind::Internal);
                span_guard.fail(kind, &**error);
            }
            span_guard.end();
        }
    }
}

/// A call-local reference to the state of the layer that is processing the request. The layer's
/// future owns the state.
#[derive(Clone)]
struct ActiveLayerTrace(Weak<Mutex<LayerTrace>>);

/// Runs outside the plugin's layer, and starts the span.
struct BeforeLayer {
    layer: Pipeline,
    plugin: Arc<str>,
    has_span: bool,
}

impl BeforeLayer {
    fn pipeline(layer: &PipelineLayer, plugin: &str, has_span: bool, inner: Pipeline) -> Pipeline {
        Pipeline::of(Self {
            layer: layer.layer(Pipeline::of(AfterLayer(inner))),
            plugin: plugin.into(),
            has_span,
        })
    }

    #[cold]
    fn call_traced(&self, ctx: Exchange, req: Request) -> ResponseFuture {
        let step = live_trace::enter_step(&ctx, &self.plugin, Phase::Request);
        if let Some(step) = &step {
            step.receive_request(&req);
            step.update(|step| step.is_optional = !self.has_span);
        }
        let timeline = spans::timeline(&ctx).filter(|_| self.has_span);
        let trace = Arc::new(Mutex::new(LayerTrace {
            plugin: self.plugin.clone(),
            ctx: ctx.clone(),
            span_guard: timeline.and_then(|timeline| timeline.begin("plugin", &self.plugin)),
            step,
        }));
        ctx.locals()
            .insert(ActiveLayerTrace(Arc::downgrade(&trace)));
        let future = self.layer.answer_in(ctx, req);
        Box::pin(async move {
            let result = future.await;
            trace.lock().end(&result);
            result
        })
    }
}

impl Answer for BeforeLayer {
    fn answer(&self, req: Request) -> ResponseFuture {
        match Exchange::of(&req).filter(|ctx| spans::timeline(ctx).is_some()) {
            Some(ctx) => self.call_traced(ctx.clone(), req),
            None => self.layer.answer(req),
        }
    }

    fn answer_in(&self, ctx: Exchange, req: Request) -> ResponseFuture {
        if spans::timeline(&ctx).is_some() {
            self.call_traced(ctx, req)
        } else {
            self.layer.answer_in(ctx, req)
        }
    }
}

/// Runs inside the plugin's layer, and ends the span when the layer forwards the request.
struct AfterLayer(Pipeline);

impl AfterLayer {
    #[cold]
    fn call_traced(&self, ctx: Exchange, req: Request) -> ResponseFuture {
        let active = ctx.locals().remove::<ActiveLayerTrace>();
        let Some(trace) = active.and_then(|active| active.0.upgrade()) else {
            return self.0.answer_in(ctx, req);
        };
        trace
            .lock()
            .span_guard
            .take()
            .into_iter()
            .for_each(SpanGuard::end);
        let Some(step) = trace.lock().step.take() else {
            return self.0.answer_in(ctx, req);
        };
        step.pass_request(&req);
        step.end();
        let future = self.0.answer_in(ctx, req);
        Box::pin(async move {
            let result = future.await;
            let mut trace = trace.lock();
            trace.step = trace.begin_response_step();
            if let Some(step) = &trace.step {
                step.receive_reply(Reply::from_result(&result));
            }
            result
        })
    }
}

impl Answer for AfterLayer {
    fn answer(&self, req: Request) -> ResponseFuture {
        match Exchange::of(&req).filter(|ctx| spans::timeline(ctx).is_some()) {
            Some(ctx) => self.call_traced(ctx.clone(), req),
            None => self.0.answer(req),
        }
    }

    fn answer_in(&self, ctx: Exchange, req: Request) -> ResponseFuture {
        if spans::timeline(&ctx).is_some() {
            self.call_traced(ctx, req)
        } else {
            self.0.answer_in(ctx, req)
        }
    }
}
