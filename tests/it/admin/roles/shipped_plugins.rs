//! Tests of `dgate/NAME` entries in the Admin API: what a write creates, and who may create it.

use super::Teams;
use serde_json::{Value, json};

fn route(plugins: Value) -> Value {
    json!({"namespace": "shop", "name": "bans", "paths": ["/bans"], "service": "app", "plugins": plugins})
}

impl Teams {
    async fn stored(&self, path: &str) -> Option<Value> {
        let request = format!("GET {path}");
        let reply = self.call_as("ops", &request, Value::Null).await;
        (reply.status == 200).then(|| reply.json())
    }
}

#[tokio::test]
async fn a_write_creates_the_module_and_its_collections_in_the_same_revision() {
    let plugins = json!(["dgate/ip-ban"]);
    for (request, body, status) in [
        ("PUT route/shop/bans", route(plugins.clone()), 201),
        ("PATCH route/shop/app", json!({"plugins": plugins}), 200),
        ("PATCH service/shop/app", json!({"plugins": plugins}), 200),
        (
            "POST apply",
            json!({"routes": [route(plugins.clone())]}),
            200,
        ),
    ] {
        let teams = Teams::start();
        for who in ["blog", "intern", "sign-up"] {
            let reply = teams.call_as(who, request, body.clone()).await;
            assert!(reply.status >= 403, "{who}: {request}: {}", reply.text());
        }
        let dry_run = format!("{request}?dry_run=true");
        let preview = teams.assert_allowed("shop", &dry_run, body.clone()).await;
        assert!(preview.contains("shop/ip-ban-list"), "{preview}");
        assert_eq!(teams.stored("module/shop/ip-ban").await, None);

        let reply = teams.call_as("shop", request, body.clone()).await;
        assert_eq!(reply.status, status, "{request}: {}", reply.text());
        let revision = reply.json()["revision"].clone();
        for path in ["module/shop/ip-ban", "collection/shop/ip-ban-list"] {
            assert_eq!(teams.stored(path).await.unwrap()["revision"], revision);
        }
        let repeated = teams.call_as("shop", request, body).await;
        assert_eq!(repeated.json()["revision"], revision, "{request}");
    }
}

#[tokio::test]
async fn an_entry_keeps_a_module_that_was_customized_or_that_another_owner_has() {
    let teams = Teams::start();
    let bundle = |name: &str| {
        let mut route = route(json!(["dgate/ip-ban"]));
        route["name"] = name.into();
        route["paths"] = json!([format!("/{name}")]);
        json!({"routes": [route]})
    };
    for owner in ["first", "second", "first"] {
        let request = format!("POST apply?owner={owner}");
        teams.assert_allowed("shop", &request, bundle(owner)).await;
        assert!(teams.stored("collection/shop/ip-ban-list").await.is_some());
    }
    let limits = json!({"limits": {"cpu": "2s"}});
    teams
        .assert_allowed("shop", "PATCH module/shop/ip-ban", limits)
        .await;
    for request in ["POST apply", "POST apply?owner=second"] {
        teams
            .assert_allowed("shop", request, bundle("second"))
            .await;
        let module = teams.stored("module/shop/ip-ban").await.unwrap();
        assert_eq!(module["limits"]["cpu"], "2s", "{request}");
    }
}

#[tokio::test]
async fn pruning_keeps_what_an_entry_needs() {
    let teams = Teams::start();
    let bundle = json!({"routes": [
        {"namespace": "shop", "name": "bans", "paths": ["/bans"], "plugins": ["dgate/ip-ban", "mock"]},
    ]});
    let request = "POST apply?prune=true";
    teams.assert_allowed("shop", request, bundle.clone()).await;
    let repeated = teams.call_as("shop", request, bundle).await.json();
    assert_eq!(repeated["changes"], json!([]));
}

#[tokio::test]
async fn an_entry_that_cannot_work_fails_with_its_remedy() {
    let teams = Teams::start();
    let client = json!({"client_id": "id", "client_secret": "hush-of-client"});
    let mut resource_server = client.clone();
    resource_server["audience"] = "shop".into();
    for (name, mut config) in [
        ("http-log", json!({})),
        ("crowdsec", json!({"api_key": "key"})),
        ("oauth2-introspection", resource_server),
        ("oauth2-client-credentials", client),
    ] {
        config["url"] = "http://127.0.0.1:1/path".into();
        let body = route(json!([{"name": format!("dgate/{name}"), "config": config}]));
        let rejected = teams
            .call_as("shop", "PUT route/shop/bans", body.clone())
            .await;
        assert_eq!(rejected.status, 422, "{name}");
        let remedy = "add `127.0.0.1:1` to `permissions.net`";
        assert!(rejected.text().contains(remedy), "{}", rejected.text());
        let path = format!("module/shop/{name}");
        assert_eq!(teams.stored(&path).await, None);

        let module = |host: &str| json!({"package": format!("dgate/{name}"), "permissions": {"net": [host]}});
        let put = format!("PUT {path}");
        teams
            .assert_allowed("shop", &put, module("127.0.0.1:1"))
            .await;
        teams
            .assert_allowed("shop", "PUT route/shop/bans", body)
            .await;
        assert_eq!(teams.call_as("shop", &put, module("*")).await.status, 422);
    }

    let relay = |config: Value| route(json!([{"name": "dgate/webhook-relay", "config": config}]));
    let put = async |config: Value| {
        teams
            .call_as("shop", "PUT route/shop/bans", relay(config))
            .await
    };
    let without_env = put(json!({})).await.text();
    assert!(
        without_env.contains("`PROVIDER`, `SECRET`, `SERVICE`"),
        "{without_env}"
    );
    let env = json!({"PROVIDER": "github", "SECRET": "hush-of-sender", "SERVICE": "app"});
    let module = json!({"package": "dgate/webhook-relay", "env": env});
    teams
        .assert_allowed("shop", "PUT module/shop/webhook-relay", module)
        .await;
    assert_eq!(put(json!({})).await.status, 200);
    let other_sender = put(json!({"sender": "SHOP"})).await.text();
    assert!(
        other_sender.contains("add `SHOP_SECRET` to"),
        "{other_sender}"
    );
}
