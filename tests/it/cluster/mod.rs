//! Clusters of real processes. This file has the set-up that the tests share.

mod assets;
mod backup;
mod budgets;
#[cfg(target_os = "linux")]
mod clocks;
mod counters;
mod disk_reset;
#[cfg(target_os = "linux")]
mod drain;
mod expiry;
mod failover;
#[cfg(target_os = "linux")]
mod faults;
mod files;
mod forming;
#[path = "../../../dgate/state/cluster/src/simulation/history.rs"]
mod history;
#[cfg(target_os = "linux")]
mod load;
mod membership;
#[cfg(target_os = "linux")]
mod namespaces;
mod open_admin;
#[cfg(target_os = "linux")]
mod power_loss;
mod queues;
#[cfg(target_os = "linux")]
mod random_clocks;
mod recovery;
mod require_auth;
mod shared_state;
mod shutdown;
#[cfg(target_os = "linux")]
mod snapshot_space;
mod sticky;
mod tls;
mod top_level;
mod trace;
mod undo;

use dgate_tests::client::{DEADLINE, Reply, get, poll_until};
use dgate_tests::gateway::call;
use dgate_tests::process::{Process, ReservedPort, TestDir};
use serde_json::{Value, json};
use std::mem::ManuallyDrop;

/// The `cluster.secret` of every node that does not use TLS.
const SECRET: &str = "a secret of the test cluster";

/// The exit code for an invalid configuration.
const EXIT_CONFIG: i32 = 78;

/// Reserves a port until the test's process exits, so that no other test gets it while a node
/// restarts.
fn free_address() -> String {
    ManuallyDrop::new(ReservedPort::any()).addr().to_string()
}

/// Returns the addresses in ascending order, because the node with the lowest one creates a cluster
/// that uses `expect`.
fn three_addresses() -> [String; 3] {
    let mut addresses = [free_address(), free_address(), free_address()];
    addresses.sort();
    addresses
}

/// Starts a node in a new directory. `settings` are further fields of `cluster`.
fn start_node(id: u64, address: &str, settings: Value) -> Process {
    with_node_config(TestDir::new(), id, address, settings).serve(&[])
}

/// Starts node 1, which creates a cluster.
fn start_first_node() -> Process {
    start_node(1, &free_address(), json!({"bootstrap": true}))
}

/// Writes the configuration file of a node. `settings` are further fields of `cluster`.
fn with_node_config(dir: TestDir, id: u64, address: &str, settings: Value) -> TestDir {
    let mut cluster = json!({"listen": address});
    if settings["tls"].is_null() {
        cluster["secret"] = SECRET.into();
    }
    for (name, value) in settings.as_object().unwrap() {
        cluster[name] = value.clone();
    }
    let config = json!({"version": 1, "node": {"id": id}, "storage": {"path": "data"}, "log": {"format": "json"},
        "proxy": {"listen": "127.0.0.1:0", "workers": 1}, "admin": {"listen": "127.0.0.1:0"}, "cluster": cluster});
    dir.file("dgate.yaml", &config.to_string())
}

/// The ids of the nodes with this role, as a node reports them.
async fn ids_with_role(process: &Process, role: &str) -> Vec<u64> {
    let status = process.call_api("GET", "cluster", None).await.json();
    let nodes = status["nodes"].as_array().unwrap().iter();
    nodes
        .filter(|node| node["role"] == role)
        .map(|node| node["id"].as_u64().unwrap())
        .collect()
}

/// Calls the Admin API, retrying on 503 because an election may be in progress.
async fn call_with_retry(
    process: &Process,
    method: &str,
    path: &str,
    body: Option<Value>,
) -> Reply {
    let mut last = None;
    poll_until(2 * DEADLINE, path, async || {
        last.insert(process.call_api(method, path, body.clone()).await)
            .status
            != 503
    })
    .await;
    last.unwrap()
}

/// Writes a resource or document with `PUT`, and asserts success.
async fn put_ok(process: &Process, path: &str, body: Value) {
    let response = call_with_retry(process, "PUT", path, Some(body)).await;
    assert!(
        [200, 201].contains(&response.status),
        "{path}: {}",
        response.text()
    );
}

/// Retries a membership change until it is applied.
async fn change_membership(process: &Process, change: &str, body: Value) {
    poll_until(2 * DEADLINE, change, async || {
        let response = process
            .call_api("POST", &format!("cluster/{change}"), Some(body.clone()))
            .await;
        // An earlier attempt may have added the node, although its response was an error.
        response.status == 200 || response.text().contains("already, at")
    })
    .await;
}

/// Waits until the node has applied every change that the leader has accepted.
async fn catch_up(process: &Process) {
    call_with_retry(process, "GET", "namespace?consistent=true", None).await;
}

async fn is_ready(process: &Process) -> bool {
    get(process.admin_addr(), "/readyz").await.status == 200
}

async fn wait_until_ready(process: &Process) {
    poll_until(3 * DEADLINE, "readiness", async || is_ready(process).await).await;
}

/// Waits until a node is not ready for this reason.
async fn wait_until_not_ready(process: &Process, reason: &str) {
    poll_until(2 * DEADLINE, reason, async || {
        let response = get(process.admin_addr(), "/readyz").await;
        response.status == 503 && response.text().contains(reason)
    })
    .await;
}

/// Waits until a node lists this many voters, and no other members.
async fn wait_for_voters(process: &Process, count: usize) {
    poll_until(3 * DEADLINE, "the voters", async || {
        let status = process.call_api("GET", "cluster", None).await.json();
        let nodes = status["nodes"].as_array().unwrap();
        let votes = |node: &Value| {
            node["reachable"] == true && (node["role"] == "leader" || node["role"] == "follower")
        };
        status["problem"].is_null() && nodes.len() == count && nodes.iter().all(votes)
    })
    .await;
}

/// Deletes the storage of a stopped node.
fn without_volume(dir: TestDir) -> TestDir {
    std::fs::remove_dir_all(dir.path().join("data")).unwrap();
    dir
}

/// Adds node 2 as a learner, so that the first node leads throughout.
async fn add_learner(first: &Process, address: &str) -> Process {
    let second = start_node(2, address, json!({}));
    change_membership(first, "add", json!({"id": 2, "address": address})).await;
    poll_until(DEADLINE, "the state", async || {
        second
            .call_api("GET", "namespace?consistent=true", None)
            .await
            .status
            == 200
    })
    .await;
    wait_until_ready(&second).await;
    second
}
