//! Observes a response until it ends, because a body can fail after successful headers, and gRPC
//! reports its status in the trailers.

use super::classifier::{OutcomeClassifier, RequestKind, SLOW_CLIENT};
use super::{Outcome, OutcomeKind, ResponsibleParty};
use crate::body::{Response, observe};
use crate::content::is_stream;
use crate::error::{ErrorKind, Origin};
use crate::grpc::{self, Code, Deadline};
use crate::pipeline::step::Call;
use bytes::Bytes;
use http::header::CONTENT_TYPE;
use http::{HeaderMap, StatusCode};
use http_body::{Body as _, Frame};
use std::task::Poll;
use std::time::Duration;
use tokio::time::Instant;

/// A body that fails after streaming this long says little about the upstream's health, because
/// even a routine reload ends all its streams.
const LONG_BODY: Duration = Duration::from_secs(5);

impl Outcome {
    /// Whether the body of the response may still turn this outcome into a failure.
    #[inline]
    pub(crate) fn depends_on_body(&self, response: &Response) -> bool {
        self.responsible_party == ResponsibleParty::Nobody && !response.body().is_end_stream()
    }
}

impl OutcomeClassifier {
    /// Calls `report` once, when the response body ends, fails or is dropped. `head_outcome` is the
    /// provisional outcome based on the response headers.
    pub(crate) fn follow(
        &self,
        call: &Call,
        head_outcome: Outcome,
        response: &mut Response,
        report: impl FnOnce(Outcome) + Send + Unpin + 'static,
    ) {
        let has_stream_type = response.headers().get(CONTENT_TYPE).is_some_and(is_stream);
        let may_be_idle = has_stream_type || response.body().size_hint().exact().is_none();
        let needs_trailers = call.is_grpc && grpc::needs_trailers(response);
        let mut pending = Some(PendingOutcome {
            classifier: self.clone(),
            request: call.into(),
            head_status: response.status(),
            needs_trailers,
            may_be_idle,
            head_time: Instant::now(),
            has_data: false,
            last_frame: None,
            client_read_wait: Duration::ZERO,
            outcome: head_outcome,
            report: Some(report),
        });
        observe(response.body_mut(), move |polled, rest| {
            let Some(outcome) = &mut pending else {
                return;
            };
            if outcome.note_poll(polled, rest.is_end_stream()) {
                pending = None;
            }
        });
    }
}

/// Reports its outcome when it is dropped.
struct PendingOutcome<F: FnOnce(Outcome)> {
    classifier: OutcomeClassifier,
    request: RequestKind,
    head_status: StatusCode,
    /// Whether the response is incomplete without a `grpc-status` in its trailers.
    needs_trailers: bool,
    /// Whether the response may legitimately be idle for a long time, like an event stream or a
    /// watch.
    may_be_idle: bool,
    head_time: Instant,
    has_data: bool,
    /// When the last frame was yielded. Cleared when the client polls for the next one.
    last_frame: Option<Instant>,
    /// The total time spent waiting for the client to read.
    client_read_wait: Duration,
    outcome: Outcome,
    report: Option<F>,
}

impl<F: FnOnce(Outcome)> PendingOutcome<F> {
    /// Records the result of polling the body, and returns whether the response has ended.
    fn note_poll(
        &mut self,
        polled: &Poll<Option<Result<Frame<Bytes>, axum_core::Error>>>,
        is_last: bool,
    ) -> bool {
        if let Some(last_frame) = self.last_frame.take() {
            self.client_read_wait += last_frame.elapsed();
        }
        match polled {
            Poll::Pending => return false,
            Poll::Ready(Some(Ok(frame))) if frame.is_data() && !is_last => {
                self.has_data = true;
                self.last_frame = Some(Instant::now());
                return false;
            }
            Poll::Ready(Some(Ok(frame))) => self.end(frame.trailers_ref()),
            Poll::Ready(None) => self.end(None),
            Poll::Ready(Some(Err(error))) => {
                self.record_body_failure(ErrorKind::of_response_body(error));
            }
        }
        true
    }

    fn end(&mut self, trailers: Option<&HeaderMap>) {
        if !self.needs_trailers {
            return;
        }
        let Some(trailers) = trailers.filter(|trailers| trailers.contains_key(grpc::STATUS)) else {
            return self.record_body_failure(ErrorKind::UpstreamProtocol);
        };
        let Some(code) = Code::from_headers(trailers) else {
            return;
        };
        self.outcome =
            self.classifier
                .classify_grpc_failure(self.request, code, self.outcome.waited);
        if self.outcome.is_failure() && self.is_long_lived() {
            self.outcome.responsible_party = ResponsibleParty::Unclear;
        }
    }

    #[cold]
    fn record_body_failure(&mut self, kind: ErrorKind) {
        let mut outcome = Outcome {
            ending: OutcomeKind::BrokenResponse(self.head_status),
            responsible_party: match kind.origin() {
                Origin::Upstream => ResponsibleParty::Upstream,
                // As in `Error::is_upstream_failure`, an unclassified error comes from the inner service.
                Origin::Gateway if kind == ErrorKind::Internal => ResponsibleParty::Upstream,
                Origin::Client => ResponsibleParty::Client,
                Origin::Gateway | Origin::Module => ResponsibleParty::Gateway,
            },
            ..self.outcome
        };
        if outcome.is_failure() {
            self.classifier
                .adjust_blame_for_client(self.request, &mut outcome);
        }
        let is_expected_end = if kind == ErrorKind::UpstreamTimeout {
            self.may_be_idle
        } else {
            self.is_long_lived()
        };
        let has_slow_reader = self.client_read_wait >= SLOW_CLIENT;
        if outcome.is_failure() && (is_expected_end || has_slow_reader) {
            outcome.responsible_party = ResponsibleParty::Unclear;
        }
        self.outcome = outcome;
    }

    fn is_long_lived(&self) -> bool {
        self.head_time.elapsed() >= LONG_BODY
    }

    /// Returns whether a gRPC call reached its deadline with only the response headers received.
    fn has_missed_deadline(&self) -> bool {
        !self.has_data
            && self
                .request
                .deadline
                .is_some_and(Deadline::is_nearly_expired)
    }
}

impl<F: FnOnce(Outcome)> Drop for PendingOutcome<F> {
    fn drop(&mut self) {
        if self.has_missed_deadline() {
            self.outcome = self.classifier.abandoned();
        }
        if let Some(report) = self.report.take() {
            report(self.outcome);
        }
    }
}
