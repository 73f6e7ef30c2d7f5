//! The cache in front of an upstream that fails, hangs, or has an open circuit.
//!
//! Requests control the upstream: the request header `Say-X` sets the response header `X`, and
//! `Status` sets the status. A body starts with the number of the upstream request.

use super::{Site, cache_ignoring_controls, header_driven_upstream};
use dgate_core::layer::TimeoutLayer;
use dgate_core::{
    Body, BoxError, Error, ErrorKind, HookLayer, Pipeline, Plugin, Request, Response, Setup,
};
use dgate_plugin_cache::Cache;
use dgate_tests::fixtures::proxy_with_plugins;
use dgate_tests::gateway::TestGateway;
use dgate_tests::tables::assert_responses;
use dgate_tests::upstream::TestUpstream;
use futures_util::future::join_all;
use serde_json::json;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::time::Duration;
use tokio::time::{Instant, sleep};
use tower::service_fn;

/// Request headers that produce an expired response, which may still replace an error.
const EXPIRED: &str =
    "Say-Cache-Control: max-age=60, stale-if-error=600\nSay-Age: 61\nSay-ETag: \"1\"";

/// A page that is fresh for 60 seconds, and usable after errors for 600 more.
fn page_with_age(age: u64) -> Response {
    let head = http::Response::builder()
        .header("cache-control", "max-age=60, stale-if-error=600")
        .header("age", age);
    head.body(Body::from("old")).unwrap()
}

/// How the upstream fails.
#[derive(Clone, Copy, Debug)]
enum Failure {
    Status500,
    Error(ErrorKind),
}

/// A cache with a deadline of 30 seconds. Its upstream counts `calls`, responds to the first with a
/// page, and fails the later ones after `delay`.
fn stack_failing_after_first(
    failure: Failure,
    delay: Duration,
    calls: Arc<AtomicUsize>,
) -> Pipeline {
    let upstream = service_fn(move |_: Request| {
        let is_first = calls.fetch_add(1, SeqCst) == 0;
        async move {
            if is_first {
                return Ok::<_, BoxError>(page_with_age(0));
            }
            sleep(delay).await;
            match failure {
                Failure::Error(kind) => Err(Error::new(kind).into()),
                Failure::Status500 => {
                    Ok(http::Response::builder().status(500).body(Body::empty())?)
                }
            }
        }
    });
    let cache = Cache::new(Default::default(), &Setup::default()).unwrap();
    Pipeline::builder()
        .layer(TimeoutLayer::deadline(Duration::from_secs(30)))
        .layer(HookLayer::plugin(cache))
        .service(upstream)
}

/// The status of the response, or of the error.
async fn status_of(stack: &Pipeline, path: &str) -> u16 {
    let mut req = http::Request::get(path).body(Body::empty()).unwrap();
    dgate_core::Exchange::ensure(&mut req);
    match stack.answer(req).await {
        Ok(response) => response.status().as_u16(),
        Err(error) => Error::classify(error).status().as_u16(),
    }
}

/// What happened to eight concurrent requests.
#[derive(Debug, PartialEq)]
struct Outcome {
    statuses: Vec<u16>,
    upstream_calls: usize,
    elapsed_seconds: u64,
}

/// Stores `/stored` and lets it expire. Then sends eight concurrent requests for `path`, while the
/// upstream fails as in [`stack_failing_after_first`].
async fn eight_requests_in_outage(path: &str, failure: Failure, delay: Duration) -> Outcome {
    let calls = Arc::new(AtomicUsize::new(0));
    let stack = stack_failing_after_first(failure, delay, calls.clone());
    status_of(&stack, "/stored").await;
    sleep(Duration::from_secs(61)).await;
    let started = Instant::now();
    let statuses = join_all((0..8).map(|_| status_of(&stack, path))).await;
    Outcome {
        statuses,
        // Without the call that stored the page.
        upstream_calls: calls.load(SeqCst) - 1,
        elapsed_seconds: started.elapsed().as_secs(),
    }
}

#[tokio::test(start_paused = true)]
async fn serves_expired_response_to_all_waiting_clients_after_one_failure() {
    let expected = Outcome {
        statuses: vec![200; 8],
        upstream_calls: 1,
        elapsed_seconds: 1,
    };
    for failure in [
        Failure::Status500,
        Failure::Error(ErrorKind::UpstreamConnect),
        Failure::Error(ErrorKind::UpstreamReset),
        Failure::Error(ErrorKind::NoEndpoint),
    ] {
        let outcome = eight_requests_in_outage("/stored", failure, Duration::from_secs(1)).await;
        assert_eq!(outcome, expected, "{failure:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn serves_expired_response_to_waiting_clients_just_before_deadline() {
    let outcome =
        eight_requests_in_outage("/stored", Failure::Status500, Duration::from_secs(99)).await;
    // The expired response is served shortly before the stack's deadline of 30 seconds.
    let expected = Outcome {
        statuses: vec![200; 8],
        upstream_calls: 1,
        elapsed_seconds: 29,
    };
    assert_eq!(outcome, expected);
}

#[tokio::test(start_paused = true)]
async fn shares_one_timeout_between_waiting_clients() {
    let expected = Outcome {
        statuses: vec![504; 8],
        upstream_calls: 1,
        elapsed_seconds: 1,
    };
    for kind in [ErrorKind::ConnectTimeout, ErrorKind::UpstreamTimeout] {
        let outcome =
            eight_requests_in_outage("/new", Failure::Error(kind), Duration::from_secs(1)).await;
        assert_eq!(outcome, expected, "{kind:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn does_not_share_error_response_between_waiting_clients() {
    let outcome =
        eight_requests_in_outage("/new", Failure::Status500, Duration::from_secs(1)).await;
    // Seven clients wait a second for the first one's 500, and then a second for their own.
    let expected = Outcome {
        statuses: vec![500; 8],
        upstream_calls: 8,
        elapsed_seconds: 2,
    };
    assert_eq!(outcome, expected);
}

#[tokio::test]
async fn serves_expired_response_after_plugin_or_service_timeout() {
    let timeout = json!({"name": "request-timeout", "config": {"timeout": "1s"}});
    // The route's plugins, and the service's `timeouts`.
    let cases = [
        (json!(["cache", timeout]), json!({})),
        (json!([timeout, "compress", "cache"]), json!({})),
        (json!(["cache"]), json!({"request": "1s"})),
    ];
    let assert_serves_stale = |(plugins, timeouts)| async move {
        let upstream = TestUpstream::with(|req| async move {
            if req.header("user-agent") == Some("hang") {
                std::future::pending::<()>().await;
            }
            page_with_age(61)
        });
        let mut bundle = proxy_with_plugins(upstream.url(), plugins);
        bundle["services"][0]["timeouts"] = timeouts;
        let rows = json!([
            ["GET /", 200],
            ["GET /\nUser-Agent: hang", 200, {"body": "old", "cache-status": "dgate; fwd=stale; detail=upstream_timeout"}],
        ]);
        assert_responses(&TestGateway::start(bundle), rows).await;
    };
    join_all(cases.map(assert_serves_stale)).await;
}

#[tokio::test]
async fn serves_expired_response_when_upstream_throttles() {
    let stale = json!({"body": "1", "cache-status": "dgate; fwd=stale; fwd-status=429"});
    let rows = json!([
        [format!("GET /\n{EXPIRED}"), 200],
        ["GET /\nStatus: 429\nSay-Cache-Control: max-age=600", 200, stale],
        ["GET /\nStatus: 429", 200, stale],
        ["GET /", 200, {"body": "4"}],
    ]);
    Site::with_cache(json!({})).assert_responses(rows).await;
}

#[tokio::test]
async fn keeps_fresh_response_when_reload_gets_cacheable_error() {
    let config = json!({"ttl_by_status": {"429": "1h", "500": "1h"}});
    let site = Site::with_cache(config);
    let fresh = "Say-Cache-Control: max-age=600";
    for status in [429, 500] {
        let failing = format!("Status: {status}\n{fresh}");
        site.assert_responses(json!([
            [format!("GET /{status}\n{fresh}"), 200],
            [format!("GET /{status}\nCache-Control: no-cache\n{failing}"), status],
            [format!("GET /{status}"), 200, {"cache-status": "dgate; hit"}],
            // Without a better response, the error is stored.
            [format!("GET /new/{status}\n{failing}"), status],
            [format!("GET /new/{status}"), status, {"cache-status": "dgate; hit"}],
        ]))
        .await;
    }
}

#[tokio::test]
async fn does_not_store_429_because_of_its_max_age() {
    let rows = json!([
        ["GET /\nStatus: 429\nSay-Cache-Control: max-age=600", 429],
        ["GET /", 200],
    ]);
    Site::with_cache(json!({})).assert_responses(rows).await;
}

#[tokio::test]
async fn prefers_expired_response_to_fallback() {
    let spare = header_driven_upstream();
    let stale = json!({"body": "1", "cache-status": "dgate; fwd=stale; detail=circuit_open"});
    let miss = json!({"cache-status": "dgate; fwd=miss"});
    for (fallback, after_write) in [
        (json!({"status": 200, "body": "[]"}), &stale),
        (json!({"service": "spare"}), &miss),
    ] {
        let upstream = header_driven_upstream();
        let mut bundle = proxy_with_plugins(
            upstream.url(),
            json!([cache_ignoring_controls(json!({"ttl": "1h"}))]),
        );
        let services = bundle["services"].as_array_mut().unwrap();
        services[0]["circuit_breaker"] =
            json!({"consecutive_failures": 1, "open_for": "1m", "fallback": fallback});
        services.push(json!({"name": "spare", "urls": [spare.url()]}));
        let rows = json!([
            [format!("GET /\n{EXPIRED}"), 200],
            // This failure opens the circuit.
            ["GET /broken\nStatus: 500", 500],
            ["GET /", 200, stale],
            // The spare service would respond with these statuses, but neither replaces the page.
            ["GET /\nStatus: 304", 200, stale],
            ["GET /\nStatus: 404", 200, stale],
            // Without an expired response, the client gets the fallback, which is not stored.
            ["GET /new", 200, miss],
            ["GET /new", 200, miss],
            // A write invalidates the page if the spare service handles it, but not if it only
            // gets the fixed response.
            ["POST /\n\nchange", 200],
            ["GET /", 200, after_write],
        ]);
        assert_responses(&TestGateway::start(bundle), rows).await;
    }
}

#[tokio::test(start_paused = true)]
async fn shares_timeout_only_between_requests_with_same_credentials() {
    for header in ["authorization", "cookie", "x-key"] {
        // Starting at 1 skips the successful first request.
        let calls = Arc::new(AtomicUsize::new(1));
        let stack = stack_failing_after_first(
            Failure::Error(ErrorKind::UpstreamTimeout),
            Duration::from_secs(1),
            calls.clone(),
        );
        let request_as = |user| {
            let req = http::Request::get("/").header(header, user);
            stack.answer(req.body(Body::empty()).unwrap())
        };
        // Ann's two requests share one upstream call and its timeout. Bob gets a call of his own.
        join_all(["ann", "ann", "bob"].map(request_as)).await;
        assert_eq!(calls.load(SeqCst) - 1, 2, "{header}");
    }
}

#[tokio::test(start_paused = true)]
async fn stores_refresh_that_ends_after_expired_response_was_served() {
    let upstream = service_fn(|_: Request| async {
        sleep(Duration::from_millis(950)).await;
        Ok::<_, BoxError>(page_with_age(0))
    });
    let cache = Cache::new(Default::default(), &Setup::default()).unwrap();
    let stack = Pipeline::builder()
        .layer(TimeoutLayer::deadline(Duration::from_secs(1)))
        .layer(HookLayer::plugin(cache))
        .service(upstream);

    // Each case has the seconds before a request, and its `Cache-Status`. The expired response is
    // served shortly before the deadline, while the slow refresh is still running.
    for (pause, status) in [
        (0, "dgate; fwd=miss; stored"),
        (61, "dgate; fwd=stale; detail=upstream_timeout"),
        (1, "dgate; hit"),
    ] {
        sleep(Duration::from_secs(pause)).await;
        let mut req = Request::new(Body::empty());
        dgate_core::Exchange::ensure(&mut req);
        let response = stack.answer(req).await.unwrap();
        assert_eq!(response.headers()["cache-status"], status);
    }
}

#[tokio::test]
async fn omits_cache_status_for_error_that_inner_plugin_converts() {
    let upstream = TestUpstream::echo();
    let mark_errors = json!({"errors": true, "set": {"headers": {"x-marked": "yes"}}});
    // The handler calls `guarded`, whose `key-auth` fails. Its `response-transform` turns that error
    // into a response, which must still count as a gateway error, without `Cache-Status`.
    let plugins = json!(["key-auth", {"name": "response-transform", "config": mark_errors}]);
    let source =
        "export const requestHandler = (ctx) => ctx.next(ctx.request, { service: 'guarded' });";
    let gateway = TestGateway::start(json!({
        "services": [{"name": "guarded", "urls": [upstream.url()], "plugins": plugins}],
        "modules": [{"name": "choose", "source": source}],
        "routes": [{"name": "all", "paths": ["/**"], "plugins": ["cache", "module/choose"]}],
    }));
    let rows = json!([["GET /", 401, {"x-marked": "yes", "cache-status": null}]]);
    assert_responses(&gateway, rows).await;
}
