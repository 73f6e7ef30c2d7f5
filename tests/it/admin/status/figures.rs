//! Tests of `/api/v1/stats/figures`, which provides the dashboard's recent request statistics.

use super::{admin, status_by_path_upstream, wait_for_value};
use axum_core::body::Body;
use bytes::Bytes;
use dgate_tests::client::{Conn, DEADLINE, get, poll_until};
use dgate_tests::gateway::{call, proxy_to};
use dgate_tests::process::Process;
use dgate_tests::upstream::{RawUpstream, TestUpstream};
use http::{HeaderMap, Response};
use http_body::Frame;
use serde_json::{Value, json};
use std::sync::Arc;
use std::time::{Duration, Instant};

// gRPC status codes.
const OK: u16 = 0;
const NOT_FOUND: u16 = 5;
const INTERNAL: u16 = 13;
const UNAVAILABLE: u16 = 14;

const STATS_PATH: &str = "stats/figures";
const REQUEST: &str = "GET / HTTP/1.1\r\nHost: localhost\r\n\r\n";

async fn wait_for_request_count(process: &Process, requests: u64) -> Value {
    wait_for_value(process, STATS_PATH, "/total/requests", requests).await
}

fn number(value: &Value) -> f64 {
    value.as_f64().unwrap_or_else(|| panic!("{value}"))
}

/// Responds to `/grpc-*` with a gRPC status, which is in the headers for `/grpc-head` and otherwise
/// in the trailers. Any other path is an HTTP status code, such as `/404`.
fn http_and_grpc_upstream() -> TestUpstream {
    TestUpstream::with(async |request| {
        let grpc_status =
            |code: u16| HeaderMap::from_iter([("grpc-status".parse().unwrap(), code.into())]);
        let mut response = Response::builder().header("content-type", "application/grpc");
        let empty_message = Frame::data(Bytes::from_static(&[0; 5]));
        let last = match request.path() {
            "/grpc-head" => {
                response
                    .headers_mut()
                    .unwrap()
                    .extend(grpc_status(UNAVAILABLE));
                return response.body(Body::empty()).unwrap();
            }
            "/grpc-internal" => Frame::trailers(grpc_status(INTERNAL)),
            "/grpc-not-found" => Frame::trailers(grpc_status(NOT_FOUND)),
            "/grpc-ok" => Frame::trailers(grpc_status(OK)),
            path => return response.status(&path[1..]).body(Body::empty()).unwrap(),
        };
        let frames = [empty_message, last].map(Ok::<_, std::convert::Infallible>);
        let body = http_body_util::StreamBody::new(futures_util::stream::iter(frames));
        response.body(Body::new(body)).unwrap()
    })
}

#[tokio::test]
async fn route_and_rollout_classify_errors_alike() {
    let live = status_by_path_upstream();
    let next = http_and_grpc_upstream();
    let process = Process::start(json!({"resources": proxy_to(live.url())}));
    let changes =
        json!({"services": [{"name": "svc", "urls": [format!("h2c://{}", next.addr())]}]});
    let rollout = json!({"changes": changes, "steps": ["100%"], "interval": "1h"});
    admin(&process, "POST", "rollout", Some(rollout)).await;
    for path in [
        "/200",
        "/404",
        "/500",
        "/grpc-ok",
        "/grpc-head",
        "/grpc-internal",
        "/grpc-not-found",
    ] {
        get(process.addr(), path).await;
    }
    let figures = wait_for_request_count(&process, 7).await;
    let rollout = admin(&process, "GET", "rollout/1", None).await;
    let route = &figures["failing"]["items"][0];
    assert_eq!(route["route"], "all");
    // 500, `UNAVAILABLE` and `INTERNAL` are errors. 404 and `NOT_FOUND` are client errors.
    for (name, count) in [("requests", 7), ("errors", 3), ("client_errors", 2)] {
        assert_eq!(rollout["figures"]["candidate"][name], count, "{rollout}");
        assert_eq!(route["figures"][name], count, "{name}: {route}");
    }
}

#[tokio::test]
async fn counts_broken_response_but_not_disconnect_as_error() {
    let broken = RawUpstream::with_response("HTTP/1.1 200 OK\r\nContent-Length: 100\r\n\r\npart");
    let silent = RawUpstream::silent();
    let process = Process::start(json!({"resources": proxy_to(silent.url())}));

    // A client that disconnects is not an error.
    let mut conn = Conn::open(process.addr()).await;
    conn.send(REQUEST).await;
    poll_until(DEADLINE, "the request", async || silent.connections() == 1).await;
    conn.reset();
    let figures = wait_for_request_count(&process, 1).await;
    assert_eq!(figures["total"]["error_rate"], 0.0);
    assert_eq!(figures["failing"]["items"], json!([]));

    // A response that breaks off is an error.
    let urls = json!({"urls": [broken.url()]});
    admin(&process, "PATCH", "service/default/svc", Some(urls)).await;
    let mut conn = Conn::open(process.addr()).await;
    conn.send(REQUEST).await;
    assert!(conn.try_response().await.is_err());
    // The first request still counts after the service has changed, so one of two has failed.
    let figures = wait_for_request_count(&process, 2).await;
    assert_eq!(figures["busiest"]["items"][0]["figures"]["error_rate"], 0.5);
}

/// Expects two redirects, one 4xx and one 5xx. A history step lasts five seconds, so each request
/// adds up to 0.2 per second.
fn assert_history_has_rate_of_each_status_class(figures: &Value) {
    let history = figures["history"].as_array().unwrap();
    let rate = |name: &str| -> f64 {
        history
            .iter()
            .map(|step| number(&step["per_second"][name]))
            .sum()
    };
    assert!(rate("3xx") > 0.0 && rate("3xx") <= 0.4, "{figures}");
    for name in ["4xx", "5xx", "errors", "upstream_errors"] {
        assert!(rate(name) > 0.0 && rate(name) <= 0.2, "{name}: {figures}");
    }
}

#[tokio::test]
async fn open_stream_distorts_neither_history_nor_latency() {
    let plain = status_by_path_upstream();
    // This upstream keeps an event stream open until `end` is notified.
    let end = Arc::new(tokio::sync::Notify::new());
    let ended = end.clone();
    let stream = RawUpstream::start(move |mut conn| {
        let ended = ended.clone();
        async move {
            conn.read_head().await?;
            let head = "HTTP/1.1 200 OK\r\nContent-Type: text/event-stream\r\nTransfer-Encoding: chunked\r\n\r\n";
            conn.write(format!("{head}1\r\n:\r\n")).await?;
            ended.notified().await;
            conn.write("0\r\n\r\n").await?;
            conn.close().await
        }
    });
    let process = Process::start(json!({"resources": {
        "services": [{"name": "plain", "urls": [plain.url()]}, {"name": "stream", "urls": [stream.url()]}],
        "routes": [{"name": "plain", "paths": ["/p/**"], "service": "plain"}, {"name": "stream", "paths": ["/"], "service": "stream"}],
    }}));
    for path in ["/p/302", "/p/302", "/p/500", "/nowhere"] {
        get(process.addr(), path).await;
    }
    wait_for_request_count(&process, 4).await;
    let mut conn = Conn::open(process.addr()).await;
    let sent = Instant::now();
    conn.send(REQUEST).await;
    conn.read_head().await;
    let until_head = sent.elapsed();

    // The history advances while the stream is open.
    let steps = async || admin(&process, "GET", STATS_PATH, None).await["history"].take();
    let step_count = steps().await.as_array().unwrap().len();
    poll_until(DEADLINE, "a step", async || {
        !steps().await[step_count].is_null()
    })
    .await;
    end.notify_one();
    let figures = wait_for_request_count(&process, 5).await;
    assert_history_has_rate_of_each_status_class(&figures);

    // The stream's latency is the time until its head, not until its end.
    let route = &figures["busiest"]["items"][1];
    assert_eq!(route["route"], "stream");
    assert_eq!(figures["busiest"]["omitted"], 0);
    let p99 = number(&route["figures"]["latency_p99_ms"]);
    assert!(p99 <= until_head.as_secs_f64() * 1000.0, "{route}");
}

#[tokio::test]
async fn large_configuration_has_truncated_lists_but_exact_figures() {
    let route = |n: usize| {
        let mock = json!({"name": "mock", "config": {"status": if n < 12 { 500 } else { 200 }}});
        json!({"name": format!("r{n:02}"), "paths": [format!("/{n}")], "plugins": [mock]})
    };
    let routes: Vec<_> = (0..1000).map(route).collect();
    let process = Process::start(json!({"resources": {"routes": routes}}));

    // Of the 40 requested routes, the first 12 fail. Only 10 busy routes are listed. The extra
    // requests put `r30` and `r11` at the top.
    for n in (0..40).chain([30, 30, 11]) {
        get(process.addr(), &format!("/{n}")).await;
    }
    let figures = wait_for_request_count(&process, 43).await;
    for (list, top_three, listed, omitted) in [
        ("busiest", ["r30", "r11", "r00"], 10, 30),
        ("failing", ["r11", "r00", "r01"], 12, 0),
    ] {
        let items = figures[list]["items"].as_array().unwrap();
        let names: Vec<_> = items
            .iter()
            .map(|item| item["route"].as_str().unwrap())
            .collect();
        assert_eq!(names.len(), listed, "{list}");
        assert_eq!(&names[..3], &top_three[..], "{list}");
        assert_eq!(figures[list]["omitted"], omitted, "{list}");
    }

    // A route that only fails has no latency, rather than a good one.
    assert!(figures["failing"]["items"][0]["figures"]["latency_p50_ms"].is_null());

    // The totals include omitted routes. `r11` has failed twice, and `r30` has three requests.
    let stats = admin(&process, "GET", "stats", None).await;
    assert_eq!(stats["figures"]["total"]["errors"], 13);
    assert_eq!(stats["routes"][30]["figures"]["requests"], 3);
}

#[tokio::test]
async fn change_invalidates_cached_status_of_large_configuration() {
    let route = |n: usize| json!({"name": format!("r{n}"), "paths": [format!("/{n}")], "plugins": ["mock"]});
    let routes: Vec<_> = (0..1000).map(route).collect();
    let process = Process::start(json!({"resources": {"routes": routes}}));

    // This read caches the status.
    wait_for_value(&process, "status", "/resources/routes", 1000).await;
    let path = "/api/v1/route/default/r999";
    call(process.admin_addr(), "DELETE", path, &[], None).await;
    let status = admin(&process, "GET", "status", None).await;
    assert_eq!(status["resources"]["routes"], 999);
}

#[test]
fn percentiles_are_precise_at_every_scale() {
    for base_micros in [80_u64, 1_001, 100_000, 1_000_001, 600_000_000] {
        let tally = dgate_core::metrics::Tally::default();
        let micros = |percent: u64| base_micros * percent / 100;
        // Of 100 latencies, `count` are `percent` of the base.
        for (count, percent) in [(50, 100), (40, 105), (9, 110), (1, 300)] {
            let succeeded = true;
            (0..count).for_each(|_| tally.ended(succeeded, Duration::from_micros(micros(percent))));
        }
        for (quantile, percent) in [(0.0, 100), (0.5, 100), (0.9, 105), (0.99, 110), (1.0, 300)] {
            let estimated_micros = tally.read().quantile(quantile).unwrap() * 1e6;
            let ratio = estimated_micros / micros(percent) as f64;
            // An estimate may be up to 1/32 too low, but not too high.
            assert!(
                (0.968..1.0001).contains(&ratio),
                "{base_micros}, {quantile}: {ratio}"
            );
        }
    }
}
