//! Caches around a request handler that may contain a login: both its own responses, and those to the requests that it
//! passes on.
//!
//! ```text
//! cache ─▶ handler ─▶ cache ─▶ service
//! ```
//!
//! The first lookup has only responses that the handler has made without passing the request on. All others come from the
//! second one, so the handler sees each request for them. With several handlers, each has a lookup in front of it.

use crate::cacheable::{CacheableRequest, Shared};
use crate::client_request::ClientRequest;
use crate::lookup::{self, Surroundings};
use crate::review::Review;
use crate::verdict::CallResult;
use dgate_core::{BoxError, BoxFuture, Exchange, Next, Request, Response};
use std::sync::Arc;

/// `caller` is the review of the handler that has sent the request.
pub(crate) fn answer(
    shared: Arc<Shared>,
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
        let response = lookup::answer(&shared, &ctx, client_request, req, next, handlers).await?;
        if let Some((caller, target)) = call {
            caller.end_call(CallResult::new(target, &response));
        }
        Ok(response)
    })
}

struct Handlers {
    client_request: ClientRequest,
    caller: Option<Arc<Review>>,
}

impl Surroundings for Handlers {
    fn is_behind_handler(&self) -> bool {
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
        let behind_handler = move |ctx, req, next| {
            let caller = Some(review.begin_call());
            answer(
                shared.clone(),
                ctx,
                client_request.clone(),
                caller,
                req,
                next,
            )
        };
        if let Some(handler_report) = next.intercept(behind_handler) {
            cacheable.separate_by_handler(handler_report, next.possible_logins());
        }
    }
}
