//! The names behind the hashed keys of accounts, for those that the configuration does not list: addresses, and the users
//! of an identity provider. They stay in the memory of this node, and only the [view](super::view) reads them.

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
struct Visit {
    /// Identifies the accounts of one budget.
    budget: u64,
    holder: BudgetHolder,
    /// The consumer's number for `limit_from`.
    own_limit: Option<f64>,
    at: Instant,
}

/// The last visit to each account, for all budgets of a node.
#[derive(Debug)]
pub(super) struct RecentHolders(Box<[Mutex<HashMap<u128, Visit>>]>);

impl RecentHolders {
    pub(super) fn new() -> Self {
        Self((0..SHARDS).map(|_| Mutex::default()).collect())
    }

    /// Notes a request for the account with this key.
    pub(super) fn note(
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
        let own_limit = allowance.own_limit;
        let mut shard = self.shard(key);
        if let Some(visit) = shard.get_mut(&key) {
            visit.budget = budget;
            visit.own_limit = own_limit;
            visit.at = at;
            return;
        }
        if shard.len() >= HOLDERS_PER_SHARD {
            // Forgets at least the oldest quarter.
            let mut times: Vec<_> = shard.values().map(|visit| visit.at).collect();
            let (_, threshold, _) = times.select_nth_unstable(HOLDERS_PER_SHARD / 4);
            shard.retain(|_, visit| visit.at > *threshold);
        }
        let mut holder = holder(by, key, ctx, headers);
        if *by == Key::Consumer && ctx.is_authenticated() {
            holder.source = ctx.identity().map(|consumer| consumer.source.clone());
        }
        shard.insert(
            key,
            Visit {
                budget,
                holder,
                own_limit,
                at,
            },
        );
    }

    pub(super) fn of_budget(&self, budget: u64) -> Vec<(BudgetHolder, u128)> {
        let mut holders = Vec::new();
        for shard in &self.0 {
            let shard = shard.lock();
            let visits = shard.iter().filter(|(_, visit)| visit.budget == budget);
            holders.extend(visits.map(|(key, visit)| (visit.holder.clone(), *key)));
        }
        holders
    }

    pub(super) fn holder(&self, key: u128) -> Option<BudgetHolder> {
        Some(self.shard(key).get(&key)?.holder.clone())
    }

    pub(super) fn own_limit(&self, key: u128) -> Option<f64> {
        self.shard(key).get(&key)?.own_limit
    }

    fn shard(&self, key: u128) -> MutexGuard<'_, HashMap<u128, Visit>> {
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
        // The value is often a credential.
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
