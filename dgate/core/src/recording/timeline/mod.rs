//! Records a request's timeline as a tree of spans. The same spans feed trace export, the
//! `Server-Timing` header for debug tokens, and [live] traces.
//!
//! ```text
//! GET /orders/{id}        root span, until the body ends      layer/trace/span.rs
//! ├─ plugin rate-limit    plugin layer, until it forwards     plugin/timed.rs
//! ├─ module shop request  hook                                hook/timed.rs
//! │  └─ GET               the hook's `fetch`                  upstream/endpoint/span.rs
//! ├─ queue max_inflight   queue wait                          layer/inflight.rs
//! └─ GET                  attempt, until response headers     upstream/endpoint/span.rs
//! ```
//!
//! Most exchanges have no `Timeline`, in which case each instrumentation point costs one branch.
//!
//! This module is public only for DGate's internal crates.

mod context;
mod decision;
mod exception;
pub mod live;
mod server_timing;
mod span;
mod tracer;

pub(crate) use context::{Context, IncomingTrace, TRACEPARENT, TRACESTATE};
pub(crate) use decision::{LiveRecording, Recording, SamplingDecision};
pub use exception::Exception;
pub use span::{Kind, Link, Span, Trace, Value};
pub use tracer::{Sampling, Tracer};

use super::secrets::{self, Scope};
use crate::error::ErrorKind;
use http::HeaderMap;
use parking_lot::Mutex;
use server_timing::Entry;
use std::borrow::Cow;
use std::mem::take;
use std::sync::{Arc, OnceLock};
use std::time::{Instant, SystemTime, UNIX_EPOCH};

/// The maximum number of spans per exchange, excluding the root span.
const MAX_SPANS: u32 = 128;

/// A handle for recording a request's spans.
#[derive(Clone)]
pub(crate) struct Timeline {
    shared: Arc<TimelineState>,
    /// For a subrequest, the ID of the span that is the parent of all its spans.
    caller: Option<[u8; 8]>,
}

struct TimelineState {
    /// The trace context for children of the root span.
    context: Context,
    /// `None` if the request is not sampled.
    sink: Option<tracer::Sink>,
    has_token: bool,
    /// The monotonic origin of all timestamps, so that system clock changes cannot reorder spans.
    started: Instant,
    /// `started` as Unix time in nanoseconds.
    start: u64,
    server_timing: OnceLock<String>,
    state: Mutex<RecordedSpans>,
}

#[derive(Default)]
struct RecordedSpans {
    /// The root span, or `None` once it has ended.
    root: Option<Span>,
    ended: Vec<Entry>,
    /// The spans that are still open, tracked only with a debug token. They show what the request
    /// was still waiting for.
    unfinished: Vec<Entry>,
    hooks: Vec<HookSpan>,
    /// The path patterns that the router has matched: one, or one for each version in a rollout.
    patterns: Vec<Box<str>>,
    /// Set if the debug token is limited to one namespace.
    token_namespace: Option<Arc<str>>,
    span_count: u32,
    dropped: u32,
}

/// A hook's span, tracked so that it can be the parent of later spans.
struct HookSpan {
    id: [u8; 8],
    /// The name of the module or the plugin.
    owner: Box<str>,
    is_running: bool,
}

impl RecordedSpans {
    /// Removes the destinations of plugin subrequests from `Server-Timing`, because teams must not
    /// see what a global plugin calls.
    fn remove_plugin_destinations(&mut self) {
        let entries = self.ended.iter().chain(&self.unfinished);
        let modules = entries.filter(|entry| entry.metric == "module");
        let modules: Vec<_> = modules.map(|entry| Some(entry.span.id)).collect();
        for entry in self.ended.iter_mut().chain(&mut self.unfinished) {
            if entry.metric == "fetch" && !modules.contains(&entry.span.parent) {
                let words = entry.description.split(' ');
                let words: Vec<_> = words.filter(|word| !word.contains(':')).collect();
                entry.description = words.join(" ");
            }
        }
    }

    /// Returns the innermost running hook that is not owned by `except`, so that concurrent runs of
    /// one handler are not nested in each other.
    fn running_hook(&self, except: &str) -> Option<[u8; 8]> {
        let mut hooks = self.hooks.iter().rev();
        let innermost = hooks.find(|hook| hook.is_running && *hook.owner != *except)?;
        Some(innermost.id)
    }
}

impl Timeline {
    /// Starts a timeline with the given root span. Without a tracer, the spans are not exported.
    pub(crate) fn new(
        mut root: Span,
        context: &Context,
        started: Instant,
        tracer: Option<&Tracer>,
        has_token: bool,
    ) -> Self {
        let now = SystemTime::now().duration_since(UNIX_EPOCH);
        let start = now.unwrap_or_default().saturating_sub(started.elapsed());
        root.id = span_id();
        root.start = start.as_nanos() as u64;
        let shared = Arc::new(TimelineState {
            context: context.child_context(root.id),
            sink: tracer.map(|tracer| tracer.sink.clone()),
            has_token,
            started,
            start: root.start,
            server_timing: OnceLock::new(),
            state: Mutex::new(RecordedSpans {
                root: Some(root),
                ..RecordedSpans::default()
            }),
        });
        Self {
            shared,
            caller: None,
        }
    }

    /// Returns the trace context for children of the root span, if the request is sampled.
    pub(crate) fn sampled(&self) -> Option<&Context> {
        self.shared.sink.is_some().then_some(&self.shared.context)
    }

    pub(crate) fn has_token(&self) -> bool {
        self.shared.has_token
    }

    /// Returns the timeline for a subrequest sent by `owner`. The sending hook may already have
    /// returned, as with `waitUntil`.
    pub(crate) fn for_subrequest(&self, owner: &str) -> Self {
        let state = self.shared.state.lock();
        let hook = state.hooks.iter().rfind(|hook| *hook.owner == *owner);
        Self {
            shared: self.shared.clone(),
            caller: Some(hook.map_or_else(|| self.shared.context.span_id(), |hook| hook.id)),
        }
    }

    pub(crate) fn is_subrequest(&self) -> bool {
        self.caller.is_some()
    }

    /// Starts a span, which `metric` and `description` identify in `Server-Timing`. Returns `None`
    /// once the span limit is reached.
    #[cold]
    pub(crate) fn begin(&self, metric: &'static str, description: &str) -> Option<SpanGuard> {
        self.begin_for(None, metric, description)
    }

    /// Like [`Self::begin`], for a hook of `owner`. Spans that start while it runs are its
    /// children.
    pub(crate) fn begin_hook(
        &self,
        metric: &'static str,
        owner: &str,
        phase: &str,
    ) -> Option<SpanGuard> {
        self.begin_for(Some(owner), metric, &[owner, phase].join(" "))
    }

    fn begin_for(
        &self,
        owner: Option<&str>,
        metric: &'static str,
        description: &str,
    ) -> Option<SpanGuard> {
        let shared = self.shared.clone();
        let mut span = Span::default();
        let mut state = self.shared.state.lock();
        if state.span_count >= MAX_SPANS {
            state.dropped = state.dropped.saturating_add(1);
            // The exchange has ended, so report the dropped span now: there may be no later export.
            if state.root.is_none() {
                let dropped = take(&mut state.dropped);
                drop(state);
                shared.export(Vec::new(), dropped);
            }
            return None;
        }
        state.span_count += 1;
        let parent = self
            .caller
            .or_else(|| state.running_hook(owner.unwrap_or_default()));
        span.id = span_id();
        span.parent = parent.or_else(|| Some(shared.context.span_id()));
        if let Some(owner) = owner {
            state.hooks.push(HookSpan {
                id: span.id,
                owner: owner.into(),
                is_running: true,
            });
        }
        span.start = shared.now();
        if shared.has_token {
            let mut entry = Entry::new(metric, description);
            entry.describe("unfinished");
            entry.span.id = span.id;
            entry.span.start = span.start;
            state.unfinished.push(entry);
        }
        drop(state);
        match description {
            "" => span.set_name(&[metric]),
            _ => span.set_name(&[metric, description]),
        }
        Some(SpanGuard(Box::new(OpenSpan {
            shared,
            outcome: Outcome::Cancelled,
            step: None,
            entry: Entry {
                span,
                ..Entry::new(metric, description)
            },
        })))
    }

    #[cold]
    pub(crate) fn record_path_pattern(&self, pattern: &str) {
        self.shared.state.lock().patterns.push(pattern.into());
    }

    /// Attaches an exception to the root span. It is exported only if the span ends with an error.
    #[cold]
    pub(crate) fn record_exception(
        &self,
        kind: ErrorKind,
        error: &(dyn std::error::Error + 'static),
    ) {
        if self.shared.sink.is_none() {
            return;
        }
        let exception = Box::new(Exception::from_error(kind, error));
        if let Some(root) = &mut self.shared.state.lock().root {
            root.exception = Some(exception);
        }
    }

    /// Returns which of a route's path patterns matched the request.
    pub(crate) fn pattern_among<'a>(&self, patterns: &'a [String]) -> Option<&'a str> {
        if let [only] = patterns {
            return Some(only);
        }
        let state = self.shared.state.lock();
        let find_in_route = |matched: &str| patterns.iter().find(|pattern| *pattern == matched);
        let found = state
            .patterns
            .iter()
            .rev()
            .find_map(|matched| find_in_route(matched));
        found.map(String::as_str)
    }

    /// Returns the `Server-Timing` value. It is computed once, so that the response and the log
    /// agree.
    pub(crate) fn server_timing(&self) -> &str {
        let shared = &*self.shared;
        shared.server_timing.get_or_init(|| {
            let mut state = shared.state.lock();
            let now = shared.now();
            for entry in &mut state.unfinished {
                entry.span.end = now;
            }
            if state.token_namespace.is_some() {
                state.remove_plugin_destinations();
            }
            let entries = state.ended.iter().chain(&state.unfinished);
            server_timing::value(entries, state.dropped, now - shared.start)
        })
    }

    /// Adds `Server-Timing` to a response and makes the response uncacheable.
    pub(crate) fn show(&self, headers: &mut HeaderMap, namespace: Option<&str>) {
        let allowed = self.shared.state.lock().token_namespace.clone();
        // An application layer may have routed the request to another team's namespace.
        if allowed.is_some_and(|allowed| namespace.is_some_and(|actual| *actual != *allowed)) {
            return;
        }
        server_timing::add(headers, &self.timing_without_secrets(namespace));
    }

    /// Returns the redacted `Server-Timing` value for the response and the log.
    pub(crate) fn timing_without_secrets(&self, namespace: Option<&str>) -> Cow<'_, str> {
        let mut scope = Scope::from(namespace);
        // Plugin destinations have already been removed for a namespace-scoped token.
        if self.shared.state.lock().token_namespace.is_some() {
            scope = scope.without_global_plugins();
        }
        secrets::hide(self.server_timing(), scope)
    }

    /// Restricts the debug token's output to what the namespace's team may see.
    pub(crate) fn limit_token(&self, namespace: Arc<str>) {
        self.shared.state.lock().token_namespace = Some(namespace);
    }

    /// Ends the root span and exports it with all finished spans. `hide` applies the log's
    /// redaction to exception messages.
    pub(crate) fn end(&self, hide: impl Fn(&str) -> String, complete: impl FnOnce(&mut Span)) {
        let shared = &*self.shared;
        if shared.has_token {
            // Compute the value now, before the spans are moved out.
            self.server_timing();
        }
        let mut state = shared.state.lock();
        let Some(mut root) = state.root.take() else {
            return;
        };
        let ended = take(&mut state.ended);
        let dropped = take(&mut state.dropped);
        drop(state);
        root.end = shared.now();
        complete(&mut root);
        if root.error.is_none() {
            root.exception = None;
        }
        let others = ended.into_iter().map(|entry| entry.span);
        let mut spans: Vec<_> = [root].into_iter().chain(others).collect();
        for exception in spans.iter_mut().filter_map(|span| span.exception.as_mut()) {
            exception.message = hide(&exception.message);
        }
        shared.export(spans, dropped);
    }
}

impl TimelineState {
    fn now(&self) -> u64 {
        let elapsed = self.started.elapsed().as_nanos() as u64;
        self.start.saturating_add(elapsed)
    }

    fn export(&self, spans: Vec<Span>, dropped: u32) {
        if let Some(sink) = &self.sink {
            sink(Trace {
                id: self.context.trace_id(),
                state: self.context.state().map(str::to_owned),
                spans,
                dropped,
            });
        }
    }
}

/// A guard for an open span. Dropping it without calling [`Self::end`] marks the span as cancelled.
pub(crate) struct SpanGuard(Box<OpenSpan>);

struct OpenSpan {
    shared: Arc<TimelineState>,
    entry: Entry,
    outcome: Outcome,
    /// The details of the span, if a live trace may show them.
    step: Option<live::Step>,
}

#[derive(PartialEq)]
enum Outcome {
    Ended,
    Cancelled,
    Discarded,
}

impl SpanGuard {
    pub(crate) fn step(&self) -> Option<&live::Step> {
        self.0.step.as_ref()
    }

    pub(crate) fn set_step(&mut self, step: live::Step) {
        self.0.step = Some(step);
    }

    pub(crate) fn span(&mut self) -> &mut Span {
        &mut self.0.entry.span
    }

    /// Adds a word to the description in `Server-Timing`.
    pub(crate) fn describe(&mut self, result: &str) {
        self.0.entry.describe(result);
    }

    /// Records the error that ended the span's operation.
    pub(crate) fn fail(&mut self, kind: ErrorKind, error: &(dyn std::error::Error + 'static)) {
        self.describe(kind.code());
        if let Some(step) = self.step() {
            step.pass_reply(live::Reply::from_error(kind, error));
        }
        let span = self.span();
        span.set_error(kind);
        if span.error.is_some() {
            span.exception = Some(Box::new(Exception::from_error(kind, error)));
        }
    }

    /// Makes this span the parent in the `traceparent` of a request.
    #[cold]
    pub(crate) fn propagate(&self, headers: &mut HeaderMap) {
        let OpenSpan { shared, entry, .. } = &*self.0;
        if shared.sink.is_some() {
            shared.context.child_context(entry.span.id).update(headers);
        }
    }

    pub(crate) fn end(mut self) {
        self.0.outcome = Outcome::Ended;
    }

    /// Discards the span, which must have no children.
    pub(crate) fn discard(mut self) {
        self.0.outcome = Outcome::Discarded;
    }
}

impl Drop for OpenSpan {
    fn drop(&mut self) {
        if let Some(step) = &self.step {
            step.update(|step| {
                step.output.unfinished = self.outcome == Outcome::Cancelled;
                step.is_optional |= self.outcome == Outcome::Discarded;
            });
            step.end();
        }
        let mut entry = take(&mut self.entry);
        entry.span.end = self.shared.now();
        if self.outcome == Outcome::Cancelled {
            entry.describe("cancelled");
            let cancelled = ("dgate.cancelled", Value::Bool(true));
            entry.span.attributes.push(cancelled);
        }
        let id = entry.span.id;
        let mut state = self.shared.state.lock();
        state.unfinished.retain(|other| other.span.id != id);
        if self.outcome == Outcome::Discarded {
            state.hooks.retain(|hook| hook.id != id);
            state.span_count -= 1;
            return;
        }
        if let Some(hook) = state.hooks.iter_mut().rfind(|hook| hook.id == id) {
            hook.is_running = false;
        }
        if state.root.is_some() {
            return state.ended.push(entry);
        }
        let dropped = take(&mut state.dropped);
        drop(state);
        self.shared.export(vec![entry.span], dropped);
    }
}

fn span_id() -> [u8; 8] {
    fastrand::u64(1..).to_be_bytes()
}
