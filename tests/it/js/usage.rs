//! Tests of `dgate/usage`, with which a module reads the quotas of a consumer.

use dgate_tests::gateway::call;
use dgate_tests::process::Process;
use serde_json::{Value, json};

const KEY: &str = "the-key-of-ann-0123456789";

/// Responds with the quotas of the consumer in the request body, or with the error.
const READER: &str = "import { quotas } from 'dgate/usage';
    export const requestHandler = async (ctx) =>
        Response.json(await quotas(await ctx.request.json()).catch((error) => error.code ?? error.name));";

/// A route with a monthly quota, and a route that reads the usage. The namespace `other` has a
/// quota too, which the results must not include.
fn start_gateway() -> Process {
    let quota = json!({"name": "rate-limit", "config": {"limit": 10, "period": "month", "by": "consumer", "limit_from": "monthly",
        "plans": {"pro": 30, "enterprise": "none"}}});
    let permissions = json!({"usage": ["declared", "module/keys"]});
    Process::start(json!({"resources": {
        "namespaces": [{"name": "other", "plugins": [quota]}],
        "consumers": [{"name": "ann", "credentials": [{"key": KEY}], "metadata": {"monthly": 50}}],
        "modules": [{"name": "reader", "source": READER, "permissions": permissions}],
        "routes": [
            {"name": "api", "paths": ["/api"], "plugins": ["key-auth", quota, "mock"]},
            {"name": "usage", "paths": ["/usage"], "modules": ["reader"]},
        ],
    }}))
}

async fn read_quotas(gateway: &Process, consumer: Value) -> Value {
    let response = call(gateway.addr(), "POST", "/usage", &[], Some(consumer)).await;
    response.json()
}

#[tokio::test]
async fn reads_usage_of_one_consumer() {
    let gateway = start_gateway();
    let response = call(gateway.addr(), "GET", "/api", &[("apikey", KEY)], None).await;
    assert_eq!(response.status, 200);
    let other_ann = json!({"source": "module/keys", "name": "ann", "metadata": {"monthly": 7}});

    // The `ann` of another source has her own account.
    // `bob` has no metadata, so his limit is the default.
    for (consumer, used, limit) in [
        (json!({"source": "declared", "name": "ann"}), 1, 50),
        (other_ann, 0, 7),
        (json!({"source": "module/keys", "name": "bob"}), 0, 10),
    ] {
        let mut quotas = read_quotas(&gateway, consumer).await;
        // The time varies, so `take` replaces it with null for the comparison.
        assert!(quotas[0]["resetsAt"].take().is_u64(), "{quotas}");
        let expected = json!([{
            "budget": "route/api", "count": "requests", "period": "month", "used": used, "limit": limit,
            "limitFrom": "monthly", "hasPlans": true, "plan": null, "enforced": true, "resetsAt": null,
        }]);
        assert_eq!(quotas, expected);
    }
}

#[tokio::test]
async fn selects_plan_by_groups() {
    let gateway = start_gateway();
    // JSON has null in place of `Infinity`.
    for (plan, limit) in [("pro", json!(30)), ("enterprise", Value::Null)] {
        let bob = json!({"source": "module/keys", "name": "bob", "groups": [plan]});
        let quotas = read_quotas(&gateway, bob).await;
        assert_eq!(quotas[0]["plan"], plan);
        assert_eq!(quotas[0]["limit"], limit);
    }
}

#[tokio::test]
async fn rejects_forbidden_unknown_or_incomplete_consumer() {
    let gateway = start_gateway();
    for (consumer, expected) in [
        // `permissions.usage` does not list this source.
        (json!({"source": "external", "name": "ann"}), "forbidden"),
        // A declared consumer must exist, unlike one of `module/keys`, which is not a resource.
        (json!({"source": "declared", "name": "bob"}), "not_found"),
        // `source` is missing.
        (json!({"name": "ann"}), "TypeError"),
    ] {
        assert_eq!(read_quotas(&gateway, consumer).await, expected);
    }
}
