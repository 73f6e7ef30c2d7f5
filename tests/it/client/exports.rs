//! Tests of applying Admin API exports, in which strings are not expanded as variables.
//!
//! An export that contains `${` gets the marker `x-dgate-export`, which disables the expansion.

use super::{assert_succeeds, client, gateway};
use dgate_tests::client::get;
use dgate_tests::gateway::call;
use dgate_tests::process::{Process, TestDir};
use serde_json::{Value, json};

const VARIABLE_SYNTAX: &str = "${NAME} ${UNSET} $${NAME} ${NAME:-x} ${a.b} ${{ env }} ${";

fn bundle_with_variable_syntax() -> Value {
    json!({
        "collections": [{"name": "notes"}],
        "documents": [{"collection": "notes", "id": "${NAME}", "data": {"texts": [VARIABLE_SYNTAX], "whole": "${NAME}"}}],
        "modules": [{"name": "m", "source": "export const requestHandler = () => `${1}`;"}],
        "routes": [{"name": "page", "paths": ["/page"], "plugins": [{"name": "mock", "config": {"body": "${NAME}"}}]}],
    })
}

async fn apply_via_api(gateway: &Process, bundle: Value) {
    let response = call(
        gateway.admin_addr(),
        "POST",
        "/api/v1/apply",
        &[],
        Some(bundle),
    )
    .await;
    assert_eq!(response.status, 200, "{}", response.text());
}

async fn export(gateway: &Process, format: &str) -> String {
    let path = format!("/api/v1/export?format={format}");
    get(gateway.admin_addr(), &path).await.text()
}

/// A client that would turn `${NAME}` into `replaced` if it expanded variables.
fn client_with_variable(gateway: &Process) -> TestDir {
    client(gateway).env("NAME", "replaced")
}

#[tokio::test]
async fn applying_an_export_resets_documents_only_with_the_option() {
    let gateway = gateway();
    let counter = |count: u32| {
        let document = json!({"collection": "counters", "id": "orders", "data": count});
        json!({"collections": [{"name": "counters"}], "documents": [document]})
    };
    let dir = client(&gateway);
    for (command, expected) in [(&["export"][..], 2), (&["export", "--with-documents"], 1)] {
        apply_via_api(&gateway, counter(1)).await;
        dir.write("export.yaml", &assert_succeeds(&dir, command));
        apply_via_api(&gateway, counter(2)).await;
        assert_succeeds(&dir, &["apply", "-f", "export.yaml"]);
        let path = "/api/v1/document/default/counters/orders";
        let stored = get(gateway.admin_addr(), path).await.json();
        assert_eq!(stored["data"], expected, "{command:?}");
    }

    for (query, has_documents) in [("", true), ("?without_documents=true", false)] {
        let path = format!("/api/v1/export{query}");
        let bundle = get(gateway.admin_addr(), &path).await.json();
        assert_eq!(bundle["collections"][0]["name"], "counters");
        assert_eq!(bundle.get("documents").is_some(), has_documents, "{query}");
    }
}

#[tokio::test]
async fn applying_an_export_touches_no_customer() {
    let gateway = Process::start(json!({}));
    apply_via_api(&gateway, json!({"consumers": [{"name": "partner"}]})).await;
    let dir = client(&gateway);
    for name in ["ann", "bob"] {
        assert_succeeds(&dir, &["put", "consumer", name, "groups=free"]);
    }
    let export = assert_succeeds(&dir, &["export"]);
    assert!(export.contains("bob"), "{export}");
    dir.write("export.yaml", &export);
    assert_succeeds(&dir, &["patch", "consumer", "ann", "groups=pro"]);
    assert_succeeds(&dir, &["delete", "consumer", "bob"]);

    let apply = ["apply", "--owner", "git", "-f", "export.yaml"];
    let warnings = dir.run(&apply).stderr;
    for expected in ["`groups` is not applied", "default/bob: not created"] {
        assert!(warnings.contains(expected), "{warnings}");
    }
    assert_succeeds(&dir, &[&apply[..], &["--rollout"]].concat());
    dir.write("later.yaml", "namespaces: [{name: default}]");
    assert_succeeds(&dir, &["apply", "-f", "later.yaml", "--owner", "git"]);
    let page = get(gateway.admin_addr(), "/api/v1/consumer").await.json();
    assert_eq!(page["items"].as_array().unwrap().len(), 1, "{page}");
    assert_eq!(page["items"][0]["groups"], json!(["pro"]));

    let empty = Process::start(json!({}));
    let dir = client(&empty).file("export.yaml", &export);
    assert_succeeds(&dir, &apply);
    let page = get(empty.admin_addr(), "/api/v1/consumer").await.json();
    assert_eq!(page["items"].as_array().unwrap().len(), 3, "{page}");
}

#[tokio::test]
async fn export_round_trips_without_expanding_variables() {
    let source = gateway();
    apply_via_api(&source, bundle_with_variable_syntax()).await;
    let json = export(&source, "json").await;
    let reformatted = format!("{:#}", serde_json::from_str::<Value>(&json).unwrap());
    for (file, text) in [
        ("api.json", json.clone()),
        ("api.yaml", export(&source, "yaml").await),
        ("pretty.json", reformatted),
        (
            "command.yaml",
            assert_succeeds(
                &client_with_variable(&source),
                &["export", "--with-documents"],
            ),
        ),
    ] {
        let target = gateway();
        let dir = client_with_variable(&target).file(file, &text);
        assert_succeeds(&dir, &["apply", "-f", file]);
        assert_eq!(export(&target, "json").await, json, "{file}");
        let again = assert_succeeds(&dir, &["apply", "-f", file]);
        assert!(again.starts_with("nothing to change"), "{file}: {again}");
    }
    // The Admin API accepts its own export too.
    apply_via_api(&source, serde_json::from_str(&json).unwrap()).await;
    assert_eq!(export(&source, "json").await, json);
}

#[tokio::test]
async fn export_marker_applies_only_to_its_own_bundle() {
    let gateway = gateway();
    apply_via_api(&gateway, bundle_with_variable_syntax()).await;
    let exported = export(&gateway, "yaml").await;
    let note = |id| format!("documents: [{{collection: notes, id: {id}, data: '${{NAME}}'}}]\n");
    // An older `dgate export` escapes the `x-dgate-export` marker like all other strings.
    let escaped_marker = "x-dgate-export: $${NAME} is plain text here\n";
    let stream = [note("before"), exported, note("after") + escaped_marker].join("---\n");
    let dir = client_with_variable(&gateway)
        .file("stream.yaml", &stream)
        .file("own.yaml", &note("beside"));
    assert_succeeds(&dir, &["apply", "-f", "stream.yaml", "own.yaml"]);

    // The handwritten bundles were expanded.
    for id in ["before", "after", "beside"] {
        let path = format!("/api/v1/document/default/notes/{id}");
        let stored = get(gateway.admin_addr(), &path).await.json();
        assert_eq!(stored["data"], "replaced", "{id}");
    }
    // The export between them was not.
    assert!(export(&gateway, "json").await.contains(VARIABLE_SYNTAX));
    assert_eq!(get(gateway.addr(), "/page").await.text(), "${NAME}");
}

#[tokio::test]
async fn export_without_variable_syntax_has_no_marker() {
    let gateway = gateway();
    assert!(!export(&gateway, "json").await.contains("x-dgate-export"));
}

#[tokio::test]
async fn streamed_export_does_not_expand_last_document() {
    let gateway = gateway();
    apply_via_api(&gateway, json!({"collections": [{"name": "notes"}]})).await;
    // Nine documents of 1 MB make the export large enough to be streamed.
    for id in 0..9 {
        let note =
            json!({"collection": "notes", "id": id.to_string(), "data": "x".repeat(1_000_000)});
        apply_via_api(&gateway, json!({"documents": [note]})).await;
    }
    let last = json!({"collection": "notes", "id": "last", "data": VARIABLE_SYNTAX});
    apply_via_api(&gateway, json!({"documents": [last]})).await;

    let dir = client_with_variable(&gateway).file("large.json", &export(&gateway, "json").await);
    let applied = assert_succeeds(&dir, &["apply", "-f", "large.json"]);
    assert!(applied.starts_with("nothing to change"), "{applied}");
}
