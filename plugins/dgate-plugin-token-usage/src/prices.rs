//! Looks up model prices by wildcard pattern and calculates the cost of token usage.

use crate::LOG_TARGET;
use crate::model_list::ModelList;
use crate::provider_usage::Tokens;
use dgate_core::condition::{Condition, ConditionFlag};
use dgate_core::log_limit::LogRateLimit;
use dgate_core::plugin::CostHook;
use dgate_core::{BoxError, Exchange, FieldError, Setup, wildcard};
use schemars::JsonSchema;
use serde::Deserialize;
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

/// Higher prices are mistakes, and their sums could overflow.
const MAX_PRICE: f64 = 1e12;
/// How long a failure of `tokenCost` is reported, unless a later call succeeds.
const HOOK_FAILURE_DURATION: Duration = Duration::from_secs(600);

/// A model's prices per million tokens, in any currency.
#[non_exhaustive]
#[derive(Clone, Copy, Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(inline)]
pub struct Price {
    /// Price per million input tokens, in any currency.
    #[schemars(range(min = 0))]
    pub input: f64,
    /// Price per million input tokens read from the provider's cache. By default, `input`.
    #[serde(default)]
    #[schemars(range(min = 0))]
    pub cached: Option<f64>,
    /// Price per million input tokens written to the provider's cache. By default, `input`.
    #[serde(default)]
    #[schemars(range(min = 0))]
    pub cache_write: Option<f64>,
    /// Price per million output tokens.
    #[schemars(range(min = 0))]
    pub output: f64,
    /// Marks the costs as estimates, as for a fallback price.
    #[serde(default)]
    pub estimated: bool,
}

impl Price {
    pub(crate) fn cost(&self, usage: Tokens) -> f64 {
        let input = usage.uncached as f64 * self.input;
        let cache_write = usage.cache_write as f64 * self.cache_write.unwrap_or(self.input);
        let cached = usage.cached as f64 * self.cached.unwrap_or(self.input);
        let output = usage.output as f64 * self.output;
        (input + cache_write + cached + output) / 1e6
    }
}

/// What kind of price a model has.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum PriceSource {
    Known,
    /// A price with `estimated: true`.
    Estimated,
    /// The model has no price, so the highest listed one applies, or else a hook's price for `*`.
    Highest,
    /// The model has no price, and none is listed.
    Missing,
}

/// The `prices` and the `price_with` hook of one instance of the plugin.
#[derive(Debug)]
pub(crate) struct Prices {
    pub(crate) hook: Option<CostHook>,
    /// The most specific pattern first.
    patterns: Vec<(String, Price)>,
    unpriced: ModelList,
    /// The models with an `estimated` price, or with the highest listed one.
    estimated: ModelList,
    hook_failure: ConditionFlag,
    warnings: LogRateLimit,
}

impl Prices {
    pub(crate) fn new(
        prices: BTreeMap<String, Price>,
        hook: Option<CostHook>,
        setup: &Setup,
    ) -> Result<Self, FieldError> {
        for (pattern, price) in &prices {
            check(pattern, price)?;
        }
        let mut patterns: Vec<_> = prices.into_iter().collect();
        patterns.sort_by_key(|(pattern, _)| {
            let stars = pattern.matches('*').count();
            (Reverse(pattern.len() - stars), stars)
        });
        let unpriced = Condition::warning(
            "model_unpriced",
            "calls to models without a price cost nothing, so no cost budget limits them",
        )
        .with_detail("add their names or `*` to `prices`");
        let estimated = Condition::notice(
            "model_price_estimated",
            "calls to some models are charged at an estimated price",
        )
        .with_detail("add their own prices");
        Ok(Self {
            hook,
            patterns,
            unpriced: ModelList::new(setup.condition_flag(), unpriced),
            estimated: ModelList::new(setup.condition_flag(), estimated),
            hook_failure: setup.condition_flag(),
            warnings: LogRateLimit::new(10),
        })
    }

    pub(crate) fn find(&self, model: &str) -> Option<&Price> {
        let (_, price) = self
            .patterns
            .iter()
            .find(|(pattern, _)| wildcard::matches(pattern, model))?;
        Some(price)
    }

    /// The cost of `usage` at each listed price.
    pub(crate) fn listed_costs(&self, usage: Tokens) -> impl Iterator<Item = f64> {
        self.patterns
            .iter()
            .map(move |(_, price)| price.cost(usage))
    }

    /// Whether any model can have a cost.
    pub(crate) fn has_any(&self) -> bool {
        self.hook.is_some() || !self.patterns.is_empty()
    }

    pub(crate) fn has_price_for_cached(&self) -> bool {
        let mut prices = self.patterns.iter().map(|(_, price)| price);
        self.hook.is_some() || prices.any(|price| price.cached.is_some())
    }

    pub(crate) fn record_hook_success(&self) {
        self.hook_failure.clear();
    }

    pub(crate) fn record_hook_failure(&self, ctx: &Exchange, error: &BoxError) {
        if let Some(suppressed) = self.warnings.admit() {
            let module = self.hook.as_ref().map(CostHook::module).unwrap_or_default();
            let summary =
                "a `price_with` module fails, so calls are charged by `prices` or not at all";
            let condition = Condition::warning("cost_hook_failing", summary)
                .with_detail(format!("module {module}: {error}"));
            self.hook_failure
                .raise_for(HOOK_FAILURE_DURATION, condition);
            tracing::warn!(
                target: LOG_TARGET,
                namespace = ctx.namespace().as_deref(),
                module,
                exchange.id = ctx.id(),
                %error,
                suppressed,
                "`tokenCost` has failed, so `prices` of `token-usage` applies"
            );
        }
    }

    /// Updates the conditions that list the models without a price of their own.
    pub(crate) fn record_source(
        &self,
        ctx: &Exchange,
        service: Option<&str>,
        model: Option<&str>,
        source: PriceSource,
    ) {
        if matches!(source, PriceSource::Estimated | PriceSource::Highest) {
            self.estimated.add(service, model);
        } else {
            self.estimated.remove(service, model);
        }
        if source != PriceSource::Missing {
            return self.unpriced.remove(service, model);
        }
        if self.unpriced.add(service, model) && self.warnings.admit().is_some() {
            tracing::warn!(
                target: LOG_TARGET,
                namespace = ctx.namespace().as_deref(),
                model,
                "a model has no price and costs nothing: add its name or `*` to `prices` of `token-usage`"
            );
        }
    }
}

fn check(pattern: &str, price: &Price) -> Result<(), FieldError> {
    let fields = [
        ("input", price.input),
        ("cached", price.cached.unwrap_or_default()),
        ("cache_write", price.cache_write.unwrap_or_default()),
        ("output", price.output),
    ];
    for (field, value) in fields {
        if !(0.0..=MAX_PRICE).contains(&value) {
            let key = pattern.replace('~', "~0").replace('/', "~1");
            let detail = format!("expected the price of a million tokens, from 0 to {MAX_PRICE}");
            return Err(FieldError::new(format!("/prices/{key}/{field}"), detail));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_most_specific_pattern_wins() {
        let patterns = ["*", "gpt-5", "gpt-5*", "gpt-5-mini*", "*/llama-*b", "aa*aa"];
        let price = |index: usize| Price {
            input: index as f64,
            cached: None,
            cache_write: None,
            output: 0.0,
            estimated: false,
        };
        let numbered = patterns
            .iter()
            .enumerate()
            .map(|(index, pattern)| (pattern.to_string(), price(index)));
        let prices = Prices::new(numbered.collect(), None, &Setup::default()).unwrap();
        for (model, pattern) in [
            ("gpt-5", "gpt-5"),
            ("gpt-5-2025", "gpt-5*"),
            ("gpt-5-mini", "gpt-5-mini*"),
            ("meta/llama-70b", "*/llama-*b"),
            ("meta/llama-70", "*"),
            ("aaa", "*"),
        ] {
            assert_eq!(
                patterns[prices.find(model).unwrap().input as usize],
                pattern,
                "{model}"
            );
        }
    }
}
