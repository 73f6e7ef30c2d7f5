//! Token leases for request budgets with a `window` and `scope: cluster`, one set per tier
//! (distinct limit value).
//!
//! Account replication lags, during which every node could admit a whole burst. Requests therefore
//! also take [leases](crate::lease), as they do for fixed limits.

use super::allowance::Allowance;
use crate::config::RateLimitConfig;
use crate::gcra::Rate;
use crate::lease::Leases;
use arc_swap::ArcSwap;
use dgate_core::Setup;
use std::collections::HashMap;
use std::num::NonZeroU32;
use std::sync::Arc;

const SHARDS: usize = 16;
const TIERS_PER_SHARD: usize = 64;

/// The leases for each distinct consumer limit.
#[derive(Debug)]
pub(super) struct TierLeases {
    setup: Setup,
    shards: [ArcSwap<HashMap<NonZeroU32, Arc<Leases>>>; SHARDS],
}

impl TierLeases {
    pub(super) fn new(config: &RateLimitConfig, setup: &Setup) -> Self {
        let mut setup = setup.clone();
        // The location is part of the cluster bucket's name, so it must match what earlier releases
        // use during a rolling upgrade.
        match &config.zone {
            Some(zone) if config.consumer_limit_setting().is_some() => {
                setup.place = format!("zone/{zone}")
            }
            Some(zone) => setup.place = crate::zones::place(zone, config),
            None => {}
        }
        Self {
            setup,
            shards: Default::default(),
        }
    }

    /// `None` without a cluster or `counters`, and for a limit that is too high for leases.
    pub(super) fn leases(
        &self,
        config: &RateLimitConfig,
        allowance: Allowance,
    ) -> Option<Arc<Leases>> {
        self.setup.quota.source()?;
        let limit = NonZeroU32::new(u32::try_from(allowance.limit as u64).ok()?)?;
        // Limits tend to be round numbers, so a prime modulus spreads them better.
        let shard = &self.shards[limit.get() as usize % 251 % SHARDS];
        if let Some(leases) = shard.load().get(&limit) {
            return Some(leases.clone());
        }
        let rate = Rate::new(limit.get(), config.window.get(), allowance.burst as u32)?;
        let mut config = config.clone();
        config.limit = limit;
        let leases = Arc::new(Leases::new(&config, rate, &self.setup, None));
        let before = shard.rcu(|current_tiers| {
            // Clearing a full shard is safe: the cluster stores the counts, so only unused leased
            // tokens are lost.
            let mut tiers = if current_tiers.len() < TIERS_PER_SHARD {
                HashMap::clone(current_tiers)
            } else {
                HashMap::new()
            };
            tiers.entry(limit).or_insert_with(|| leases.clone());
            tiers
        });
        // If another worker inserted this tier first, use its leases.
        Some(before.get(&limit).cloned().unwrap_or(leases))
    }
}
