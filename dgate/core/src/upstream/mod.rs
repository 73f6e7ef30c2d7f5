//! The upstream client. An [`Upstream`] forwards requests to a service's endpoints through retry,
//! timeout and limit [layers](crate::layer), a load balancer and an HTTP client.
//!
//! ```no_run
//! use dgate_core::{Pipeline, Upstream, layer::TimeoutLayer};
//! # fn main() -> Result<(), dgate_core::BoxError> {
//! let orders = Pipeline::builder()
//!     .layer(TimeoutLayer::deadline(std::time::Duration::from_secs(3)))
//!     .service(Upstream::builder().endpoint("http://10.0.0.1:8080").weighted("http://10.0.0.2:8080", 3).build()?);
//! # Ok(()) }
//! ```
//!
//! | To | Use |
//! | --- | --- |
//! | fail over to another endpoint | [`UpstreamBuilder::retry`], [`UpstreamBuilder::backup`] |
//! | follow a service registry | [`UpstreamBuilder::discover`], or [`Upstream::set_endpoints`] |
//! | select endpoints with your own policy | [`UpstreamBuilder::balance_with`] |
//! | check and observe endpoint health | [`HealthConfig`], [`Upstream::health_events`] |
//! | sign each attempt | [`UpstreamBuilder::layer`] |

mod builder;
pub(crate) mod client;
pub(crate) mod config;
mod custom;
mod discovery;
mod dispatch;
pub(crate) mod endpoint;
mod fetcher;
pub(crate) mod forward;
mod grpc;
pub(crate) mod hop;
mod protection;
pub(crate) mod referenced;
mod request_buffer;
mod require_auth;
mod rewrite_location;
pub(crate) mod side_call;
pub(crate) mod srv;
mod stack;
pub(crate) mod tcp;

pub use crate::key::request_key::HashKeyError;
pub use builder::UpstreamBuilder;
pub(crate) use client::Dialer;
pub use client::{Resolve, Resolved, TunnelGuard, set_workers, worker, workers};
pub(crate) use config::TlsFields;
pub use config::{
    ConnectionsConfig, HeaderCase, Protocol, ProxyProtocol, TimeoutsConfig, TlsConfig,
};
pub use endpoint::SuppressStickyCookies;
pub use endpoint::{
    ActiveConfig, Balancing, EndpointStatus, GrpcCheckConfig, HashKey, HealthConfig,
    LoadBalancerConfig, PassiveConfig, StickyCookieConfig, StickySameSite,
};
pub use fetcher::Fetcher;
pub use forward::AssignedHost;
pub use forward::PassProxyAuthorization;
pub use forward::UnsolicitedUpgrade;
pub use hop::{Via, join_cookies};
pub use rewrite_location::RewriteLocation;

use crate::body::{BoxError, BoxFuture, Request, Response};
use crate::exchange::features::completion::CompletionHooks;
use crate::exchange::features::socket_claim::SocketClaim;
use crate::exchange::{Client, Exchange};
use crate::layer::breaker::FallbackLayer;
use crate::layer::rewrite::StripRule;
use crate::pipeline::awaited::AwaitedLists;
use crate::pipeline::compat::recovery;
use crate::pipeline::{Answer, Pipeline};
use crate::target::Target;
use futures_util::stream::BoxStream;
use stack::UpstreamParts;
use std::sync::Arc;
use std::task::{Context, Poll};
use tower_service::Service;

/// The fuzz targets for responses and cookies.
#[cfg(dgate_fuzz)]
pub const FUZZ_TARGETS: [crate::fuzz::FuzzTarget; 3] = [
    client::fuzz::TARGET,
    endpoint::fuzz::TARGET,
    endpoint::health_fuzz::TARGET,
];

/// A client that forwards requests to a service's endpoints. Use it as the innermost service of a
/// stack. Cloning only increments two reference counts.
#[derive(Clone)]
pub struct Upstream {
    /// The settings and state, and the stack assembled from them.
    assembled: Arc<(UpstreamParts, Pipeline)>,
    /// The stack, wrapped so that module request handlers run first.
    with_handlers: Pipeline,
}

impl Upstream {
    fn new(parts: UpstreamParts) -> Self {
        let stack = stack::assemble(&parts);
        let mut lists = AwaitedLists::default();
        if let Some(rules) = &parts.discovery
            && let Some(first_list) = &rules.first_list
        {
            lists.add(first_list);
        }
        Self {
            with_handlers: stack.clone().into_end().awaiting(&lists),
            assembled: Arc::new((parts, stack)),
        }
    }

    fn parts(&self) -> &UpstreamParts {
        &self.assembled.0
    }

    /// Returns a copy with modified settings that shares this upstream's connections and state.
    fn with(&self, change: impl FnOnce(&mut UpstreamParts)) -> Self {
        let mut parts = self.parts().clone();
        change(&mut parts);
        Self::new(parts)
    }

    /// Creates a builder for an upstream client.
    pub fn builder() -> UpstreamBuilder {
        UpstreamBuilder::default()
    }

    /// Atomically replaces the endpoints of this upstream and its clones with a list of URLs and
    /// weights. [`UpstreamBuilder::discover`] does this for each item of a stream.
    ///
    /// Endpoints that remain keep their connections, health and circuit breakers, even if their
    /// weights change. Requests in flight to a removed endpoint finish normally.
    /// [Backups](UpstreamBuilder::backup) stay; without any, an empty list makes requests fail with
    /// 503. If a URL is repeated, its first entry counts.
    ///
    /// ```
    /// # fn main() -> Result<(), dgate_core::BoxError> {
    /// let upstream = dgate_core::Upstream::builder().named("default", "orders").build()?;
    /// upstream.set_endpoints([("http://10.0.0.1:8080", 1), ("http://10.0.0.2:9090", 3)])?;
    /// assert_eq!(upstream.endpoints()[1].weight(), 3);
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// Nothing changes if a URL is invalid or an SRV name, if the list has more than 4,096 entries,
    /// or if the upstream belongs to a configured service.
    pub fn set_endpoints<U: Into<String>>(
        &self,
        endpoints: impl IntoIterator<Item = (U, u32)>,
    ) -> Result<(), BoxError> {
        let parts = self.parts();
        let Some(rules) = &parts.discovery else {
            return Err("this upstream is a configured service: change its `urls` instead".into());
        };
        rules.apply(discovery::collect(endpoints), &parts.endpoints)
    }

    /// Returns the current state of all endpoints, including unhealthy ones and backups.
    pub fn endpoints(&self) -> Vec<EndpointStatus> {
        self.parts().endpoints.statuses()
    }

    /// Returns a stream that yields an endpoint whenever its [health](EndpointStatus::is_healthy)
    /// changes, starting with the endpoints that are already unhealthy.
    ///
    /// While you poll the stream, it samples the state every 100 ms, so it can miss a shorter
    /// outage. Adding or removing an endpoint is not an event, but an unhealthy endpoint that is
    /// removed and returns healthy is one. The stream ends when the upstream and all its clones
    /// have been dropped.
    ///
    /// ```
    /// use futures_util::StreamExt;
    /// # fn watch(upstream: dgate_core::Upstream) {
    /// let mut events = upstream.health_events();
    /// tokio::spawn(async move {
    ///     while let Some(endpoint) = events.next().await {
    ///         println!("{endpoint}: {}", endpoint.reason().unwrap_or("healthy"));
    ///     }
    /// });
    /// # }
    /// ```
    pub fn health_events(&self) -> BoxStream<'static, EndpointStatus> {
        self.parts().endpoints.health_events()
    }

    /// Returns a copy of this upstream with a route's settings for path stripping, the `Host`
    /// header and timeouts.
    pub fn for_route(
        &self,
        strip_segments: usize,
        preserve_host: Option<bool>,
        timeouts: &TimeoutsConfig,
    ) -> Self {
        self.with(|parts| {
            parts.strip_rule = StripRule::Segments(strip_segments);
            parts.forward.preserve_host = preserve_host.unwrap_or(parts.forward.preserve_host);
            parts.timeouts = parts.timeouts.for_route(timeouts);
        })
    }

    /// Sets the path prefixes to strip, overriding the segment count from [`Upstream::for_route`].
    /// Only whole segments match, so `/api` is stripped from `/api/users` but not from `/apis`.
    #[must_use]
    pub fn strip_prefix(self, prefixes: Arc<[Box<str>]>) -> Self {
        self.with(|parts| parts.strip_rule = StripRule::Prefix(prefixes))
    }

    /// Sets a fallback upstream that receives requests while the circuit is open. See
    /// [`FallbackConfig::service`].
    ///
    /// [`FallbackConfig::service`]: crate::layer::breaker::FallbackConfig::service
    #[must_use]
    pub fn with_fallback(self, other: Upstream) -> Self {
        self.with_fallback_stack(other.assembled.1.clone())
    }

    /// Like [`Self::with_fallback`], for a service with its plugins. Used by `dgate-snapshot`.
    #[doc(hidden)]
    #[must_use]
    pub fn with_fallback_stack(self, stack: Pipeline) -> Self {
        self.with(|parts| parts.fallback = Some(FallbackLayer::Service(stack)))
    }

    /// Sends a request to this target, as a separate exchange.
    pub fn send_to(&self, target: Target, req: Request) -> BoxFuture<Result<Response, BoxError>> {
        self.send_in(Exchange::new(Client::default()), target, req)
    }

    /// Like [`Self::send_to`], but uses a new exchange that the caller provides. Used by
    /// `dgate-js`.
    #[doc(hidden)]
    pub fn send_in(
        &self,
        ctx: Exchange,
        target: Target,
        req: Request,
    ) -> BoxFuture<Result<Response, BoxError>> {
        ctx.set_target(Some(target));
        self.answer_in(ctx, req)
    }

    /// Like [`Self::send_in`], but if the target switches protocols, tunnels the connection to the
    /// downstream client of the exchange `client`. Used by `dgate-js`.
    #[doc(hidden)]
    pub fn upgrade_in(
        &self,
        ctx: Exchange,
        target: Target,
        req: Request,
        client: Exchange,
    ) -> BoxFuture<Result<Response, BoxError>> {
        ctx.set_target(Some(target));
        client.pass_upgrade(&ctx);
        CompletionHooks::follow_tunnel_of(&client, &ctx);
        if let Some(guard) = client.vars().get::<TunnelGuard>() {
            ctx.vars().insert(guard.clone());
        }
        let future = self.answer_in(ctx.clone(), req);
        Box::pin(async move {
            let result = future.await;
            // Hand the client's upgrade back if it was not used, so that another upstream can
            // accept it.
            ctx.pass_upgrade(&client);
            if let Some(claim) = SocketClaim::current(&ctx) {
                claim.set_current(&client);
            }
            result
        })
    }

    /// Returns a dialer that opens raw connections with this upstream's resolver. Used by
    /// `dgate-counters` and `dgate-js`.
    #[doc(hidden)]
    pub fn dialer(&self) -> Dialer {
        Dialer::new(self.parts().endpoints.client().clone())
    }

    /// Returns the outbound proxy for `target`, or `None` if connections to it are direct. Used by
    /// `dgate-snapshot`.
    #[doc(hidden)]
    pub fn outbound_proxy_for(&self, target: &Target) -> Option<&client::HttpsProxy> {
        self.parts().endpoints.client().proxy_for(target)
    }

    /// Stops health checks, DNS refreshes and status reporting for this upstream and its clones.
    /// Requests in flight finish normally. Used by `dgate-snapshot`.
    #[doc(hidden)]
    pub fn retire(&self) {
        self.parts().endpoints.retire();
        self.parts().protection.retire();
    }

    /// Makes `/readyz` wait for this upstream's first [discovered](UpstreamBuilder::discover) list
    /// if a route uses the returned pipeline. Use it for a `stack` that calls the upstream through
    /// your own service or handler.
    ///
    /// ```
    /// use dgate_core::{Pipeline, Request, Upstream};
    /// use tower::{ServiceExt, service_fn};
    ///
    /// fn route(orders: Upstream) -> Pipeline {
    ///     let client = orders.clone();
    ///     let handler = service_fn(move |req: Request| client.clone().oneshot(req));
    ///     orders.required_by(Pipeline::end(handler))
    /// }
    /// ```
    pub fn required_by(&self, stack: Pipeline) -> Pipeline {
        stack.awaiting(self.with_handlers.awaited_lists())
    }

    /// Returns a pipeline with this upstream as the innermost service.
    pub fn pipeline(self) -> Pipeline {
        self.with_handlers
    }
}

impl Answer for Upstream {
    fn answer(&self, req: Request) -> BoxFuture<Result<Response, BoxError>> {
        self.with_handlers.answer(req)
    }

    fn answer_in(&self, ctx: Exchange, req: Request) -> BoxFuture<Result<Response, BoxError>> {
        self.with_handlers.answer_in(ctx, req)
    }
}

impl Service<Request> for Upstream {
    type Response = Response;
    type Error = BoxError;
    type Future = BoxFuture<Result<Response, BoxError>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), BoxError>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, mut req: Request) -> Self::Future {
        recovery::enter(&mut req, self.with_handlers.entry());
        self.answer(req)
    }
}

impl std::fmt::Debug for Upstream {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Upstream")
            .field("endpoints", &self.parts().endpoints.targets())
            .finish_non_exhaustive()
    }
}
