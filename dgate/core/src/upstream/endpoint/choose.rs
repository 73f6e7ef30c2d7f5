//! Chooses the endpoint of an attempt.
//!
//! An endpoint qualifies if this request has not tried it, it accepts connections, it is healthy, and its circuit is
//! not open. If none qualifies, the next best one is tried anyway. Only an open circuit, and the HTTP check of a `tcp://` endpoint, are never ignored.
//!
//! A sticky cookie comes before the policy. Backups, the priorities of SRV records and slow start narrow down its choice.

use super::Endpoint;
use super::health::Health;
use super::set::EndpointSet;
use super::state::Admission;
use crate::body::Response;
use crate::error::{Error, ErrorKind};
use crate::exchange::Exchange;
use crate::layer::breaker::circuit_open;
use http::request::Parts;
use smallvec::SmallVec;
use std::sync::Arc;

/// The ids of the endpoints that a request has tried.
pub(super) type TriedEndpoints = SmallVec<[usize; 4]>;

/// How often slow start rejects a choice at most. Each has a chance of at least a tenth.
const MAX_DRAWS: usize = 64;

/// The endpoint of an attempt.
pub(super) struct Choice {
    pub(super) endpoint: Arc<Endpoint>,
    /// `None` if the endpoint has no state that records the attempt.
    pub(super) admission: Option<Box<Admission>>,
}

/// What speaks against an endpoint, in ascending order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Rank {
    Good,
    /// It accepts connections, but this request has already tried it.
    Tried,
    /// Connections to it failed recently. It may be back.
    SetAside,
    /// Health checks reject it, and the endpoints that they prefer accept no connections.
    Unhealthy,
    /// This request has tried it, and it is set aside or unhealthy too.
    Last,
}

impl Rank {
    fn new(healthy: bool, aside: bool, tried: bool) -> Self {
        match (healthy, aside, tried) {
            (true, false, false) => Self::Good,
            (true, false, true) => Self::Tried,
            (true, true, false) => Self::SetAside,
            (false, _, false) => Self::Unhealthy,
            _ => Self::Last,
        }
    }
}

/// Starts an attempt at an endpoint, unless its circuit is open.
pub(super) fn admit(endpoint: &Arc<Endpoint>, ctx: &Exchange) -> Result<Choice, Error> {
    let admission = match &endpoint.state {
        Some(state) => Admission::begin(state, ctx).map_err(circuit_open)?,
        None => None,
    };
    Ok(Choice {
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
    ) -> Result<Choice, Error> {
        let choice = match &*self.list {
            [] => return Err(ErrorKind::NoEndpoint.into()),
            [only] if only.state.is_none() => Choice {
                endpoint: only.clone(),
                admission: None,
            },
            _ => {
                if let Some(endpoint) = self.bound_endpoint(ctx, tried)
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
            self.failovers.note_primary();
            return;
        }
        let primaries = (0..self.list.len())
            .filter(|index| !self.is_backup(*index))
            .map(|index| (&*self.list[index], self.why_skipped(index, ctx)));
        self.failovers.note_backup(chosen, primaries);
    }

    fn why_skipped(&self, index: usize, ctx: &Exchange) -> &'static str {
        let reach = &self.list[index].reach;
        if !self.balancer.serves(index) {
            "has weight 0"
        } else if reach.is_down() {
            "is unreachable"
        } else if !self.is_healthy(index) || self.is_barred(index) {
            "is unhealthy"
        } else if !self.admits(index, ctx) {
            "has an open circuit"
        } else if reach.is_set_aside() {
            "is paused by Retry-After"
        } else {
            "failed this request"
        }
    }

    /// The endpoint to which the client is bound. A retry goes there only if that is a backup.
    pub(super) fn bound_endpoint(
        &self,
        ctx: &Exchange,
        tried: &TriedEndpoints,
    ) -> Option<&Arc<Endpoint>> {
        if !tried.is_empty() {
            return self.bound_backup(ctx, tried);
        }
        if let Some(endpoint) = self.connected_endpoint(ctx) {
            return Some(endpoint);
        }
        let endpoint = self.cookie_endpoint(ctx, &[])?;
        if !ctx.is_shadow() {
            endpoint.reach.note_attempt();
        }
        Some(endpoint)
    }

    /// The backup in the client's cookie, after its request has tried the primaries in vain.
    #[cold]
    fn bound_backup(&self, ctx: &Exchange, tried: &[usize]) -> Option<&Arc<Endpoint>> {
        if !self.is_backup_next(ctx, tried) {
            return None;
        }
        let endpoint = self.cookie_endpoint(ctx, tried)?;
        endpoint.state.as_ref()?.role.is_backup.then_some(endpoint)
    }

    /// The endpoint that has the client's session, if it can take a request now.
    fn cookie_endpoint(&self, ctx: &Exchange, tried: &[usize]) -> Option<&Arc<Endpoint>> {
        self.session_endpoint(ctx, tried)
            .filter(|endpoint| !endpoint.reach.is_set_aside())
    }

    /// The endpoint in the client's cookie, while it is healthy. Its weight and its priority concern new clients only. A
    /// backup loses its clients as soon as a primary is available.
    fn session_endpoint(&self, ctx: &Exchange, tried: &[usize]) -> Option<&Arc<Endpoint>> {
        let index = self.sticky.as_ref()?.endpoint(ctx)?;
        let endpoint = &self.list[index];
        // An endpoint that is only paused by `Retry-After` keeps its sessions.
        if endpoint.reach.is_set_aside() && endpoint.reach.is_down() {
            return None;
        }
        let Some(state) = &endpoint.state else {
            return Some(endpoint);
        };
        if !state.is_healthy() && self.has_healthy_endpoint() {
            return None;
        }
        if state.role.is_backup && self.has_another_primary(ctx, tried) {
            return None;
        }
        state.admits(ctx.is_shadow()).then_some(endpoint)
    }

    /// Binds the client to the endpoint that has responded. A client keeps a healthy endpoint, even if a retry went
    /// elsewhere, and an error binds nobody.
    pub(super) fn bind(&self, ctx: &Exchange, endpoint: &Endpoint, response: &mut Response) {
        if let Some(sticky) = &self.sticky
            && !response.status().is_server_error()
            && self.session_endpoint(ctx, &[]).is_none()
            && let Some(index) = self.list.iter().position(|e| e.id() == endpoint.id())
        {
            sticky.set(ctx, index, response.headers_mut());
        }
    }

    /// The endpoint to which the client has its own connection. The others do not know its login.
    fn connected_endpoint(&self, ctx: &Exchange) -> Option<&Arc<Endpoint>> {
        let client = ctx.client().connection.as_ref().filter(|c| c.had_state())?;
        self.list
            .iter()
            .find(|endpoint| endpoint.peer.has_connection_of(client))
    }

    /// Whether there is a good endpoint that this request has not tried.
    pub(super) fn has_another(&self, ctx: &Exchange, tried: &[usize]) -> bool {
        self.serving()
            .any(|index| self.is_available(index, ctx, tried))
    }

    /// Whether pausing an endpoint leaves half of its tier unpaused. One pause is always allowed.
    pub(super) fn has_room_for_pause(&self, endpoint: &Endpoint) -> bool {
        let Some(own) = self
            .list
            .iter()
            .position(|known| known.id() == endpoint.id())
        else {
            return true;
        };
        let tier = || {
            self.serving()
                .filter(move |index| self.tiers[*index] == self.tiers[own])
        };
        let already_paused = tier()
            .filter(|index| *index != own)
            .map(|index| &self.list[index].reach)
            .filter(|reach| reach.is_set_aside() && !reach.is_down())
            .count();
        already_paused < (tier().count() / 2).max(1)
    }

    fn has_another_primary(&self, ctx: &Exchange, tried: &[usize]) -> bool {
        self.serving()
            .any(|index| !self.is_backup(index) && self.is_available(index, ctx, tried))
    }

    /// Whether a retry would be the request's first attempt at a backup.
    pub(super) fn is_backup_next(&self, ctx: &Exchange, tried: &[usize]) -> bool {
        if !self.has_backups {
            return false;
        }
        let mut backups = (0..self.list.len()).filter(|index| self.is_backup(*index));
        let has_tried_backup = backups.any(|index| tried.contains(&self.list[index].id()));
        !has_tried_backup && !self.has_another_primary(ctx, tried) && self.has_another(ctx, tried)
    }

    /// Whether an endpoint is good, and this request has not tried it.
    pub(super) fn is_available(&self, index: usize, ctx: &Exchange, tried: &[usize]) -> bool {
        let endpoint = &self.list[index];
        !endpoint.reach.is_set_aside()
            && !tried.contains(&endpoint.id())
            && self.is_healthy(index)
            && self.admits(index, ctx)
    }

    fn balance(
        &self,
        ctx: &Exchange,
        parts: &Parts,
        tried: &TriedEndpoints,
    ) -> Result<Choice, Error> {
        let endpoints = &self.list;
        let ignores_health = self.has_state && !self.has_healthy_endpoint();
        // A copy must not change which endpoints the other requests get.
        let is_shadow = ctx.is_shadow();
        // Endpoints whose breaker rejected this attempt after all, because other requests became its probes first.
        let mut refused: SmallVec<[usize; 4]> = SmallVec::new();
        loop {
            let rank = |index: usize| {
                if !self.admits(index, ctx) || refused.contains(&index) {
                    return None;
                }
                let endpoint = &endpoints[index];
                let aside = endpoint.reach.is_set_aside();
                let healthy = ignores_health || self.is_healthy(index);
                Some(Rank::new(healthy, aside, tried.contains(&endpoint.id())))
            };
            let is_good = |index| rank(index) == Some(Rank::Good);
            let is_extra = is_shadow || !tried.is_empty();
            let mut choice = self.pick(ctx, parts, is_extra, is_good);
            if choice.is_none()
                && let Some(best) = self.serving().filter_map(rank).min()
            {
                choice = self.pick(ctx, parts, true, |index| rank(index) == Some(best));
                if best == Rank::SetAside && !is_extra {
                    // Otherwise the first endpoint that is back would get all requests for a while.
                    for endpoint in endpoints.iter() {
                        endpoint.reach.end_set_aside();
                    }
                }
            }
            let Some(index) = choice else {
                ctx.discard_shadow();
                return Err(self.refusal());
            };
            let Ok(choice) = admit(&endpoints[index], ctx) else {
                refused.push(index);
                continue;
            };
            if !is_shadow {
                choice.endpoint.reach.note_attempt();
            }
            return Ok(choice);
        }
    }

    /// Lets the policy choose among the endpoints for which `is_eligible` returns true.
    /// `is_extra` marks a retry, a shadow request or a second choice.
    #[inline]
    fn pick(
        &self,
        ctx: &Exchange,
        parts: &Parts,
        is_extra: bool,
        is_eligible: impl Fn(usize) -> bool,
    ) -> Option<usize> {
        if self.is_plain {
            self.balancer
                .pick(ctx, parts, &self.list, is_extra, is_eligible)
        } else {
            self.pick_in_tier(ctx, parts, is_extra, &is_eligible)
        }
    }

    /// Chooses in the lowest tier that has an endpoint. An endpoint in its slow start passes on a part of its turns, which
    /// works with every policy.
    #[inline(never)]
    fn pick_in_tier(
        &self,
        ctx: &Exchange,
        parts: &Parts,
        is_extra: bool,
        is_eligible: &dyn Fn(usize) -> bool,
    ) -> Option<usize> {
        let shares: SmallVec<[Option<f32>; 16]> = if self.starts_slowly {
            self.list.iter().map(|e| e.share()).collect()
        } else {
            SmallVec::new()
        };
        let tiers = self.serving().filter(|index| is_eligible(*index));
        let tier = tiers.map(|index| self.tiers[index]).min()?;
        let is_eligible = |index: usize| self.tiers[index] == tier && is_eligible(index);
        let pick_except = |skipped: &[usize]| {
            let is_eligible = |index: usize| is_eligible(index) && !skipped.contains(&index);
            self.balancer
                .pick(ctx, parts, &self.list, is_extra, is_eligible)
        };
        if !self.starts_slowly {
            return pick_except(&[]);
        }
        // Shares are relative: if all endpoints are new, none has another to leave its requests to.
        let eligible = self.serving().filter(|index| is_eligible(*index));
        let largest = eligible
            .filter_map(|index| shares[index])
            .fold(0.0, f32::max);
        let mut skipped: SmallVec<[usize; 4]> = SmallVec::new();
        for _ in 0..MAX_DRAWS {
            let index = pick_except(&skipped)?;
            // An endpoint that is down has no share. It gets the few requests that try it.
            if shares[index].is_none_or(|share| fastrand::f32() * largest <= share) {
                return Some(index);
            }
            // A policy that compares loads would choose the same idle endpoint in each draw.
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

    /// The endpoints whose weights give them requests.
    pub(super) fn serving(&self) -> impl Iterator<Item = usize> {
        (0..self.list.len()).filter(|index| self.balancer.serves(*index))
    }

    fn has_healthy_endpoint(&self) -> bool {
        self.serving().any(|index| self.is_healthy(index))
    }

    fn is_healthy(&self, index: usize) -> bool {
        let state = self.list[index].state.as_ref();
        state.is_none_or(|state| state.is_healthy())
    }

    fn admits(&self, index: usize, ctx: &Exchange) -> bool {
        let state = self.list[index].state.as_ref();
        state.is_none_or(|state| state.admits(ctx.is_shadow())) && !self.is_barred(index)
    }

    fn is_barred(&self, index: usize) -> bool {
        self.list[index].health().is_some_and(Health::is_barred)
    }

    /// Whether no primary may be chosen, and a first health check can still change that.
    pub(super) fn awaits_first_checks(&self) -> bool {
        let mut healths = self.list.iter().filter_map(|endpoint| endpoint.health());
        healths.any(Health::awaits_first_check)
            && self
                .serving()
                .all(|index| self.is_backup(index) || self.is_barred(index))
    }

    /// The error if no endpoint admits an attempt. `Retry-After` comes from the circuit that will accept a call first.
    fn refusal(&self) -> Error {
        if self.serving().all(|index| self.is_barred(index)) {
            return Error::new(ErrorKind::NoEndpoint)
                .with_cause("no endpoint passes its health check");
        }
        let states = self.list.iter().filter_map(|e| e.state.as_ref());
        let breakers = states.filter_map(|state| state.breaker.as_ref());
        circuit_open(breakers.map(|b| b.retry_in()).min().unwrap_or_default())
    }
}
