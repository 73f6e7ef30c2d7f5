//! Budgets and quotas of `rate-limit` on several nodes, and after a crash.

use super::*;
use crate::plugins::budgets::{provider, token_usage};
use crate::plugins::quotas::plans::{api_with_plan, expect_reported_plan, long_limits_with_plans};
use crate::plugins::quotas::{
    expect_remaining, expect_returned_token, expect_statuses, expect_stored_writers, expect_usage,
    long_limits, monthly, paid_api, reset, restart, window_before_node_limit,
};
use dgate_tests::gateway::proxy_to;

/// The empty query, with which [`expect_usage`] sums all rows.
const NO_FILTER: &str = "";

/// Starts a leader and a learner.
async fn start_two_nodes() -> (Process, Process) {
    let first = start_first_node();
    let address = free_address();
    let second = start_node(2, &address, json!({}));
    change_membership(&first, "add", json!({"id": 2, "address": address})).await;
    (first, second)
}

/// Sends a chat request for which the provider reports `tokens` tokens.
async fn chat(node: &Process, method: &str, tokens: &str) -> Reply {
    let body = (method == "POST").then(|| json!({"model": "m"}));
    let headers = [("tokens", tokens)];
    call(node.addr(), method, "/v1/chat/completions", &headers, body).await
}

#[tokio::test]
async fn cost_budget_sums_all_nodes_and_survives_crash() {
    let provider = provider();
    let (first, second) = start_two_nodes().await;
    let budget = json!({"count": "cost", "limit": 0.001, "window": "30d", "by": "global", "scope": "cluster"});
    let mut bundle = proxy_to(provider.url());
    bundle["routes"][0]["plugins"] =
        json!([token_usage(), {"name": "rate-limit", "config": budget}]);
    let applied = call_with_retry(&second, "POST", "apply", Some(bundle)).await;
    assert_eq!(applied.status, 200, "{}", applied.text());

    // 600 tokens cost 0.0006, so only the sum of both chats exceeds the budget.
    for node in [&second, &first] {
        let passes = async || chat(node, "POST", "600").await.status == 200;
        poll_until(DEADLINE, "a chat", passes).await;
    }

    // These chats use no tokens, so polling does not add to the sum.
    for node in [&first, &second] {
        let is_rejected = async || chat(node, "POST", "0").await.status == 429;
        poll_until(DEADLINE, "the sum of both nodes", is_rejected).await;
    }

    let second = assert_sum_survives_crash(&first, second).await;

    // The spent budget still admits a plain `GET`, which cannot use tokens.
    let free_request = chat(&second, "GET", "0").await;
    assert_eq!(
        free_request.status, 200,
        "a request without a cost must pass"
    );
}

/// Kills and restarts `second`, and returns the new process.
async fn assert_sum_survives_crash(first: &Process, second: Process) -> Process {
    let second = second.kill().serve(&[]);
    let is_rejected = async || chat(&second, "POST", "0").await.status == 429;
    poll_until(3 * DEADLINE, "the sum after a crash", is_rejected).await;
    for node in [first, &second] {
        let listed = call_with_retry(node, "GET", "budgets", None).await.json();
        let spent = listed["items"][0]["spent"].as_f64().unwrap();
        // The two chats have cost 0.0012.
        assert!((0.0011..0.0013).contains(&spent), "{listed}");
    }
    second
}

#[tokio::test]
async fn nodes_agree_on_usage_after_restarts_resets_and_returned_tokens() {
    let (first, second) = start_two_nodes().await;
    let second = assert_nodes_share_limit_across_restart_and_reset(&first, second).await;
    assert_rejected_request_returns_shared_token(&first, &second).await;
    assert_leader_saves_usage_at_shutdown(first).await;
}

/// The usage of the monthly quota in the first step: 40 requests before the reset, and one after
/// it. A reset restores the limit, but does not erase the usage.
const QUOTA_USAGE: u64 = 41;

/// Restarts `second`, and returns the new process.
async fn assert_nodes_share_limit_across_restart_and_reset(
    first: &Process,
    mut second: Process,
) -> Process {
    // A monthly quota, and then a 30-day window, each of 40 requests. The nodes use 17 and 23.
    for limit_plugin in long_limits(40) {
        let applied = call_with_retry(&second, "POST", "apply", Some(paid_api(limit_plugin))).await;
        assert_eq!(applied.status, 200);
        expect_remaining(second.admin_addr(), 40.0).await;
        expect_statuses(second.addr(), &[200; 17]).await;

        // The usage survives a restart, and the other node can spend exactly the rest.
        second = restart(second);
        wait_until_ready(&second).await;
        expect_remaining(first.admin_addr(), 23.0).await;
        expect_statuses(first.addr(), &[200; 23]).await;
        expect_remaining(second.admin_addr(), 0.0).await;
        expect_statuses(second.addr(), &[429]).await;

        // A reset on one node restores the limit on the other.
        reset(first.admin_addr(), "ann").await;
        expect_remaining(second.admin_addr(), 40.0).await;
        expect_statuses(second.addr(), &[200]).await;
    }
    expect_usage(first.admin_addr(), NO_FILTER, QUOTA_USAGE).await;
    second
}

/// A request on `second` takes the last token of a shared window, and is then rejected by a limit
/// per node. The token is returned, so `first` can spend it.
async fn assert_rejected_request_returns_shared_token(first: &Process, second: &Process) {
    call_with_retry(first, "POST", "apply", Some(window_before_node_limit())).await;
    expect_returned_token(second, first).await;
}

/// The leader saves its last three charges at shutdown, although it hands over its role first.
async fn assert_leader_saves_usage_at_shutdown(first: Process) {
    call_with_retry(&first, "POST", "apply", Some(paid_api(monthly(50)))).await;
    // The monthly quota still counts the one request that followed its reset.
    expect_remaining(first.admin_addr(), 49.0).await;
    expect_statuses(first.addr(), &[200; 3]).await;
    let first = restart(first);
    expect_usage(first.admin_addr(), NO_FILTER, QUOTA_USAGE + 3).await;
}

#[tokio::test]
async fn usage_continues_on_another_node_with_another_plan() {
    let (first, second) = start_two_nodes().await;
    for entry in long_limits_with_plans() {
        // `free` allows two requests, and `pro` two more.
        for (node, plan) in [(&second, "free"), (&first, "pro")] {
            let bundle = Some(api_with_plan(&entry, plan));
            let applied = call_with_retry(node, "POST", "apply", bundle).await;
            assert_eq!(applied.status, 200, "{}", applied.text());
            expect_remaining(node.admin_addr(), 2.0).await;
            expect_statuses(node.addr(), &[200, 200, 429]).await;
        }
    }
    expect_reported_plan(second.admin_addr(), 4, "pro", json!(4)).await;
}

#[tokio::test]
async fn usage_requires_quorum_unless_stale_is_allowed() {
    let (first, second) = start_two_nodes().await;
    call_with_retry(&first, "POST", "apply", Some(paid_api(monthly(5)))).await;
    expect_statuses(first.addr(), &[200; 2]).await;
    expect_usage(second.admin_addr(), NO_FILTER, 2).await;

    // The second node loses its quorum.
    let dir = first.kill();
    let admin = format!("http://{}", second.admin_addr());
    let failed = dir.run(&["usage", "--admin", &admin]);
    assert_eq!((failed.code, failed.stdout.as_str()), (Some(1), ""));
    let failed = dir.run(&["usage", "--admin", &admin, "-o", "json"]);
    let problem: serde_json::Value = serde_json::from_str(&failed.stdout).unwrap();
    assert!(problem["code"].is_string(), "{problem}");

    let stale = dir.run(&["usage", "--admin", &admin, "-o", "csv", "--allow-stale"]);
    // The row ends with the usage, the limit and an empty plan.
    assert!(stale.stdout.ends_with(",2,5,\n"), "{}", stale.stdout);
    assert!(stale.stderr.contains("no quorum"), "{}", stale.stderr);
}

#[tokio::test]
async fn merges_usage_of_removed_nodes() {
    let first = start_first_node();
    call_with_retry(&first, "POST", "apply", Some(paid_api(monthly(7)))).await;

    // Three temporary nodes each use two of the seven requests.
    for id in 2..=4 {
        let address = free_address();
        let temporary = start_node(id, &address, json!({"voter": false}));
        change_membership(&first, "add", json!({"id": id, "address": address})).await;
        wait_until_ready(&temporary).await;
        let used = 2 * (id - 2);
        expect_remaining(temporary.admin_addr(), (7 - used) as f64).await;
        expect_statuses(temporary.addr(), &[200; 2]).await;
        expect_usage(first.admin_addr(), NO_FILTER, used + 2).await;
        change_membership(&first, "remove", json!({"id": id})).await;
    }

    // Their six requests remain in a single record, so only one of the seven is left.
    expect_stored_writers(first.admin_addr(), 1).await;
    expect_usage(first.admin_addr(), NO_FILTER, 6).await;
    expect_statuses(first.addr(), &[200, 429]).await;
}

#[tokio::test]
async fn keeps_usage_of_node_that_ends_without_quorum() {
    for is_graceful in [true, false] {
        let first = start_first_node();
        let second = add_learner(&first, &free_address()).await;
        change_membership(&first, "promote", json!({"id": 2})).await;
        let applied = call_with_retry(&first, "POST", "apply", Some(paid_api(monthly(3)))).await;
        assert_eq!(applied.status, 200);
        let second = second.kill();
        expect_statuses(first.addr(), &[200, 200]).await;
        let first = if is_graceful {
            restart(first)
        } else {
            // The file with both requests is the one whose row has the total `2.0`.
            poll_until(DEADLINE, "a file with the usage", async || {
                let files = std::fs::read_dir(first.dir().path().join("data")).unwrap();
                let mut paths = files.flatten().map(|file| file.path());
                paths.any(|path| {
                    path.extension().is_some_and(|kind| kind == "usage")
                        && std::fs::read_to_string(path).is_ok_and(|text| text.contains(",2.0,"))
                })
            })
            .await;
            first.kill().serve(&[])
        };

        // The quota counts that usage before the cluster can store it.
        expect_statuses(first.addr(), &[200, 429]).await;
        let second = second.serve(&[]);
        expect_usage(second.admin_addr(), NO_FILTER, 3).await;
    }
}
