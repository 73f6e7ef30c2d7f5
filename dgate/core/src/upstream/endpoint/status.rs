//! A read-only view of an endpoint for applications, load balancing policies and hooks.

use super::Endpoint;
use super::set::EndpointSet;
use crate::layer::breaker::BreakerState;
use crate::target::Target;
use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;

/// The state of one of an upstream's endpoints at one moment.
///
/// Each IP address of a host name is a separate endpoint. `Display` prints the endpoint's unique
/// label in logs and metrics, such as `http://app:8080 (10.0.0.7)`.
#[derive(Clone)]
pub struct EndpointStatus {
    pub(super) endpoint: Arc<Endpoint>,
    weight: u32,
    in_flight: u64,
    was_tried: bool,
    failure: Option<String>,
}

impl EndpointStatus {
    pub(super) fn new(set: &EndpointSet, index: usize, tried: &[usize]) -> Self {
        let endpoint = &set.list[index];
        Self {
            endpoint: endpoint.clone(),
            // If all weights are 0, the endpoints share the requests equally.
            weight: set.declared_weights[index].max(set.balancer.has_weight(index).into()),
            in_flight: requests_in_flight(endpoint),
            was_tried: tried.contains(&endpoint.id()),
            failure: failure(endpoint),
        }
    }

    /// Returns the endpoint's URL, without a trailing slash.
    pub fn url(&self) -> String {
        self.endpoint.peer.target.to_string()
    }

    /// Returns the host in the URL, or the path of a Unix socket.
    pub fn host(&self) -> &str {
        self.endpoint.peer.target.host()
    }

    /// Returns the endpoint's port.
    pub fn port(&self) -> u16 {
        self.endpoint.peer.target.port()
    }

    /// Returns the IP address, or `None` for a Unix socket or an unresolved host name.
    pub fn ip(&self) -> Option<IpAddr> {
        match self.endpoint.peer.target.addresses() {
            Some((resolved, _)) => Some(resolved),
            None => self.host().parse().ok(),
        }
    }

    /// Returns the weight of the endpoint's URL or SRV record. An endpoint that is offered to a
    /// policy or a hook has a weight of at least 1.
    pub fn weight(&self) -> u32 {
        self.weight
    }

    /// Returns the number of requests that this process has in flight to the endpoint.
    pub fn in_flight(&self) -> u64 {
        self.in_flight
    }

    /// Returns whether an earlier attempt of the current request went to this endpoint.
    pub fn was_tried(&self) -> bool {
        self.was_tried
    }

    /// Returns whether the endpoint is reachable, passes its health checks and has a closed
    /// circuit. A new endpoint is healthy until a request or a check fails.
    pub fn is_healthy(&self) -> bool {
        self.failure.is_none()
    }

    /// Returns a human-readable reason if the endpoint is unhealthy.
    pub fn reason(&self) -> Option<&str> {
        self.failure.as_deref()
    }

    /// Returns the value with which a `fetch_upstream` hook selects this endpoint. If the endpoint
    /// has become unavailable by then, the load balancer selects another one.
    pub fn target(&self) -> Target {
        self.endpoint.peer.target.clone().into_selection()
    }
}

impl fmt::Display for EndpointStatus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.endpoint.peer.target.label())
    }
}

impl fmt::Debug for EndpointStatus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("EndpointStatus")
            .field("endpoint", &format_args!("{self}"))
            .field("weight", &self.weight)
            .field("in_flight", &self.in_flight)
            .field("was_tried", &self.was_tried)
            .field("reason", &self.failure)
            .finish()
    }
}

fn requests_in_flight(endpoint: &Endpoint) -> u64 {
    if let Some(state) = &endpoint.state
        && let Some(load) = &state.load
    {
        return load.in_flight() as u64;
    }
    endpoint
        .metrics
        .as_ref()
        .map_or(0, |metrics| metrics.in_flight.count())
}

/// The reason why an endpoint is unhealthy, if it is.
pub(super) fn failure(endpoint: &Endpoint) -> Option<String> {
    let health = endpoint.health();
    if let Some(health) = health
        && !health.is_healthy()
    {
        let reason = health.unhealthy_reason();
        return Some(reason.unwrap_or_else(|| "ejected after failed requests".to_owned()));
    }
    // Only a request clears `is_down`, so passing active checks override it once the cooldown has
    // expired.
    let has_active_checks = health.is_some_and(|health| health.config().active.is_some());
    if endpoint.reachability.is_down()
        && (endpoint.reachability.is_deprioritized() || !has_active_checks)
    {
        return Some("does not accept connections or does not respond".to_owned());
    }
    let breaker = endpoint.state.as_ref()?.breaker.as_ref()?;
    (breaker.state() != BreakerState::Closed).then(|| "the circuit breaker has opened".to_owned())
}
