//! The load balancing layer, which selects an endpoint for each attempt and records the outcome in
//! that endpoint's metrics and health state.
//!
//! An endpoint that responds with `Retry-After` may be *paused*: taken out of rotation for that
//! time. Shadow requests, which are copies whose responses the client never sees, are balanced but
//! not recorded.

use super::Endpoint;
use super::attempt::Attempt;
use super::choose::{SelectedEndpoint, TriedEndpoints, admit};
use super::current::Endpoints;
use super::reachability;
use super::record::Recorder;
use super::selection::{CustomPolicy, EndpointOffer};
use super::span;
use super::uses::{self, HasAttempt};
use crate::body::{BoxError, Response, hold};
use crate::error::{Error, ErrorKind, Origin};
use crate::exchange::features::completion::CompletionHooks;
use crate::exchange::features::socket_claim::ClaimedUpgrade;
use crate::exchange::features::spans;
use crate::exchange::{
    AttemptFailure, AttemptRecord, AttemptState, CallLog, CallRecord, Destination, Exchange,
    RespondedBy, ServiceChoice,
};
use crate::hook::fetch_upstream::OfferEndpoints;
use crate::layer::retry::{AnotherEndpoint, RetryPolicy};
use crate::layer::trace::policy;
use crate::metrics::StreamingGuard;
use crate::pipeline::compat::dropped::UnexplainedDrops;
use crate::pipeline::outcome::{Outcome, OutcomeClassifier, effective_status};
use crate::pipeline::step::{Call, Step};
use crate::reply::restore_error;
use crate::retry_after;
use crate::upstream::client::{self, StageCell, SwitchedConnection, TunnelGuard, WebSocketLog};
use crate::upstream::config::ProxyProtocol;
use crate::upstream::require_auth::AuthRequirement;
use http::StatusCode;
use http::header::UPGRADE;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use tower_layer::Layer;

#[derive(Clone)]
pub(crate) struct BalanceLayer {
    endpoints: Arc<Endpoints>,
    /// The outer retry layer's policy.
    retry: Option<Arc<RetryPolicy>>,
    /// How long a cancelled attempt must have waited, in microseconds, to count as a sign that the
    /// endpoint is unresponsive. A `u32` keeps the request future small.
    unanswered_threshold: u32,
    has_sticky_cookie: bool,
    /// How a cause names `timeouts.connect`.
    connect_setting: &'static str,
    custom_policy: Option<Arc<CustomPolicy>>,
    require_auth: Option<Arc<AuthRequirement>>,
}

/// The services, identified by memory address, in which this client request has already paused an
/// endpoint.
#[derive(Clone, Default)]
struct PausedServices(Vec<usize>);

/// The state carried from one attempt to the next.
#[derive(Default)]
pub(crate) struct BalanceState {
    tried: TriedEndpoints,
    attempt: Option<Attempt>,
}

impl BalanceState {
    /// Attributes the request's error to its last attempt, if the request timeout interrupted that
    /// attempt.
    #[cold]
    pub(crate) fn fail(&mut self, call: &Call, error: &mut Error, endpoints: &Endpoints) {
        let Some(attempt) = &mut self.attempt else {
            return;
        };

        if !attempt.needs_recording {
            return;
        }
        record_failure(call, attempt, error);
        let mut outcome = attempt.classifier.error(call, error);
        // Do not blame this endpoint if earlier attempts consumed most of the timeout.
        if call.attempts() > 1 && !attempt.exceeds_unanswered_threshold(&outcome) {
            outcome = attempt.classifier.abandoned();
        }
        attempt.record_failure_cause(&outcome, error);
        attempt.end_without_response(&outcome, &endpoints.current().list);
    }

    /// Records the last attempt of a request that is dropped, if it was still waiting.
    #[inline]
    pub(crate) fn abandon(&mut self, call: &Call, endpoints: &Endpoints) {
        if self
            .attempt
            .as_ref()
            .is_some_and(|attempt| attempt.needs_recording)
        {
            self.cancel(call, endpoints);
        }
    }

    #[cold]
    fn cancel(&mut self, call: &Call, endpoints: &Endpoints) {
        let Some(mut attempt) = self.attempt.take() else {
            return;
        };
        record_cancellation(call, &attempt);
        attempt.release();
        let set = Arc::clone(&endpoints.current());
        let classifier = attempt.classifier.clone();
        classifier.dropped(&call.ctx, move |outcome| {
            attempt.end_without_response(&outcome, &set.list);
        });
    }
}

impl HasAttempt for BalanceState {
    fn last_attempt(&self) -> Option<&Attempt> {
        self.attempt.as_ref()
    }
}

impl<S> Layer<S> for BalanceLayer {
    type Service = Balance<S>;
    fn layer(&self, inner: S) -> Balance<S> {
        Balance {
            inner,
            layer: self.clone(),
        }
    }
}

pub(crate) struct Balance<S> {
    inner: S,
    layer: BalanceLayer,
}

impl<S> OfferEndpoints<BalanceState> for Balance<S> {
    fn offer_endpoints(&self, ctx: &Exchange, balance_state: &BalanceState) {
        ctx.set_call_var(EndpointOffer {
            set: Arc::clone(&self.layer.endpoints.current()),
            tried: balance_state.tried.clone(),
        });
    }

    fn withdraw_endpoints(&self, ctx: &Exchange) {
        ctx.locals().remove::<EndpointOffer>();
    }
}

impl<S: Step<Attempt>> Step<BalanceState> for Balance<S> {
    async fn run(
        &self,
        call: &mut Call,
        balance_state: &mut BalanceState,
    ) -> Result<Response, BoxError> {
        if self.layer.endpoints.is_pending() && call.target.is_none() {
            Box::pin(self.layer.endpoints.wait_for_first_lookup()).await;
        }
        let attempt =
            self.layer
                .begin(call, &mut balance_state.tried, &mut balance_state.attempt)?;
        match self.inner.run(call, attempt).await {
            Ok(mut response) => {
                self.layer
                    .record_response(call, &balance_state.tried, attempt, &mut response)?;
                Ok(response)
            }
            Err(error) => {
                let error = Error::classify(error);
                let error = self
                    .layer
                    .record_error(call, &balance_state.tried, attempt, error);
                let Some(response) = attempt.error_response.take() else {
                    return Err(error.into());
                };
                restore_error(&response, error);
                Ok(*response)
            }
        }
    }
}

impl BalanceLayer {
    pub(crate) fn new(
        endpoints: Arc<Endpoints>,
        retry: Option<Arc<RetryPolicy>>,
        request_timeout: Option<Duration>,
        slow_call: Option<Duration>,
        require_auth: Option<Arc<AuthRequirement>>,
    ) -> Self {
        let has_sticky_cookie = endpoints.current().sticky.is_some();
        let is_sticky = has_sticky_cookie || endpoints.current().balancer.is_sticky();
        let unanswered_threshold =
            reachability::unanswered_threshold(request_timeout, slow_call, is_sticky);
        Self {
            has_sticky_cookie,
            connect_setting: "`timeouts.connect`",
            custom_policy: None,
            require_auth,
            endpoints,
            retry,
            unanswered_threshold: unanswered_threshold
                .as_micros()
                .try_into()
                .unwrap_or(u32::MAX),
        }
    }

    /// Makes causes name the route's `timeouts.connect` instead of the service's.
    pub(crate) fn with_route_connect_timeout(mut self, is_from_route: bool) -> Self {
        if is_from_route {
            self.connect_setting = "`timeouts.connect` of the route";
        }
        self
    }

    pub(crate) fn with_custom_policy(self, custom_policy: Option<Arc<CustomPolicy>>) -> Self {
        Self {
            custom_policy,
            ..self
        }
    }

    /// Selects an endpoint and starts an attempt, which replaces the previous attempt in `last`.
    fn begin<'a>(
        &self,
        call: &mut Call,
        tried: &mut TriedEndpoints,
        last: &'a mut Option<Attempt>,
    ) -> Result<&'a mut Attempt, Error> {
        let set = self.endpoints.current();
        if let Some(sticky) = &set.sticky {
            sticky.take(&call.ctx, &mut call.head.headers);
        }
        let mut custom_choice = None;
        if call.target.is_some() || self.custom_policy.is_some() {
            custom_choice = set.choose_custom(self.custom_policy.as_deref(), call, tried);
        }
        let hook_target = call.target.take();
        let call = &*call;
        let ctx = &call.ctx;
        let is_balanced = hook_target.is_none();
        let SelectedEndpoint {
            endpoint,
            admission,
        } = match hook_target {
            Some(target) => {
                if let Some(requirement) = &self.require_auth {
                    requirement.check_target(call, &target)?;
                }
                let endpoint = self.endpoints.for_hook_target(&set, *target)?;
                // The next attempt's hooks and the balancer need to know what was tried.
                if set.has_backups
                    || set
                        .list
                        .iter()
                        .any(|listed_endpoint| Arc::ptr_eq(listed_endpoint, &endpoint))
                {
                    tried.push(endpoint.id());
                }
                admit(&endpoint, ctx)?
            }
            None => match custom_choice {
                Some(choice) => choice,
                None => set.choose(ctx, &call.head, tried)?,
            },
        };
        let endpoint = match self.endpoints.client().proxy_protocol {
            ProxyProtocol::None => endpoint,
            _ => endpoint.for_client(ctx.client()),
        };
        // Check the path before the attempt starts, so that a rejected request counts against
        // neither a quota nor the endpoint.
        if ctx.is_path_checked() {
            let base_path = endpoint.peer.target.base_path();
            let forwarded =
                ctx.forwarded_path(call.head.uri.path(), call.stripped_bytes, base_path);
            ctx.reject_parent_segments(forwarded)?;
        }
        let has_alternatives = set.list.len() > 1;
        if let Some(retried) = last {
            call.upload.end_wait();
            uses::report_retried(ctx, &self.endpoints, retried);
        }
        UnexplainedDrops::conclude_before_retry(ctx);
        ctx.count_upstream_attempt();
        let classifier = OutcomeClassifier::start(&call.upload);
        let span_guard = spans::timeline(ctx)
            .and_then(|all| span::begin(all, call, &endpoint.peer.target, is_balanced));
        if is_described(ctx) {
            let service = selected_service(call);
            CallLog::update(ctx, |log| {
                log.record.service.clone_from(&service);
                log.record.attempt = Some(AttemptRecord {
                    endpoint: endpoint.clone(),
                    configured: is_balanced,
                    state: classifier.running_state(),
                });
            });
        }
        // An attempt is large, so the first one is constructed in place.
        let create = || Attempt {
            waiting: endpoint
                .metrics
                .as_ref()
                .map(|metrics| metrics.in_flight.begin()),
            endpoint,
            has_alternatives,
            classifier,
            request: None,
            stage: StageCell::default(),
            head: None,
            switched: None,
            error_response: None,
            is_balanced,
            admission,
            needs_recording: !ctx.is_shadow(),
            unanswered_threshold: self.unanswered_threshold,
            span_guard,
        };
        match last {
            None => Ok(last.get_or_insert_with(create)),
            Some(attempt) => {
                attempt.request = std::mem::replace(attempt, create()).request;
                Ok(attempt)
            }
        }
    }

    /// Returns whether the status means that the endpoint is temporarily unavailable. A 429 is
    /// attributed to the client unless the service retries that status.
    fn is_busy(&self, status: StatusCode) -> bool {
        status == StatusCode::SERVICE_UNAVAILABLE
            || self
                .retry
                .as_ref()
                .is_some_and(|retry| retry.retries_status(status))
    }

    /// Tells the retry layer which kind of endpoint remains after a busy endpoint responds.
    #[cold]
    fn mark_next_endpoint(
        &self,
        ctx: &Exchange,
        tried: &TriedEndpoints,
        has_retry_after: bool,
        response: &mut Response,
    ) {
        let set = self.endpoints.current();
        if set.is_backup_next(ctx, tried) {
            response.extensions_mut().insert(AnotherEndpoint::Backup);
        } else if has_retry_after && set.has_untried_endpoint(ctx, tried) {
            response.extensions_mut().insert(AnotherEndpoint::Available);
        }
    }

    /// Returns whether this is a backup and no other endpoint is available. Such an endpoint is
    /// never paused, because a maintenance page always sends `Retry-After`, which would send
    /// traffic to the failed primaries.
    #[cold]
    fn is_last_resort(&self, ctx: &Exchange, tried: &TriedEndpoints, endpoint: &Endpoint) -> bool {
        let state = endpoint.state.as_ref();
        let is_backup = state.is_some_and(|state| state.role.is_backup);
        is_backup && !self.endpoints.current().has_untried_endpoint(ctx, tried)
    }

    /// Lets a client request pause one endpoint of this service. Otherwise, the retries for a
    /// single unavailable path would take every endpoint that they reach out of rotation.
    #[cold]
    fn claim_pause(&self, ctx: &Exchange) -> bool {
        let service = Arc::as_ptr(&self.endpoints).addr();
        let mut locals = ctx.request_locals();
        let PausedServices(services) = locals.get_or_insert_default();
        if services.contains(&service) {
            return false;
        }
        services.push(service);
        true
    }

    /// Returns whether the endpoint may be paused: either it is consistently busy, or enough other
    /// endpoints stay in rotation. This keeps requests for one unavailable path from pausing most
    /// endpoints.
    #[cold]
    fn may_pause(&self, endpoint: &Endpoint) -> bool {
        endpoint.reachability.extend_busy_streak()
            || self.endpoints.current().is_below_pause_limit(endpoint)
    }

    /// Records a response, which counts as load until its body or tunnel ends. Shadow requests are
    /// not recorded.
    fn record_response(
        &self,
        call: &Call,
        tried: &TriedEndpoints,
        attempt: &mut Attempt,
        response: &mut Response,
    ) -> Result<(), Error> {
        let ctx = &call.ctx;
        // Keep the attempt counted as in flight until the body or tunnel has its own guard.
        let _waiting = attempt.waiting.take();
        let status = effective_status(response, call.is_grpc);
        let time = attempt.head.map_or_else(Instant::now, |head| head.time);
        // The guess about a dropped call needs the statuses of the other calls.
        if is_described(ctx) || ctx.parent().is_some() || ctx.upstream_attempts() > 1 {
            record_response_time(call, attempt, time, response);
        }
        if let Some(span_guard) = attempt.span_guard.take() {
            span::end_with_response(span_guard, attempt, response);
        }
        let mut pause = None;
        if self.is_busy(status) {
            pause = retry_after(response.headers());
            if self.retry.is_some() && attempt.is_balanced {
                self.mark_next_endpoint(ctx, tried, pause.is_some(), response);
            }
            if pause.is_some() && self.is_last_resort(ctx, tried, &attempt.endpoint) {
                pause = None;
            }
        }
        let mut load = None;
        if std::mem::take(&mut attempt.needs_recording) {
            if pause.is_none() {
                attempt.endpoint.reachability.end_busy_streak();
            }
            let pause = pause.filter(|time| {
                !time.is_zero() && self.claim_pause(ctx) && self.may_pause(&attempt.endpoint)
            });
            attempt.endpoint.record_response_head(pause);
            if attempt.has_alternatives {
                attempt.endpoint.reachability.record_response_time(time);
            }
            let outcome = attempt.classifier.response(call, response, time);
            if let Some(admission) = &mut attempt.admission {
                load = admission.record_response_head(&outcome);
            }
            self.record_at_end(call, attempt, outcome, response);
        }
        if self.has_sticky_cookie && attempt.is_balanced && !status.is_server_error() {
            self.endpoints
                .current()
                .set_sticky_cookie(ctx, &attempt.endpoint, response);
        }
        let Some(connection) = attempt.switched.take() else {
            if let Some(load) = load {
                hold(response, load);
            }
            return Ok(());
        };
        if let Some(receiver) = ctx.vars().get::<SwitchedConnection>() {
            receiver.set(*connection);
            return Ok(());
        }
        let protocol = response.headers().get(UPGRADE);
        let websocket = protocol.is_some_and(|p| p.as_bytes().eq_ignore_ascii_case(b"websocket"));
        let Some(client) = ClaimedUpgrade::take(ctx, websocket.then(|| response.headers())) else {
            return Err(Error::new(ErrorKind::UpstreamProtocol)
                .with_cause("received status 101 although no upgrade was requested")
                .with_responsible("the endpoint"));
        };
        let guard = ctx.vars().get::<TunnelGuard>().cloned();
        let log = websocket.then(|| {
            let mut endpoint = Vec::new();
            attempt
                .endpoint
                .write_name(attempt.is_balanced, &mut endpoint);
            WebSocketLog::new(
                ctx,
                self.endpoints.service_name(),
                Some(&String::from_utf8_lossy(&endpoint)),
            )
        });
        let guards = (load, attempt.start_streaming(&call.ctx));
        let completion = CompletionHooks::tunnel_token(ctx);
        client::tunnel(client, *connection, log, guard, completion, guards);
        Ok(())
    }

    /// Records a response's outcome once it is final, either immediately or when the body ends.
    #[inline]
    fn record_at_end(
        &self,
        call: &Call,
        attempt: &mut Attempt,
        head_outcome: Outcome,
        response: &mut Response,
    ) {
        let has_whole_body = attempt.head.is_some_and(|head| head.has_whole_body);
        // A gRPC call is not complete without its status.
        let is_complete = has_whole_body && !call.is_grpc;
        if !is_complete && head_outcome.depends_on_body(response) {
            return self.follow_body(call, attempt, head_outcome, response);
        }
        if !has_whole_body {
            hold(response, attempt.start_streaming(&call.ctx));
        }
        let recorder = Recorder {
            metrics: attempt.endpoint.metrics.as_deref(),
            admission: attempt.admission.take(),
        };
        if head_outcome.is_failure() {
            recorder.after_response(&head_outcome, &self.endpoints.current().list);
        } else {
            recorder.after_response(&head_outcome, &[]);
        }
    }

    /// Defers recording the outcome until the response body ends.
    #[inline(never)]
    fn follow_body(
        &self,
        call: &Call,
        attempt: &mut Attempt,
        head_outcome: Outcome,
        response: &mut Response,
    ) {
        let streaming = attempt.start_streaming(&call.ctx);
        let admission = attempt.admission.take();
        if streaming.is_none() && admission.is_none() {
            return;
        }
        // A long response must not keep the lookups and checks of a replaced service running.
        let endpoints = Arc::downgrade(&self.endpoints);
        attempt
            .classifier
            .follow(call, head_outcome, response, move |outcome| {
                let recorder = Recorder {
                    metrics: streaming.as_ref().map(StreamingGuard::metrics),
                    admission,
                };
                if outcome.is_failure()
                    && let Some(endpoints) = endpoints.upgrade()
                {
                    recorder.after_response(&outcome, &endpoints.current().list);
                } else {
                    recorder.after_response(&outcome, &[]);
                }
            });
    }

    /// Records an error and tells the retry layer whether another endpoint remains. Shadow requests
    /// are not recorded.
    #[cold]
    fn record_error(
        &self,
        call: &Call,
        tried: &TriedEndpoints,
        attempt: &mut Attempt,
        mut error: Error,
    ) -> Error {
        let ctx = &call.ctx;
        let set = self.endpoints.current();
        let stage = attempt.stage.get();
        // The attempt timeout may have expired before the connect timeout.
        if stage.is_connecting()
            && matches!(
                error.kind(),
                ErrorKind::UpstreamTimeout | ErrorKind::ConnectTimeout
            )
        {
            error = stage.connect_timeout(&error);
        }
        let outcome = attempt.classifier.error(call, &mut error);
        record_failure(call, attempt, &mut error);
        if error.origin() == Origin::Upstream && error.response_cause().is_none() {
            let responsible = match error.kind() {
                ErrorKind::ConnectTimeout => self.connect_setting,
                _ if attempt.is_balanced => "the endpoint in the service's `urls`",
                _ => "the endpoint that a hook selected",
            };
            error = error.with_responsible(responsible);
        }
        if error.unsent() {
            if attempt.needs_recording && client::is_endpoint_fault(&error) {
                self.endpoints
                    .record_connect_failure(&attempt.endpoint, &error);
            }
            error.set_another_endpoint(attempt.is_balanced && set.has_untried_endpoint(ctx, tried));
        }
        if self.retry.is_some() && attempt.is_balanced {
            error.set_backup_next(set.is_backup_next(ctx, tried));
        }
        attempt.record_failure_cause(&outcome, &error);
        attempt.end_without_response(&outcome, &set.list);
        let endpoint = &*attempt.endpoint;
        // Errors are logged, and the path of a hook's target may contain a secret.
        let upstream = if attempt.is_balanced {
            endpoint.peer.target.to_string()
        } else {
            endpoint.peer.target.origin()
        };
        error.with_attempts(call.attempts(), Some(upstream))
    }
}

/// Whether an access record, a trace or a completion hook may describe the request's attempts.
#[inline]
fn is_described(ctx: &Exchange) -> bool {
    policy::is_on() || spans::recording(ctx).is_some() || CompletionHooks::exist(ctx)
}

/// Describes an attempt that has ended at `time`.
#[inline]
fn ended(attempt: &Attempt, time: Instant, failure: Option<AttemptFailure>) -> AttemptRecord {
    AttemptRecord {
        endpoint: attempt.endpoint.clone(),
        configured: attempt.is_balanced,
        state: AttemptState::Ended {
            upstream_micros: attempt.classifier.waited_until(time).as_micros() as u64,
            upload_micros: attempt.classifier.client_wait_micros(),
            failure: failure.map(Box::new),
        },
    }
}

/// The service that a handler has selected for this call.
#[inline]
fn selected_service(call: &Call) -> Option<Arc<ServiceChoice>> {
    call.head.extensions.get().cloned().map(Arc::new)
}

/// Records the arrival of a response head for the access log.
#[inline]
fn record_response_time(call: &Call, attempt: &Attempt, time: Instant, response: &mut Response) {
    let service = selected_service(call);
    let status = Some(response.status());
    let record = || CallRecord {
        service: service.clone(),
        attempt: Some(ended(attempt, time, None)),
        status,
        responded_by: RespondedBy::Default,
    };
    CallLog::update(&call.ctx, |log| log.record = record());
    // The outermost call's response cannot be discarded, and an extension costs an allocation.
    if call.ctx.parent().is_some() {
        record().attach(&call.ctx, response.extensions_mut());
    }
}

/// Describes an attempt that has ended without a response.
fn failed(call: &Call, attempt: &Attempt) -> CallRecord {
    CallRecord {
        service: selected_service(call),
        attempt: Some(ended(attempt, Instant::now(), Some(attempt.failure()))),
        ..CallRecord::default()
    }
}

/// Records the failed phase in the error, the access log and the attempt's span.
#[cold]
fn record_failure(call: &Call, attempt: &mut Attempt, error: &mut Error) {
    if is_described(&call.ctx) {
        let failed = failed(call, attempt);
        CallLog::update(&call.ctx, |log| log.record.copy_attempt(&failed));
        failed.attach(&call.ctx, error.attachments_mut());
    }
    if let Some(span_guard) = attempt.span_guard.take() {
        span::end_with_error(span_guard, attempt, error);
    }
}

/// Like [`record_failure`], for an attempt that a disconnect, a timeout or a handler has dropped.
#[cold]
fn record_cancellation(call: &Call, attempt: &Attempt) {
    if let Some(span_guard) = &attempt.span_guard {
        span::describe_transfer(span_guard, attempt, attempt.failure().phase);
    }
    let failed = failed(call, attempt);
    CallLog::update(&call.ctx, |log| {
        // A finished attempt belongs to a concurrent call, which may have produced the response.
        let state = log.record.attempt.as_ref().map(|attempt| &attempt.state);
        if matches!(state, Some(AttemptState::Running { .. })) {
            log.record.copy_attempt(&failed);
        }
    });
}

impl Endpoint {
    /// Records that a response head arrived. `pause` is the `Retry-After` delay to honor, if any.
    #[inline]
    fn record_response_head(&self, pause: Option<Duration>) {
        match pause {
            Some(pause) => self.reachability.record_retry_after(pause),
            None => self.reachability.mark_responded(),
        }
        if let Some(metrics) = &self.metrics {
            metrics.mark_responded();
        }
    }
}

impl Destination for Endpoint {
    fn write_name(&self, configured: bool, out: &mut Vec<u8>) {
        let target = &self.peer.target;
        if !configured {
            return out.extend_from_slice(target.origin().as_bytes());
        }
        if target.is_unix() || !target.has_web_scheme() || target.addresses().is_some() {
            return out.extend_from_slice(target.label().as_bytes());
        }
        // Avoid formatting a label in the common case.
        if target.https() {
            out.extend_from_slice(b"https://");
        } else {
            out.extend_from_slice(b"http://");
        }
        out.extend_from_slice(target.authority().as_bytes());
        out.extend_from_slice(target.base_path().as_bytes());
    }
}
