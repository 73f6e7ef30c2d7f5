//! Serves the full response to a `Range` request if a module modifies the partial response's body
//! (RFC 9110 §14.2).
//!
//! Always removing `Range` would be simpler, but most modules modify only headers or HTML, and
//! video playback needs ranges. Request modifiers do not run again for the repeated request,
//! because they may count it or consume a single-use token.

use super::module_layer::run_response_hooks;
use super::partial::{RangeRequest, drop_body, request_full_response};
use super::{HookSet, Hooks};
use crate::body::{BoxError, BoxFuture, Request, Response};
use crate::content::declared_length;
use crate::exchange::Exchange;
use crate::pipeline::{Answer, Pipeline};
use http::StatusCode;
use http::header::CONTENT_RANGE;
use http_body::Body as _;
use std::future::ready;
use std::sync::Arc;

/// Adds range request handling around `inner`, the stack that starts with the hooks of `modules`
/// (listed outermost first). A request is repeated from the next request handler or the service.
pub fn with_whole_responses(modules: &[Arc<dyn Hooks>], inner: Pipeline) -> Pipeline {
    Pipeline::of(WholeResponses {
        modules: modules.into(),
        inner,
    })
}

struct WholeResponses {
    modules: Arc<[Arc<dyn Hooks>]>,
    inner: Pipeline,
}

impl Answer for WholeResponses {
    fn answer(&self, mut req: Request) -> BoxFuture<Result<Response, BoxError>> {
        self.answer_in(Exchange::ensure(&mut req), req)
    }

    fn answer_in(&self, ctx: Exchange, req: Request) -> BoxFuture<Result<Response, BoxError>> {
        if !req.headers().contains_key(http::header::RANGE) {
            return self.inner.answer_in(ctx, req);
        }
        let request = RangeRequest::new(&ctx);
        let partial_response = self.inner.answer_in(ctx.clone(), req);
        Box::pin(partial_or_full_response(
            ctx,
            request,
            self.modules.clone(),
            partial_response,
        ))
    }
}

/// Adds a module that runs as a plugin to a stack. `layer` applies its hooks.
///
/// A repeated request passes through all of `inner` again, because a later plugin may have to
/// filter the response.
pub fn plugin_with_whole_responses(
    module: Arc<dyn Hooks>,
    layer: impl FnOnce(Pipeline) -> Pipeline,
    inner: Pipeline,
) -> Pipeline {
    if !module.points().contains(HookSet::RESPONSE_MODIFIER) {
        return layer(inner);
    }
    Pipeline::of(PluginResponses {
        module: Arc::from([module]),
        inner: layer(Pipeline::of(Repeatable(inner))),
    })
}

struct PluginResponses {
    module: Arc<[Arc<dyn Hooks>]>,
    inner: Pipeline,
}

impl Answer for PluginResponses {
    fn answer(&self, mut req: Request) -> BoxFuture<Result<Response, BoxError>> {
        self.answer_in(Exchange::ensure(&mut req), req)
    }

    fn answer_in(&self, ctx: Exchange, mut req: Request) -> BoxFuture<Result<Response, BoxError>> {
        if !req.headers().contains_key(http::header::RANGE) {
            return self.inner.answer_in(ctx, req);
        }
        let request = Arc::<RangeRequest>::default();
        req.extensions_mut().insert(request.clone());
        let partial_response = self.inner.answer_in(ctx.clone(), req);
        Box::pin(partial_or_full_response(
            ctx,
            request,
            self.module.clone(),
            partial_response,
        ))
    }
}

/// The inner stack of a [`PluginResponses`]. Saves the request as modified by the module, so that
/// it can be resent.
struct Repeatable(Pipeline);

impl Answer for Repeatable {
    fn answer(&self, mut req: Request) -> BoxFuture<Result<Response, BoxError>> {
        self.answer_in(Exchange::ensure(&mut req), req)
    }

    fn answer_in(&self, ctx: Exchange, mut req: Request) -> BoxFuture<Result<Response, BoxError>> {
        let Some(request) = req.extensions_mut().remove::<Arc<RangeRequest>>() else {
            return self.0.answer_in(ctx, req);
        };
        let mut req = request.save_for_resend(&ctx, &self.0, req);
        let partial_response = self.0.answer_in(ctx.new_call(&mut req), req);
        Box::pin(async move {
            let partial_response = partial_response.await;
            if !partial_response
                .as_ref()
                .is_ok_and(|partial_response| partial_response.status().is_success())
            {
                request.mark_failed();
            }
            // Register the request only now, because the inner call must not inherit it.
            request.make_current(&ctx);
            partial_response
        })
    }
}

/// Returns the partial response, or repeats the request if one of the modules needs the whole body.
async fn partial_or_full_response(
    ctx: Exchange,
    request: Arc<RangeRequest>,
    modules: Arc<[Arc<dyn Hooks>]>,
    partial_response: BoxFuture<Result<Response, BoxError>>,
) -> Result<Response, BoxError> {
    let partial_response = partial_response.await;
    // After a 416, fetch the full body too: a module may lengthen it enough to contain the
    // requested range.
    let original_length = partial_response
        .as_ref()
        .ok()
        .and_then(unsatisfiable_range_length);
    if original_length.is_some() {
        request_full_response(&ctx);
    }
    // Quotas may not have counted a request that got 416, so its repetition must not be exempt from
    // them.
    let was_served = original_length.is_none();
    let Some(full_response) = request.repeat(was_served) else {
        return partial_response;
    };
    let first_response = partial_response.map(drop_body);
    let mut result = full_response.await;
    for module in modules.iter().rev() {
        let future = Box::pin(ready(result));
        result = run_response_hooks(&**module, module.points(), &ctx, future).await;
    }
    if let Some(length) = original_length
        && !result
            .as_ref()
            .is_ok_and(|full_response| has_different_length(full_response, length))
    {
        return first_response;
    }
    result
}

/// Returns the complete length from a 416 response's `Content-Range`.
fn unsatisfiable_range_length(response: &Response) -> Option<u64> {
    if response.status() != StatusCode::RANGE_NOT_SATISFIABLE {
        return None;
    }
    let range = response.headers().get(CONTENT_RANGE)?.to_str().ok()?;
    range.strip_prefix("bytes */")?.parse().ok()
}

/// Whether this is a whole response whose length is unknown, or differs from `length`.
fn has_different_length(response: &Response, length: u64) -> bool {
    let actual_length = declared_length(response.headers()).or(response.body().size_hint().exact());
    response.status() == StatusCode::OK && actual_length != Some(length)
}
