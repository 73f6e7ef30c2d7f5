//! Tests of what circuit breakers, health checks, rollouts and completion hooks record when tower
//! layers retry, race or cancel calls to an upstream.

use super::get;
use super::layers::*;
use async_trait::async_trait;
use axum::response::IntoResponse;
use dgate::exchange::Cancellation;
use dgate::hook::Completion;
use dgate::layer::BreakerConfig;
use dgate::layer::breaker::Scope;
use dgate::upstream::{HealthConfig, PassiveConfig};
use dgate::{
    BoxError, DGate, Exchange, Flow, HookLayer, HookSet, Hooks, Pipeline, Request, Response,
};
use dgate_tests::client::{self, DEADLINE, poll_until};
use dgate_tests::gateway::{TestGateway, proxy_to};
use dgate_tests::upstream::TestUpstream;
use http::StatusCode;
use http::request::Parts;
use serde_json::{Value, json};
use std::future::pending;
use std::pin::pin;
use std::time::Duration;
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};
use tower::util::MapResultLayer;
use tower::{ServiceBuilder, ServiceExt, service_fn};
use tower_http::cors::CorsLayer;

/// A client whose circuit opens after one failure.
fn with_breaker(backend: &TestUpstream) -> Pipeline {
    let breaker = BreakerConfig::default()
        .consecutive_failures(1)
        .open_for(Duration::from_secs(300));
    client_for(backend)
        .breaker(breaker)
        .build()
        .unwrap()
        .pipeline()
}

/// The statuses of two requests in a row. The second is 503 if the first has opened the circuit.
async fn two_statuses(gateway: DGate) -> [u16; 2] {
    let first = get(&gateway, "/", &[]).await.status();
    let second = get(&gateway, "/", &[]).await.status();
    [first.as_u16(), second.as_u16()]
}

#[tokio::test]
async fn tower_timeout_opens_circuit() {
    let hanging = hanging_backend();
    let gateway = gateway_with(with_breaker(&hanging).layer(timeout())).await;
    assert_eq!(two_statuses(gateway).await, [504, 503]);
}

#[tokio::test]
async fn timeout_around_gateway_opens_circuit() {
    let hanging = hanging_backend();
    let builder = DGate::builder()
        .route("/**", with_breaker(&hanging))
        .layer(timeout());
    assert_eq!(
        two_statuses(builder.build().await.unwrap()).await,
        [504, 503]
    );
}

#[tokio::test]
async fn timeout_with_own_response_opens_circuit() {
    let hanging = hanging_backend();
    let inner = with_breaker(&hanging).layer(timeout());
    let timeout_to_408 = MapResultLayer::new(|result: Result<Response, BoxError>| match result {
        Err(error) if error.is::<tower::timeout::error::Elapsed>() => {
            Ok(StatusCode::REQUEST_TIMEOUT.into_response())
        }
        result => result,
    });
    assert_eq!(
        two_statuses(gateway_with(inner.layer(timeout_to_408)).await).await,
        [408, 503]
    );
}

#[tokio::test]
async fn retried_timeout_ejects_endpoint() {
    let hanging = hanging_backend();
    let healthy = backend("healthy", 200);
    let health = HealthConfig::default().passive(PassiveConfig::default().failures(1));
    let upstream = client_for(&hanging)
        .endpoint(healthy.url())
        .health_check(health);
    let stack = ServiceBuilder::new()
        .layer(retry(Extensions::Kept))
        .timeout(Duration::from_millis(400))
        .service(upstream.build().unwrap());
    let gateway = gateway_with(stack).await;
    for _ in 0..6 {
        assert_eq!(get(&gateway, "/", &[]).await.body(), "healthy");
    }
    // The endpoint got no request after its first timeout.
    assert_eq!(hanging.requests().len(), 1);
}

/// Responds after a delay, so that the other call of a race is under way when it is cancelled.
fn slow_backend(name: &'static str) -> TestUpstream {
    TestUpstream::with(move |_| async move {
        tokio::time::sleep(Duration::from_millis(60)).await;
        http::Response::new(name)
    })
}

#[tokio::test]
async fn losing_race_does_not_open_circuit() {
    let hanging = hanging_backend();
    let winner = slow_backend("winner");
    let race = hedge(
        with_breaker(&hanging),
        pipeline_to(&winner),
        Extensions::Kept,
    );
    assert_eq!(two_statuses(gateway_with(race).await).await, [200, 200]);
}

#[tokio::test]
async fn winner_status_does_not_count_against_loser() {
    let hanging = hanging_backend();
    let winner = TestUpstream::with(|_| async {
        tokio::time::sleep(Duration::from_millis(60)).await;
        http::Response::builder().status(504).body("").unwrap()
    });
    let race = hedge(
        with_breaker(&hanging),
        pipeline_to(&winner),
        Extensions::Kept,
    );
    // If the winner's 504 had opened the loser's circuit, its immediate 503 would win the next race.
    assert_eq!(two_statuses(gateway_with(race).await).await, [504, 504]);
}

#[tokio::test]
async fn grpc_deadline_behind_handler_does_not_open_circuit() {
    let hanging = hanging_backend();
    let mut resources = proxy_to(hanging.url());
    resources["services"][0]["circuit_breaker"] = json!({"consecutive_failures": 1});
    // The handler turns the gRPC call into a plain request, as a translation to JSON does.
    let source = "export const requestHandler = (ctx) => ctx.next(new Request(ctx.url));";
    resources["modules"] = json!([{"name": "to-json", "source": source}]);
    resources["routes"][0]["modules"] = json!(["to-json"]);
    let gateway = super::configured(resources).build().await.unwrap();
    for _ in 0..3 {
        let mut call = crate::program::request("POST", "/shop.Orders/List", "");
        for (name, value) in [
            ("host", "a.test"),
            ("content-type", "application/grpc"),
            ("grpc-timeout", "200m"),
        ] {
            call.headers_mut().insert(name, value.parse().unwrap());
        }
        let Ok(response) = gateway.clone().oneshot(call).await;

        // 4 is `DEADLINE_EXCEEDED`. An open circuit would respond with `UNAVAILABLE`.
        assert_eq!(response.headers()["grpc-status"], "4");
    }
}

#[tokio::test]
async fn stated_reason_decides_instead_of_status() {
    let limit = Duration::from_millis(200);
    for (reason, status, expected) in [
        (Cancellation::TimedOut(limit), StatusCode::OK, [200, 503]),
        (
            Cancellation::Aborted,
            StatusCode::GATEWAY_TIMEOUT,
            [504, 504],
        ),
    ] {
        let hanging = hanging_backend();
        let inner = with_breaker(&hanging);
        let cancelling_service = service_fn(move |mut req: Request| {
            let call = Exchange::ensure(&mut req).new_call(&mut req);
            let mut response = inner.answer(req);
            async move {
                let Ok(result) = tokio::time::timeout(limit, &mut response).await else {
                    call.set_cancellation(reason);
                    return Ok(status.into_response());
                };
                result
            }
        });
        let gateway = gateway_with(cancelling_service).await;
        assert_eq!(two_statuses(gateway).await, expected, "{reason:?}");
    }
}

#[tokio::test]
async fn call_that_module_aborts_does_not_open_circuit() {
    let hanging = hanging_backend();
    let mut resources = proxy_to(hanging.url());
    resources["services"][0]["circuit_breaker"] = json!({"consecutive_failures": 1});
    let source = "export async function requestHandler(ctx) {
        try {
            return await ctx.next(ctx.request, { signal: AbortSignal.timeout(200) });
        } catch {
            await new Promise((resolve) => setTimeout(resolve, 1));
            return new Response('late', { status: 504 });
        }
    }";
    resources["modules"] = json!([{"name": "impatient", "source": source}]);
    resources["routes"][0]["modules"] = json!(["impatient"]);
    let gateway = super::configured(resources).build().await.unwrap();
    assert_eq!(two_statuses(gateway).await, [504, 504]);
}

#[tokio::test]
async fn client_disconnect_does_not_open_circuit() {
    let hanging = hanging_backend();
    let gateway = gateway_with(with_breaker(&hanging).layer(CorsLayer::permissive())).await;
    for _ in 0..2 {
        // The timeout drops the request, as a disconnect does. An open circuit would respond first.
        let response = tokio::time::timeout(Duration::from_millis(60), get(&gateway, "/", &[]));
        assert!(response.await.is_err(), "the circuit must stay closed");
    }
}

#[tokio::test]
async fn completion_counts_retry_layer_attempts() {
    let failing = backend("failing", 503);
    let (mut completions, layer) = Completions::with_layer();
    let gateway = gateway_with(
        pipeline_to(&failing)
            .layer(retry(Extensions::Kept))
            .layer(layer),
    )
    .await;
    get(&gateway, "/", &[]).await;
    assert_eq!(completions.next().await.attempts, 3);
}

#[tokio::test]
async fn completion_names_race_winner() {
    let hanging = hanging_backend();
    let winner = slow_backend("winner");
    for (first, second) in [(&winner, &hanging), (&hanging, &winner)] {
        let (mut completions, layer) = Completions::with_layer();
        let race = hedge(pipeline_to(first), pipeline_to(second), Extensions::Kept);
        get(&gateway_with(race.layer(layer)).await, "/", &[]).await;
        assert_eq!(completions.next().await.upstream, Some(winner.url()));
    }
}

/// Returns the result of `page`, after a later call to `audit`.
fn with_side_call(page: Pipeline, audit: Pipeline) -> Pipeline {
    Pipeline::new(service_fn(move |req: Request| {
        let side_call = audit.clone().oneshot(copy(&req, Extensions::Kept));
        let main_call = page.clone().oneshot(req);
        async move {
            let result = main_call.await;
            side_call.await?;
            result
        }
    }))
}

#[tokio::test]
async fn completion_ignores_later_side_call() {
    let page = backend("page", 200);
    let audit = backend("audit", 200);
    let (mut completions, layer) = Completions::with_layer();
    let stack = with_side_call(pipeline_to(&page), pipeline_to(&audit));
    get(&gateway_with(stack.layer(layer)).await, "/", &[]).await;
    assert_eq!(completions.next().await.upstream, Some(page.url()));
}

#[tokio::test]
async fn completion_names_failed_endpoint() {
    let closed = dgate_tests::upstream::ClosedPort::new();
    let unreachable = format!("http://{}", closed.addr());
    let audit = backend("audit", 200);
    let failing = dgate::Upstream::builder()
        .endpoint(&unreachable)
        .build()
        .unwrap();
    let (mut completions, layer) = Completions::with_layer();
    let stack = with_side_call(failing.pipeline(), pipeline_to(&audit));
    get(&gateway_with(stack.layer(layer)).await, "/", &[]).await;
    assert_eq!(completions.next().await.upstream, Some(unreachable));
}

/// Numbers its calls in a call variable, and reports the number that its completion hook finds.
struct NumberCalls {
    calls: std::sync::atomic::AtomicU32,
    reports: UnboundedSender<Option<u32>>,
}

#[async_trait]
impl Hooks for NumberCalls {
    fn points(&self) -> HookSet {
        HookSet::REQUEST_MODIFIER | HookSet::REQUEST_COMPLETE
    }

    async fn request_modifier(&self, ctx: &Exchange, req: Request) -> Flow<Request> {
        ctx.set_call_var(self.calls.fetch_add(1, std::sync::atomic::Ordering::SeqCst));
        Ok(req)
    }

    async fn request_complete(
        &self,
        ctx: &Exchange,
        _: &Parts,
        _: &Completion,
    ) -> Result<(), BoxError> {
        Ok(self
            .reports
            .send(ctx.call_var::<u32>().as_deref().copied())?)
    }
}

#[tokio::test]
async fn completion_reads_variables_of_responding_call() {
    // Calls are numbered from 0, and a 503 is retried twice.
    for (status, last_call) in [(200, 0), (503, 2)] {
        let app = backend("app", status);
        let (reports, mut received) = unbounded_channel();
        let hooks = HookLayer::new(NumberCalls {
            calls: 0.into(),
            reports,
        });
        let builder = DGate::builder()
            .layer(retry(Extensions::Kept))
            .route("/**", pipeline_to(&app).layer(hooks));
        get(&builder.build().await.unwrap(), "/", &[]).await;
        assert_eq!(received.recv().await, Some(Some(last_call)));
    }
}

/// Sends half of the requests to `candidate`. The high `min_requests` postpones the evaluation.
async fn start_rollout(gateway: &TestGateway, live: &TestUpstream, candidate: &TestUpstream) {
    gateway.apply(proxy_to(live.url())).await;
    let changes = json!({"services": proxy_to(candidate.url())["services"]});
    let guard = json!({"min_requests": 1000});
    let rollout = json!({"namespace": "default", "changes": changes, "steps": ["50%"], "interval": "10m", "sticky": "none", "guard": guard});
    let started = gateway
        .admin("POST", "/api/v1/rollout", Some(rollout))
        .await;
    assert!(started.status < 300, "{}", started.text());
}

/// Waits until the rollout has counted an error for each request that `candidate` received.
async fn assert_all_candidate_requests_count_as_errors(
    gateway: &TestGateway,
    candidate: &TestUpstream,
) {
    let expected = Value::from(candidate.requests().len());
    poll_until(DEADLINE, "the candidate's errors", async || {
        let rollout = gateway.admin("GET", "/api/v1/rollout/1", None).await.json();
        let stats = &rollout["figures"];
        stats["candidate"]["errors"] == expected
            && stats["candidate"]["requests"] == expected
            && stats["live"]["errors"] == 0
    })
    .await;
}

#[tokio::test]
async fn rollout_counts_retried_failures() {
    let live = backend("live", 200);
    let broken = backend("broken", 500);
    let gateway = TestGateway::serving(DGate::builder().layer(retry(Extensions::Kept)));
    start_rollout(&gateway, &live, &broken).await;
    while broken.requests().len() < 8 {
        let reply = client::get(gateway.addr(), "/").await;
        // A retry can reach the other version, and the header must describe the last attempt.
        let is_marked_as_candidate = reply.header("x-dgate-rollout").is_some();
        let is_from_candidate = reply.text() == "broken";
        assert_eq!(is_marked_as_candidate, is_from_candidate);
    }
    assert_all_candidate_requests_count_as_errors(&gateway, &broken).await;
}

#[tokio::test]
async fn rollout_counts_retried_timeouts() {
    let live = backend("live", 200);
    let hanging = hanging_backend();
    let layers = ServiceBuilder::new()
        .layer(retry(Extensions::Kept))
        .timeout(Duration::from_secs(1));
    let gateway = TestGateway::serving(DGate::builder().layer(layers));
    start_rollout(&gateway, &live, &hanging).await;
    while hanging.requests().is_empty() {
        client::get(gateway.addr(), "/").await;
    }
    assert_all_candidate_requests_count_as_errors(&gateway, &hanging).await;
}

/// A half-open circuit admits one probe. When a layer cancels that probe, the next request must be
/// admitted, even if the probe's client request is still running.
#[tokio::test]
async fn cancelled_probe_frees_slot_immediately() {
    for scope in [Scope::Service, Scope::Endpoint] {
        let backend = TestUpstream::with(|req| async move {
            let status = match req.uri.path() {
                "/hang" => pending().await,
                "/fail" => 500,
                _ => 200,
            };
            http::Response::builder().status(status).body("").unwrap()
        });
        let mut breaker = BreakerConfig::default()
            .consecutive_failures(1)
            .open_for(Duration::from_millis(10))
            .scope(scope);
        breaker.half_open_requests = 1;
        let upstream = client_for(&backend).breaker(breaker).build().unwrap();
        let pipeline = upstream.pipeline();
        let (cancelled, mut cancellations) = unbounded_channel();
        // Cancels the call to `/hang` after 100 ms and reports that, but never responds.
        let cancelling_service = service_fn(move |req: Request| {
            let limit = if req.uri().path() == "/hang" {
                Duration::from_millis(100)
            } else {
                DEADLINE
            };
            let call = tokio::time::timeout(limit, pipeline.clone().oneshot(req));
            let cancelled = cancelled.clone();
            async move {
                if let Ok(result) = call.await {
                    return result;
                }
                cancelled.send(()).unwrap();
                pending::<Result<Response, BoxError>>().await
            }
        });
        let gateway = gateway_with(cancelling_service).await;

        // Open the circuit, and wait until it admits a probe.
        assert_eq!(get(&gateway, "/fail", &[]).await.status(), 500);
        tokio::time::sleep(Duration::from_millis(20)).await;

        // The probe's call is cancelled while its request keeps running.
        let mut probe = pin!(get(&gateway, "/hang", &[]));
        tokio::select! {
            response = &mut probe => panic!("{response:?}"),
            _ = cancellations.recv() => {}
        }

        // The next request becomes the new probe.
        assert_eq!(get(&gateway, "/", &[]).await.status(), 200, "{scope:?}");
    }
}
