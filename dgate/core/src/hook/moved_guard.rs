//! Keeps a move from letting a later entry serve past a *guard*, a request handler that may reject
//! requests.
//!
//! The route compiler may move a guard behind entries that are listed after it. Those entries can
//! reject a request, redirect it, or respond to a preflight. Any other response is an error, unless
//! the guard has admitted the request. Each call reports whether that is so.

use crate::body::{BoxError, BoxFuture, Request, Response};
use crate::error::{Error, ErrorKind};
use crate::exchange::Exchange;
use crate::pipeline::{Answer, Pipeline};
use http::header::{ACCESS_CONTROL_ALLOW_ORIGIN, ACCESS_CONTROL_REQUEST_METHOD};
use http::{Method, StatusCode};
use http_body::Body as _;
use std::sync::Arc;

type ResponseFuture = BoxFuture<Result<Response, BoxError>>;

/// A response extension that marks a rejection by authentication, whatever its status.
#[derive(Clone, Copy)]
pub struct Challenge;

/// Wraps the stack that starts with `entry`, which has overtaken `guard`.
pub fn overtaking(entry: &str, guard: &str, stack: Pipeline) -> Pipeline {
    let cause = format!(
        "`{entry}` has served a request that the request handler of `{guard}` has not admitted, because that handler runs later: list `{entry}` first if its response is for every client, or else respond in its request handler"
    );
    Pipeline::of(Overtaking {
        cause: cause.into(),
        stack,
    })
}

/// Adds a guard that an entry has overtaken. `handler` applies the guard to its inner service.
pub fn overtaken(handler: impl FnOnce(Pipeline) -> Pipeline, inner: Pipeline) -> Pipeline {
    Pipeline::of(Overtaken(handler(admitting(inner))))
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

struct Overtaken(Pipeline);

impl Answer for Overtaken {
    fn answer(&self, mut req: Request) -> ResponseFuture {
        self.answer_in(Exchange::ensure(&mut req), req)
    }

    fn answer_in(&self, ctx: Exchange, req: Request) -> ResponseFuture {
        ctx.set_admitted(false);
        let response = self.0.answer_in(ctx.clone(), req);
        Box::pin(async move {
            let response = response.await?;
            if serves(&response) {
                ctx.set_admitted(true);
            }
            Ok(response)
        })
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
