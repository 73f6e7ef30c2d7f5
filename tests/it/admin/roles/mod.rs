//! Tests of roles in the Admin API. A team is a caller that is limited to its namespace. The
//! gateway of these tests has two teams, `shop` and `blog`.

mod access;
mod data;
mod global_secrets;
mod grants;
mod logs;
mod manual_changes;
mod module_plugins;
mod outbound_proxy;
mod plugin_paths;
mod queues;
mod reads;
mod shipped_plugins;
mod streams;
mod table;
mod trace;
mod writes;

use dgate_tests::client::{Reply, send_raw};
use dgate_tests::gateway::call;
use dgate_tests::process::Process;
use serde_json::{Value, json};

/// The API key of a caller.
fn key(who: &str) -> String {
    format!("the-key-of-{who}-0123456789")
}

/// `admin.auth` with all callers. `ops` is an admin, and `shop` and `blog` edit their namespaces.
/// `dev` edits and `guest` views all namespaces, and `intern` views only `shop`. `billing` has the
/// role `data` in all namespaces, and `sign-up` in `shop`.
fn keys() -> Value {
    let hosts = ["shop.test", "*.shop.test"];
    let mut keys = json!([
        {"name": "ops"},
        {"name": "dev", "role": "editor"},
        {"name": "guest", "role": "viewer"},
        {"name": "shop", "namespaces": ["shop"], "hosts": hosts},
        {"name": "intern", "role": "viewer", "namespaces": ["shop"]},
        {"name": "blog", "namespaces": ["blog"]},
        {"name": "billing", "role": "data"},
        {"name": "sign-up", "role": "data", "namespaces": ["shop"]},
    ]);
    for entry in keys.as_array_mut().unwrap() {
        entry["key"] = key(entry["name"].as_str().unwrap()).into();
    }
    json!({"type": "key", "keys": keys})
}

/// A module that logs its namespace and responds with `text`.
fn module(namespace: &str, text: &str) -> Value {
    let source = format!(
        "export const position = 'last'; export function requestHandler() {{ console.log('in {namespace}'); return '{text}' }}"
    );
    json!({"namespace": namespace, "name": "app", "source": source})
}

/// Each team has one resource of each kind, named `app`.
fn config(auth: Value) -> Value {
    let for_each_team = |fields: Value| {
        ["shop", "blog"].map(|namespace| {
            let text = fields.to_string().replace("TEAM", namespace);
            let mut item: Value = serde_json::from_str(&text).unwrap();
            item["namespace"] = namespace.into();
            item["name"] = "app".into();
            item
        })
    };
    let document = |team| json!({"namespace": team, "collection": "app", "id": "app", "data": {}});
    json!({"version": 1, "admin": {"auth": auth}, "resources": {
        "namespaces": [{"name": "shop"}, {"name": "blog"}],
        "domains": for_each_team(json!({"patterns": ["TEAM.test"]})),
        "secrets": for_each_team(json!({"data": "hush-of-TEAM"})),
        "collections": for_each_team(json!({})),
        "consumers": for_each_team(json!({})),
        "services": for_each_team(json!({"urls": []})),
        "modules": [module("shop", "one"), module("blog", "one")],
        "routes": for_each_team(json!({"paths": ["/TEAM"], "modules": ["app"]})),
        "documents": [document("shop"), document("blog")],
    }})
}

/// A gateway with both teams. The parameter `who` is the name of a caller from [`keys`].
struct Teams(Process);

impl Teams {
    fn start() -> Self {
        Self(Process::start(config(keys())))
    }

    /// Calls the Admin API as `who`. `request` is a method and a path, which is relative to
    /// `/api/v1/` unless it starts with a slash. A `null` body is omitted.
    async fn call_as(&self, who: &str, request: &str, body: Value) -> Reply {
        let (method, path) = request.split_once(' ').unwrap();
        let base = if path.starts_with('/') {
            ""
        } else {
            "/api/v1/"
        };
        let key = key(who);
        let body = Some(body).filter(|body| !body.is_null());
        let admin = self.0.admin_addr();
        let path = format!("{base}{path}");
        call(admin, method, &path, &[("X-DGate-Key", &key)], body).await
    }

    /// Asserts that the request succeeds, and returns the response body.
    async fn assert_allowed(&self, who: &str, request: &str, body: Value) -> String {
        let reply = self.call_as(who, request, body).await;
        assert!(reply.status < 300, "{who}: {request}: {}", reply.text());
        reply.text()
    }

    async fn read(&self, who: &str, path: &str) -> String {
        self.assert_allowed(who, &format!("GET {path}"), Value::Null)
            .await
    }

    /// Asserts that the request is forbidden, and returns the error's `detail`.
    async fn assert_forbidden(&self, who: &str, request: &str, body: Value) -> String {
        let reply = self.call_as(who, request, body).await;
        assert_eq!(reply.status, 403, "{who}: {request}: {}", reply.text());
        assert_eq!(reply.json()["code"], "forbidden");
        reply.json()["detail"].as_str().unwrap().to_owned()
    }

    /// Requests a team's route through the proxy, and returns the response body.
    async fn visit(&self, team: &str) -> String {
        let request = format!("GET /{team} HTTP/1.1\r\nHost: {team}.test\r\n\r\n");
        send_raw(self.0.addr(), request).await.text()
    }

    /// Starts a rollout of a team's module.
    async fn roll_out(&self, who: &str, team: &str) {
        self.assert_allowed(who, "POST rollout", rollout(team))
            .await;
    }
}

/// The body that starts a rollout after which a team's module responds with `two`.
fn rollout(team: &str) -> Value {
    let changes = json!({"modules": [module(team, "two")]});
    json!({"namespace": team, "steps": ["shadow", "50%"], "interval": "1h", "changes": changes})
}
