//! Reports each call to a service, and each of its attempts, to the rollout that observes the
//! request. This step is inside the circuit breaker's fallback, so it sees the service's own result.

use super::attempt::Attempt;
use super::current::Endpoints;
use crate::body::{BoxError, Response};
use crate::error::{Error, Origin};
use crate::exchange::features::observer::Observers;
use crate::exchange::features::uses::{Use, UseKey, UseKind, UseRecorder, UseResult};
use crate::exchange::{Cancellation, Exchange};
use crate::pipeline::outcome::{Outcome, OutcomeKind, ResponsibleParty};
use crate::pipeline::step::{Call, Step};
use futures_util::future::Either;
use std::sync::Arc;
use tokio::time::Instant;
use tower_layer::Layer;

/// The state of the steps inside [`ReportUses`].
pub(crate) trait HasAttempt: Send {
    /// `None` if no attempt has started, for example because the circuit is open.
    fn last_attempt(&self) -> Option<&Attempt>;
}

pub(crate) struct ReportUsesLayer {
    /// `None` for an upstream without a name, which no rollout can change.
    service: Option<Arc<str>>,
}

impl ReportUsesLayer {
    pub(crate) fn new(endpoints: &Endpoints) -> Self {
        let service = endpoints.service_name().map(Arc::from);
        Self { service }
    }
}

impl<S> Layer<S> for ReportUsesLayer {
    type Service = ReportUses<S>;
    fn layer(&self, inner: S) -> ReportUses<S> {
        let service = self.service.clone();
        ReportUses { inner, service }
    }
}

pub(crate) struct ReportUses<S> {
    inner: S,
    service: Option<Arc<str>>,
}

impl<X: HasAttempt, S: Step<X>> Step<X> for ReportUses<S> {
    // Not an `async fn`, so that other requests pay for neither a larger future nor a copy of the
    // response.
    #[inline(always)]
    fn run(
        &self,
        call: &mut Call,
        state: &mut X,
    ) -> impl Future<Output = Result<Response, BoxError>> + Send {
        let (Some(recorder), Some(service)) = (Observers::use_recorder(&call.ctx), &self.service)
        else {
            return Either::Left(self.inner.run(call, state));
        };
        Either::Right(Box::pin(async move {
            let key = UseKey::new(UseKind::Service, service.clone());
            let mut pending = PendingCall(Some((call.ctx.clone(), key.clone())));
            let mut result = self.inner.run(call, state).await;
            pending.0 = None;
            let attempt = state.last_attempt();
            let service_call = ServiceCall {
                recorder,
                service: key,
                endpoint: attempt.and_then(|attempt| endpoint_key(service, attempt)),
            };
            match (&mut result, attempt) {
                (Ok(response), Some(attempt)) => service_call.follow(call, attempt, response),
                (Err(error), _) if !is_caused_by_client(error) => {
                    service_call.report(UseResult::Error, false);
                }
                _ => {}
            }
            result
        }))
    }
}

/// Reports a call that its caller gives up on, because a function can hide a hanging service behind
/// a timeout of its own. Calls that lose a race are counted on both versions alike.
struct PendingCall(Option<(Exchange, UseKey)>);

impl Drop for PendingCall {
    fn drop(&mut self) {
        if let Some((ctx, service)) = self.0.take()
            && let Some(Cancellation::Aborted | Cancellation::TimedOut(_)) = ctx.cancellation()
            && let Some(recorder) = Observers::use_recorder(&ctx)
        {
            recorder.record(Use::new(service, UseResult::Error));
        }
    }
}

/// Reports an attempt that the service has retried.
#[cold]
pub(super) fn report_retried(ctx: &Exchange, endpoints: &Endpoints, attempt: &Attempt) {
    if let Some(recorder) = Observers::use_recorder(ctx)
        && let Some(service) = endpoints.service_name()
        && let Some(key) = endpoint_key(service, attempt)
    {
        recorder.record(Use::new(key, UseResult::Error));
    }
}

/// Returns `None` for a URL that a hook has chosen outside the service's list.
fn endpoint_key(service: &str, attempt: &Attempt) -> Option<UseKey> {
    let url = attempt.endpoint.metrics.as_ref()?.url.get()?;
    Some(UseKey::new(UseKind::Endpoint, service).with_part(url.as_str()))
}

fn is_caused_by_client(error: &BoxError) -> bool {
    let error = error.downcast_ref::<Error>();
    error.is_some_and(|error| error.origin() == Origin::Client)
}

/// Returns `None` if the outcome says nothing about the service.
fn use_result(outcome: &Outcome) -> Option<UseResult> {
    match (outcome.responsible_party, outcome.ending) {
        (ResponsibleParty::Upstream, _) => Some(UseResult::Error),
        (ResponsibleParty::Nobody | ResponsibleParty::Request, OutcomeKind::Response(status)) => {
            Some(UseResult::from_status(status))
        }
        _ => None,
    }
}

/// A call to a service, whose result is also the result of its last attempt.
struct ServiceCall {
    recorder: Arc<dyn UseRecorder>,
    service: UseKey,
    endpoint: Option<UseKey>,
}

impl ServiceCall {
    /// Reports the response head immediately, because a stream may outlast the rollout. A failure
    /// of the body corrects that.
    fn follow(self, call: &Call, attempt: &Attempt, response: &mut Response) {
        let classifier = &attempt.classifier;
        let head_outcome = classifier.response(call, response, Instant::now());
        let Some(head_result) = use_result(&head_outcome) else {
            return;
        };
        self.report(head_result, false);
        if head_result == UseResult::Success && head_outcome.depends_on_body(response) {
            classifier.follow(call, head_outcome, response, move |outcome| {
                if let Some(result) = use_result(&outcome)
                    && result != head_result
                {
                    self.report(result, true);
                }
            });
        }
    }

    fn report(&self, result: UseResult, is_correction: bool) {
        for key in self.endpoint.iter().chain([&self.service]) {
            self.recorder.record(Use {
                is_correction,
                is_self_contained: true,
                ..Use::new(key.clone(), result)
            });
        }
    }
}
