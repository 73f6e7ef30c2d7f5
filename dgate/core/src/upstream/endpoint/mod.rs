//! The endpoints of a service: their addresses, their health, and the choice of one for each attempt.

mod attempt;
mod balance;
mod choose;
mod current;
mod dns;
mod events;
mod failover;
mod found;
mod health;
mod layer;
mod listing;
mod reach;
mod record;
mod selection;
mod set;
mod shares;
mod span;
mod state;
mod status;
mod sticky;
mod warmup;

pub use balance::{Balancing, HashKey, LoadBalancerConfig, StickyCookieConfig, StickySameSite};
pub use dns::Resolvers;
pub use health::{ActiveConfig, GrpcCheckConfig, HealthConfig, PassiveConfig};
pub use status::EndpointStatus;
pub use sticky::HoldCookies;

pub(super) use attempt::Attempt;
#[cfg(dgate_fuzz)]
pub(super) use balance::fuzz;
pub(super) use current::Endpoints;
pub(super) use dns::SystemResolver;
#[cfg(dgate_fuzz)]
pub(super) use health::fuzz as health_fuzz;
pub(super) use layer::{BalanceLayer, Progress};
pub(super) use selection::CustomPolicy;
pub(super) use set::EndpointsConfig;
pub(super) use shares::EndpointUrl;
pub(super) use state::breaker;

use super::client::Peer;
use super::config::Limits;
use crate::body::BoxError;
use crate::metrics::{EndpointMetrics, Names};
use crate::target::Target;
use http::HeaderValue;
use reach::Reachability;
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
    reach: Arc<Reachability>,
}

impl Endpoint {
    fn new(
        target: Target,
        metrics: Option<Arc<EndpointMetrics>>,
        names: Option<Names>,
        limits: Limits,
    ) -> Result<Self, BoxError> {
        let reach = Arc::new(Reachability::new(names));
        let reached = reach.clone();
        Ok(Self {
            host: HeaderValue::from_str(target.authority())?,
            peer: Peer::new(target, limits, move || reached.note_connected()),
            metrics,
            state: None,
            reach,
        })
    }

    fn health(&self) -> Option<&health::Health> {
        self.state.as_ref()?.health.as_deref()
    }

    /// The part of its weight that slow start gives it now. `None` while it is down.
    fn share(&self) -> Option<f32> {
        let state = self.state.as_ref()?;
        let is_down = self.reach.is_down() || !state.is_healthy() || !state.admits(true);
        let warmup = state.warmup.as_ref()?;
        if state
            .health
            .as_ref()
            .is_some_and(|health| health.take_outage())
        {
            warmup.observe(true);
        }
        warmup.observe(is_down)
    }

    /// This endpoint with only the connections of one client, for the PROXY protocol.
    #[cold]
    fn for_client(self: Arc<Self>, client: &crate::exchange::Client) -> Arc<Self> {
        // Streams share no connections.
        if self.peer.target.is_tcp() {
            return self;
        }
        Arc::new(Self {
            peer: self.peer.for_client(client),
            ..Self::clone(&self)
        })
    }

    /// Identifies the endpoint, also after the addresses of its service have changed.
    fn id(&self) -> usize {
        Arc::as_ptr(&self.reach).addr()
    }
}
