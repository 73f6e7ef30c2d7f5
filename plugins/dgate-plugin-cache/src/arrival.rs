//! Takes note of a request as the client has sent it, before plugins and modules rename or remove its credentials.

use crate::policy::Sender;
use crate::visit::Shared;
use dgate_core::pipeline::Answer;
use dgate_core::{BoxError, BoxFuture, Exchange, Pipeline, Request, Response};
use http::Uri;
use std::sync::Arc;

/// What the innermost instance has seen. It alone works on the request.
#[derive(Clone)]
pub(crate) struct Arrival {
    /// The address of its state.
    pub(crate) owner: usize,
    pub(crate) sender: Option<Sender>,
    pub(crate) sent: Uri,
    /// The target after the plugins in front of the cache, and before `upstream_path`.
    pub(crate) target: Uri,
}

impl Arrival {
    pub(crate) fn of(shared: &Arc<Shared>, ctx: &Exchange, req: &Request) -> Self {
        Self {
            owner: Arc::as_ptr(shared).addr(),
            sender: shared.policy.sender(ctx, req),
            sent: req.uri().clone(),
            target: req.uri().clone(),
        }
    }
}

/// The service around all plugins.
pub(crate) struct Watch {
    pub(crate) shared: Arc<Shared>,
    pub(crate) inner: Pipeline,
}

impl Answer for Watch {
    fn answer(&self, mut req: Request) -> BoxFuture<Result<Response, BoxError>> {
        self.answer_in(Exchange::ensure(&mut req), req)
    }

    fn answer_in(&self, ctx: Exchange, req: Request) -> BoxFuture<Result<Response, BoxError>> {
        let arrival = Arrival::of(&self.shared, &ctx, &req);
        ctx.vars().insert(arrival);
        self.inner.answer_in(ctx, req)
    }
}
