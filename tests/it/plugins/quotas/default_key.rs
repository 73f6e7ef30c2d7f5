//! Tests of whom a quota without `by` counts for.

use super::*;
use dgate_tests::fixtures::plugin;

fn quota() -> Value {
    plugin("rate-limit", json!({"limit": 1, "period": "month"}))
}

#[tokio::test]
async fn counts_for_each_consumer_in_either_plugin_order() {
    for plugins in [
        json!(["key-auth", quota(), "mock"]),
        json!([quota(), "key-auth", "mock"]),
    ] {
        let gateway = TestGateway::start(with_plugins(plugins));
        for (name, status) in [("ann", 200), ("bob", 200), ("ann", 429)] {
            assert_eq!(get_as_consumer(gateway.addr(), name).await.status, status);
        }
    }
}

#[tokio::test]
async fn continues_counts_of_ip_addresses_on_public_route() {
    let by_address = limit(json!({"limit": 1, "period": "month", "by": "client_ip"}));
    let gateway = TestGateway::start(with_plugins(json!([by_address, "mock"])));
    assert_eq!(get(gateway.addr(), "/").await.status, 200);

    let bundle = Some(with_plugins(json!([quota(), "mock"])));
    let reply = gateway.admin("POST", "/api/v1/apply", bundle).await;
    assert_eq!(reply.status, 200, "{}", reply.text());
    assert!(!reply.text().contains("needs the consumer"));
    assert_eq!(get(gateway.addr(), "/").await.status, 429);
}
