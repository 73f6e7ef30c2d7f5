//! `concurrency-limit`: limits the number of concurrent requests per key.
//!
//! tower's `ConcurrencyLimit` is unsuitable here. It queues without a bound in `poll_ready`, and a
//! [`Pipeline`] does not propagate readiness. It also stops counting a
//! request when the response headers arrive, while the body is still streaming.
//!
//! ```
//! use dgate_core::{Body, Error, Exchange, Pipeline};
//! use dgate_plugin_concurrency_limit::{ConcurrencyLimitConfig, ConcurrencyLimitLayer};
//! use std::num::NonZeroU32;
//! use tower::ServiceExt;
//! # #[tokio::main(flavor = "current_thread")] async fn main() {
//! let config = ConcurrencyLimitConfig::new(NonZeroU32::MIN);
//! let stack = Pipeline::builder()
//!     .layer(ConcurrencyLimitLayer::new(config))
//!     .service(Pipeline::handler(|_: Exchange| async { "ok" }));
//! let request = || http::Request::new(Body::empty());
//! let first = stack.clone().oneshot(request()).await.unwrap(); // its body has not ended
//! let second = stack.clone().oneshot(request()).await.unwrap_err();
//! assert_eq!(Error::classify(second).status(), 503);
//! drop(first);
//! assert!(stack.oneshot(request()).await.is_ok());
//! # }
//! ```

mod slots;
mod zones;

use axum_core::response::IntoResponse;
use dgate_core::body::hold;
use dgate_core::concurrency_limiter::Allowance;
use dgate_core::pipeline::CompatibleService;
use dgate_core::plugin::{Behavior, CacheRole, Fact};
use dgate_core::units::Duration;
use dgate_core::{
    BoxError, BoxFuture, Error, ErrorKind, Exchange, HookLayer, Key, Pipeline, PipelineLayer,
    Plugin, Request, Response, Setup, plugin,
};
use http::{HeaderValue, header};
use schemars::JsonSchema;
use serde::Deserialize;
use slots::KeyedLimiters;
use std::num::NonZeroU32;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll};
use tower_layer::Layer;
use tower_service::Service;

/// Limits the number of requests in flight.
#[non_exhaustive]
#[derive(Clone, Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ConcurrencyLimitConfig {
    /// Maximum number of concurrent requests per key. A request counts until its response body
    /// ends.
    pub max_inflight: NonZeroU32,
    /// Maximum number of waiting requests per key. Default 0.
    #[serde(default)]
    pub queue: u32,
    /// Maximum time that a request waits in the queue. Default 1s.
    #[serde(default = "default_queue_timeout")]
    pub queue_timeout: Duration,
    /// The key to limit by: `global` (one limit for all requests), `client_ip` (the /64 network for
    /// IPv6), `consumer`, `metadata:NAME`, `header:NAME` or `route`. Requests without the consumer
    /// or header are limited by IP address. Default `global`.
    #[serde(default = "default_key")]
    pub by: Key,
    /// Name of a shared counter. Plugin entries in a namespace share the counter if their zone and
    /// other settings are the same.
    #[serde(default)]
    #[schemars(length(min = 1, max = 512))]
    pub zone: Option<String>,
}

fn default_queue_timeout() -> Duration {
    Duration::from_secs(1)
}

fn default_key() -> Key {
    Key::Global
}

impl ConcurrencyLimitConfig {
    /// Creates a configuration with one concurrency limit for all requests and no queue.
    pub fn new(max_inflight: NonZeroU32) -> Self {
        Self {
            max_inflight,
            queue: 0,
            queue_timeout: default_queue_timeout(),
            by: default_key(),
            zone: None,
        }
    }

    /// Allows up to `queue` requests to wait for a slot, each for at most `timeout`.
    pub fn queue(mut self, queue: u32, timeout: std::time::Duration) -> Self {
        self.queue = queue;
        self.queue_timeout = timeout.into();
        self
    }

    /// Sets the key by which requests are counted.
    pub fn by(mut self, key: Key) -> Self {
        self.by = key;
        self
    }

    fn allowance(&self) -> Allowance {
        Allowance::new(
            self.max_inflight.get(),
            self.queue,
            self.queue_timeout.get(),
        )
    }
}

/// Limits concurrent requests. Use it as a tower layer or as the `concurrency-limit` plugin. Clones
/// share one limit.
#[derive(Clone, Debug)]
pub struct ConcurrencyLimitLayer(Slots);

#[derive(Clone, Debug)]
enum Slots {
    Own(Arc<KeyedLimiters>),
    /// The slots of a zone belong to the gateway that the layer runs in.
    PerGateway {
        layer: HookLayer,
        /// The layer around a service's inner service. The first request creates it, because
        /// `Layer::layer` accepts any type.
        stack: Arc<OnceLock<Pipeline>>,
    },
}

impl ConcurrencyLimitLayer {
    /// Creates a concurrency limit layer from its configuration. In a gateway, a `zone` is shared
    /// with other layers and with configured routes.
    pub fn new(config: ConcurrencyLimitConfig) -> Self {
        if config.zone.is_some() {
            let layer =
                plugin::new::<Self>(config).expect("the plugin accepts every configuration");
            let stack = Arc::default();
            return Self(Slots::PerGateway { layer, stack });
        }
        let limiters = KeyedLimiters::new(config.by.clone(), config.allowance());
        Self(Slots::Own(Arc::new(limiters)))
    }
}

#[plugin]
impl Plugin for ConcurrencyLimitLayer {
    const NAME: &'static str = "concurrency-limit";
    const CACHE_ROLE: CacheRole = CacheRole::Outside;
    type Config = ConcurrencyLimitConfig;

    fn new(config: ConcurrencyLimitConfig, setup: &Setup) -> Result<Self, BoxError> {
        warn_about_ineffective_settings(&config, setup);
        setup.declare("", Behavior::RejectsWith(ErrorKind::Overloaded.status()));
        if let Some(fact) = Fact::from_key(&config.by) {
            setup.reads_even_if_hidden("/by", fact);
        }
        if let Key::Header(name) = &config.by
            && name.as_str().contains(['*', '^', '|', '~'])
        {
            let detail = "`by` takes one header name, not a wildcard or a regular expression: write the whole name";
            setup.warn_outdated("/by", detail);
        }
        if let Some(zone) = &config.zone {
            setup.needs_gateway("/zone", "each layer has its own slots");
            return Ok(Self(Slots::Own(zones::limiters(zone, &config, setup)?)));
        }
        // A rollout candidate shares the live version's limiters, so that the two limits do not add
        // up.
        let live = setup.handover.live::<KeyedLimiters>();
        let limiters = Arc::new(match live.filter(|live| *live.keys.by() == config.by) {
            Some(live) => KeyedLimiters::sharing_with(&live, config.allowance()),
            None => KeyedLimiters::new(config.by.clone(), config.allowance()),
        });
        setup.handover.offer(&limiters);
        Ok(Self(Slots::Own(limiters)))
    }

    fn layer(&self) -> Option<PipelineLayer> {
        Some(PipelineLayer::new(self.clone()))
    }
}

impl<S> Layer<S> for ConcurrencyLimitLayer {
    type Service = ConcurrencyLimit<S>;
    fn layer(&self, inner: S) -> ConcurrencyLimit<S> {
        let mut slots = self.0.clone();
        if let Slots::PerGateway { stack, .. } = &mut slots {
            // Each use of the layer has its own inner service.
            *stack = Arc::default();
        }
        ConcurrencyLimit { inner, slots }
    }
}

/// The service created by [`ConcurrencyLimitLayer`].
#[derive(Clone, Debug)]
pub struct ConcurrencyLimit<S> {
    inner: S,
    slots: Slots,
}

impl<S: CompatibleService> Service<Request> for ConcurrencyLimit<S> {
    type Response = Response;
    type Error = BoxError;
    type Future = BoxFuture<Result<Response, BoxError>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), BoxError>> {
        match self.slots {
            Slots::Own(_) => self.inner.poll_ready(cx).map_err(Into::into),
            // The stack waits for its own clone of the inner service.
            Slots::PerGateway { .. } => Poll::Ready(Ok(())),
        }
    }

    fn call(&mut self, mut req: Request) -> Self::Future {
        let limiters = match &self.slots {
            Slots::Own(limiters) => limiters.clone(),
            Slots::PerGateway { layer, stack } => {
                let create = || Pipeline::new(self.inner.clone()).layer(layer.clone());
                return stack.get_or_init(create).answer(req);
            }
        };
        let clone = self.inner.clone();
        let mut inner = std::mem::replace(&mut self.inner, clone);
        Box::pin(async move {
            let ctx = Exchange::ensure(&mut req);
            if ctx.is_shadow() {
                return Ok(inner.call(req).await.map_err(Into::into)?.into_response());
            }
            let key = limiters.keys.of(&ctx, req.headers());
            let limits = limiters.allowance.limits_for(|| ctx.is_candidate());
            let Some(permit) = limiters.acquire(key, limits).await else {
                return Err(overloaded_error(limits.max_in_flight()).into());
            };
            let response = inner.call(req).await.map_err(Into::into)?;
            let mut response = response.into_response();
            // Keep the permit until the response body ends.
            hold(&mut response, permit);
            Ok(response)
        })
    }
}

fn overloaded_error(limit: u32) -> Error {
    // The wait for a free slot is unknown. One second is longer than most requests, but short for a
    // client.
    Error::new(ErrorKind::Overloaded)
        .with_plugin("concurrency-limit")
        .with_detail(format!(
            "{limit} requests are in flight, so the concurrency limit is reached"
        ))
        .with_header(header::RETRY_AFTER, HeaderValue::from_static("1"))
}

/// Warns about queue settings that prevent any request from waiting.
fn warn_about_ineffective_settings(config: &ConcurrencyLimitConfig, setup: &Setup) {
    let has_timeout = !config.queue_timeout.is_zero();
    if config.queue == 0 && has_timeout && config.queue_timeout != default_queue_timeout() {
        let detail = "`queue_timeout` has no effect without `queue`: set the number of requests that may wait";
        setup.warn("/queue_timeout", detail);
    }
    if config.queue > 0 && !has_timeout {
        let detail =
            "`queue` has no effect with `queue_timeout: 0s`: set the time that a request may wait";
        setup.warn("/queue_timeout", detail);
    }
}
