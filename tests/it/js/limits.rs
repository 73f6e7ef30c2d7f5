//! Tests of limits and isolation modes. A module that exceeds a limit responds with 500, and
//! serves the next request normally.

use super::{assert_problem, gateway, loopback_permissions, metric};
use dgate_tests::client::{Conn, DEADLINE, Reply, get, poll_until, start_get};
use dgate_tests::gateway::TestGateway;
use dgate_tests::process::{Process, TestDir};
use dgate_tests::upstream::TestUpstream;
use serde_json::{Value, json};
use std::net::SocketAddr;
use std::time::Duration;

/// A way to exceed a limit.
struct LimitCase {
    name: &'static str,
    /// The module's `limits` field.
    limits: Value,
    /// The limit that `code` exceeds, as the metrics label it.
    exceeded_limit: &'static str,
    /// The code that `?bad` runs in an async function.
    code: &'static str,
}

fn cases() -> Vec<LimitCase> {
    let case = |name, exceeded_limit, limits, code| LimitCase {
        name,
        limits,
        exceeded_limit,
        code,
    };
    let cpu = || json!({"cpu": "50ms", "wall": "10s"});
    let memory = || json!({"cpu": "10s", "memory": "16MiB"});
    vec![
        case("loop", "cpu", cpu(), "for (;;);"),
        case(
            "loop in finally",
            "cpu",
            cpu(),
            "for (;;) try { for (;;); } catch {} finally { continue; }",
        ),
        case(
            "loop after await",
            "cpu",
            cpu(),
            "await sleep(2); for (;;);",
        ),
        case(
            "loop in a timer",
            "cpu",
            cpu(),
            "await new Promise(() => setTimeout(() => { for (;;); }, 1));",
        ),
        case("microtasks", "cpu", cpu(), "for (;;) await 0;"),
        case(
            "regex",
            "cpu",
            cpu(),
            "return /^(a+)+$/.test('a'.repeat(50) + '!');",
        ),
        case(
            "getter of the result",
            "cpu",
            cpu(),
            "return { get a() { for (;;); } };",
        ),
        case(
            "toJSON of state",
            "cpu",
            cpu(),
            "ctx.state.a = { toJSON() { for (;;); } }; return 'x';",
        ),
        case(
            "message of an error",
            "cpu",
            cpu(),
            "throw { get message() { for (;;); } };",
        ),
        case(
            "then of the result",
            "cpu",
            cpu(),
            "return { then() { for (;;); } };",
        ),
        case(
            "stream that never waits",
            "cpu",
            cpu(),
            "for await (const _ of new ReadableStream({ pull(c) { c.enqueue(1); } }));",
        ),
        case(
            "many short turns",
            "cpu",
            cpu(),
            "for (;;) { await sleep(0); const t = performance.now(); while (performance.now() - t < 5); }",
        ),
        case(
            "buffers",
            "memory",
            memory(),
            "const a = []; for (;;) a.push(new Uint8Array(1 << 20).fill(1));",
        ),
        case(
            "strings",
            "memory",
            memory(),
            "const a = []; for (let s = 'x'; ; ) a.push((s += s.slice(0, 100_000) + a.length));",
        ),
        case(
            "objects after await",
            "memory",
            memory(),
            "await sleep(1); const a = []; for (;;) a.push({ a });",
        ),
        case(
            "recursion",
            "stack",
            json!({"cpu": "5s"}),
            "const f = (n) => 1 + f(n + 1); return f(0);",
        ),
        case(
            "pending promise",
            "wall",
            json!({"wall": "200ms"}),
            "await new Promise(() => {});",
        ),
        case(
            "long sleep",
            "wall",
            json!({"wall": "200ms"}),
            "await sleep(60_000); return 'late';",
        ),
        case(
            "fetches",
            "fetches",
            json!({"fetches": 3}),
            "for (let i = 0; i < 4; i++) await (await fetch(ctx.query.get('up'))).text(); return 'all';",
        ),
        case(
            "concurrent fetches",
            "fetches",
            json!({"fetches": 3}),
            "await Promise.allSettled(Array.from({ length: 9 }, () => fetch(ctx.query.get('up')))); return 'all';",
        ),
    ]
}

/// A gateway whose module runs the code of one [`LimitCase`] for `?bad`. `?wait` waits until
/// `?open`, and `?count` returns the number of waiting requests.
struct LimitedModule {
    gateway: TestGateway,
    module: String,
    case: LimitCase,
}

impl LimitedModule {
    fn start(case: LimitCase) -> Self {
        let code = case.code;
        let source = format!(
            "import {{ sleep }} from 'dgate';
            let open; const gate = new Promise((r) => {{ open = r; }}); let waiting = 0;
            export async function requestHandler(ctx) {{
                if (ctx.query.has('wait')) {{ waiting++; await gate; return 'waited'; }}
                if (ctx.query.has('open')) {{ open(); return 'opened'; }}
                if (ctx.query.has('count')) return String(waiting);
                if (!ctx.query.has('bad')) return 'good';
                {code}
            }}"
        );
        let mut fields = loopback_permissions();
        fields["limits"] = case.limits.clone();
        // The name is unique, because the metrics belong to the process.
        let module = format!("m-{}", case.name.replace(' ', "-").to_lowercase());
        let gateway = gateway(&[(&module, &source, fields)], None);
        Self {
            gateway,
            module,
            case,
        }
    }

    async fn request(&self, query: &str) -> Reply {
        get(self.gateway.addr(), &format!("/{}/?{query}", self.module)).await
    }

    /// Starts eight requests, and returns when all of them wait in the module.
    async fn start_waiting_requests(&self) -> Vec<Conn> {
        let path = format!("/{}/?wait", self.module);
        let mut waiting = Vec::new();
        for count in 1..=8 {
            waiting.push(start_get(self.gateway.addr(), &path).await);
            poll_until(DEADLINE, self.case.name, async || {
                self.request("count").await.text() == count.to_string()
            })
            .await;
        }
        waiting
    }

    async fn release_waiting_requests(&self) {
        assert_eq!(self.request("open").await.text(), "opened");
    }

    async fn assert_completed(&self, waiting: Vec<Conn>) {
        for mut conn in waiting {
            let response = conn.read_response().await;
            assert_eq!(response.text(), "waited", "{}", self.case.name);
        }
    }

    async fn assert_exceeds_limit(&self, query: &str) {
        let response = self.request(query).await;
        assert_problem(&response, 500, "module_limit");
        // Only the log and the metrics name the module and the limit.
        let detail = &response.json()["detail"];
        assert_eq!(detail, "A module reached a limit", "{}", self.case.name);
    }

    /// Asserts that the next request succeeds, and that the metrics count one exceeded limit.
    async fn assert_recovered(&self) {
        let name = self.case.name;
        assert_eq!(self.request("").await.text(), "good", "{name}");
        let limit_label = format!("limit=\"{}", self.case.exceeded_limit);
        let module_label = format!("module=\"{}\"", self.module);
        let labels = [limit_label.as_str(), module_label.as_str()];
        let exceeded = metric(&self.gateway, "dgate_module_limit_exceeded_total", &labels).await;
        assert_eq!(exceeded, 1.0, "{name}");
    }
}

/// The cases that exceed one of these limits.
fn cases_exceeding(limits: &[&str]) -> Vec<LimitCase> {
    let mut selected = cases();
    selected.retain(|case| limits.contains(&case.exceeded_limit));
    selected
}

#[tokio::test]
async fn recovers_from_exceeded_cpu_or_stack_limit() {
    for case in cases_exceeding(&["cpu", "stack"]) {
        let module = LimitedModule::start(case);
        let waiting = module.start_waiting_requests().await;
        // The release comes first, because an interrupted engine gets no new requests: a later
        // `?open` would reach a new engine, in which nothing waits.
        module.release_waiting_requests().await;

        module.assert_exceeds_limit("bad").await;

        module.assert_completed(waiting).await;
        module.assert_recovered().await;
    }
}

/// No other requests wait here, because they would fail too: they share the memory, and have the
/// same `wall` limit.
#[tokio::test]
async fn recovers_from_exceeded_memory_or_wall_limit() {
    for case in cases_exceeding(&["memory", "wall"]) {
        let module = LimitedModule::start(case);
        module.assert_exceeds_limit("bad").await;
        module.assert_recovered().await;
    }
}

#[tokio::test]
async fn ends_only_invocation_that_exceeds_fetch_limit() {
    let upstream = TestUpstream::echo();
    let query = format!("bad&up={}", upstream.url());
    for case in cases_exceeding(&["fetches"]) {
        let module = LimitedModule::start(case);
        let waiting = module.start_waiting_requests().await;

        module.assert_exceeds_limit(&query).await;

        module.release_waiting_requests().await;
        module.assert_completed(waiting).await;
        module.assert_recovered().await;
    }
}

#[tokio::test]
async fn interrupted_engine_finishes_waiting_requests_but_gets_no_new_ones() {
    let source = "import { sleep } from 'dgate'; let waiting = 0;
        export async function requestHandler(ctx) {
            if (ctx.query.has('bad')) for (;;);
            if (ctx.query.has('count')) return String(waiting);
            waiting++;
            await (await fetch(ctx.query.get('up'))).text();
            await sleep(1);
            return 'waited ' + ctx.query.get('n');
        }";
    let (gate, gate_is_open) = tokio::sync::watch::channel(false);
    let upstream = TestUpstream::with(move |_| {
        let mut gate_is_open = gate_is_open.clone();
        async move {
            let _ = gate_is_open.wait_for(|is_open| *is_open).await;
            http::Response::new("x")
        }
    });
    let mut fields = loopback_permissions();
    fields["limits"] = json!({"cpu": "500ms", "wall": "2m"});
    let gateway = gateway(&[("m", source, fields)], None);

    // These requests wait for the upstream, which responds only once the gate is open.
    let mut waiting = Vec::new();
    for n in 0..20 {
        let mut conn = Conn::open(gateway.addr()).await;
        conn.send(format!(
            "GET /m/?n={n}&up={} HTTP/1.1\r\nHost: h\r\n\r\n",
            upstream.url()
        ))
        .await;
        waiting.push(conn);
    }
    poll_until(DEADLINE, "all to wait", async || {
        upstream.requests().len() == 20
    })
    .await;

    for _ in 0..3 {
        assert_problem(&get(gateway.addr(), "/m/?bad").await, 500, "module_limit");
    }

    // The count is 0 because a new engine responds. The waiting requests are in the old one.
    assert_eq!(get(gateway.addr(), "/m/?count").await.text(), "0");

    gate.send(true).unwrap();
    for (n, mut conn) in waiting.into_iter().enumerate() {
        assert_eq!(conn.read_response().await.text(), format!("waited {n}"));
    }
}

#[tokio::test]
async fn does_not_count_waiting_as_cpu_time() {
    let source = "import { sleep } from 'dgate';
        export async function requestHandler() { for (let i = 0; i < 60; i++) await sleep(5); return 'done'; }";
    let gateway = gateway(&[("m", source, json!({"limits": {"cpu": "50ms"}}))], None);
    assert_eq!(get(gateway.addr(), "/m/").await.text(), "done");
}

/// Serves a module that counts its requests, under the name of each isolation mode. `?bad` loops.
fn gateway_with_counters() -> TestGateway {
    let source = "let n = 0; export const requestHandler = async (ctx) => { if (ctx.query.has('bad')) for (;;); await null; return String(++n); };";
    let modules = [
        ("shared", source, json!({"limits": {"cpu": "500ms"}})),
        (
            "request",
            source,
            json!({"isolation": "request", "limits": {"cpu": "500ms"}}),
        ),
        (
            "thread",
            source,
            json!({"isolation": "thread", "limits": {"cpu": "500ms"}}),
        ),
    ];
    gateway(&modules, None)
}

#[tokio::test]
async fn shares_globals_according_to_isolation() {
    let gateway = gateway_with_counters();
    for (path, counts) in [
        ("/shared/", ["1", "2", "3"]),
        ("/request/", ["1", "1", "1"]),
    ] {
        for count in counts {
            assert_eq!(get(gateway.addr(), path).await.text(), count, "{path}");
        }
    }
}

#[tokio::test]
async fn recovers_from_exceeded_limit_in_thread_or_request_isolation() {
    let gateway = gateway_with_counters();
    for path in ["/thread/", "/request/"] {
        assert_problem(
            &get(gateway.addr(), &format!("{path}?bad")).await,
            500,
            "module_limit",
        );
        assert_eq!(get(gateway.addr(), path).await.status, 200, "{path}");
    }
}

#[tokio::test]
async fn request_isolation_shares_globals_between_hooks() {
    let source = "let n = 0; export const requestModifier = () => { n++; }; export const requestHandler = () => String(++n); export const responseModifier = (ctx) => { ctx.response.headers.set('x-n', ++n); };";
    let gateway = gateway(&[("m", source, json!({"isolation": "request"}))], None);
    for _ in 0..3 {
        let response = get(gateway.addr(), "/m/").await;
        // Each of the three hooks increments `n`, which starts at 0 for every request.
        assert_eq!(response.text(), "2");
        assert_eq!(response.header("x-n"), Some("3"));
    }
}

#[tokio::test]
async fn thread_isolation_does_not_block_workers() {
    let upstream = TestUpstream::echo();
    let modules = [
        ("long", BLOCKING_MODULE, thread_isolation_fields("10m")),
        ("quick", BLOCKING_MODULE, json!({})),
    ];
    let gateway = gateway(&modules, None);
    let long = spawn_request(gateway.addr(), &format!("/long/?up={}", upstream.url()));
    poll_until(DEADLINE, "the long call", async || {
        upstream.requests().len() == 1
    })
    .await;
    for _ in 0..50 {
        assert_eq!(get(gateway.addr(), "/quick/").await.text(), "quick");
    }
    // The long call still runs, so the other requests have not waited for it.
    assert!(!long.is_finished());
}

/// Starts a request. The handle shows whether it has a response.
fn spawn_request(addr: SocketAddr, path: &str) -> tokio::task::JoinHandle<Reply> {
    let request = format!("GET {path} HTTP/1.1\r\nHost: h\r\n\r\n");
    tokio::spawn(async move {
        let mut conn = Conn::open(addr).await.within(Duration::from_secs(120));
        conn.send(request).await;
        conn.read_response().await
    })
}

/// Responds immediately by default. With `?up=URL`, it fetches the URL and then blocks its thread
/// for seconds in `reverse`, a native call that cannot be interrupted. `?blocked` counts those
/// calls.
const BLOCKING_MODULE: &str = "import * as cache from 'dgate/cache';
export const requestHandler = async (ctx) => {
    if (ctx.query.has('blocked')) return (await cache.get('blocked')) ?? 0;
    if (!ctx.query.has('up')) return 'quick';
    await (await fetch(ctx.query.get('up'))).text();
    await cache.increment('blocked');
    [].reverse.call({ length: 1e8 });
    return 'long';
};";

/// Module fields for `isolation: thread`, with this `wall` limit.
fn thread_isolation_fields(wall: &str) -> Value {
    json!({
        "isolation": "thread",
        "limits": {"cpu": "60s", "wall": wall},
        "permissions": {"net": ["127.0.0.1"]},
    })
}

/// Two calls block two of the four threads for `isolation: thread`. The remaining threads must
/// serve further requests, both for the same module and for another one.
#[tokio::test]
async fn thread_isolation_blocks_only_its_own_thread() {
    let upstream = TestUpstream::echo();
    let modules = [
        ("long", BLOCKING_MODULE, thread_isolation_fields("10m")),
        ("other", BLOCKING_MODULE, thread_isolation_fields("10m")),
        ("shared", BLOCKING_MODULE, json!({})),
    ];
    let gateway = gateway(&modules, None);
    let path = format!("/long/?up={}", upstream.url());
    let long = [0, 1].map(|_| spawn_request(gateway.addr(), &path));
    // A thread that still waits for its fetch is idle, and would get further requests.
    poll_until(DEADLINE, "both native calls", async || {
        get(gateway.addr(), "/shared/?blocked").await.text() == "2"
    })
    .await;
    for _ in 0..8 {
        for path in ["/long/", "/other/"] {
            assert_eq!(get(gateway.addr(), path).await.text(), "quick", "{path}");
        }
    }
    assert!(long.iter().all(|request| !request.is_finished()));
}

/// A pooled connection depends on the thread that opened it. If `shared` reused the connection of
/// `long`, its fetches would wait for the blocked thread.
#[tokio::test]
async fn busy_threads_do_not_block_connections_of_others() {
    let upstream = TestUpstream::echo();
    let fetches =
        "export const requestHandler = async (ctx) => (await fetch(ctx.query.get('up'))).status;";
    let permissions = json!({"permissions": {"net": ["127.0.0.1"]}});
    let modules = [
        ("long", BLOCKING_MODULE, thread_isolation_fields("10m")),
        ("shared", fetches, permissions),
    ];
    let gateway = gateway(&modules, None);
    let upstream_url = upstream.url();
    let long = spawn_request(gateway.addr(), &format!("/long/?up={upstream_url}"));
    poll_until(DEADLINE, "the long call", async || {
        upstream.requests().len() == 1
    })
    .await;
    for _ in 0..20 {
        let response = get(gateway.addr(), &format!("/shared/?up={upstream_url}")).await;
        assert_eq!(response.text(), "200");
    }
    assert!(!long.is_finished());
}

#[tokio::test]
async fn wall_limit_ends_requests_on_blocked_threads() {
    let upstream = TestUpstream::echo();
    let gateway = gateway(
        &[("long", BLOCKING_MODULE, thread_isolation_fields("1s"))],
        None,
    );
    let path = format!("/long/?up={}", upstream.url());
    let response = get(gateway.addr(), &path).await;
    assert_problem(&response, 500, "module_limit");
}

// `wait_for_line` blocks the test's thread, so the spawned request needs another one.
#[tokio::test(flavor = "multi_thread")]
async fn reports_blocking_hook_in_log_and_metrics() {
    let module = json!({
        "name": "busy",
        "source": "export const requestHandler = (ctx) => { for (;;); };",
        "limits": {"cpu": "6s", "wall": "2m"},
        // On a worker, the loop would be paused instead of blocking the thread.
        "isolation": "thread",
    });
    let process = Process::start(json!({"resources": {
        "namespaces": [{"name": "default"}],
        "modules": [module],
        "routes": [{"name": "busy", "paths": ["/**"], "modules": ["busy"]}],
    }}));
    let busy = spawn_request(process.addr(), "/");
    let warning = process.wait_for_line("blocks its thread");
    assert!(
        warning.contains("busy") && warning.contains("default"),
        "{warning}"
    );
    assert!(!busy.is_finished());
    assert_problem(&busy.await.unwrap(), 500, "module_limit");

    // The log names the limit that has ended the hook, and the source location.
    process.wait_for_line("exceeded its limit `cpu`");
    process.wait_for_line("at requestHandler (busy.ts:1:");

    // The metrics record the time that the hook has run.
    let metrics = get(process.admin_addr(), "/metrics").await.text();
    let has_sample = metrics.lines().any(|line| {
        line.starts_with("dgate_js_entry_seconds_count") && line.contains("module=\"busy\"")
    });
    assert!(has_sample, "{metrics}");
}

#[tokio::test]
async fn replaces_engine_without_blocking_worker() {
    let slow = "const begun = Date.now(); while (Date.now() - begun < 700);
        export const requestHandler = (ctx) => { if (ctx.query.has('bad')) for (;;); return 'slow'; };";
    let quick = "export const requestHandler = () => 'quick';";
    let modules = [
        ("slow", slow, json!({"limits": {"cpu": "500ms"}})),
        ("quick", quick, json!({})),
    ];
    let gateway = gateway(&modules, None);
    assert_problem(
        &get(gateway.addr(), "/slow/?bad").await,
        500,
        "module_limit",
    );

    // The interrupted engine is replaced, which runs the top level for 700 ms. Meanwhile, the only
    // worker serves another module.
    let next = spawn_request(gateway.addr(), "/slow/");
    for _ in 0..3 {
        assert_eq!(get(gateway.addr(), "/quick/").await.text(), "quick");
    }
    assert!(!next.is_finished());
    assert_eq!(next.await.unwrap().text(), "slow");
}

/// Stores the object that `?how` selects, with its body of 2 MiB, in a list that is never
/// cleared. Responds with the length of the list.
const LEAKING_MODULE: &str = "const stored = [], page = () => 'x'.repeat(2 << 20);
const make = {
    response: () => new Response(page()),
    bytes: () => new Response(new TextEncoder().encode(page())),
    json: () => Response.json({ page: page() }),
    request: () => new Request('http://a.test', { method: 'POST', body: page() }),
    clone: () => new Response(page()).clone(),
    copy: () => new Request(new Request('http://a.test', { method: 'POST', body: page() })),
    stream: () => { const made = new Response(page()); made.body; return made; },
    read: async (ctx) => { await ctx.request.text(); return ctx.request; },
};
export const requestHandler = async (ctx) => {
    stored.push(await make[ctx.query.get('how')](ctx));
    return String(stored.length);
};";

#[tokio::test]
async fn counts_stored_bodies_as_memory() {
    let limits = json!({"limits": {"memory": "16MiB", "cpu": "5s"}});
    for how in [
        "response", "bytes", "json", "request", "clone", "copy", "stream",
    ] {
        let gateway = gateway(&[("m", LEAKING_MODULE, limits.clone())], None);

        // The limit of 16 MiB must admit at least three bodies of 2 MiB, and at most nine.
        let mut response_count = 0;
        let failure = loop {
            let response = get(gateway.addr(), &format!("/m/?how={how}")).await;
            match response.status {
                200 => response_count += 1,
                _ => break response,
            }
            assert!(response_count < 10, "{how}: 20 MiB are stored");
        };
        assert_problem(&failure, 500, "module_limit");
        assert!(response_count > 2, "{how}: {response_count}");

        // A new engine responds, so the list contains only the new object.
        let next = get(gateway.addr(), &format!("/m/?how={how}")).await;
        assert_eq!((next.status, next.text().as_str()), (200, "1"), "{how}");
    }
}

/// Unlike the bodies in [`counts_stored_bodies_as_memory`], this one is an upload that the module
/// has already read. The stored `Request` must not keep it, so no limit is reached.
#[tokio::test]
async fn releases_body_of_stored_request() {
    let limits = json!({"limits": {"memory": "16MiB", "cpu": "5s"}});
    let process = Process::start(json!({
        "proxy": {"workers": 1},
        "resources": super::modules_bundle(&[("m", LEAKING_MODULE, limits)], None),
    }));
    let body = "x".repeat(2 << 20);
    let post = async || {
        let head = "POST /m/?how=read HTTP/1.1\r\nHost: a\r\nConnection: close\r\n";
        let request = format!("{head}Content-Length: {}\r\n\r\n{body}", body.len());
        dgate_tests::client::send_raw(process.addr(), request)
            .await
            .status
    };

    // Warm up before measuring the resident memory.
    for _ in 0..5 {
        assert_eq!(post().await, 200);
    }
    let before = process.status_kib("VmRSS");
    for _ in 0..50 {
        assert_eq!(post().await, 200);
    }

    // If each stored request kept its body, the process would grow by 100 MiB.
    let growth_mib = process.status_kib("VmRSS").saturating_sub(before) / 1024;
    assert!(
        growth_mib < 50,
        "{growth_mib} MiB more after 50 requests of 2 MiB"
    );
}

#[test]
fn defaults_cpu_limit_to_500_ms() {
    let source = "export function requestHandler() { for (;;); }";
    let dir = TestDir::new().production_limits().file("spin.ts", source);
    let output = dir.run(&["module", "run", "spin.ts"]);
    assert!(output.stderr.contains("500ms"), "{output:?}");
}
