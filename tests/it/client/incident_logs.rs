//! Tests of `dgate logs` for diagnosing incidents: which records survive a full log buffer, and
//! which causes they name.

use super::*;
use dgate_tests::client::{Conn, DEADLINE, get, poll_until, send_raw};
use dgate_tests::gateway::proxy_to;
use dgate_tests::upstream::{ClosedPort, RawUpstream};

/// A server's WebSocket close frame with code 1011.
const CLOSE_WITH_ERROR: [u8; 4] = [0x88, 2, 0x03, 0xf3];
/// A client's WebSocket close frame with code 1000, masked with the key `1 2 3 4`.
const CLOSE_NORMALLY: [u8; 8] = [0x88, 0x82, 1, 2, 3, 4, 0x03 ^ 1, 0xe8 ^ 2];

/// A search without a match warns that the request may have been evicted.
fn assert_search_for_evicted_request_reports_gap(dir: &TestDir) {
    let evicted = assert_exit_code(dir.run(&["logs", "--request-id", "old"]), 0);
    assert!(evicted.stderr.contains("may be missing"), "{evicted:?}");
}

/// `/pay` and `/slow` are older than the evicted requests, so the unfiltered ranking omits them.
fn assert_ranks_recent_requests(dir: &TestDir) {
    let top = json_output(dir, &["logs", "--top", "path"]);
    let [first, second] = &top["items"].as_array().unwrap()[..] else {
        panic!("{top}")
    };
    assert_eq!([&first["value"], &second["value"]], ["/ok", "/missing"]);
    // No route matches `/missing`, so each of its requests got 404.
    assert_eq!(second["client_errors"], second["requests"]);

    // A ranking of server errors still includes the request to `/pay`.
    let top = json_output(dir, &["logs", "--top", "client", "--status", "5xx"]);
    assert_eq!(top["items"][0]["value"], "127.0.0.1");
    assert_eq!(top["items"][0]["server_errors"], 1);
}

fn assert_retains_failed_request(dir: &TestDir) {
    let failures = assert_exit_code(dir.run(&["logs", "--status", "5xx", "--since", "1h"]), 0);
    assert!(failures.stdout.contains("/pay 502"), "{failures:?}");
    // No failure was evicted, so the note says that the records reach back to the startup.
    assert!(
        failures.stderr.contains("when the gateway started"),
        "{failures:?}"
    );
}

fn assert_retains_slow_request(dir: &TestDir) {
    let slow = assert_succeeds(dir, &["logs", "--min-latency", "1s"]);
    assert!(slow.contains("/slow 200"), "{slow}");
}

fn assert_retains_warning(dir: &TestDir) {
    let warnings = assert_succeeds(
        dir,
        &["logs", "--service", "svc", "--level", "WARN", "--tail", "9"],
    );
    assert!(
        warnings.contains("endpoint accepts no connections"),
        "{warnings}"
    );
}

#[tokio::test]
async fn retains_failures_slow_requests_and_warnings_under_load() {
    let dead = ClosedPort::new();
    let gateway = Process::start(json!({"resources": {
        "services": [{"name": "svc", "urls": [format!("http://{}", dead.addr())]}],
        "routes": [
            {"name": "pay", "paths": ["/pay"], "service": "svc"},
            {"name": "ok", "paths": ["/ok"], "plugins": ["mock"]},
            {"name": "slow", "paths": ["/slow"], "plugins": [
                {"name": "fault-injection", "config": {"delay": {"duration": "1100ms"}}}, "mock",
            ]},
        ],
    }}));
    let dir = client(&gateway);
    assert_eq!(get(gateway.addr(), "/pay").await.status, 502);
    assert_eq!(get(gateway.addr(), "/slow").await.status, 200);

    // Enough ordinary requests to evict the oldest records.
    let mut busy = Conn::open(gateway.addr()).await;
    for path in ["/ok", "/ok", "/missing"].repeat(1_700) {
        busy.send(format!("GET {path} HTTP/1.1\r\nhost: a.test\r\n\r\n"))
            .await;
        busy.read_response().await;
    }
    assert_retains_failed_request(&dir);
    assert_retains_slow_request(&dir);
    assert_search_for_evicted_request_reports_gap(&dir);
    assert_retains_warning(&dir);
    assert_ranks_recent_requests(&dir);
}

#[tokio::test]
async fn logs_cause_of_malformed_request_without_values() {
    let gateway = Process::start(json!({}));

    // `private` stands for a header value, which neither the response nor the log may contain.
    for (head, cause) in [
        (
            "GET / HTTP/1.1\r\nX-Name: private\x1f",
            "`X-Name` contains a control character",
        ),
        (
            "GET / HTTP/1.1\r\nA: b\r\nX Name: private",
            "header line 2 has no colon",
        ),
        ("GET / HTTP/1.1\r\nA: b\r\n private", "line folding"),
        (
            "POST / HTTP/1.1\r\nContent-Length: private",
            "content-length",
        ),
        ("GET / HTTP/1.7", "version"),
        ("G(T / HTTP/1.1", "method"),
    ] {
        let reply = send_raw(gateway.addr(), format!("{head}\r\nHost: a.test\r\n\r\n")).await;
        assert_eq!(reply.status, 400, "{head:?}");
        let logged = assert_succeeds(&client(&gateway), &["logs", "--status", "400", "-n", "1"]);
        for text in [String::from_utf8_lossy(&reply.body).into_owned(), logged] {
            assert!(text.contains(cause) && !text.contains("private"), "{text}");
        }
    }
}

#[tokio::test]
async fn logs_who_closed_websocket() {
    let upstream = RawUpstream::start(|mut peer| async move {
        let head = peer.read_head().await?;
        peer.write("HTTP/1.1 101 OK\r\nconnection: upgrade\r\nupgrade: websocket\r\n\r\n")
            .await?;
        if head.starts_with("GET /error") {
            peer.write(CLOSE_WITH_ERROR).await?;
        } else if !head.starts_with("GET /crash") {
            peer.read_to_end().await?;
        }
        peer.close().await
    });
    let gateway = Process::start(json!({"resources": proxy_to(upstream.url())}));
    let dir = client(&gateway);

    // Code 1006 means that the connection ended without a close frame.
    for (case, closed_by, code) in [
        ("error", "upstream", 1011),
        ("crash", "upstream", 1006),
        ("normal", "client", 1000),
        ("disconnect", "client", 1006),
    ] {
        let mut socket = Conn::open(gateway.addr()).await;
        let upgrade = "host: a.test\r\nconnection: upgrade\r\nupgrade: websocket";
        socket
            .send(format!(
                "GET /{case} HTTP/1.1\r\nx-request-id: {case}\r\n{upgrade}\r\n\r\n"
            ))
            .await;
        assert_eq!(socket.read_head().await.status, 101);
        if case == "normal" {
            socket.send(CLOSE_NORMALLY).await;
        }
        if closed_by == "client" {
            socket.finish().await;
        }
        socket.read_to_close().await;
        drop(socket);

        let mut log = String::new();
        poll_until(DEADLINE, "the end is logged", async || {
            log = assert_succeeds(&dir, &["logs", "--request-id", case, "--service", "svc"]);
            log.contains("websocket closed")
        })
        .await;
        for field in [
            format!("closed_by={closed_by}"),
            format!("close_code={code}"),
        ] {
            assert!(log.contains(&field), "{case}: {log}");
        }
    }
}

#[tokio::test]
async fn logs_failed_background_refresh_of_cache() {
    const STALE: &str = "HTTP/1.1 200 OK\r\nConnection: close\r\nAge: 5\r\n\
        Cache-Control: max-age=1, stale-while-revalidate=600\r\nContent-Length: 3\r\n\r\nold";
    for (refresh, expected) in [
        ("HTTP/1.1 500 Oops\r\nContent-Length: 0\r\n\r\n", "500"),
        ("HTTP/1.1 429 Wait\r\nContent-Length: 0\r\n\r\n", "429"),
        ("", "upstream_reset"),
        (&STALE[..STALE.len() - 1], "body is incomplete"),
    ] {
        let upstream = RawUpstream::start(move |mut conn| async move {
            conn.read_head().await?;
            let response = if conn.index() == 0 { STALE } else { refresh };
            conn.write(response).await?;
            conn.close().await
        });
        let mut resources = proxy_to(upstream.url());
        resources["routes"][0]["plugins"] = json!(["cache"]);
        let gateway = Process::start(json!({"resources": resources}));
        for _ in 0..2 {
            assert_eq!(get(gateway.addr(), "/news").await.text(), "old");
        }
        let record = gateway.wait_for_line("cache refresh failed");
        assert!(
            record.contains(expected) && record.contains("/news"),
            "{record}"
        );
    }
}

#[tokio::test]
async fn logs_why_require_auth_rejects_a_known_consumer() {
    let upstream = RawUpstream::silent();
    let supplier = "export function requestModifier({ url, request }) {
        if (url.pathname === '/supplied') request.headers.set('apikey', 'key-of-ann-0123456789');
    }";
    let mut resources = proxy_to(upstream.url());
    resources["services"][0]["require_auth"] = true.into();
    resources["modules"] = json!([{"name": "m", "source": supplier}]);
    resources["consumers"] = json!([
        {"name": "ann", "credentials": [{"key": "key-of-ann-0123456789"}]},
        {"name": "guest"},
    ]);
    resources["routes"][0]["plugins"] =
        json!(["module/m", {"name": "key-auth", "config": {"anonymous": "guest"}}]);
    let gateway = Process::start(json!({"resources": resources, "log": {"format": "json"}}));
    for (path, cause) in [
        (
            "/supplied",
            "`key-auth` checked the `apikey` that a module or transform supplied",
        ),
        ("/anonymous", "the anonymous consumer does not count"),
    ] {
        assert_eq!(get(gateway.addr(), path).await.status, 403);
        let record = gateway.wait_for_line(&format!("\"path\":\"{path}\""));
        assert!(record.contains(cause), "{record}");
    }
}

#[tokio::test]
async fn logs_library_output_only_at_trace_level() {
    for (level, is_shown) in [("debug", false), ("trace", true)] {
        let gateway = Process::start(json!({"log": {"level": level}}));
        let mut http2 = Conn::open(gateway.addr()).await;

        // The HTTP/2 preface and an empty SETTINGS frame. A frame header of 9 bytes comes back.
        http2
            .send("PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0")
            .await;
        http2.read_exact(9).await;
        // Once this later request is logged, any output about the frame has been written too.
        get(gateway.addr(), "/last").await;
        gateway.wait_for_line("/last");
        // `h2` is the HTTP/2 library.
        assert_eq!(gateway.output().contains("h2::"), is_shown, "{level}");
    }
}

#[tokio::test]
async fn ranks_failures_despite_module_log_flood() {
    let source = "export function requestHandler(ctx) {
        if (ctx.query.has('fail')) return new Response('', { status: 500 });
        for (let i = 0; i < 500; i++) console.log('x');
        return new Response('');
    }";
    let gateway = Process::start(json!({"resources": {
        "modules": [{"name": "m", "source": source}],
        "routes": [{"name": "r", "paths": ["/"], "modules": ["m"]}],
    }}));
    get(gateway.addr(), "/?fail").await;

    // Enough log lines of the module to evict the oldest records.
    for _ in 0..12 {
        get(gateway.addr(), "/").await;
    }
    let dir = client(&gateway);
    assert_search_for_evicted_request_reports_gap(&dir);
    let top = json_output(&dir, &["logs", "--top", "path", "--status", "5xx"]);
    assert_eq!(top["requests"], 1);
}

#[tokio::test]
async fn omits_credentials_in_host_header() {
    let gateway = Process::start(json!({}));
    let head = "GET / HTTP/1.1\r\nHost: user:private@a.test\r\n\r\n".to_owned();
    assert_eq!(send_raw(gateway.addr(), head).await.status, 400);

    let logged = assert_succeeds(&client(&gateway), &["logs", "--status", "400", "-n", "1"]);
    assert!(
        logged.contains("a.test") && !logged.contains("private"),
        "{logged}"
    );
}
