//! Calendar quotas and long per-consumer windows of `rate-limit`, in a whole gateway.

mod calendar;
mod charging;
mod default_key;
pub(crate) mod edits;
mod handover;
pub(crate) mod plans;
mod report;
mod storage;

use dgate_tests::client::{DEADLINE, Reply, get, poll_until};
use dgate_tests::gateway::{TestGateway, call};
use dgate_tests::process::{Process, TestDir};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::net::SocketAddr;

/// A `rate-limit` plugin that counts by consumer by default.
fn limit(mut config: Value) -> Value {
    if config["by"].is_null() {
        config["by"] = json!("consumer");
    }
    json!({"name": "rate-limit", "config": config})
}

/// A quota of requests per consumer and calendar month.
pub(crate) fn monthly(requests: u64) -> Value {
    limit(json!({"limit": requests, "period": "month"}))
}

fn key(name: &str) -> String {
    format!("{name}-0123456789abcdef")
}

pub(crate) fn consumer(name: &str) -> Value {
    json!({"name": name, "credentials": [{"key": key(name)}]})
}

/// The consumers `ann` and `bob`, and the route `api` with these plugins.
fn with_plugins(plugins: Value) -> Value {
    json!({
        "namespaces": [{"name": "default"}],
        "consumers": [consumer("ann"), consumer("bob")],
        "routes": [{"name": "api", "paths": ["/**"], "plugins": plugins}],
    })
}

/// A mock route with `key-auth` and this limit.
pub(crate) fn paid_api(limit: Value) -> Value {
    with_plugins(json!(["key-auth", limit, "mock"]))
}

pub(crate) async fn get_as_consumer(proxy: SocketAddr, name: &str) -> Reply {
    call(proxy, "GET", "/", &[("apikey", key(name).as_str())], None).await
}

/// Sends one request of `ann` for each expected status.
pub(crate) async fn expect_statuses(proxy: SocketAddr, statuses: &[u16]) {
    for (index, status) in statuses.iter().enumerate() {
        let reply = get_as_consumer(proxy, "ann").await;
        assert_eq!(
            reply.status,
            *status,
            "{index} of {statuses:?}: {}",
            reply.text()
        );
    }
}

/// The rows of the usage list for this query.
async fn usage(admin: SocketAddr, query: &str) -> Vec<Value> {
    let page = get(admin, &format!("/api/v1/usage?{query}")).await.json();
    page["items"].as_array().cloned().unwrap_or_default()
}

/// Waits until the selected rows add up to `expected`.
pub(crate) async fn expect_usage(admin: SocketAddr, query: &str, expected: u64) {
    poll_until(DEADLINE, &format!("a usage of {expected}"), async || {
        let rows = usage(admin, query).await;
        rows.iter()
            .filter_map(|row| row["used"].as_u64())
            .sum::<u64>()
            == expected
    })
    .await;
}

/// Waits until the usage records belong to this many writers and folds.
pub(crate) async fn expect_stored_writers(admin: SocketAddr, expected: usize) {
    poll_until(DEADLINE, &format!("{expected} writers"), async || {
        let path = "/api/v1/document?namespace=plugins.dgate.internal&collection=dgate.usage";
        let page = get(admin, path).await.json();
        let segments = page["items"].as_array().unwrap().iter();
        let ids = segments.map(|segment| segment["id"].as_str().unwrap());
        let writers: BTreeSet<_> = ids.map(|id| id.split('.').nth(3)).collect();
        writers.len() == expected
    })
    .await;
}

/// Waits until a gateway knows that `ann` has this many requests left.
pub(crate) async fn expect_remaining(admin: SocketAddr, expected: f64) {
    poll_until(DEADLINE, &format!("{expected} remaining"), async || {
        let page = get(admin, "/api/v1/budgets?consumer=ann").await.json();
        page["items"][0]["remaining"] == expected
    })
    .await;
}

/// Resets all budgets of a consumer.
pub(crate) async fn reset(admin: SocketAddr, name: &str) -> Reply {
    let path = format!("/api/v1/consumer/default/{name}/reset-budgets");
    call(admin, "POST", &path, &[], None).await
}

/// A quota and a window that do not refill during a test.
pub(crate) fn long_limits(requests: u64) -> [Value; 2] {
    [
        monthly(requests),
        limit(json!({"limit": requests, "window": "30d", "scope": "cluster"})),
    ]
}

/// Runs a command that must succeed, and returns its standard output.
pub(crate) fn command(gateway: &Process, args: &[&str]) -> String {
    let dir = TestDir::new()
        .env(
            "DGATE_ADMIN_API",
            &format!("http://{}", gateway.admin_addr()),
        )
        .env("DGATE_BACKUP_PASSPHRASE", "correct horse battery");
    let output = dir.run(args);
    assert_eq!(output.code, Some(0), "{}", output.stderr);
    output.stdout
}

/// Shuts the gateway down gracefully, and starts it again.
pub(crate) fn restart(mut gateway: Process) -> Process {
    gateway.signal("TERM");
    assert_eq!(gateway.wait(3 * DEADLINE), Some(0));
    gateway.kill().serve(&[])
}

/// A shared window of two requests, followed by a limit of one request per node.
pub(crate) fn window_before_node_limit() -> Value {
    let shared = limit(json!({"limit": 2, "window": "20d", "scope": "cluster"}));
    let per_node = limit(json!({"limit": 1, "window": "30m"}));
    with_plugins(json!(["key-auth", shared, per_node, "mock"]))
}

/// With [`window_before_node_limit`], checks that the token of a rejected request reaches the other
/// node.
pub(crate) async fn expect_returned_token(rejecting: &Process, other: &Process) {
    for node in [rejecting, other] {
        expect_remaining(node.admin_addr(), 2.0).await;
    }
    expect_statuses(rejecting.addr(), &[200, 429]).await;
    poll_until(DEADLINE, "the returned token", async || {
        get_as_consumer(other.addr(), "ann").await.status == 200
    })
    .await;
    expect_remaining(rejecting.admin_addr(), 0.0).await;
}
