//! Captures the client's original request before plugins and modules rename or remove its
//! credentials. The cache lookup runs after them, and could otherwise mistake an authenticated
//! request for an anonymous one.

use crate::cacheable::CacheState;
use crate::policy::IdentityLevel;
use crate::vary::CacheKey;
use dgate_core::content::is_signed;
use dgate_core::exchange::DroppedParameters;
use dgate_core::pipeline::Answer;
use dgate_core::{BoxError, BoxFuture, Exchange, Pipeline, Request, Response, query};
use http::Uri;
use std::sync::Arc;

/// The original request, as captured by the innermost cache instance. Only that instance handles
/// the request.
#[derive(Clone)]
pub(crate) struct ClientRequest {
    /// The memory address that identifies the cache instance.
    owner: usize,
    /// Whether the request is anonymous or carries cookies or credentials. `None` if it bypasses
    /// the cache.
    pub(crate) identity_level: Option<IdentityLevel>,
    /// A hash of the request's credentials, or 0 unless `per_consumer` is enabled.
    pub(crate) credentials: CacheKey,
    pub(crate) original_target: Uri,
    /// The request target after earlier plugins have run, but before `upstream_path` is applied.
    pub(crate) target: Uri,
}

impl ClientRequest {
    pub(crate) fn new(shared: &Arc<CacheState>, ctx: &Exchange, req: &Request) -> Self {
        // Only the client's signature bypasses the cache. A module that signs requests for a
        // private bucket does not.
        let identity_level = if is_signed(req) {
            ctx.trace_note(|| "bypass: the request is signed");
            None
        } else {
            shared.policy.identity_level(ctx, req)
        };
        Self {
            owner: Arc::as_ptr(shared).addr(),
            identity_level,
            credentials: shared.credentials(ctx, req),
            original_target: req.uri().clone(),
            target: req.uri().clone(),
        }
    }

    pub(crate) fn belongs_to(&self, shared: &Arc<CacheState>) -> bool {
        self.owner == Arc::as_ptr(shared).addr()
    }
}

/// Removes the query parameters that later plugins dropped. Returns `None` if none were recorded.
pub(crate) fn without_dropped_parameters(ctx: &Exchange, target: &Uri) -> Option<Uri> {
    let query = target.query()?;
    if !ctx.route()?.records_dropped_parameters {
        return None;
    }
    let DroppedParameters(dropped) = ctx.dropped_parameters()?;
    let remaining_parameters: Vec<_> = query::parameters(query)
        .filter(|parameter| !dropped.contains(&*parameter.name()))
        .map(|parameter| parameter.raw)
        .collect();
    if remaining_parameters.is_empty() {
        return target.path().parse().ok();
    }
    format!("{}?{}", target.path(), remaining_parameters.join("&"))
        .parse()
        .ok()
}

/// A service that runs before all plugins and stores a [`ClientRequest`] in the request context.
pub(crate) struct RecordRequest {
    pub(crate) shared: Arc<CacheState>,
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
