//! Counts the requests of one rate limit. A cluster-wide limit spends tokens leased from shared
//! buckets, and any other limit uses token buckets on this node. The local buckets are also the
//! fallback when the cluster is unavailable.
//!
//! During a rollout, a limit has two versions: the *live* one and the *candidate* that may replace
//! it.

use crate::gcra::{Buckets, Rate, Verdict};
use crate::lease::{Decision, Leases};
use crate::{RateLimitConfig, Scope};
use dgate_core::key::KeyHasher;
use dgate_core::{Exchange, Key, Setup};
use http::HeaderMap;
use std::sync::Arc;

#[derive(Debug)]
pub(crate) struct Counter {
    /// Computes a request's bucket key, such as a hash of its IP address.
    pub(crate) keys: KeyHasher,
    pub(crate) rate: Rate,
    buckets: Buckets,
    /// Set with `scope: cluster`.
    leases: Option<Arc<Leases>>,
}

impl Counter {
    /// Creates a counter. A rollout candidate inherits the counts of `live`, which must use the
    /// same keys.
    pub(crate) fn new(
        config: &RateLimitConfig,
        rate: Rate,
        setup: &Setup,
        live: Option<&Self>,
    ) -> Self {
        let keys = match live {
            Some(live) => live.keys.clone(),
            None => KeyHasher::new(config.by.clone()),
        };
        let buckets = match live {
            Some(live) => live.buckets.converted(rate),
            None if config.by == Key::Global => Buckets::single(rate),
            None => Buckets::new(rate),
        };
        let leases = match config.scope {
            Scope::Node => None,
            Scope::Cluster => {
                let live_leases = live.and_then(|live| live.leases.as_ref());
                Some(Arc::new(Leases::new(config, rate, setup, live_leases)))
            }
        };
        Self {
            keys,
            rate,
            buckets,
            leases,
        }
    }

    /// Creates a per-IP counter for authentication failures, with its own buckets.
    pub(crate) fn for_auth_failures(
        config: &RateLimitConfig,
        rate: Rate,
        setup: &Setup,
        live: Option<&Self>,
    ) -> Self {
        let mut setup = setup.clone();
        setup.place = format!("{} failed logins of {}", setup.place, config.by);
        Self::new(&config.clone().by(Key::ClientIp), rate, &setup, live)
    }

    /// Creates a combined counter for both versions of a rollout, which must use the same keys.
    pub(crate) fn combine_with(&self, live: &Self) -> Self {
        let rate = self.rate.most_permissive(live.rate);
        let leases = match (&self.leases, &live.leases) {
            (Some(self_leases), Some(live)) => Some(Arc::new(self_leases.combine_with(live, rate))),
            _ => None,
        };
        Self {
            keys: self.keys.clone(),
            rate,
            buckets: live.buckets.converted(rate),
            leases,
        }
    }

    /// Whether both counters use the same cluster-wide buckets.
    pub(crate) fn shares_buckets_with(&self, other: &Self) -> bool {
        match (self.cluster_leases(), other.cluster_leases()) {
            (Some(self_leases), Some(other)) => self_leases.name == other.name,
            _ => false,
        }
    }

    /// Returns the leases if requests are counted cluster-wide.
    fn cluster_leases(&self) -> Option<&Arc<Leases>> {
        self.leases.as_ref().filter(|leases| leases.in_cluster())
    }

    /// Counts a request, unless it is above the limit.
    pub(crate) fn count(&self, ctx: &Exchange, headers: &HeaderMap) -> Decision {
        match self.cluster_leases() {
            Some(leases) => leases.take(|name| self.keys.shared(name, ctx, headers)),
            None => Decision::Now(self.count_locally(ctx, headers)),
        }
    }

    pub(crate) fn count_locally(&self, ctx: &Exchange, headers: &HeaderMap) -> Verdict {
        self.buckets.take(self.keys.of(ctx, headers))
    }

    /// Counts a request on this node, unless it would leave fewer than `reserve` for others.
    pub(crate) fn count_with_reserve(
        &self,
        reserve: u32,
        ctx: &Exchange,
        headers: &HeaderMap,
    ) -> Verdict {
        self.buckets
            .take_with_reserve(reserve, self.keys.of(ctx, headers))
    }

    /// Like [`Self::count`], but waits for the cluster.
    pub(crate) async fn count_and_wait(&self, ctx: &Exchange, headers: &HeaderMap) -> Verdict {
        match self.count(ctx, headers) {
            Decision::Now(verdict) => verdict,
            Decision::Later(pending) => pending
                .await
                .unwrap_or_else(|_| self.count_locally(ctx, headers)),
        }
    }

    /// Counts locally and then in the cluster, so that [`Self::check_exhausted`] sees the request
    /// while the cluster call is pending.
    pub(crate) async fn count_locally_and_in_cluster(
        &self,
        ctx: &Exchange,
        headers: &HeaderMap,
    ) -> Verdict {
        let local = self.count_locally(ctx, headers);
        if !local.allowed() || self.cluster_leases().is_none() {
            return local;
        }
        self.count_and_wait(ctx, headers).await
    }

    /// Returns the rejecting verdict if this node knows that the limit is exhausted. Does not count
    /// the request.
    pub(crate) fn check_exhausted(&self, ctx: &Exchange, headers: &HeaderMap) -> Option<Verdict> {
        let local = self.buckets.peek(self.keys.of(ctx, headers));
        if !local.allowed() {
            return Some(local);
        }
        let leases = self.cluster_leases()?;
        leases.check_exhausted(self.keys.shared(&leases.name, ctx, headers))
    }

    /// Refunds a counted request.
    pub(crate) fn refund(&self, ctx: &Exchange, headers: &HeaderMap) {
        match self.cluster_leases() {
            Some(leases) => leases.refund(self.keys.shared(&leases.name, ctx, headers)),
            None => self.buckets.refund(self.keys.of(ctx, headers)),
        }
    }
}
