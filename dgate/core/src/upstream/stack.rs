//! Assembles the middleware stack around a service's HTTP client: load balancing, retries, timeouts
//! and limits.
//!
//! Most layers are statically typed [steps](crate::pipeline::step), so they share one boxed future
//! per request. `a.inside(b)` wraps `a` in the layer `b`, and `inside_if` does the same for an
//! optional layer.

use super::Upstream;
use super::config::Timeouts;
use super::custom::CustomLayers;
use super::discovery::DiscoveryRules;
use super::dispatch::Dispatch;
use super::endpoint::{BalanceLayer, BalanceState, CustomPolicy, Endpoints, ReportUsesLayer};
use super::forward::ForwardLayer;
use super::grpc::GrpcErrorAttribution;
use super::protection::Protection;
use super::request_buffer::{BufferedStack, RequestBuffer};
use super::require_auth::{AuthRequirement, GuardedStack};
use crate::body::{BoxError, BoxFuture, Request, Response, pin_in_place};
use crate::error::{Error, ErrorKind};
use crate::exchange::Exchange;
use crate::hook::FetchUpstreamLayer;
use crate::layer::breaker::FallbackLayer;
use crate::layer::grpc_timeout::GrpcTimeoutLayer;
use crate::layer::retry::RetryPolicy;
use crate::layer::rewrite::StripRule;
use crate::layer::{
    CircuitBreakerLayer, GrpcWebLayer, MaxInflightLayer, PingLayer, RetryLayer, StripPrefixLayer,
    TimeoutLayer,
};
use crate::pipeline::step::{Call, Step, StepWrapper};
use crate::pipeline::{Answer, Pipeline};
use http::Method;
use std::sync::Arc;
use std::time::Duration;

/// The state of a service, with the settings of one route.
#[derive(Clone)]
pub(super) struct UpstreamParts {
    pub(super) endpoints: Arc<Endpoints>,
    /// `None` for a configured service, whose endpoints only the control plane changes.
    pub(super) discovery: Option<Arc<DiscoveryRules>>,
    pub(super) custom_policy: Option<Arc<CustomPolicy>>,
    pub(super) protection: Arc<Protection>,
    pub(super) require_auth: Option<Arc<AuthRequirement>>,
    pub(super) request_buffer: Option<Arc<RequestBuffer>>,
    pub(super) retry: Option<Arc<RetryPolicy>>,
    pub(super) fallback: Option<FallbackLayer>,
    pub(super) custom: Option<CustomLayers>,
    pub(super) forward: ForwardLayer,
    pub(super) grpc_web: bool,
    pub(super) strip_rule: StripRule,
    pub(super) timeouts: Timeouts,
}

impl UpstreamParts {
    /// Returns the shorter of `timeouts.attempt` and `retry.per_try_timeout`.
    fn attempt_timeout(&self) -> Option<Duration> {
        let per_try = self.retry.as_deref().and_then(RetryPolicy::per_try_timeout);
        [self.timeouts.attempt, per_try].into_iter().flatten().min()
    }
}

// The stack's effective settings, after defaults and route overrides, for request explanations. For
// inner crates only.
#[doc(hidden)]
impl Upstream {
    /// The timeout for a new connection.
    pub fn connect_timeout(&self) -> Option<Duration> {
        self.parts().timeouts.connect
    }

    /// The timeout for one attempt.
    pub fn attempt_timeout(&self) -> Option<Duration> {
        self.parts().attempt_timeout()
    }

    /// Whether endpoints get the client's `Host`.
    pub fn preserves_host(&self) -> bool {
        self.parts().forward.preserve_host
    }

    /// Returns the retry policy, or `None` if retries are disabled.
    pub fn retry_policy(&self) -> Option<&RetryPolicy> {
        self.parts().retry.as_deref()
    }

    /// Whether a request with this method may be retried after an endpoint has received it.
    pub fn retries_method(&self, method: &Method) -> bool {
        self.retry_policy()
            .is_some_and(|retry| retry.retries_method(method))
    }
}

/// Assembles the stack. The innermost layer comes first, because each line wraps those above it.
pub(super) fn assemble(parts: &UpstreamParts) -> Pipeline {
    if parts.endpoints.is_tcp() {
        return Pipeline::of(RejectRequests);
    }
    let timeouts = parts.timeouts;
    let retry = parts.retry.clone();
    let attempt_timeout = parts.attempt_timeout();
    let from_route = timeouts.from_route;
    let attempt_layer = attempt_timeout.map(|limit| {
        let layer = TimeoutLayer::after_upload(limit);
        if attempt_timeout == timeouts.attempt {
            layer
                .named("timeouts.attempt")
                .set_by_route(from_route.attempt)
        } else {
            layer.named("retry.per_try_timeout")
        }
    });
    let inflight = parts.protection.inflight.clone();
    let breaker = parts.protection.breaker.clone();
    let slow_call = breaker
        .as_ref()
        .and_then(|breaker| breaker.config().slow_call);
    let slow_call = slow_call.map(Duration::from);
    let client = Dispatch {
        client: parts.endpoints.client().clone(),
        timeouts,
        retry: retry.clone(),
        via: parts.forward.response_via().cloned(),
    };
    let steps = client
        // Application layers see the final request, so that they can sign it.
        .inside_if(parts.custom.clone())
        // The path and `Host` depend on the endpoint.
        .inside(parts.forward.clone())
        // Inside the balancer, so that a timeout counts against the endpoint.
        .inside_if(attempt_layer)
        // The balancer also applies per-endpoint breakers, because an open circuit affects the
        // selection.
        .inside(
            BalanceLayer::new(
                parts.endpoints.clone(),
                retry.clone(),
                timeouts.request,
                slow_call,
                parts.require_auth.clone(),
            )
            .with_route_connect_timeout(from_route.connect)
            .with_custom_policy(parts.custom_policy.clone()),
        )
        // Hooks run for each attempt, before the balancer.
        .inside(FetchUpstreamLayer::recorded())
        // Each retry chooses an endpoint again.
        .inside_if(retry.map(RetryLayer::shared))
        // One timeout covers all attempts, but not the queue time.
        .inside_if(timeouts.request.map(|limit| {
            TimeoutLayer::after_upload(limit)
                .named("timeouts.request")
                .set_by_route(from_route.request)
        }))
        // A request keeps its concurrency slot between attempts.
        .inside_if(inflight.map(MaxInflightLayer::shared))
        // An open circuit rejects before the queue. It counts requests, not attempts.
        .inside_if(breaker.map(CircuitBreakerLayer::shared))
        // A rollout sees the service's own result, which a fallback would hide.
        .inside(ReportUsesLayer::new(&parts.endpoints))
        // The fallback covers both the service's breaker and the per-endpoint breakers.
        .inside_if(parts.fallback.clone())
        // The same prefix is stripped for every attempt.
        .inside_if(StripPrefixLayer::from_rule(&parts.strip_rule));
    let stack = Arc::new(Stack {
        steps,
        parts: parts.clone(),
    });
    // The gRPC layers are not steps, so that they do not enlarge other requests' futures.
    // `grpc-timeout` includes the queue time.
    let mut stack = Pipeline::of(GrpcErrorAttribution(stack).inside(GrpcTimeoutLayer));
    if let Some(buffer) = &parts.request_buffer {
        // Outside the concurrency limit, so that a slow upload holds no slot, and inside
        // `require_auth`, so that an unauthenticated upload is not buffered.
        stack = Pipeline::of(BufferedStack {
            buffer: buffer.clone(),
            idle_timeout: timeouts.request,
            inner: stack,
        });
    }
    if let Some(requirement) = &parts.require_auth {
        // A rejected request is not queued, gets no fallback, and is not counted by the breaker.
        stack = Pipeline::of(GuardedStack {
            requirement: requirement.clone(),
            strip_rule: parts.strip_rule.clone(),
            inner: stack,
        });
    }
    if let Some(interval) = timeouts.ping {
        // Outside `timeouts.idle`, which pings must not reset. On a route, an outer layer sends the
        // pings.
        stack = tower_layer::Layer::layer(&PingLayer::for_upstream(interval), stack);
    }
    if parts.grpc_web {
        // Everything inside sees gRPC, and all attempts share one translation.
        Pipeline::of(stack.inside(GrpcWebLayer::new()))
    } else {
        stack
    }
}

/// Rejects HTTP requests to an upstream with `tcp://` URLs.
struct RejectRequests;

impl Answer for RejectRequests {
    fn answer(&self, _: Request) -> BoxFuture<Result<Response, BoxError>> {
        let cause = "the service has tcp:// URLs, which only a stream can use";
        let error = Error::from_setting(ErrorKind::NoEndpoint, "`urls` of the service", cause)
            .with_cause(cause);
        Box::pin(std::future::ready(Err(error.into())))
    }
}

struct Stack<S> {
    steps: S,
    parts: UpstreamParts,
}

impl<S: Step<BalanceState> + 'static> Answer for Arc<Stack<S>> {
    fn answer(&self, mut req: Request) -> BoxFuture<Result<Response, BoxError>> {
        self.answer_in(Exchange::ensure(&mut req), req)
    }

    fn answer_in(&self, ctx: Exchange, req: Request) -> BoxFuture<Result<Response, BoxError>> {
        let stack = self.clone();
        let mut call = Call::new(ctx, req);
        call.track_upload();
        pin_in_place(|| async move {
            let mut balance_state = BalanceState::default();
            let running = RunningRequest {
                call: &mut call,
                balance_state: &mut balance_state,
                endpoints: &stack.parts.endpoints,
            };
            let result = stack.steps.run(running.call, running.balance_state).await;
            result.map_err(|error| running.fail(error))
        })
    }
}

/// Records the outcome of a request's last attempt, even if the request fails in an outer layer or
/// is dropped.
pub(super) struct RunningRequest<'a> {
    pub(super) call: &'a mut Call,
    pub(super) balance_state: &'a mut BalanceState,
    pub(super) endpoints: &'a Endpoints,
}

impl RunningRequest<'_> {
    #[cold]
    pub(super) fn fail(self, error: BoxError) -> BoxError {
        let mut error = Error::classify(error);
        self.balance_state
            .fail(self.call, &mut error, self.endpoints);
        match error.attempts() {
            0 => error.with_attempts_after(self.call.attempts()).into(),
            _ => error.into(),
        }
    }
}

impl Drop for RunningRequest<'_> {
    #[inline]
    fn drop(&mut self) {
        self.balance_state.abandon(self.call, self.endpoints);
    }
}
