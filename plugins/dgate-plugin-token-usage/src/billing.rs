//! Prices the tokens that a [meter](crate::meter) has counted, and charges the cost to the access
//! log, the metrics and the budgets.
//!
//! A price list gives the cost immediately. A module's `tokenCost` hook runs in its own task, so
//! that the response keeps streaming. Only the end of the response and the access record wait for
//! that task.

use crate::accuracy::{self, Accuracy};
use crate::prices::{PriceSource, Prices};
use crate::provider_usage::Tokens;
use crate::surcharges::BillingDetails;
use dgate_core::exchange::UsageMeter;
use dgate_core::plugin::CostHook;
use dgate_core::{BoxError, Exchange};
use parking_lot::Mutex;
use serde::Deserialize;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;
use tokio::runtime::Handle;

/// How long the end of a response can wait for a hook.
const HOOK_TIMEOUT: Duration = Duration::from_secs(5);
/// Higher costs are mistakes, and their sums could overflow.
const MAX_COST: f64 = 1e15;
/// The model for which a hook returns its fallback price, like the pattern in `prices`.
const ANY_MODEL: &str = "*";

/// An access record, which is written when its last clone is dropped.
pub(crate) type AccessRecordGuard = Arc<dyn Send + Sync>;

/// The usage of one model in a call. Most calls use only one model.
pub(crate) struct BillItem {
    /// The item's key in [`TokensByModel`](crate::provider_usage::TokensByModel).
    pub(crate) key: Option<String>,
    pub(crate) model: Option<String>,
    /// All tokens so far, because a price can depend on the size of the prompt.
    pub(crate) tokens: Tokens,
    /// The tokens that no earlier report has charged.
    pub(crate) added: Tokens,
    pub(crate) details: BillingDetails,
}

/// The usage of a call at one moment.
pub(crate) struct UsageReport {
    pub(crate) items: Vec<BillItem>,
    /// Why the tokens are estimated, if they are.
    pub(crate) estimate_reason: Option<&'static str>,
    /// Whether this is the call's first report, which counts the call in the metrics.
    pub(crate) is_first: bool,
    /// Without a response, the model's name is only the client's word, and raises no condition.
    pub(crate) has_response: bool,
}

/// The result of pricing a [`BillItem`].
struct Quote {
    cost: f64,
    source: PriceSource,
    /// Why the cost is estimated, if it is.
    estimate_reason: Option<String>,
}

/// The valid results of `tokenCost`, apart from `undefined`.
#[derive(Deserialize)]
#[serde(untagged)]
enum HookResult {
    Exact(f64),
    Qualified { cost: f64, estimated: bool },
}

/// The cost of one call.
pub(crate) struct Bill {
    ctx: Exchange,
    service: Option<Arc<str>>,
    /// The request's path. It is set only if a hook needs it.
    hook_path: Option<String>,
    /// From the innermost instance of the plugin to the outermost.
    prices: Vec<Arc<Prices>>,
    state: Mutex<BillState>,
}

#[derive(Default)]
struct BillState {
    /// The cost that earlier reports have charged, by [`BillItem::key`].
    charged: BTreeMap<Option<String>, f64>,
    /// The number of reports that wait for a hook.
    pending_reports: usize,
    /// The response body and the access record, which wait for the pending reports.
    waker: Option<Waker>,
    record: Option<AccessRecordGuard>,
    reservations: Vec<Arc<dyn Send + Sync>>,
}

impl Bill {
    pub(crate) fn new(
        ctx: &Exchange,
        service: Option<Arc<str>>,
        path: &str,
        prices: Vec<Arc<Prices>>,
    ) -> Arc<Self> {
        let has_hook = prices.iter().any(|prices| prices.hook.is_some());
        let bill = Arc::new(Self {
            ctx: ctx.clone(),
            service,
            hook_path: has_hook.then(|| path.to_owned()),
            prices,
            state: Mutex::default(),
        });
        if has_hook {
            // A hook can outlive the meter, if the client disconnects.
            let weak = Arc::downgrade(&bill);
            ctx.add_usage_meter(weak);
        }
        bill.keep_reservations();
        bill
    }

    /// Keeps the budgets' reservations until the cost is charged, which can be after the client has
    /// disconnected.
    pub(crate) fn keep_reservations(&self) {
        let reservations = self.ctx.usage_reservations();
        self.state.lock().reservations = reservations;
    }

    /// Charges a report's new tokens immediately, and their cost as soon as it is known.
    pub(crate) fn add(self: &Arc<Self>, report: UsageReport) {
        for item in &report.items {
            let usage = item.added.with_cost(0.0);
            self.ctx.report_token_usage(usage, self.service.as_deref());
        }
        let needs_hook = self.hook_path.is_some() && !report.items.is_empty();
        if needs_hook && let Ok(runtime) = Handle::try_current() {
            self.state.lock().pending_reports += 1;
            runtime.spawn(self.clone().charge_with_hooks(report));
            return;
        }
        let mut quotes = Vec::new();
        for item in &report.items {
            let quote = self
                .prices
                .iter()
                .find_map(|prices| list_price(prices, item));
            quotes.push(quote.unwrap_or_else(|| self.quote_unpriced(item)));
        }
        self.charge(&report, &quotes);
    }

    /// Whether the cost of all reports is charged.
    pub(crate) fn is_charged(&self) -> bool {
        self.state.lock().pending_reports == 0
    }

    /// Completes when the cost of all reports is charged.
    pub(crate) fn poll_charged(&self, cx: &mut Context<'_>) -> Poll<()> {
        let mut state = self.state.lock();
        if state.pending_reports == 0 {
            return Poll::Ready(());
        }
        state.waker = Some(cx.waker().clone());
        Poll::Pending
    }

    /// Delays the access record until the cost of all reports is charged.
    pub(crate) fn delay_record(&self, record: AccessRecordGuard) {
        let mut state = self.state.lock();
        if state.pending_reports > 0 {
            state.record = Some(record);
        }
    }

    async fn charge_with_hooks(self: Arc<Self>, report: UsageReport) {
        let mut quotes = Vec::new();
        for item in &report.items {
            quotes.push(self.quote(item).await);
        }
        self.charge(&report, &quotes);
        let mut state = self.state.lock();
        state.pending_reports -= 1;
        if state.pending_reports > 0 {
            return;
        }
        let waker = state.waker.take();
        let record = state.record.take();
        drop(state);
        drop(record);
        if let Some(waker) = waker {
            waker.wake();
        }
    }

    /// Asks each instance of the plugin for a cost: first its hook, then its price list.
    async fn quote(&self, item: &BillItem) -> Quote {
        let model = item.model.as_deref().unwrap_or_default();
        let mut working_hooks = Vec::new();
        for prices in &self.prices {
            if let Some(hook) = &prices.hook {
                match self.call_hook(hook, model, item).await {
                    Ok(quote) => {
                        prices.record_hook_success();
                        if let Some(quote) = quote {
                            return quote;
                        }
                        working_hooks.push((prices, hook));
                    }
                    Err(error) => prices.record_hook_failure(&self.ctx, &error),
                }
            }
            if let Some(quote) = list_price(prices, item) {
                return quote;
            }
        }
        let unpriced = self.quote_unpriced(item);
        if unpriced.source != PriceSource::Missing {
            return unpriced;
        }
        // No price is listed, so only a hook can keep the call from being free.
        for (prices, hook) in working_hooks {
            match self.call_hook(hook, ANY_MODEL, item).await {
                Ok(Some(quote)) => {
                    let reason = "the model has no price, so the module's price for `*` applies";
                    return Quote {
                        cost: quote.cost,
                        source: PriceSource::Highest,
                        estimate_reason: Some(reason.to_owned()),
                    };
                }
                Ok(None) => {}
                Err(error) => prices.record_hook_failure(&self.ctx, &error),
            }
        }
        unpriced
    }

    async fn call_hook(
        &self,
        hook: &CostHook,
        model: &str,
        item: &BillItem,
    ) -> Result<Option<Quote>, BoxError> {
        let call = self.describe_call(model, item);
        let pending = hook.call(&self.ctx, self.service.as_deref(), &call);
        let result = tokio::time::timeout(HOOK_TIMEOUT, pending)
            .await
            .map_err(|_| format!("it has not finished in {HOOK_TIMEOUT:?}"))??;
        let invalid = "it must return a cost of 0 or more, `{ cost, estimated }` or `undefined`";
        let (cost, is_estimated) = match serde_json::from_value(result).map_err(|_| invalid)? {
            None => return Ok(None),
            Some(HookResult::Exact(cost)) => (cost, false),
            Some(HookResult::Qualified { cost, estimated }) => (cost, estimated),
        };
        if !(0.0..=MAX_COST).contains(&cost) {
            return Err(invalid.into());
        }
        Ok(Some(Quote {
            cost,
            source: PriceSource::Known,
            estimate_reason: is_estimated.then(|| "`tokenCost` has estimated the cost".to_owned()),
        }))
    }

    /// Builds the argument of `tokenCost`, as in `dgate.d.ts`.
    fn describe_call(&self, model: &str, item: &BillItem) -> Value {
        let mut call = json!({
            "model": model,
            "path": self.hook_path,
            "tokens": {
                "input": item.tokens.uncached,
                "cached": item.tokens.cached,
                "cacheWrite": item.tokens.cache_write,
                "output": item.tokens.output,
            },
        });
        if let Some(service) = self.service.as_deref() {
            call["service"] = service.into();
        }
        let details = &item.details;
        if !details.usage.is_null() {
            call["usage"] = details.usage.clone();
        }
        if let Some(tier) = details.service_tier.as_deref() {
            call["serviceTier"] = tier.into();
        }
        if details.has_searches() {
            call["searches"] = json!({"web": details.web_searches, "file": details.file_searches});
        }
        let extras = details.extras();
        if !extras.is_empty() {
            call["extras"] = json!(extras);
        }
        call
    }

    /// The innermost instance of the plugin that prices calls.
    fn first_prices(&self) -> Option<&Arc<Prices>> {
        self.prices.iter().find(|prices| prices.has_any())
    }

    /// Charges a model without a price at the listed price that makes its call most expensive, so
    /// that a client cannot avoid a budget by choosing such a model.
    fn quote_unpriced(&self, item: &BillItem) -> Quote {
        let costs = self
            .prices
            .iter()
            .flat_map(|prices| prices.listed_costs(item.tokens));
        if let Some(cost) = costs.reduce(f64::max) {
            let reason = "the model has no price, so the highest listed price applies";
            return Quote {
                cost,
                source: PriceSource::Highest,
                estimate_reason: Some(reason.to_owned()),
            };
        }
        let expects_price = self.first_prices().is_some();
        Quote {
            cost: 0.0,
            source: PriceSource::Missing,
            estimate_reason: expects_price.then(|| "the model has no price".to_owned()),
        }
    }

    /// Charges the increase of each item's cost. A cost is never refunded.
    fn charge(&self, report: &UsageReport, quotes: &[Quote]) {
        for (item, quote) in report.items.iter().zip(quotes) {
            let model = item.model.as_deref();
            if report.has_response
                && let Some(prices) = self.first_prices()
            {
                prices.record_source(&self.ctx, self.service.as_deref(), model, quote.source);
            }
            let added_cost = self.raise_cost(item, quote.cost);
            let usage = Tokens::default().with_cost(added_cost);
            self.ctx.report_token_usage(usage, self.service.as_deref());
            if let Some(route) = self.ctx.route() {
                let consumer = self.ctx.identity().map(|identity| identity.name.as_str());
                let is_listed = matches!(quote.source, PriceSource::Known | PriceSource::Estimated);
                let model = model.filter(|_| is_listed);
                let usage = item.added.with_cost(added_cost);
                route.metrics.add_tokens(consumer, model, usage);
            }
        }
        let cost_reason = quotes
            .iter()
            .find_map(|quote| quote.estimate_reason.as_deref());
        let estimate_reason = report.estimate_reason.or(cost_reason);
        self.ctx
            .describe_token_usage(None, estimate_reason.is_some());
        if !report.is_first {
            return;
        }
        match estimate_reason {
            Some(reason) => accuracy::record_call(&self.ctx, Accuracy::Estimated, reason),
            None => accuracy::record_call(&self.ctx, Accuracy::Exact, ""),
        }
    }

    /// Records an item's total cost, and returns the part that has not been charged yet.
    fn raise_cost(&self, item: &BillItem, total: f64) -> f64 {
        let mut state = self.state.lock();
        let charged = state.charged.entry(item.key.clone()).or_default();
        let added = (total - *charged).max(0.0);
        *charged += added;
        added
    }
}

impl UsageMeter for Bill {
    fn finish(self: Arc<Self>, record: AccessRecordGuard) {
        self.delay_record(record);
    }
}

fn list_price(prices: &Prices, item: &BillItem) -> Option<Quote> {
    // `*` also matches a model without a name.
    let price = prices.find(item.model.as_deref().unwrap_or_default())?;
    let cost = price.cost(item.tokens);
    if price.estimated {
        return Some(Quote {
            cost,
            source: PriceSource::Estimated,
            estimate_reason: Some("the model's price has `estimated: true`".to_owned()),
        });
    }
    Some(Quote {
        cost,
        source: PriceSource::Known,
        estimate_reason: item.details.surcharge(),
    })
}
