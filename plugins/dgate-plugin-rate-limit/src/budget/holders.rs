//! Records who owns each recently used budget account (its *holder*), so that the [Admin
//! API](super::view) can list them. Account keys are hashes, and holders such as IP addresses and
//! identity provider users cannot be listed from the configuration. The map is kept in this node's
//! memory.

use super::allowance::Allowance;
use crate::config::RateLimitConfig;
use crate::gcra::SHARDS;
use dgate_core::authenticate::original_header_values;
use dgate_core::consumer::IdentitySource;
use dgate_core::plugin::BudgetHolder;
use dgate_core::{Exchange, Key};
use http::HeaderMap;
use parking_lot::{Mutex, MutexGuard};
use std::collections::HashMap;
use std::net::{IpAddr, Ipv6Addr};
use std::sync::Arc;
use std::time::Instant;

const HOLDERS_PER_SHARD: usize = 16_384 / SHARDS;

#[derive(Debug)]
struct LastUse {
    /// The ID of the budget that the account belongs to.
    budget_id: u64,
    holder: BudgetHolder,
    /// The consumer's `limit_from` override.
    limit_override: Option<f64>,
    /// The name of the consumer's plan.
    plan: Option<Arc<str>>,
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
        budget_id: u64,
        config: &RateLimitConfig,
        key: u128,
        allowance: Allowance,
        ctx: &Exchange,
        headers: &HeaderMap,
    ) {
        let by = &config.by;
        if matches!(by, Key::Global | Key::Route) {
            return;
        }
        let at = ctx.started();
        let limit_override = allowance.limit_override;
        let plan = config.plan(ctx).map(|plan| plan.name);
        let mut shard = self.shard(key);
        if let Some(last_use) = shard.get_mut(&key) {
            last_use.budget_id = budget_id;
            last_use.limit_override = limit_override;
            if last_use.plan.as_ref() != plan {
                last_use.plan = plan.cloned();
            }
            last_use.at = at;
            return;
        }
        if shard.len() >= HOLDERS_PER_SHARD {
            // Evict at least the oldest quarter.
            let mut times: Vec<_> = shard.values().map(|last_use| last_use.at).collect();
            let (_, threshold, _) = times.select_nth_unstable(HOLDERS_PER_SHARD / 4);
            shard.retain(|_, last_use| last_use.at > *threshold);
        }
        let holder = identify_holder(by, key, ctx, headers);
        shard.insert(
            key,
            LastUse {
                budget_id,
                holder,
                limit_override,
                plan: plan.cloned(),
                at,
            },
        );
    }

    pub(super) fn for_budget(&self, budget_id: u64) -> Vec<(BudgetHolder, u128)> {
        let mut holders = Vec::new();
        for shard in &self.0 {
            let shard = shard.lock();
            let uses = shard
                .iter()
                .filter(|(_, last_use)| last_use.budget_id == budget_id);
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

    pub(super) fn plan(&self, key: u128) -> Option<Arc<str>> {
        self.shard(key).get(&key)?.plan.clone()
    }

    fn shard(&self, key: u128) -> MutexGuard<'_, HashMap<u128, LastUse>> {
        self.0[key as usize % SHARDS].lock()
    }
}

/// Describes the request's client according to the limit's `by` setting, falling back to its IP
/// address.
fn identify_holder(by: &Key, key: u128, ctx: &Exchange, headers: &HeaderMap) -> BudgetHolder {
    let consumer = ctx.identity().filter(|_| ctx.is_authenticated());
    if let Key::Metadata(field) = by
        && let Some(team) = consumer.and_then(|consumer| by.team_name(consumer))
    {
        let mut holder = BudgetHolder::new(by.word(), ctx.namespace(), Some(team.into_owned()));
        holder.source = Some(IdentitySource::Metadata(field.clone()));
        return holder;
    }
    if let (Key::Consumer | Key::Metadata(_), Some(consumer)) = (by, consumer) {
        let name = Some(consumer.name.clone());
        let mut holder = BudgetHolder::new(Key::Consumer.word(), ctx.namespace(), name);
        holder.source = Some(consumer.source.clone());
        return holder;
    }
    match by {
        // Show the top 48 bits of the hashed key, because the header value is often a credential.
        Key::Header(name) if !original_header_values(ctx, headers, name).is_empty() => {
            BudgetHolder::new(by.word(), None, Some(format!("#{:012x}", key >> 80)))
        }
        _ => BudgetHolder::new(Key::ClientIp.word(), None, Some(client_network(ctx))),
    }
}

fn client_network(ctx: &Exchange) -> String {
    match ctx.client_ip().map(|ip| ip.to_canonical()) {
        Some(IpAddr::V4(ip)) => ip.to_string(),
        Some(IpAddr::V6(ip)) => format!("{}/64", Ipv6Addr::from_bits(ip.to_bits() >> 64 << 64)),
        None => "unknown".to_owned(),
    }
}
