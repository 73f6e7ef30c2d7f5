//! Keeps a move from letting a later entry serve past a *guard*, a request handler that may reject
//! requests.
//!
//! The route compiler may move a guard behind entries that are listed after it. Those entries can
//! reject a request, redirect it, or respond to a preflight. Any other response is an error, unless
//! the guard has admitted the request. Each call reports whether that is so.

use super::request_handler::HandlerLayer;
use crate::body::{Body, BoxError, BoxFuture, Request, Response};
use crate::error::{Error, ErrorKind};
use crate::exchange::{CallRecord, Exchange, RespondedBy};
use crate::pipeline::{Answer, Pipeline, PipelineLayer};
use http::header::{
    ACCESS_CONTROL_ALLOW_ORIGIN, ACCESS_CONTROL_REQUEST_METHOD, CONTENT_LENGTH, LOCATION,
};
use http::{HeaderMap, Method, StatusCode, Uri};
use http_body::Body as _;
use std::future::ready;
use std::sync::Arc;
use tower_layer::Layer;

type ResponseFuture = BoxFuture<Result<Response, BoxError>>;

/// A response extension that marks a rejection by authentication, whatever its status.
#[derive(Clone, Copy)]
pub struct Challenge;

/// Wraps the stack that starts with an entry that has overtaken a guard. `cause` is logged if the
/// entry serves past it.
pub fn overtaking(cause: &str, stack: Pipeline) -> Pipeline {
    Pipeline::of(Overtaking {
        cause: cause.into(),
        stack,
    })
}

/// Adds a guard that an entry has overtaken.
pub fn overtaken(guard: &HandlerLayer, inner: Pipeline) -> Pipeline {
    Pipeline::of(Overtaken {
        name: guard.name().into(),
        stack: guard.layer(admitting(inner)),
    })
}

/// Lets `guards` decide who gets a redirect of the entry that has overtaken them, because its
/// location may be a secret. The entry starts `stack`.
///
/// The redirect may also lead to a login page, and a guard may be a function that changes data. So
/// only requests with a safe method are checked.
pub fn with_checked_redirects(guards: Vec<PipelineLayer>, stack: Pipeline) -> Pipeline {
    let guards = guards.into();
    Pipeline::of(CheckedRedirects { guards, stack })
}

/// Admits the requests that reach `inner`, until a guard in it has to decide.
pub fn admitting(inner: Pipeline) -> Pipeline {
    Pipeline::of(Admitting(inner))
}

struct Overtaking {
    cause: Arc<str>,
    stack: Pipeline,
}

impl Answer for Overtaking {
    fn answer(&self, mut req: Request) -> ResponseFuture {
        self.answer_in(Exchange::ensure(&mut req), req)
    }

    fn answer_in(&self, ctx: Exchange, req: Request) -> ResponseFuture {
        // Browsers send no credentials with a preflight.
        let is_preflight = req.method() == Method::OPTIONS
            && req.headers().contains_key(ACCESS_CONTROL_REQUEST_METHOD);
        ctx.set_admitted(false);
        let response = self.stack.answer_in(ctx.clone(), req);
        let cause = self.cause.clone();
        Box::pin(async move {
            let response = response.await?;
            let is_exempt = is_preflight && is_preflight_response(&response);
            if ctx.is_admitted() || !serves(&response) || is_exempt {
                return Ok(response);
            }
            let reason =
                "an entry has responded before an earlier request handler has admitted the request";
            let error =
                Error::from_setting(ErrorKind::Internal, "the order of the plugins", reason);
            Err(error.with_cause(cause.to_string()).into())
        })
    }
}

struct Overtaken {
    name: Arc<str>,
    stack: Pipeline,
}

impl Answer for Overtaken {
    fn answer(&self, mut req: Request) -> ResponseFuture {
        self.answer_in(Exchange::ensure(&mut req), req)
    }

    fn answer_in(&self, ctx: Exchange, req: Request) -> ResponseFuture {
        ctx.set_admitted(false);
        let response = self.stack.answer_in(ctx.clone(), req);
        let name = self.name.clone();
        Box::pin(async move {
            let result = response.await;
            let extensions = match &result {
                Ok(response) if serves(response) => {
                    ctx.set_admitted(true);
                    return result;
                }
                Ok(response) => Some(response.extensions()),
                Err(error) => error.downcast_ref().map(Error::attachments),
            };
            // A guard may reject the request after a subrequest.
            let record = extensions.map(|all| CallRecord::for_result(&ctx, all));
            if record.is_none_or(|record| record.responded_by.is_handler(&name)) {
                ctx.set_admitted(false);
            }
            result
        })
    }
}

struct CheckedRedirects {
    guards: Arc<[PipelineLayer]>,
    stack: Pipeline,
}

impl Answer for CheckedRedirects {
    fn answer(&self, mut req: Request) -> ResponseFuture {
        self.answer_in(Exchange::ensure(&mut req), req)
    }

    fn answer_in(&self, ctx: Exchange, req: Request) -> ResponseFuture {
        if !req.method().is_safe() {
            return self.stack.answer_in(ctx, req);
        }
        let (head, body) = req.into_parts();
        let mut copy = Request::from_parts(head.clone(), Body::empty());
        let (guards, stack) = (self.guards.clone(), self.stack.clone());
        let response = stack.answer_in(ctx.clone(), Request::from_parts(head, body));
        Box::pin(async move {
            let response = response.await?;
            if ctx.is_admitted() || !is_own_redirect(&ctx, &response) {
                return Ok(response);
            }
            let mut checks = Pipeline::of(Redirect {
                uri: copy.uri().clone(),
                status: response.status(),
                headers: response.headers().clone(),
                stack,
            });
            for guard in guards.iter().rev() {
                checks = guard.layer(checks);
            }
            let checked = checks.answer_in(ctx.new_call(&mut copy), copy).await?;
            let is_same = checked.status() == response.status()
                && checked.headers().get(LOCATION) == response.headers().get(LOCATION);
            // A function's content never replaces the redirect.
            if is_same || serves(&checked) {
                ctx.set_admitted(true);
                return Ok(response);
            }
            Ok(checked)
        })
    }
}

/// Whether a response is a redirect that neither authentication nor a request handler has made.
fn is_own_redirect(ctx: &Exchange, response: &Response) -> bool {
    response.status().is_redirection()
        && !serves(response)
        && response.extensions().get::<Challenge>().is_none()
        && !matches!(
            CallRecord::for_result(ctx, response.extensions()).responded_by,
            RespondedBy::Handler(_) | RespondedBy::Replacement(_)
        )
}

/// Repeats a redirect for its URI. A guard's other requests go to `stack`.
struct Redirect {
    uri: Uri,
    status: StatusCode,
    headers: HeaderMap,
    stack: Pipeline,
}

impl Answer for Redirect {
    fn answer(&self, req: Request) -> ResponseFuture {
        if req.uri().path_and_query() != self.uri.path_and_query() {
            return self.stack.answer(req);
        }
        let mut response = Response::new(Body::empty());
        *response.status_mut() = self.status;
        *response.headers_mut() = self.headers.clone();
        response.headers_mut().remove(CONTENT_LENGTH);
        Box::pin(ready(Ok(response)))
    }
}

struct Admitting(Pipeline);

impl Answer for Admitting {
    fn answer(&self, mut req: Request) -> ResponseFuture {
        self.answer_in(Exchange::ensure(&mut req), req)
    }

    fn answer_in(&self, ctx: Exchange, req: Request) -> ResponseFuture {
        ctx.set_admitted(true);
        self.0.answer_in(ctx, req)
    }
}

/// Returns whether a response is neither a rejection nor a redirect.
fn serves(response: &Response) -> bool {
    let status = response.status();
    let grpc_status = response.headers().get(crate::grpc::STATUS);
    (status < StatusCode::MULTIPLE_CHOICES || status == StatusCode::NOT_MODIFIED)
        && grpc_status.is_none_or(|status| status == "0")
        && response.extensions().get::<Challenge>().is_none()
}

fn is_preflight_response(response: &Response) -> bool {
    response.headers().contains_key(ACCESS_CONTROL_ALLOW_ORIGIN)
        && response.body().size_hint().exact() == Some(0)
}
