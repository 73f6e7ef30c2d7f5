//! Tests of client commands when the address of the Admin API leads to something else: a login
//! page, a failing proxy, or a gateway of another release.

use super::*;
use dgate_tests::upstream::TestUpstream;
use http::{Response, StatusCode};

/// A server that sends this response to every request.
fn fixed_response_server(
    status: StatusCode,
    content_type: &'static str,
    body: &'static str,
) -> TestUpstream {
    TestUpstream::with(move |_| async move {
        let response = Response::builder()
            .status(status)
            .header("content-type", content_type);
        response.body(body.to_owned()).unwrap()
    })
}

/// A gateway's response to the version check.
fn status_response() -> Response<String> {
    let response = Response::builder().header("x-dgate-revision", "1");
    response.body(r#"{"version": "4.0.0"}"#.to_owned()).unwrap()
}

/// Commands that read nothing but the version before their write.
const DIRECT_WRITES: [&[&str]; 5] = [
    &["apply", "-f", "a.yaml"],
    &["put", "namespace", "shop"],
    &["patch", "namespace", "shop", "tags=a"],
    &["delete", "namespace", "shop"],
    &["rollback", "1"],
];

/// Commands whose first request changes nothing.
const READING_COMMANDS: [&[&str]; 4] = [
    &["plugin", "remove", "namespace", "shop", "cors"],
    &["diff", "-f", "a.yaml"],
    &["list", "namespaces"],
    &["export"],
];

/// A directory in which commands use `server` as their Admin API.
fn client_of(server: &TestUpstream) -> TestDir {
    TestDir::new()
        .file("a.yaml", "namespaces: [{ name: shop }]\n")
        .env("DGATE_ADMIN_API", &server.url())
}

#[test]
fn rejects_successful_response_that_is_not_from_gateway() {
    for (content_type, body) in [
        ("text/html", "<html>Please sign in</html>"),
        ("application/json", r#"{"ok": true, "items": []}"#),
        ("application/json", ""),
    ] {
        let server = fixed_response_server(StatusCode::OK, content_type, body);
        for args in DIRECT_WRITES.into_iter().chain(READING_COMMANDS) {
            assert_fails(
                &client_of(&server),
                args,
                1,
                &["not from a gateway", "--admin"],
            );
        }
        assert_fails(
            &client_of(&server),
            &["logs", "-f"],
            1,
            &["not from a gateway"],
        );
        assert_fails(&client_of(&server), &["healthcheck"], 1, &["--admin"]);
    }
}

#[test]
fn reports_unknown_outcome_after_proxy_error() {
    for status in [
        StatusCode::GATEWAY_TIMEOUT,
        StatusCode::BAD_GATEWAY,
        StatusCode::SERVICE_UNAVAILABLE,
    ] {
        let server = TestUpstream::with(move |request| async move {
            if request.method == "GET" {
                return status_response();
            }
            let response = Response::builder().status(status);
            response.body("<html>sorry</html>".to_owned()).unwrap()
        });
        for args in DIRECT_WRITES {
            let output = assert_exit_code(client_of(&server).run(args), 1);
            let warns_of_unknown_outcome = output
                .stderr
                .contains("the change may have been applied anyway");
            assert!(
                warns_of_unknown_outcome && !output.stderr.contains("nothing was changed"),
                "{args:?}: {output:?}"
            );
        }
    }
}

/// Mocks a gateway of another release below the base path `/gate`. It responds to `path` with
/// `body`, and to any other endpoint or any query with 403.
fn gateway_of_other_release(path: &'static str, body: Value) -> (TestUpstream, TestDir) {
    let server = TestUpstream::with(move |request| {
        let is_known = request.path() == format!("/gate{path}");
        let response = Response::builder()
            .status(if is_known { 200 } else { 403 })
            .header("x-dgate-revision", "1")
            .body(body.to_string());
        async move { response.unwrap() }
    });
    let dir = client_of(&server).env("DGATE_ADMIN_API", &format!("{}/gate", server.url()));
    (server, dir)
}

#[test]
fn healthcheck_keeps_base_path() {
    let (_server, dir) = gateway_of_other_release("/readyz", json!({"ready": true, "checks": {}}));
    assert_succeeds(&dir, &["healthcheck"]);
}

#[test]
fn stats_tolerates_unknown_fields() {
    // This release does not know `future_field`.
    let latency = json!({"p50": null, "p90": null, "p99": null, "unit": "seconds"});
    let stats = json!({
        "since": "2026-01-31T12:00:00Z", "routes": [], "services": [], "endpoints": [], "modules": [], "future_field": 1,
        "namespaces": [{"name": "shop", "requests": 7, "errors": 0, "latency": latency, "future_field": 2}],
    });
    let (_server, dir) = gateway_of_other_release("/api/v1/stats", stats.clone());
    assert_eq!(json_output(&dir, &["stats"]), stats);
    assert!(assert_succeeds(&dir, &["stats"]).starts_with("NAMESPACE"));
}
