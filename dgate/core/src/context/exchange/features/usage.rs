//! Tracks an exchange's LLM token usage.
//!
//! The `token-usage` plugin registers a `UsageMeter`, which counts tokens and reports them to the
//! exchange. Quota plugins each register a `UsagePayer`, a token budget to which the reported usage
//! is charged. Because they communicate only through the exchange, the plugins can be listed in any
//! order.

use super::log_fields::CustomFields;
use crate::body::Request;
use crate::error::Error;
use crate::exchange::Exchange;
pub use crate::metrics::TokenUsage;
use http::{Method, header};
use parking_lot::{Mutex, MutexGuard};
use std::sync::{Arc, Weak};

/// The endings of paths at which no provider runs a billed model. Prefixes differ between providers.
const FREE_PATH_ENDINGS: &[&str] = &[
    "/count_tokens",
    "/count-tokens",
    ":counttokens",
    "/input_tokens",
    "/tokenize",
    "/detokenize",
    "/moderations",
    "/files",
    "/cancel",
    ":cancel",
    "/api/show",
    "/mcp",
];

/// Measures LLM token usage while a response streams to the client.
pub trait UsageMeter: Send + Sync {
    /// Reports any remaining token usage when the response to the client ends.
    ///
    /// The access log entry is written when the last clone of `record` is dropped, so a meter that
    /// is still waiting for usage data can hold `record` until the data arrives.
    fn finish(self: Arc<Self>, record: Arc<dyn Send + Sync>);
}

/// A budget that is charged for an exchange's LLM token usage. Implementations must not hold a
/// reference to the exchange. The `service` arguments name the model provider.
#[doc(alias = "TokenBudget")]
pub trait UsagePayer: Send + Sync {
    /// Returns an account ID that distinguishes this budget from the exchange's other budgets.
    fn account(&self) -> u128;
    /// Charges additional token usage to the budget. Called before the response to the client ends.
    fn charge(&self, usage: TokenUsage, service: Option<&str>);
    /// Returns the error with which to reject a token-consuming request, if the budget is
    /// exhausted.
    fn refusal(&self, service: Option<&str>) -> Option<Error>;
    /// Returns whether the budget limits calls to `service`. A call whose usage cannot be counted,
    /// such as a WebSocket, is then rejected.
    fn limits(&self, _service: Option<&str>) -> bool {
        false
    }
    /// Returns a guard for the amount that the budget has reserved for this exchange, if any. The
    /// amount stays reserved while a clone of the guard exists.
    fn reservation(&self) -> Option<Arc<dyn Send + Sync>> {
        None
    }
}

/// An exchange's token accounting state.
#[derive(Default)]
pub(crate) struct Usage {
    payers: Vec<Arc<dyn UsagePayer>>,
    /// Weak references, because each meter holds the exchange.
    meters: Vec<Weak<dyn UsageMeter>>,
    total: TokenUsage,
    /// The number of attempts that were retried without a response and have not been metered yet.
    lost_attempts: u64,
}

/// Returns whether a `POST` request is known to cost no LLM tokens, such as one that counts
/// tokens or calls an MCP server at `/mcp`. An exhausted token budget does not reject it.
pub fn is_free_of_tokens(req: &Request) -> bool {
    if req.method() != Method::POST {
        return false;
    }
    // Servers decode the path, and some ignore its case.
    let path = percent_encoding::percent_decode_str(req.uri().path())
        .decode_utf8_lossy()
        .to_ascii_lowercase();
    // A server may cut the path at one of these characters, and never see its ending.
    if path.contains(['?', '#', ';']) {
        return false;
    }
    let path = path.trim_end_matches('/');
    FREE_PATH_ENDINGS
        .iter()
        .any(|ending| path.ends_with(ending))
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
        Usage::of(self).payers.push(payer);
    }

    /// Returns an error if any registered token budget is exhausted. Check this before a module
    /// calls an LLM on behalf of a request that would otherwise consume no tokens.
    pub fn budget_error(&self, service: Option<&str>) -> Option<Error> {
        let usage = self.slots().get::<Mutex<Usage>>()?.lock();
        usage.payers.iter().find_map(|payer| payer.refusal(service))
    }

    /// Returns whether any registered token budget [limits](UsagePayer::limits) calls to `service`.
    pub fn has_token_limit(&self, service: Option<&str>) -> bool {
        let usage = Usage::of(self);
        usage.payers.iter().any(|payer| payer.limits(service))
    }

    /// Returns the guards of the budgets' reservations. Keep them until a call's usage is reported,
    /// which can be after its response has ended.
    pub fn usage_reservations(&self) -> Vec<Arc<dyn Send + Sync>> {
        let usage = Usage::of(self);
        let payers = usage.payers.iter();
        payers.filter_map(|payer| payer.reservation()).collect()
    }

    /// Adds LLM token usage to the access log record and charges the registered budgets.
    pub fn report_token_usage(&self, usage: TokenUsage, service: Option<&str>) {
        let mut state = Usage::of(self);
        state.total += usage;
        let total = state.total;
        CustomFields::set(self, "tokens.input", total.input.into());
        CustomFields::set(self, "tokens.cached", total.cached.into());
        CustomFields::set(self, "tokens.output", total.output.into());
        if total.cost > 0.0 {
            CustomFields::set(self, "cost", total.rounded_cost().into());
        }
        let mut payers = state.payers.clone();
        drop(state);
        // Charge only the most recently registered payer for each account.
        payers.reverse();
        payers.sort_by_key(|payer| payer.account());
        payers.dedup_by_key(|payer| payer.account());
        for payer in payers {
            payer.charge(usage, service);
        }
    }

    /// Records the model's name in the access log, and whether any of the token usage is estimated.
    pub fn describe_token_usage(&self, model: Option<&str>, is_estimated: bool) {
        if let Some(model) = model {
            CustomFields::set(self, "model", model.into());
        }
        if is_estimated {
            CustomFields::set(self, "tokens.estimated", true.into());
        }
    }

    /// Flags in the access log that the request may have consumed LLM tokens that were not counted.
    pub fn mark_tokens_uncounted(&self) {
        CustomFields::set(self, "tokens.uncounted", true.into());
    }

    /// Registers a meter that measures a response's token usage.
    pub fn add_usage_meter(&self, meter: Weak<dyn UsageMeter>) {
        Usage::of(self).meters.push(meter);
    }

    /// Returns and resets the number of upstream attempts that were retried without receiving a
    /// response.
    pub fn take_retried_attempts(&self) -> u64 {
        std::mem::take(&mut Usage::of(self).lost_attempts)
    }
}

impl Usage {
    fn of(ctx: &Exchange) -> MutexGuard<'_, Self> {
        ctx.slots().get_or_default::<Mutex<Self>>().lock()
    }

    /// Records a retry of an attempt that the upstream may already have processed.
    pub(crate) fn record_lost_attempt(ctx: &Exchange) {
        Self::of(ctx).lost_attempts += 1;
    }

    /// Returns the meters of unfinished responses. A body can outlive the access log record, for
    /// example when a module is reading it.
    #[inline]
    pub(crate) fn meters(ctx: &Exchange) -> Vec<Arc<dyn UsageMeter>> {
        let Some(usage) = ctx.slots().get::<Mutex<Self>>() else {
            return Vec::new();
        };
        usage
            .lock()
            .meters
            .iter()
            .filter_map(Weak::upgrade)
            .collect()
    }
}
