//! Tests that the gateway pauses a module that computes for long, so that the only worker can serve
//! other requests in between.

use super::{assert_problem, gateway};
use dgate_tests::client::{Conn, get, poll_until};
use dgate_tests::gateway::TestGateway;
use serde_json::{Value, json};
use std::time::Duration;

/// Defines `spin`, a busy loop that runs until [`SWITCH`] deletes the cache entry `spins`.
const SPIN: &str = "import * as cache from 'dgate/cache'; import { sleep } from 'dgate';
    const spin = async () => { await cache.set('spins', true); while (await cache.get('spins')); };";

/// A module that reports whether the loop runs, and stops it with `?stop`.
const SWITCH: &str = "import * as cache from 'dgate/cache';
    export const requestHandler = async (ctx) => {
        if (ctx.query.has('stop')) await cache.delete('spins');
        return (await cache.get('spins')) ?? false;
    };";

/// Starts a gateway with this module, and a request that spins in it. Returns once the only worker
/// has served [`SWITCH`] during the loop, which requires a pause.
async fn start_spinning_module(code: &str, mut fields: Value) -> (TestGateway, Conn) {
    fields["limits"] = json!({"cpu": "1m", "wall": "2m"});
    let source = format!("{SPIN}{code}");
    let gateway = gateway(
        &[("m", &source, fields), ("switch", SWITCH, json!({}))],
        None,
    );
    let mut busy = Conn::open(gateway.addr()).await;
    busy.send("GET /m/?spin HTTP/1.1\r\nHost: h\r\n\r\n").await;
    let is_spinning = async || get(gateway.addr(), "/switch/").await.text() == "true";
    poll_until(Duration::from_secs(30), "the loop", is_spinning).await;
    (gateway, busy)
}

#[tokio::test]
async fn serves_other_routes_while_module_computes() {
    for isolation in ["shared", "request"] {
        for work in [
            "await spin();",
            "await sleep(1); await spin();",
            "ctx.waitUntil(sleep(1).then(spin));",
        ] {
            let code = format!(
                "export const requestHandler = async (ctx) => {{ {work} return 'done'; }};"
            );
            let (gateway, mut busy) =
                start_spinning_module(&code, json!({"isolation": isolation})).await;
            get(gateway.addr(), "/switch/?stop").await;
            assert_eq!(busy.read_response().await.text(), "done", "{work}");
        }
    }
}

#[tokio::test]
async fn uses_another_engine_while_module_computes() {
    let code = "export default { async fetch(request) {
        if (request.url.endsWith('spin')) await spin();
        return new Response('done');
    } };";
    let (gateway, mut busy) = start_spinning_module(code, json!({})).await;

    assert_eq!(get(gateway.addr(), "/m/").await.text(), "done");
    assert_eq!(get(gateway.addr(), "/switch/").await.text(), "true");

    get(gateway.addr(), "/switch/?stop").await;
    assert_eq!(busy.read_response().await.text(), "done");
}

#[tokio::test]
async fn finishes_paused_hook_of_replaced_version() {
    let code = "export const requestHandler = async () => { await sleep(1); await spin(); await cache.set('spins', 'ended'); return ''; };";
    let (gateway, busy) = start_spinning_module(code, json!({})).await;

    drop(busy);
    let new_version = json!({"name": "m", "source": "export const requestHandler = () => 'new';"});
    gateway.apply(json!({"modules": [new_version]})).await;
    assert_eq!(get(gateway.addr(), "/m/").await.text(), "new");

    get(gateway.addr(), "/switch/?stop").await;
    let has_ended = async || get(gateway.addr(), "/switch/").await.text() == "ended";
    poll_until(Duration::from_secs(30), "the old hook", has_ended).await;
}

/// The background work starts to spin while the handler sleeps, so the request has hooks left to
/// run.
#[tokio::test]
async fn completes_request_after_its_paused_background_work() {
    let code = "export const requestModifier = (ctx) => { ctx.waitUntil(sleep(1).then(spin)); };
        export const requestHandler = async () => { await sleep(50); return 'done'; };
        export const responseModifier = () => {};";
    for isolation in ["shared", "request"] {
        let (gateway, mut busy) =
            start_spinning_module(code, json!({"isolation": isolation})).await;
        get(gateway.addr(), "/switch/?stop").await;
        assert_eq!(busy.read_response().await.text(), "done");
    }
}

#[tokio::test]
async fn counts_running_but_not_paused_time_as_cpu_time() {
    let (gateway, _busy) =
        start_spinning_module("export const requestHandler = spin;", json!({})).await;
    let endless = json!({"name": "endless", "source": "export const requestHandler = () => { for (;;); };", "limits": {"cpu": "500ms"}});
    // This loop takes 800 ms of wall time, but shares the worker with the spinning module, and so
    // stays below its CPU limit.
    let source = "export const requestHandler = () => { const begun = Date.now(); while (Date.now() - begun < 800); return 'done'; };";
    let finite = json!({"name": "finite", "source": source, "limits": {"cpu": "700ms"}});
    let route =
        |name: &str| json!({"name": name, "paths": [format!("/{name}")], "modules": [name]});
    let routes = [route("endless"), route("finite")];
    gateway
        .apply(json!({"modules": [endless, finite], "routes": routes}))
        .await;

    assert_eq!(get(gateway.addr(), "/finite").await.text(), "done");

    // Pauses do not exempt a module from the limit.
    assert_problem(&get(gateway.addr(), "/endless").await, 500, "module_limit");
    get(gateway.addr(), "/switch/?stop").await;
}

/// The timer makes the outer hook queue for the engine behind the hook that its `ctx.next` runs.
#[tokio::test]
async fn runs_nested_hooks_of_one_busy_engine() {
    let compute =
        "export function compute() { const begun = Date.now(); while (Date.now() - begun < 20); }";
    let outer = "import { sleep } from 'dgate'; import { compute } from './compute';
        export const position = 'listed';
        export const requestHandler = async (ctx) => {
            compute();
            const [response] = await Promise.all([ctx.next(), sleep(1)]);
            return response;
        };";
    let inner = "import { compute } from './compute';
        export const requestHandler = () => { compute(); return 'done'; };";
    let limits = json!({"cpu": "1m"});
    let gateway = gateway(&[], None);
    let modules = [("compute", compute), ("outer", outer), ("inner", inner)];
    let modules =
        modules.map(|(name, source)| json!({"name": name, "source": source, "limits": limits}));
    let route = json!({"name": "both", "paths": ["/"], "modules": ["outer", "inner"]});
    gateway
        .apply(json!({"modules": modules, "routes": [route]}))
        .await;

    let requests = (0..8).map(|_| get(gateway.addr(), "/"));
    for response in futures_util::future::join_all(requests).await {
        assert_eq!(response.text(), "done");
    }
}
