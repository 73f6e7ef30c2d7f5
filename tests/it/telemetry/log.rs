//! Tests of the log of the binary: its fields, formats, limits, settings and filters.

use dgate_tests::client::{Conn, exchange, get, send_raw};
use dgate_tests::gateway::{call, proxy_to};
use dgate_tests::process::{Process, ReservedPort, TestDir};
use dgate_tests::upstream::{RawUpstream, TestUpstream};
use serde_json::{Value, json};

const TRACE_ID: &str = "0af7651916cd43dd8448eb211c80319c";

/// Resources that respond with 200, except for `/throw` (500) and `/keyed` (401 without the key).
/// The module logs the parameter `say`, repeated `times` times, and `details` at the level `debug`.
fn site() -> Value {
    let source = "export function requestHandler(ctx) {
        const url = new URL(ctx.request.url), say = url.searchParams.get('say');
        if (say) console.log(say.repeat(url.searchParams.get('times') ?? 1));
        console.debug('details');
        if (url.pathname == '/throw') throw new Error(say ?? 'broken');
        return 'ok';
    }";
    json!({
        "namespaces": [{"name": "default"}],
        "modules": [{"name": "app", "source": source}],
        "consumers": [{"name": "alice", "credentials": [{"key": "key-of-alice"}]}],
        "routes": [
            {"name": "keyed", "paths": ["/keyed/**"], "modules": ["app"], "plugins": [{"name": "key-auth"}]},
            {"name": "all", "paths": ["/**"], "modules": ["app"]},
        ],
    })
}

/// Starts a gateway with a log format other than the default JSON.
fn start_with_log_format(format: &str) -> Process {
    let proxy = ReservedPort::any();
    let admin = ReservedPort::any();
    let config = json!({
        "version": 1, "log": {"format": format}, "resources": site(),
        "proxy": {"listen": proxy.addr()}, "admin": {"listen": admin.addr()},
    });
    let dir = TestDir::new().file("dgate.yaml", &config.to_string());
    dir.serve_on(proxy.addr(), admin.addr())
}

fn request(target: &str, headers: &str) -> String {
    format!("GET {target} HTTP/1.1\r\nHost: h.test:80\r\n{headers}\r\n")
}

/// The first record with this text.
fn wait_for_record(process: &Process, text: &str) -> Value {
    serde_json::from_str(&process.wait_for_line(text)).unwrap()
}

/// The access record of the request with this ID.
fn access_record(process: &Process, id: &str) -> Value {
    let line = process.wait_for_line(&format!(r#""exchange.id":"{id}","method""#));
    serde_json::from_str(&line).unwrap()
}

#[track_caller]
fn assert_fields(record: &Value, fields: Value) {
    for (name, value) in fields.as_object().unwrap() {
        assert_eq!(&record[name], value, "{name} in {record}");
    }
}

/// The records that the Admin API returns for this query.
async fn recent_records(process: &Process, query: &str) -> Vec<Value> {
    let path = format!("/api/v1/logs?{query}");
    let reply = call(process.admin_addr(), "GET", &path, &[], None).await;
    reply.json()["items"].as_array().unwrap().clone()
}

#[tokio::test]
async fn fills_access_record_fields_without_secrets() {
    let upstream = TestUpstream::echo();
    let process = Process::start(json!({"resources": proxy_to(upstream.url())}));
    let chunked = format!(
        "POST /a?token=secret HTTP/1.1\r\nHost: h\r\nX-Request-Id: one\r\nUser-Agent: curl/8\r\n\
         Referer: https://ann:secret@a.test/page?token=secret\r\nTraceparent: 00-{TRACE_ID}-b7ad6b7169203331-01\r\n\
         Transfer-Encoding: chunked\r\n\r\n3\r\nabc\r\n2\r\nde\r\n0\r\n\r\n"
    );
    send_raw(process.addr(), chunked).await;
    let record = access_record(&process, "one");
    let fields = json!({
        "severity": "INFO", "service": "svc", "endpoint": upstream.url(), "request_bytes": 5, "protocol": "HTTP/1.1",
        "user_agent": "curl/8", "referer": "https://a.test/page", "trace_id": TRACE_ID, "error.detail": null,
    });
    assert_fields(&record, fields);
    assert!(record["upstream_ms"].as_f64() <= record["latency_ms"].as_f64());
    assert!(record["upstream_ms"].is_f64());
    assert!(
        !process.output().contains("secret"),
        "the log has a query or a password"
    );
}

/// An invalid trace is replaced, and the log has the one that the upstream got.
#[tokio::test]
async fn fills_access_record_of_http_1_0_request_with_invalid_trace() {
    let upstream = TestUpstream::echo();
    let process = Process::start(json!({"resources": proxy_to(upstream.url())}));
    let with_content_length =
        "PUT /b HTTP/1.0\r\nX-Request-Id: two\r\nTraceparent: 00-no\r\nContent-Length: 2\r\n\r\nab";
    exchange(process.addr(), with_content_length).await;
    let requests = upstream.requests();
    let traceparent = requests[0].header("traceparent").unwrap();
    let trace = traceparent.split('-').nth(1).unwrap();
    let fields =
        json!({"request_bytes": 2, "protocol": "HTTP/1.0", "trace_id": trace, "user_agent": null});
    assert_fields(&access_record(&process, "two"), fields);
}

#[tokio::test]
async fn logs_reason_of_rejection() {
    let mut site = site();
    let cors = json!({"name": "cors", "config": {"allow_origins": ["https://good.test"]}});
    site["routes"][1]["plugins"] = json!([cors]);
    let process = Process::start(json!({"resources": site}));
    let reply = send_raw(process.addr(), request("/keyed", "X-Request-Id: key\r\n")).await;
    let detail = &reply.json()["detail"];
    assert_fields(
        &access_record(&process, "key"),
        json!({"error.detail": detail}),
    );

    // A disallowed origin does not fail the request, but has a reason too.
    let cors_reason = json!("cors does not allow the origin `https://bad.test`");
    for (host, detail) in [("good.test", Value::Null), ("bad.test", cors_reason)] {
        let headers = format!("X-Request-Id: {host}\r\nOrigin: https://{host}\r\n");
        send_raw(process.addr(), request("/", &headers)).await;
        let fields = json!({"status": 200, "error.detail": detail, "error.kind": null});
        assert_fields(&access_record(&process, host), fields);
    }
}

#[tokio::test]
async fn failure_record_describes_request_when_access_log_is_disabled() {
    // The upstream disconnects during the body for `/half`, and otherwise before the head.
    let upstream = RawUpstream::start(|mut conn| async move {
        if conn.read_head().await?.contains("/half") {
            conn.write("HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\nabc")
                .await?;
        }
        conn.close().await
    });
    let config = json!({"log": {"access": false}, "resources": proxy_to(upstream.url())});
    let process = Process::start(config);
    let headers =
        format!("Traceparent: 00-{TRACE_ID}-b7ad6b7169203331-01\r\nConnection: close\r\n");
    for (path, message, status) in [
        ("/none", "request failed", 502),
        ("/half", "response body incomplete", 200),
    ] {
        exchange(process.addr(), request(&format!("{path}?q"), &headers)).await;
        let fields = json!({
            "severity": "WARNING", "method": "GET", "path": path, "status": status, "client": "127.0.0.1",
            "revision": 1, "trace_id": TRACE_ID,
        });
        assert_fields(&wait_for_record(&process, message), fields);
    }
    assert!(!process.output().contains("dgate::access"));
}

#[tokio::test]
async fn names_upstream_of_incomplete_response() {
    let upstream = RawUpstream::start(|mut conn| async move {
        conn.read_head().await?;
        conn.write("HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\nabc")
            .await?;
        conn.close().await
    });
    let process = Process::start(json!({"resources": proxy_to(upstream.url())}));
    exchange(process.addr(), request("/", "Connection: close\r\n")).await;
    let fields = json!({"upstream": upstream.url()});
    assert_fields(
        &wait_for_record(&process, "response body incomplete"),
        fields,
    );
}

#[tokio::test]
async fn names_invalid_response_header_without_value() {
    let upstream = RawUpstream::start(|mut conn| async move {
        conn.read_head().await?;
        conn.write("HTTP/1.1 200 OK\r\nAge: 1\r\nSet-Cookie: id=\x01\r\n\r\n")
            .await?;
        conn.close().await
    });
    let process = Process::start(json!({"resources": proxy_to(upstream.url())}));
    exchange(process.addr(), request("/", "Connection: close\r\n")).await;
    let error = "upstream_protocol: the response header `Set-Cookie` has a control character";
    assert_fields(
        &wait_for_record(&process, "request failed"),
        json!({"error": error}),
    );
}

/// The site, and a route `/unavailable` that responds with 503.
fn failing_site() -> Value {
    let mut site = site();
    let abort = json!({"name": "fault-injection", "config": {"abort": {"status": 503}}});
    let route = json!({"name": "unavailable", "paths": ["/unavailable"], "modules": ["app"], "plugins": [abort]});
    site["routes"].as_array_mut().unwrap().push(route);
    site
}

#[tokio::test]
async fn logs_error_despite_flood_of_hidden_warnings() {
    let proxy = ReservedPort::any();
    let admin = ReservedPort::any();
    let config = json!({
        "version": 1, "log": {"level": "error"}, "resources": failing_site(),
        "proxy": {"listen": proxy.addr()}, "admin": {"listen": admin.addr()},
    });
    let dir = TestDir::new().file("dgate.yaml", &config.to_string());
    let process = dir.serve_on(proxy.addr(), admin.addr());
    let mut conn = Conn::open(process.addr()).await;
    // The level hides the warnings about `/unavailable`, so they must not use up the log's rate limit.
    for path in [["/unavailable"; 250].as_slice(), &["/throw"]].concat() {
        conn.send(request(path, "")).await;
        conn.read_response().await;
    }
    process.wait_for_line("Error: broken");
}

#[tokio::test]
async fn suppresses_flood_of_failures() {
    let config = json!({"log": {"access": false}, "resources": failing_site()});
    let process = Process::start(config);
    let mut conn = Conn::open(process.addr()).await;
    // Sends pipelined bursts until a record has the number of suppressed records, which arrives
    // with the first record of the next second.
    for _ in 0..500 {
        conn.send(request("/unavailable", "").repeat(50)).await;
        for _ in 0..50 {
            conn.read_response().await;
        }
        if process.output().contains("suppressed") {
            break;
        }
    }
    assert!(wait_for_record(&process, "suppressed")["suppressed"].as_u64() > Some(0));
}

#[tokio::test]
async fn logs_and_counts_rejected_request_heads() {
    let limits = json!({"header_timeout": "200ms"});
    let process = Process::start(json!({"proxy": {"limits": limits}}));
    let too_many_headers = request("/many?q", &"X-Header: 1\r\n".repeat(150));
    let too_long_uri = request(&format!("/{}", "x".repeat(70_000)), "");
    for (head, status, kind) in [
        (too_many_headers.as_str(), 431, "headers_too_large"),
        (&too_long_uri, 414, "uri_too_long"),
        ("GET /bad HTTP/1.1\r\nno colon\r\n\r\n", 400, "bad_request"),
        ("GET /slow HTTP/1.1\r\nHo", 408, "request_timeout"),
    ] {
        exchange(process.addr(), head).await;
        let record = wait_for_record(&process, &format!(r#""status":{status}"#));
        let fields = json!({"error.kind": kind, "client": "127.0.0.1", "method": "GET"});
        assert_fields(&record, fields);
    }
    assert_counts_four_rejections(&process).await;
}

async fn assert_counts_four_rejections(process: &Process) {
    let metrics = call(process.admin_addr(), "GET", "/metrics", &[], None).await;
    let metrics = metrics.text();
    let is_expected_series = |line: &str| {
        line.starts_with("dgate_requests_total") && line.contains("4xx") && line.ends_with(" 4")
    };
    assert!(metrics.lines().any(is_expected_series), "{metrics}");
}

#[tokio::test]
async fn keeps_untrusted_text_on_one_short_line() {
    // A line feed, a carriage return, ESC, NUL, the controls CSI and NEL, and a line separator.
    let say = "a%0Aforged%0D%1B[2J%00%C2%9B%C2%85%E2%80%A8%22%5C%C3%A9";
    for format in ["text", "json", "ecs", "combined"] {
        let process = start_with_log_format(format);
        // Untrusted text in a console message and an exception.
        get(process.addr(), &format!("/throw?say={say}&times=5000")).await;
        // Untrusted text in the path and the headers, including invalid UTF-8.
        let path = "p".repeat(7000);
        let agent = "\"\t\\".repeat(2500);
        let mut head =
            format!("GET /{path} HTTP/1.1\r\nHost: h\r\nUser-Agent: {agent}x\r\nReferer: ")
                .into_bytes();
        head.extend(b"\xff\x9b\xc2\x85\r\n\r\n");
        send_raw(process.addr(), head).await;
        // `/last` marks the end of the records to wait for.
        get(process.addr(), "/last").await;
        process.wait_for_line("/last");

        let output = process.output();
        assert!(output.contains("forged") && output.contains("ppp"));
        for line in output.split('\n') {
            let is_control = |c: char| c.is_control() || c == '\u{2028}';
            assert!(line.len() < 8192 && !line.contains(is_control), "{line}");
            match format {
                "json" | "ecs" => assert!(serde_json::from_str::<Value>(line).is_ok(), "{line}"),
                // A real line starts with a timestamp or an IP address, unlike a forged one.
                _ => assert!(line.starts_with(|c: char| c.is_ascii_digit()), "{line}"),
            }
        }

        // Only the output is cut to this length.
        assert_admin_api_keeps_longer_message(&process).await;
    }
}

async fn assert_admin_api_keeps_longer_message(process: &Process) {
    let logged = recent_records(process, "module=app&level=info").await;
    let size = |line: &Value| line["message"].as_str().unwrap().len();
    assert!(logged.iter().map(size).max() > Some(8192));
}

#[tokio::test]
async fn ecs_format_has_nested_fields() {
    let process = start_with_log_format("ecs");
    send_raw(process.addr(), request("/throw", "X-Request-Id: one\r\n")).await;
    let access = wait_for_record(&process, "dgate::access");
    let fields = json!({
        "message": "answered", "log": {"level": "info", "logger": "dgate::access"}, "client": {"ip": "127.0.0.1"},
        "url": {"domain": "h.test", "path": "/throw", "scheme": "http"},
    });
    assert_fields(&access, fields);
    let failure = wait_for_record(&process, "request failed");
    for record in [&access, &failure] {
        assert_eq!(record["http"]["request"]["id"], "one");
        assert_eq!(record["http"]["response"]["status_code"], 500);
        assert_eq!(record["error"]["code"], "module_error");
        assert_eq!(record["dgate"]["route"], "all");
        assert!(record["error"]["message"].is_string() && record["trace"]["id"].is_string());
    }
    assert!(access["event"]["duration"].is_u64() && access["@timestamp"].is_string());
}

#[tokio::test]
async fn writes_combined_format_like_nginx() {
    let process = start_with_log_format("combined");
    let headers = "apikey: key-of-alice\r\nUser-Agent: a \"b\"\r\n";
    send_raw(process.addr(), request("/keyed?q", headers)).await;
    let line = process.wait_for_line("/keyed");
    let (start, end) = line.split_once(" +0000] ").unwrap();
    assert!(start.starts_with("127.0.0.1 - alice ["), "{line}");
    assert_eq!(end, r#""GET /keyed HTTP/1.1" 200 2 "-" "a \x22b\x22""#);
}

#[tokio::test]
async fn samples_only_successful_requests() {
    // Of 100 successes, `errors` logs none and 50% logs some. All 20 failures are always logged.
    for (access, expected_successes) in
        [(json!("errors"), 0..1), (json!({"sample": "50%"}), 1..100)]
    {
        let process = Process::start(json!({"log": {"access": access}, "resources": site()}));
        let mut conn = Conn::open(process.addr()).await;
        for path in [["/fine"; 100].as_slice(), &["/keyed"; 20]].concat() {
            conn.send(request(path, "")).await;
            conn.read_response().await;
        }
        assert_eq!(recent_records(&process, "status=401").await.len(), 20);
        assert!(expected_successes.contains(&recent_records(&process, "status=200").await.len()));
    }
}

#[tokio::test]
async fn route_overrides_the_access_log_setting() {
    // `log.access`, the routes' `access_log`, and the logged successes and failures.
    for (global, own, expected) in [
        (true, json!(false), [0, 0]),
        (true, json!("errors"), [0, 1]),
        (false, json!(true), [1, 1]),
        (false, json!({"sample": "0%"}), [0, 1]),
    ] {
        let route = |status: u16, name: &str| {
            let mock = json!({"name": "mock", "config": {"status": status}});
            json!({"name": name, "paths": [format!("/{name}")], "plugins": [mock], "access_log": own})
        };
        let mut other = route(202, "other");
        other["access_log"] = Value::Null;
        let routes = json!([route(200, "fine"), route(410, "gone"), other]);
        let process =
            Process::start(json!({"log": {"access": global}, "resources": {"routes": routes}}));
        for path in ["/fine", "/gone", "/other"] {
            send_raw(process.addr(), request(path, "")).await;
        }
        for (status, count) in [
            (200, expected[0]),
            (410, expected[1]),
            (202, usize::from(global)),
        ] {
            let records = recent_records(&process, &format!("status={status}")).await;
            assert_eq!(records.len(), count, "{global} {own} {status}");
        }
        let metrics = get(process.admin_addr(), "/metrics").await;
        let counts_request = |line: &str| {
            line.starts_with("dgate_requests_total")
                && line.contains("\"fine\"")
                && line.ends_with(" 1")
        };
        assert!(
            metrics.text().lines().any(counts_request),
            "{}",
            metrics.text()
        );
    }
}

#[tokio::test]
async fn anonymizes_addresses_in_all_records() {
    // Each mode has the logged form of two clients and of the Admin API's peer.
    for (mode, logged_clients, logged_peer) in [
        (
            "network",
            json!(["203.0.113.0", "2001:db8:1::"]),
            json!("127.0.0.0"),
        ),
        ("none", json!([null, null]), Value::Null),
    ] {
        let process = Process::start(json!({
            "log": {"client": mode}, "proxy": {"trusted_proxies": ["127.0.0.1/32"]}, "resources": site(),
        }));
        for (index, ip) in ["203.0.113.77", "2001:db8:1:2::77"].iter().enumerate() {
            let headers = format!("X-Request-Id: r{index}\r\nX-Forwarded-For: {ip}\r\n");
            send_raw(process.addr(), request("/throw", &headers)).await;
            assert_eq!(
                access_record(&process, &format!("r{index}"))["client"],
                logged_clients[index],
                "{mode}"
            );
            let all_records =
                json!(recent_records(&process, "").await).to_string() + &process.output();
            assert!(!all_records.contains(ip), "{all_records}");
        }

        // A change over the Admin API creates an audit record.
        let path = "/api/v1/namespaces/other";
        call(process.admin_addr(), "PUT", path, &[], Some(json!({}))).await;
        assert_eq!(
            wait_for_record(&process, "dgate::audit")["peer"],
            logged_peer,
            "{mode}"
        );
    }
}

#[tokio::test]
async fn applies_log_settings_on_reload() {
    let log = json!({"level": "info", "access": false});
    let process = Process::start(json!({"log": log, "resources": site()}));
    send_raw(process.addr(), request("/", "X-Request-Id: before\r\n")).await;

    let log = json!({"level": "debug", "client": "network"});
    process.reload(json!({"log": log, "resources": site()}));
    process.wait_for_line("configuration file reloaded");
    send_raw(process.addr(), request("/", "X-Request-Id: after\r\n")).await;
    assert_eq!(access_record(&process, "after")["client"], "127.0.0.0");
    assert_eq!(wait_for_record(&process, "details")["exchange.id"], "after");
    let output = process.output();
    assert!(!output.contains(r#""before""#), "the access log was off");
    assert!(
        !output.contains("restart"),
        "no log setting needs a restart"
    );
}

#[tokio::test]
async fn filters_records_in_admin_api_and_logs_command() {
    let process = Process::start(json!({"resources": site()}));
    let trace = format!("X-Request-Id: a\"b\r\nTraceparent: 00-{TRACE_ID}-b7ad6b7169203331-01\r\n");
    let key = "apikey: key-of-alice\r\n";
    for (path, headers) in [("/", trace.as_str()), ("/keyed", key), ("/throw", "")] {
        send_raw(process.addr(), request(path, headers)).await;
    }
    // Each query has the `kind` of every record that it must return.
    for (query, kinds) in [
        ("exchange_id=a%22b", json!(["access", "module"])),
        (&format!("trace_id={TRACE_ID}"), json!(["access", "module"])),
        ("consumer=alice", json!(["access"])),
        ("status=500", json!(["access", "gateway"])),
        ("status=2xx", json!(["access", "access"])),
        ("status=500&consumer=alice", json!([])),
    ] {
        let lines = recent_records(&process, query).await;
        let actual_kinds: Value = lines.iter().map(|line| line["kind"].clone()).collect();
        assert_eq!(actual_kinds, kinds, "{query}");
    }
    assert_logs_command_has_same_filters(&process);
}

fn assert_logs_command_has_same_filters(process: &Process) {
    let admin = format!("http://{}", process.admin_addr());
    let logs = |status| {
        TestDir::new().run(&[
            "logs",
            "--admin",
            &admin,
            "--consumer",
            "alice",
            "--status",
            status,
        ])
    };
    assert_eq!(logs("2xx").stdout.matches("/keyed").count(), 1);
    assert_eq!(
        logs("good").code,
        Some(2),
        "an invalid status is a usage error"
    );
}

#[tokio::test]
async fn rejects_invalid_status_filter() {
    let process = Process::start(json!({}));
    let admin = process.admin_addr();
    let invalid = call(admin, "GET", "/api/v1/logs?status=50", &[], None).await;
    assert_eq!(invalid.json()["status"], 400);
}

#[test]
fn check_explains_invalid_log_settings() {
    for (log, expected_hint) in [
        ("{access: error}", "errors"),
        ("{access: {sample: 101%}}", "up to 100%"),
        ("{access: {sample: 0.01}}", "percentage"),
        ("{client: masked}", "network"),
    ] {
        let dir = TestDir::new().file("dgate.yaml", &format!("version: 1\nlog: {log}\n"));
        let output = dir.run(&["check", "dgate.yaml"]);
        assert!(
            output.code != Some(0) && output.stderr.contains(expected_hint),
            "{}",
            output.stderr
        );
    }
}

#[test]
fn invalid_access_log_of_a_route_lists_all_values() {
    let bundle = "routes: [{name: a, paths: [/], plugins: [mock], access_log: off}]";
    let dir = dgate_tests::process::TestDir::new().file("bundle.yaml", bundle);
    let stderr = dir.run(&["check", "bundle.yaml"]).stderr;
    assert!(
        stderr.contains("expected true or false, a map or `errors`"),
        "{stderr}"
    );
}
