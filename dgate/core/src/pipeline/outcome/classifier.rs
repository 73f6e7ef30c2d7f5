//! Classifies an upstream attempt's response or error as an [`Outcome`], and decides which party is
//! responsible for a failure.

use super::{Outcome, OutcomeKind, ResponsibleParty, is_unsupported_request};
use crate::body::{Response, Upload};
use crate::error::{Error, ErrorKind, Origin};
use crate::exchange::features::observer::Observers;
use crate::exchange::{AttemptState, Cancellation, Exchange};
use crate::grpc::{Code, Deadline};
use crate::pipeline::compat::dropped::UnexplainedDrops;
use crate::pipeline::step::Call;
use http::StatusCode;
use std::time::Duration;
use tokio::time::Instant;

/// A client that keeps the upstream waiting this long is considered slow. Servers do not time out
/// clients any sooner.
pub(super) const SLOW_CLIENT: Duration = Duration::from_millis(250);

/// Times one attempt and determines its outcome.
#[derive(Clone)]
pub(crate) struct OutcomeClassifier {
    begun: Instant,
    upload: Upload,
    /// How long earlier attempts have waited for the client, in microseconds.
    earlier_client_wait: u64,
}

/// The request properties needed to classify an outcome. It omits the exchange to avoid a reference
/// cycle: a module can hold a response body, and an exchange can hold the module.
#[derive(Clone, Copy)]
pub(super) struct RequestKind {
    pub(super) is_grpc: bool,
    pub(super) deadline: Option<Deadline>,
}

impl From<&Call> for RequestKind {
    fn from(call: &Call) -> Self {
        Self {
            is_grpc: call.is_grpc,
            deadline: call.deadline(),
        }
    }
}

/// Returns the status code of a gRPC call that failed in its response headers.
#[inline]
fn code_in_head(response: &Response, is_grpc: bool) -> Option<Code> {
    if !is_grpc || !response.status().is_success() {
        return None;
    }
    Code::from_headers(response.headers())
}

/// Returns a response's effective status. A gRPC call that fails immediately has status 200, so its
/// code is mapped to the equivalent HTTP status.
#[inline]
pub(crate) fn effective_status(response: &Response, is_grpc: bool) -> StatusCode {
    code_in_head(response, is_grpc).map_or(response.status(), Code::http_status)
}

fn responsible_party_for(status: StatusCode, is_bad_request: bool) -> ResponsibleParty {
    if is_bad_request {
        ResponsibleParty::Request
    } else if status.is_server_error() {
        ResponsibleParty::Upstream
    } else {
        ResponsibleParty::Nobody
    }
}

impl OutcomeClassifier {
    /// Starts timing an attempt.
    #[inline]
    pub(crate) fn start(upload: &Upload) -> Self {
        Self {
            begun: Instant::now(),
            upload: upload.clone(),
            earlier_client_wait: upload.total_wait_micros(),
        }
    }

    #[inline]
    pub(crate) fn begun(&self) -> Instant {
        self.begun
    }

    /// The attempt's state for the access log, which may be written before the attempt ends.
    #[inline]
    pub(crate) fn running_state(&self) -> AttemptState {
        let begun = match self.earlier_client_wait {
            0 => self.begun,
            micros => self.begun - Duration::from_micros(micros),
        };
        AttemptState::Running {
            begun,
            upload: self.upload.clone(),
        }
    }

    /// Whether the attempt is waiting for the client's request body, or the upload has failed.
    pub(crate) fn is_uploading(&self) -> bool {
        self.upload.is_waiting_for_client() || self.upload.has_failed()
    }

    /// Excludes time that the request spent in one of the gateway's queues.
    pub(crate) fn exclude(&mut self, time: Duration) {
        self.begun += time;
    }

    /// Returns the provisional outcome for response headers received at `time`. [`Self::follow`]
    /// may revise it.
    #[inline]
    pub(crate) fn response(&self, call: &Call, response: &Response, time: Instant) -> Outcome {
        let status = response.status();
        let waited = self.waited_until(time);
        if let Some(code) = code_in_head(response, call.is_grpc) {
            return self.classify_grpc_failure(call.into(), code, waited);
        }
        if status.as_u16() >= 400 {
            return self.classify_error_status(call, status, waited);
        }
        Outcome {
            ending: OutcomeKind::Response(status),
            responsible_party: ResponsibleParty::Nobody,
            waited,
        }
    }

    /// Returns the outcome of an attempt that failed without a response. If the upstream aborted a
    /// stalled upload, `error` is replaced with the 408 that the gateway's own timeout would soon
    /// have produced.
    #[cold]
    pub(crate) fn error(&self, call: &Call, error: &mut Error) -> Outcome {
        if error.kind() == ErrorKind::UpstreamReset && self.is_stalled(call.is_grpc) {
            let cause = "the upstream closed the connection while it waited for the request body";
            *error = Error::new(ErrorKind::RequestTimeout).with_cause(cause);
        }
        let mut outcome = Outcome {
            ending: OutcomeKind::NoResponse(error.kind()),
            responsible_party: ResponsibleParty::Upstream,
            waited: self.waited_until(Instant::now()),
        };
        if error.kind() == ErrorKind::RequestTimeout {
            Observers::blame_client(&call.ctx);
        }
        if error.origin() == Origin::Client {
            outcome.responsible_party = ResponsibleParty::Client;
        } else if !error.is_upstream_failure() {
            outcome.responsible_party = ResponsibleParty::Gateway;
        } else if error.is_rejection() {
            outcome.responsible_party = ResponsibleParty::Request;
        } else if !error.unsent() {
            self.adjust_blame_for_client(call.into(), &mut outcome);
        }
        outcome
    }

    /// Passes `record` the outcome of an attempt that the client or an outer layer has cancelled.
    /// If nobody has stated the reason, that may happen [later](UnexplainedDrops).
    #[cold]
    pub(crate) fn dropped(&self, ctx: &Exchange, record: impl FnOnce(Outcome) + Send + 'static) {
        let abandoned = self.abandoned();
        let timed_out = Outcome {
            ending: OutcomeKind::NoResponse(ErrorKind::UpstreamTimeout),
            responsible_party: ResponsibleParty::Upstream,
            ..abandoned
        };
        let outcome = move |is_timeout| if is_timeout { timed_out } else { abandoned };
        if self.upload.is_waiting_for_client() {
            return record(abandoned);
        }
        match ctx.cancellation() {
            Some(Cancellation::TimedOut(limit)) => record(outcome(abandoned.waited >= limit / 2)),
            None if UnexplainedDrops::may_be_timeout(ctx, abandoned.waited) => {
                UnexplainedDrops::add(ctx, Box::new(move |is_timeout| record(outcome(is_timeout))));
            }
            _ => record(abandoned),
        }
    }

    /// Returns the outcome of an attempt that the client abandoned.
    #[cold]
    pub(crate) fn abandoned(&self) -> Outcome {
        Outcome {
            ending: OutcomeKind::Abandoned,
            responsible_party: ResponsibleParty::Client,
            waited: self.waited_until(Instant::now()),
        }
    }

    /// Returns the outcome of a response with status 400 or higher.
    #[cold]
    fn classify_error_status(&self, call: &Call, status: StatusCode, waited: Duration) -> Outcome {
        let mut outcome = Outcome {
            ending: OutcomeKind::Response(status),
            responsible_party: responsible_party_for(status, is_unsupported_request(status)),
            waited,
        };
        if outcome.is_failure() || status == StatusCode::REQUEST_TIMEOUT {
            self.adjust_blame_for_client(call.into(), &mut outcome);
            if self.is_stalled(call.is_grpc) {
                Observers::blame_client(&call.ctx);
            }
        }
        outcome
    }

    /// Returns the outcome of a gRPC call that the upstream failed with `code`.
    #[cold]
    pub(super) fn classify_grpc_failure(
        &self,
        request: RequestKind,
        code: Code,
        waited: Duration,
    ) -> Outcome {
        let status = code.http_status();
        let is_bad_request = code == Code::UNIMPLEMENTED || code == Code::INTERNAL;
        let mut outcome = Outcome {
            ending: OutcomeKind::Response(status),
            responsible_party: responsible_party_for(status, is_bad_request),
            waited,
        };
        // Streaming clients normally keep their side open, so an idle client can explain only a
        // timeout.
        let may_be_caused_by_client = code == Code::DEADLINE_EXCEEDED
            || request.deadline.is_some_and(Deadline::is_nearly_expired)
            || self.upload.has_failed();
        if status.is_server_error() && may_be_caused_by_client {
            self.adjust_blame_for_client(request, &mut outcome);
        }
        outcome
    }

    /// Stops attributing a failure to the upstream if the client caused it, or may have.
    pub(super) fn adjust_blame_for_client(&self, request: RequestKind, outcome: &mut Outcome) {
        if self.upload.has_failed() || self.is_stalled(request.is_grpc) {
            outcome.responsible_party = ResponsibleParty::Client;
        } else if request.deadline.is_some_and(Deadline::is_nearly_expired) {
            outcome.ending = OutcomeKind::Abandoned;
            outcome.responsible_party = ResponsibleParty::Client;
        } else if self.upload.is_waiting_for_client() && self.client_wait() >= SLOW_CLIENT {
            outcome.responsible_party = ResponsibleParty::Unclear;
        }
    }

    /// Whether the client has stalled mid-upload. Always false for gRPC, where idle streams are
    /// normal.
    fn is_stalled(&self, is_grpc: bool) -> bool {
        !is_grpc && self.upload.current_wait() >= Some(SLOW_CLIENT)
    }

    /// Returns the time elapsed until `time`, excluding time spent waiting for the client's request
    /// body.
    #[inline]
    pub(crate) fn waited_until(&self, time: Instant) -> Duration {
        let elapsed = time.saturating_duration_since(self.begun);
        match self.client_wait_micros() {
            0 => elapsed,
            micros => elapsed.saturating_sub(Duration::from_micros(micros)),
        }
    }

    fn client_wait(&self) -> Duration {
        Duration::from_micros(self.client_wait_micros())
    }

    #[inline]
    pub(crate) fn client_wait_micros(&self) -> u64 {
        self.upload
            .total_wait_micros()
            .saturating_sub(self.earlier_client_wait)
    }
}
