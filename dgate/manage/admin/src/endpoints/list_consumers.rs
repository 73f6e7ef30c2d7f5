//! Collects the last use and the limits of the consumers on one page of search results.

use super::budgets::{ListedBudget, consumer_balance, consumer_budgets};
use dgate_api::messages::{BudgetItem, ListedConsumer, ResourceSummary, Shortened};
use dgate_core::exchange::Identity;
use dgate_model::resource::{Consumer, Key, Kind, Spec, State, rfc3339};
use dgate_snapshot::Snapshot;
use futures_util::future::join_all;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Maximum number of balances that one page reads, because each may be a round trip to Redis.
const MAX_BALANCES: usize = 2000;
/// Maximum number of limits listed per consumer.
const MAX_LISTED_LIMITS: usize = 3;

/// Describes the consumers among `items`, which must already be filtered by the caller's
/// permissions.
pub(super) async fn collect(
    state: &State,
    snapshot: &Arc<Snapshot>,
    items: &[ResourceSummary],
) -> BTreeMap<String, ListedConsumer> {
    let consumers: Vec<_> = items
        .iter()
        .filter_map(|item| find_consumer(state, item))
        .collect();
    if consumers.is_empty() {
        return BTreeMap::new();
    }
    let budgets = consumer_budgets(snapshot.clone());
    let max_balances = (MAX_BALANCES / consumers.len()).max(1);
    let mut pending = Vec::new();
    for (key, consumer) in &consumers {
        pending.push(describe(snapshot, key, consumer, &budgets, max_balances));
    }
    let described = join_all(pending).await;
    let paths = consumers.iter().map(|(key, _)| key.path());
    paths.zip(described).collect()
}

fn find_consumer<'a>(state: &'a State, item: &ResourceSummary) -> Option<(Key, &'a Consumer)> {
    let (namespace, name) = item.key.split_once('/')?;
    let key = Key::new(Kind::parse(item.kind)?, namespace, name);
    match &state.get(&key)?.spec {
        Spec::Consumer(consumer) => Some((key, consumer)),
        _ => None,
    }
}

async fn describe(
    snapshot: &Snapshot,
    key: &Key,
    consumer: &Consumer,
    budgets: &[Arc<ListedBudget>],
    max_balances: usize,
) -> ListedConsumer {
    let index = snapshot.consumers(&key.namespace);
    let last_used = consumer
        .entries()
        .filter_map(|entry| index?.last_used_by(&key.name, &entry.credential))
        .max();
    let limits = match index.and_then(|index| index.by_name(&key.name)) {
        Some(identity) => limits(&key.namespace, identity, budgets, max_balances).await,
        None => Shortened::new(std::iter::empty(), 0),
    };
    ListedConsumer {
        groups: consumer.groups.clone(),
        routes: consumer.routes.clone(),
        scopes: consumer.scopes.clone(),
        disabled: consumer.disabled,
        credentials: consumer.entries().count(),
        last_used_at: last_used.map(|at| rfc3339(at.into())),
        limits,
    }
}

/// Reads the consumer's balances, and returns the most relevant ones.
async fn limits(
    namespace: &str,
    consumer: &Arc<Identity>,
    budgets: &[Arc<ListedBudget>],
    max_balances: usize,
) -> Shortened<BudgetItem> {
    let applicable: Vec<_> = budgets
        .iter()
        .filter(|budget| budget.applies_to(namespace, consumer))
        .collect();
    let mut pending = Vec::new();
    for budget in applicable.iter().take(max_balances) {
        pending.push(consumer_balance(budget, namespace, consumer));
    }
    let mut items: Vec<_> = join_all(pending).await.into_iter().flatten().collect();
    items.sort_by(|a, b| {
        let by_exhaustion = b.exhausted.cmp(&a.exhausted);
        let by_use = (b.spent > 0.0).cmp(&(a.spent > 0.0));
        let quotas_first = b.period.is_some().cmp(&a.period.is_some());
        let by_share = used_share(b).total_cmp(&used_share(a));
        by_exhaustion.then(by_use).then(quotas_first).then(by_share)
    });
    Shortened::new(items.into_iter().take(MAX_LISTED_LIMITS), applicable.len())
}

fn used_share(item: &BudgetItem) -> f64 {
    match item.burst {
        Some(burst) if burst > 0.0 => item.spent / burst,
        Some(_) => 1.0,
        None => 0.0,
    }
}
