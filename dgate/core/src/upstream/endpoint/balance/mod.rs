//! Load balancing policies and their configuration.
//!
//! A policy chooses among the endpoints that are healthy, that this request has not tried yet, and
//! whose circuit is not open. It uses atomics only. Endpoints record their load only for policies
//! that need it.

#[cfg(any(test, dgate_fuzz))]
pub(crate) mod fuzz;
mod hash;
mod load;
mod round_robin;
mod sticky_cookie;

pub use crate::key::request_key::HashKey;
pub(super) use load::{Load, LoadGuard};
pub use sticky_cookie::{StickyCookieConfig, StickySameSite};

use super::Endpoint;
use crate::exchange::Exchange;
use crate::units::{Duration, Limit};
use hash::RendezvousHasher;
use http::request::Parts;
use load::WeightedDraw;
use round_robin::RoundRobin;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use smallvec::SmallVec;
use std::sync::Arc;

/// How requests are load balanced across a service's endpoints.
#[non_exhaustive]
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct LoadBalancerConfig {
    /// Load balancing policy. Default `round_robin`.
    pub policy: Balancing,
    /// Key for the `hash` policy: `client_ip`, `header:NAME`, `cookie:NAME`, `path`, `query:NAME`
    /// or `consumer`. Requests without the key can go to any endpoint. Default `client_ip`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub on: Option<HashKey>,
    /// Cookie name for sticky sessions (session affinity), which keep a client on one endpoint
    /// while that endpoint is healthy. Cannot be combined with the `hash` policy.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sticky: Option<String>,
    /// Attributes of the sticky session cookie.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sticky_cookie: Option<Box<StickyCookieConfig>>,
    /// A string from which the sticky cookie's key is derived. Separate gateways with the same
    /// value accept each other's cookies.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sticky_key: Option<String>,
    /// Time over which a new or recovered endpoint ramps up from a tenth of its weight to its full
    /// weight. Has no effect with the `hash` policy. Default none.
    #[serde(skip_serializing_if = "is_off")]
    pub slow_start: Limit<Duration>,
}

fn is_off(time: &Limit<Duration>) -> bool {
    time.as_option().is_none()
}

impl Default for LoadBalancerConfig {
    fn default() -> Self {
        Self::new(Balancing::default())
    }
}

impl LoadBalancerConfig {
    /// Creates a load balancer configuration with the given policy and default settings.
    pub fn new(policy: Balancing) -> Self {
        Self {
            policy,
            on: None,
            sticky: None,
            sticky_cookie: None,
            sticky_key: None,
            slow_start: Limit::None,
        }
    }

    /// Enables sticky sessions with a cookie of this name.
    #[must_use]
    pub fn sticky(mut self, cookie: impl Into<String>) -> Self {
        self.sticky = Some(cookie.into());
        self
    }

    /// Sets the time over which a new or recovered endpoint ramps up to its full weight.
    #[must_use]
    pub fn slow_start(mut self, time: std::time::Duration) -> Self {
        self.slow_start = Limit::Of(time.into());
        self
    }

    /// Validates `sticky_key`. Used by `dgate-snapshot`.
    ///
    /// # Errors
    /// Returns a message that describes the invalid setting.
    #[doc(hidden)]
    pub fn check_sticky_key(&self) -> Result<(), &'static str> {
        match self.sticky_key.as_deref() {
            Some(_) if self.sticky.is_none() => {
                Err("`sticky_key` needs `sticky`: set it to a cookie name")
            }
            Some("") => Err("`sticky_key` is empty: set it to a random string, or remove it"),
            Some(text) if text.contains("${secret:") => {
                Err("`sticky_key` cannot refer to a secret: use a literal value")
            }
            _ => Ok(()),
        }
    }

    /// Validates `sticky` and `sticky_cookie`. Used by `dgate-snapshot`.
    ///
    /// # Errors
    /// Returns a message that describes the invalid setting.
    #[doc(hidden)]
    pub fn check_sticky(&self) -> Result<(), &'static str> {
        let is_token = |b: u8| b.is_ascii_alphanumeric() || b"!#$%&'*+-.^_`|~".contains(&b);
        match &self.sticky {
            Some(_) if self.policy == Balancing::Hash => Err(
                "`sticky` is not valid with `policy: hash`, which already keeps a client on one endpoint: remove one of them",
            ),
            Some(name) if !(1..=128).contains(&name.len()) || !name.bytes().all(is_token) => Err(
                "`sticky` must be the name of a cookie, such as `endpoint`, with at most 128 letters, digits, `-`, `_` and `.`",
            ),
            None if self.sticky_cookie.is_some() => {
                Err("`sticky_cookie` needs `sticky`: set it to a cookie name")
            }
            _ => self
                .sticky_cookie
                .as_deref()
                .map_or(Ok(()), StickyCookieConfig::check),
        }
    }
    /// Returns the slow start duration, or `None` if slow start does not apply. Used by
    /// `dgate-snapshot`.
    #[doc(hidden)]
    pub fn slow_start_time(&self) -> Option<std::time::Duration> {
        let time = self.slow_start.get().map(Duration::get);
        time.filter(|time| !time.is_zero() && self.policy != Balancing::Hash)
    }
    /// Whether endpoints have to record their load.
    pub(super) fn counts_load(&self) -> bool {
        matches!(self.policy, Balancing::LeastRequest | Balancing::PeakEwma)
    }
    /// Creates a load balancer configuration that uses the `hash` policy with the given key.
    pub fn hash(on: HashKey) -> Self {
        Self {
            on: Some(on),
            ..Self::new(Balancing::Hash)
        }
    }
}

/// A balancing policy.
#[non_exhaustive]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Balancing {
    /// Selects each endpoint in turn, in proportion to its weight.
    #[default]
    RoundRobin,
    /// Selects an endpoint at random, in proportion to its weight.
    Random,
    /// Compares two random endpoints and selects the one with fewer active requests relative to its
    /// weight.
    LeastRequest,
    /// Compares two random endpoints and selects the one with the lower product of latency and
    /// active requests. A latency spike counts immediately and decays over ten seconds.
    PeakEwma,
    /// Consistent hashing: the same key always selects the same endpoint. When an endpoint is
    /// removed, only its keys move.
    Hash,
}

/// Applies a load balancing policy to a fixed list of endpoints.
#[derive(Debug)]
pub(super) struct Balancer {
    policy: Policy,
    weights: Box<[u32]>,
    draw: WeightedDraw,
}

#[derive(Debug)]
enum Policy {
    RoundRobin(RoundRobin),
    Random,
    LeastRequest,
    PeakEwma,
    Hash(RendezvousHasher),
}

impl Balancer {
    /// `urls` identify the endpoints, and `weights` are in the same order. An endpoint with weight
    /// 0 gets no requests unless all weights are 0.
    pub(super) fn new(config: &LoadBalancerConfig, weights: &[u32], urls: &[String]) -> Self {
        let policy = match config.policy {
            Balancing::RoundRobin => Policy::RoundRobin(RoundRobin::new(weights)),
            Balancing::Random => Policy::Random,
            Balancing::LeastRequest => Policy::LeastRequest,
            Balancing::PeakEwma => Policy::PeakEwma,
            Balancing::Hash => Policy::Hash(RendezvousHasher::new(config.on.clone(), urls)),
        };
        let weights = if weights.iter().all(|w| *w == 0) {
            vec![1; weights.len()]
        } else {
            weights.to_vec()
        };
        Self {
            policy,
            draw: WeightedDraw::new(&weights),
            weights: weights.into(),
        }
    }

    /// Returns whether the endpoint's effective weight is greater than 0.
    pub(super) fn has_weight(&self, index: usize) -> bool {
        self.weights[index] > 0
    }

    /// Whether a client always gets the same endpoint.
    pub(super) fn is_sticky(&self) -> bool {
        matches!(self.policy, Policy::Hash(_))
    }

    /// Whether the policy reads the request headers for each attempt.
    pub(crate) fn reads_headers(&self) -> bool {
        matches!(&self.policy, Policy::Hash(hasher) if hasher.reads_headers())
    }

    /// Chooses among the endpoints for which `is_eligible` returns true.
    ///
    /// Retries set `is_out_of_turn` so that they do not advance the round robin. Otherwise the
    /// failing endpoint would also be the next request's first choice.
    pub(super) fn pick(
        &self,
        ctx: &Exchange,
        parts: &Parts,
        endpoints: &[Arc<Endpoint>],
        is_out_of_turn: bool,
        is_eligible: impl Fn(usize) -> bool,
    ) -> Option<usize> {
        let weight = |index: usize| f64::from(self.weights[index]);
        let load = |index: usize| endpoints[index].state.as_ref()?.load.as_deref();
        match &self.policy {
            Policy::RoundRobin(round_robin) if !is_out_of_turn => round_robin.pick(is_eligible),
            Policy::RoundRobin(_) | Policy::Random => self.draw.pick(is_eligible),
            Policy::LeastRequest => self.draw.better_of_two(is_eligible, |index| {
                load(index).map_or(0.0, Load::in_flight) / weight(index)
            }),
            Policy::PeakEwma => self.draw.better_of_two(is_eligible, |index| {
                load(index).map_or(0.0, Load::cost) / weight(index)
            }),
            Policy::Hash(hasher) => {
                let candidates: SmallVec<usize, 16> = (0..endpoints.len())
                    .filter(|index| self.has_weight(*index) && is_eligible(*index))
                    .collect();
                if candidates.len() < 2 {
                    return candidates.first().copied();
                }
                match hasher.key(ctx, parts) {
                    Some(key) => Some(hasher.pick(key, &candidates, &self.weights)),
                    None => self.draw.pick(is_eligible),
                }
            }
        }
    }
}
