//! Looks up a request on both sides of a request handler that may perform authentication.
//!
//! ```text
//! cache ─▶ handler ─▶ later entries ─▶ cache ─▶ service
//! ```
//!
//! The outer lookup only caches responses that the handler generates without forwarding the
//! request. The inner lookup caches all other responses, so the handler and the later entries still
//! see every request for them. If there are several handlers, a lookup precedes each one.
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

/// A request extension that identifies the handler invocation that has sent a subrequest.
#[derive(Clone)]
struct Caller {
    client_request: ClientRequest,
    review: Arc<SubrequestTracker>,
    /// The number of lookups that precede the subrequest's.
    depth: usize,
}

/// Serves a request at a lookup that precedes or follows a handler.
pub(crate) fn serve(
    shared: Arc<CacheState>,
    ctx: Exchange,
    client_request: ClientRequest,
    mut req: Request,
    next: Next,
) -> BoxFuture<Result<Response, BoxError>> {
    let mut handlers = Handlers {
        client_request,
        caller_review: None,
        depth: 0,
    };
    if next.follows_handler() {
        // If the handler's own request has bypassed the cache, so do its subrequests.
        let Some(caller) = req.extensions_mut().remove::<Caller>() else {
            return next.run(req);
        };
        handlers = Handlers {
            client_request: caller.client_request,
            caller_review: Some(caller.review.begin_subrequest()),
            depth: caller.depth,
        };
    }
    Box::pin(async move {
        let client_request = handlers.client_request.clone();
        let caller_review = handlers.caller_review.clone();
        let subrequest = caller_review.map(|caller_review| (caller_review, req.uri().clone()));
        let response = lookup::serve(&shared, &ctx, client_request, req, next, handlers).await?;
        if let Some((caller_review, target)) = subrequest {
            caller_review.end_subrequest(SubrequestResult::new(target, &response));
        }
        Ok(response)
    })
}

/// The state that a lookup passes to the one after the next handler.
struct Handlers {
    client_request: ClientRequest,
    caller_review: Option<Arc<SubrequestTracker>>,
    depth: usize,
}

impl AdjacentAuthHandlers for Handlers {
    fn is_subrequest(&self) -> bool {
        self.caller_review.is_some()
    }

    fn attach(self, cacheable: &mut CacheableRequest, next: &mut Next) {
        cacheable.caller_review = self.caller_review;
        if !next.precedes_handler() {
            return;
        }
        let review = SubrequestTracker::new(cacheable.caller_review.clone());
        cacheable.review = Some(review.clone());
        let handler_report = next.watch_handler(Caller {
            client_request: self.client_request,
            review,
            depth: self.depth + 1,
        });
        cacheable.separate_by_handler(handler_report, self.depth);
    }
}
