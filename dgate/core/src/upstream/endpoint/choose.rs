//! Selects the endpoint for each attempt of a request.
//!
//! An endpoint qualifies if this request has not tried it, it accepts connections, it is healthy,
//! and its circuit is not open. If none qualifies, the next best endpoint is tried anyway, unless
//! its circuit is open or it is a `tcp://` endpoint that has not passed its HTTP health check.
//!
//! A sticky session cookie takes precedence over the load balancing policy. Endpoints are grouped
//! into priority *tiers* (SRV priorities, then backups), and the policy chooses within the first
//! tier that has a qualifying endpoint. An endpoint is *paused* while its `Retry-After` is honored.

use super::Endpoint;
use super::health::Health;
use super::set::EndpointSet;
use super::state::AttemptPermit;
use crate::body::Response;
use crate::error::{Error, ErrorKind};
use crate::exchange::Exchange;
use crate::layer::breaker::circuit_open;
use http::request::Parts;
use smallvec::SmallVec;
use std::sync::Arc;

/// The ids of the endpoints that a request has tried.
pub(super) type TriedEndpoints = SmallVec<usize, 4>;

/// The maximum number of picks that slow start may reject. Each pick is accepted with a probability
/// of at least 0.1.
const MAX_SLOW_START_PICKS: usize = 64;

/// The endpoint selected for an attempt.
pub(super) struct SelectedEndpoint {
    pub(super) endpoint: Arc<Endpoint>,
    /// `None` if the endpoint has no state that records the attempt.
    pub(super) admission: Option<Box<AttemptPermit>>,
}

/// How suitable an endpoint is for an attempt, from best to worst.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Rank {
    Preferred,
    /// The endpoint is reachable, but this request has already tried it.
    Tried,
    /// The endpoint was recently unreachable or busy, but may have recovered.
    Deprioritized,
    /// The endpoint fails its health checks.
    Unhealthy,
    /// The endpoint was already tried, and is also deprioritized or unhealthy.
    LastResort,
}

impl Rank {
    fn new(healthy: bool, deprioritized: bool, tried: bool) -> Self {
        match (healthy, deprioritized, tried) {
            (true, false, false) => Self::Preferred,
            (true, false, true) => Self::Tried,
            (true, true, false) => Self::Deprioritized,
            (false, _, false) => Self::Unhealthy,
            _ => Self::LastResort,
        }
    }
}

/// Starts an attempt at an endpoint, unless its circuit is open.
pub(super) fn admit(endpoint: &Arc<Endpoint>, ctx: &Exchange) -> Result<SelectedEndpoint, Error> {
    let admission = match &endpoint.state {
        Some(state) => AttemptPermit::begin(state, ctx).map_err(circuit_open)?,
        None => None,
    };
    Ok(SelectedEndpoint {
        endpoint: endpoint.clone(),
        admission,
    })
}

impl EndpointSet {
    /// Chooses an endpoint, if possible one that this request has not tried.
    pub(super) fn choose(
        &self,
        ctx: &Exchange,
        parts: &Parts,
        tried: &mut TriedEndpoints,
    ) -> Result<SelectedEndpoint, Error> {
        let choice = match &*self.list {
            [] => {
                return Err(
                    Error::new(ErrorKind::NoEndpoint).with_responsible("`urls` of the service")
                );
            }
            [only] if only.state.is_none() => SelectedEndpoint {
                endpoint: only.clone(),
                admission: None,
            },
            _ => {
                if let Some(endpoint) = self.affinity_endpoint(ctx, tried)
                    && let Ok(choice) = admit(endpoint, ctx)
                {
                    choice
                } else {
                    self.balance(ctx, parts, tried)?
                }
            }
        };
        if self.has_backups && !ctx.is_shadow() {
            self.log_failover(ctx, &choice.endpoint);
        }
        tried.push(choice.endpoint.id());
        Ok(choice)
    }

    #[inline(never)]
    pub(super) fn log_failover(&self, ctx: &Exchange, chosen: &Endpoint) {
        if !chosen
            .state
            .as_ref()
            .is_some_and(|state| state.role.is_backup)
        {
            self.failovers.reset();
            return;
        }
        let primaries = (0..self.list.len())
            .filter(|index| !self.is_backup(*index))
            .map(|index| (&*self.list[index], self.skip_reason(index, ctx)));
        self.failovers.log_failover(chosen, primaries);
    }

    fn skip_reason(&self, index: usize, ctx: &Exchange) -> &'static str {
        let reachability = &self.list[index].reachability;
        if !self.balancer.has_weight(index) {
            "has weight 0"
        } else if reachability.is_down() {
            "is unreachable"
        } else if !self.is_healthy(index) || self.is_excluded(index) {
            "is unhealthy"
        } else if !self.admits(index, ctx) {
            "has an open circuit"
        } else if reachability.is_deprioritized() {
            "is paused by Retry-After"
        } else {
            "failed this request"
        }
    }

    /// Returns the endpoint that session or connection affinity selects. For retries, affinity
    /// applies only to backups.
    pub(super) fn affinity_endpoint(
        &self,
        ctx: &Exchange,
        tried: &TriedEndpoints,
    ) -> Option<&Arc<Endpoint>> {
        if !tried.is_empty() {
            return self.sticky_backup(ctx, tried);
        }
        if let Some(endpoint) = self.connected_endpoint(ctx) {
            return Some(endpoint);
        }
        let endpoint = self.cookie_endpoint(ctx, &[])?;
        if !ctx.is_shadow() {
            endpoint.reachability.record_attempt_start();
        }
        Some(endpoint)
    }

    /// Returns the backup named by the client's cookie once the request has exhausted the
    /// primaries.
    #[cold]
    fn sticky_backup(&self, ctx: &Exchange, tried: &[usize]) -> Option<&Arc<Endpoint>> {
        if !self.is_backup_next(ctx, tried) {
            return None;
        }
        let endpoint = self.cookie_endpoint(ctx, tried)?;
        endpoint.state.as_ref()?.role.is_backup.then_some(endpoint)
    }

    /// Returns the endpoint of the client's sticky session, unless it is currently deprioritized.
    fn cookie_endpoint(&self, ctx: &Exchange, tried: &[usize]) -> Option<&Arc<Endpoint>> {
        self.session_endpoint(ctx, tried)
            .filter(|endpoint| !endpoint.reachability.is_deprioritized())
    }

    /// Returns the endpoint named by the client's cookie if it is healthy. Weight and priority are
    /// ignored because they apply only to new sessions. Sessions on a backup end as soon as a
    /// primary is available.
    fn session_endpoint(&self, ctx: &Exchange, tried: &[usize]) -> Option<&Arc<Endpoint>> {
        let index = self.sticky.as_ref()?.endpoint(ctx)?;
        let endpoint = &self.list[index];
        // An endpoint that is only paused by `Retry-After` keeps its sessions.
        if endpoint.reachability.is_deprioritized() && endpoint.reachability.is_down() {
            return None;
        }
        let Some(state) = &endpoint.state else {
            return Some(endpoint);
        };
        if !state.is_healthy() && self.has_healthy_endpoint() {
            return None;
        }
        if state.role.is_backup && self.has_untried_primary(ctx, tried) {
            return None;
        }
        state.admits(ctx.is_shadow()).then_some(endpoint)
    }

    /// Sets the sticky cookie to the endpoint that responded. Does nothing for a 5xx response, or
    /// if the session's endpoint is still healthy, even if a retry went elsewhere.
    pub(super) fn set_sticky_cookie(
        &self,
        ctx: &Exchange,
        endpoint: &Endpoint,
        response: &mut Response,
    ) {
        if let Some(sticky) = &self.sticky
            && !response.status().is_server_error()
            && self.session_endpoint(ctx, &[]).is_none()
            && let Some(index) = self.list.iter().position(|e| e.id() == endpoint.id())
        {
            sticky.set(ctx, index, response.headers_mut());
        }
    }

    /// Returns the endpoint to which the client has a dedicated connection, because
    /// connection-based authentication is valid only there.
    fn connected_endpoint(&self, ctx: &Exchange) -> Option<&Arc<Endpoint>> {
        let client = ctx
            .client()
            .connection
            .as_ref()
            .filter(|c| c.had_connection_state())?;
        self.list
            .iter()
            .find(|endpoint| endpoint.peer.has_dedicated_connection(client))
    }

    /// Returns whether an available endpoint remains that this request has not tried.
    pub(super) fn has_untried_endpoint(&self, ctx: &Exchange, tried: &[usize]) -> bool {
        self.weighted_indexes()
            .any(|index| self.is_available(index, ctx, tried))
    }

    /// Returns whether at least half of the endpoint's tier would stay in rotation if its
    /// `Retry-After` were honored. One paused endpoint is always allowed.
    pub(super) fn is_below_pause_limit(&self, endpoint: &Endpoint) -> bool {
        let Some(endpoint_index) = self
            .list
            .iter()
            .position(|known| known.id() == endpoint.id())
        else {
            return true;
        };
        let tier = || {
            self.weighted_indexes()
                .filter(move |index| self.tiers[*index] == self.tiers[endpoint_index])
        };
        let already_paused = tier()
            .filter(|index| *index != endpoint_index)
            .map(|index| &self.list[index].reachability)
            .filter(|reachability| reachability.is_deprioritized() && !reachability.is_down())
            .count();
        already_paused < (tier().count() / 2).max(1)
    }

    fn has_untried_primary(&self, ctx: &Exchange, tried: &[usize]) -> bool {
        self.weighted_indexes()
            .any(|index| !self.is_backup(index) && self.is_available(index, ctx, tried))
    }

    /// Whether a retry would be the request's first attempt at a backup.
    pub(super) fn is_backup_next(&self, ctx: &Exchange, tried: &[usize]) -> bool {
        if !self.has_backups {
            return false;
        }
        let mut backups = (0..self.list.len()).filter(|index| self.is_backup(*index));
        let has_tried_backup = backups.any(|index| tried.contains(&self.list[index].id()));
        !has_tried_backup
            && !self.has_untried_primary(ctx, tried)
            && self.has_untried_endpoint(ctx, tried)
    }

    /// Returns whether the endpoint is reachable, healthy, admitted by its breaker and not in
    /// `tried`.
    pub(super) fn is_available(&self, index: usize, ctx: &Exchange, tried: &[usize]) -> bool {
        let endpoint = &self.list[index];
        !endpoint.reachability.is_deprioritized()
            && !tried.contains(&endpoint.id())
            && self.is_healthy(index)
            && self.admits(index, ctx)
    }

    /// Applies the load balancing policy to the best-ranked endpoints, until one's circuit breaker
    /// admits the attempt.
    fn balance(
        &self,
        ctx: &Exchange,
        parts: &Parts,
        tried: &TriedEndpoints,
    ) -> Result<SelectedEndpoint, Error> {
        let endpoints = &self.list;
        let ignores_health = self.has_state && !self.has_healthy_endpoint();
        // Shadow requests must not affect the load balancing of real requests.
        let is_shadow = ctx.is_shadow();
        // Endpoints whose half-open breaker rejected this attempt because concurrent requests took
        // the probe permits first.
        let mut rejected: SmallVec<usize, 4> = SmallVec::new();
        loop {
            let rank = |index: usize| {
                if !self.admits(index, ctx) || rejected.contains(&index) {
                    return None;
                }
                let endpoint = &endpoints[index];
                let deprioritized = endpoint.reachability.is_deprioritized();
                let healthy = ignores_health || self.is_healthy(index);
                Some(Rank::new(
                    healthy,
                    deprioritized,
                    tried.contains(&endpoint.id()),
                ))
            };
            let is_good = |index| rank(index) == Some(Rank::Preferred);
            let is_out_of_turn = is_shadow || !tried.is_empty();
            let mut choice = self.pick(ctx, parts, is_out_of_turn, is_good);
            if choice.is_none()
                && let Some(best) = self.weighted_indexes().filter_map(rank).min()
            {
                choice = self.pick(ctx, parts, true, |index| rank(index) == Some(best));
                if best == Rank::Deprioritized && !is_out_of_turn {
                    // All endpoints are in cooldown, so end it for all of them. Otherwise the first
                    // one to recover would receive all requests for a while.
                    for endpoint in endpoints.iter() {
                        endpoint.reachability.end_cooldown();
                    }
                }
            }
            let Some(index) = choice else {
                ctx.discard_shadow();
                return Err(self.no_endpoint_error());
            };
            let Ok(choice) = admit(&endpoints[index], ctx) else {
                rejected.push(index);
                continue;
            };
            if !is_shadow {
                choice.endpoint.reachability.record_attempt_start();
            }
            return Ok(choice);
        }
    }

    /// Lets the policy choose among the endpoints for which `is_eligible` returns true.
    /// `is_out_of_turn` is set for a retry, a shadow request or a second choice, which must not
    /// advance the round robin.
    #[inline]
    fn pick(
        &self,
        ctx: &Exchange,
        parts: &Parts,
        is_out_of_turn: bool,
        is_eligible: impl Fn(usize) -> bool,
    ) -> Option<usize> {
        if self.is_unfiltered {
            self.balancer
                .pick(ctx, parts, &self.list, is_out_of_turn, is_eligible)
        } else {
            self.pick_in_tier(ctx, parts, is_out_of_turn, &is_eligible)
        }
    }

    /// Chooses within the lowest tier that has an eligible endpoint. Slow start randomly rejects
    /// some picks of a warming endpoint, which works with every policy.
    #[inline(never)]
    fn pick_in_tier(
        &self,
        ctx: &Exchange,
        parts: &Parts,
        is_out_of_turn: bool,
        is_eligible: &dyn Fn(usize) -> bool,
    ) -> Option<usize> {
        let shares: SmallVec<Option<f32>, 16> = if self.has_slow_start {
            self.list.iter().map(|e| e.slow_start_share()).collect()
        } else {
            SmallVec::new()
        };
        let tiers = self.weighted_indexes().filter(|index| is_eligible(*index));
        let tier = tiers.map(|index| self.tiers[index]).min()?;
        let is_eligible = |index: usize| self.tiers[index] == tier && is_eligible(index);
        let pick_except = |skipped: &[usize]| {
            let is_eligible = |index: usize| is_eligible(index) && !skipped.contains(&index);
            self.balancer
                .pick(ctx, parts, &self.list, is_out_of_turn, is_eligible)
        };
        if !self.has_slow_start {
            return pick_except(&[]);
        }
        // Normalize by the largest share, because all eligible endpoints may be warming up.
        let eligible = self.weighted_indexes().filter(|index| is_eligible(*index));
        let largest = eligible
            .filter_map(|index| shares[index])
            .fold(0.0, f32::max);
        let mut skipped: SmallVec<usize, 4> = SmallVec::new();
        for _ in 0..MAX_SLOW_START_PICKS {
            let index = pick_except(&skipped)?;
            // An endpoint that is down has no share and receives only occasional probe requests,
            // which are never rejected.
            if shares[index].is_none_or(|share| fastrand::f32() * largest <= share) {
                return Some(index);
            }
            // Exclude the rejected endpoint, because a load-based policy would otherwise pick it
            // again for being idle.
            if self.list[index]
                .state
                .as_ref()
                .is_some_and(|state| state.load.is_some())
            {
                skipped.push(index);
            }
        }
        pick_except(&skipped)
    }

    /// Returns the indexes of the endpoints with a nonzero effective weight.
    pub(super) fn weighted_indexes(&self) -> impl Iterator<Item = usize> {
        (0..self.list.len()).filter(|index| self.balancer.has_weight(*index))
    }

    fn has_healthy_endpoint(&self) -> bool {
        self.weighted_indexes().any(|index| self.is_healthy(index))
    }

    fn is_healthy(&self, index: usize) -> bool {
        let state = self.list[index].state.as_ref();
        state.is_none_or(|state| state.is_healthy())
    }

    fn admits(&self, index: usize, ctx: &Exchange) -> bool {
        let state = self.list[index].state.as_ref();
        state.is_none_or(|state| state.admits(ctx.is_shadow())) && !self.is_excluded(index)
    }

    /// Returns whether the endpoint is unusable until it passes a mandatory health check.
    fn is_excluded(&self, index: usize) -> bool {
        self.list[index].health().is_some_and(Health::is_excluded)
    }

    /// Returns whether all primaries are excluded while an initial health check is still pending.
    pub(super) fn awaits_first_checks(&self) -> bool {
        let mut healths = self.list.iter().filter_map(|endpoint| endpoint.health());
        healths.any(Health::awaits_first_check)
            && self
                .weighted_indexes()
                .all(|index| self.is_backup(index) || self.is_excluded(index))
    }

    /// Builds the error for when no endpoint admits an attempt. `Retry-After` comes from the
    /// circuit breaker that will accept a call soonest.
    fn no_endpoint_error(&self) -> Error {
        if self.weighted_indexes().all(|index| self.is_excluded(index)) {
            let reason = "no endpoint passes its health check";
            return Error::from_setting(
                ErrorKind::NoEndpoint,
                "`health_check` of the service",
                reason,
            )
            .with_cause(reason);
        }
        let states = self.list.iter().filter_map(|e| e.state.as_ref());
        let breakers = states.filter_map(|state| state.breaker.as_ref());
        circuit_open(breakers.map(|b| b.retry_in()).min().unwrap_or_default())
    }
}
