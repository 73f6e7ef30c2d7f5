//! Keeps an entry that responds early from bypassing the request handlers of earlier entries.
//!
//! A configured route defers its request handlers to the end of the stack, which an early response
//! never reaches. The route compiler therefore wraps each entry that can respond early if it
//! follows a *check*, a handler that may reject requests. The wrapper runs the checks, with the
//! entry in place of the service.
//!
//! A rejection never waits for the checks, because a handler may also be a function that must not
//! run for a rejected request.

use crate::body::{Body, BoxError, BoxFuture, Replay, Request, Response};
use crate::error::{Error, ErrorKind};
use crate::exchange::Exchange;
use crate::pipeline::next::PendingChecks;
use crate::pipeline::{Answer, Pipeline};
use crate::reply::is_for_error;
use http::header::{ACCESS_CONTROL_ALLOW_ORIGIN, ACCESS_CONTROL_REQUEST_METHOD};
use http::request::Parts;
use http::{Method, StatusCode, Uri};
use http_body::Body as _;
use parking_lot::Mutex;
use std::future::ready;
use std::sync::{Arc, Weak};

type ResponseFuture = BoxFuture<Result<Response, BoxError>>;

/// When an entry responds before the end of the stack.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EarlyResponse {
    /// The entry responds to every request, so the checks run before it.
    Always,
    /// The entry may respond, so the checks run after it has done so.
    Possible {
        /// Whether a later entry authenticates requests. An early response skips that entry, so a
        /// handler must neither change data nor redirect.
        precedes_authentication: bool,
    },
}

impl EarlyResponse {
    /// Adds an entry to a stack. `entry` applies its hooks and layers.
    pub fn around(self, entry: impl FnOnce(Pipeline) -> Pipeline, inner: Pipeline) -> Pipeline {
        match self {
            Self::Always => Pipeline::of(ChecksFirst(entry(inner))),
            Self::Possible {
                precedes_authentication,
            } => Pipeline::of(ChecksAfterResponse {
                entry: entry(Pipeline::of(PassedOn(inner))),
                precedes_authentication,
            }),
        }
    }
}

/// A response extension that marks a rejection by authentication, whatever its status.
#[derive(Clone, Copy)]
pub struct Challenge;

struct ChecksFirst(Pipeline);

impl Answer for ChecksFirst {
    fn answer(&self, mut req: Request) -> ResponseFuture {
        self.answer_in(Exchange::ensure(&mut req), req)
    }

    fn answer_in(&self, ctx: Exchange, req: Request) -> ResponseFuture {
        match PendingChecks::of(&ctx) {
            Some(checks) => checks.run(ctx, self.0.clone(), req),
            None => self.0.answer_in(ctx, req),
        }
    }
}

/// The request as it reached the entry, which consumes the original.
struct SavedRequest {
    head: Parts,
    /// `None` for an empty body.
    body: Option<Replay>,
}

/// Holds the request until the entry passes it on. The call has only a weak reference, because the
/// request may contain the exchange.
type SavedSlot = Mutex<Option<SavedRequest>>;

struct ChecksAfterResponse {
    entry: Pipeline,
    precedes_authentication: bool,
}

impl Answer for ChecksAfterResponse {
    fn answer(&self, mut req: Request) -> ResponseFuture {
        self.answer_in(Exchange::ensure(&mut req), req)
    }

    fn answer_in(&self, ctx: Exchange, req: Request) -> ResponseFuture {
        let Some(checks) = PendingChecks::of(&ctx) else {
            return self.entry.answer_in(ctx, req);
        };
        let (head, mut body) = req.into_parts();
        let mut replay = None;
        if !body.is_end_stream() {
            let recorded = replay.insert(Replay::new(body, ctx.max_buffered_body()));
            body = Body::new(recorded.attempt());
        }
        let slot = Arc::new(SavedSlot::new(Some(SavedRequest {
            head: head.clone(),
            body: replay,
        })));
        ctx.locals().insert(Arc::downgrade(&slot));
        let req = Request::from_parts(head, body);
        let response = self.entry.answer_in(ctx.clone(), req);
        let entry = self.entry.clone();
        let precedes_authentication = self.precedes_authentication;
        Box::pin(async move {
            let response = response.await?;
            let saved = slot.lock().take();
            let Some(saved) =
                saved.filter(|saved| needs_checks(&saved.head, &response, precedes_authentication))
            else {
                return Ok(response);
            };
            Box::pin(check(
                ctx,
                checks,
                saved,
                entry,
                response,
                precedes_authentication,
            ))
            .await
        })
    }
}

/// The inner stack of a [`ChecksAfterResponse`]. Drops the saved request.
struct PassedOn(Pipeline);

impl Answer for PassedOn {
    fn answer(&self, mut req: Request) -> ResponseFuture {
        self.answer_in(Exchange::ensure(&mut req), req)
    }

    fn answer_in(&self, ctx: Exchange, req: Request) -> ResponseFuture {
        let slot = ctx.locals().remove::<Weak<SavedSlot>>();
        let saved = slot.and_then(|slot| slot.upgrade()?.lock().take());
        if let Some(body) = saved.and_then(|saved| saved.body) {
            body.stop_buffering();
        }
        self.0.answer_in(ctx, req)
    }
}

/// Returns whether an early response admits the request.
fn needs_checks(request: &Parts, response: &Response, precedes_authentication: bool) -> bool {
    // No function may change data for a request that has skipped authentication, or that is
    // redirected, possibly to a login page.
    let may_be_rejected_write =
        (is_redirect(response) || precedes_authentication) && !request.method.is_safe();
    // Browsers send no credentials with a preflight.
    let is_preflight_response = request.method == Method::OPTIONS
        && request.headers.contains_key(ACCESS_CONTROL_REQUEST_METHOD)
        && response.headers().contains_key(ACCESS_CONTROL_ALLOW_ORIGIN)
        && response.body().size_hint().exact() == Some(0);
    !(is_rejection(response) || may_be_rejected_write || is_preflight_response)
}

fn is_rejection(response: &Response) -> bool {
    let grpc_status = response.headers().get(crate::grpc::STATUS);
    response.status() >= StatusCode::BAD_REQUEST
        || grpc_status.is_some_and(|status| status != "0")
        || is_for_error(response)
        || response.extensions().get::<Challenge>().is_some()
}

fn is_redirect(response: &Response) -> bool {
    response.status().is_redirection() && response.status() != StatusCode::NOT_MODIFIED
}

/// Gives an entry's response to the first call for the same URL. Other calls pass through the
/// entry, so that a check cannot mistake the response for the result of its own subrequest.
struct UncheckedResponse {
    method: Method,
    uri: Uri,
    response: Arc<Mutex<Option<Response>>>,
    entry: Pipeline,
}

/// Runs the checks for the response of `entry`. They can reject the request, but their own content
/// never replaces that response, because it may be a login page or may have skipped later entries.
async fn check(
    ctx: Exchange,
    mut checks: PendingChecks,
    saved: SavedRequest,
    entry: Pipeline,
    response: Response,
    precedes_authentication: bool,
) -> Result<Response, BoxError> {
    let was_redirected = is_redirect(&response);
    let (head, body) = response.into_parts();
    let content = Replay::new(body, ctx.max_buffered_body());
    let copy = Response::from_parts(head.clone(), Body::new(content.attempt()));
    let unused = Arc::new(Mutex::new(Some(copy)));
    let responder = Pipeline::of(UncheckedResponse {
        method: saved.head.method.clone(),
        uri: saved.head.uri.clone(),
        response: unused.clone(),
        entry,
    });
    loop {
        let body = saved.body.as_ref().map(Replay::rewound);
        let req = Request::from_parts(saved.head.clone(), body.unwrap_or_default());
        let checked = checks.run(ctx.clone(), responder.clone(), req).await?;
        if is_rejection(&checked) {
            return Ok(checked);
        }
        if is_redirect(&checked) && !was_redirected {
            // The redirect may lead to a login page, or to content for authenticated clients.
            if precedes_authentication {
                let cause =
                    "a request handler has redirected a request that has skipped authentication";
                return Err(Error::new(ErrorKind::Forbidden).with_cause(cause).into());
            }
            return Ok(checked);
        }
        // If a handler has served its own content, the checks after it have not decided yet. Asking
        // them can run that handler again, which only a safe method allows.
        let is_undecided = unused.lock().is_some() && saved.head.method.is_safe();
        if !is_undecided || !checks.skip_first() {
            return Ok(Response::from_parts(head, content.rewound()));
        }
    }
}

impl Answer for UncheckedResponse {
    fn answer(&self, req: Request) -> ResponseFuture {
        let is_same =
            *req.method() == self.method && req.uri().path_and_query() == self.uri.path_and_query();
        let response = self.response.lock().take_if(|_| is_same);
        match response {
            Some(response) => Box::pin(ready(Ok(response))),
            None => self.entry.answer(req),
        }
    }
}
