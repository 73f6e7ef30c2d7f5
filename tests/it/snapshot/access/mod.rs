//! Tests of the access audit, which reports who can reach each route, and warns when a change
//! exposes protected requests. Findings are verified with real, unauthenticated requests from
//! 127.0.0.1.
//!
//! A warning has one of two codes:
//! - `side_door` is a bypass: a public route reaches what another route protects.
//! - `opened` means that a change has made a protected request public.

mod bypasses;
mod changes;
mod complex_routes;
mod conditions;
mod levels;
mod random;
mod require_auth;

use dgate::resource::{Key, Kind};
use dgate::{Builder, DGate};
use dgate_model::resource::AssetContents;
use dgate_tests::client::{Reply, send_raw};
use dgate_tests::fixtures::plugin;
use dgate_tests::gateway::{TestGateway, loaded};
use dgate_tests::upstream::TestUpstream;
use serde_json::{Value, json};

const OFFICE: &str = "10.0.0.0/8";

/// A gateway with the service `app`, and with the consumers `ann` and `guest`.
struct AccessFixture {
    upstream: TestUpstream,
    gateway: TestGateway,
}

impl AccessFixture {
    fn new() -> Self {
        Self::with(json!({}), |builder| builder)
    }

    fn with(config: Value, extend: impl FnOnce(Builder) -> Builder) -> Self {
        let builder = DGate::builder().loaded(loaded(json!({}), config));
        Self {
            upstream: TestUpstream::echo(),
            gateway: TestGateway::serving(extend(builder)),
        }
    }

    /// Adds default resources for the kinds that a bundle omits.
    fn with_defaults(&self, mut bundle: Value) -> Value {
        let defaults = json!({
            "namespaces": [{"name": "default"}],
            "services": [{"name": "app", "urls": [self.upstream.url()]}],
            "consumers": [
                {"name": "ann", "groups": ["staff"], "credentials": [{"key": "the-key-of-ann-0123456789"}]},
                {"name": "guest", "groups": ["visitors"]},
            ],
        });
        for (kind, resources) in defaults.as_object().unwrap() {
            if bundle.get(kind).is_none() {
                bundle[kind] = resources.clone();
            }
        }
        bundle
    }

    /// Replaces the configuration, and returns the response of the Admin API. Asserts that new input
    /// is rejected exactly if it creates a bypass, which is then restored as if from a backup.
    async fn try_set(&self, bundle: Value) -> Reply {
        let bundle = Some(self.with_defaults(bundle));
        let path = "/api/v1/apply?prune=true";
        let reply = self.gateway.admin("POST", path, bundle.clone()).await;
        if !reply.text().contains("side_door") {
            return reply;
        }
        assert_eq!(reply.status, 422, "{}", reply.text());
        let path = format!("{path}&restore=true&entry_positions=true");
        let restored = self.gateway.admin("POST", &path, bundle).await;
        assert!(restored.text().contains("side_door"), "{}", restored.text());
        restored
    }

    /// Replaces the configuration, and returns the warnings about access.
    async fn set(&self, bundle: Value) -> Vec<Value> {
        access_warnings(&self.try_set(bundle).await)
    }

    /// Removes all routes, so that the warnings of the next change do not depend on earlier ones.
    async fn reset(&self) {
        self.set(json!({})).await;
    }

    async fn set_routes(&self, routes: Value) -> Vec<Value> {
        self.set(json!({"routes": routes})).await
    }

    /// Returns the rows of the access report.
    fn report_rows(&self) -> Vec<Value> {
        let snapshot = self.gateway.control().snapshot().load_full();
        let item = |key: &Key| json!(snapshot.access_summary(key, &|_| true).unwrap());
        snapshot.access_keys().iter().map(item).collect()
    }

    /// The row of a route or stream in the access report.
    fn report_row(&self, name: &str) -> Value {
        let snapshot = self.gateway.control().snapshot().load_full();
        let mut keys = snapshot.access_keys().into_iter();
        let key = keys.find(|key| key.name == name).unwrap();
        assert!(matches!(key.kind, Kind::Route | Kind::Stream));
        json!(snapshot.access_summary(&key, &|_| true).unwrap())
    }

    /// The access level of a route or stream, such as `login`.
    fn access_level(&self, name: &str) -> String {
        self.report_row(name)["access"].as_str().unwrap().to_owned()
    }

    /// The warnings of all rows in the access report.
    fn bypasses(&self) -> Vec<Value> {
        let items = self.report_rows().into_iter();
        items
            .flat_map(|item| item["warnings"].as_array().unwrap().clone())
            .collect()
    }

    async fn request(&self, method: &str, host: &str, path: &str) -> Reply {
        let head = format!("{method} {path} HTTP/1.1\r\nHost: {host}\r\n\r\n");
        send_raw(self.gateway.addr(), head).await
    }

    /// The status of a `GET`. Each line in `headers` ends with CRLF.
    async fn status_with(&self, target: &str, headers: &str) -> u16 {
        let head = format!("GET {target} HTTP/1.1\r\nHost: localhost\r\n{headers}\r\n");
        send_raw(self.gateway.addr(), head).await.status
    }

    /// Whether the upstream gets the request.
    async fn reaches_upstream(&self, method: &str, host: &str, path: &str) -> bool {
        let before = self.upstream.requests().len();
        self.request(method, host, path).await;
        self.upstream.requests().len() > before
    }

    /// Sends a warning's example request.
    async fn send_example(&self, warning: &Value) -> Reply {
        let url: http::Uri = warning["url"].as_str().unwrap().parse().unwrap();
        let method = warning["method"].as_str().unwrap();
        let target = url.path_and_query().unwrap().as_str();
        self.request(method, url.host().unwrap(), target).await
    }
}

/// The warnings about access in the response to a change.
fn access_warnings(reply: &Reply) -> Vec<Value> {
    assert!(matches!(reply.status, 200 | 201), "{}", reply.text());
    let mut warnings = reply.json()["warnings"]
        .as_array()
        .cloned()
        .unwrap_or_default();
    warnings.retain(|warning| warning["code"].is_string());
    warnings
}

/// Formats each warning as `<code> <public route> around <protected route>`.
fn summarize(warnings: &[Value]) -> Vec<String> {
    let line = |warning: &Value| {
        let text = |field: &str| warning[field].as_str().unwrap();
        let name = text("key").trim_start_matches("default/");
        format!("{} {name} around {}", text("code"), text("around"))
    };
    let mut lines: Vec<_> = warnings.iter().map(line).collect();
    lines.sort();
    lines
}

/// A public route to the service `app`. Fields set to `null` are omitted.
fn public_route(name: &str, path: &str, fields: Value) -> Value {
    let mut route = json!({"name": name, "paths": [path], "service": "app"});
    let all = route.as_object_mut().unwrap();
    all.extend(fields.as_object().unwrap().clone());
    all.retain(|_, value| !value.is_null());
    route
}

/// Like `public_route`, but protected by `key-auth`.
fn protected_route(name: &str, path: &str, fields: Value) -> Value {
    let mut route = public_route(name, path, fields);
    route["plugins"] = json!(["key-auth"]);
    route
}

/// A public route for all paths.
fn site() -> Value {
    public_route("site", "/**", json!({}))
}

/// A protected route for `/admin/**`.
fn admin() -> Value {
    protected_route("admin", "/admin/**", json!({}))
}

/// `key-auth` that lets a request without a key pass as the consumer `guest`.
fn optional_auth() -> Value {
    plugin("key-auth", json!({"anonymous": "guest"}))
}

fn staff_only() -> Value {
    plugin("acl", json!({"allow": ["staff"]}))
}

fn office_only() -> Value {
    plugin("ip-restriction", json!({"allow": [OFFICE]}))
}

fn mtls() -> Value {
    json!({"ca_cert": dgate_tests::tls::Authority::new("clients").pem()})
}

/// The field `assets` for files whose content is their name.
fn assets(names: &[&str]) -> Value {
    let mut assets = json!({"files": {}, "contents": {}});
    for name in names {
        let hash = AssetContents::default().insert(name.as_bytes());
        assets["contents"][&hash] = data_encoding::BASE64.encode(name.as_bytes()).into();
        assets["files"][name] = hash.into();
    }
    assets
}
