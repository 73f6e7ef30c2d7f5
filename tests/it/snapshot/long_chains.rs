//! Tests of the limit on `plugins` and `modules`, and that the longest accepted chains cannot end
//! the gateway. The gateways are processes, because a stack overflow cannot be caught.

use dgate_tests::client::get;
use dgate_tests::fixtures::plugin;
use dgate_tests::gateway::proxy_to;
use dgate_tests::process::{Process, TestDir};
use dgate_tests::upstream::TestUpstream;
use serde_json::{Value, json};

const MAX_ENTRIES: usize = 500;

fn repeated(entry: &Value, count: usize) -> Value {
    vec![entry.clone(); count].into()
}

/// A gateway with `count` copies of `entry` in each of the four lists of one route.
fn start_with_lists(upstream: &TestUpstream, entry: &Value, count: usize) -> Process {
    let mut resources = proxy_to(upstream.url());
    for kind in ["namespaces", "services", "routes"] {
        resources[kind][0]["plugins"] = repeated(entry, count);
    }
    Process::start(json!({"proxy": {"plugins": repeated(entry, count)}, "resources": resources}))
}

#[tokio::test]
async fn rejects_lists_beyond_the_limit() {
    let gateway = Process::start(json!({}));
    let plugins = repeated(&json!("cache"), MAX_ENTRIES + 1);
    let modules: Vec<_> = (0..2001).map(|index| format!("m{index}")).collect();
    let svc = json!({"urls": ["http://127.0.0.1:1"]});
    gateway
        .call_api("PUT", "service/default/svc", Some(svc))
        .await;
    let cases = [
        ("namespace/shop", json!({"plugins": plugins})),
        (
            "service/default/svc",
            json!({"urls": ["http://127.0.0.1:1"], "plugins": plugins}),
        ),
        (
            "route/default/all",
            json!({"paths": ["/**"], "service": "svc", "plugins": plugins}),
        ),
        (
            "route/default/all",
            json!({"paths": ["/**"], "modules": modules}),
        ),
    ];
    for (path, body) in cases {
        let reply = gateway.call_api("PUT", path, Some(body)).await;
        assert_eq!(reply.status, 422, "{path}");
        assert!(
            reply.text().contains("entries, but at most 500"),
            "{}",
            reply.text()
        );
    }

    let file = json!({"version": 1, "proxy": {"plugins": plugins}}).to_string();
    let output = TestDir::new()
        .file("dgate.yaml", &file)
        .run(&["check", "dgate.yaml"]);
    assert_ne!(output.code, Some(0));
    assert!(output.stderr.contains("has 501 entries"), "{output:?}");
}

#[tokio::test]
async fn serves_and_replaces_the_longest_chain() {
    let upstream = TestUpstream::echo();
    let header = plugin(
        "response-transform",
        json!({"set": {"headers": {"x-a": "b"}}}),
    );
    for entry in [json!("cache"), header] {
        let gateway = start_with_lists(&upstream, &entry, MAX_ENTRIES);
        assert_eq!(get(gateway.addr(), "/a").await.json()["path"], "/a");
        let deleted = gateway.call_api("DELETE", "route/default/all", None).await;
        assert_eq!(deleted.status, 204, "{}", deleted.text());
        assert_eq!(get(gateway.addr(), "/a").await.status, 404);
    }
}

#[tokio::test]
async fn serves_a_longer_stored_list() {
    let upstream = TestUpstream::echo();
    let gateway = Process::start(json!({}));
    let mut backup = proxy_to(upstream.url());
    backup["routes"][0]["plugins"] = repeated(&json!("cache"), MAX_ENTRIES + 100);
    let restored = gateway
        .call_api("POST", "apply?restore=true", Some(backup))
        .await;
    assert!(
        restored.text().contains("has 600 entries"),
        "{}",
        restored.status
    );
    assert_eq!(get(gateway.addr(), "/a").await.json()["path"], "/a");
}

#[tokio::test]
async fn handlers_that_each_repeat_the_request_share_a_total() {
    let source = "export const position = 'listed'; export async function requestHandler(ctx) { await ctx.next(); return ctx.next(); }";
    let mut plugins = vec!["module/twice"; 25];
    plugins.push("module/end");
    let end = "let count = 0; export const requestHandler = () => String(++count);";
    let limits = json!({"wall": "1h"});
    let resources = json!({
        "modules": [{"name": "twice", "source": source, "limits": limits}, {"name": "end", "source": end}],
        "routes": [
            {"name": "long", "paths": ["/long"], "plugins": plugins},
            {"name": "count", "paths": ["/count"], "plugins": ["module/end"]},
        ],
    });
    let gateway = Process::start(json!({"proxy": {"workers": 1}, "resources": resources}));
    assert_eq!(get(gateway.addr(), "/long").await.status, 500);
    gateway.wait_for_line("limit of 1000 nested calls");
    let count: u32 = get(gateway.addr(), "/count").await.text().parse().unwrap();
    assert!(count < 1100, "{count}");
}

/// The cache looks the request up again after each handler, which doubles the depth.
#[tokio::test]
async fn serves_a_long_chain_of_module_handlers_behind_a_cache() {
    let upstream = TestUpstream::echo();
    let mut resources = proxy_to(upstream.url());
    let source =
        "export const position = 'listed'; export const requestHandler = (ctx) => ctx.next();";
    resources["modules"] = json!([{"name": "pass", "source": source}]);
    resources["services"][0]["plugins"] = json!(["cache"]);
    resources["routes"][0]["plugins"] = repeated(&json!("module/pass"), 150);
    let gateway = Process::start(json!({"resources": resources}));
    assert_eq!(get(gateway.addr(), "/a").await.json()["path"], "/a");
}
