//! Records an exchange's [timeline](crate::timeline) of spans, and propagates its trace context to
//! the subrequests that hooks send.
//!
//! A `Recording` holds a request's tracing state. Its spans are used for OpenTelemetry export, for
//! the `Server-Timing` header that a debug token enables, and for live traces (`dgate trace`).

use super::{Client, Exchange, RouteInfo};
use crate::timeline::live::{Phase, Subscribers};
use crate::timeline::{Context, LiveRecording, Recording, SamplingDecision, SpanGuard, Timeline};
use http::HeaderMap;
use std::sync::Arc;

/// # Tracing
impl Exchange {
    /// Returns the timeline if the request is sampled, carries a debug token or is traced live.
    /// Shadow requests are never recorded.
    #[inline]
    pub(crate) fn timeline(&self) -> Option<&Timeline> {
        self.recording()?.timeline()
    }

    #[inline]
    pub(crate) fn recording(&self) -> Option<&Recording> {
        self.request().diagnostics.recording.as_deref()
    }

    /// Returns the trace context if trace export is enabled.
    fn trace_context(&self) -> Option<&Context> {
        self.recording()?.current().context.as_ref()
    }

    /// Starts a span for time spent waiting, if the exchange is being recorded.
    #[inline]
    pub(crate) fn start_span(&self, metric: &'static str, description: &str) -> Option<SpanGuard> {
        let mut span_guard = self.timeline()?.begin(metric, description);
        if let Some(step) = self.add_step(span_guard.as_mut(), metric, Phase::Queue)
            && !description.is_empty()
        {
            step.add_note(description);
        }
        span_guard
    }

    /// Sets the recording of a new exchange.
    pub(crate) fn with_recording(mut self, recording: Recording) -> Self {
        if let Some(request) = self.request_mut() {
            request.diagnostics.recording = Some(Box::new(recording));
        }
        self
    }

    /// Records the matched path pattern in the trace, if any.
    #[inline]
    pub(crate) fn record_path_pattern(&self, route: &RouteInfo, pattern: &str) {
        if let Some(recording) = self.recording() {
            recording.record_path_pattern(pattern, route.internals.trace_sample.is_some());
        }
    }

    /// Whether the request has a valid debug token.
    #[inline]
    pub(crate) fn has_debug_token(&self) -> bool {
        self.timeline().is_some_and(Timeline::has_token)
    }

    /// If the request carries a debug token, adds `Server-Timing` to the response and makes it
    /// uncacheable.
    #[inline]
    pub(crate) fn add_server_timing(&self, headers: &mut HeaderMap) {
        if let Some(timeline) = self.timeline().filter(|timeline| timeline.has_token()) {
            timeline.show(headers, self.namespace().as_deref());
        }
    }

    /// Records that the debug token is namespace-scoped, and was accepted for `namespace`.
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
        let subrequest_ctx = Self::new(Client::default());
        let Some(timeline) = self.timeline() else {
            return subrequest_ctx;
        };
        if let Some(capture) = self.capture() {
            let subrequest_ctx = subrequest_ctx.with_live_recording(LiveRecording {
                timeline: timeline.for_subrequest(owner),
                capture: capture.clone(),
                subscribers: Subscribers::default(),
            });
            subrequest_ctx.set_current_step(self.step_for_owner(owner));
            return subrequest_ctx;
        }
        let decision = SamplingDecision {
            timeline: Some(timeline.for_subrequest(owner)),
            context: None,
        };
        subrequest_ctx.with_recording(Recording::new(decision, None))
    }

    /// Returns the trace ID to use as a metric exemplar. If trace export is enabled, only sampled
    /// traces qualify.
    pub(crate) fn exemplar(&self) -> Option<[u8; 32]> {
        if !self.trace_context().is_none_or(Context::is_sampled) {
            return None;
        }
        self.trace_id_bytes()
    }
}
