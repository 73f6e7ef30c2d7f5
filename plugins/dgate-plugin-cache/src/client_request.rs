//! Takes note of a request as the client has sent it, before plugins and modules rename or remove its credentials.

use crate::cacheable::Shared;
use crate::policy::SenderKind;
use crate::vary::CacheKey;
use dgate_core::content::is_signed;
use dgate_core::exchange::DroppedParameters;
use dgate_core::pipeline::Answer;
use dgate_core::{BoxError, BoxFuture, Exchange, Pipeline, Request, Response, query};
use http::Uri;
use std::sync::Arc;

/// What the innermost instance has seen. It alone works on the request.
#[derive(Clone)]
pub(crate) struct ClientRequest {
    /// The memory address of that instance.
    owner: usize,
    /// `None` if the request bypasses the cache.
    pub(crate) sender: Option<SenderKind>,
    /// See [`Shared::credentials`].
    pub(crate) credentials: CacheKey,
    pub(crate) original_target: Uri,
    /// The target after the plugins in front of the cache, and before `upstream_path`.
    pub(crate) target: Uri,
}

impl ClientRequest {
    pub(crate) fn new(shared: &Arc<Shared>, ctx: &Exchange, req: &Request) -> Self {
        // Only the client's signature bypasses the cache. A module that signs requests for a private bucket does not.
        let sender = if is_signed(req) {
            ctx.trace_note(|| "bypass: the request is signed");
            None
        } else {
            shared.policy.sender(ctx, req)
        };
        Self {
            owner: Arc::as_ptr(shared).addr(),
            sender,
            credentials: shared.credentials(ctx, req),
            original_target: req.uri().clone(),
            target: req.uri().clone(),
        }
    }

    pub(crate) fn belongs_to(&self, shared: &Arc<Shared>) -> bool {
        self.owner == Arc::as_ptr(shared).addr()
    }
}

/// A target without the query parameters that plugins behind the cache have dropped. `None` if it stays.
pub(crate) fn without_dropped_parameters(ctx: &Exchange, target: &Uri) -> Option<Uri> {
    let query = target.query()?;
    if !ctx.route()?.notes_dropped_parameters {
        return None;
    }
    let DroppedParameters(dropped) = ctx.dropped_parameters()?;
    let kept: Vec<_> = query::parameters(query)
        .filter(|parameter| !dropped.contains(&*parameter.name()))
        .map(|parameter| parameter.raw)
        .collect();
    if kept.is_empty() {
        return target.path().parse().ok();
    }
    format!("{}?{}", target.path(), kept.join("&")).parse().ok()
}

/// The service around all plugins, which puts a [`ClientRequest`] into the call.
pub(crate) struct RecordRequest {
    pub(crate) shared: Arc<Shared>,
    pub(crate) inner: Pipeline,
}

impl Answer for RecordRequest {
    fn answer(&self, mut req: Request) -> BoxFuture<Result<Response, BoxError>> {
        self.answer_in(Exchange::ensure(&mut req), req)
    }

    fn answer_in(&self, ctx: Exchange, req: Request) -> BoxFuture<Result<Response, BoxError>> {
        let client_request = ClientRequest::new(&self.shared, &ctx, &req);
        ctx.set_call_var(client_request);
        self.inner.answer_in(ctx, req)
    }
}
