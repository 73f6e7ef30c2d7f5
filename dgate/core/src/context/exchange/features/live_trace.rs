//! Adds steps and notes to an exchange's [live trace](crate::timeline::live), which `dgate trace`
//! displays. A *step* is one entry in the trace, such as a plugin hook or an upstream attempt, and
//! a *note* is a message attached to a step.

use super::spans;
use crate::exchange::{Client, Exchange};
use crate::timeline::live::{Capture, Phase, Step, Subscribers};
use crate::timeline::{LiveRecording, Recording, SamplingDecision, SpanGuard};
use http::HeaderMap;

/// The trace step of the plugin that a call most recently entered. It is stored per call, so that
/// notes from concurrent calls are not mixed up.
#[derive(Clone)]
struct CurrentStep(Option<Step>);

/// # Traces
impl Exchange {
    /// Explains a decision of the running plugin to an operator who watches this request with
    /// `dgate trace`. The closure runs only if the request is being traced.
    ///
    /// The request's credentials and the gateway's secrets are redacted. A step shows up to 32
    /// different notes of 1 KiB each.
    ///
    /// ```
    /// # let ctx = dgate_core::Exchange::new(Default::default());
    /// # let region = "eu";
    /// ctx.trace_note(|| format!("selected the region {region}"));
    /// ctx.trace_note(|| "skipped: the request has no body");
    /// ```
    #[inline]
    pub fn trace_note<T: AsRef<str>>(&self, note: impl FnOnce() -> T) {
        if let Some(step) = current_step(self) {
            step.add_note(note().as_ref());
        }
    }

    /// Whether `dgate trace` may show this request. Use it to skip work that only prepares a
    /// [note](Self::trace_note). The response must not depend on it.
    #[inline]
    pub fn is_traced(&self) -> bool {
        capture(self).is_some()
    }

    /// Creates an exchange for a subrequest sent by the module or plugin `owner`. The subrequest's
    /// attempts are recorded as spans of this exchange. If trace export is enabled, the trace
    /// context is added to `headers`.
    pub fn subrequest(&self, owner: &str, headers: &mut HeaderMap) -> Self {
        if let Some(context) = spans::trace_context(self) {
            context.add(headers);
        }
        record_as_subrequest(self, owner, Self::new(Client::default()))
    }
}

/// Makes a new exchange record its spans and steps in the trace of `ctx`.
pub(super) fn record_as_subrequest(
    ctx: &Exchange,
    owner: &str,
    subrequest_ctx: Exchange,
) -> Exchange {
    let Some(timeline) = spans::timeline(ctx) else {
        return subrequest_ctx;
    };
    if let Some(capture) = capture(ctx) {
        let subrequest_ctx = with_live_recording(
            subrequest_ctx,
            LiveRecording {
                timeline: timeline.for_subrequest(owner),
                capture: capture.clone(),
                subscribers: Subscribers::default(),
            },
        );
        set_current_step(&subrequest_ctx, step_for_owner(ctx, owner));
        return subrequest_ctx;
    }
    let decision = SamplingDecision {
        timeline: Some(timeline.for_subrequest(owner)),
        context: None,
    };
    spans::with_recording(subrequest_ctx, Recording::new(decision, None))
}

/// Adds a line of a module's `console` to the module's step.
pub fn trace_console(ctx: &Exchange, module: &str, level: &str, text: &str) {
    if let Some(step) = step_for_owner(ctx, module) {
        step.add_console_line(level, text);
    }
}

/// Adds a step for a plugin entry that its condition skips.
pub fn trace_skipped(ctx: &Exchange, name: &str, reason: &dyn std::fmt::Display) {
    if let Some(capture) = capture(ctx)
        && let Some(step) = capture.begin(name, Phase::Request, stored_step(ctx).as_ref())
    {
        step.add_note(&format!("skipped: {reason}"));
        step.end();
    }
}

#[inline]
pub(crate) fn capture(ctx: &Exchange) -> Option<&Capture> {
    Some(&spans::recording(ctx)?.live.as_ref()?.capture)
}

#[inline]
pub(crate) fn current_step(ctx: &Exchange) -> Option<Step> {
    capture(ctx)?;
    stored_step(ctx)
}

#[cold]
fn stored_step(ctx: &Exchange) -> Option<Step> {
    ctx.locals().get::<CurrentStep>()?.0.clone()
}

fn step_for_owner(ctx: &Exchange, owner: &str) -> Option<Step> {
    capture(ctx)?.step_for_owner(owner, stored_step(ctx))
}

/// Sets the step that gets this call's notes.
pub(crate) fn set_current_step(ctx: &Exchange, step: Option<Step>) {
    if ctx.is_traced() {
        ctx.locals().insert(CurrentStep(step));
    }
}

/// Starts a step that is neither exported nor in `Server-Timing`, and makes it the current one.
pub(crate) fn enter_step(ctx: &Exchange, name: &str, phase: Phase) -> Option<Step> {
    let step = capture(ctx)?.begin(name, phase, stored_step(ctx).as_ref());
    set_current_step(ctx, step.clone());
    step
}

/// Adds a step that is timed by the given span. `span_guard` is `None` if the request has
/// reached its span limit, in which case the step is only counted as omitted.
pub(crate) fn add_step(
    ctx: &Exchange,
    span_guard: Option<&mut SpanGuard>,
    name: &str,
    phase: Phase,
) -> Option<Step> {
    let capture = capture(ctx)?;
    let Some(span_guard) = span_guard else {
        capture.count_omitted_step();
        return None;
    };
    let step = capture.begin(name, phase, stored_step(ctx).as_ref())?;
    span_guard.set_step(step.clone());
    Some(step)
}

/// Adds a live trace to a new exchange.
pub(crate) fn with_live_recording(mut ctx: Exchange, live: LiveRecording) -> Exchange {
    if let Some(request) = ctx.request_mut() {
        let recording = request
            .recording
            .get_or_insert_with(|| Box::new(Recording::new(SamplingDecision::default(), None)));
        recording.live = Some(Box::new(live));
    }
    ctx
}

/// Starts a span for time spent waiting, if the exchange is being recorded.
#[inline]
pub(crate) fn start_span(
    ctx: &Exchange,
    metric: &'static str,
    description: &str,
) -> Option<SpanGuard> {
    let mut span_guard = spans::timeline(ctx)?.begin(metric, description);
    if let Some(step) = add_step(ctx, span_guard.as_mut(), metric, Phase::Queue)
        && !description.is_empty()
    {
        step.add_note(description);
    }
    span_guard
}
