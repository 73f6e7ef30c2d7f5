//! A service's endpoints: DNS resolution, health checks and load balancing.

mod attempt;
mod balance;
mod choose;
mod current;
mod dns;
mod events;
mod failover;
mod health;
mod layer;
mod listing;
mod lookup_results;
mod reachability;
mod record;
mod selection;
mod set;
mod span;
mod state;
mod status;
mod sticky;
mod uses;
mod warmup;
mod weights;

pub use balance::{Balancing, HashKey, LoadBalancerConfig, StickyCookieConfig, StickySameSite};
pub use dns::Resolvers;
pub use health::{ActiveConfig, GrpcCheckConfig, HealthConfig, PassiveConfig};
pub use status::EndpointStatus;
pub use sticky::SuppressStickyCookies;

pub(super) use attempt::Attempt;
#[cfg(dgate_fuzz)]
pub(super) use balance::fuzz;
pub(super) use current::Endpoints;
pub(super) use dns::SystemResolver;
#[cfg(dgate_fuzz)]
pub(super) use health::fuzz as health_fuzz;
pub(super) use layer::{BalanceLayer, BalanceState};
pub(super) use selection::CustomPolicy;
pub(super) use set::EndpointsConfig;
pub(super) use state::breaker;
pub(super) use uses::ReportUsesLayer;
pub(super) use weights::EndpointUrl;

use super::client::Peer;
use super::config::ConnectionLimits;
use crate::body::BoxError;
use crate::metrics::{EndpointMetrics, Names};
use crate::target::Target;
use http::HeaderValue;
use reachability::Reachability;
use state::EndpointState;
use std::sync::Arc;

/// One address of a service.
#[derive(Clone)]
pub(super) struct Endpoint {
    pub(super) peer: Peer,
    pub(super) host: HeaderValue,
    /// Present if the upstream has a name.
    metrics: Option<Arc<EndpointMetrics>>,
    state: Option<Arc<EndpointState>>,
    reachability: Arc<Reachability>,
}

impl Endpoint {
    fn new(
        target: Target,
        metrics: Option<Arc<EndpointMetrics>>,
        names: Option<Names>,
        limits: ConnectionLimits,
    ) -> Result<Self, BoxError> {
        let reachability = Arc::new(Reachability::new(names));
        let for_callback = reachability.clone();
        Ok(Self {
            host: HeaderValue::from_str(target.authority())?,
            peer: Peer::new(target, limits, move || for_callback.record_connected()),
            metrics,
            state: None,
            reachability,
        })
    }

    fn health(&self) -> Option<&health::Health> {
        self.state.as_ref()?.health.as_deref()
    }

    /// Returns the fraction of its weight that the endpoint currently gets under slow start, or
    /// `None` while it is down.
    fn slow_start_share(&self) -> Option<f32> {
        let state = self.state.as_ref()?;
        let is_down = self.reachability.is_down() || !state.is_healthy() || !state.admits(true);
        let warmup = state.warmup.as_ref()?;
        if state
            .health
            .as_ref()
            .is_some_and(|health| health.take_was_unhealthy())
        {
            // The endpoint failed since the last call and may have recovered unobserved, so restart
            // its slow start.
            warmup.observe(true);
        }
        warmup.observe(is_down)
    }

    /// Returns a copy of the endpoint with a per-client connection pool, as the PROXY protocol
    /// requires.
    #[cold]
    fn for_client(self: Arc<Self>, client: &crate::exchange::Client) -> Arc<Self> {
        // TCP streams never share connections.
        if self.peer.target.is_tcp() {
            return self;
        }
        Arc::new(Self {
            peer: self.peer.for_client(client),
            ..Self::clone(&self)
        })
    }

    /// Returns an identifier that stays stable when the service's endpoint list is rebuilt.
    fn id(&self) -> usize {
        Arc::as_ptr(&self.reachability).addr()
    }
}
