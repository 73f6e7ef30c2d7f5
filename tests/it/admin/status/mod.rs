//! Tests of `GET /api/v1/status` and `dgate status`. The cluster, full-disk and ACME tests check
//! their own parts of the status.

mod certificates;
mod conditions;
mod figures;
mod lasting;
mod modules;
#[cfg(target_os = "linux")]
mod progress;
mod resource_traffic;
mod shared_engines;

use dgate_tests::cli::{assert_exit_code, assert_fails, assert_succeeds, client, json_output};
use dgate_tests::client::{Conn, DEADLINE, get, poll_until};
use dgate_tests::gateway::{call, proxy_to};
use dgate_tests::process::{Process, TestDir};
use dgate_tests::upstream::{ClosedPort, RawUpstream, TestUpstream};
use http::Response;
use serde_json::{Value, json};
use std::time::{Duration, SystemTime};

/// Calls the Admin API at a path below `/api/v1`, expects success, and returns the body.
async fn admin(process: &Process, method: &str, path: &str, body: Option<Value>) -> Value {
    let path = format!("/api/v1/{path}");
    let reply = call(process.admin_addr(), method, &path, &[], body).await;
    assert!(reply.status < 300, "{path}: {}", reply.text());
    serde_json::from_slice(&reply.body).unwrap_or_default()
}

/// Polls until the response contains `expected` at `pointer`, because a client may receive its
/// response before the request is counted.
async fn wait_for_value(
    process: &Process,
    path: &str,
    pointer: &str,
    expected: impl Into<Value>,
) -> Value {
    let expected = expected.into();
    let mut last = Value::Null;
    poll_until(DEADLINE, &format!("{pointer} is {expected}"), async || {
        last = admin(process, "GET", path, None).await;
        last.pointer(pointer) == Some(&expected)
    })
    .await;
    last
}

/// Responds with the status code in the last path segment, such as `/cart/500`, or else with 200.
fn status_by_path_upstream() -> TestUpstream {
    TestUpstream::with(async |request| {
        let status = request.path().rsplit('/').next().unwrap();
        let response = Response::builder().status(status.parse().unwrap_or(200));
        response.body("x".to_owned()).unwrap()
    })
}

fn url_of(port: &ClosedPort) -> String {
    format!("http://{}", port.addr())
}

/// Starts a gateway with HTTP, HTTPS, Admin API and status listeners.
fn start_with_all_listeners(upstream: &TestUpstream) -> Process {
    Process::start(json!({
        "proxy": {"tls": {"listen": "127.0.0.1:0", "self_signed": true}},
        "admin": {"status_listen": "127.0.0.1:0"},
        "resources": proxy_to(upstream.url()),
    }))
}

#[tokio::test]
async fn reports_healthy_gateway() {
    let upstream = status_by_path_upstream();
    let process = start_with_all_listeners(&upstream);
    let dir = client(&process);
    let status = json_output(&dir, &["status", "--exit-code"]);
    assert_eq!(status["health"], "ok");
    assert_eq!(status["version"], env!("CARGO_PKG_VERSION"));
    // There is no error rate before the first request.
    assert_eq!(status["traffic"]["error_rate"], Value::Null);
    assert_eq!(status["automatic_certificates"], false);
    let grants = [json!({"role": "admin", "namespaces": null, "hosts": []})];
    let caller = json!({"name": "admin", "auth": "none", "can_write": true, "grants": grants});
    assert_eq!(status["caller"], caller);
}

#[tokio::test]
async fn minimal_status_has_version_but_runs_no_checks() {
    let upstream = status_by_path_upstream();
    let process = start_with_all_listeners(&upstream);
    let headers = [("prefer", "return=minimal")];
    let reply = call(
        process.admin_addr(),
        "GET",
        "/api/v1/status",
        &headers,
        None,
    )
    .await;
    let status = reply.json();
    assert_eq!(status["version"], env!("CARGO_PKG_VERSION"));
    assert_eq!(status["summary"], "Problems were not checked");
    assert_eq!(status["notices"], json!([]));
}

#[tokio::test]
async fn lists_listeners() {
    let upstream = status_by_path_upstream();
    let process = start_with_all_listeners(&upstream);
    let status = json_output(&client(&process), &["status", "--exit-code"]);
    let listeners = status["listeners"].as_array().unwrap();
    let kinds: Vec<_> = listeners
        .iter()
        .map(|listener| json!([listener["role"], listener["tls"], listener["protocols"]]))
        .collect();
    let expected = json!([
        ["proxy", false, ["http/1.1", "h2c"]],
        ["proxy", true, ["http/1.1", "h2"]],
        ["admin", false, ["http/1.1"]],
        ["status", false, ["http/1.1"]],
    ]);
    assert_eq!(json!(kinds), expected);
    assert_eq!(listeners[0]["address"], process.addr().to_string());
}

#[tokio::test]
async fn status_listener_does_not_serve_admin_api() {
    let upstream = status_by_path_upstream();
    let process = start_with_all_listeners(&upstream);
    let status = admin(&process, "GET", "status", None).await;
    let mut listeners = status["listeners"].as_array().unwrap().iter();
    let listener = listeners
        .find(|listener| listener["role"] == "status")
        .unwrap();
    let status_listener = listener["address"].as_str().unwrap().parse().unwrap();

    assert_eq!(get(status_listener, "/api/v1/status").await.status, 404);
}

#[tokio::test]
async fn text_output_includes_traffic() {
    let upstream = status_by_path_upstream();
    let process = start_with_all_listeners(&upstream);
    for path in ["/200", "/200", "/404", "/500"] {
        get(process.addr(), path).await;
    }
    wait_for_value(&process, "status", "/traffic/requests", 4).await;
    let text = assert_succeeds(&client(&process), &["status"]);
    assert!(text.starts_with("All is well\n\n"), "{text}");
    for part in [
        "revision: 1 (1 route, 1 service, 0 modules)\n",
        "errors:   1 (25%), 1 client error, 1 upstream error\n",
        "http/1.1, h2 over TLS\n",
    ] {
        assert!(text.contains(part), "{part}: {text}");
    }
}

/// Starts a `watch_only` gateway that accepts this key from `ann`.
fn start_with_key(key: &str) -> Process {
    let auth = json!({"type": "key", "keys": [{"name": "ann", "key": key}]});
    Process::start(json!({"admin": {"auth": auth, "watch_only": true}}))
}

#[tokio::test]
async fn requires_key() {
    let process = start_with_key("the-key-of-ann-0123456789");
    for path in ["/api/v1/status", "/api/v1/stats/figures"] {
        assert_eq!(get(process.admin_addr(), path).await.status, 401);
    }
    let dir = client(&process);
    assert_fails(&dir, &["status", "--exit-code"], 1, &["key"]);
}

#[test]
fn reports_caller_without_revealing_key() {
    let key = "the-key-of-ann-0123456789";
    let process = start_with_key(key);

    let status = json_output(&client(&process), &["status", "--key", key]);
    let grants = [json!({"role": "admin", "namespaces": null, "hosts": []})];
    let caller = json!({"name": "ann", "auth": "key", "can_write": false, "grants": grants});
    assert_eq!(status["caller"], caller);
    assert!(!status.to_string().contains(key));
}

#[tokio::test]
async fn reports_dead_endpoint_despite_retries_until_removed() {
    let alive = status_by_path_upstream();
    let dead = ClosedPort::new();
    let mut resources = proxy_to(alive.url());
    resources["services"][0]["urls"] = json!([url_of(&dead), alive.url()]);
    let process = Process::start(json!({"resources": resources}));
    for _ in 0..4 {
        assert_eq!(get(process.addr(), "/").await.status, 200);
    }
    let status = wait_for_value(&process, "status", "/traffic/requests", 4).await;
    assert_eq!(status["summary"], "1 problem: 1 endpoint is down");
    let reason = std::net::TcpStream::connect(dead.addr())
        .unwrap_err()
        .to_string();
    let down = json!([{"namespace": "default", "service": "svc", "url": url_of(&dead), "state": "unreachable", "reason": reason}]);
    assert_eq!(status["endpoints_down"]["items"], down);
    // A retry hid the failed attempt from the client.
    assert_eq!(status["traffic"]["errors"], 0);
    assert_eq!(status["traffic"]["upstream_errors"], 1);
    // `--exit-code` reports the problem.
    assert_exit_code(client(&process).run(&["status", "--exit-code"]), 3);

    // The dead endpoint stays down when the service changes, until the endpoint is removed.
    let other = status_by_path_upstream();
    let urls = json!({"urls": [url_of(&dead), alive.url(), other.url()]});
    admin(&process, "PATCH", "service/default/svc", Some(urls)).await;
    let status = admin(&process, "GET", "status", None).await;
    assert_eq!(status["endpoints_down"]["items"], down);
    let urls = json!({"urls": [alive.url()]});
    admin(&process, "PATCH", "service/default/svc", Some(urls)).await;
    wait_for_value(&process, "status", "/health", "ok").await;
}

#[tokio::test]
async fn invalid_upload_is_not_endpoint_failure() {
    let upstream = RawUpstream::silent();
    let process = Process::start(json!({"resources": proxy_to(upstream.url())}));
    let mut conn = Conn::open(process.addr()).await;
    let head_and_first_chunk =
        "POST / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n1\r\na\r\n";
    conn.send(head_and_first_chunk).await;
    poll_until(DEADLINE, "the attempt", async || {
        upstream.connections() == 1
    })
    .await;

    // This is not a chunk size.
    conn.send("zz\r\n").await;
    assert_eq!(conn.read_response().await.status, 400);
    let status = wait_for_value(&process, "status", "/traffic/requests", 1).await;
    assert_eq!(status["summary"], "All is well");
    assert_eq!(status["traffic"]["upstream_errors"], 0);
}

#[tokio::test]
async fn endpoint_recovers_on_first_response() {
    let port = ClosedPort::new();
    let process = Process::start(json!({"resources": proxy_to(url_of(&port))}));
    assert_eq!(get(process.addr(), "/").await.status, 502);
    wait_for_value(&process, "status", "/health", "warning").await;
    let _upstream = port.open();
    assert_eq!(get(process.addr(), "/").await.status, 200);
    wait_for_value(&process, "status", "/health", "ok").await;
}

#[tokio::test]
async fn tracks_shared_endpoint_per_service() {
    let upstream = status_by_path_upstream();
    // Three services share one endpoint: `good` passes its health check, `sick` fails its health
    // check, and `cut` has a circuit breaker.
    let service = |name, health_path| json!({"name": name, "urls": [upstream.url()], "health_check": {"active": {"path": health_path, "interval": "100ms"}}});
    let breaker = json!({"consecutive_failures": 2, "scope": "service", "open_for": "1m"});
    let process = Process::start(json!({"resources": {
        "services": [service("good", "/200"), service("sick", "/500"),
            {"name": "cut", "urls": [upstream.url()], "circuit_breaker": breaker}],
        "routes": [{"name": "cut", "paths": ["/**"], "service": "cut"},
            {"name": "good", "paths": ["/good"], "service": "good"}, {"name": "sick", "paths": ["/sick"], "service": "sick"}],
    }}));

    // Two failures open the circuit of `cut`.
    for _ in 0..2 {
        get(process.addr(), "/500").await;
    }

    let down = json!([{"namespace": "default", "service": "sick", "url": upstream.url(), "state": "unhealthy",
        "reason": format!("health check returned status 500 Internal Server Error for GET /500 with Host {}", upstream.addr())}]);
    let status = wait_for_value(&process, "status", "/endpoints_down/items", down).await;
    let open = json!([{"namespace": "default", "service": "cut", "url": null, "state": "open"}]);
    assert_eq!(status["open_circuits"]["items"], open);
    let text = assert_succeeds(&client(&process), &["status"]);
    assert!(text.starts_with("2 problems: 1 endpoint is down; 1 circuit is open\n"));
    assert!(text.contains("\ndefault/cut  open\n"), "{text}");
}

#[tokio::test]
async fn busy_route_does_not_hide_broken_route() {
    let upstream = status_by_path_upstream();
    let mut resources = proxy_to(upstream.url());
    let cart = json!({"name": "cart", "paths": ["/cart/**"], "service": "svc"});
    resources["routes"].as_array_mut().unwrap().push(cart);
    let process = Process::start(json!({"resources": resources}));

    // Only 4% of all requests fail, but every request to `cart` does.
    for path in [["/200"; 120].as_slice(), &["/cart/500"; 5]].concat() {
        get(process.addr(), path).await;
    }
    let status = wait_for_value(&process, "status", "/traffic/requests", 125).await;
    assert_eq!(status["traffic"]["error_rate"], 0.04);
    assert_eq!(status["health"], "error");
    assert_eq!(
        status["summary"],
        "1 problem: route default/cart has errors"
    );
}

#[tokio::test]
async fn shows_truncated_rejection_without_escape_sequences() {
    let process = Process::start(json!({}));

    // Many invalid routes, whose unknown field contains a terminal escape sequence and markup.
    let routes: Vec<_> = (0..300)
        .map(|n| json!({"name": format!("r{n}"), "paths": ["/"], "\u{1b}[2J<b>": 1}))
        .collect();
    process.reload(json!({"resources": {"routes": routes}}));
    let status = wait_for_value(&process, "status", "/health", "error").await;
    let detail = status["problems"][0]["detail"].as_str().unwrap();
    assert!(detail.contains("<b>"), "{detail}");
    // The limit is 2,000 characters, plus an ellipsis.
    assert!(detail.chars().count() <= 2001, "{detail}");
    let text = assert_succeeds(&client(&process), &["status"]);
    assert!(text.starts_with("1 problem: the configuration was rejected\n"));
    assert!(text.contains("<b>") && !text.contains('\u{1b}'), "{text}");
}

#[tokio::test]
async fn reports_rejected_reload_until_next_success() {
    let process = Process::start(json!({}));
    let invalid_route = json!({"name": "r", "paths": ["/"], "unknown": 1});
    process.reload(json!({"resources": {"routes": [invalid_route]}}));
    wait_for_value(&process, "status", "/health", "error").await;

    process.reload(json!({}));
    wait_for_value(&process, "status", "/health", "ok").await;
}

#[tokio::test]
async fn lists_only_most_urgent_certificates() {
    let key = rcgen::KeyPair::generate().unwrap();
    // The first has expired, and the last is good for more than 30 days.
    // The names descend, so that the order by urgency differs from the order by name.
    let domains = (0..=31).map(|days| {
        let host = format!("d{days}.test");
        let mut params = rcgen::CertificateParams::new([host.clone()]).unwrap();
        let end = SystemTime::now() + Duration::from_secs(days * 86_400);
        params.not_after = (end - Duration::from_secs(3600)).into();
        let cert = params.self_signed(&key).unwrap().pem();
        json!({"name": format!("d{}", 99 - days), "patterns": [host], "cert": cert, "key": key.serialize_pem()})
    });
    let process = Process::start(json!({"resources": {"domains": domains.collect::<Vec<_>>()}}));
    let status = admin(&process, "GET", "status", None).await;
    let summary = "1 problem: 1 certificate has expired, 30 certificates expire within 30 days";
    assert_eq!(status["summary"], summary);
    assert_eq!(status["health"], "error");
    // The list shows 20 of the 31 certificates that have a problem.
    assert_eq!(status["certificates"]["items"][0]["name"], "d99");
    assert_eq!(status["certificates"]["items"][19]["name"], "d80");
    assert!(assert_succeeds(&client(&process), &["status"]).ends_with("… and 11 more\n"));
}

#[tokio::test]
async fn lists_manually_paused_rollout_without_problem() {
    let live = status_by_path_upstream();
    let next = status_by_path_upstream();
    let process = Process::start(json!({"resources": proxy_to(live.url())}));
    let changes = json!({"services": [{"name": "svc", "urls": [next.url()]}]});
    let rollout = json!({"changes": changes, "steps": ["10%", "50%"], "interval": "1h"});
    admin(&process, "POST", "rollout", Some(rollout)).await;
    admin(&process, "POST", "rollout/1/pause", None).await;

    // `--exit-code` would fail if the pause counted as a problem.
    let text = assert_succeeds(&client(&process), &["status", "--exit-code"]);
    let row = "\n1        default    paused  10%    1 of 2\n";
    assert!(text.ends_with(row), "{text}");

    // An aborted rollout is no longer listed.
    admin(&process, "POST", "rollout/1/abort", None).await;
    let status = admin(&process, "GET", "status", None).await;
    assert_eq!(status["rollouts"], json!({"items": [], "omitted": 0}));
}

#[test]
fn fails_for_non_dgate_server() {
    let server = TestUpstream::echo();
    let dir = TestDir::new().env("DGATE_ADMIN_API", &server.url());
    assert_fails(&dir, &["status", "--exit-code"], 1, &[]);
}

#[tokio::test]
async fn shows_owner_problems_until_withdrawn() {
    let process = Process::start(json!({}));
    let report = |problems: &[&str]| Some(json!({"owner": "docker", "problems": problems}));
    admin(
        &process,
        "POST",
        "status/problems",
        report(&["container blog: no port"]),
    )
    .await;
    let status = admin(&process, "GET", "status", None).await;
    assert_eq!(status["health"], "warning");
    assert_eq!(
        status["problems"][0]["detail"],
        "docker: container blog: no port"
    );

    // An empty report withdraws the owner's problems.
    admin(&process, "POST", "status/problems", report(&[])).await;
    assert_eq!(admin(&process, "GET", "status", None).await["health"], "ok");
}

#[tokio::test]
async fn warns_about_overdue_controller_report() {
    let process = Process::start(json!({}));
    // With 0 seconds, the next report is overdue immediately. A later report with more time, or
    // without a deadline, ends the warning.
    for (seconds, is_lost) in [
        (Some(0), true),
        (Some(3600), false),
        (Some(0), true),
        (None, false),
    ] {
        let report = json!({"owner": "docker", "problems": [], "lost_after_seconds": seconds});
        admin(&process, "POST", "status/problems", Some(report)).await;
        let problems = admin(&process, "GET", "status", None).await["problems"].to_string();
        assert_eq!(
            problems.contains("controller is lost"),
            is_lost,
            "{seconds:?}: {problems}"
        );
    }
}
