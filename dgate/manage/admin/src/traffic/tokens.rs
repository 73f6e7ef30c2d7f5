//! Aggregates LLM token usage by consumer and model.

use crate::auth::Caller;
use dgate_api::messages::{Shortened, TokenFigures};
use dgate_core::internal::metrics::token_usage;
use dgate_core::metrics::TokenUsage;
use std::collections::BTreeMap;

const MAX_LISTED: usize = 100;

/// Returns the totals for the caller's namespaces, highest cost first, or `None` if there is no
/// usage.
pub(crate) fn token_stats(caller: &Caller) -> Option<Shortened<TokenFigures>> {
    let mut sums: BTreeMap<_, TokenUsage> = BTreeMap::new();
    for row in token_usage() {
        if caller.can_read_namespace(&row.namespace) {
            *sums
                .entry((row.namespace, row.consumer, row.model))
                .or_default() += row.usage;
        }
    }
    if sums.is_empty() {
        return None;
    }
    let mut sums: Vec<_> = sums.into_iter().collect();
    sums.sort_by(|(_, a), (_, b)| b.cost.total_cmp(&a.cost).then(b.tokens().cmp(&a.tokens())));
    let count = sums.len();
    let listed = sums.into_iter().take(MAX_LISTED);
    let stats = listed.map(|((namespace, consumer, model), usage)| TokenFigures {
        namespace,
        consumer,
        model,
        input: usage.input,
        cached: usage.cached,
        output: usage.output,
        cost: usage.rounded_cost(),
    });
    Some(Shortened::new(stats, count))
}
