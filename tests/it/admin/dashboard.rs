//! Tests of how the Admin API serves the dashboard, guards its origin, and provides the changes of
//! its rollout page. `tests/node/dashboard.test.js` uses the page in a browser.

use dgate_tests::client::{Reply, send_raw};
use dgate_tests::gateway::{TestGateway, call, proxy_to};
use dgate_tests::process::{Process, TestDir};
use serde_json::{Value, json};
use std::io::Read;
use std::net::SocketAddr;

const KEY: &str = "key-of-ci-1234567890";

async fn get(admin: SocketAddr, path: &str, headers: &[(&str, &str)]) -> Reply {
    call(admin, "GET", path, headers, None).await
}

/// The path of the page's script.
async fn script_path(admin: SocketAddr) -> String {
    let page = get(admin, "/", &[]).await.text();
    let link = page.split('"').find(|part| part.ends_with("/main.ts"));
    format!("/{}", link.expect("the page has a script"))
}

/// The status of a write with these header lines.
async fn status_of_write(admin: SocketAddr, lines: &str) -> u16 {
    let request =
        format!("POST /api/v1/apply HTTP/1.1\r\n{lines}\r\nContent-Length: 2\r\n\r\n{{}}");
    send_raw(admin, request).await.status
}

fn start_with_key(mut admin: Value) -> Process {
    admin["auth"] = json!({"type": "key", "keys": [{"name": "ci", "key": KEY}]});
    Process::start(json!({"admin": admin}))
}

#[tokio::test]
async fn page_rejects_post() {
    let process = start_with_key(json!({}));
    let admin = process.admin_addr();
    let posted = call(admin, "POST", "/", &[("X-DGate-Key", KEY)], None).await;
    assert_eq!(posted.status, 405);
}

#[tokio::test]
async fn page_is_public_but_api_requires_authentication() {
    let process = start_with_key(json!({}));
    let admin = process.admin_addr();
    let page = get(admin, "/?from=mail", &[]).await;
    assert_eq!(page.status, 200);
    assert_eq!(
        page.header("content-type"),
        Some("text/html; charset=utf-8")
    );

    let rejected = get(admin, "/api/v1/status", &[]).await;
    assert_eq!(
        (rejected.status, &rejected.json()["auth"]),
        (401, &json!("key"))
    );
}

#[tokio::test]
async fn page_has_strict_content_security_policy() {
    let gateway = TestGateway::start(json!({}));
    let admin = gateway.admin_addr();
    let page = get(admin, "/", &[]).await;
    let policy = page.header("content-security-policy").unwrap_or_default();
    assert!(policy.contains("default-src 'none'"), "{policy}");
    assert!(policy.contains("frame-ancestors 'none'"), "{policy}");
    assert!(!policy.contains("unsafe"), "{policy}");
}

#[tokio::test]
async fn allowlist_applies_to_page() {
    let process = start_with_key(json!({"allow": ["192.0.2.0/24"]}));
    let response = get(process.admin_addr(), "/", &[]).await;
    assert_eq!(
        (response.status, &response.json()["code"]),
        (403, &json!("forbidden"))
    );
}

#[tokio::test]
async fn serves_script_as_immutable_but_page_with_no_cache() {
    let gateway = TestGateway::start(json!({}));
    let admin = gateway.admin_addr();
    assert_eq!(
        get(admin, "/", &[]).await.header("cache-control"),
        Some("no-cache")
    );
    let path = script_path(admin).await;
    let file = get(admin, &path, &[]).await;
    assert_eq!(
        file.header("cache-control"),
        Some("max-age=31536000, immutable")
    );
    assert_eq!(
        file.header("content-type"),
        Some("text/javascript; charset=utf-8")
    );
}

#[tokio::test]
async fn unknown_assets_get_uncached_404() {
    let gateway = TestGateway::start(json!({}));
    let admin = gateway.admin_addr();
    let path = script_path(admin).await;
    for unknown in [
        // The script of another release, and source files that are not assets.
        "/dashboard/0123456789abcdef/main.ts".to_owned(),
        path.replace("main.ts", "index.html"),
        path.replace("main.ts", "tsconfig.json"),
        path.replace("main.ts", "../mod.rs"),
    ] {
        let response = get(admin, &unknown, &[]).await;
        let actual = (response.status, response.header("cache-control"));
        assert_eq!(actual, (404, Some("no-store")), "{unknown}");
    }
}

#[tokio::test]
async fn compresses_only_for_clients_that_accept_it() {
    let gateway = TestGateway::start(json!({}));
    let admin = gateway.admin_addr();
    let path = script_path(admin).await;
    let plain = get(admin, &path, &[]).await.text();

    for codings in ["gzip", "br, GZIP;q=0.5"] {
        let response = get(admin, &path, &[("Accept-Encoding", codings)]).await;
        assert_eq!(response.header("content-encoding"), Some("gzip"));
        assert_eq!(response.header("vary"), Some("accept-encoding"));
        let mut text = String::new();
        let mut decoder = flate2::read::GzDecoder::new(&response.body[..]);
        decoder.read_to_string(&mut text).unwrap();
        assert_eq!(text, plain, "{codings}");
    }

    // These headers omit gzip, exclude it with `q=0`, or are malformed.
    for codings in ["br", "gzip;q=0", "gzip; q=0.0, identity", "gzip;q=", ";,="] {
        let response = get(admin, &path, &[("Accept-Encoding", codings)]).await;
        assert_eq!(response.text(), plain, "{codings}");
    }
}

/// Starts a gateway whose public URL has the origin `https://ops.example`, after its case and its
/// default port are normalized.
fn start_without_auth() -> Process {
    let public_url = "https://Ops.example:443/dgate/";
    Process::start(json!({"admin": {"public_url": public_url}}))
}

/// The origin is the Admin API itself, or its public URL.
#[tokio::test]
async fn accepts_writes_of_own_origin_without_auth() {
    let process = start_without_auth();
    let admin = process.admin_addr();
    for headers in [
        "Host: 127.0.0.1:9080\r\nOrigin: http://127.0.0.1:9080\r\nSec-Fetch-Site: same-origin",
        "Host: localhost:1234\r\nOrigin: http://localhost:1234",
        "Host: ops.example\r\nOrigin: https://ops.example",
        "Host: 127.0.0.1:9080\r\nOrigin: https://ops.example\r\nSec-Fetch-Site: same-origin",
    ] {
        assert_eq!(status_of_write(admin, headers).await, 200, "{headers}");
    }
}

#[tokio::test]
async fn rejects_writes_of_other_origins_without_auth() {
    let process = start_without_auth();
    let admin = process.admin_addr();
    for headers in [
        // Another port of this machine, and a page without an origin.
        "Host: localhost:9080\r\nOrigin: http://localhost:3000",
        "Host: localhost:9080\r\nOrigin: null",
        // An unknown host, directly and through a proxy.
        "Host: other.test\r\nOrigin: http://other.test\r\nSec-Fetch-Site: same-origin",
        "Host: 127.0.0.1\r\nOrigin: http://other.test\r\nX-Forwarded-Host: other.test\r\nSec-Fetch-Site: same-origin",
        // The public URL with another scheme, another port or a suffix.
        "Host: 127.0.0.1\r\nOrigin: http://ops.example",
        "Host: 127.0.0.1\r\nOrigin: https://ops.example:8443",
        "Host: 127.0.0.1\r\nOrigin: https://ops.example.other.test",
        // Another origin of the same site.
        "Host: ops.example\r\nSec-Fetch-Site: same-site",
    ] {
        assert_eq!(status_of_write(admin, headers).await, 403, "{headers}");
    }
}

#[tokio::test]
async fn page_can_be_opened_from_link_on_other_site() {
    let process = start_without_auth();
    let admin = process.admin_addr();
    let via_link = get(admin, "/", &[("Sec-Fetch-Site", "cross-site")]).await;
    assert_eq!(via_link.status, 200, "an alert can link to the page");
}

#[tokio::test]
async fn page_rejects_unknown_host() {
    let process = start_without_auth();
    let admin = process.admin_addr();
    let unknown_host = send_raw(admin, "GET / HTTP/1.1\r\nHost: other.test\r\n\r\n").await;
    assert_eq!(unknown_host.status, 403);
    assert!(unknown_host.text().contains("admin.public_url"));
}

#[tokio::test]
async fn accepts_writes_from_public_url_behind_proxy() {
    let process = start_with_key(json!({"public_url": "http://ops.example:8000"}));
    // The proxy has replaced `Host`. Without the port, the origin is not the public URL.
    for (origin, status) in [("ops.example:8000", 200), ("ops.example", 403)] {
        let headers = format!("Host: 10.0.0.1\r\nOrigin: http://{origin}\r\nX-DGate-Key: {KEY}");
        assert_eq!(
            status_of_write(process.admin_addr(), &headers).await,
            status,
            "{origin}"
        );
    }
}

#[tokio::test]
async fn suppresses_password_prompt_only_for_dashboard() {
    let hash = "$2b$04$6otyxLJztePVV2Qakyou2eOOTrjOSy5jA5mJG7oM0OViLeIaZRM1S";
    let auth = json!({"type": "basic", "users": [{"username": "ops", "password_hash": hash}]});
    let process = Process::start(json!({"admin": {"auth": auth}}));
    // Browsers show their password prompt for `Basic`, but not for an unknown scheme.
    for (requester, scheme) in [("dgate-dashboard", "Form "), ("XMLHttpRequest", "Basic ")] {
        let headers = [("X-Requested-With", requester)];
        let response = get(process.admin_addr(), "/api/v1/status", &headers).await;
        let challenge = response.header("www-authenticate").unwrap_or_default();
        assert!(challenge.starts_with(scheme), "{challenge}");
    }
}

#[test]
fn rejects_public_url_without_scheme() {
    let file = "version: 1\nadmin: { public_url: ops.example/dgate }\n";
    let output = TestDir::new()
        .file("dgate.yaml", file)
        .run(&["check", "dgate.yaml"]);
    assert!(
        output.stderr.contains("an http:// or https:// URL"),
        "{}",
        output.stderr
    );
}

#[test]
fn demo_prints_dashboard_address() {
    let process = TestDir::new().serve(&["--demo"]);
    let line = process.wait_for_line("dashboard is available");
    assert!(
        line.contains(&format!("http://{}/", process.admin_addr())),
        "{line}"
    );
}

#[tokio::test]
async fn shows_rollout_changes_until_it_ends() {
    let gateway = TestGateway::start(proxy_to("http://127.0.0.1:9"));
    let changes = json!({
        "services": [{"name": "svc", "urls": ["http://127.0.0.1:10"]}],
        "routes": [{"name": "new", "paths": ["/new"], "service": "svc"}],
    });
    let body = Some(json!({"changes": changes}));
    assert_eq!(
        gateway.admin("POST", "/api/v1/rollout", body).await.status,
        201
    );
    let get_changes = async |id: u64| {
        gateway
            .admin("GET", &format!("/api/v1/rollout/{id}/changes"), None)
            .await
    };

    let diff = get_changes(1).await.json();
    let change_of = |kind: &str| {
        let mut changes = diff["changes"].as_array().into_iter().flatten();
        changes
            .find(|change| change["kind"] == kind)
            .cloned()
            .unwrap_or_default()
    };
    assert_eq!(
        change_of("service")["before"]["urls"],
        json!(["http://127.0.0.1:9"])
    );
    assert_eq!(
        change_of("service")["after"]["urls"],
        json!(["http://127.0.0.1:10"])
    );
    assert_eq!(change_of("route")["before"], Value::Null);
    assert_eq!(change_of("route")["after"]["paths"], json!(["/new"]));

    // An unknown id does not return the changes of the active rollout.
    assert_eq!(get_changes(2).await.status, 404);

    gateway.admin("POST", "/api/v1/rollout/1/abort", None).await;
    assert_eq!(get_changes(1).await.json(), diff);
}
