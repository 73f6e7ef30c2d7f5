//! Upstreams that are built in code: service discovery, custom load balancing, failover, health
//! events and readiness.

use super::{build_and_call, fetch, gateway_with_stack, request};
use axum::middleware::{Next, from_fn};
use axum::response::IntoResponse;
use dgate::hook::{RequestModifierLayer, ResponseModifierLayer};
use dgate::layer::{BreakerConfig, CircuitBreakerLayer, RetryConfig};
use dgate::upstream::{ActiveConfig, HealthConfig, LoadBalancerConfig, UpstreamBuilder};
use dgate::{BoxError, Pipeline, Request, Upstream, metrics};
use dgate_tests::client::{DEADLINE, get, poll_until};
use dgate_tests::gateway::{TestGateway, proxy_to};
use dgate_tests::upstream::{ClosedPort, TestUpstream};
use futures_util::{FutureExt, StreamExt, stream};
use serde_json::{Value, json};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::{Notify, mpsc};
use tokio::time::timeout;
use tower::ServiceExt;

/// A backend that responds with its name.
fn backend(name: &'static str, status: u16) -> TestUpstream {
    TestUpstream::with(move |_| async move {
        http::Response::builder().status(status).body(name).unwrap()
    })
}

/// A backend that delays each response until it is notified.
fn held_backend() -> (TestUpstream, Arc<Notify>) {
    let release = Arc::new(Notify::new());
    let released = release.clone();
    let backend = TestUpstream::with(move |_| {
        let released = released.clone();
        async move {
            released.notified().await;
            http::Response::new("held")
        }
    });
    (backend, release)
}

async fn wait_until_requested(backend: &TestUpstream) {
    poll_until(DEADLINE, "a request", async || {
        !backend.requests().is_empty()
    })
    .await;
}

fn url(port: &ClosedPort) -> String {
    format!("http://{}", port.addr())
}

/// An upstream builder with the default retries.
fn retrying_builder() -> UpstreamBuilder {
    Upstream::builder().retry(RetryConfig::default())
}

/// The response body, or the error's code.
async fn body_or_error_code(upstream: &Upstream) -> String {
    match upstream.clone().oneshot(request("GET", "/", "")).await {
        Ok(response) => {
            let body = axum::body::to_bytes(response.into_body(), 4096).await;
            String::from_utf8(body.unwrap().to_vec()).unwrap()
        }
        Err(error) => dgate::Error::classify(error).code().to_owned(),
    }
}

#[tokio::test]
async fn new_list_changes_weights_but_keeps_endpoint_state() {
    let [a, b] = ["a", "b"].map(|name| backend(name, 200));
    let dead = ClosedPort::new();
    let upstream = retrying_builder().build().unwrap();
    // Each endpoint is a URL and a weight. The two requests mark `dead` as unhealthy.
    upstream
        .set_endpoints([(url(&dead), 1), (a.url(), 1)])
        .unwrap();
    for _ in 0..2 {
        assert_eq!(body_or_error_code(&upstream).await, "a");
    }

    // `b` is listed twice, and its first weight counts.
    let list = [(url(&dead), 2), (a.url(), 3), (b.url(), 1), (b.url(), 9)];
    upstream.set_endpoints(list).unwrap();
    let endpoints = upstream.endpoints();
    let states: Vec<_> = endpoints
        .iter()
        .map(|endpoint| (endpoint.weight(), endpoint.is_healthy()))
        .collect();
    assert_eq!(states, [(2, false), (3, true), (1, true)]);

    // `a` has had two requests, and gets three quarters of eight more on the same connection.
    for _ in 0..8 {
        body_or_error_code(&upstream).await;
    }
    assert_eq!([a.requests().len(), b.requests().len()], [8, 2]);
    assert_eq!(a.connections(), 1);
}

#[tokio::test]
async fn invalid_list_changes_nothing() {
    let [a, backup] = ["a", "backup"].map(|name| backend(name, 200));
    let upstream = retrying_builder().backup(backup.url(), 1).build().unwrap();
    upstream.set_endpoints([(a.url(), 1)]).unwrap();
    for (url, count, expected) in [
        ("ftp://a.test", 1, "scheme"),
        ("http://_web._tcp.a.test", 1, "SRV name"),
        (&*backup.url(), usize::MAX, "more than 4096"),
    ] {
        let error = upstream.set_endpoints(std::iter::repeat_n((url, 1), count));
        let message = error.unwrap_err().to_string();
        assert!(message.contains(expected), "{url}: {message}");
        assert_eq!(body_or_error_code(&upstream).await, "a");
    }
}

#[tokio::test]
async fn empty_list_leaves_backups() {
    let [a, backup] = ["a", "backup"].map(|name| backend(name, 200));
    let upstream = retrying_builder().backup(backup.url(), 1).build().unwrap();
    upstream.set_endpoints([(a.url(), 1)]).unwrap();
    upstream.set_endpoints::<String>([]).unwrap();
    assert_eq!(body_or_error_code(&upstream).await, "backup");
}

#[tokio::test]
async fn resolves_host_names_in_later_lists() {
    let a = backend("a", 200);
    let upstream = retrying_builder().endpoint(a.url()).build().unwrap();
    // The name is added twice, with an empty list in between.
    let named = format!("http://localhost:{}", a.addr().port());
    for _ in 0..2 {
        upstream.set_endpoints([(&named, 5)]).unwrap();
        assert_eq!(body_or_error_code(&upstream).await, "a");
        poll_until(DEADLINE, "an address", async || {
            upstream.endpoints()[0].ip().is_some()
        })
        .await;
        assert_eq!(upstream.endpoints()[0].weight(), 5);
        upstream.set_endpoints::<String>([]).unwrap();
        assert_eq!(body_or_error_code(&upstream).await, "no_endpoint");
    }
}

#[tokio::test]
async fn request_waits_for_first_valid_discovered_list() {
    let a = backend("a", 200);
    let (lists, mut received) = mpsc::unbounded_channel();
    let source = stream::poll_fn(move |cx| received.poll_recv(cx));
    let upstream = retrying_builder().discover(source).build().unwrap();
    let mut waiting = Box::pin(body_or_error_code(&upstream));
    assert_eq!(waiting.as_mut().now_or_never(), None);

    // An error neither ends the wait nor discards the last valid list.
    for list in [Err("down"), Ok([(a.url(), 1)]), Err("down")] {
        lists.send(list).unwrap();
    }
    assert_eq!(waiting.await, "a");
    assert_eq!(body_or_error_code(&upstream).await, "a");
}

#[tokio::test]
async fn dropping_upstream_ends_discovery_stream() {
    let a = backend("a", 200);
    let (lists, mut received) = mpsc::unbounded_channel::<Result<_, BoxError>>();
    let source = stream::poll_fn(move |cx| received.poll_recv(cx));
    let upstream = retrying_builder().discover(source).build().unwrap();
    lists.send(Ok([(a.url(), 1)])).unwrap();
    assert_eq!(body_or_error_code(&upstream).await, "a");
    drop(upstream);
    timeout(DEADLINE, lists.closed()).await.unwrap();
}

#[tokio::test]
async fn reports_discovery_failure_while_it_lasts() {
    // Waits until the metrics report this cause for the upstream, or no failure for `None`.
    let wait_until_reported = async |expected: Option<&str>| {
        poll_until(DEADLINE, "the reported failure changes", async || {
            let failures = dgate::internal::metrics::unresolved_hosts();
            let own_failure = failures
                .iter()
                .find(|entry| &*entry.names[1] == "flaky-registry");
            own_failure.and_then(|entry| entry.reason.rsplit(": ").next()) == expected
        })
        .await;
    };
    let a = backend("a", 200);
    let (lists, mut received) = mpsc::unbounded_channel::<Option<_>>();
    let source = stream::poll_fn(move |cx| received.poll_recv(cx));

    // `None` makes the discovery stream panic.
    let builder = retrying_builder().discover(source.map(|list| list.expect("a bug")));
    let upstream = builder.named("default", "flaky-registry").build().unwrap();
    for (list, failure) in [
        (Some(Err("down")), Some("down")),
        (Some(Ok([(a.url(), 1)])), None),
        (None, Some("a bug")),
    ] {
        lists.send(list).unwrap();
        wait_until_reported(failure).await;
    }

    // After the panic, the last list stays in use. The report lasts as long as the upstream.
    assert_eq!(body_or_error_code(&upstream).await, "a");
    wait_until_reported(Some("a bug")).await;
    drop(upstream);
    wait_until_reported(None).await;
}

#[tokio::test]
async fn does_not_name_upstream_after_backup() {
    let [primary, backup] = [ClosedPort::new(), ClosedPort::new()];
    let builder = retrying_builder()
        .backup(url(&backup), 1)
        .endpoint(url(&primary));
    let _upstream = builder.build().unwrap();
    // The backup's statistics have the namespace, the upstream's name and the backup's URL. The
    // name is the address of the primary endpoint, although the backup was added first.
    let expected: metrics::Names = [
        "default".to_owned(),
        primary.addr().to_string(),
        url(&backup),
    ]
    .map(Into::into);
    let tallies = metrics::tallies(metrics::Subject::Endpoint);
    assert!(tallies.iter().any(|(names, _)| *names == expected));
}

#[test]
fn discovery_requires_runtime() {
    let lists = stream::empty::<Result<Vec<(String, u32)>, BoxError>>();
    let error = retrying_builder().discover(lists).build().unwrap_err();
    assert!(error.to_string().contains("Tokio runtime"));
}

#[tokio::test]
async fn new_list_keeps_in_flight_requests() {
    let (held, release) = held_backend();
    let idle = backend("idle", 200);
    // The policy chooses the endpoint with the fewest requests in flight.
    let builder =
        retrying_builder().balance_with(|_, _, all| all.iter().min_by_key(|e| e.in_flight()));
    let upstream = builder.endpoint(held.url()).build().unwrap();
    let (first, ()) = tokio::join!(body_or_error_code(&upstream), async {
        wait_until_requested(&held).await;
        // The pending request still counts after the list has changed.
        upstream
            .set_endpoints([(held.url(), 2), (idle.url(), 1)])
            .unwrap();
        assert_eq!(upstream.endpoints()[0].in_flight(), 1);
        assert_eq!(body_or_error_code(&upstream).await, "idle");
        // It also completes after its endpoint has been removed.
        upstream.set_endpoints([(idle.url(), 1)]).unwrap();
        release.notify_one();
    });
    assert_eq!(first, "held");
}

#[tokio::test]
async fn custom_policy_is_offered_usable_endpoints_and_finally_backup() {
    let dead = ClosedPort::new();
    let busy = backend("busy", 503);
    let backup = backend("backup", 200);
    let offers = Arc::new(Mutex::new(Vec::new()));
    let recorded = offers.clone();
    // The weights identify the endpoints. The policy records what it is offered for each attempt.
    let builder = Upstream::builder()
        .retry(RetryConfig::default().attempts(1))
        .weighted(url(&dead), 1)
        .weighted(busy.url(), 2)
        .weighted(busy.url() + "/other", 3)
        .weighted(busy.url() + "/drained", 0)
        .backup(backup.url(), 4)
        .balance_with(move |_, head, all| {
            assert_eq!(head.headers["x-zone"], "1");
            let offer: Vec<_> = all.iter().map(|e| (e.weight(), e.was_tried())).collect();
            recorded.lock().unwrap().push(offer);
            all.iter().find(|e| !e.was_tried())
        });
    let mut req = request("GET", "/", "");
    req.headers_mut().insert("x-zone", 1.into());
    assert_eq!(
        build_and_call(gateway_with_stack(builder.build().unwrap()), req)
            .await
            .body(),
        "backup"
    );

    // The weight of each offered endpoint and whether it was tried, for each attempt.
    let expected = [
        // The endpoint with weight 0 is never offered.
        vec![(1, false), (2, false), (3, false)],
        // The failed connection has removed `dead`, without using up the only retry.
        vec![(2, false), (3, false)],
        vec![(2, true), (3, false)],
        // The backup is tried even though the retry has been used.
        vec![(4, false)],
    ];
    assert_eq!(*offers.lock().unwrap(), expected);
}

#[tokio::test]
async fn limits_retries_of_custom_policy() {
    let busy = backend("busy", 503);
    let a = backend("a", 200);
    // Sticky sessions are enabled, but the request has no cookie, so the policy decides.
    let sticky = retrying_builder().load_balancer(LoadBalancerConfig::default().sticky("lb"));
    let upstream = sticky
        .balance_with(|_, _, all| all.first())
        .build()
        .unwrap();
    upstream
        .set_endpoints([(busy.url(), 1), (a.url(), 1)])
        .unwrap();
    assert_eq!(body_or_error_code(&upstream).await, "busy");
    // The policy always chooses `busy`: one attempt and the two default retries.
    assert_eq!(busy.requests().len(), 3);
}

#[tokio::test]
async fn sticky_cookie_overrides_custom_policy() {
    let [a, b] = ["a", "b"].map(|name| backend(name, 200));
    let sticky = retrying_builder().load_balancer(LoadBalancerConfig::default().sticky("lb"));
    let upstream = sticky
        .balance_with(|_, _, all| all.first())
        .build()
        .unwrap();

    upstream
        .set_endpoints([(a.url(), 1), (b.url(), 1)])
        .unwrap();
    let first = fetch(gateway_with_stack(upstream.clone()), "/").await;
    let (cookie, _) = first.headers()["set-cookie"]
        .to_str()
        .unwrap()
        .split_once(';')
        .unwrap();
    // The cookie is for `a`. From now on, the policy chooses `b`.
    upstream
        .set_endpoints([(b.url(), 2), (a.url(), 1)])
        .unwrap();
    assert_eq!(body_or_error_code(&upstream).await, "b");
    let mut req = request("GET", "/", "");
    req.headers_mut().insert("cookie", cookie.parse().unwrap());
    assert_eq!(
        build_and_call(gateway_with_stack(upstream), req)
            .await
            .body(),
        "a"
    );
}

/// The module chooses the first endpoint that is idle and has not been tried.
#[tokio::test]
async fn module_sees_endpoint_state_only_in_fetch_upstream() {
    let (held, release) = held_backend();
    let busy = backend("busy", 503);
    let idle = backend("idle", 200);
    let source = "
        export function fetchUpstream(ctx) {
          ctx.request.headers.set('x-endpoints', JSON.stringify(ctx.endpoints.map((e) => [e.url, e.inFlight, e.tried])));
          return ctx.endpoints.find((e) => !e.tried && e.inFlight === 0);
        }
        export function responseModifier(ctx) {
          ctx.response.headers.set('x-count', ctx.endpoints.length);
        }";
    let mut bundle = proxy_to(held.url());
    bundle["services"][0]["urls"] = json!([held.url(), busy.url(), idle.url()]);
    bundle["modules"] = json!([{"name": "m", "source": source}]);
    bundle["routes"][0]["modules"] = json!(["m"]);
    let gateway = TestGateway::start(bundle);

    // While `held` has the first request, the second one fails at `busy` and is retried at `idle`.
    let (first, ()) = tokio::join!(get(gateway.addr(), "/"), async {
        wait_until_requested(&held).await;
        assert_eq!(get(gateway.addr(), "/").await.text(), "idle");
        release.notify_one();
    });
    // `ctx.endpoints` is empty in `responseModifier`.
    assert_eq!(first.header("x-count"), Some("0"));
    // The retry saw the URL, the requests in flight and `tried` of each endpoint.
    let endpoint_states: Value = idle.requests()[0]
        .header("x-endpoints")
        .unwrap()
        .parse()
        .unwrap();
    let expected = json!([
        [held.url(), 1, false],
        [busy.url(), 0, true],
        [idle.url(), 0, false]
    ]);
    assert_eq!(endpoint_states, expected);
}

#[tokio::test]
async fn active_checks_emit_health_events_until_drop() {
    let port = ClosedPort::new();
    let check = ActiveConfig::new("/health").interval(Duration::from_millis(20));
    let builder = retrying_builder().health_check(HealthConfig::default().active(check));
    let upstream = builder.build().unwrap();
    let mut events = upstream.health_events();
    let mut next_event = async || timeout(DEADLINE, events.next()).await.unwrap();
    // A file watcher's callback, for example, runs on a thread without a runtime.
    let list = [(url(&port), 1)];
    std::thread::scope(|scope| {
        scope.spawn(|| upstream.set_endpoints(list).unwrap());
    });
    let down = next_event().await.unwrap();
    assert_eq!(down.url(), url(&port));
    assert!(down.reason().is_some());
    let _backend = port.open();
    assert!(next_event().await.unwrap().is_healthy());

    // The event stream ends with the upstream.
    drop(upstream);
    assert!(next_event().await.is_none());
}

#[tokio::test(start_paused = true)]
async fn emits_event_when_removed_unhealthy_endpoint_returns() {
    let port = ClosedPort::new();
    let breaker = serde_json::from_value(json!({"consecutive_failures": 1, "scope": "endpoint"}));
    let builder = Upstream::builder().breaker(breaker.unwrap());
    let upstream = builder.endpoint(url(&port)).build().unwrap();
    let mut events = upstream.health_events();
    let mut next_event = async || timeout(Duration::from_secs(1), events.next()).await;
    // One failed request opens the endpoint's circuit breaker.
    body_or_error_code(&upstream).await;
    assert!(!next_event().await.unwrap().unwrap().is_healthy());

    upstream.set_endpoints::<String>([]).unwrap();
    assert!(next_event().await.is_err(), "a removal is not an event");
    upstream.set_endpoints([(url(&port), 1)]).unwrap();
    assert!(next_event().await.unwrap().unwrap().is_healthy());
    assert!(next_event().await.is_err(), "the event is not repeated");
}

/// Starts a gateway with one route and an Admin API.
async fn start_with_route(stack: Pipeline) -> dgate::RunningGateway {
    let config = "{ version: 1, proxy: { listen: '127.0.0.1:0', workers: 1 }, admin: { listen: '127.0.0.1:0' } }";
    let builder = dgate::DGate::builder().config_yaml(config, &[]);
    builder.route("/**", stack).start().await.unwrap()
}

/// The status of `/readyz`.
async fn readiness(gateway: &dgate::RunningGateway) -> u16 {
    let admin = gateway.admin_address().unwrap();
    get(admin, "/readyz").await.status
}

/// A discovery stream that never yields a list.
fn silent_registry() -> impl futures_util::Stream<Item = Result<Vec<(String, u32)>, BoxError>> {
    stream::pending()
}

#[tokio::test]
async fn readiness_waits_for_first_discovered_list() {
    let (lists, mut received) = mpsc::unbounded_channel();
    let source = stream::poll_fn(move |cx| received.poll_recv(cx));
    let upstream = retrying_builder().discover(source).build().unwrap();
    lists.send(Err("the registry is down")).unwrap();
    let gateway = start_with_route(upstream.pipeline()).await;
    assert_eq!(readiness(&gateway).await, 503);

    // Even an empty list counts.
    lists.send(Ok(Vec::<(String, u32)>::new())).unwrap();
    poll_until(DEADLINE, "readiness", async || {
        readiness(&gateway).await == 200
    })
    .await;
}

#[tokio::test]
async fn readiness_waits_for_discovery_inside_layers() {
    let upstream = retrying_builder()
        .discover(silent_registry())
        .build()
        .unwrap();
    let hook = RequestModifierLayer::from_fn(async |_, req| Ok(req));
    let timeout = tower::timeout::TimeoutLayer::new(DEADLINE);
    let builder = Pipeline::builder().layer(hook).layer(timeout.clone());
    let wrapped = tower::ServiceBuilder::new()
        .layer(timeout)
        .service(upstream.clone());
    for (case, stack) in [
        (
            "declared",
            upstream.required_by(Pipeline::handler(async |_| ())),
        ),
        ("builder", builder.service(upstream)),
        ("Pipeline::new", Pipeline::new(wrapped.clone())),
        ("Pipeline::end", Pipeline::end(wrapped)),
    ] {
        let gateway = start_with_route(stack).await;
        assert_eq!(readiness(&gateway).await, 503, "{case}");
    }
}

#[tokio::test]
async fn readiness_ignores_unneeded_discovery() {
    let port = ClosedPort::new();
    // No route uses the first upstream, and the second one can serve from its backup.
    let _unused = retrying_builder()
        .discover(silent_registry())
        .build()
        .unwrap();
    let builder = retrying_builder()
        .backup(url(&port), 1)
        .discover(silent_registry());
    let stack = builder.build().unwrap().pipeline();
    let gateway = start_with_route(stack).await;
    assert_eq!(readiness(&gateway).await, 200);
}

/// The namespace, upstream name and URL of each monitored endpoint whose latest attempts could not
/// connect.
fn unreachable_endpoints() -> Vec<metrics::Names> {
    use dgate::internal::metrics::{LatestAttempts, observed_endpoints};
    let mut down = observed_endpoints();
    down.retain(|endpoint| endpoint.latest_attempts() == LatestAttempts::Unreachable);
    down.iter()
        .map(|endpoint| endpoint.names().clone())
        .collect()
}

#[tokio::test]
async fn monitors_unnamed_upstream_under_its_address() {
    let dead = ClosedPort::new();
    let upstream = retrying_builder().endpoint(url(&dead)).build().unwrap();
    fetch(gateway_with_stack(upstream.clone()), "/").await;
    let down = unreachable_endpoints();
    let expected = ["default".to_owned(), dead.addr().to_string(), url(&dead)];
    assert!(down.contains(&expected.map(Into::into)), "{down:?}");
}

#[tokio::test]
async fn does_not_report_unmonitored_upstream() {
    let dead = ClosedPort::new();
    let builder = retrying_builder().endpoint(url(&dead)).unmonitored();
    let upstream = builder.build().unwrap();
    body_or_error_code(&upstream).await;
    let down = unreachable_endpoints();
    assert!(down.iter().all(|names| *names[2] != url(&dead)), "{down:?}");
}

#[tokio::test]
async fn monitors_breaker_layer_under_its_route() {
    let dead = ClosedPort::new();
    let breaker = CircuitBreakerLayer::new(BreakerConfig::default().consecutive_failures(1));
    let upstream = retrying_builder().endpoint(url(&dead)).build().unwrap();
    let stack = upstream.pipeline().layer(breaker);
    let builder = dgate::DGate::builder().route("/monitored", stack.clone());
    fetch(builder, "/monitored").await;
    let states = metrics::watched();
    let state = states
        .iter()
        .find(|(names, _)| &*names[1] == "route:/monitored");
    assert_eq!(state.unwrap().1.breaker, Some("open"));
}

#[tokio::test]
async fn buffered_post_fails_over_only_when_safe() {
    let dead = ClosedPort::new();
    let busy = backend("busy", 503);
    let backup = backend("backup", 200);
    let buffer_body =
        RequestModifierLayer::from_fn_with_state(usize::MAX, async |limit, _, req| {
            let (head, body) = req.into_parts();
            Ok(Request::from_parts(
                head,
                axum::body::to_bytes(body, limit).await?.into(),
            ))
        });

    // Only a body that was never sent, and fits the 64 KiB retry buffer, goes to the backup.
    for (primary, size, status) in [
        (url(&dead), 3, 200),
        (url(&dead), 70_000, 502),
        (busy.url(), 3, 503),
    ] {
        let builder = retrying_builder().endpoint(primary).backup(backup.url(), 1);
        let upstream = builder.layer(buffer_body.clone()).build().unwrap();
        let response = build_and_call(
            gateway_with_stack(upstream),
            request("POST", "/", "x".repeat(size)),
        )
        .await;
        assert_eq!(response.status(), status, "{size} bytes");
    }
    let bodies: Vec<_> = backup.requests().into_iter().map(|req| req.body).collect();
    assert_eq!(bodies, ["xxx"]);
}

#[tokio::test]
async fn layer_error_does_not_repeat_delivered_post() {
    let a = backend("a", 200);
    // A connection error normally allows a retry of a POST, but this one follows the delivery.
    let fail = ResponseModifierLayer::from_fn(async |_, _| {
        Err(dgate::Error::new(dgate::ErrorKind::UpstreamConnect).into())
    });
    let upstream = retrying_builder()
        .endpoint(a.url())
        .layer(fail)
        .build()
        .unwrap();
    assert_eq!(
        build_and_call(gateway_with_stack(upstream), request("POST", "/", "order"))
            .await
            .status(),
        502
    );
    assert_eq!(a.requests().len(), 1);
}

#[tokio::test]
async fn axum_middleware_does_not_hide_dead_endpoint() {
    let dead = ClosedPort::new();
    let alive = backend("alive", 200);
    for rebuilds_response in [false, true] {
        let middleware = from_fn(move |req: Request, next: Next| async move {
            let mut response = next.run(req).await;
            if rebuilds_response {
                response = response.status().into_response();
            }
            ([("x-seen", "1")], response)
        });
        let builder = Upstream::builder()
            .endpoint(url(&dead))
            .endpoint(alive.url());
        let upstream = builder
            .layer(dgate::layer::axum(middleware))
            .build()
            .unwrap();
        let mut failures = 0;
        for _ in 0..8 {
            let response = upstream
                .clone()
                .oneshot(request("GET", "/", ""))
                .await
                .unwrap();
            assert_eq!(response.headers()["x-seen"], "1");
            failures += u32::from(response.status() == 502);
        }
        // The dead endpoint is skipped after its first failure. Otherwise it would get half of the
        // requests.
        assert_eq!(failures, 1, "rebuilds_response: {rebuilds_response}");
    }
}
