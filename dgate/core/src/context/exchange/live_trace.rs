//! Adds steps and notes to an exchange's [live trace](crate::timeline::live), which `dgate trace`
//! displays. A *step* is one entry in the trace, such as a plugin hook or an upstream attempt, and
//! a *note* is a message attached to a step.

use super::Exchange;
use crate::timeline::live::{Capture, Phase, Step};
use crate::timeline::{LiveRecording, Recording, SamplingDecision, SpanGuard};

/// The trace step of the plugin that a call most recently entered. It is stored per call, so that
/// notes from concurrent calls are not mixed up.
#[derive(Clone)]
struct CurrentStep(Option<Step>);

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
        if let Some(step) = self.current_step() {
            step.add_note(note().as_ref());
        }
    }

    /// Whether `dgate trace` may show this request. Use it to skip work that only prepares a
    /// [note](Self::trace_note). The response must not depend on it.
    #[inline]
    pub fn is_traced(&self) -> bool {
        self.capture().is_some()
    }

    /// Adds a line of a module's `console` to the module's step.
    pub(crate) fn trace_console(&self, module: &str, level: &str, text: &str) {
        if let Some(step) = self.step_for_owner(module) {
            step.add_console_line(level, text);
        }
    }

    #[inline]
    pub(crate) fn capture(&self) -> Option<&Capture> {
        Some(&self.recording()?.live.as_ref()?.capture)
    }

    #[inline]
    pub(crate) fn current_step(&self) -> Option<Step> {
        self.capture()?;
        self.stored_step()
    }

    #[cold]
    fn stored_step(&self) -> Option<Step> {
        self.locals().get::<CurrentStep>()?.0.clone()
    }

    pub(super) fn step_for_owner(&self, owner: &str) -> Option<Step> {
        self.capture()?.step_for_owner(owner, self.stored_step())
    }

    /// Sets the step that gets this call's notes.
    pub(crate) fn set_current_step(&self, step: Option<Step>) {
        if self.is_traced() {
            self.locals().insert(CurrentStep(step));
        }
    }

    /// Starts a step that is neither exported nor in `Server-Timing`, and makes it the current one.
    pub(crate) fn enter_step(&self, name: &str, phase: Phase) -> Option<Step> {
        let step = self
            .capture()?
            .begin(name, phase, self.stored_step().as_ref());
        self.set_current_step(step.clone());
        step
    }

    /// Adds a step that is timed by the given span. `span_guard` is `None` if the request has
    /// reached its span limit, in which case the step is only counted as omitted.
    pub(crate) fn add_step(
        &self,
        span_guard: Option<&mut SpanGuard>,
        name: &str,
        phase: Phase,
    ) -> Option<Step> {
        let capture = self.capture()?;
        let Some(span_guard) = span_guard else {
            capture.count_omitted_step();
            return None;
        };
        let step = capture.begin(name, phase, self.stored_step().as_ref())?;
        span_guard.set_step(step.clone());
        Some(step)
    }

    /// Adds a live trace to a new exchange.
    pub(crate) fn with_live_recording(mut self, live: LiveRecording) -> Self {
        if let Some(request) = self.request_mut() {
            let recording = request
                .diagnostics
                .recording
                .get_or_insert_with(|| Box::new(Recording::new(SamplingDecision::default(), None)));
            recording.live = Some(Box::new(live));
        }
        self
    }
}
