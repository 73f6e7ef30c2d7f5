//! Tests of state that all nodes share: the revision history, debug tokens and rate limits. One
//! test covers the cleanup of snapshot files at startup.

use super::*;

const CREDENTIALS: &str = "consumer/default/alice/credential";

fn module_source(response: &str) -> String {
    format!("export function requestHandler() {{ return '{response}'; }}")
}

#[tokio::test]
async fn new_node_receives_history_reports_it_and_can_roll_back() {
    // Five revisions: a module, a consumer, a revoked key, the deleted consumer, a new module.
    let first = start_first_node();
    put_ok(
        &first,
        "module/default/m",
        json!({"source": module_source("old")}),
    )
    .await;
    let keys = json!([{"key": "the-first-key-of-alice"}, {"key": "the-second-key-of-alice"}]);
    put_ok(
        &first,
        "consumer/default/alice",
        json!({"credentials": keys}),
    )
    .await;

    let credentials = first.call_api("GET", CREDENTIALS, None).await.json();
    let revoked = format!(
        "{CREDENTIALS}/{}",
        credentials["items"][0]["id"].as_str().unwrap()
    );
    call_with_retry(&first, "DELETE", &revoked, None).await;
    call_with_retry(&first, "DELETE", "consumer/default/alice", None).await;
    put_ok(
        &first,
        "module/default/m",
        json!({"source": module_source("new")}),
    )
    .await;

    // After a restart, the snapshot contains all of this.
    let first = first.kill().serve(&[]);
    let second = add_learner(&first, &free_address()).await;

    let history = first.call_api("GET", "revision", None).await.json();
    assert_eq!(
        second.call_api("GET", "revision", None).await.json(),
        history
    );

    assert_reports_progress(&second, &history).await;

    assert_rolls_back_to_revision_before_joining(&second, &credentials).await;
}

/// `/readyz` and `/metrics` show that the learner has applied all five revisions.
async fn assert_reports_progress(learner: &Process, history: &Value) {
    let summary = json!({"role": "learner", "applied_revision": 5, "lag": 0, "state_hash": history["items"][0]["state_hash"]});
    assert_eq!(
        call(learner.admin_addr(), "GET", "/readyz", &[], None)
            .await
            .json()["cluster"],
        summary
    );
    let metrics = call(learner.admin_addr(), "GET", "/metrics", &[], None).await;
    for line in [
        "dgate_cluster_role{role=\"learner\"} 1",
        "dgate_cluster_applied_revision 5",
    ] {
        assert!(metrics.text().contains(line), "{line}");
    }
}

/// Revision 2 has the old module. Only an undo restores the consumer, without the revoked key.
async fn assert_rolls_back_to_revision_before_joining(second: &Process, credentials: &Value) {
    let rollback = call_with_retry(second, "POST", "rollback", Some(json!({"to": 2}))).await;
    assert_eq!(rollback.status, 200, "{}", rollback.text());
    assert_eq!(
        second
            .call_api("GET", "module/default/m", None)
            .await
            .json()["source"],
        module_source("old")
    );
    assert_eq!(second.call_api("GET", CREDENTIALS, None).await.status, 404);
    let undo = call_with_retry(second, "POST", "rollback", Some(json!({"undo": 4}))).await;
    assert_eq!(undo.status, 200, "{}", undo.text());
    let restored = second.call_api("GET", CREDENTIALS, None).await.json();
    assert_eq!(restored["items"].as_array().unwrap().len(), 1);
    assert_eq!(restored["items"][0]["id"], credentials["items"][1]["id"]);
}

#[tokio::test]
async fn state_hashes_agree_after_restart_before_first_change() {
    let first = start_first_node();
    let second = add_learner(&first, &free_address()).await;

    let first = first.kill().serve(&[]);
    let keys = json!({"credentials": [{"key": "the-first-key-of-alice"}]});
    put_ok(&second, "consumer/default/alice", keys).await;
    catch_up(&first).await;

    // Each revision in the history includes its `state_hash`.
    let history = first.call_api("GET", "revision", None).await;
    assert_eq!(
        second.call_api("GET", "revision", None).await.json(),
        history.json()
    );
}

/// At startup, a node deletes its leftover `snapshot.ID` files. `backup` is not such an ID.
#[tokio::test]
async fn restart_keeps_file_whose_name_resembles_snapshot() {
    let node = start_first_node();
    wait_until_ready(&node).await;
    node.dir().write("data/snapshot.backup", "");
    let restarted = node.kill().serve(&[]);
    assert!(restarted.dir().path().join("data/snapshot.backup").exists());
}

#[tokio::test]
async fn every_node_accepts_debug_token() {
    let first = start_first_node();
    let second = add_learner(&first, &free_address()).await;
    for (issuer, other) in [(&first, &second), (&second, &first)] {
        let created = call_with_retry(issuer, "POST", "explain/token", None)
            .await
            .json();
        let token = created["token"].as_str().unwrap();
        let reply = call(other.addr(), "GET", "/", &[("x-dgate-debug", token)], None).await;

        // `Server-Timing` shows that the other node has accepted the token.
        assert!(reply.header("server-timing").is_some(), "{created}");
    }
}

#[tokio::test]
async fn shares_rate_limit_per_key() {
    // Long timeouts keep a node on a busy machine from falling back to local counting.
    let timeout_range = json!(["20s", "30s"]);
    let first = start_node(
        1,
        &free_address(),
        json!({"bootstrap": true, "election_timeout": timeout_range}),
    );
    let address = free_address();
    let second = start_node(2, &address, json!({"election_timeout": timeout_range}));
    change_membership(&first, "add", json!({"id": 2, "address": address})).await;
    let limit = json!({"limit": 40, "window": "24h", "by": "header:x-key", "scope": "cluster"});
    let plugins = json!([{"name": "rate-limit", "config": limit}, {"name": "mock", "config": {"body": "ok"}}]);
    put_ok(
        &second,
        "route/default/all",
        json!({"paths": ["/**"], "plugins": plugins}),
    )
    .await;

    // Each key sends 60 requests: `a` to both nodes in turn, and `b` to one node. Either way,
    // exactly the limit of 40 passes.
    for (key, nodes) in [("a", [&first, &second]), ("b", [&second, &second])] {
        let mut passed = 0;
        for node in nodes.repeat(30) {
            let reply = call(node.addr(), "GET", "/", &[("x-key", key)], None).await;
            if reply.status == 200 {
                passed += 1;
            } else {
                assert!(reply.header("retry-after").is_some(), "{}", reply.status);
            }
        }
        assert_eq!(passed, 40, "key {key}");
    }
}
