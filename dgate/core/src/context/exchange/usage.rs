//! Tracks an exchange's LLM token usage.
//!
//! The `token-usage` plugin registers a `UsageMeter`, which counts tokens and reports them to the
//! exchange. Quota plugins each register a `UsagePayer`, a token budget to which the reported usage
//! is charged. Because they communicate only through the exchange, the plugins can be listed in any
//! order.

use super::Exchange;
use super::log_fields;
use crate::body::Request;
use crate::error::Error;
pub use crate::metrics::TokenUsage;
use http::{Method, header};
use std::sync::{Arc, Weak};

/// Measures LLM token usage while a response streams to the client.
pub trait UsageMeter: Send + Sync {
    /// Reports any remaining token usage when the response to the client ends.
    ///
    /// The access log entry is written when the last clone of `record` is dropped, so a meter that
    /// is still waiting for usage data can hold `record` until the data arrives.
    #[doc(alias = "finish")]
    fn settle(self: Arc<Self>, record: Arc<dyn Send + Sync>);
}

/// A budget that is charged for an exchange's LLM token usage. Implementations must not hold a
/// reference to the exchange. The `service` arguments name the model provider.
#[doc(alias = "TokenBudget")]
pub trait UsagePayer: Send + Sync {
    /// Returns an account ID that distinguishes this budget from the exchange's other budgets.
    fn account(&self) -> u128;
    /// Charges additional token usage to the budget. Called before the response to the client ends.
    #[doc(alias = "charge")]
    fn pay(&self, usage: TokenUsage, service: Option<&str>);
    /// Returns the error with which to reject a token-consuming request, if the budget is
    /// exhausted.
    fn refusal(&self, service: Option<&str>) -> Option<Error>;
}

/// An exchange's token accounting state.
#[derive(Default)]
pub(super) struct Usage {
    payers: Vec<Arc<dyn UsagePayer>>,
    /// Weak references, because each meter holds the exchange.
    meters: Vec<Weak<dyn UsageMeter>>,
    total: TokenUsage,
    /// The number of attempts that were retried without a response and have not been metered yet.
    lost_attempts: u64,
}

/// # For plugins that meter tokens
impl Exchange {
    /// Returns whether a request could consume LLM tokens, which is true of `POST` requests and
    /// WebSocket handshakes.
    pub fn may_use_tokens(&self, req: &Request) -> bool {
        // Java's HTTP client sends `Upgrade: h2c` with ordinary requests, which are not WebSocket
        // handshakes.
        let protocol = req.headers().get(header::UPGRADE);
        req.method() == Method::POST
            || self.wants_upgrade() && protocol.is_none_or(|name| name != "h2c")
    }

    /// Registers a budget to charge for token usage. Each account is charged only once, even if it
    /// is registered several times.
    pub fn add_usage_payer(&self, payer: Arc<dyn UsagePayer>) {
        self.extras().usage.payers.push(payer);
    }

    /// Returns an error if any registered token budget is exhausted. Check this before a module
    /// calls an LLM on behalf of a request that would otherwise consume no tokens.
    #[doc(alias = "budget_error")]
    pub fn usage_refusal(&self, service: Option<&str>) -> Option<Error> {
        let extras = self.existing_extras()?;
        extras
            .usage
            .payers
            .iter()
            .find_map(|payer| payer.refusal(service))
    }

    /// Adds LLM token usage to the access log record and charges the registered budgets.
    pub fn report_token_usage(&self, usage: TokenUsage, service: Option<&str>) {
        let mut extras = self.extras();
        extras.usage.total += usage;
        let total = extras.usage.total;
        let fields = &mut extras.log_fields;
        log_fields::set(fields, "tokens.input", total.input.into());
        log_fields::set(fields, "tokens.cached", total.cached.into());
        log_fields::set(fields, "tokens.output", total.output.into());
        if total.cost > 0.0 {
            log_fields::set(fields, "cost", total.rounded_cost().into());
        }
        let mut payers = extras.usage.payers.clone();
        drop(extras);
        // Charge only the most recently registered payer for each account.
        payers.reverse();
        payers.sort_by_key(|payer| payer.account());
        payers.dedup_by_key(|payer| payer.account());
        for payer in payers {
            payer.pay(usage, service);
        }
    }

    /// Records the model's name in the access log, and whether any of the token usage is estimated.
    pub fn describe_token_usage(&self, model: Option<&str>, is_estimated: bool) {
        let fields = &mut self.extras().log_fields;
        if let Some(model) = model {
            log_fields::set(fields, "model", model.into());
        }
        if is_estimated {
            log_fields::set(fields, "tokens.estimated", true.into());
        }
    }

    /// Flags in the access log that the request may have consumed LLM tokens that were not counted.
    pub fn mark_tokens_uncounted(&self) {
        log_fields::set(
            &mut self.extras().log_fields,
            "tokens.uncounted",
            true.into(),
        );
    }

    /// Registers a meter that measures a response's token usage.
    pub fn add_usage_meter(&self, meter: Weak<dyn UsageMeter>) {
        self.extras().usage.meters.push(meter);
    }

    /// Records a retry of an attempt that the upstream may already have processed.
    pub(crate) fn record_lost_attempt(&self) {
        if let Some(mut extras) = self.existing_extras() {
            extras.usage.lost_attempts += 1;
        }
    }

    /// Returns and resets the number of upstream attempts that were retried without receiving a
    /// response.
    #[doc(alias = "take_retried_attempts")]
    pub fn take_lost_attempts(&self) -> u64 {
        std::mem::take(&mut self.extras().usage.lost_attempts)
    }

    /// Returns the meters of unfinished responses. A body can outlive the access log record, for
    /// example when a module is reading it.
    #[inline]
    pub(crate) fn usage_meters(&self) -> Vec<Arc<dyn UsageMeter>> {
        let Some(extras) = self.existing_extras() else {
            return Vec::new();
        };
        extras
            .usage
            .meters
            .iter()
            .filter_map(Weak::upgrade)
            .collect()
    }
}
