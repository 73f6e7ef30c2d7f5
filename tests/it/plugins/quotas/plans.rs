//! Tests of `plans`, which selects a consumer's limit by its groups.

use super::*;
use crate::plugins::budgets::{provider, token_usage};
use dgate_tests::gateway::proxy_to;

/// `admitted` sends this many requests, which is more than any limited plan allows.
const ALL: usize = 8;

/// A limit with three plans and these further settings.
fn limit_with_plans(mut config: Value) -> Value {
    config["limit"] = json!(1);
    config["plans"] = json!({"free": 2, "pro": 4, "enterprise": "none"});
    json!({"name": "rate-limit", "config": config})
}

/// A quota and a window with plans, which do not refill during a test.
pub(crate) fn long_limits_with_plans() -> [Value; 2] {
    [
        limit_with_plans(json!({"period": "month"})),
        limit_with_plans(json!({"window": "30d", "scope": "cluster"})),
    ]
}

fn member(name: &str, groups: &[&str]) -> Value {
    let mut member = consumer(name);
    member["groups"] = json!(groups);
    member
}

/// The [`paid_api`], with `ann` in this group.
pub(crate) fn api_with_plan(limit: &Value, group: &str) -> Value {
    let mut bundle = paid_api(limit.clone());
    bundle["consumers"][0] = member("ann", &[group]);
    bundle
}

async fn admitted(proxy: SocketAddr, name: &str) -> usize {
    let mut count = 0;
    for _ in 0..ALL {
        count += usize::from(get_as_consumer(proxy, name).await.status == 200);
    }
    count
}

/// Waits for a row of `ann` in the usage report with these values.
pub(crate) async fn expect_reported_plan(admin: SocketAddr, used: u64, plan: &str, limit: Value) {
    poll_until(DEADLINE, &format!("the plan {plan}"), async || {
        let rows = usage(admin, "consumer=ann").await;
        rows.iter()
            .any(|row| row["used"] == used && row["plan"] == plan && row["limit"] == limit)
    })
    .await;
}

#[tokio::test]
async fn applies_highest_plan_unless_metadata_overrides_it() {
    for mut entry in long_limits_with_plans() {
        entry["config"]["limit_from"] = json!("own");
        let mut special = member("sam", &["enterprise"]);
        special["metadata"] = json!({"own": 3});
        let mut bundle = paid_api(entry);
        bundle["consumers"] = json!([
            member("ann", &["staff", "free"]),
            member("bob", &["pro", "free"]),
            member("eve", &["enterprise", "pro"]),
            member("max", &["staff"]),
            special,
        ]);
        let gateway = TestGateway::start(bundle);
        for (name, expected) in [("ann", 2), ("bob", 4), ("eve", ALL), ("max", 1), ("sam", 3)] {
            assert_eq!(admitted(gateway.addr(), name).await, expected, "{name}");
        }
    }
}

#[tokio::test]
async fn usage_continues_when_plan_or_its_limit_changes() {
    for mut entry in long_limits_with_plans() {
        let gateway = TestGateway::start(json!({"namespaces": [{"name": "default"}]}));
        gateway.apply(api_with_plan(&entry, "free")).await;
        assert_eq!(admitted(gateway.addr(), "ann").await, 2);
        gateway.apply(api_with_plan(&entry, "pro")).await;
        assert_eq!(admitted(gateway.addr(), "ann").await, 4 - 2);
        entry["config"]["plans"]["pro"] = json!(7);
        gateway.apply(api_with_plan(&entry, "pro")).await;
        assert_eq!(admitted(gateway.addr(), "ann").await, 7 - 4);
    }
}

#[tokio::test]
async fn limits_tokens_and_cost() {
    let provider = provider();
    // Each chat uses 100 tokens, which cost 0.0001.
    for (count, free) in [("tokens", 200.0), ("cost", 0.0002)] {
        let plans = json!({"free": free, "enterprise": "none"});
        let config = json!({"count": count, "period": "month", "limit": 1, "plans": plans});
        let mut bundle = proxy_to(provider.url());
        bundle["consumers"] = json!([member("ann", &["free"]), member("eve", &["enterprise"])]);
        bundle["routes"][0]["plugins"] =
            json!(["key-auth", token_usage(), {"name": "rate-limit", "config": config}]);
        let gateway = TestGateway::start(bundle);
        for (name, statuses) in [("ann", [200, 200, 429]), ("eve", [200, 200, 200])] {
            let api_key = key(name);
            let headers = [("apikey", api_key.as_str()), ("tokens", "100")];
            for status in statuses {
                let body = Some(json!({"model": "m"}));
                let path = "/v1/chat/completions";
                let reply = call(gateway.addr(), "POST", path, &headers, body).await;
                assert_eq!(reply.status, status, "{count} of {name}");
            }
        }
        poll_until(DEADLINE, "the plan in the report", async || {
            let rows = usage(gateway.admin_addr(), "consumer=ann").await;
            rows.iter().any(|row| row["plan"] == "free")
        })
        .await;
    }
}

#[tokio::test]
async fn reports_plan_of_last_charge_and_counts_unlimited_usage() {
    let [quota, _window] = long_limits_with_plans();
    let gateway = Process::start(json!({"storage": {"path": "data"}}));
    let admin = gateway.admin_addr();
    for (used, plan, limit) in [(1, "free", json!(2)), (2, "enterprise", Value::Null)] {
        let bundle = Some(api_with_plan(&quota, plan));
        assert_eq!(gateway.call_api("POST", "apply", bundle).await.status, 200);
        let reply = get_as_consumer(gateway.addr(), "ann").await;
        assert_eq!(reply.header("ratelimit").is_none(), limit.is_null());
        let budgets = get(admin, "/api/v1/budgets?consumer=ann").await.json();
        assert_eq!(budgets["items"][0]["plan"], plan);
        assert_eq!(budgets["items"][0]["limit"].as_f64(), limit.as_f64());
        expect_reported_plan(admin, used, plan, limit).await;
    }

    let gateway = restart(gateway);
    let csv = command(&gateway, &["usage", "-o", "csv"]);
    assert!(csv.ends_with(",2,none,enterprise\n"), "{csv}");
    let table = command(&gateway, &["budgets", "--consumer", "ann"]);
    assert!(table.contains("enterprise"), "{table}");
}
