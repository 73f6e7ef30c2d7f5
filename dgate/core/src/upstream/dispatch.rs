//! The innermost step of an upstream's stack, which passes an attempt to the HTTP client with the
//! route's timeouts.

use super::client::{Client, OutgoingRequest, Sender, StageCell, TransferContext};
use super::config::Timeouts;
use super::endpoint::{Attempt, Endpoint};
use super::hop::ViaName;
use crate::body::{BoxError, Response, Upload};
use crate::error::{Error, ErrorKind};
use crate::exchange::Exchange;
use crate::layer::retry::RetryPolicy;
use crate::pipeline::step::{Call, Step};
use crate::timeline::SpanGuard;
use http::Method;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// The HTTP client and the route settings with which requests are sent.
#[derive(Clone)]
pub(super) struct Dispatch {
    pub(super) client: Arc<Client>,
    pub(super) timeouts: Timeouts,
    /// The retry policy, which also determines the methods that may be resent after a stale
    /// connection.
    pub(super) retry: Option<Arc<RetryPolicy>>,
    pub(super) via: Option<ViaName>,
}

/// The attempt state that the HTTP client borrows.
pub(super) struct AttemptParts<'a> {
    pub(super) ctx: &'a Exchange,
    pub(super) upload: &'a Upload,
    pub(super) endpoint: &'a Endpoint,
    pub(super) has_alternatives: bool,
    pub(super) begun: Instant,
    pub(super) stage: &'a StageCell,
}

impl Dispatch {
    #[inline]
    pub(super) fn sender<'a>(&'a self, method: &Method, attempt: AttemptParts<'a>) -> Sender<'a> {
        let AttemptParts {
            ctx,
            upload,
            endpoint,
            has_alternatives,
            begun,
            stage,
        } = attempt;
        Sender {
            client: &self.client,
            peer: &endpoint.peer,
            transfer: TransferContext {
                ctx: Some(ctx),
                client: ctx.waiting_client(),
                via: self.via.as_ref().map(ViaName::get),
                idle_timeout: self.timeouts.idle,
                is_idle_set_by_route: self.timeouts.from_route.idle,
                upload: Some(upload),
            },
            connect_timeout: connect_timeout(&self.timeouts, has_alternatives),
            is_repeatable: self
                .retry
                .as_ref()
                .map_or(method.is_idempotent(), |retry| retry.retries_method(method)),
            begun,
            stage,
        }
    }
}

/// The timeout for a new connection.
#[inline]
pub(super) fn connect_timeout(timeouts: &Timeouts, has_alternatives: bool) -> Option<Duration> {
    match (timeouts.connect, timeouts.request) {
        // Leave enough of the request timeout to try another endpoint.
        (Some(connect), Some(request)) if has_alternatives => Some(connect.min(request / 2)),
        (connect, _) => connect,
    }
}

/// Returns the request built by the forwarding layer.
pub(super) fn prepared_request(
    request: &mut Option<OutgoingRequest>,
) -> Result<&mut OutgoingRequest, Error> {
    request
        .as_mut()
        .ok_or_else(|| Error::new(ErrorKind::Internal).with_cause("an attempt has no request"))
}

impl Step<Attempt> for Dispatch {
    async fn run(&self, call: &mut Call, attempt: &mut Attempt) -> Result<Response, BoxError> {
        let request = prepared_request(&mut attempt.request)?;
        if let Some(step) = attempt.span_guard.as_ref().and_then(SpanGuard::step) {
            request.record_in_trace(step);
        }
        let sender = self.sender(
            &request.method,
            AttemptParts {
                ctx: &call.ctx,
                upload: &call.upload,
                endpoint: &attempt.endpoint,
                has_alternatives: attempt.has_alternatives,
                begun: attempt.classifier.begun(),
                stage: &attempt.stage,
            },
        );
        let reply = sender.send(request, &mut call.body).await?;
        Ok(attempt.receive(reply))
    }
}
