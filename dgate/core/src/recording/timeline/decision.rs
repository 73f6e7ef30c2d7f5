//! Whether the spans of a request are recorded. The gateway decides when the request arrives, and a route with
//! `trace_sample` decides again.

use super::Timeline;
use super::context::{Arrival, Context};
use super::live::{Audience, Capture};
use parking_lot::Mutex;
use std::mem::take;
use std::sync::OnceLock;

/// The decisions about one exchange.
pub(crate) struct Recording {
    first: Decision,
    of_route: OnceLock<Decision>,
    /// The matched path patterns, for a timeline that begins after the router.
    patterns: Mutex<Vec<Box<str>>>,
    /// Present if a route may decide again.
    pub(crate) arrival: Option<Arrival>,
    /// Present if a live trace may show the request. Sampling does not depend on it.
    pub(crate) live: Option<Box<LiveRecording>>,
}

pub(crate) struct LiveRecording {
    /// Used while the request is neither sampled nor has a debug token.
    pub(crate) timeline: Timeline,
    pub(crate) capture: Capture,
    pub(crate) audience: Audience,
}

#[derive(Default)]
pub(crate) struct Decision {
    /// Present if the request is sampled or has a debug token.
    pub(crate) timeline: Option<Timeline>,
    /// For the requests that hooks send. Present if the gateway exports traces.
    pub(crate) context: Option<Context>,
}

impl Recording {
    pub(crate) fn new(first: Decision, arrival: Option<Arrival>) -> Self {
        Self {
            first,
            of_route: OnceLock::new(),
            patterns: Mutex::default(),
            arrival,
            live: None,
        }
    }

    pub(crate) fn current(&self) -> &Decision {
        self.of_route.get().unwrap_or(&self.first)
    }

    pub(crate) fn timeline(&self) -> Option<&Timeline> {
        let decided = self.current().timeline.as_ref();
        decided.or_else(|| Some(&self.live.as_ref()?.timeline))
    }

    /// `may_revise`: the route with this pattern has its own share.
    pub(crate) fn note_pattern(&self, pattern: &str, may_revise: bool) {
        if let Some(timeline) = &self.current().timeline {
            timeline.note_pattern(pattern);
        } else if may_revise {
            self.patterns.lock().push(pattern.into());
        }
    }

    /// Only the first call has an effect. The spans of the first decision are not exported.
    pub(crate) fn revise(&self, decision: Decision) {
        if let Some(timeline) = &decision.timeline {
            let patterns = take(&mut *self.patterns.lock());
            for pattern in &patterns {
                timeline.note_pattern(pattern);
            }
        }
        let _ = self.of_route.set(decision);
    }
}
