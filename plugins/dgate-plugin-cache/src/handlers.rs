//! Places cache lookups on both sides of a request handler that may perform authentication.
//!
//! ```text
//! cache ─▶ handler ─▶ cache ─▶ service
//! ```
//!
//! The outer lookup only caches responses that the handler generates without forwarding the
//! request. The inner lookup caches all other responses, so the handler still sees every request
//! for them. If there are several handlers, a lookup precedes each one.

use crate::cacheable::{CacheState, CacheableRequest};
use crate::client_request::ClientRequest;
use crate::constraints::SubrequestResult;
use crate::lookup::{self, AdjacentAuthHandlers};
use crate::review::Review;
use dgate_core::{BoxError, BoxFuture, Exchange, Next, Request, Response};
use std::sync::Arc;

/// Serves a request through the cache. For a subrequest, `caller` is the calling handler's review.
pub(crate) fn serve(
    shared: Arc<CacheState>,
    ctx: Exchange,
    client_request: ClientRequest,
    caller: Option<Arc<Review>>,
    req: Request,
    next: Next,
) -> BoxFuture<Result<Response, BoxError>> {
    Box::pin(async move {
        let handlers = Handlers {
            client_request: client_request.clone(),
            caller: caller.clone(),
        };
        let call = caller.map(|caller| (caller, req.uri().clone()));
        let response = lookup::serve(&shared, &ctx, client_request, req, next, handlers).await?;
        if let Some((caller, target)) = call {
            caller.end_call(SubrequestResult::new(target, &response));
        }
        Ok(response)
    })
}

struct Handlers {
    client_request: ClientRequest,
    caller: Option<Arc<Review>>,
}

impl AdjacentAuthHandlers for Handlers {
    fn is_subrequest(&self) -> bool {
        self.caller.is_some()
    }

    fn attach(self, cacheable: &mut CacheableRequest, next: &mut Next) {
        cacheable.caller = self.caller;
        if next.possible_logins() == 0 {
            return;
        }
        let review = Review::new(cacheable.caller.clone());
        cacheable.review = Some(review.clone());
        let shared = cacheable.shared.clone();
        let client_request = self.client_request;
        let inner_lookup = move |ctx, req, next| {
            let caller = Some(review.begin_call());
            serve(
                shared.clone(),
                ctx,
                client_request.clone(),
                caller,
                req,
                next,
            )
        };
        if let Some(handler_report) = next.intercept(inner_lookup) {
            cacheable.separate_by_handler(handler_report, next.possible_logins());
        }
    }
}
