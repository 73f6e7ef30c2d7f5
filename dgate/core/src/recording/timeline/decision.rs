//! Stores a request's sampling decision. The gateway decides when the request arrives, and a route
//! with `trace_sample` can override that decision.

use super::Timeline;
use super::context::{Context, IncomingTrace};
use super::live::{Capture, Subscribers};
use parking_lot::Mutex;
use std::mem::take;
use std::sync::OnceLock;

/// The tracing state of one exchange.
pub(crate) struct Recording {
    initial: SamplingDecision,
    route_override: OnceLock<SamplingDecision>,
    /// The matched path patterns, saved in case the route starts a timeline after routing.
    patterns: Mutex<Vec<Box<str>>>,
    /// Present if a route may override the decision.
    pub(crate) incoming_trace: Option<IncomingTrace>,
    /// Present if a live trace may show the request. Sampling does not depend on it.
    pub(crate) live: Option<Box<LiveRecording>>,
}

pub(crate) struct LiveRecording {
    /// Used while the request is neither sampled nor has a debug token.
    pub(crate) timeline: Timeline,
    pub(crate) capture: Capture,
    pub(crate) subscribers: Subscribers,
}

#[derive(Default)]
pub(crate) struct SamplingDecision {
    /// Present if the request is sampled or has a debug token.
    pub(crate) timeline: Option<Timeline>,
    /// The context to propagate to subrequests. Present if trace export is enabled.
    pub(crate) context: Option<Context>,
}

impl Recording {
    pub(crate) fn new(initial: SamplingDecision, incoming_trace: Option<IncomingTrace>) -> Self {
        Self {
            initial,
            route_override: OnceLock::new(),
            patterns: Mutex::default(),
            incoming_trace,
            live: None,
        }
    }

    pub(crate) fn current(&self) -> &SamplingDecision {
        self.route_override.get().unwrap_or(&self.initial)
    }

    pub(crate) fn timeline(&self) -> Option<&Timeline> {
        let decided = self.current().timeline.as_ref();
        decided.or_else(|| Some(&self.live.as_ref()?.timeline))
    }

    /// Records a matched path pattern. Set `may_revise` if its route has its own sampling ratio.
    pub(crate) fn record_path_pattern(&self, pattern: &str, may_revise: bool) {
        if let Some(timeline) = &self.current().timeline {
            timeline.record_path_pattern(pattern);
        } else if may_revise {
            self.patterns.lock().push(pattern.into());
        }
    }

    /// Overrides the initial decision, whose spans are then not exported. Only the first call has
    /// an effect.
    pub(crate) fn revise(&self, decision: SamplingDecision) {
        if let Some(timeline) = &decision.timeline {
            let patterns = take(&mut *self.patterns.lock());
            for pattern in &patterns {
                timeline.record_path_pattern(pattern);
            }
        }
        let _ = self.route_override.set(decision);
    }
}
