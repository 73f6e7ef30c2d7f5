//! The [timeline](crate::timeline) of an exchange, and the trace context for the requests that its hooks send.

use super::{Client, Exchange, RouteInfo};
use crate::timeline::live::{Audience, Phase};
use crate::timeline::{Context, Decision, LiveRecording, Recording, Timeline, Timing};
use http::HeaderMap;
use std::sync::Arc;

/// # Tracing
impl Exchange {
    /// Present if the request is sampled, has a debug token or is traced live. A copy has none.
    #[inline]
    pub(crate) fn timeline(&self) -> Option<&Timeline> {
        self.recording()?.timeline()
    }

    #[inline]
    pub(crate) fn recording(&self) -> Option<&Recording> {
        self.request().notes.recording.as_deref()
    }

    /// Present if the gateway exports traces.
    fn trace_context(&self) -> Option<&Context> {
        self.recording()?.current().context.as_ref()
    }

    /// Starts the span of a wait, if the exchange is recorded.
    #[inline]
    pub(crate) fn start_span(&self, metric: &'static str, description: &str) -> Option<Timing> {
        let mut timing = self.timeline()?.begin(metric, description);
        if let Some(step) = self.add_step(timing.as_mut(), metric, Phase::Queue)
            && !description.is_empty()
        {
            step.add_note(description);
        }
        timing
    }

    /// Sets the recording of a new exchange.
    pub(crate) fn with_recording(mut self, recording: Recording) -> Self {
        if let Some(request) = self.request_mut() {
            request.notes.recording = Some(Box::new(recording));
        }
        self
    }

    /// Tells the trace, if there is one, which path pattern the router has matched.
    #[inline]
    pub(crate) fn note_pattern(&self, route: &RouteInfo, pattern: &str) {
        if let Some(recording) = self.recording() {
            recording.note_pattern(pattern, route.internals.trace_sample.is_some());
        }
    }

    /// Whether the request has a valid debug token.
    #[inline]
    pub(crate) fn has_debug_token(&self) -> bool {
        self.timeline().is_some_and(Timeline::has_token)
    }

    /// Adds `Server-Timing` to the response to a request with a debug token, and forbids caches to store it.
    #[inline]
    pub(crate) fn show_timings(&self, headers: &mut HeaderMap) {
        if let Some(timeline) = self.timeline().filter(|timeline| timeline.has_token()) {
            timeline.show(headers, self.namespace().as_deref());
        }
    }

    /// Notes that the debug token is that of a team, and is valid for this request because of its namespace.
    pub(crate) fn limit_debug_token(&self, namespace: Arc<str>) {
        if let Some(timeline) = self.timeline() {
            timeline.limit_token(namespace);
        }
    }

    /// Creates an exchange for a subrequest sent by the module or plugin `owner`. The subrequest's
    /// attempts are recorded as spans of this exchange. If trace export is enabled, the trace
    /// context is added to `headers`.
    pub fn subrequest(&self, owner: &str, headers: &mut HeaderMap) -> Self {
        if let Some(context) = self.trace_context() {
            context.add(headers);
        }
        let own = Self::new(Client::default());
        let Some(timeline) = self.timeline() else {
            return own;
        };
        if let Some(capture) = self.capture() {
            let own = own.with_live_recording(LiveRecording {
                timeline: timeline.for_subrequest(owner),
                capture: capture.clone(),
                audience: Audience::default(),
            });
            own.set_current_step(self.step_of(owner));
            return own;
        }
        let decision = Decision {
            timeline: Some(timeline.for_subrequest(owner)),
            context: None,
        };
        own.with_recording(Recording::new(decision, None))
    }

    /// The trace id for an exemplar of a metric. If the gateway exports traces, an exemplar leads to a sampled one.
    pub(crate) fn exemplar(&self) -> Option<[u8; 32]> {
        if !self.trace_context().is_none_or(Context::is_sampled) {
            return None;
        }
        self.trace_id_bytes()
    }
}
