//! Per-route LLM token usage, for `/metrics` and the dashboard.

use super::CURRENT;
use metrics::{Label, counter, gauge};
use std::collections::BTreeMap;
use std::ops::AddAssign;

/// The maximum number of distinct models per route. Additional models are grouped as [`OTHER`].
const MAX_MODELS: usize = 100;
/// The maximum number of consumer and model pairs per route. Additional consumers are grouped as
/// [`OTHER`].
const MAX_ROWS: usize = 10_000;
/// The label for models without a configured price, and for entries beyond the limits above.
const OTHER: &str = "other";
/// The values of the `accuracy` label. All three series are initialized on the first call.
const ACCURACIES: [&str; 3] = ["exact", "estimated", "uncounted"];

/// LLM token counts and their cost. The input, cached and output counts do not overlap.
#[non_exhaustive]
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct TokenUsage {
    /// The number of input tokens that were not served from the provider's cache.
    pub input: u64,
    /// The number of input tokens that were served from the provider's cache.
    pub cached: u64,
    /// The number of output tokens, including reasoning tokens.
    pub output: u64,
    /// The total cost, in the currency of the configured prices.
    pub cost: f64,
}

impl TokenUsage {
    /// Returns the sum of input, cached and output tokens.
    pub fn tokens(&self) -> u64 {
        self.input
            .saturating_add(self.cached)
            .saturating_add(self.output)
    }

    /// Returns the cost rounded to remove floating-point error, such as the last digit of
    /// 0.30000000000000004.
    pub fn rounded_cost(&self) -> f64 {
        (self.cost * 1e12).round() / 1e12
    }
}

impl AddAssign for TokenUsage {
    fn add_assign(&mut self, more: Self) {
        self.input = self.input.saturating_add(more.input);
        self.cached = self.cached.saturating_add(more.cached);
        self.output = self.output.saturating_add(more.output);
        self.cost += more.cost;
    }
}

/// One consumer's token usage for one model on one route.
#[derive(Clone, Debug)]
pub struct ConsumerUsage {
    /// The namespace of the route.
    pub namespace: String,
    /// The consumer's name, or `None` for unauthenticated requests.
    pub consumer: Option<String>,
    /// The model.
    pub model: String,
    /// The total tokens and cost.
    pub usage: TokenUsage,
}

/// One route's token usage totals.
#[derive(Default)]
pub(super) struct RouteTokens {
    by_model: BTreeMap<String, TokenUsage>,
    by_consumer: BTreeMap<(Option<String>, String), TokenUsage>,
    calls_by_accuracy: BTreeMap<&'static str, u64>,
}

impl RouteTokens {
    /// Counts a model call, and returns the new number of calls with this accuracy.
    pub(super) fn add_call(&mut self, accuracy: &'static str) -> u64 {
        if self.calls_by_accuracy.is_empty() {
            self.calls_by_accuracy
                .extend(ACCURACIES.map(|label| (label, 0)));
        }
        let calls = self.calls_by_accuracy.entry(accuracy).or_default();
        *calls += 1;
        *calls
    }

    pub(super) fn add(&mut self, consumer: Option<&str>, model: Option<&str>, usage: TokenUsage) {
        let has_room =
            |model: &&str| self.by_model.len() < MAX_MODELS || self.by_model.contains_key(*model);
        let model = model.filter(has_room).unwrap_or(OTHER);
        *self.by_model.entry(model.to_owned()).or_default() += usage;
        let mut row = (consumer.map(str::to_owned), model.to_owned());
        if self.by_consumer.len() >= MAX_ROWS && !self.by_consumer.contains_key(&row) {
            row.0 = Some(OTHER.to_owned());
        }
        *self.by_consumer.entry(row).or_default() += usage;
    }

    /// Adds another route's totals, without its per-consumer breakdown.
    pub(super) fn add_totals(&mut self, other: &Self) {
        for (model, usage) in &other.by_model {
            self.add(None, Some(model), *usage);
        }
        for (accuracy, calls) in &other.calls_by_accuracy {
            *self.calls_by_accuracy.entry(*accuracy).or_default() += calls;
        }
    }

    pub(super) fn rows(&self, namespace: &str) -> impl Iterator<Item = ConsumerUsage> {
        self.by_consumer
            .iter()
            .map(|((consumer, model), usage)| ConsumerUsage {
                namespace: namespace.to_owned(),
                consumer: consumer.clone(),
                model: model.clone(),
                usage: *usage,
            })
    }

    /// Publishes the totals to the recorder before a scrape.
    pub(super) fn publish(&self, route_labels: &[Label]) {
        for (&accuracy, &calls) in &self.calls_by_accuracy {
            let mut labels = route_labels.to_vec();
            labels.push(Label::new("accuracy", accuracy));
            counter!(target: CURRENT, "dgate_token_calls_total", labels).absolute(calls);
        }
        for (model, usage) in &self.by_model {
            let mut labels = route_labels.to_vec();
            labels.push(Label::new("model", model.clone()));
            let kinds = [
                ("input", usage.input),
                ("cached", usage.cached),
                ("output", usage.output),
            ];
            for (kind, tokens) in kinds {
                let mut labels = labels.clone();
                labels.push(Label::new("kind", kind));
                counter!(target: CURRENT, "dgate_tokens_total", labels).absolute(tokens);
            }
            // Use a gauge, because `metrics` counters support only integers.
            gauge!(target: CURRENT, "dgate_token_cost_total", labels).set(usage.rounded_cost());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_beyond_the_limits_count_as_other() {
        let one = TokenUsage {
            input: 1,
            ..TokenUsage::default()
        };
        let mut tokens = RouteTokens::default();
        for number in 0..2 * MAX_ROWS {
            let name = number.to_string();
            tokens.add(Some(&name), Some(&name), one);
        }
        assert_eq!(tokens.by_model.len(), MAX_MODELS + 1);
        assert_eq!(tokens.by_consumer.len(), MAX_ROWS + 1);
        let counted: u64 = tokens.rows("default").map(|row| row.usage.input).sum();
        assert_eq!(counted, 2 * MAX_ROWS as u64);
    }
}
