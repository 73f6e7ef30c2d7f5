//! One attempt at an endpoint, as the layers between the load balancer and the client see it.

use super::Endpoint;
use super::record::Recorder;
use super::state::Admission;
use crate::body::Response;
use crate::error::Error;
use crate::exchange::AttemptFailure;
use crate::metrics::{StreamingGuard, WaitingGuard};
use crate::pipeline::outcome::{Ending, Judge, Outcome};
use crate::timeline::Timing;
use crate::upstream::client::{HeadReceived, Outgoing, StageCell, Stream, UpstreamReply};
use bytes::Bytes;
use std::sync::Arc;
use std::time::Duration;

pub(crate) struct Attempt {
    pub(crate) endpoint: Arc<Endpoint>,
    /// Whether the service has other endpoints.
    pub(crate) has_alternatives: bool,
    pub(crate) judge: Judge,
    /// Set by the forwarding rules. At first, it is that of the attempt before.
    pub(crate) request: Option<Outgoing>,
    pub(crate) stage: StageCell,
    /// Set if the response comes straight from the client, and not from a layer of the program.
    pub(super) head: Option<HeadReceived>,
    /// The connection of a 101 response, with the bytes that were read after the head.
    pub(super) switched: Option<Box<(Stream, Bytes)>>,
    /// The response that an application's layer has made of the attempt's error.
    pub(crate) error_response: Option<Box<Response>>,
    /// Whether the load balancer has chosen the endpoint, and not a hook.
    pub(super) is_balanced: bool,
    /// Present if the endpoint has state. It is boxed because most do not.
    pub(super) admission: Option<Box<Admission>>,
    /// Counts the attempt as in flight until it has a response head or fails.
    pub(super) waiting: Option<WaitingGuard>,
    /// Whether its outcome is still to be recorded. That of a copy never is.
    pub(super) is_pending: bool,
    /// An attempt that is abandoned after this many microseconds counts as unanswered.
    pub(super) long_wait: u32,
    /// Present if the exchange is recorded, until the attempt has its result.
    pub(crate) timing: Option<Timing>,
}

impl Attempt {
    /// Takes the result of the client.
    pub(crate) fn receive(&mut self, sent: UpstreamReply) -> Response {
        match sent {
            UpstreamReply::Answer(response, head) => {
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

    /// Returns a guard that counts a body or connection that outlives the attempt as in flight.
    pub(crate) fn start_streaming(&self) -> Option<StreamingGuard> {
        self.endpoint.metrics.as_ref().map(StreamingGuard::new)
    }

    /// Keeps the cause of an error that the endpoint is responsible for, for `dgate status`.
    pub(super) fn note_failure_cause(&self, outcome: &Outcome, error: &Error) {
        if let Some(metrics) = &self.endpoint.metrics
            && self.is_pending
            && outcome.is_failure()
        {
            metrics.set_failure_cause(error.cause_text().unwrap_or_else(|| error.to_string()));
        }
    }

    /// Describes where the attempt has stopped.
    pub(super) fn failure(&self) -> AttemptFailure {
        let stage = self.stage.get();
        AttemptFailure {
            phase: stage.phase(self.judge.is_uploading()),
            connection: stage.connection(),
        }
    }

    pub(super) fn has_waited_long(&self, outcome: &Outcome) -> bool {
        outcome.waited >= Duration::from_micros(self.long_wait.into())
    }

    /// Records an outcome without a response head, unless the attempt has one already.
    #[cold]
    pub(super) fn end_without_response(&mut self, outcome: &Outcome, siblings: &[Arc<Endpoint>]) {
        self.waiting = None;
        if !std::mem::take(&mut self.is_pending) {
            return;
        }
        let is_unanswered = match outcome.ending {
            Ending::Abandoned => self.has_waited_long(outcome),
            Ending::NoResponse(kind) => outcome.is_failure() && kind.is_unanswered(),
            Ending::Response(_) | Ending::BrokenResponse(_) => false,
        };
        if is_unanswered && self.has_alternatives {
            self.endpoint.reach.note_unanswered(self.judge.begun());
        }
        let recorder = Recorder {
            metrics: self.endpoint.metrics.as_deref(),
            admission: self.admission.take(),
        };
        recorder.without_response(outcome, is_unanswered, siblings);
    }
}
