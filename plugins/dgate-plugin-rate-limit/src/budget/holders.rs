//! Maps hashed account keys back to recently seen clients that are not in the configuration, such
//! as IP addresses and identity provider users. The map is kept in this node's memory for the
//! [Admin API view](super::view).

use super::allowance::Allowance;
use crate::gcra::SHARDS;
use dgate_core::authenticate::shown;
use dgate_core::plugin::BudgetHolder;
use dgate_core::{Exchange, Key};
use http::HeaderMap;
use parking_lot::{Mutex, MutexGuard};
use std::collections::HashMap;
use std::net::{IpAddr, Ipv6Addr};
use std::time::Instant;

const HOLDERS_PER_SHARD: usize = 16_384 / SHARDS;

#[derive(Debug)]
struct LastUse {
    /// Identifies the accounts of one budget.
    budget: u64,
    holder: BudgetHolder,
    /// The consumer's `limit_from` override.
    limit_override: Option<f64>,
    at: Instant,
}

/// The most recent use of each account, for all budgets on a node.
#[derive(Debug)]
pub(super) struct RecentHolders(Box<[Mutex<HashMap<u128, LastUse>>]>);

impl RecentHolders {
    pub(super) fn new() -> Self {
        Self((0..SHARDS).map(|_| Mutex::default()).collect())
    }

    /// Records a request for the account with this key.
    pub(super) fn record(
        &self,
        budget: u64,
        by: &Key,
        key: u128,
        allowance: Allowance,
        ctx: &Exchange,
        headers: &HeaderMap,
    ) {
        if matches!(by, Key::Global | Key::Route) {
            return;
        }
        let at = ctx.started();
        let limit_override = allowance.limit_override;
        let mut shard = self.shard(key);
        if let Some(last_use) = shard.get_mut(&key) {
            last_use.budget = budget;
            last_use.limit_override = limit_override;
            last_use.at = at;
            return;
        }
        if shard.len() >= HOLDERS_PER_SHARD {
            // Evict at least the oldest quarter.
            let mut times: Vec<_> = shard.values().map(|last_use| last_use.at).collect();
            let (_, threshold, _) = times.select_nth_unstable(HOLDERS_PER_SHARD / 4);
            shard.retain(|_, last_use| last_use.at > *threshold);
        }
        let mut holder = holder(by, key, ctx, headers);
        if *by == Key::Consumer && ctx.is_authenticated() {
            holder.source = ctx.identity().map(|consumer| consumer.source.clone());
        }
        shard.insert(
            key,
            LastUse {
                budget,
                holder,
                limit_override,
                at,
            },
        );
    }

    pub(super) fn for_budget(&self, budget: u64) -> Vec<(BudgetHolder, u128)> {
        let mut holders = Vec::new();
        for shard in &self.0 {
            let shard = shard.lock();
            let uses = shard
                .iter()
                .filter(|(_, last_use)| last_use.budget == budget);
            holders.extend(uses.map(|(key, last_use)| (last_use.holder.clone(), *key)));
        }
        holders
    }

    pub(super) fn holder(&self, key: u128) -> Option<BudgetHolder> {
        Some(self.shard(key).get(&key)?.holder.clone())
    }

    pub(super) fn limit_override(&self, key: u128) -> Option<f64> {
        self.shard(key).get(&key)?.limit_override
    }

    fn shard(&self, key: u128) -> MutexGuard<'_, HashMap<u128, LastUse>> {
        self.0[key as usize % SHARDS].lock()
    }
}

fn holder(by: &Key, key: u128, ctx: &Exchange, headers: &HeaderMap) -> BudgetHolder {
    match by {
        Key::Consumer if ctx.is_authenticated() => BudgetHolder::new(
            by.word(),
            ctx.namespace(),
            ctx.identity().map(|consumer| consumer.name.clone()),
        ),
        // Show the top 48 bits of the hashed key, because the header value is often a credential.
        Key::Header(name) if !shown(ctx, headers, name).is_empty() => {
            BudgetHolder::new(by.word(), None, Some(format!("#{:012x}", key >> 80)))
        }
        _ => BudgetHolder::new(Key::ClientIp.word(), None, Some(network(ctx))),
    }
}

fn network(ctx: &Exchange) -> String {
    match ctx.client_ip().map(|ip| ip.to_canonical()) {
        Some(IpAddr::V4(ip)) => ip.to_string(),
        Some(IpAddr::V6(ip)) => format!("{}/64", Ipv6Addr::from_bits(ip.to_bits() >> 64 << 64)),
        None => "unknown".to_owned(),
    }
}
