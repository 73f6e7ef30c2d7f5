//! Tests of the API description. `docs/openapi.json` must match the code (`UPDATE_DOCS=1` updates it), have no broken
//! references, and describe only existing endpoints.

use std::fs;
use std::path::Path;

use dgate::admin::openapi;
use dgate_tests::gateway::{TestGateway, call};
use serde_json::{Value, json};

#[test]
fn golden_file_matches_the_code() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/openapi.json");
    let says = serde_json::to_string_pretty(&openapi()).unwrap() + "\n";
    if std::env::var_os("UPDATE_DOCS").is_some() {
        fs::write(&path, says).unwrap();
        return;
    }
    assert!(
        fs::read_to_string(&path).unwrap_or_default() == says,
        "docs/openapi.json is outdated: UPDATE_DOCS=1 cargo test -p dgate-tests openapi"
    );
}

#[test]
fn all_references_are_valid() {
    fn check(document: &Value, value: &Value) {
        match value {
            Value::Object(object) => {
                if let Some(target) = object.get("$ref").and_then(Value::as_str) {
                    let found = document.pointer(target.trim_start_matches('#'));
                    assert!(target.starts_with("#/") && found.is_some(), "{target}");
                }
                object.values().for_each(|v| check(document, v));
            }
            Value::Array(items) => items.iter().for_each(|v| check(document, v)),
            _ => {}
        }
    }
    let document = openapi();
    check(&document, &document);
}

#[tokio::test]
async fn all_described_endpoints_exist() {
    let gateway = TestGateway::start(json!({"namespaces": [{"name": "default"}]}));
    let served = gateway.admin("GET", "/openapi.json", None).await;
    assert_eq!(served.json(), openapi());
    assert_eq!(served.header("content-type"), Some("application/json"));
    let mut ids = Vec::new();
    for (path, item) in openapi()["paths"].as_object().unwrap() {
        for (method, operation) in item.as_object().unwrap() {
            ids.push(operation["operationId"].clone());
            let path = path
                .replace("{kind}", "route")
                .replace("{namespace}", "default")
                .replace(['{', '}'], "");
            let body = operation.get("requestBody").map(|_| json!({"x": 1}));
            let method = method.to_uppercase();
            let answer = call(gateway.admin_addr(), &method, &path, &[], body).await;
            let text = answer.text();
            assert_ne!(answer.status, 405, "{method} {path}");
            assert!(answer.status < 500, "{method} {path}: {text}");
            assert!(
                !text.contains("unknown endpoint") && !text.contains("unknown kind"),
                "{method} {path}: {text}"
            );
        }
    }
    let count = ids.len();
    ids.sort_by_key(Value::to_string);
    ids.dedup();
    assert_eq!(ids.len(), count, "operation ids are unique");
}
