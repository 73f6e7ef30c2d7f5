//! Reports the token usage of one LLM call to the access log, metrics and budgets, even if the call
//! fails or is cancelled.
//!
//! Meters can be nested: a route's *outer* meter wraps a module, and each upstream call that the
//! module makes has an *inner* meter. The outer meter skips usage that inner meters have counted. A
//! *lost attempt* is an upstream attempt that received no response, but whose prompt may still be
//! billed.

use crate::TokenUsage;
use crate::accuracy;
use crate::api::Api;
use crate::billing::{AccessRecordGuard, Bill, BillItem, UsageReport};
use crate::prefixes::RecentPrefixes;
use crate::prices::Prices;
use crate::prompt::Prompt;
use crate::provider_usage::{Tokens, TokensByModel};
use crate::reader::ResponseReader;
use crate::surcharges::BillingDetails;
use crate::tracker::{SentPrompt, UsageTracker};
use bytes::Bytes;
use dgate_core::condition::ConditionFlag;
use dgate_core::exchange::{ServiceChoice, UsageMeter};
use dgate_core::{Exchange, Request};
use http::HeaderMap;
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Handle;

/// How long to wait for the usage event after a client disconnects with the complete output.
pub(crate) const USAGE_WAIT: Duration = Duration::from_secs(2);

/// A request extension with the state of outer plugin instances. A request can pass several meters:
/// on its route, after a module, and on the service that the module selects. Only the innermost
/// meter counts the call.
#[derive(Clone, Default)]
pub(crate) struct OuterMeters {
    /// Whether any outer instance added `include_usage` to the request.
    pub(crate) requested_usage: bool,
    /// The price lists, from innermost to outermost.
    pub(crate) prices: Vec<Arc<Prices>>,
    /// One for each meter that the request has passed.
    inner_calls: Vec<Arc<Mutex<InnerCalls>>>,
}

/// Statistics about the calls counted by inner meters.
#[derive(Clone, Copy, Default)]
struct InnerCalls {
    started: usize,
    failed: usize,
    output_tokens: u64,
}

/// Measures and charges one LLM call.
pub(crate) struct Meter {
    ctx: Exchange,
    service: Option<Arc<str>>,
    pub(crate) bill: Arc<Bill>,
    recent_prefixes: Arc<RecentPrefixes>,
    uncounted: ConditionFlag,
    prompt: Prompt,
    inner_calls: Arc<Mutex<InnerCalls>>,
    /// The outer meters' `inner_calls`, which this meter updates.
    outer_meters: Vec<Arc<Mutex<InnerCalls>>>,
    state: Mutex<MeterState>,
}

#[derive(Default)]
struct MeterState {
    reader: ResponseReader,
    tracker: UsageTracker,
    sent_prompt: SentPrompt,
    has_response: bool,
    /// Whether the call failed with nothing for this meter to charge.
    skips_charging: bool,
    /// Whether this call was recorded in the call metric.
    is_recorded: bool,
    /// The tokens already charged by earlier reports.
    charged: TokensByModel,
    charged_details: BillingDetails,
    /// Set while the access record waits for the usage.
    record: Option<AccessRecordGuard>,
}

impl MeterState {
    /// Explains why the tokens of the call are estimated.
    fn estimate_reason(&self) -> &'static str {
        if !self.has_response || self.sent_prompt.lost_attempts > 0 {
            "the prompt was sent, but no response has arrived"
        } else if self.tracker.has_ended || self.tracker.has_final_usage() {
            "the response contains no complete usage in a supported format"
        } else {
            "the response was interrupted, or the client disconnected"
        }
    }
}

/// Returns the service that a module or a plugin selected, or else the route's service.
pub(crate) fn provider(ctx: &Exchange, req: &Request) -> Option<Arc<str>> {
    if let Some(choice) = req.extensions().get::<ServiceChoice>() {
        return Some(choice.name.clone());
    }
    let chosen = ctx.chosen_service().filter(|name| !name.is_empty());
    chosen.or_else(|| ctx.route()?.service.clone())
}

impl Meter {
    pub(crate) fn start(
        ctx: &Exchange,
        req: &mut Request,
        plugin: &TokenUsage,
        api: Api,
        requested_usage: bool,
    ) -> Arc<Self> {
        let mut outer: OuterMeters = req.extensions_mut().remove().unwrap_or_default();
        outer.requested_usage |= requested_usage;
        for calls in &outer.inner_calls {
            calls.lock().started += 1;
        }
        let wants_prefixes = outer
            .prices
            .iter()
            .any(|prices| prices.has_price_for_cached());
        let service = provider(ctx, req);
        let meter = Arc::new(Self {
            ctx: ctx.clone(),
            bill: Bill::new(ctx, service.clone(), req.uri().path(), outer.prices.clone()),
            service,
            recent_prefixes: plugin.recent_prefixes.clone(),
            uncounted: plugin.uncounted.clone(),
            prompt: Prompt::watch(req, api, wants_prefixes),
            inner_calls: Arc::default(),
            outer_meters: outer.inner_calls.clone(),
            state: Mutex::default(),
        });
        outer.inner_calls.push(meter.inner_calls.clone());
        req.extensions_mut().insert(outer);
        // Discard earlier failed attempts, which belong to the exchange's other requests.
        ctx.take_retried_attempts();
        let weak = Arc::downgrade(&meter);
        ctx.add_usage_meter(weak);
        meter
    }

    /// Ends a call without a successful response. Each attempt that may be billed costs its prompt.
    pub(crate) fn fail(&self, may_be_billed: bool) {
        for calls in &self.outer_meters {
            calls.lock().failed += 1;
        }
        let attempts = self.ctx.take_retried_attempts() + u64::from(may_be_billed);
        let state = &mut *self.state.lock();
        state.skips_charging = attempts == 0 || self.inner_calls.lock().started > 0;
        // The prompt is counted once anyway, so record only the additional attempts.
        state.sent_prompt.lost_attempts += attempts.saturating_sub(1);
    }

    /// Processes the headers of a successful response.
    pub(crate) fn begin_response(&self, headers: &HeaderMap, reader: ResponseReader) {
        // The service that a module has selected can add a budget after the meter has started.
        self.bill.keep_reservations();
        let state = &mut *self.state.lock();
        state.has_response = true;
        if matches!(reader, ResponseReader::Documents(_)) {
            state.tracker.expect_document();
        }
        state.reader = reader;
        state.tracker.add_headers(headers);
        state.sent_prompt.lost_attempts += self.ctx.take_retried_attempts();
    }

    /// Stops parsing because the rest of the response cannot be decoded.
    pub(crate) fn stop_reading(&self) {
        self.state.lock().reader = ResponseReader::Unreadable;
    }

    /// Parses a decoded chunk. Returns the bytes to forward to the client.
    pub(crate) fn feed(&self, chunk: Bytes) -> Bytes {
        let state = &mut *self.state.lock();
        let output = state.reader.feed(chunk, &mut state.tracker);
        // Charge the budget first, because the client may send its next request as soon as it
        // receives this chunk.
        if std::mem::take(&mut state.tracker.needs_report) {
            self.report(state);
        }
        output
    }

    /// Handles the normal end of the response. Returns any buffered bytes.
    pub(crate) fn end(&self) -> Bytes {
        let state = &mut *self.state.lock();
        let buffered_bytes = state.reader.end(&mut state.tracker);
        self.report(state);
        buffered_bytes
    }

    /// Whether the output is complete and the exact usage is worth a short wait.
    pub(crate) fn awaits_usage(&self) -> bool {
        let state = self.state.lock();
        state.tracker.awaits_usage() && !self.is_counted_by_inner_meter(&state)
    }

    fn is_counted_by_inner_meter(&self, state: &MeterState) -> bool {
        let inner = *self.inner_calls.lock();
        if inner.started == inner.failed {
            // No inner call succeeded. If the response names a model or reports usage, the module
            // may have called another provider with `fetch`, so this meter counts it. Otherwise, a
            // response after failed calls is a static fallback and costs nothing.
            return inner.started > 0
                && state.tracker.reported.model.is_none()
                && !state.tracker.has_usage();
        }
        // A module may copy or sum the usage of its calls. Any excess comes from a `fetch` call.
        !state.tracker.has_final_usage()
            || state.tracker.reported.primary.output <= inner.output_tokens
    }

    /// Charges any unreported usage and releases the access log record.
    fn report(&self, state: &mut MeterState) {
        state.reader.record_unfinished(&mut state.tracker);
        if !state.skips_charging && !self.is_counted_by_inner_meter(state) {
            if self.has_run_inference(state) {
                self.charge_new_tokens(state);
            } else if (state.has_response || self.prompt.has_begun())
                && self.prompt.api != Api::Free
                && !std::mem::replace(&mut state.is_recorded, true)
            {
                let reason = "the call contains no recognized model, prompt or usage";
                accuracy::record_uncounted(&self.ctx, &self.uncounted, reason);
            }
        }
        if let Some(record) = state.record.take() {
            self.bill.delay_record(record);
        }
    }

    fn has_run_inference(&self, state: &MeterState) -> bool {
        if !state.has_response {
            return self.prompt.is_inference() && self.prompt.text_bytes() > 0;
        }
        let names_model = state.tracker.reported.model.is_some() && self.prompt.api != Api::Free;
        names_model || state.tracker.has_usage() || self.prompt.is_inference()
    }

    /// Charges the increase since the last report. Tokens are never refunded.
    fn charge_new_tokens(&self, state: &mut MeterState) {
        let requested_model = self.prompt.model();
        state.sent_prompt.text_bytes = self.prompt.text_bytes();
        if let Some(prefixes) = self.prompt.take_prefixes() {
            state.sent_prompt.cached_share = self
                .recent_prefixes
                .add((&self.service, &requested_model), &prefixes);
        }
        if !state.has_response {
            state.sent_prompt.lost_attempts += self.ctx.take_retried_attempts();
        }
        let count = state.tracker.count(state.sent_prompt);
        let main_model = state.tracker.reported.model.clone().or(requested_model);
        self.ctx
            .describe_token_usage(main_model.as_deref(), count.is_estimated);
        let mut items = Vec::new();
        for (key, tokens) in count.tokens {
            let charged = state.charged.entry(key.clone()).or_default();
            let added = tokens.combine(*charged, u64::saturating_sub);
            *charged = tokens.combine(*charged, u64::max);
            // The details describe the response's own model, and can arrive after its tokens.
            let details = &state.tracker.reported.details;
            let has_new_details = key.is_none() && *details != state.charged_details;
            if *charged == Tokens::default() || added == Tokens::default() && !has_new_details {
                continue;
            }
            let mut item = BillItem {
                model: key.clone().or_else(|| main_model.clone()),
                key,
                tokens: *charged,
                added,
                details: BillingDetails::default(),
            };
            if item.key.is_none() {
                item.details.clone_from(details);
                state.charged_details.clone_from(details);
            }
            items.push(item);
            for calls in &self.outer_meters {
                calls.lock().output_tokens += added.output;
            }
        }
        self.bill.add(UsageReport {
            items,
            estimate_reason: count.is_estimated.then(|| state.estimate_reason()),
            has_response: state.has_response,
            is_first: !std::mem::replace(&mut state.is_recorded, true),
        });
    }

    fn report_now(&self) {
        self.report(&mut self.state.lock());
    }
}

impl UsageMeter for Meter {
    /// Called when the request ends. Reports the usage, delaying the access log `record` briefly if
    /// the usage event is still expected.
    fn finish(self: Arc<Self>, record: AccessRecordGuard) {
        self.state.lock().record = Some(record);
        let runtime = match Handle::try_current() {
            Ok(runtime) if self.awaits_usage() => runtime,
            _ => return self.report_now(),
        };
        // The body is drained on drop, but a module may hold on to it, so also report after a
        // timeout.
        let meter = Arc::downgrade(&self);
        runtime.spawn(async move {
            tokio::time::sleep(USAGE_WAIT).await;
            if let Some(meter) = meter.upgrade() {
                meter.report_now();
            }
        });
    }
}

impl Drop for Meter {
    fn drop(&mut self) {
        self.report_now();
    }
}
