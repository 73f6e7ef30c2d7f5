//! Counts failed logins by address, for a limit that the gateway has moved behind a login.
//!
//! An address that has used up the limit is refused whatever it sends, because any other response would tell it that a
//! guess was right. It is checked again after the login, which may have taken long enough for many parallel guesses.
//! Taking a token first and returning it would instead refuse valid requests that arrive together.

use crate::Limiter;
use crate::counter::Counter;
use dgate_core::pipeline::Answer;
use dgate_core::plugin::LoginWatch;
use dgate_core::reply::Ending;
use dgate_core::{
    BoxError, BoxFuture, Error, ErrorKind, Exchange, Pipeline, PipelineLayer, Request, Response,
};
use http::HeaderMap;
use std::future::ready;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use tower_layer::layer_fn;

type ResponseFuture = BoxFuture<Result<Response, BoxError>>;

/// The layers around a login. `None` for a limit that never moves.
pub(crate) fn watch(limiter: &Arc<Limiter>) -> Option<LoginWatch> {
    let failures = Arc::new(Failures {
        counter: limiter.failed_logins.clone()?,
        limiter: limiter.clone(),
    });
    let for_before = failures.clone();
    let before = move |inner| {
        Pipeline::of(BeforeLogin {
            failures: for_before.clone(),
            inner,
        })
    };
    let after = move |inner| {
        Pipeline::of(AfterLogin {
            failures: failures.clone(),
            inner,
        })
    };
    Some(LoginWatch::new(
        PipelineLayer::new(layer_fn(before)),
        PipelineLayer::new(layer_fn(after)),
    ))
}

struct Failures {
    counter: Arc<Counter>,
    limiter: Arc<Limiter>,
}

impl Failures {
    /// The error for an address that has used up the limit.
    fn refusal(&self, ctx: &Exchange) -> Option<Error> {
        let verdict = self.counter.exhausted(ctx, &HeaderMap::new())?;
        Some(self.limiter.refusal(verdict))
    }
}

/// A call variable that records whether the current attempt has reached its [`AfterLogin`].
struct Admission {
    has_passed: Arc<AtomicBool>,
    /// The attempt of another limit that may watch the same plugin.
    outer: Option<Arc<Admission>>,
}

/// A login in progress. It counts as failed if the client leaves, because the delay alone can show that a guess was wrong.
struct Attempt {
    failures: Arc<Failures>,
    ctx: Exchange,
    has_passed: Arc<AtomicBool>,
    has_ended: bool,
}

impl Attempt {
    fn has_passed(&self) -> bool {
        self.has_passed.load(Relaxed)
    }

    async fn finish(mut self, answer: ResponseFuture) -> Result<Response, BoxError> {
        let result = answer.await;
        self.has_ended = true;
        if self.has_passed() {
            return result;
        }
        let ending = Ending::from_result(&self.ctx, &result);
        let result = result.map_err(Error::classify);
        // An outage says nothing about the credential. But some services answer a wrong one with 500.
        let error_status = match &result {
            Ok(_) => ending.error.map(ErrorKind::status),
            Err(error) => Some(error.status()),
        };
        let is_outage = error_status.is_some_and(|status| status.is_server_error());
        if !is_outage {
            let verdict = self
                .failures
                .counter
                .count_everywhere(&self.ctx, &HeaderMap::new())
                .await;
            if !verdict.allowed() {
                return Err(self.failures.limiter.refusal(verdict).into());
            }
        }
        Ok(result?)
    }
}

impl Drop for Attempt {
    fn drop(&mut self) {
        if !self.has_ended && !self.has_passed() {
            self.failures
                .counter
                .count_locally(&self.ctx, &HeaderMap::new());
        }
    }
}

struct BeforeLogin {
    failures: Arc<Failures>,
    inner: Pipeline,
}

impl Answer for BeforeLogin {
    fn answer(&self, mut req: Request) -> ResponseFuture {
        self.answer_in(Exchange::ensure(&mut req), req)
    }

    fn answer_in(&self, ctx: Exchange, req: Request) -> ResponseFuture {
        if ctx.is_shadow() {
            return self.inner.answer_in(ctx, req);
        }
        if let Some(error) = self.failures.refusal(&ctx) {
            return Box::pin(ready(Err(error.into())));
        }
        let has_passed = Arc::<AtomicBool>::default();
        ctx.set_call_var(Admission {
            has_passed: has_passed.clone(),
            outer: ctx.call_var(),
        });
        let answer = self.inner.answer_in(ctx.clone(), req);
        // Most logins decide without waiting.
        if has_passed.load(Relaxed) {
            return answer;
        }
        let attempt = Attempt {
            failures: self.failures.clone(),
            ctx,
            has_passed,
            has_ended: false,
        };
        Box::pin(attempt.finish(answer))
    }
}

struct AfterLogin {
    failures: Arc<Failures>,
    inner: Pipeline,
}

impl Answer for AfterLogin {
    fn answer(&self, mut req: Request) -> ResponseFuture {
        self.answer_in(Exchange::ensure(&mut req), req)
    }

    fn answer_in(&self, ctx: Exchange, req: Request) -> ResponseFuture {
        if ctx.is_shadow() {
            return self.inner.answer_in(ctx, req);
        }
        let innermost = ctx.call_var::<Admission>();
        for admission in std::iter::successors(innermost.as_deref(), |inner| inner.outer.as_deref())
        {
            admission.has_passed.store(true, Relaxed);
        }
        match self.failures.refusal(&ctx) {
            Some(error) => Box::pin(ready(Err(error.into()))),
            None => self.inner.answer_in(ctx, req),
        }
    }
}
