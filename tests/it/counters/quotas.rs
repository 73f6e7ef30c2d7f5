//! Tests of quotas and usage in Redis, including lost counts, and of the Redis problems that
//! `dgate status` reports: permissions, the kind of server, persistence and clock skew.

use super::redis::Redis;
use super::*;
use crate::control::clock::{HOUR, dir_with_clock, shift_clock};
use crate::plugins::quotas::edits::{
    expect_a_short_wait_after_lowering, expect_counts_to_follow_their_entry,
};
use crate::plugins::quotas::plans::{api_with_plan, expect_reported_plan, long_limits_with_plans};
use crate::plugins::quotas::{
    consumer, expect_remaining, expect_returned_token, expect_statuses, expect_usage,
    get_as_consumer, long_limits, monthly, paid_api, reset, restart, window_before_node_limit,
};

/// Starts a gateway without storage, like a pod, that counts this limit in Redis.
fn start_with_limit(redis: &Redis, limit: &Value) -> Process {
    Process::start(json!({"counters": redis.counters(), "resources": paid_api(limit.clone())}))
}

/// Deletes all counts, as Redis does when it runs out of memory.
fn evict_counts(redis: &Redis) {
    for key in redis.command("keys dgate:count:*").lines() {
        redis.command(&format!("del {key}"));
    }
}

#[tokio::test]
async fn shares_count_and_reset_with_restarted_or_additional_gateway() {
    let redis = Redis::running().await;
    for limit_plugin in long_limits(40) {
        // The limit of 40 is used up in two parts, with a restart between them.
        let first = start_with_limit(&redis, &limit_plugin);
        expect_statuses(first.addr(), &[200; 17]).await;
        let first = restart(first);
        expect_statuses(first.addr(), &[200; 40 - 17]).await;

        assert_second_gateway_shares_quota(&redis, &limit_plugin, &first).await;
    }
}

/// A second gateway sees the spent quota, and a reset by the first.
async fn assert_second_gateway_shares_quota(redis: &Redis, limit_plugin: &Value, first: &Process) {
    let second = start_with_limit(redis, limit_plugin);
    expect_remaining(second.admin_addr(), 0.0).await;
    expect_statuses(second.addr(), &[429]).await;
    reset(first.admin_addr(), "ann").await;
    expect_remaining(second.admin_addr(), 40.0).await;
    expect_statuses(second.addr(), &[200]).await;
    // The usage is that of the monthly quota: 40 requests before the reset, and one after it.
    expect_usage(first.admin_addr(), "", 41).await;
}

#[tokio::test]
async fn usage_continues_on_another_gateway_with_another_plan() {
    let redis = Redis::running().await;
    for entry in long_limits_with_plans() {
        let start = |plan: &str| {
            let resources = api_with_plan(&entry, plan);
            Process::start(json!({"counters": redis.counters(), "resources": resources}))
        };
        let free = start("free");
        expect_statuses(free.addr(), &[200, 200, 429]).await;
        let pro = start("pro");
        expect_remaining(pro.admin_addr(), 2.0).await;
        expect_statuses(pro.addr(), &[200, 200, 429]).await;
        // The restart sends the last charges, so that the next gateway's are the newest.
        drop(restart(pro));
        let enterprise = start("enterprise");
        expect_statuses(enterprise.addr(), &[200; 3]).await;
        // Only the quota has a row in the report.
        expect_reported_plan(free.admin_addr(), 7, "enterprise", Value::Null).await;
    }
}

#[tokio::test]
async fn restores_evicted_rate_limit_and_reports_eviction_policy() {
    let redis = Redis::running().await;
    redis.command("config set maxmemory-policy volatile-lru");
    let [_quota, rate_limit] = long_limits(2);
    let gateway = start_with_limit(&redis, &rate_limit);
    expect_statuses(gateway.addr(), &[200, 200]).await;
    let gateway = restart(gateway);
    expect_statuses(gateway.addr(), &[429]).await;

    // The restarted gateway has read the count, so it can write it back after the eviction.
    evict_counts(&redis);
    poll_until(DEADLINE, "the restored count", async || {
        expect_statuses(gateway.addr(), &[429]).await;
        !redis.command("keys dgate:count:*").is_empty()
    })
    .await;

    // The status names the policy that allows Redis to evict counts.
    let status = get(gateway.admin_addr(), "/api/v1/status").await.json();
    assert!(
        status["notices"].to_string().contains("volatile-lru"),
        "{status}"
    );
}

#[tokio::test]
async fn restores_evicted_quota_from_usage_report() {
    let redis = Redis::running().await;
    redis.command("config set maxmemory-policy volatile-lru");
    let gateway = start_with_limit(&redis, &monthly(2));
    expect_statuses(gateway.addr(), &[200, 200]).await;
    // After the restart and the eviction, only the usage report contains the count.
    let gateway = restart(gateway);
    evict_counts(&redis);
    expect_statuses(gateway.addr(), &[429]).await;
}

#[tokio::test]
async fn usage_survives_redis_data_loss() {
    let mut redis = Redis::running().await;
    let gateway = start_with_limit(&redis, &monthly(3));
    expect_statuses(gateway.addr(), &[200, 200]).await;
    expect_usage(gateway.admin_addr(), "", 2).await;
    redis.stop();
    // Without Redis, the quota is still enforced, but the usage report is unavailable.
    expect_statuses(gateway.addr(), &[200, 429]).await;
    assert_eq!(get(gateway.admin_addr(), "/api/v1/usage").await.status, 503);
    redis.start(&[]).await;
    expect_usage(gateway.admin_addr(), "", 3).await;
}

fn start_with_storage(redis: &Redis, limit: Value) -> Process {
    let mut counters = redis.counters();
    counters["timeout"] = "2s".into();
    Process::start(
        json!({"storage": {"path": "data"}, "counters": counters, "resources": paid_api(limit)}),
    )
}

#[tokio::test]
async fn adds_usage_of_all_gateways_that_restart_during_an_outage() {
    let mut redis = Redis::running().await;
    let gateways = [(); 2].map(|()| start_with_storage(&redis, monthly(100)));
    expect_statuses(gateways[0].addr(), &[200; 5]).await;
    expect_usage(gateways[0].admin_addr(), "", 5).await;
    assert_eq!(redis.command("save"), "OK");
    redis.stop();
    for gateway in &gateways {
        expect_statuses(gateway.addr(), &[200; 10]).await;
    }
    let [first, second] = gateways.map(restart);
    expect_statuses(first.addr(), &[200; 3]).await;
    let first = restart(first);

    redis.start(&[]).await;
    expect_usage(second.admin_addr(), "", 28).await;
    expect_usage(restart(first).admin_addr(), "", 28).await;
}

#[tokio::test]
async fn counts_batch_that_redis_applies_after_the_gateway_has_stopped_once() {
    let redis = Redis::running().await;
    let gateway = start_with_storage(&redis, monthly(100));
    expect_statuses(gateway.addr(), &[200; 5]).await;
    expect_usage(gateway.admin_addr(), "", 5).await;
    redis.signal("STOP");
    expect_statuses(gateway.addr(), &[200; 20]).await;
    let gateway = restart(gateway);
    redis.signal("CONT");
    poll_until(DEADLINE, "a complete report", async || {
        let reply = get(gateway.admin_addr(), "/api/v1/usage").await;
        let warning = reply.header("x-dgate-warning").unwrap_or_default();
        reply.status == 200 && !warning.contains("saved")
    })
    .await;
    expect_usage(gateway.admin_addr(), "", 25).await;
}

#[tokio::test]
async fn reports_missing_acl_permissions() {
    let redis = Redis::running().await;
    // The usage report needs the hash commands. The gateway also works without `INFO`.
    redis.command("acl setuser default -@hash -info");
    let gateway = start_with_limit(&redis, &monthly(2));
    expect_statuses(gateway.addr(), &[200]).await;
    wait_for_redis_problem(&gateway, "+hset").await;

    // Once the permissions are granted, the earlier request still counts.
    redis.command("acl setuser default +hget +hset +hvals");
    expect_statuses(gateway.addr(), &[200, 429]).await;
    expect_usage(gateway.admin_addr(), "", 2).await;
}

#[tokio::test]
async fn redis_cluster_works_with_suggested_prefix() {
    let mut redis = Redis::stopped();
    let bus = dgate_tests::process::ReservedPort::any();
    let bus_port = bus.addr().port().to_string();
    redis
        .start(&["--cluster-enabled", "yes", "--cluster-port", &bus_port])
        .await;
    // This single node serves all hash slots.
    redis.command("cluster addslotsrange 0 16383");

    // With the default prefix, the reported problem suggests one with a hash tag.
    wait_for_redis_problem(&start_with_limit(&redis, &monthly(1)), "{dgate}:").await;
    let mut counters = redis.counters();
    counters["prefix"] = json!("{dgate}:");
    let gateway = Process::start(json!({"counters": counters, "resources": paid_api(monthly(1))}));
    expect_statuses(gateway.addr(), &[200, 429]).await;
    expect_usage(gateway.admin_addr(), "", 1).await;
}

#[tokio::test]
async fn reports_that_address_belongs_to_a_sentinel() {
    let mut redis = Redis::stopped();
    redis.start(&["--sentinel"]).await;
    wait_for_redis_problem(&start_with_limit(&redis, &monthly(1)), "this is a Sentinel").await;
}

#[tokio::test]
async fn restores_evicted_usage_of_idle_consumers() {
    let redis = Redis::running().await;
    // Usage is spread over a fixed number of Redis hashes. With 20 consumers, some share one.
    let names: Vec<_> = (0..20).map(|number| format!("c{number}")).collect();
    let mut bundle = paid_api(monthly(5));
    bundle["consumers"] = names.iter().map(|name| consumer(name)).collect();
    let gateway = Process::start(json!({"counters": redis.counters(), "resources": bundle}));
    for name in &names {
        assert_eq!(get_as_consumer(gateway.addr(), name).await.status, 200);
    }
    expect_usage(gateway.admin_addr(), "", 20).await;

    // Evict the `count` and `usage` keys.
    let keys = redis.command("keys dgate:[cu]*");
    redis.command(&format!("del {}", Vec::from_iter(keys.lines()).join(" ")));
    poll_until(3 * DEADLINE, "a restored hash", async || {
        !redis.command("keys dgate:usage:*").is_empty()
    })
    .await;
    expect_usage(gateway.admin_addr(), "", 20).await;
}

#[tokio::test]
async fn shares_token_refunded_by_rejected_request() {
    let redis = Redis::running().await;
    let config = json!({"counters": redis.counters(), "resources": window_before_node_limit()});

    // The first gateway takes a token of the shared window for a request that its own node limit
    // then rejects. The second gateway must be able to use that token.
    expect_returned_token(&Process::start(config.clone()), &Process::start(config)).await;
}

#[tokio::test]
async fn idle_gateway_reports_lost_usage() {
    let mut redis = Redis::stopped();
    redis.start(&["--appendonly", "yes"]).await;
    let gateway = start_with_limit(&redis, &monthly(3));
    wait_for_redis(std::slice::from_ref(&gateway)).await;
    let admin = gateway.admin_addr();

    // With persistence, neither the usage report nor the status warns about Redis.
    assert_eq!(
        get(admin, "/api/v1/usage").await.header("x-dgate-warning"),
        None
    );
    let status = async || get(admin, "/api/v1/status").await.json();
    assert!(!status().await.to_string().contains("redis_"));

    // Redis returns without its data and without persistence.
    redis.stop();
    redis.start(&[]).await;
    poll_until(DEADLINE, "the warning in the usage report", async || {
        let report = get(admin, "/api/v1/usage").await;
        report
            .header("x-dgate-warning")
            .is_some_and(|text| text.contains("Redis lost data"))
    })
    .await;
    poll_until(DEADLINE, "the problem and the notice", async || {
        let status = status().await;
        status["problems"].to_string().contains("redis_data_loss")
            && status["notices"].to_string().contains("redis_persistence")
    })
    .await;
}

#[tokio::test]
async fn reports_clock_skew_against_redis() {
    let redis = Redis::running().await;
    let config = json!({"version": 1, "log": {"format": "json"},
        "proxy": {"listen": "127.0.0.1:0", "workers": 1}, "admin": {"listen": "127.0.0.1:0"},
        "counters": redis.counters(), "resources": paid_api(monthly(3))});
    let dir = dir_with_clock(3 * HOUR).file("dgate.yaml", &config.to_string());
    let gateway = dir.serve(&[]);
    let is_reported = async || {
        let status = get(gateway.admin_addr(), "/api/v1/status").await.json();
        let summary = "gateway time is 3 hours ahead of the clock of Redis";
        status["problems"].to_string().contains(summary)
    };
    poll_until(DEADLINE, "the warning", async || is_reported().await).await;

    // Correct the gateway's clock.
    shift_clock(gateway.dir(), 0);
    poll_until(DEADLINE, "the end of the warning", async || {
        !is_reported().await
    })
    .await;
}

#[tokio::test]
async fn edited_rate_limit_keeps_its_count() {
    let redis = Redis::running().await;
    let config = json!({"counters": redis.counters()});
    let without_restart = |gateway: Process| gateway;
    // Other limits are inserted, reordered and removed around the rate limit.
    expect_counts_to_follow_their_entry(Process::start(config.clone()), without_restart).await;
    // Lowering the limit below the used amount and raising it again keeps the count too.
    expect_a_short_wait_after_lowering(&Process::start(config)).await;
}
