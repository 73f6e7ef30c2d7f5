//! Tests of `dgate trace --profile`. They compare shares of the sampled time, and not durations.

use super::serve;
use dgate_tests::cli::{assert_exit_code, client};
use dgate_tests::client::get;
use dgate_tests::process::Process;
use serde_json::{Value, json};

/// The lines of the functions matter.
const BUSY: &str = r#"type Sum = number;
const text = JSON.stringify(Array.from({ length: 6000 }, (_, i) => ({ i, name: "n" + i })));
function spin(): Sum { let s = 0; for (let i = 0; i < 50000; i++) s = (s + i) | 0; return s; }
function decode(): unknown[] { return JSON.parse(text); }
export async function requestHandler(ctx) {
  const name = ctx.query.get("name");
  ({ [name]() { [0].forEach(spin); } })[name]();
  eval("({ [name]() { for (let i = 0; i < 50000; i++); } })")[name]();
  await 0;
  return String(decode().length);
}"#;

const OTHER: &str = "export function requestHandler() { let s = 0; for (let i = 0; i < 50000; i++) s += i; return 'ok'; }";

fn busy_gateway() -> Process {
    serve(json!({
        "modules": [{"name": "busy", "source": BUSY}, {"name": "other", "source": OTHER}],
        "routes": [
            {"name": "busy", "paths": ["/busy"], "modules": ["busy"]},
            {"name": "other", "paths": ["/other"], "modules": ["other"]},
        ],
    }))
}

/// Sends requests to both modules until `work` is done.
async fn under_load<T>(gateway: &Process, work: impl Future<Output = T>) -> T {
    let load = async {
        loop {
            for path in ["/busy?name=sent-by-a-client", "/other"] {
                assert_eq!(get(gateway.addr(), path).await.status, 200);
            }
        }
    };
    tokio::select! {
        result = work => result,
        never = load => never,
    }
}

async fn record(gateway: &Process, request: Value) -> Value {
    let call = gateway.call_api("POST", "profile", Some(request));
    let reply = under_load(gateway, call).await;
    assert_eq!(reply.status, 200, "{}", reply.text());
    reply.json()
}

fn function<'a>(report: &'a Value, name: &str) -> &'a Value {
    let mut functions = report["functions"].as_array().unwrap().iter();
    let found = functions.find(|function| function["name"] == name);
    found.unwrap_or_else(|| panic!("no {name} in {}", report["functions"]))
}

#[tokio::test(flavor = "multi_thread")]
async fn profile_has_original_positions_native_calls_and_no_values() {
    let gateway = busy_gateway();
    let report = record(&gateway, json!({"duration": "2s", "module": "busy"})).await;
    for (name, line) in [("spin", 3), ("decode", 4), ("requestHandler", 5)] {
        let function = function(&report, name);
        assert_eq!(function["file"], "busy.ts");
        assert_eq!(function["line"], line);
    }
    // `decode` takes no steps while it parses, so only the allocator sees it.
    let time = |name, field| function(&report, name)[field].as_f64().unwrap();
    assert!(time("decode", "self_ms") > 0.0);
    assert!(time("requestHandler", "total_ms") > time("spin", "total_ms"));
    // The ranking credits built-in functions to their callers, and the flame chart shows them.
    for name in ["\"forEach\"", "\"(eval)\""] {
        assert!(!report["functions"].to_string().contains(name));
        assert!(report["profile"].to_string().contains(name));
    }
    let text = report.to_string();
    assert!(!text.contains("sent-by-a-client") && !text.contains("other"));

    // Each stack is one block in the flame chart.
    let samples = report["profile"]["samples"].as_array().unwrap();
    assert!(samples.is_sorted_by_key(Value::as_u64));
    assert_eq!(Some(samples.len() as f64), report["cpu_ms"].as_f64());

    // The engines can be sampled again.
    let report = record(&gateway, json!({"duration": "1s"})).await;
    assert!(report.to_string().contains("other.ts"));
}

#[tokio::test(flavor = "multi_thread")]
async fn command_saves_the_profile_and_ranks_functions() {
    let gateway = busy_gateway();
    let dir = client(&gateway);
    let running = tokio::task::spawn_blocking(move || {
        let output = dir.run(&["trace", "--profile", "out.cpuprofile", "--for", "2s"]);
        (dir, output)
    });
    let (dir, output) = under_load(&gateway, running).await.unwrap();
    let output = assert_exit_code(output, 0);
    let is_spin = |line: &str| line.contains("spin") && line.contains("busy.ts:3");
    assert!(output.stdout.lines().any(is_spin), "{}", output.stdout);
    let saved = std::fs::read(dir.path().join("out.cpuprofile")).unwrap();
    let saved: Value = serde_json::from_slice(&saved).unwrap();
    assert_eq!(saved["nodes"][0]["callFrame"]["functionName"], "(root)");
}

#[tokio::test(flavor = "multi_thread")]
async fn only_one_profile_runs_and_a_disconnect_ends_it() {
    let gateway = busy_gateway();
    let start = |duration| {
        let body = json!({"duration": duration});
        gateway.call_api("POST", "profile", Some(body))
    };
    let mut first = client(&gateway).start(&["trace", "--profile", "out", "--for", "5m"]);
    gateway.wait_for_line("profile started");
    assert_eq!(start("1ms").await.json()["code"], "profile_in_progress");
    assert!(first.is_running());
    first.kill();
    let restarted = async { while start("1ms").await.status != 200 {} };
    let limit = dgate_tests::process::PROCESS_TIMEOUT;
    tokio::time::timeout(limit, restarted).await.unwrap();
}

#[test]
fn command_explains_bad_input() {
    let gateway = busy_gateway();
    let dir = client(&gateway);
    for (options, code, message) in [
        (&["out", "--for", "6m"][..], 2, "up to 5m"),
        (
            &["out", "--module", "missing"],
            1,
            "`missing` does not exist",
        ),
        (&["out", "--namespace", "missing"], 1, "has no modules"),
        (&["out", "--route", "busy"], 2, "cannot be used with"),
        (&["out", "--for", "10ms"], 1, "no module used"),
        (&["missing/out", "--for", "5m"], 1, "missing/out"),
    ] {
        let arguments = [&["trace", "--profile"], options].concat();
        let stderr = assert_exit_code(dir.run(&arguments), code).stderr;
        assert!(stderr.contains(message), "{stderr}");
    }
    assert!(!dir.path().join("out").exists());
}

/// Sampling must not move the engine's stack limit.
#[tokio::test(flavor = "multi_thread")]
async fn endless_recursion_stays_an_exception() {
    let source = "const deep = (n) => deep(n + 1) + [n].length;
        export function requestHandler() { try { deep(0); } catch { return 'caught'; } }";
    let gateway = serve(json!({
        "modules": [{"name": "deep", "source": source}],
        "routes": [{"name": "deep", "paths": ["/**"], "modules": ["deep"]}],
    }));
    let report = record(&gateway, json!({"duration": "2s"})).await;
    let total = function(&report, "deep")["total_ms"].as_f64();
    assert!(
        total <= report["cpu_ms"].as_f64(),
        "{}",
        report["functions"]
    );
}
