//! Records what takes time in a request. The same spans become an exported trace, `Server-Timing`
//! for a debug token, and the steps of a [live] trace.
//!
//! ```text
//! GET /orders/{id}               the exchange, until the end of the response body    layer/trace/span.rs
//! ├─ plugin rate-limit           the layer of a plugin, until it passes the request  plugin/timed.rs
//! ├─ module shop request         a hook                                              hook/timed.rs
//! │  └─ GET                      its `fetch`                                         upstream/endpoint/span.rs
//! ├─ queue max_inflight          a wait                                              layer/inflight.rs
//! └─ GET                         an attempt, until the response head                 upstream/endpoint/span.rs
//! ```
//!
//! Most exchanges have no `Timeline`. Each of these places then costs one branch.
//!
//! This module is public for the package `dgate` only.

mod context;
mod decision;
mod exception;
pub mod live;
mod server_timing;
mod span;
mod tracer;

pub(crate) use context::{Arrival, Context, TRACEPARENT, TRACESTATE};
pub(crate) use decision::{Decision, LiveRecording, Recording};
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

/// Maximum number of spans of an exchange, without its own.
const MAX_SPANS: u32 = 128;

/// The spans of a request.
#[derive(Clone)]
pub(crate) struct Timeline {
    shared: Arc<Shared>,
    /// The parent of all spans, in a request that a hook sends.
    caller: Option<[u8; 8]>,
}

struct Shared {
    /// For the children of the exchange's span.
    context: Context,
    /// `None` if the request is not sampled.
    sink: Option<tracer::Sink>,
    has_token: bool,
    /// All times count from here, so that a change of the clock cannot reorder them.
    started: Instant,
    /// The same moment in nanoseconds since 1970.
    start: u64,
    server_timing: OnceLock<String>,
    state: Mutex<RecordedSpans>,
}

#[derive(Default)]
struct RecordedSpans {
    /// The span of the exchange, until it has ended.
    root: Option<Span>,
    ended: Vec<Entry>,
    /// With a debug token, the names and starts of the other spans. They show what a request has waited for in vain.
    unfinished: Vec<Entry>,
    hooks: Vec<Hook>,
    /// The path patterns that the router has matched: one, or one for each version in a rollout.
    patterns: Vec<Box<str>>,
    /// Set if the debug token is that of a team.
    token_namespace: Option<Arc<str>>,
    span_count: u32,
    dropped: u32,
}

/// The span of a hook, which can be a parent.
struct Hook {
    id: [u8; 8],
    /// The name of the module or the plugin.
    owner: Box<str>,
    is_running: bool,
}

impl RecordedSpans {
    /// Removes the addresses that plugins have called from `Server-Timing`, because a plugin may be global.
    fn remove_addresses_of_plugins(&mut self) {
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

    /// The innermost hook that runs. A handler can run twice at once, and is not its own parent.
    fn running_hook(&self, except: &str) -> Option<[u8; 8]> {
        let mut hooks = self.hooks.iter().rev();
        let innermost = hooks.find(|hook| hook.is_running && *hook.owner != *except)?;
        Some(innermost.id)
    }
}

impl Timeline {
    /// Starts a timeline with the span of its exchange. Without a tracer, the spans are only for the debug token.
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
        let shared = Arc::new(Shared {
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

    /// The context for the children of the exchange's span, if the request is sampled.
    pub(crate) fn sampled(&self) -> Option<&Context> {
        self.shared.sink.is_some().then_some(&self.shared.context)
    }

    pub(crate) fn has_token(&self) -> bool {
        self.shared.has_token
    }

    /// The timeline for a request that a module or a plugin sends. Its hook may have returned, as with `waitUntil`.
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

    /// Starts a span. `metric` and `description` name it in `Server-Timing`. `None` above the limit.
    #[cold]
    pub(crate) fn begin(&self, metric: &'static str, description: &str) -> Option<Timing> {
        self.begin_for(None, metric, description)
    }

    /// Like [`Self::begin`], for a hook of `owner`. Spans that start while it runs are its children.
    pub(crate) fn begin_hook(
        &self,
        metric: &'static str,
        owner: &str,
        phase: &str,
    ) -> Option<Timing> {
        self.begin_for(Some(owner), metric, &[owner, phase].join(" "))
    }

    fn begin_for(
        &self,
        owner: Option<&str>,
        metric: &'static str,
        description: &str,
    ) -> Option<Timing> {
        let shared = self.shared.clone();
        let mut span = Span::default();
        let mut state = self.shared.state.lock();
        if state.span_count >= MAX_SPANS {
            state.dropped = state.dropped.saturating_add(1);
            // After the end of the exchange, no later span may come that reports the number.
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
            state.hooks.push(Hook {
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
        Some(Timing(Box::new(OpenSpan {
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
    pub(crate) fn note_pattern(&self, pattern: &str) {
        self.shared.state.lock().patterns.push(pattern.into());
    }

    /// Keeps the cause for the span of the exchange, which has it only if it ends as failed.
    #[cold]
    pub(crate) fn note_failure(&self, kind: ErrorKind, error: &(dyn std::error::Error + 'static)) {
        if self.shared.sink.is_none() {
            return;
        }
        let exception = Box::new(Exception::from_error(kind, error));
        if let Some(root) = &mut self.shared.state.lock().root {
            root.exception = Some(exception);
        }
    }

    /// The path pattern of a route that has matched the request.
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

    /// The value of `Server-Timing`. The first call decides, so that the response and the log have the same one.
    pub(crate) fn server_timing(&self) -> &str {
        let shared = &*self.shared;
        shared.server_timing.get_or_init(|| {
            let mut state = shared.state.lock();
            let now = shared.now();
            for entry in &mut state.unfinished {
                entry.span.end = now;
            }
            if state.token_namespace.is_some() {
                state.remove_addresses_of_plugins();
            }
            let entries = state.ended.iter().chain(&state.unfinished);
            server_timing::value(entries, state.dropped, now - shared.start)
        })
    }

    /// Adds `Server-Timing` to a response, and forbids caches to store it.
    pub(crate) fn show(&self, headers: &mut HeaderMap, namespace: Option<&str>) {
        let allowed = self.shared.state.lock().token_namespace.clone();
        // A layer of the program may have led the request to another team.
        if allowed.is_some_and(|allowed| namespace.is_some_and(|actual| *actual != *allowed)) {
            return;
        }
        server_timing::add(headers, &self.timing_without_secrets(namespace));
    }

    /// The value of `Server-Timing`, as the response and the log have it.
    pub(crate) fn timing_without_secrets(&self, namespace: Option<&str>) -> Cow<'_, str> {
        let mut scope = Scope::from(namespace);
        // The token of a team does not show the addresses that plugins have called.
        if self.shared.state.lock().token_namespace.is_some() {
            scope = scope.without_global_plugins();
        }
        secrets::hide(self.server_timing(), scope)
    }

    /// Limits what the debug token shows to that which the team of a namespace may know.
    pub(crate) fn limit_token(&self, namespace: Arc<str>) {
        self.shared.state.lock().token_namespace = Some(namespace);
    }

    /// Ends the span of the exchange, and exports it with all spans that have ended.
    /// `hide` removes from the messages of their exceptions what the log does not show.
    pub(crate) fn end(&self, hide: impl Fn(&str) -> String, complete: impl FnOnce(&mut Span)) {
        let shared = &*self.shared;
        if shared.has_token {
            // The spans are gone afterwards.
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

impl Shared {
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

/// A span that has begun. If it is dropped before [`Self::end`], its work was cancelled.
pub(crate) struct Timing(Box<OpenSpan>);

struct OpenSpan {
    shared: Arc<Shared>,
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

impl Timing {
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

    /// Names the error with which the work has ended.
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

    /// Leaves the span out. It must have no children.
    pub(crate) fn discard(mut self) {
        self.0.outcome = Outcome::Discarded;
    }
}

impl Drop for OpenSpan {
    fn drop(&mut self) {
        if let Some(step) = &self.step {
            step.update(|step| {
                step.shown.unfinished = self.outcome == Outcome::Cancelled;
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
