//! Runs deferred request handlers around an opaque application service, such as a boxed service
//! that contains a pipeline or upstream. The service may perform authentication, which no handler
//! may bypass. It may also respond directly, in which case the handlers must still run.
//!
//! The service is therefore called first. If it responds successfully without any handler having
//! run, the handlers run afterwards and receive its response from `Next`.

use crate::body::{BoxError, BoxFuture, Request, Response, ReusableBody};
use crate::exchange::Exchange;
use crate::pipeline::next::{first_deferred, handler_run_count};
use crate::pipeline::{Answer, Pipeline};
use parking_lot::Mutex;
use std::future::ready;

/// Calls an opaque service, then runs the deferred handlers if the service did not.
pub(super) struct OpaqueService(pub(super) Pipeline);

impl Answer for OpaqueService {
    fn answer(&self, req: Request) -> BoxFuture<Result<Response, BoxError>> {
        match Exchange::of(&req).cloned() {
            Some(ctx) => self.answer_in(ctx, req),
            None => self.0.answer(req),
        }
    }

    fn answer_in(&self, ctx: Exchange, req: Request) -> BoxFuture<Result<Response, BoxError>> {
        let Some(handler_runs_before) = handler_run_count(&ctx) else {
            return self.0.answer_in(ctx, req);
        };
        let service = self.0.clone();
        let (head, body) = req.into_parts();
        let body = ReusableBody::new(body);
        let future = service.answer_in(ctx.clone(), Request::from_parts(head.clone(), body.lend()));
        Box::pin(async move {
            let response = future.await?;
            if !response.status().is_success()
                || handler_run_count(&ctx) != Some(handler_runs_before)
            {
                return Ok(response);
            }
            let rest = Pipeline::of(PrefetchedResponse {
                response: Mutex::new(Some(response)),
                service,
            });
            let req = Request::from_parts(head, body.lend());
            match first_deferred(&ctx, &rest) {
                Some((handler, next)) => handler.call(next, req).await,
                None => rest.answer_in(ctx, req).await,
            }
        })
    }
}

/// Returns an existing response on the first call, and forwards later calls to the service.
struct PrefetchedResponse {
    response: Mutex<Option<Response>>,
    service: Pipeline,
}

impl Answer for PrefetchedResponse {
    fn answer(&self, req: Request) -> BoxFuture<Result<Response, BoxError>> {
        let first = self.response.lock().take();
        match first {
            Some(response) => Box::pin(ready(Ok(response))),
            None => self.service.answer(req),
        }
    }
}
