//! `rate-limit`: limits requests, tokens or cost per key, in a time window or a calendar period.
//!
//! It can be used as a plugin, or as a layer in any stack:
//!
//! ```
//! use dgate_core::{Body, Error, Exchange, Key, Pipeline};
//! use dgate_plugin_rate_limit::{RateLimitConfig, RateLimitLayer};
//! use tower::ServiceExt;
//! # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), dgate_core::BoxError> {
//! let limit = RateLimitConfig::per_second(1).by(Key::Header("x-api-key".parse()?));
//! let stack = Pipeline::builder()
//!     .layer(RateLimitLayer::new(limit)?)
//!     .service(Pipeline::handler(|_: Exchange| async { "ok" }));
//! let request = || http::Request::get("/").header("x-api-key", "a").body(Body::empty());
//! assert_eq!(stack.clone().oneshot(request()?).await?.headers()["ratelimit"], "\"header\";r=0;t=1");
//! assert_eq!(Error::classify(stack.oneshot(request()?).await.unwrap_err()).status(), 429);
//! # Ok(()) }
//! ```

mod auth_failures;
mod budget;
mod config;
mod counter;
pub mod gcra;
mod headers;
mod lease;
mod overage;
mod plans;
mod versions;
mod zones;

pub use config::{Count, RateLimitConfig, Scope};
pub use dgate_core::quota::Period;

use budget::{AdminView, Budget, BudgetService};
use counter::Counter;
use dgate_core::pipeline::{Answer, CompatibleService};
use dgate_core::plugin::{Behavior, CacheRole, Fact};
use dgate_core::reply::is_relayed_error;
use dgate_core::units::Duration;
use dgate_core::{
    BoxError, BoxFuture, Error, ErrorKind, Exchange, FieldError, HookLayer, Key, Pipeline,
    PipelineLayer, Plugin, Request, Response, Setup, plugin,
};
use gcra::{Rate, Verdict};
use headers::{AdvertisedPolicy, RateLimitHeaders, seconds};
use http::{HeaderName, HeaderValue, StatusCode};
use lease::Decision;
use overage::OverageReport;
use std::sync::Arc;
use tower_layer::Layer;
use versions::OtherVersions;
use zones::Zones;

/// Starts a layer's `zone` that continues the counts which DGate 3.5 stored under the layer's place,
/// where the gateway cannot tell which counts are the layer's.
const PLACE_PREFIX: &str = "place:";

/// Limits the request rate. Use it as a tower layer or as the `rate-limit` plugin. Clones share one
/// limit.
#[derive(Clone, Debug)]
pub struct RateLimitLayer(Policy);

#[derive(Clone, Debug)]
enum Policy {
    /// The same number of requests for each key.
    Fixed {
        limiter: Arc<Limiter>,
        reserve: u32,
        overage: Option<Arc<OverageReport>>,
    },
    Budget(Arc<Budget>),
    /// A layer whose counts belong to the gateway that it runs in.
    PerGateway(HookLayer),
}

/// One version of a limit, with its counts.
#[derive(Debug)]
struct Limiter {
    counter: Counter,
    /// Authentication failures per IP address, for when authentication moves in front of the limit.
    auth_failures: Counter,
    other_versions: OtherVersions,
    status: StatusCode,
    headers: RateLimitHeaders,
    limit: u32,
    window: Duration,
    /// Keeps the zone registry alive so that later plugin entries can share this limiter.
    _zones: Option<Arc<Zones>>,
}

impl RateLimitLayer {
    /// Creates a rate limit layer from its configuration. In a gateway, it uses the gateway's
    /// storage and counters, as [`plugin::new`] describes.
    ///
    /// # Errors
    /// Fails if the rate exceeds 1,000,000 requests per second, the window is zero, the status is
    /// not an error status, or stored or shared counts have no `zone`.
    pub fn new(config: RateLimitConfig) -> Result<Self, FieldError> {
        if config.settings_for_gateway().is_empty() {
            return Self::with_setup(config, &Setup::default());
        }
        match plugin::new::<Self>(config) {
            Ok(layer) => Ok(Self(Policy::PerGateway(layer))),
            Err(error) => Err(match error.downcast::<FieldError>() {
                Ok(error) => *error,
                Err(error) => FieldError::new("", error.to_string()),
            }),
        }
    }

    fn with_setup(config: RateLimitConfig, setup: &Setup) -> Result<Self, FieldError> {
        let status = config.validate()?;
        if config.enforce {
            setup.declare("/status", Behavior::RejectsWith(status));
        }
        if config.count == Count::Requests && config.period.is_none() {
            // A budget uses this limiter only to count authentication failures.
            let limiter = match &config.zone {
                Some(zone) => zones::limiter(zone, &config, status, setup)?,
                None => Limiter::new(&config, status, setup, None)?,
            };
            if config.enforce {
                setup.observe_authentication(auth_failures::monitoring_layers(&limiter));
            }
            if !config.is_budget() {
                let reserve = config.reserve;
                let overage = OverageReport::new(&config, setup).map(Arc::new);
                return Ok(Self(Policy::Fixed {
                    limiter,
                    reserve,
                    overage,
                }));
            }
        } else if let Some(rate) = auth_failures::rate_for_quota(&config) {
            let limiter = Limiter::new(&rate, status, setup, None)?;
            setup.observe_authentication(auth_failures::monitoring_layers(&limiter));
        }
        let budget = Budget::new(config, status, setup)
            .map_err(|error| FieldError::new("", format!("cannot load the budgets: {error}")))?;
        let budget = Arc::new(budget);
        setup.show_budget(Arc::new(AdminView::new(budget.clone())));
        Ok(Self(Policy::Budget(budget)))
    }
}

impl Limiter {
    fn new(
        config: &RateLimitConfig,
        status: StatusCode,
        setup: &Setup,
        zones: Option<Arc<Zones>>,
    ) -> Result<Arc<Self>, FieldError> {
        let limit = config.limit.get();
        let burst = config.burst.unwrap_or(config.limit).get();
        let rate = Rate::new(limit, config.window.get(), burst).ok_or_else(|| {
            let window = config.window;
            let text =
                format!("{limit} requests in {window} exceeds the maximum of 1000000 per second");
            FieldError::new("/limit", text)
        })?;
        let live = setup.handover.live::<Self>();
        // Counts can be taken over only for the same keys.
        let live_counter = live.as_ref().map(|live| &live.counter);
        let live_counter = live_counter.filter(|live| *live.keys.by() == config.by);
        let live_failures = live.as_ref().map(|live| &live.auth_failures);
        let limiter = Arc::new(Self {
            counter: Counter::new(config, rate, setup, live_counter),
            auth_failures: Counter::for_auth_failures(config, rate, setup, live_failures),
            other_versions: OtherVersions::default(),
            headers: RateLimitHeaders::new(config, limit.into(), config.window.get()),
            status,
            limit,
            window: config.window,
            _zones: zones,
        });
        if let Some(live) = &live {
            let joint = live_counter.map(|live| Arc::new(limiter.counter.combine_with(live)));
            live.other_versions.add(&limiter, joint.clone());
            limiter.other_versions.add(live, joint);
        }
        setup.handover.offer(&limiter);
        Ok(limiter)
    }
}

#[plugin]
impl Plugin for RateLimitLayer {
    const NAME: &'static str = "rate-limit";
    const CACHE_ROLE: CacheRole = CacheRole::Outside;
    type Config = RateLimitConfig;

    fn new(config: RateLimitConfig, setup: &Setup) -> Result<Self, BoxError> {
        if config.is_quota_with_default_key() {
            setup.declare("/by", Behavior::WorksWithoutConsumer);
        }
        if let Some(fact) = Fact::from_key(&config.by) {
            setup.reads_even_if_hidden("/by", fact);
        }
        if let Key::Header(name) = &config.by
            && name.as_str().contains(['*', '^', '|', '~'])
        {
            let detail = "`by` takes one header name, not a wildcard or a regular expression: write the whole name";
            setup.warn_outdated("/by", detail);
        }
        if let Some(setting) = config.consumer_limit_setting() {
            if !config.is_by_consumer() {
                setup.reads(format!("/{setting}"), Fact::Consumer);
            }
            if config.by == Key::ClientIp {
                let detail = format!(
                    "`{setting}` takes the limit from the consumer, but requests are counted by IP address: set `by: consumer`"
                );
                setup.warn(format!("/{setting}"), detail);
            }
        }
        if config.legacy_headers && config.count == Count::Cost {
            let detail = "`legacy_headers` has no effect with `count: cost`: remove it";
            setup.warn("/legacy_headers", detail);
        }
        let settings = config.settings_for_gateway();
        for (pointer, consequence) in &settings {
            setup.needs_gateway(pointer, consequence);
        }
        if let Some((pointer, _)) = settings.first()
            && config.zone.is_none()
            && !setup.has_stable_place()
        {
            let detail = format!(
                "with this `{}`, the counts are stored or shared, so a layer needs a name for them: set `zone`, or list the plugin in the route's `plugins` with `RouteMatch::plugin`",
                pointer.trim_start_matches('/')
            );
            return Err(FieldError::new("/zone", detail).into());
        }
        match config.count {
            Count::Requests => {}
            Count::Tokens => setup.reads_later("/count", Fact::TokenUsage),
            Count::Cost => setup.reads_later("/count", Fact::TokenCost),
        }
        let zone = config.zone.as_deref().filter(|_| setup.is_layer());
        if let Some(place) = zone.and_then(|zone| zone.strip_prefix(PLACE_PREFIX)) {
            let mut setup = setup.clone();
            place.clone_into(&mut setup.place);
            let mut config = config;
            config.zone = None;
            return Ok(Self::with_setup(config, &setup)?);
        }
        Ok(Self::with_setup(config, setup)?)
    }

    fn layer(&self) -> Option<PipelineLayer> {
        Some(PipelineLayer::new(self.clone()))
    }
}

impl<S: CompatibleService> Layer<S> for RateLimitLayer {
    type Service = Pipeline;
    fn layer(&self, inner: S) -> Pipeline {
        let inner = Pipeline::new(inner);
        match self.0.clone() {
            Policy::Fixed {
                limiter,
                reserve,
                overage,
            } => Pipeline::of(RateLimit {
                inner,
                limiter,
                reserve,
                overage,
            }),
            Policy::Budget(budget) => Pipeline::of(BudgetService { budget, inner }),
            Policy::PerGateway(layer) => inner.layer(layer),
        }
    }
}

#[derive(Clone)]
struct RateLimit {
    inner: Pipeline,
    limiter: Arc<Limiter>,
    reserve: u32,
    overage: Option<Arc<OverageReport>>,
}

impl Answer for RateLimit {
    fn answer(&self, mut req: Request) -> BoxFuture<Result<Response, BoxError>> {
        self.answer_in(Exchange::ensure(&mut req), req)
    }

    fn answer_in(&self, ctx: Exchange, req: Request) -> BoxFuture<Result<Response, BoxError>> {
        if ctx.is_shadow() || dgate_core::hook::is_repeated(&req) {
            return self.inner.answer_in(ctx, req);
        }
        if self.reserve > 0 {
            let verdict =
                self.limiter
                    .counter
                    .count_with_reserve(self.reserve, &ctx, req.headers());
            return self.enforce(verdict, ctx, req);
        }
        // During a rollout, the request also counts against the other version of the limit.
        if let Some(other) = self.limiter.other_versions.current() {
            let this = self.clone();
            return Box::pin(async move {
                let (head, body) = req.into_parts();
                let verdict = other.decide(&this.limiter, &ctx, &head.headers).await;
                this.enforce(verdict, ctx, Request::from_parts(head, body))
                    .await
            });
        }
        match self.limiter.counter.count(&ctx, req.headers()) {
            Decision::Now(verdict) => self.enforce(verdict, ctx, req),
            Decision::Later(pending) => {
                let this = self.clone();
                Box::pin(async move {
                    let verdict = match pending.await {
                        Ok(verdict) => verdict,
                        // The cluster has stopped.
                        Err(_) => this.limiter.counter.count_locally(&ctx, req.headers()),
                    };
                    this.enforce(verdict, ctx, req).await
                })
            }
        }
    }
}

impl RateLimit {
    /// Rejects the request or passes it on.
    fn enforce(
        &self,
        verdict: Verdict,
        ctx: Exchange,
        req: Request,
    ) -> BoxFuture<Result<Response, BoxError>> {
        if !verdict.allowed() {
            let Some(overage) = &self.overage else {
                let error = self.limiter.limit_error(verdict);
                return Box::pin(std::future::ready(Err(error.into())));
            };
            ctx.trace_note(|| "the limit is exceeded, but is not enforced");
            overage.record(&ctx);
        }
        let future = self.inner.answer_in(ctx, req);
        let limiter = self.limiter.clone();
        let reserve = self.reserve;
        Box::pin(async move {
            let mut response = future.await?;
            if is_relayed_error(&response) {
                return Ok(response);
            }
            let headers = response.headers_mut();
            limiter.write_headers(verdict, reserve, |name, value| {
                headers.append(name, value);
            });
            Ok(response)
        })
    }
}

impl Limiter {
    fn limit_error(&self, verdict: Verdict) -> Error {
        let wait = seconds(verdict.wait.unwrap_or_default());
        let detail = format!(
            "the limit of {} requests in {} is reached: try again in {wait} s",
            self.limit, self.window
        );
        let mut error = Error::new(ErrorKind::RateLimited)
            .with_plugin("rate-limit")
            .with_status(self.status)
            .with_detail(detail);
        let mut headers = headers::retry_headers(wait, true);
        // The verdict's wait already accounts for the reserve.
        self.write_headers(verdict, 0, |name, value| {
            headers.insert(name, value);
        });
        for (name, value) in &headers {
            error = error.with_header(name.clone(), value.clone());
        }
        error
    }

    fn write_headers(
        &self,
        verdict: Verdict,
        reserve: u32,
        header: impl FnMut(HeaderName, HeaderValue),
    ) {
        let reset = self.counter.rate.without(reserve).reset(verdict);
        let policy = AdvertisedPolicy {
            limit: self.limit.into(),
            window: self.window.get(),
        };
        self.headers.write(policy, verdict.remaining, reset, header);
    }
}
