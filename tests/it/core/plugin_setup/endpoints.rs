//! Tests of the Admin API endpoints that a plugin registers with `Setup::admin`.

use super::*;
use bytes::Bytes;
use dgate::{Admin, Error, ErrorKind, FieldError, Guard};
use dgate_tests::client::send_raw;
use dgate_tests::gateway::call;

/// Responds to an Admin request with its method, URI and body length, or fails as its path says.
struct Probe;

#[plugin]
impl Plugin for Probe {
    const NAME: &'static str = "probe";
    type Config = ();
    fn new((): (), setup: &Setup) -> Result<Self, BoxError> {
        setup.admin(handle_admin_request);
        Ok(Self)
    }
    fn guard(&self, _: &Exchange, _: &mut Request) -> Flow<Guard> {
        Ok(Guard::Passed)
    }
}

async fn handle_admin_request(req: http::Request<Bytes>) -> Result<String, BoxError> {
    match req.uri().path() {
        "/panic" => panic!("an internal detail"),
        "/error" => Err("an internal detail".into()),
        "/field" => Err(FieldError::new("/size", "too large").into()),
        "/number" => Ok(serde_json::from_slice::<u32>(req.body())?.to_string()),
        "/record" => Ok(serde_json::from_str::<u32>("an internal detail")?.to_string()),
        "/unknown" => Err(Error::new(ErrorKind::NoRoute).into()),
        _ => Ok(format!(
            "{} {} {}",
            req.method(),
            req.uri(),
            req.body().len()
        )),
    }
}

fn probe_gateway() -> TestGateway {
    with_plugin::<Probe>(json!({"routes": [hello_route("a", vec![json!({"name": "probe"})])]}))
}

#[tokio::test]
async fn serves_endpoint_while_plugin_is_configured() {
    let gateway = probe_gateway();
    let path = "/api/v1/plugin/probe/plugin/a%2Fb/c/d/e?tag=x";
    let response = gateway.admin("POST", path, Some(json!([1]))).await;
    // The endpoint gets the method, the rest of the URI, and the three bytes of `[1]`.
    assert_eq!(response.text(), "POST /plugin/a%2Fb/c/d/e?tag=x 3");

    // The plugin loses its endpoint with its last instance.
    gateway
        .apply(json!({"routes": [hello_route("a", vec![])]}))
        .await;
    assert_eq!(gateway.admin("POST", path, None).await.status, 404);
}

#[tokio::test]
async fn responds_404_for_plugin_without_endpoint() {
    let gateway = probe_gateway();
    let response = gateway.admin("GET", "/api/v1/plugin/mock/a", None).await;
    assert_eq!(response.status, 404);
}

#[tokio::test]
async fn turns_failure_into_error_response_without_details() {
    let gateway = probe_gateway();
    for (path, status) in [
        ("panic", 500),
        ("error", 500),
        ("record", 500),
        ("field", 422),
        ("unknown", 404),
    ] {
        let path = format!("/api/v1/plugin/probe/{path}");
        let response = gateway.admin("GET", &path, None).await;
        assert_eq!(response.json()["status"], status, "{path}");
        assert!(!response.text().contains("internal detail"), "{path}");
    }
}

#[tokio::test]
async fn rejects_malformed_and_mistyped_json_as_client_errors() {
    let gateway = probe_gateway();
    for (body, status) in [("7", 200), ("{", 400), ("7,", 400), ("", 400), ("[]", 422)] {
        let request = format!(
            "POST /api/v1/plugin/probe/number HTTP/1.1\r\nHost: {}\r\nContent-Type: application/json\r\n\
             Content-Length: {}\r\n\r\n{body}",
            gateway.admin_addr(),
            body.len()
        );
        let response = send_raw(gateway.admin_addr(), &request).await;
        assert_eq!(response.status, status, "{body}: {}", response.text());
    }
}

#[tokio::test]
async fn keeps_serving_admin_api_after_endpoint_fails() {
    let gateway = probe_gateway();
    for failure in ["panic", "error", "field", "unknown"] {
        let failing_path = format!("/api/v1/plugin/probe/{failure}");
        gateway.admin("GET", &failing_path, None).await;
        for path in [
            "/api/v1/plugin/probe/fine",
            "/api/v1/plugin",
            "/api/v1/route",
        ] {
            assert_eq!(
                gateway.admin("GET", path, None).await.status,
                200,
                "{path} after {failure}"
            );
        }
    }
}

#[tokio::test]
async fn applies_key_body_limit_and_watch_only_mode_of_admin_listener() {
    const KEY: &str = "a key of the test, long enough";
    let gateway = probe_gateway();
    let path = "/api/v1/plugin/probe/x";
    let admin = || Admin::on("127.0.0.1:0").token(KEY);
    let size_limited = admin().max_body("1KiB".parse().unwrap());
    let size_limited = size_limited.start(gateway.gateway()).await.unwrap();
    let watch_only = admin().watch_only().start(gateway.gateway()).await.unwrap();
    let key = [("X-DGate-Key", KEY)];
    let over_limit = Some(json!("x".repeat(1100)));

    for (admin, method, headers, body, status) in [
        (&size_limited, "GET", &[][..], None, 401),
        (&size_limited, "PUT", &key[..], None, 200),
        (&size_limited, "PUT", &key[..], over_limit, 413),
        (&watch_only, "GET", &key[..], None, 200),
        (&watch_only, "DELETE", &key[..], None, 403),
    ] {
        let response = call(admin.address(), method, path, headers, body).await;
        assert_eq!(response.status, status, "{method}: {}", response.text());
    }
}
