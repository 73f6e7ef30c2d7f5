//! Places cache lookups on both sides of a request handler that may perform authentication.
//!
//! ```text
//! cache ─▶ handler ─▶ cache ─▶ service
//! ```
//!
//! The outer lookup only caches responses that the handler generates without forwarding the
//! request. The inner lookup caches all other responses, so the handler still sees every request
//! for them. If there are several handlers, a lookup precedes each one.
//!
//! Each handler invocation has a `SubrequestTracker`, which defers storing the responses to its
//! subrequests until the handler's own response shows that they are cacheable.

use crate::cacheable::{CacheState, CacheableRequest};
use crate::client_request::ClientRequest;
use crate::constraints::SubrequestResult;
use crate::lookup::{self, AdjacentAuthHandlers};
use crate::review::SubrequestTracker;
use dgate_core::{BoxError, BoxFuture, Exchange, Next, Request, Response};
use std::sync::Arc;

/// Serves a request through the cache. For a subrequest, `caller_review` is the calling handler's
/// review.
pub(crate) fn serve(
    shared: Arc<CacheState>,
    ctx: Exchange,
    client_request: ClientRequest,
    caller_review: Option<Arc<SubrequestTracker>>,
    req: Request,
    next: Next,
) -> BoxFuture<Result<Response, BoxError>> {
    Box::pin(async move {
        let handlers = Handlers {
            client_request: client_request.clone(),
            caller_review: caller_review.clone(),
        };
        let subrequest = caller_review.map(|caller_review| (caller_review, req.uri().clone()));
        let response = lookup::serve(&shared, &ctx, client_request, req, next, handlers).await?;
        if let Some((caller_review, target)) = subrequest {
            caller_review.end_subrequest(SubrequestResult::new(target, &response));
        }
        Ok(response)
    })
}

/// The state needed to insert another cache lookup after the next handler.
struct Handlers {
    client_request: ClientRequest,
    caller_review: Option<Arc<SubrequestTracker>>,
}

impl AdjacentAuthHandlers for Handlers {
    fn is_subrequest(&self) -> bool {
        self.caller_review.is_some()
    }

    fn attach(self, cacheable: &mut CacheableRequest, next: &mut Next) {
        cacheable.caller_review = self.caller_review;
        // No further lookup is needed if none of the remaining handlers can authenticate.
        if next.possible_logins() == 0 {
            return;
        }
        let review = SubrequestTracker::new(cacheable.caller_review.clone());
        cacheable.review = Some(review.clone());
        let shared = cacheable.shared.clone();
        let client_request = self.client_request;
        let inner_lookup = move |ctx, req, next| {
            let caller_review = Some(review.begin_subrequest());
            serve(
                shared.clone(),
                ctx,
                client_request.clone(),
                caller_review,
                req,
                next,
            )
        };
        if let Some(handler_report) = next.intercept(inner_lookup) {
            cacheable.separate_by_handler(handler_report, next.possible_logins());
        }
    }
}
