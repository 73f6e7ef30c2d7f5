//! Tests of routes defined in code while the configuration changes around them. Such a route is not
//! stored, but uses stored secrets and modules.

use super::end;
use dgate::{DGate, RouteMatch, Upstream};
use dgate_tests::client::{Reply, get};
use dgate_tests::fixtures::{bundle, plugin};
use dgate_tests::gateway::{TestGateway, call, loaded};
use dgate_tests::upstream::TestUpstream;
use serde_json::{Value, json};

/// Responds with the current token, and with the first one that its engine has seen.
const SOURCE: &str = "export const configSchema = { type: 'object' };
    let first;
    export const requestHandler = (ctx) => `${ctx.config.token} ${first ??= ctx.config.token}`;";

const OLD: &str = "old-token old-token";
const NEW: &str = "new-token new-token";

fn secret(value: &str) -> Value {
    json!({"secrets": [{"name": "token", "data": value}]})
}

fn module(source: &str) -> Value {
    json!({"name": "pay", "source": source, "limits": {"cpu": "1s"}})
}

fn resources(token: &str) -> Value {
    let mut all = bundle(secret(token));
    all["modules"] = json!([module(SOURCE)]);
    all
}

/// A gateway whose only route is in code, and gives the secret to the module.
fn start(mut config: Value) -> TestGateway {
    config["proxy"] = json!({"workers": 1});
    let entry = plugin("module/pay", json!({"token": "${secret:token}"}));
    let route = RouteMatch::path("/pay").name("pay").plugin(entry);
    let builder = DGate::builder().loaded(loaded(resources("old-token"), config));
    TestGateway::serving(builder.route_matching(route, end()))
}

async fn live(gateway: &TestGateway) -> String {
    get(gateway.addr(), "/pay").await.text()
}

async fn candidate(gateway: &TestGateway) -> String {
    let preview = [("x-preview", "yes")];
    let response = call(gateway.addr(), "GET", "/pay", &preview, None).await;
    response.text()
}

/// Requests a rollout of files that only previews reach.
async fn roll_out(gateway: &TestGateway, query: &str, files: Value) -> Reply {
    let preview = json!({"header": "x-preview", "value": "yes"});
    let body = json!({"changes": files, "steps": ["0%", "hold"], "preview": preview});
    let path = format!("/api/v1/rollout/apply?{query}");
    gateway.admin("POST", &path, Some(body)).await
}

#[tokio::test]
async fn cache_survives_only_changes_that_cannot_affect_responses() {
    let upstream = TestUpstream::echo();
    let headers = json!({"set": {"headers": {"x-token": "${secret:token}"}}});
    let route = RouteMatch::path("/**")
        .name("pages")
        .plugin(plugin("request-transform", headers))
        .plugin(plugin("cache", json!({"ttl": "1h"})));
    let stack = Upstream::builder().endpoint(upstream.url()).build();
    let builder = DGate::builder().loaded(loaded(bundle(secret("old-token")), json!({})));
    let gateway = TestGateway::serving(builder.route_matching(route, stack.unwrap()));
    assert_eq!(get(gateway.addr(), "/a").await.status, 200);

    // A change of the namespace compiles the route again.
    let tagged = json!({"namespaces": [{"name": "default", "tags": ["shop"]}]});
    gateway.apply(tagged).await;
    assert_eq!(get(gateway.addr(), "/a").await.status, 200);
    assert_eq!(upstream.requests().len(), 1);

    gateway.apply(secret("new-token")).await;
    assert_eq!(get(gateway.addr(), "/a").await.status, 200);
    let requests = upstream.requests();
    assert_eq!(requests.len(), 2);
    assert_eq!(requests[1].header("x-token"), Some("new-token"));
}

#[tokio::test]
async fn global_of_a_module_does_not_outlive_a_rotated_secret() {
    let gateway = start(json!({}));
    assert_eq!(live(&gateway).await, OLD);
    gateway.apply(secret("new-token")).await;
    assert_eq!(live(&gateway).await, NEW);
}

#[tokio::test]
async fn only_the_candidate_has_a_changed_secret_until_the_commit() {
    for query in ["", "owner=git&take=true"] {
        let gateway = start(json!({}));
        assert_eq!(live(&gateway).await, OLD);
        let started = roll_out(&gateway, query, resources("new-token")).await;
        assert_eq!(started.json()["started"], json!([1]), "{}", started.text());
        assert_eq!(candidate(&gateway).await, NEW);
        assert_eq!(live(&gateway).await, OLD);

        let path = "/api/v1/rollout/1/promote";
        assert_eq!(gateway.admin("POST", path, None).await.status, 200);
        assert_eq!(live(&gateway).await, NEW);
    }
}

#[tokio::test]
async fn rollout_rejects_a_change_of_inherited_plugins() {
    let gateway = start(json!({}));
    let files = json!({"namespaces": [{"name": "default", "plugins": ["key-auth"]}]});
    let detail = roll_out(&gateway, "", files).await.text();
    assert!(detail.contains("cannot have two versions"), "{detail}");
    assert_eq!(live(&gateway).await, OLD);
}

#[tokio::test]
async fn uses_the_secrets_and_inherited_plugins_of_a_restored_backup() {
    let gateway = start(json!({}));
    assert_eq!(live(&gateway).await, OLD);
    let mut backup = resources("new-token");
    gateway.restore(backup.clone()).await;
    assert_eq!(live(&gateway).await, NEW);

    backup["namespaces"][0]["plugins"] = json!(["key-auth"]);
    gateway.restore(backup).await;
    assert_eq!(get(gateway.addr(), "/pay").await.status, 401);
}

#[tokio::test]
async fn read_only_caller_cannot_try_a_module_that_gets_a_secret() {
    let gateway = start(json!({"admin": {"watch_only": true}}));
    let edit = json!({"modules": [module(&SOURCE.replace("first", "earliest"))]});
    let path = "/api/v1/apply?dry_run=true";
    let response = gateway.admin("POST", path, Some(edit)).await;
    let detail = response.text();
    assert_eq!(response.status, 403, "{detail}");
    assert!(detail.contains("with secrets"), "{detail}");
}
