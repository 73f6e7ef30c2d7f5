//! Limits the number of concurrent requests. The limit, its queue, the queue timeout and load
//! shedding are one layer.
//!
//! A request holds its slot until the response body ends or is dropped. An upgrade (101) releases
//! the slot.

use crate::body::{BoxError, BoxFuture, Request, Response, hold};
use crate::concurrency_limiter::{AdmissionLimits, Allowance, ConcurrencyLimiter, Permit};
use crate::error::{Error, ErrorKind};
use crate::exchange::Exchange;
use crate::exchange::features::live_trace;
use crate::exchange::features::queue_time::QueueTime;
use crate::pipeline::CompatibleService;
use crate::pipeline::step::{self, Call, Step, TowerStep};
use crate::units::Duration;
use http::{HeaderValue, header};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use std::task::{Context, Poll};
use tokio::time::Instant;
use tower_layer::Layer;
use tower_service::Service;

/// A limit on concurrent requests. Excess requests get 503 `overloaded` with `Retry-After`.
#[non_exhaustive]
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct MaxInflightConfig {
    /// Maximum number of concurrent requests. A request counts until its response body ends.
    #[schemars(range(min = 1, max = 1_000_000))]
    pub limit: u32,
    /// Maximum number of requests that can wait for a free slot. Default 0.
    #[serde(default)]
    #[schemars(range(max = 1_000_000))]
    pub queue: u32,
    /// Maximum time that a request waits in the queue. Default 1s, because clients often disconnect
    /// after a longer wait.
    #[serde(default = "default_queue_timeout")]
    pub queue_timeout: Duration,
}

fn default_queue_timeout() -> Duration {
    Duration::from_secs(1)
}

impl MaxInflightConfig {
    /// Sets the maximum number of concurrent requests, without a queue.
    pub fn new(limit: u32) -> Self {
        Self {
            limit,
            queue: 0,
            queue_timeout: default_queue_timeout(),
        }
    }
    /// Allows up to `places` requests to wait in a queue, with `longest` as the queue timeout.
    pub fn queue(mut self, places: u32, longest: std::time::Duration) -> Self {
        self.queue = places;
        self.queue_timeout = longest.into();
        self
    }
}

/// The shared state of a concurrency limit, which tracks in-flight and queued requests.
#[derive(Debug)]
pub struct Inflight {
    config: MaxInflightConfig,
    allowance: Allowance,
    places: Arc<ConcurrencyLimiter>,
}

/// A slot in a concurrency limit, released when dropped.
#[doc(alias = "Permit")]
#[derive(Debug)]
pub struct Place {
    _place: Permit,
}

impl Inflight {
    /// Creates a concurrency limit with all slots available.
    pub fn new(config: MaxInflightConfig) -> Self {
        Self {
            allowance: Allowance::new(config.limit, config.queue, config.queue_timeout.get()),
            places: Arc::default(),
            config,
        }
    }

    /// Shares the slots of `live`, so that the old and new versions of a service count against one
    /// limit during a rollout.
    pub(crate) fn sharing_with(self, live: &Self) -> Self {
        Self {
            allowance: self.allowance.sharing_with(&live.allowance),
            places: live.places.clone(),
            config: self.config,
        }
    }

    /// Returns the concurrency limit's configuration.
    pub fn config(&self) -> &MaxInflightConfig {
        &self.config
    }

    /// Number of requests in flight.
    pub fn in_flight(&self) -> usize {
        self.places.in_flight()
    }

    /// Number of waiting requests.
    pub fn waiting(&self) -> usize {
        self.places.waiting()
    }

    /// Waits for a free concurrency slot. Queued requests are served in arrival order.
    ///
    /// # Errors
    /// Returns [`ErrorKind::Overloaded`] if the queue is full or the queue timeout expires.
    pub async fn acquire(&self) -> Result<Place, Error> {
        self.enter_with_limits(self.allowance.limits_for(|| false))
            .await
    }

    async fn enter_with_limits(&self, limits: AdmissionLimits) -> Result<Place, Error> {
        let permit = self.places.acquire(limits).await;
        Ok(Place {
            _place: permit.ok_or_else(|| self.overloaded())?,
        })
    }

    /// Like [`Self::acquire`], but also records the queue time. A shadow request (a copy whose
    /// response the client never sees) takes no slot, and is discarded if none is free.
    pub(crate) async fn enter_for(&self, ctx: &Exchange) -> Result<Option<Place>, Error> {
        let limits = self.allowance.limits_for(|| ctx.is_candidate());
        if ctx.is_shadow() {
            if self.places.has_capacity(limits) {
                return Ok(None);
            }
            ctx.discard_shadow();
            return Err(self.overloaded());
        }
        if self.config.queue == 0 {
            return self.enter_with_limits(limits).await.map(Some);
        }

        let _queued = QueueWait {
            ctx,
            since: Instant::now(),
        };
        let span_guard = live_trace::start_span(ctx, "queue", "max_inflight");
        let permit = self.enter_with_limits(limits).await;
        if let Some(mut span_guard) = span_guard {
            if let Err(error) = &permit {
                span_guard.fail(error.kind(), error);
            }
            span_guard.end();
        }
        permit.map(Some)
    }

    /// A slot may become free at any moment, so `Retry-After` uses its smallest useful value, one
    /// second.
    #[cold]
    fn overloaded(&self) -> Error {
        let queue = match self.config.queue {
            0 => "there is no `queue`".to_owned(),
            length => format!(
                "the `queue` of {length} is full or its `queue_timeout` of {} has expired",
                self.config.queue_timeout
            ),
        };
        let limit = self.config.limit;
        let reason = format!("the `limit` of {limit} in flight is reached, and {queue}");
        Error::from_setting(
            ErrorKind::Overloaded,
            "`max_inflight` of the service",
            reason,
        )
        .with_header(header::RETRY_AFTER, HeaderValue::from_static("1"))
    }
}

/// Records the queue time when dropped, so that it is recorded even if the client disconnects.
struct QueueWait<'a> {
    ctx: &'a Exchange,
    since: Instant,
}

impl Drop for QueueWait<'_> {
    fn drop(&mut self) {
        QueueTime::add(self.ctx, self.since.elapsed());
    }
}

/// A layer that limits concurrent requests with [`MaxInflight`]. Clones of the layer share one
/// limit.
///
/// ```
/// use dgate_core::{Body, Error, Pipeline, layer::{MaxInflightConfig, MaxInflightLayer}};
/// use tower::{ServiceExt, service_fn};
/// # #[tokio::main(flavor = "current_thread", start_paused = true)] async fn main() {
/// let slow = service_fn(|_: dgate_core::Request| async {
///     tokio::time::sleep(std::time::Duration::from_secs(1)).await;
///     Ok::<_, dgate_core::BoxError>(dgate_core::Response::new(Body::empty()))
/// });
/// let stack = Pipeline::builder().layer(MaxInflightLayer::new(MaxInflightConfig::new(1))).service(slow);
/// let call = || stack.clone().oneshot(http::Request::new(Body::empty()));
/// let (first, second) = tokio::join!(call(), call());
/// assert_eq!(first.unwrap().status(), 200);
/// assert_eq!(Error::classify(second.unwrap_err()).code(), "overloaded");
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct MaxInflightLayer(Arc<Inflight>);

impl MaxInflightLayer {
    /// Creates the layer with a new limit.
    pub fn new(config: MaxInflightConfig) -> Self {
        Self::shared(Arc::new(Inflight::new(config)))
    }

    /// Creates the layer with a shared limit.
    pub fn shared(limit: Arc<Inflight>) -> Self {
        Self(limit)
    }
}

impl<S> Layer<S> for MaxInflightLayer {
    type Service = MaxInflight<S>;
    fn layer(&self, inner: S) -> MaxInflight<S> {
        MaxInflight {
            inner,
            limit: self.0.clone(),
        }
    }
}

/// The service created by [`MaxInflightLayer`].
#[derive(Clone, Debug)]
pub struct MaxInflight<S> {
    inner: S,
    limit: Arc<Inflight>,
}

impl<S: CompatibleService> Service<Request> for MaxInflight<S> {
    type Response = Response;
    type Error = BoxError;
    type Future = BoxFuture<Result<Response, BoxError>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), BoxError>> {
        self.inner.poll_ready(cx).map_err(Into::into)
    }

    fn call(&mut self, req: Request) -> Self::Future {
        let steps = MaxInflightLayer::shared(self.limit.clone()).layer(TowerStep);
        step::serve(steps, &mut self.inner, step::call_from_request(req))
    }
}

impl<X: Send, S: Step<X>> Step<X> for MaxInflight<S> {
    async fn run(&self, call: &mut Call, state: &mut X) -> Result<Response, BoxError> {
        let permit = self.limit.enter_for(&call.ctx).await?;
        let mut response = self.inner.run(call, state).await?;
        if let Some(permit) = permit {
            hold(&mut response, permit);
        }
        Ok(response)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::body::Body;
    use std::time::Duration;

    fn limit(limit: u32, queue: u32) -> Arc<Inflight> {
        let config = MaxInflightConfig::new(limit).queue(queue, Duration::from_millis(200));
        Arc::new(Inflight::new(config))
    }

    #[tokio::test(start_paused = true)]
    async fn queues_requests_and_rejects_the_rest() {
        let limit = limit(1, 1);
        let first = limit.acquire().await.expect("a free slot");
        let waiting = tokio::spawn({
            let limit = limit.clone();
            async move { limit.acquire().await.map(drop) }
        });
        while limit.waiting() == 0 {
            tokio::task::yield_now().await;
        }
        let error = limit.acquire().await.expect_err("the queue is full");
        assert_eq!(error.kind(), ErrorKind::Overloaded);
        assert_eq!(error.headers().len(), 1);
        drop(first);
        waiting.await.expect("no panic").expect("a free slot");
        assert_eq!((limit.in_flight(), limit.waiting()), (0, 0));
    }

    #[tokio::test(start_paused = true)]
    async fn waiting_times_out_and_frees_the_queue() {
        let limit = limit(1, 5);
        let held = limit.acquire().await.expect("a free slot");
        let begun = tokio::time::Instant::now();
        assert!(limit.acquire().await.is_err());
        assert_eq!(begun.elapsed(), Duration::from_millis(200));
        // The client disconnects while its request waits.
        let gone = tokio::time::timeout(Duration::from_millis(10), limit.acquire()).await;
        assert!(gone.is_err());
        drop(held);
        assert_eq!((limit.in_flight(), limit.waiting()), (0, 0));
        assert!(limit.acquire().await.is_ok());
    }

    #[tokio::test]
    async fn holds_a_slot_until_the_body_ends() {
        use http_body_util::BodyExt;
        let limit = limit(1, 0);
        let permit = limit.acquire().await.expect("a free slot");
        let mut response = Response::new(Body::from("text"));
        hold(&mut response, permit);
        assert_eq!(limit.in_flight(), 1);
        let mut body = response.into_body();
        body.frame().await.expect("a frame").expect("no error");
        assert_eq!(limit.in_flight(), 0);
        let permit = limit.acquire().await.expect("a free slot");
        let mut response = Response::new(Body::from("text"));
        hold(&mut response, permit);
        drop(response);
        assert_eq!(limit.in_flight(), 0);
    }
}
