//! Limits authentication failures per IP address, for rate limits that authentication has moved in
//! front of.
//!
//! Once an IP address exhausts the limit, even valid credentials are rejected, because a different
//! response would confirm a guess. The limit is checked again after authentication, during which
//! many parallel guesses may have failed. Reserving a token up front would instead reject
//! concurrent valid requests.

use crate::gcra::Rate;
use crate::{Count, Limiter, Period, RateLimitConfig};
use dgate_core::pipeline::Answer;
use dgate_core::plugin::AuthenticationObserver;
use dgate_core::reply::CallOutcome;
use dgate_core::units::Duration;
use dgate_core::{
    BoxError, BoxFuture, Error, ErrorKind, Exchange, Pipeline, PipelineLayer, Request, Response,
};
use http::HeaderMap;
use std::future::ready;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use tower_layer::layer_fn;

type ResponseFuture = BoxFuture<Result<Response, BoxError>>;

/// Returns the limit on failures for an enforced quota of requests, with its period as the window.
/// A consumer's quota has none, because a few wrong keys would block an IP address for a month.
pub(crate) fn rate_for_quota(config: &RateLimitConfig) -> Option<RateLimitConfig> {
    const DAY: u64 = 24 * 60 * 60;

    if !config.enforce || config.count != Count::Requests || config.is_by_consumer() {
        return None;
    }
    let seconds: u64 = match config.period? {
        Period::Minute => 60,
        Period::Hour => 60 * 60,
        Period::Day => DAY,
        _ => 30 * DAY,
    };
    let mut rate = config.clone();
    rate.window = Duration::from_secs(seconds);
    // Nobody can exhaust a quota that exceeds the highest rate.
    Rate::new(rate.limit.get(), rate.window.get(), 1)?;
    Some(rate)
}

/// Returns the layers to place around authentication.
pub(crate) fn monitoring_layers(limiter: &Arc<Limiter>) -> AuthenticationObserver {
    let for_before = limiter.clone();
    let for_after = limiter.clone();
    let before = move |inner| {
        Pipeline::of(BeforeAuth {
            limiter: for_before.clone(),
            inner,
        })
    };
    let after = move |inner| {
        Pipeline::of(AfterAuth {
            limiter: for_after.clone(),
            inner,
        })
    };
    AuthenticationObserver::new(
        PipelineLayer::new(layer_fn(before)),
        PipelineLayer::new(layer_fn(after)),
    )
}

impl Limiter {
    /// Returns an error if the client's IP address has exhausted the limit on failures.
    fn failures_error(&self, ctx: &Exchange) -> Option<Error> {
        let verdict = self.auth_failures.check_exhausted(ctx, &HeaderMap::new())?;
        Some(self.limit_error(verdict))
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
    limiter: Arc<Limiter>,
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
                .limiter
                .auth_failures
                .count_locally_and_in_cluster(&self.ctx, &HeaderMap::new())
                .await;
            if !verdict.allowed() {
                return Err(self.limiter.limit_error(verdict).into());
            }
        }
        Ok(result?)
    }
}

impl Drop for Attempt {
    fn drop(&mut self) {
        if !self.has_ended && !self.has_passed() {
            self.limiter
                .auth_failures
                .count_locally(&self.ctx, &HeaderMap::new());
        }
    }
}

/// Runs before authentication. Rejects blocked IP addresses and counts failed attempts.
struct BeforeAuth {
    limiter: Arc<Limiter>,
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
        if let Some(error) = self.limiter.failures_error(&ctx) {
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
            limiter: self.limiter.clone(),
            ctx,
            has_passed,
            has_ended: false,
        };
        Box::pin(attempt.finish(future))
    }
}

/// Runs after successful authentication. Marks the attempt as passed and checks the limit again.
struct AfterAuth {
    limiter: Arc<Limiter>,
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
        match self.limiter.failures_error(&ctx) {
            Some(error) => Box::pin(ready(Err(error.into()))),
            None => self.inner.answer_in(ctx, req),
        }
    }
}
