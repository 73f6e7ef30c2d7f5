//! Limits authentication failures per IP address, for rate limits that the gateway reorders to run
//! after authentication.
//!
//! Once an IP address exhausts the limit, even valid credentials are rejected, because a different
//! response would confirm a guess. The limit is checked again after authentication, during which
//! many parallel guesses may have failed. Reserving a token up front would instead reject
//! concurrent valid requests.

use crate::Limiter;
use crate::counter::Counter;
use dgate_core::pipeline::Answer;
use dgate_core::plugin::AuthenticationObserver;
use dgate_core::reply::CallOutcome;
use dgate_core::{
    BoxError, BoxFuture, Error, ErrorKind, Exchange, Pipeline, PipelineLayer, Request, Response,
};
use http::HeaderMap;
use std::future::ready;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use tower_layer::layer_fn;

type ResponseFuture = BoxFuture<Result<Response, BoxError>>;

/// Returns the layers to place around authentication, or `None` for a limit that is never
/// reordered.
pub(crate) fn monitoring_layers(limiter: &Arc<Limiter>) -> Option<AuthenticationObserver> {
    let failures = Arc::new(FailureLimit {
        counter: limiter.auth_failures.clone()?,
        limiter: limiter.clone(),
    });
    let for_before = failures.clone();
    let before = move |inner| {
        Pipeline::of(BeforeAuth {
            failures: for_before.clone(),
            inner,
        })
    };
    let after = move |inner| {
        Pipeline::of(AfterAuth {
            failures: failures.clone(),
            inner,
        })
    };
    Some(AuthenticationObserver::new(
        PipelineLayer::new(layer_fn(before)),
        PipelineLayer::new(layer_fn(after)),
    ))
}

struct FailureLimit {
    counter: Arc<Counter>,
    limiter: Arc<Limiter>,
}

impl FailureLimit {
    /// Returns an error if the client's IP address has exhausted the limit.
    fn limit_error(&self, ctx: &Exchange) -> Option<Error> {
        let verdict = self.counter.check_exhausted(ctx, &HeaderMap::new())?;
        Some(self.limiter.limit_error(verdict))
    }
}

/// Request state through which [`AfterAuth`] tells [`BeforeAuth`] that authentication succeeded.
struct AuthStatus {
    has_passed: Arc<AtomicBool>,
    /// The state of an enclosing rate limit that monitors the same authentication plugin.
    outer: Option<Arc<AuthStatus>>,
}

/// An authentication attempt in progress. It counts as failed if the client disconnects, because
/// the delay alone can reveal a wrong guess.
struct Attempt {
    failures: Arc<FailureLimit>,
    ctx: Exchange,
    has_passed: Arc<AtomicBool>,
    has_ended: bool,
}

impl Attempt {
    fn has_passed(&self) -> bool {
        self.has_passed.load(Relaxed)
    }

    async fn finish(mut self, future: ResponseFuture) -> Result<Response, BoxError> {
        let result = future.await;
        self.has_ended = true;
        if self.has_passed() {
            return result;
        }
        let ending = CallOutcome::from_result(&self.ctx, &result);
        let result = result.map_err(Error::classify);
        // Outages do not count as failures. A service's own 500 response does, because some
        // services return it for wrong credentials.
        let error_status = match &result {
            Ok(_) => ending.error.map(ErrorKind::status),
            Err(error) => Some(error.status()),
        };
        let is_outage = error_status.is_some_and(|status| status.is_server_error());
        if !is_outage {
            let verdict = self
                .failures
                .counter
                .count_locally_and_in_cluster(&self.ctx, &HeaderMap::new())
                .await;
            if !verdict.allowed() {
                return Err(self.failures.limiter.limit_error(verdict).into());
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

/// Runs before authentication. Rejects blocked IP addresses and counts failed attempts.
struct BeforeAuth {
    failures: Arc<FailureLimit>,
    inner: Pipeline,
}

impl Answer for BeforeAuth {
    fn answer(&self, mut req: Request) -> ResponseFuture {
        self.answer_in(Exchange::ensure(&mut req), req)
    }

    fn answer_in(&self, ctx: Exchange, req: Request) -> ResponseFuture {
        if ctx.is_shadow() {
            return self.inner.answer_in(ctx, req);
        }
        if let Some(error) = self.failures.limit_error(&ctx) {
            return Box::pin(ready(Err(error.into())));
        }
        let has_passed = Arc::<AtomicBool>::default();
        ctx.set_call_var(AuthStatus {
            has_passed: has_passed.clone(),
            outer: ctx.call_var(),
        });
        let future = self.inner.answer_in(ctx.clone(), req);
        // Most authentication plugins complete synchronously.
        if has_passed.load(Relaxed) {
            return future;
        }
        let attempt = Attempt {
            failures: self.failures.clone(),
            ctx,
            has_passed,
            has_ended: false,
        };
        Box::pin(attempt.finish(future))
    }
}

/// Runs after successful authentication. Marks the attempt as passed and checks the limit again.
struct AfterAuth {
    failures: Arc<FailureLimit>,
    inner: Pipeline,
}

impl Answer for AfterAuth {
    fn answer(&self, mut req: Request) -> ResponseFuture {
        self.answer_in(Exchange::ensure(&mut req), req)
    }

    fn answer_in(&self, ctx: Exchange, req: Request) -> ResponseFuture {
        if ctx.is_shadow() {
            return self.inner.answer_in(ctx, req);
        }
        let innermost = ctx.call_var::<AuthStatus>();
        for status in std::iter::successors(innermost.as_deref(), |inner| inner.outer.as_deref()) {
            status.has_passed.store(true, Relaxed);
        }
        match self.failures.limit_error(&ctx) {
            Some(error) => Box::pin(ready(Err(error.into()))),
            None => self.inner.answer_in(ctx, req),
        }
    }
}
