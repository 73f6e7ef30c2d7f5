//! Custom load balancing: an application's policy or a `fetch_upstream` hook selects one of the
//! available endpoints.

use super::Endpoint;
use super::choose::{SelectedEndpoint, TriedEndpoints, admit};
use super::set::EndpointSet;
use super::status::EndpointStatus;
use crate::exchange::Exchange;
use crate::pipeline::step::Call;
use http::request::Parts;
use std::sync::Arc;

/// The callback passed to `UpstreamBuilder::balance_with`.
pub(crate) type CustomPolicy = dyn for<'a> Fn(&Exchange, &Parts, &'a [EndpointStatus]) -> Option<&'a EndpointStatus>
    + Send
    + Sync;

/// The data from which [`Exchange::endpoints`] is computed. It is stored in the exchange while
/// `fetch_upstream` hooks run.
#[derive(Clone)]
pub(super) struct EndpointOffer {
    pub(super) set: Arc<EndpointSet>,
    pub(super) tried: TriedEndpoints,
}

/// # Load balancing
impl Exchange {
    /// Returns the endpoints among which a plugin's `fetch_upstream` hook can select, by returning
    /// an endpoint's [`target`](EndpointStatus::target). The list is the same as for
    /// [`balance_with`](crate::upstream::UpstreamBuilder::balance_with).
    ///
    /// The list is empty in other hooks, and in a
    /// [`FetchUpstreamLayer`](crate::hook::FetchUpstreamLayer), which runs outside the upstream.
    ///
    /// ```
    /// # fn select(ctx: &dgate_core::Exchange) -> Option<dgate_core::Target> {
    /// let endpoints = ctx.endpoints();
    /// let least_busy = endpoints.iter().min_by_key(|e| (e.was_tried(), e.in_flight()));
    /// least_busy.map(|endpoint| endpoint.target())
    /// # }
    /// ```
    pub fn endpoints(&self) -> Vec<EndpointStatus> {
        match self.call_var::<EndpointOffer>() {
            Some(offer) => offer.set.selectable_endpoints(self, &offer.tried),
            None => Vec::new(),
        }
    }
}

impl EndpointSet {
    /// Returns the available endpoints in the highest-priority tier (primaries before backups),
    /// preferring tiers that contain an untried endpoint.
    fn selectable_endpoints(&self, ctx: &Exchange, tried: &[usize]) -> Vec<EndpointStatus> {
        let available = || {
            self.weighted_indexes()
                .filter(|index| self.is_available(*index, ctx, &[]))
        };
        let ranks =
            available().map(|index| (tried.contains(&self.list[index].id()), self.tiers[index]));
        let Some((_, tier)) = ranks.min() else {
            return Vec::new();
        };
        available()
            .filter(|index| self.tiers[*index] == tier)
            .map(|index| EndpointStatus::new(self, index, tried))
            .collect()
    }

    /// Starts an attempt at the endpoint that a hook or the custom policy selects. If this returns
    /// `None`, the caller uses `call.target` if set, and otherwise the built-in policy.
    #[inline(never)]
    pub(super) fn choose_custom(
        &self,
        policy: Option<&CustomPolicy>,
        call: &mut Call,
        tried: &mut TriedEndpoints,
    ) -> Option<SelectedEndpoint> {
        let endpoint = self.selected_endpoint(policy, call, tried)?;
        if tried.contains(&endpoint.id()) {
            // Treat a repeated endpoint as a fixed target. Load-balanced attempts are exempt from
            // the retry limit while untried endpoints remain, so a policy that always picks the
            // same endpoint would otherwise be retried forever.
            call.target = Some(Box::new(endpoint.peer.target.clone()));
            return None;
        }
        let choice = admit(&endpoint, &call.ctx).ok()?;
        if !call.ctx.is_shadow() {
            endpoint.reachability.record_attempt_start();
            if self.has_backups {
                self.log_failover(&call.ctx, &endpoint);
            }
        }
        tried.push(endpoint.id());
        Some(choice)
    }

    /// Returns the hook's selection if a hook set a target. Otherwise, with a custom policy,
    /// returns the client's sticky endpoint or the policy's selection.
    fn selected_endpoint(
        &self,
        policy: Option<&CustomPolicy>,
        call: &mut Call,
        tried: &TriedEndpoints,
    ) -> Option<Arc<Endpoint>> {
        if call.target.is_some() {
            let target = call.target.take_if(|target| target.is_selection())?;
            let index = self
                .weighted_indexes()
                .find(|index| self.list[*index].peer.target == *target)?;
            return self
                .is_available(index, &call.ctx, &[])
                .then(|| self.list[index].clone());
        }
        let policy = policy?;
        if let Some(sticky_endpoint) = self.affinity_endpoint(&call.ctx, tried) {
            return Some(sticky_endpoint.clone());
        }
        let selectable_endpoints = self.selectable_endpoints(&call.ctx, tried);
        if selectable_endpoints.is_empty() {
            return None;
        }
        policy(&call.ctx, &call.head, &selectable_endpoints).map(|status| status.endpoint.clone())
    }
}
