//! Creates the endpoints of a service: one per URL, or one per resolved address of a URL. This runs when the upstream
//! is built, and again whenever the addresses change.

use super::Endpoint;
use super::balance::{Balancer, LoadBalancerConfig};
use super::health::{HealthConfig, Probe};
use super::state::{EndpointState, StateConfig};
use crate::body::BoxError;
use crate::layer::breaker::BreakerConfig;
use crate::metrics::{EndpointMetrics, Names};
use crate::target::Target;
use crate::upstream::client::Client;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

/// The addresses of hosts.
pub(super) type Addresses = BTreeMap<Box<str>, Vec<IpAddr>>;

/// The endpoints of a service at one time.
pub(super) struct Set {
    pub(super) list: Vec<Arc<Endpoint>>,
    pub(super) balancer: Balancer,
    /// Whether attempts are recorded, for load balancing, health or circuit breakers.
    pub(super) has_state: bool,
    /// What the host names were resolved to.
    pub(super) addresses: Addresses,
}

/// The settings of a service for its endpoints.
pub(crate) struct EndpointsConfig {
    pub(crate) urls: Vec<(Target, u32)>,
    pub(crate) balancing: LoadBalancerConfig,
    /// Only with scope `endpoint`.
    pub(crate) breaker: Option<BreakerConfig>,
    pub(crate) health: Option<HealthConfig>,
    pub(crate) name: Option<(String, String)>,
    pub(crate) client: Arc<Client>,
}

impl EndpointsConfig {
    /// The names for statistics. `None` for a service without a name.
    pub(crate) fn names(&self, endpoint: &str) -> Option<Names> {
        let (namespace, name) = self.name.as_ref()?;
        Some([(&**namespace).into(), (&**name).into(), endpoint.into()])
    }

    /// Namespace and name for logs.
    pub(super) fn name_of(&self) -> (Option<&str>, Option<&str>) {
        self.name.as_ref().map(|(a, b)| (&**a, &**b)).unzip()
    }

    /// The hosts that have to be resolved.
    pub(super) fn hosts(&self) -> impl Iterator<Item = &str> {
        let named = self.urls.iter().filter(|(target, _)| !target.is_address());
        named.map(|(target, _)| target.host())
    }

    /// Creates the endpoints, and reuses unchanged parts of `older`.
    ///
    /// # Errors
    /// A host that is not valid in a header.
    pub(super) fn set(&self, addresses: Addresses, older: Option<&Set>) -> Result<Set, BoxError> {
        let (targets, weights): (Vec<_>, Vec<_>) = self.addressed(&addresses).into_iter().unzip();
        let labels: Vec<String> = targets.iter().map(Target::label).collect();
        let config = StateConfig {
            breaker: self.breaker.clone(),
            health: self.health.clone(),
            load: self.balancing.counts_load(),
        };
        let (mut list, limits) = (Vec::with_capacity(targets.len()), self.client.limits);
        for (target, label) in targets.into_iter().zip(&labels) {
            let known = older.and_then(|o| o.list.iter().find(|e| e.peer.target == target));
            let mut endpoint = match known {
                Some(known) => Endpoint {
                    peer: known.peer.with(target.clone(), limits),
                    ..Endpoint::clone(known)
                },
                None => {
                    let named = self.names(label).map(EndpointMetrics::of);
                    Endpoint::new(target.clone(), named, self.names(label), limits)?
                }
            };
            let probe = || Probe {
                target,
                client: self.client.clone(),
            };
            endpoint.state =
                EndpointState::new(&config, endpoint.state.as_deref(), self.names(label), probe);
            list.push(Arc::new(endpoint));
        }
        Ok(Set {
            has_state: list.iter().any(|e| e.state.is_some()),
            balancer: Balancer::new(&self.balancing, &weights, &labels),
            list,
            addresses,
        })
    }

    /// One target per known address, or the URL if none is known. The addresses of a URL share its weight.
    fn addressed(&self, found: &Addresses) -> Vec<(Target, u32)> {
        /// All weights are multiplied by this number, so that they can be divided among addresses.
        const PARTS: u32 = 720;
        let shares = self.urls.iter().any(|(t, _)| found.contains_key(t.host()));
        if !shares {
            return self.urls.clone();
        }
        let mut all = Vec::with_capacity(self.urls.len());
        for (target, weight) in &self.urls {
            let weight = weight.saturating_mul(PARTS);
            match found.get(target.host()).filter(|ips| !ips.is_empty()) {
                None => all.push((target.clone(), weight)),
                Some(ips) => {
                    let share = weight / ips.len() as u32;
                    for (at, ip) in ips.iter().enumerate() {
                        let other = |o: &&IpAddr| o.is_ipv4() != ip.is_ipv4();
                        let others: Vec<_> = ips.iter().filter(other).copied().collect();
                        let or = others.get(at % others.len().max(1)).copied();
                        all.push((target.pinned(*ip, or), share.max(u32::from(weight > 0))));
                    }
                }
            }
        }
        all
    }
}
