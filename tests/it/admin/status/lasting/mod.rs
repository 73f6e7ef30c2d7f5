//! Tests of failures that the gateway works around. A short one leaves the status healthy, a
//! lasting one raises a condition, and the recovery clears it.
//!
//! The tests of ACME, `oidc` and rollout notifications stage their own failures.

mod logs;
mod modules;
mod plugins;

use super::{admin, wait_for_value};
use dgate_tests::client::{DEADLINE, get, poll_until};
use dgate_tests::process::Process;
use dgate_tests::upstream::{TestProxy, TestUpstream};
use serde_json::{Value, json};
use std::sync::Arc;
use std::sync::atomic::{AtomicU16, Ordering::SeqCst};

/// An upstream whose status a test can change. It starts with 200.
struct Dependency {
    upstream: TestUpstream,
    status: Arc<AtomicU16>,
}

impl Dependency {
    fn start() -> Self {
        Self::responding(&[], "")
    }

    fn responding(headers: &'static [(&str, &str)], body: &'static str) -> Self {
        let status = Arc::new(AtomicU16::new(200));
        let current = status.clone();
        let upstream = TestUpstream::with(move |_| {
            let mut response = http::Response::builder().status(current.load(SeqCst));
            for (name, value) in headers {
                response = response.header(*name, *value);
            }
            std::future::ready(response.body(body).unwrap())
        });
        Self { upstream, status }
    }

    fn url(&self) -> String {
        self.upstream.url()
    }

    fn respond_with(&self, status: u16) {
        self.status.store(status, SeqCst);
    }
}

/// The details of all problems with this code.
async fn detail(gateway: &Process, code: &str) -> Option<String> {
    let status = admin(gateway, "GET", "status", None).await;
    let problems = status["problems"].as_array().unwrap().iter();
    problems
        .filter(|problem| problem["code"] == code)
        .map(|problem| problem["detail"].as_str().unwrap().to_owned())
        .reduce(|all, next| all + &next)
}

async fn assert_healthy(gateway: &Process) {
    let status = admin(gateway, "GET", "status", None).await;
    assert_eq!(status["problems"], json!([]));
}

/// Repeats `attempt` until the condition is raised, and checks that its detail contains `expected`.
async fn repeat_until_raised(
    gateway: &Process,
    code: &str,
    expected: &str,
    attempt: impl AsyncFn(),
) {
    let mut found = None;
    poll_until(DEADLINE, code, async || {
        attempt().await;
        found = detail(gateway, code).await;
        found.is_some()
    })
    .await;
    let found = found.unwrap();
    assert!(found.contains(expected), "{found}");
}

/// Repeats `attempt` until the status has no problem.
async fn repeat_until_healthy(gateway: &Process, attempt: impl AsyncFn()) {
    poll_until(DEADLINE, "the recovery", async || {
        attempt().await;
        admin(gateway, "GET", "status", None).await["health"] == "ok"
    })
    .await;
}

/// Stages one failure of the dependency, then a lasting one with this status, and the recovery.
async fn assert_reports_outage(
    gateway: &Process,
    (dependency, status): (&Dependency, u16),
    (code, expected_detail): (&str, &str),
    attempt: impl AsyncFn(),
) {
    attempt().await;
    dependency.respond_with(status);
    attempt().await;
    assert_healthy(gateway).await;
    repeat_until_raised(gateway, code, expected_detail, &attempt).await;
    dependency.respond_with(200);
    repeat_until_healthy(gateway, &attempt).await;
}

async fn assert_status(gateway: &Process, path: &str, expected: u16) {
    let response = get(gateway.addr(), path).await;
    assert_eq!(response.status, expected, "{}", response.text());
}

/// The route `all`, which serves every path with these plugins.
fn route_with(plugins: Value) -> Value {
    json!([{"name": "all", "paths": ["/**"], "plugins": plugins}])
}

async fn assert_removing_route_clears_problem(gateway: &Process) {
    admin(gateway, "DELETE", "route/default/all", None).await;
    wait_for_value(gateway, "status", "/health", "ok").await;
}

fn start_with_service(service: Value) -> Process {
    let route = json!({"name": "all", "paths": ["/**"], "service": "svc"});
    Process::start(json!({"resources": {"services": [service], "routes": [route]}}))
}

#[tokio::test]
async fn reports_endpoint_whose_errors_a_backup_hides() {
    for status in [503, 429] {
        let primary = Dependency::start();
        let backup = Dependency::start();
        let urls = json!([primary.url(), {"url": backup.url(), "backup": true}]);
        let retry = json!({"attempts": 1, "on": [status]});
        let gateway = start_with_service(json!({"name": "svc", "urls": urls, "retry": retry}));
        let expected = format!("{} of service default/svc: status {status}", primary.url());
        let request = async || assert_status(&gateway, "/", 200).await;
        let condition = ("endpoints_failing", &*expected);
        assert_reports_outage(&gateway, (&primary, status), condition, request).await;
    }
}

#[tokio::test]
async fn does_not_report_endpoint_whose_responses_reach_clients() {
    let upstream = Dependency::start();
    let gateway = start_with_service(json!({"name": "svc", "urls": [upstream.url()]}));
    for (status, requests, summary) in [
        (429, 10, "All is well"),
        (500, 20, "1 problem: route default/all has errors"),
    ] {
        upstream.respond_with(status);
        for _ in 0..10 {
            assert_status(&gateway, "/", status).await;
        }
        let status = wait_for_value(&gateway, "status", "/traffic/requests", requests).await;
        assert_eq!(status["summary"], summary);
    }
}

#[tokio::test]
async fn reports_outbound_proxy_that_fails_requests_or_health_checks() {
    const CODE: &str = "outbound_proxy_failing";
    let primary = Dependency::start();
    let backup = Dependency::start();
    for has_checks in [false, true] {
        let proxy = TestProxy::start();
        proxy.require("Basic other");
        let mut service = json!({
            "name": "svc",
            "urls": [primary.url(), {"url": backup.url(), "backup": true}],
            "outbound_proxy": {
                "url": proxy.url(), "username": "a", "password": "${secret:proxy}",
                "no_proxy": [backup.upstream.addr().to_string()],
            },
        });
        if has_checks {
            service["health_check"] = json!({"active": {"interval": "50ms"}});
        }
        let gateway = Process::start(json!({"resources": {
            "secrets": [{"name": "proxy", "data": "hunter2"}],
            "services": [service],
            "routes": [{"name": "all", "paths": ["/**"], "service": "svc"}],
        }}));
        let attempt = async || {
            if !has_checks {
                assert_status(&gateway, "/", 200).await;
            }
        };
        repeat_until_raised(&gateway, CODE, "GET returned 407", &attempt).await;
        proxy.require("Basic YTpodW50ZXIy");
        repeat_until_healthy(&gateway, &attempt).await;
    }
}
