//! Reports the token usage of one LLM call to the access log, metrics and budgets, even if the call
//! fails or is cancelled.
//!
//! Meters can be nested: a route's *outer* meter wraps a module, and each upstream call that the
//! module makes has an *inner* meter. The outer meter skips usage that inner meters have counted. A
//! *lost attempt* is an upstream attempt that received no response, but whose prompt may still be
//! billed.

use crate::TokenUsage;
use crate::accuracy::{self, Accuracy};
use crate::api::Api;
use crate::prefixes::RecentPrefixes;
use crate::prices::Prices;
use crate::prompt::Prompt;
use crate::provider_usage::{Tokens, TokensByModel};
use crate::reader::ResponseReader;
use crate::tracker::{SentPrompt, UsageTracker};
use bytes::Bytes;
use dgate_core::exchange::{ServiceChoice, UsageMeter};
use dgate_core::{Exchange, Request};
use http::HeaderMap;
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Handle;

/// An access record, which is written when its last clone is dropped.
type AccessRecordGuard = Arc<dyn Send + Sync>;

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
    prices: Vec<Arc<Prices>>,
    recent_prefixes: Arc<RecentPrefixes>,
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
    /// Set while the access record waits for the usage.
    record: Option<AccessRecordGuard>,
}

/// Returns the service that a module selected, or else the route's service.
pub(crate) fn provider(ctx: &Exchange, req: &Request) -> Option<Arc<str>> {
    match req.extensions().get::<ServiceChoice>() {
        Some(choice) => Some(choice.name.clone()),
        None => ctx.route()?.service.clone(),
    }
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
        let meter = Arc::new(Self {
            ctx: ctx.clone(),
            service: provider(ctx, req),
            prices: outer.prices.clone(),
            recent_prefixes: plugin.recent_prefixes.clone(),
            prompt: Prompt::watch(req, api, wants_prefixes),
            inner_calls: Arc::default(),
            outer_meters: outer.inner_calls.clone(),
            state: Mutex::default(),
        });
        outer.inner_calls.push(meter.inner_calls.clone());
        req.extensions_mut().insert(outer);
        // Discard earlier failed attempts, which belong to the exchange's other requests.
        ctx.take_lost_attempts();
        let weak = Arc::downgrade(&meter);
        ctx.add_usage_meter(weak);
        meter
    }

    /// Ends a call without a successful response. Each attempt that may be billed costs its prompt.
    pub(crate) fn fail(&self, may_be_billed: bool) {
        for calls in &self.outer_meters {
            calls.lock().failed += 1;
        }
        let attempts = self.ctx.take_lost_attempts() + u64::from(may_be_billed);
        let state = &mut *self.state.lock();
        state.skips_charging = attempts == 0 || self.inner_calls.lock().started > 0;
        // The prompt is counted once anyway, so record only the additional attempts.
        state.sent_prompt.lost_attempts += attempts.saturating_sub(1);
    }

    /// Processes the headers of a successful response.
    pub(crate) fn begin_response(&self, headers: &HeaderMap, reader: ResponseReader) {
        let state = &mut *self.state.lock();
        state.has_response = true;
        if matches!(reader, ResponseReader::Documents(_)) {
            state.tracker.expect_document();
        }
        state.reader = reader;
        state.tracker.add_headers(headers);
        state.sent_prompt.lost_attempts += self.ctx.take_lost_attempts();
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
            {
                self.record_call(state, Accuracy::Uncounted);
            }
        }
        state.record = None;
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
            state.sent_prompt.lost_attempts += self.ctx.take_lost_attempts();
        }
        let count = state.tracker.count(state.sent_prompt);
        let accuracy = if count.is_estimated {
            Accuracy::Estimated
        } else {
            Accuracy::Exact
        };
        let main_model = state.tracker.reported.model.clone().or(requested_model);
        self.ctx
            .describe_token_usage(main_model.as_deref(), count.is_estimated);
        for (model, tokens) in count.tokens {
            let charged = state.charged.entry(model.clone()).or_default();
            let added = tokens.combine(*charged, u64::saturating_sub);
            *charged = tokens.combine(*charged, u64::max);
            if added != Tokens::default() {
                self.charge(model.as_deref().or(main_model.as_deref()), added);
            }
        }
        self.record_call(state, accuracy);
    }

    fn charge(&self, model: Option<&str>, tokens: Tokens) {
        // `*` also matches a model without a name.
        let price = self
            .prices
            .iter()
            .find_map(|prices| prices.find(model.unwrap_or_default()));
        if price.is_none() {
            for prices in &self.prices {
                prices.warn_of_missing(self.ctx.namespace().as_deref(), model);
            }
        }
        let usage = tokens.with_cost(price.map_or(0.0, |price| price.cost(tokens)));
        self.ctx.report_token_usage(usage, self.service.as_deref());
        if let Some(route) = self.ctx.route() {
            let consumer = self.ctx.identity().map(|identity| identity.name.as_str());
            route.metrics.add_tokens(consumer, price.and(model), usage);
        }
        for calls in &self.outer_meters {
            calls.lock().output_tokens += tokens.output;
        }
    }

    fn record_call(&self, state: &mut MeterState, accuracy: Accuracy) {
        if std::mem::replace(&mut state.is_recorded, true) {
            return;
        }
        let reason = if accuracy == Accuracy::Uncounted {
            "the call contains no recognized model, prompt or usage"
        } else if !state.has_response || state.sent_prompt.lost_attempts > 0 {
            "the prompt was sent, but no response has arrived"
        } else if state.tracker.has_ended || state.tracker.has_final_usage() {
            "the response contains no complete usage in a supported format"
        } else {
            "the response was interrupted, or the client disconnected"
        };
        accuracy::record_call(&self.ctx, accuracy, reason);
    }

    fn report_now(&self) {
        self.report(&mut self.state.lock());
    }
}

impl UsageMeter for Meter {
    /// Called when the request ends. Reports the usage, delaying the access log `record` briefly if
    /// the usage event is still expected.
    fn settle(self: Arc<Self>, record: AccessRecordGuard) {
        let runtime = match Handle::try_current() {
            Ok(runtime) if self.awaits_usage() => runtime,
            _ => return self.report_now(),
        };
        self.state.lock().record = Some(record);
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
