//! The entry of a certificate belongs to the namespace that gets the requests for its name.

use super::AcmeFixture;
use serde_json::{Value, json};

const HOST: &str = "www.shop.localhost";

/// The namespace `shop` has [`HOST`], and `blog` sorts before it.
async fn world() -> AcmeFixture {
    let mut world = AcmeFixture::new(json!(["other.localhost"])).await;
    let resources = &mut world.config["resources"];
    resources["namespaces"] = json!([{"name": "shop"}, {"name": "blog"}]);
    resources["domains"] = json!([{"namespace": "shop", "name": "www", "patterns": [HOST]}]);
    world.start();
    world
}

/// The namespace and the serial number.
async fn entry(world: &AcmeFixture) -> [Value; 2] {
    let reply = world
        .admin("GET", &format!("certificate/{HOST}"), None)
        .await;
    assert_eq!(reply.status, 200, "{}", reply.text());
    ["namespace", "serial"].map(|field| reply.json()[field].take())
}

#[tokio::test]
async fn routes_of_other_namespaces_leave_the_entry_of_a_host_alone() {
    let mut world = world().await;
    let first = entry(&world).await;
    assert_eq!(first[0], "shop");
    for namespace in ["blog", "default"] {
        let route = json!({"hosts": [HOST, "*.shop.localhost"], "plugins": ["mock"]});
        world
            .put(&format!("route/{namespace}/foreign"), route)
            .await;
        assert_eq!(entry(&world).await, first);
    }
    world.start();
    assert_eq!(entry(&world).await, first);
    world.renew(HOST).await;
}

#[tokio::test]
async fn a_domain_that_gets_no_requests_leaves_the_entry_of_a_host_alone() {
    let world = world().await;
    for (path, domain) in [
        (
            "domain/blog/www",
            json!({"patterns": [HOST], "priority": -1}),
        ),
        (
            "domain/default/www",
            json!({"patterns": [HOST], "certificate_only": true}),
        ),
    ] {
        world.put(path, domain).await;
        assert_eq!(entry(&world).await[0], "shop", "{path}");
    }
}
