//! The tokens of language models that an exchange has used.
//!
//! `token-usage` reports them, and budgets listen. Neither needs to know where the other one is listed.

use super::Exchange;
use super::log_fields;
pub use crate::metrics::TokenUsage;
use std::sync::{Arc, Weak};

/// Reads the usage from a response while that is sent.
pub trait UsageMeter: Send + Sync {
    /// Reports what has not been reported yet, because the access record is about to be written.
    fn settle(&self);
}

/// What an exchange knows about tokens.
#[derive(Default)]
pub(super) struct Usage {
    listeners: Vec<Arc<dyn Fn(TokenUsage) + Send + Sync>>,
    /// Weak, because a meter has the exchange.
    meters: Vec<Weak<dyn UsageMeter>>,
    total: TokenUsage,
}

impl Exchange {
    /// Calls `listener` with each further usage, before the response ends for the client. It must not hold the exchange.
    #[doc(hidden)]
    pub fn on_token_usage(&self, listener: impl Fn(TokenUsage) + Send + Sync + 'static) {
        self.extras().usage.listeners.push(Arc::new(listener));
    }

    /// Adds to the usage in the access record, and tells the listeners.
    #[doc(hidden)]
    pub fn report_token_usage(&self, usage: TokenUsage) {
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
        let listeners = extras.usage.listeners.clone();
        drop(extras);
        for listener in listeners {
            listener(usage);
        }
    }

    /// Names the model in the access record, and says whether a part of the usage is an estimate.
    #[doc(hidden)]
    pub fn describe_token_usage(&self, model: Option<&str>, is_estimated: bool) {
        let fields = &mut self.extras().log_fields;
        if let Some(model) = model {
            log_fields::set(fields, "model", model.into());
        }
        if is_estimated {
            log_fields::set(fields, "tokens.estimated", true.into());
        }
    }

    /// Registers the meter of a response.
    #[doc(hidden)]
    pub fn add_usage_meter(&self, meter: Weak<dyn UsageMeter>) {
        self.extras().usage.meters.push(meter);
    }

    /// Lets the meters of unfinished responses report. A body may be dropped only after the record, as when a module reads it.
    #[inline]
    pub(crate) fn settle_token_usage(&self) {
        let Some(extras) = self.existing_extras() else {
            return;
        };
        let meters: Vec<_> = extras
            .usage
            .meters
            .iter()
            .filter_map(Weak::upgrade)
            .collect();
        drop(extras);
        for meter in meters {
            meter.settle();
        }
    }
}
