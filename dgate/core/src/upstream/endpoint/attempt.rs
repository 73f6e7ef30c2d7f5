//! The state of one attempt to send a request to an endpoint, shared by the layers between the load
//! balancer and the HTTP client.

use super::Endpoint;
use super::record::Recorder;
use super::state::AttemptPermit;
use crate::body::Response;
use crate::error::{Error, ErrorKind};
use crate::exchange::{AttemptFailure, Exchange};
use crate::layer::trace::policy;
use crate::metrics::in_flight::OpenStream;
use crate::metrics::{StreamingGuard, WaitingGuard};
use crate::pipeline::outcome::{Outcome, OutcomeClassifier, OutcomeKind};
use crate::timeline::SpanGuard;
use crate::upstream::client::{HeadReceived, OutgoingRequest, StageCell, Stream, UpstreamReply};
use bytes::Bytes;
use std::sync::Arc;
use std::time::Duration;

/// One attempt to send a request to an endpoint. Each retry is a new attempt.
pub(crate) struct Attempt {
    pub(crate) endpoint: Arc<Endpoint>,
    /// Whether the service has other endpoints.
    pub(crate) has_alternatives: bool,
    /// Times the attempt and decides whether a failure is the endpoint's fault.
    pub(crate) classifier: OutcomeClassifier,
    /// The request to send, built by the forwarding layer. A retry starts with the previous
    /// attempt's request.
    pub(crate) request: Option<OutgoingRequest>,
    pub(crate) stage: StageCell,
    /// Set if the response comes directly from the HTTP client rather than from an application's
    /// layer.
    pub(super) head: Option<HeadReceived>,
    /// The connection of a 101 response, with the bytes that were read after the head.
    pub(super) switched: Option<Box<(Stream, Bytes)>>,
    /// The response into which an application's layer converted the attempt's error.
    pub(crate) error_response: Option<Box<Response>>,
    /// Whether the load balancer, rather than a hook, chose the endpoint.
    pub(super) is_balanced: bool,
    /// The circuit breaker permit and load guard. Boxed because most endpoints need neither.
    pub(super) admission: Option<Box<AttemptPermit>>,
    /// Counts the attempt as in flight until it has a response head or fails.
    pub(super) waiting: Option<WaitingGuard>,
    /// Whether the outcome has yet to be recorded. Always false for shadow requests.
    pub(super) needs_recording: bool,
    /// If the attempt is cancelled after waiting at least this many microseconds, it counts as a
    /// sign that the endpoint is unresponsive.
    pub(super) unanswered_threshold: u32,
    /// The attempt's open span, if the exchange is traced.
    pub(crate) span_guard: Option<SpanGuard>,
}

impl Attempt {
    /// Stores the metadata of the HTTP client's reply and returns the response.
    pub(crate) fn receive(&mut self, reply: UpstreamReply) -> Response {
        match reply {
            UpstreamReply::Response(response, head) => {
                self.head = Some(head);
                response
            }
            UpstreamReply::Switched(response, connection) => {
                self.switched = Some(Box::new(connection));
                response
            }
        }
    }

    /// Takes the guard that counts the attempt as load, for a connection that outlives it.
    pub(crate) fn take_load(&mut self) -> Option<impl Send + Sync + use<>> {
        self.admission.as_mut()?.take_load()
    }

    /// Releases what a cancelled attempt holds, except for the state that records its outcome.
    pub(super) fn release(&mut self) {
        self.request = None;
        self.error_response = None;
        self.waiting = None;
        self.span_guard = None;
        drop(self.take_load());
        if let Some(admission) = &mut self.admission {
            admission.release_probe_slot();
        }
    }

    /// Returns a guard that counts a body or connection that outlives the attempt as in flight.
    pub(crate) fn start_streaming(&self, ctx: &Exchange) -> Option<StreamingGuard> {
        let metrics = self.endpoint.metrics.as_ref()?;
        let stream = OpenStream {
            client: ctx.client_ip().and_then(policy::mask_ip),
            route: ctx.route().map(|route| route.name.clone()),
            started: ctx.started(),
        };
        Some(StreamingGuard::new(metrics, stream))
    }

    /// Stores the error's cause for `dgate status` if the endpoint or its outbound proxy is at
    /// fault.
    pub(super) fn record_failure_cause(&self, outcome: &Outcome, error: &Error) {
        let metrics = self.endpoint.metrics.as_ref();
        let Some(metrics) = metrics.filter(|_| self.needs_recording) else {
            return;
        };
        let cause = || error.error_chain().unwrap_or_else(|| error.to_string());
        if error.kind() == ErrorKind::OutboundProxy {
            metrics.record_proxy_failure(cause());
        } else if outcome.is_failure() {
            metrics.set_failure_cause(cause());
        }
    }

    /// Describes the phase and connection in which the attempt failed.
    pub(super) fn failure(&self) -> AttemptFailure {
        let stage = self.stage.get();
        AttemptFailure {
            phase: stage.phase(self.classifier.is_uploading()),
            connection: stage.connection(),
        }
    }

    pub(super) fn exceeds_unanswered_threshold(&self, outcome: &Outcome) -> bool {
        outcome.waited >= Duration::from_micros(self.unanswered_threshold.into())
    }

    /// Records an attempt that ended without a response head, unless its outcome is already
    /// recorded. `siblings` lists the service's endpoints, which passive health checks need to
    /// limit ejections.
    #[cold]
    pub(super) fn end_without_response(&mut self, outcome: &Outcome, siblings: &[Arc<Endpoint>]) {
        self.waiting = None;
        if !std::mem::take(&mut self.needs_recording) {
            return;
        }
        let is_unanswered = match outcome.ending {
            OutcomeKind::Abandoned => self.exceeds_unanswered_threshold(outcome),
            OutcomeKind::NoResponse(kind) => outcome.is_failure() && kind.is_unanswered(),
            OutcomeKind::Response(_) | OutcomeKind::BrokenResponse(_) => false,
        };
        if is_unanswered && self.has_alternatives {
            self.endpoint
                .reachability
                .record_missing_response(self.classifier.begun());
        }
        let recorder = Recorder {
            metrics: self.endpoint.metrics.as_deref(),
            admission: self.admission.take(),
        };
        recorder.without_response(outcome, is_unanswered, siblings);
    }
}
