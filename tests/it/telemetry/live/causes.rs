//! Tests of the `cause` of a response that the gateway creates itself. It names the responsible
//! setting or plugin, and is the same in the log, `dgate trace` and `dgate explain`.

use super::*;
use dgate_tests::client::{Conn, DEADLINE, poll_until};
use dgate_tests::upstream::{ClosedPort, RawUpstream};

/// Traces a request, and returns its cause after checking that the log has the same one.
async fn cause_of(gateway: &Process, request: &str, headers: &[(&str, &str)]) -> String {
    let record = trace_request(gateway, request, headers).await;
    assert_eq!(access_record(gateway, &record)["cause"], record["cause"]);
    let cause = record["cause"].as_str();
    cause.unwrap_or_else(|| panic!("{record}")).to_owned()
}

fn run_explain(gateway: &Process, args: &[&str]) -> Value {
    let output = command(gateway, &[&["explain", "-o", "json"], args].concat());
    serde_json::from_str(&output.stdout).unwrap_or_else(|_| panic!("{output:?}"))
}

#[tokio::test]
async fn gives_same_cause_as_explain() {
    let upstream = TestUpstream::echo();
    let private = TestUpstream::echo();
    let gateway = serve(json!({
        "services": [
            {"name": "svc", "urls": [upstream.url()]},
            {"name": "private", "urls": [private.url()], "require_auth": true},
        ],
        "routes": [
            {"name": "dir", "paths": ["/dir/"], "service": "svc", "trailing_slash": "redirect"},
            {"name": "post", "paths": ["/post"], "methods": ["POST"], "service": "svc"},
            {"name": "private", "paths": ["/private"], "service": "private"},
        ],
    }));
    // A second gateway, because this domain redirects every request.
    let mut bundle = proxy_to(upstream.url());
    bundle["domains"] = json!([{"name": "all", "patterns": ["*"], "redirect_https": true}]);
    let redirecting = serve(bundle);
    for (gateway, path, expected_prefix) in [
        (&redirecting, "/", "`redirect_https` of the domain: "),
        (&gateway, "/dir", "`trailing_slash` of route `dir`: "),
        (&gateway, "/post", "`methods` of the route: "),
        (&gateway, "/private", "`require_auth` of the service: "),
        (&gateway, "/missing", "`paths`, `hosts` and conditions"),
    ] {
        let cause = cause_of(gateway, &format!("GET {path}"), &[]).await;
        assert!(cause.starts_with(expected_prefix), "{cause}");
        let explanation = run_explain(gateway, &[&format!("http://a.test{path}")]);
        assert_eq!(explanation["response"]["cause"], cause);
    }
}

#[tokio::test]
async fn names_setting_or_plugin_of_failure() {
    let silent = RawUpstream::silent();
    let closed = ClosedPort::new();
    let cookie = "x".repeat(2000);
    let large =
        RawUpstream::with_response(format!("HTTP/1.1 200 OK\r\nset-cookie: {cookie}\r\n\r\n"));
    let source = r#"import { HttpError } from "dgate";
        export function requestHandler() { throw new HttpError(400, { detail: "no tenant" }) }"#;
    let route = |name: &str, service: &str, plugins: Value| json!({"name": name, "paths": [format!("/{name}")], "service": service, "plugins": plugins});
    let timeout = json!([{"name": "request-timeout", "config": {"timeout": "20ms"}}]);
    let gateway = serve(json!({
        "modules": [{"name": "m", "source": source}],
        "services": [
            {"name": "silent", "urls": [silent.url()]},
            {"name": "slow", "urls": [silent.url()], "timeouts": {"request": "500ms"}},
            {"name": "closed", "urls": [format!("http://{}", closed.addr())]},
            {"name": "empty", "urls": []},
            {"name": "large", "urls": [large.url()], "connections": {"max_response_header_bytes": "1KiB"}},
        ],
        "routes": [
            route("slow", "slow", json!([])),
            route("closed", "closed", json!([])),
            route("empty", "empty", json!([])),
            route("large", "large", json!([])),
            route("deadline", "silent", timeout),
            route("key", "silent", json!(["key-auth"])),
            route("module", "silent", json!(["module/m"])),
        ],
    }));
    for (path, expected_prefix) in [
        ("slow", "`timeouts.request`: "),
        ("closed", "the endpoint in the service's `urls`: "),
        ("empty", "`urls` of the service: "),
        ("large", "`connections.max_response_header_bytes` of"),
        ("deadline", "`request-timeout`: "),
        ("key", "plugin `key-auth`: "),
        ("module", "plugin `module/m`: no tenant"),
    ] {
        let cause = cause_of(&gateway, &format!("GET /{path}"), &[]).await;
        assert!(cause.starts_with(expected_prefix), "{path}: {cause}");
    }
}

#[tokio::test]
async fn names_route_that_overrides_timeout() {
    let silent = RawUpstream::silent();
    for setting in ["request", "attempt"] {
        let mut bundle = proxy_to(silent.url());
        bundle["routes"][0]["timeouts"] = json!({setting: "50ms"});
        let cause = cause_of(&serve(bundle), "GET /", &[]).await;
        let expected = format!("`timeouts.{setting}` of the route: no response head within 50ms");
        assert_eq!(cause, expected);
    }
}

#[tokio::test]
async fn describes_call_whose_result_handler_returns() {
    let closed = ClosedPort::new();
    let down = format!("http://{}", closed.addr());
    let spare = TestUpstream::echo();
    let source = "export async function requestHandler(ctx) {
        const first = await ctx.next(ctx.request, { service: ctx.query.get('first') });
        await ctx.next(ctx.request, { service: ctx.query.get('second') });
        return first;
    }";
    let gateway = serve(json!({
        "modules": [{"name": "m", "source": source}],
        "services": [
            {"name": "down", "urls": [down]},
            {"name": "empty", "urls": []},
            {"name": "spare", "urls": [spare.url()]},
        ],
        "routes": [{"name": "all", "paths": ["/**"], "plugins": ["module/m"]}],
    }));
    for (first, second, endpoint, phase) in [
        ("down", "spare", json!(down), json!("connect")),
        ("down", "empty", json!(down), json!("connect")),
        ("empty", "down", Value::Null, Value::Null),
        ("spare", "down", json!(spare.url()), Value::Null),
    ] {
        let request = format!("GET /?first={first}&second={second}");
        let record = trace_request(&gateway, &request, &[]).await;
        let access = access_record(&gateway, &record);
        assert_eq!(access["service"], first, "{access}");
        assert_eq!(access["endpoint"], endpoint, "{access}");
        assert_eq!(access["failed_in"], phase, "{access}");
        assert_eq!(access["cause"].is_null(), first == "spare", "{access}");
    }
}

#[tokio::test]
async fn names_handler_that_rejects_request() {
    let source = r#"import { HttpError } from "dgate";
        export function requestHandler() { throw new HttpError(409) }"#;
    let upstream = TestUpstream::echo();
    let gateway = serve(with_plugins(
        &upstream,
        json!(["cache", "module/m"]),
        source,
    ));
    let record = trace_request(&gateway, "GET /", &[]).await;
    assert_eq!(record["responded_by"], "module/m");
}

#[tokio::test]
async fn names_own_fetch_of_module() {
    let broken = RawUpstream::with_response(
        "HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\nnot a size\r\n",
    );
    let host = broken.url().replace("http://", "");
    let source =
        format!("export const requestHandler = async () => (await fetch('http://{host}')).text();");
    let upstream = TestUpstream::echo();
    let mut bundle = with_plugins(&upstream, json!(["module/m"]), &source);
    bundle["modules"][0]["permissions"] = json!({"net": [host]});
    let cause = cause_of(&serve(bundle), "GET /", &[]).await;
    assert!(
        cause.starts_with(&format!("`fetch` from {host} in module `m`: ")),
        "{cause}"
    );
}

#[tokio::test]
async fn names_status_of_denying_authentication_service() {
    let denying = RawUpstream::with_response("HTTP/1.1 403 Forbidden\r\ncontent-length: 0\r\n\r\n");
    let upstream = TestUpstream::echo();
    let plugins = json!([{"name": "forward-auth", "config": {"address": denying.url()}}]);
    let gateway = serve(with_plugins(&upstream, plugins, ""));
    assert_eq!(
        cause_of(&gateway, "GET /", &[]).await,
        "plugin `forward-auth`: the authentication service responded with status 403"
    );
}

#[tokio::test]
async fn names_module_that_is_stuck_when_client_leaves() {
    let source = "export async function requestHandler() {
        console.log('stuck from now on');
        await new Promise(() => {});
    }";
    let upstream = TestUpstream::echo();
    let gateway = serve(with_plugins(&upstream, json!(["module/m"]), source));
    let mut client = Conn::open(gateway.addr()).await;
    client.send("GET / HTTP/1.1\r\nHost: a.test\r\n\r\n").await;
    gateway.wait_for_line("stuck from now on");
    drop(client);

    let line = gateway.wait_for_line(r#""status":499"#);
    let cause = "plugin `module/m`: the request was cancelled while the module awaited a promise";
    assert!(line.contains(cause), "{line}");
}

#[tokio::test]
async fn names_reason_of_failed_connection() {
    let closed = ClosedPort::new();
    let gateway = serve(proxy_to(format!("http://{}", closed.addr())));
    let cause = cause_of(&gateway, "GET /", &[]).await;
    assert!(cause.contains("refused"), "{cause}");
}

#[tokio::test]
async fn uses_rejection_reason_as_cause() {
    let source = r#"import { HttpError } from "dgate";
        export function requestModifier() { throw new HttpError(403, { reason: "suspended" }) }"#;
    let upstream = TestUpstream::echo();
    let gateway = serve(with_plugins(&upstream, json!(["module/m"]), source));
    assert_eq!(
        cause_of(&gateway, "GET /", &[]).await,
        "plugin `module/m`: suspended"
    );
}

#[tokio::test]
async fn shows_limit_of_full_service_only_to_operator() {
    let silent = RawUpstream::silent();
    let mut bundle = proxy_to(silent.url());
    bundle["services"][0]["max_inflight"] = json!({"limit": 1});
    let gateway = serve(bundle);
    // This request occupies the only slot.
    let mut in_flight = Conn::open(gateway.addr()).await;
    in_flight
        .send("GET / HTTP/1.1\r\nHost: a.test\r\n\r\n")
        .await;
    poll_until(DEADLINE, "the attempt", async || silent.connections() == 1).await;

    assert_eq!(
        cause_of(&gateway, "GET /", &[]).await,
        "`max_inflight` of the service: the `limit` of 1 in flight is reached, and there is no `queue`"
    );
    // The client gets only a generic message.
    let reply = call(gateway.addr(), "GET", "/", &[], None).await;
    assert_eq!(reply.json()["detail"], "The gateway is overloaded");
}

#[tokio::test]
async fn notes_ignored_forwarding_header() {
    let upstream = TestUpstream::echo();
    let gateway = serve(proxy_to(upstream.url()));
    let record = trace_request(&gateway, "GET /", &[("x-forwarded-proto", "https")]).await;
    let note = "the header `x-forwarded-proto` is ignored, because 127.0.0.1 is not in `proxy.trusted_proxies`";
    assert_eq!(find_step(&record, "ingress", "request")["note"], note);
    assert_eq!(record.get("cause"), None, "the upstream has responded");

    // `dgate explain` has the same note, with the client IP address that it assumes.
    let request = ["http://a.test/", "-H", "x-forwarded-proto: https"];
    let explanation = run_explain(&gateway, &request);
    let peer = explanation["request"]["client_ip"].as_str().unwrap();
    assert_eq!(explanation["notes"][0], note.replace("127.0.0.1", peer));
}
