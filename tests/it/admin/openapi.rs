//! Tests of the API description. `docs/openapi.json` must match the code (`UPDATE_DOCS=1` updates
//! it), have no broken references, and agree with the router in paths, methods, parameters, access
//! and responses.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use dgate::admin::openapi;
use dgate_tests::gateway::{TestGateway, call};
use dgate_tests::process::Process;
use serde_json::{Value, json};

#[test]
fn golden_file_matches_the_code() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/openapi.json");
    let expected = serde_json::to_string_pretty(&openapi()).unwrap() + "\n";
    if std::env::var_os("UPDATE_DOCS").is_some() {
        fs::write(&path, expected).unwrap();
        return;
    }
    assert!(
        fs::read_to_string(&path).unwrap_or_default() == expected,
        "docs/openapi.json is outdated: UPDATE_DOCS=1 just it admin::openapi"
    );
}

#[test]
fn describes_warning_header() {
    let paths = &openapi()["paths"];
    let deletion = &paths["/api/v1/route/{namespace}/{name}"]["delete"]["responses"]["204"];
    let backup = &paths["/api/v1/backup"]["post"]["responses"]["200"];
    for response in [deletion, backup] {
        let header = &response["headers"]["X-DGate-Warning"];
        assert!(header.is_object(), "{response}");
    }
}

#[test]
fn all_references_are_valid() {
    fn assert_refs_resolve(document: &Value, value: &Value) {
        match value {
            Value::Object(object) => {
                if let Some(target) = object.get("$ref").and_then(Value::as_str) {
                    let found = document.pointer(target.trim_start_matches('#'));
                    assert!(target.starts_with("#/") && found.is_some(), "{target}");
                }
                object
                    .values()
                    .for_each(|v| assert_refs_resolve(document, v));
            }
            Value::Array(items) => items.iter().for_each(|v| assert_refs_resolve(document, v)),
            _ => {}
        }
    }
    let document = openapi();
    assert_refs_resolve(&document, &document);
}

/// The method, an example path and the OpenAPI object of each operation. A path parameter without
/// an example value becomes its own name: `{name}` becomes `name`.
fn operations() -> Vec<(String, String, Value)> {
    let mut all = Vec::new();
    for (path, item) in openapi()["paths"].as_object().unwrap() {
        let path = path
            .replace("{kind}", "route")
            .replace("{namespace}", "default")
            .replace("{change}", "add")
            .replace("{id}", "1")
            .replace(['{', '}'], "");
        for (method, operation) in item.as_object().unwrap() {
            all.push((method.to_uppercase(), path.clone(), operation.clone()));
        }
    }
    all
}

/// Asserts that the operation lists `status`, and that `body` matches the schema of that response.
#[track_caller]
fn assert_described(document: &Value, operation: &Value, status: u16, body: &Value) {
    let id = &operation["operationId"];
    let mut response = &operation["responses"][status.to_string()];
    if let Some(target) = response["$ref"].as_str() {
        response = document.pointer(&target[1..]).unwrap();
    }
    let content = response["content"].as_object();
    let content = content.unwrap_or_else(|| panic!("{id} has no status {status}: {body}"));
    let (_, json) = content
        .iter()
        .find(|(media, _)| media.ends_with("json"))
        .unwrap();
    let mut schema = json["schema"].clone();
    // The `$ref`s in the schema point into `components`.
    schema["components"] = document["components"].clone();
    if let Err(error) = jsonschema::validate(&schema, body) {
        panic!("{id}: {error}");
    }
}

fn query_parameters(operation: &Value) -> impl Iterator<Item = &Value> {
    let parameters = operation["parameters"].as_array().unwrap().iter();
    parameters.filter(|parameter| parameter["in"] == "query")
}

/// A query with a plausible value for every described parameter.
fn example_query(operation: &Value) -> String {
    let pairs = query_parameters(operation).map(|parameter| {
        let name = parameter["name"].as_str().unwrap();
        let example = match name {
            "status" => "200",
            "client" => "127.0.0.1",
            "ttl" | "since" | "min_latency" => "1m",
            "kind" => "namespace",
            "field" => "tenant=acme",
            _ => "1",
        };
        let value = parameter["schema"]["enum"][0].as_str().unwrap_or(example);
        format!("{name}={value}")
    });
    pairs.collect::<Vec<_>>().join("&")
}

#[test]
fn operation_ids_are_unique() {
    let mut ids = BTreeSet::new();
    for (_, path, operation) in operations() {
        assert!(ids.insert(operation["operationId"].to_string()), "{path}");
    }
}

#[test]
fn query_parameters_have_descriptions() {
    for (_, path, operation) in operations() {
        for parameter in query_parameters(&operation) {
            assert!(parameter["description"].is_string(), "{path}: {parameter}");
        }
    }
}

#[tokio::test]
async fn router_accepts_every_described_operation() {
    let gateway = TestGateway::start(json!({"namespaces": [{"name": "default"}]}));
    for (method, path, operation) in operations() {
        let path = format!("{path}?{}", example_query(&operation));
        // The body may be rejected, as long as the method, the path and the query are accepted.
        let body = operation.get("requestBody").map(|_| json!({"x": 1}));
        let response = gateway.admin(&method, &path, body).await;
        let text = response.text();
        assert_ne!(response.status, 405, "{method} {path}");
        assert!(response.status < 500, "{method} {path}: {text}");
        for error in [
            "unknown endpoint",
            "unknown kind",
            "unknown action",
            // The prefix of errors about query parameters.
            "the query: ",
        ] {
            assert!(!text.contains(error), "{method} {path}: {text}");
        }
    }
}

#[tokio::test]
async fn serves_openapi_document() {
    let gateway = TestGateway::start(json!({}));
    let served = gateway.admin("GET", "/openapi.json", None).await;
    assert_eq!(served.json(), openapi());
    assert_eq!(served.header("content-type"), Some("application/json"));
}

#[tokio::test]
async fn router_allows_only_described_methods() {
    let gateway = TestGateway::start(json!({}));
    let all_operations = operations();
    for (_, path, _) in &all_operations {
        let described = all_operations.iter().filter(|(_, other, _)| other == path);
        let described: BTreeSet<_> = described.map(|(method, ..)| method.as_str()).collect();
        let response = gateway.admin("OPTIONS", path, None).await;
        assert_eq!(response.status, 405, "{path}");
        // The router adds `HEAD` to each `GET`, and the document omits it.
        let allowed = response.header("allow").unwrap().split(',');
        let allowed: BTreeSet<_> = allowed.filter(|method| *method != "HEAD").collect();
        assert_eq!(allowed, described, "{path}");
    }
}

#[tokio::test]
async fn returns_404_for_unknown_rollout_action() {
    let gateway = TestGateway::start(json!({}));
    let response = gateway.admin("POST", "/api/v1/rollout/1/stop", None).await;
    assert_eq!(response.status, 404);
    assert!(response.text().contains("unknown action"));
}

#[tokio::test]
async fn only_health_checks_are_public_and_watch_only_forbids_only_writes() {
    let key = "key-of-ci-1234567890";
    let key_header = [("X-DGate-Key", key)];
    let auth = json!({"type": "key", "keys": [{"name": "ci", "key": key}]});
    let process = Process::start(json!({"admin": {"auth": auth, "watch_only": true}}));
    for (method, path, operation) in operations() {
        // The document and the router agree that only the health checks need no key.
        let is_health_check = matches!(&*path, "/healthz" | "/readyz");
        let is_described_as_public = operation["security"] == json!([]);
        assert_eq!(is_described_as_public, is_health_check, "{path}");
        let response = call(process.admin_addr(), &method, &path, &[], None).await;
        let is_public = response.status != 401;
        assert_eq!(is_public, is_health_check, "{method} {path}");

        // With a key, `watch_only` forbids exactly the writes.
        let response = call(process.admin_addr(), &method, &path, &key_header, None).await;
        let read_only_posts = ["/api/v1/explain", "/api/v1/check/"];
        let is_read = method == "GET"
            || read_only_posts
                .iter()
                .any(|prefix| path.starts_with(prefix));
        let is_allowed = response.status != 403;
        assert_eq!(is_allowed, is_read, "{method} {path}");
    }
}

#[tokio::test]
async fn responses_match_their_schemas() {
    // `operations` requests resources named `name` and the rollout 1, so these must exist.
    let route = |path: &str| json!([{"name": "name", "paths": [path], "service": "name"}]);
    let gateway = TestGateway::start(json!({}));
    let bundle = json!({
        "namespaces": [{"name": "default"}, {"name": "name"}],
        "services": [{"name": "name", "urls": ["http://127.0.0.1:9"]}],
        "routes": route("/a"),
        "consumers": [{"name": "name", "credentials": [{"key": "key-of-ci-1234567890"}]}],
    });
    gateway.apply(bundle).await;
    let rollout = json!({"steps": ["shadow", "50%"], "changes": {"routes": route("/b")}});
    let started = gateway
        .admin("POST", "/api/v1/rollout", Some(rollout))
        .await;
    assert_eq!(started.status, 201, "{}", started.text());

    let document = openapi();
    let mut successful_ids = Vec::new();
    for (_, path, operation) in operations().iter().filter(|(method, ..)| method == "GET") {
        let response = gateway.admin("GET", path, None).await;
        if response.header("content-type").unwrap().contains("json") {
            assert_described(&document, operation, response.status, &response.json());
        }
        if response.status == 200 {
            successful_ids.push(operation["operationId"].clone());
        }
    }
    // The check above would also pass if every response were a documented error.
    for id in [
        "list_services",
        "get_route",
        "list_credentials",
        "get_rollout_diff",
        "stats",
    ] {
        assert!(successful_ids.contains(&id.into()), "{id}");
    }
}
