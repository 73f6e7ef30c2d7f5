//! Wraps hooks so that each invocation records a span. Used only for requests with a
//! [timeline](crate::timeline).

use super::{Flow, Guard, HookSet, Hooks, Interrupt};
use crate::body::{Request, Response};
use crate::error::{Error, ErrorKind};
use crate::exchange::Exchange;
use crate::exchange::features::live_trace;
use crate::exchange::features::spans;
use crate::pipeline::Next;
use crate::target::Target;
use crate::timeline::SpanGuard;
use crate::timeline::live::{Phase, Reply, Step};
use async_trait::async_trait;
use http::request::Parts;
use std::sync::Arc;

pub(super) struct TracedHooks {
    pub(super) hooks: Arc<dyn Hooks>,
    /// `plugin` or `module`.
    pub(super) kind: &'static str,
}

impl TracedHooks {
    /// Starts a hook's span. It is named after the phase, because hooks have different names in
    /// Rust and JavaScript.
    fn begin(&self, ctx: &Exchange, phase: Phase) -> HookSpan {
        let name = self.hooks.name();
        let mut timing = spans::timeline(ctx)
            .and_then(|timeline| timeline.begin_hook(self.kind, name, phase.as_str()));
        let step = live_trace::add_step(ctx, timing.as_mut(), name, phase);
        if let Some(step) = &step {
            step.update(|step| {
                let module = name
                    .strip_prefix("module/")
                    .or((self.kind == "module").then_some(name));
                step.module = module.map(str::to_owned);
            });
        }
        live_trace::set_current_step(ctx, step);
        HookSpan(timing)
    }
}

/// The span of one hook invocation, or `None` if the request has reached its span limit.
struct HookSpan(Option<SpanGuard>);

impl HookSpan {
    /// Calls `record` if a live trace may show the hook.
    fn trace(&self, record: impl FnOnce(&Step)) {
        if let Some(step) = self.0.as_ref().and_then(SpanGuard::step) {
            record(step);
        }
    }

    fn end<T>(mut self, flow: Flow<T>) -> Flow<T> {
        if let Err(Interrupt::Reply(response)) = &flow {
            self.trace(|step| step.pass_reply(Reply::from_response(response)));
        }
        if let (Some(timing), Err(Interrupt::Fail(error))) = (&mut self.0, &flow) {
            let kind = ErrorKind::of(&**error).unwrap_or(ErrorKind::Module);
            timing.fail(kind, &**error);
        }
        self.0.into_iter().for_each(SpanGuard::end);
        flow
    }

    fn end_with_response(self, flow: Flow<Response>) -> Flow<Response> {
        if let Ok(response) = &flow {
            self.trace(|step| step.pass_reply(Reply::from_response(response)));
        }
        self.end(flow)
    }
}

#[async_trait]
impl Hooks for TracedHooks {
    fn points(&self) -> HookSet {
        self.hooks.points()
    }

    fn name(&self) -> &str {
        self.hooks.name()
    }

    fn never_authenticates(&self) -> bool {
        self.hooks.never_authenticates()
    }

    fn guard(&self, ctx: &Exchange, req: &mut Request) -> Flow<Guard> {
        let span = self.begin(ctx, Phase::Request);
        span.trace(|step| step.receive_request(req));
        let flow = self.hooks.guard(ctx, req);
        span.trace(|step| step.pass_request(req));
        if self.points().contains(HookSet::REQUEST_HANDLER) {
            span.trace(Step::set_optional);
        }
        match (flow, span) {
            // Discard the span to avoid a duplicate: `request_modifier` runs next and records one
            // with the same name.
            (Ok(Guard::Undecided), HookSpan(Some(timing))) => {
                timing.discard();
                Ok(Guard::Undecided)
            }
            (flow, span) => span.end(flow),
        }
    }

    async fn request_modifier(&self, ctx: &Exchange, req: Request) -> Flow<Request> {
        let span = self.begin(ctx, Phase::Request);
        span.trace(|step| step.receive_request(&req));
        let flow = self.hooks.request_modifier(ctx, req).await;
        if let Ok(req) = &flow {
            span.trace(|step| step.pass_request(req));
        }
        span.end(flow)
    }

    async fn fetch_upstream(&self, ctx: &Exchange, head: &Parts) -> Flow<Option<Target>> {
        let span = self.begin(ctx, Phase::Upstream);
        span.end(self.hooks.fetch_upstream(ctx, head).await)
    }

    async fn request_handler_with_next(
        &self,
        ctx: &Exchange,
        req: Request,
        next: Next,
    ) -> Flow<Response> {
        let span = self.begin(ctx, Phase::Handler);
        span.trace(|step| step.receive_request(&req));
        let flow = self.hooks.request_handler_with_next(ctx, req, next).await;
        span.end_with_response(flow)
    }

    async fn response_modifier(&self, ctx: &Exchange, res: Response) -> Flow<Response> {
        let span = self.begin(ctx, Phase::Response);
        span.trace(|step| step.receive_reply(Reply::from_response(&res)));
        span.end_with_response(self.hooks.response_modifier(ctx, res).await)
    }

    /// Propagating an error does not mark the span as failed.
    async fn error_handler(&self, ctx: &Exchange, err: Error) -> Result<Response, Error> {
        let span = self.begin(ctx, Phase::Error);
        span.trace(|step| step.receive_reply(Reply::from_error(err.kind(), &err)));
        let result = self.hooks.error_handler(ctx, err).await;
        span.trace(|step| {
            step.pass_reply(match &result {
                Ok(response) => Reply::from_response(response),
                Err(error) => Reply::from_error(error.kind(), error),
            })
        });
        span.0.into_iter().for_each(SpanGuard::end);
        result
    }
}
