//! Reports the usage of one response to the log, the metrics and the budgets, however the response ends.

use crate::events::EventReader;
use crate::prices::Prices;
use crate::request::Prompt;
use crate::scan::Scanner;
use crate::tally::{Count, Tally};
use bytes::Bytes;
use dgate_core::exchange::{TokenUsage, UsageMeter};
use dgate_core::{Exchange, Request};
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

/// The form of a response.
pub(crate) enum Reader {
    /// There is no response yet, or it cannot be read.
    Nothing,
    Document(Scanner),
    Events(EventReader),
}

/// In the extensions of a request: how many meters further in count its responses. A request can pass several instances of the
/// plugin, and the innermost one knows the prices of its provider best.
#[derive(Clone, Default)]
struct InnerMeters(Arc<AtomicUsize>);

pub(crate) struct Meter {
    ctx: Exchange,
    prices: Arc<Prices>,
    /// Set if the path is that of a known API.
    prompt: Option<Prompt>,
    inner_meters: InnerMeters,
    state: Mutex<Reading>,
}

struct Reading {
    reader: Reader,
    tally: Tally,
    is_complete: bool,
    is_cancelled: bool,
    reported: TokenUsage,
    /// The count in which this meter is, until it is cancelled.
    outer: Option<InnerMeters>,
}

impl Meter {
    pub(crate) fn start(
        ctx: &Exchange,
        req: &mut Request,
        prices: Arc<Prices>,
        prompt: Option<Prompt>,
    ) -> Arc<Self> {
        let inner_meters = InnerMeters::default();
        let outer = req.extensions_mut().insert(inner_meters.clone());
        if let Some(InnerMeters(count)) = &outer {
            count.fetch_add(1, Relaxed);
        }
        let reading = Reading {
            reader: Reader::Nothing,
            tally: Tally::default(),
            is_complete: false,
            // No consumer has asked for a shadow copy.
            is_cancelled: ctx.is_shadow(),
            reported: TokenUsage::default(),
            outer,
        };
        let meter = Arc::new(Self {
            ctx: ctx.clone(),
            prices,
            prompt,
            inner_meters,
            state: Mutex::new(reading),
        });
        let weak = Arc::downgrade(&meter);
        ctx.add_usage_meter(weak);
        meter
    }

    /// Counts nothing, because the provider has not answered.
    pub(crate) fn cancel(&self) {
        let mut state = self.state.lock();
        state.is_cancelled = true;
        if let Some(InnerMeters(count)) = state.outer.take() {
            count.fetch_sub(1, Relaxed);
        }
    }

    pub(crate) fn set_reader(&self, reader: Reader) {
        self.state.lock().reader = reader;
    }

    /// Reads a decoded chunk. Returns what the client gets of it.
    pub(crate) fn feed(&self, chunk: Bytes) -> Bytes {
        let state = &mut *self.state.lock();
        let mut is_due = false;
        let output = match &mut state.reader {
            Reader::Nothing => chunk,
            Reader::Document(scanner) => {
                scanner.feed(&chunk);
                is_due = scanner.findings.is_complete && !state.is_complete;
                state.is_complete |= is_due;
                chunk
            }
            Reader::Events(events) => {
                events.feed(chunk, |event| is_due |= state.tally.add_event(event))
            }
        };
        // A client may send its next request as soon as it has this chunk, so the budget must know by then.
        if is_due {
            self.report(state);
        }
        output
    }

    /// Notes the regular end of the response. Returns what was held back of it.
    pub(crate) fn end(&self) -> Bytes {
        let state = &mut *self.state.lock();
        let mut held = Bytes::new();
        if let Reader::Events(events) = &mut state.reader {
            // Some providers leave out the last empty line.
            if events.unfinished().is_complete {
                state.tally.add_event(events.unfinished());
            }
            held = events.take_held();
            state.tally.end();
        }
        state.is_complete |= !matches!(state.reader, Reader::Nothing);
        self.report(state);
        held
    }

    /// Reports what is new. It never takes anything back.
    fn report(&self, state: &mut Reading) {
        if state.is_cancelled || self.inner_meters.0.load(Relaxed) > 0 {
            return;
        }
        if let Reader::Document(scanner) = &state.reader {
            state
                .tally
                .set_document(&scanner.findings, scanner.unfinished_output_bytes());
        }
        let asked_model = self.prompt.as_ref().and_then(Prompt::model);
        let is_unanswered_prompt = asked_model.is_some() && !state.is_complete;
        let is_known_api = self.prompt.is_some() && state.tally.model.is_some();
        if !state.tally.is_from_model() && !is_known_api && !is_unanswered_prompt {
            return;
        }
        let prompt_bytes = self.prompt.as_ref().map_or(0, Prompt::text_bytes);
        let Count {
            usage,
            is_estimated,
        } = state.tally.count(prompt_bytes);
        let mut added = TokenUsage {
            input: usage.input.saturating_sub(state.reported.input),
            cached: usage.cached.saturating_sub(state.reported.cached),
            output: usage.output.saturating_sub(state.reported.output),
            cost: 0.0,
        };
        if added.tokens() == 0 {
            return;
        }
        let model = state.tally.model.as_deref().or(asked_model.as_deref());
        let price = model.and_then(|model| self.prices.find(model));
        if let (None, Some(named)) = (price, &state.tally.model) {
            self.prices.warn_of_missing(named);
        }
        added.cost = price.map_or(0.0, |price| price.cost(added));
        state.reported += added;
        self.ctx.describe_token_usage(model, is_estimated);
        self.ctx.report_token_usage(added);
        if let Some(route) = self.ctx.route() {
            let consumer = self.ctx.identity().map(|identity| identity.name.as_str());
            route.metrics.add_tokens(consumer, price.and(model), added);
        }
    }
}

impl UsageMeter for Meter {
    fn settle(&self) {
        self.report(&mut self.state.lock());
    }
}

impl Drop for Meter {
    fn drop(&mut self) {
        self.settle();
    }
}
