//! Tests of documents: versions, schemas, expiry, concurrent writes, and the deletion of their
//! collection or namespace.

mod counters;
mod removal;

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use dgate_tests::client::Reply;
use dgate_tests::gateway::{TestGateway, call, call_api};
use serde_json::{Value, json};

use super::{expect_status, pointers, start_persistent};

const DOC: &str = "document/default/col/d";

/// Starts a gateway with the collection `col`, which has these fields.
fn gateway_with_collection(mut collection: Value) -> TestGateway {
    collection["name"] = "col".into();
    TestGateway::start(json!({"namespaces": [{"name": "default"}], "collections": [collection]}))
}

/// Writes [`DOC`] with a conditional header.
async fn put_if(admin: SocketAddr, header: (&str, &str), data: Value) -> Reply {
    let path = format!("/api/v1/{DOC}");
    call(admin, "PUT", &path, &[header], Some(json!({"data": data}))).await
}

#[tokio::test]
async fn each_write_increments_version() {
    let gateway = gateway_with_collection(json!({}));
    let admin = gateway.admin_addr();
    for version in 1..=3 {
        // Writing the same data still counts as a write.
        let status = if version == 1 { 201 } else { 200 };
        let put = expect_status(admin, "PUT", DOC, Some(json!({"data": 1})), status).await;
        assert_eq!(put["version"], version);
    }

    // The ETag starts with the revision.
    let read = call_api(admin, "GET", DOC, None).await;
    let start = format!("\"{}-", read.json()["revision"]);
    assert!(read.header("etag").unwrap().starts_with(&start));
    let patched = expect_status(admin, "PATCH", DOC, Some(json!({"data": {"a": 1}})), 200).await;
    assert_eq!(patched["version"], 4);
    assert_eq!(patched["data"], json!({"a": 1}));
}

/// Returns the `If-Match` value for a document from the Admin API.
fn tag_of(document: &Value) -> String {
    format!("\"{}\"", document["revision"])
}

#[tokio::test]
async fn conditional_write_requires_current_revision() {
    let gateway = gateway_with_collection(json!({}));
    let admin = gateway.admin_addr();
    let old = tag_of(&expect_status(admin, "PUT", DOC, Some(json!({"data": 1})), 201).await);
    let current = tag_of(&expect_status(admin, "PUT", DOC, Some(json!({"data": 1})), 200).await);

    for failing_condition in [("If-Match", old.as_str()), ("If-None-Match", "*")] {
        let rejected = put_if(admin, failing_condition, json!(2)).await;
        assert_eq!(rejected.status, 412, "{failing_condition:?}");
    }
    let put = put_if(admin, ("If-Match", &current), json!(2)).await;
    assert_eq!(put.status, 200);
    assert_eq!(put.json()["version"], 3);
}

#[tokio::test]
async fn etag_of_deleted_document_does_not_match_recreated_one() {
    let gateway = gateway_with_collection(json!({}));
    let admin = gateway.admin_addr();
    let first = call_api(admin, "PUT", DOC, Some(json!({"data": 1}))).await;
    let stale = first.header("etag").unwrap();
    expect_status(admin, "DELETE", DOC, None, 204).await;
    let of_no_document = put_if(admin, ("If-Match", "\"0\""), json!(2)).await;
    assert_eq!(of_no_document.status, 412);
    expect_status(admin, "PUT", DOC, Some(json!({"data": 2})), 201).await;

    let path = format!("/api/v1/{DOC}");
    for (method, suffix, body) in [
        ("PUT", "", Some(json!({"data": 3}))),
        ("PATCH", "", Some(json!({"data": 3}))),
        ("POST", "/increment", None),
        ("DELETE", "", None),
    ] {
        let target = format!("{path}{suffix}");
        let response = call(admin, method, &target, &[("If-Match", stale)], body).await;
        assert_eq!(response.status, 412, "{method}");
    }
    let read = call(admin, "GET", &path, &[("If-None-Match", stale)], None).await;
    assert_eq!(read.status, 200);
    assert_eq!(read.json()["data"], 2);
}

#[tokio::test]
async fn conditions_treat_deleted_document_as_missing() {
    let gateway = gateway_with_collection(json!({}));
    let admin = gateway.admin_addr();
    expect_status(admin, "PUT", DOC, Some(json!({"data": 1})), 201).await;
    expect_status(admin, "DELETE", DOC, None, 204).await;
    expect_status(admin, "DELETE", DOC, None, 404).await;
    let with_old_version = put_if(admin, ("If-Match", "\"1\""), json!(2)).await;
    assert_eq!(with_old_version.status, 412);
    let only_if_missing = put_if(admin, ("If-None-Match", "*"), json!(2)).await;
    assert_eq!(only_if_missing.status, 201);
}

#[tokio::test]
async fn document_writes_create_no_revision() {
    let gateway = gateway_with_collection(json!({}));
    let admin = gateway.admin_addr();
    let first_revision =
        expect_status(admin, "GET", "namespace/default", None, 200).await["revision"].clone();
    expect_status(admin, "PUT", DOC, Some(json!({"data": 1})), 201).await;
    expect_status(admin, "PUT", DOC, Some(json!({"data": 2})), 200).await;
    expect_status(admin, "PATCH", DOC, Some(json!({"data": {"a": 1}})), 200).await;
    expect_status(admin, "DELETE", DOC, None, 204).await;
    let newest = expect_status(admin, "GET", "revision?limit=1", None, 200).await;
    assert_eq!(newest["items"][0]["id"], first_revision);
}

/// Starts a gateway whose collection has a schema, and stores [`DOC`] with the data `{"n": 1}`.
async fn gateway_with_valid_document() -> TestGateway {
    let schema = json!({"type": "object", "required": ["n"], "additionalProperties": false,
        "properties": {"n": {"type": "integer"}, "list": {"items": {"maxLength": 2}}}});
    let gateway = gateway_with_collection(json!({"schema": schema}));
    let admin = gateway.admin_addr();
    expect_status(admin, "PUT", DOC, Some(json!({"data": {"n": 1}})), 201).await;
    gateway
}

#[tokio::test]
async fn rejects_data_that_violates_schema() {
    let gateway = gateway_with_valid_document().await;
    let admin = gateway.admin_addr();
    let invalid = json!({"data": {"n": "x", "list": ["ok", "long"]}});
    let rejected = expect_status(admin, "PUT", DOC, Some(invalid), 422).await;
    let mut error_pointers = pointers(&rejected);
    error_pointers.sort_unstable();
    assert_eq!(error_pointers, ["/data/list/1", "/data/n"]);
    let stored = expect_status(admin, "GET", DOC, None, 200).await;
    assert_eq!(stored["data"], json!({"n": 1}));
}

#[tokio::test]
async fn invalid_document_rejects_whole_bundle() {
    let gateway = gateway_with_valid_document().await;
    let admin = gateway.admin_addr();
    let bundle = json!({"documents": [{"collection": "col", "id": "good", "data": {"n": 1}},
        {"collection": "col", "id": "bad", "data": {}}, {"collection": "none", "id": "x", "data": 1}]});
    let rejected = expect_status(admin, "POST", "apply", Some(bundle), 422).await;
    assert_eq!(
        pointers(&rejected),
        ["/documents/1/data", "/documents/2/collection"]
    );
    let listed = expect_status(admin, "GET", "document", None, 200).await;
    assert_eq!(listed["items"].as_array().unwrap().len(), 1);
    assert_eq!(listed["items"][0]["data"], json!({"n": 1}));
}

#[tokio::test]
async fn changed_schema_applies_only_to_later_writes() {
    let gateway = gateway_with_collection(json!({"schema": {"type": "object"}}));
    let admin = gateway.admin_addr();
    expect_status(admin, "PUT", DOC, Some(json!({"data": {"n": 1}})), 201).await;
    let new_schema = json!({"schema": {"type": "string"}});
    expect_status(
        admin,
        "PUT",
        "collection/default/col",
        Some(new_schema),
        200,
    )
    .await;
    expect_status(admin, "GET", DOC, None, 200).await;
    expect_status(admin, "PUT", DOC, Some(json!({"data": {"n": 1}})), 422).await;
    expect_status(admin, "PUT", DOC, Some(json!({"data": "text"})), 200).await;
}

/// Repeats `GET path` until the response has this status.
async fn wait_for_status(admin: SocketAddr, path: &str, status: u16) {
    let deadline = Instant::now() + Duration::from_secs(30);
    while call_api(admin, "GET", path, None).await.status != status {
        assert!(Instant::now() < deadline, "{path} never returned {status}");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

#[tokio::test]
async fn documents_expire_by_collection_ttl_or_own_expiry() {
    let gateway = gateway_with_collection(json!({"ttl": "150ms"}));
    let admin = gateway.admin_addr();
    let put = expect_status(admin, "PUT", DOC, Some(json!({"data": 1})), 201).await;
    assert!(put["expires_at"].is_string(), "{put}");

    // A document's own `expires_at` overrides the collection's `ttl`.
    let distant_expiry = json!({"data": 1, "expires_at": "2999-01-01T00:00:00Z"});
    let long_lived = expect_status(
        admin,
        "PUT",
        "document/default/col/long-lived",
        Some(distant_expiry),
        201,
    )
    .await;
    assert_eq!(long_lived["expires_at"], "2999-01-01T00:00:00Z");
    wait_for_status(admin, DOC, 404).await;
    let listed = expect_status(admin, "GET", "document", None, 200).await;
    assert_eq!(listed["items"].as_array().unwrap().len(), 1, "{listed}");
}

#[tokio::test]
async fn writes_treat_expired_document_as_missing() {
    let gateway = gateway_with_collection(json!({"ttl": "150ms"}));
    let admin = gateway.admin_addr();
    expect_status(admin, "PUT", DOC, Some(json!({"data": 1})), 201).await;
    wait_for_status(admin, DOC, 404).await;

    assert_eq!(put_if(admin, ("If-Match", "*"), json!(1)).await.status, 412);
    expect_status(admin, "DELETE", DOC, None, 404).await;
    let put = put_if(admin, ("If-None-Match", "*"), json!(1)).await;
    assert_eq!(put.status, 201);
    assert_eq!(put.json()["version"], 1);

    // The new document expires too.
    wait_for_status(admin, DOC, 404).await;
}

#[tokio::test]
async fn does_not_store_document_with_past_expiry() {
    let gateway = gateway_with_collection(json!({"ttl": "150ms"}));
    let admin = gateway.admin_addr();
    let past = json!({"data": 1, "expires_at": "2001-01-01T00:00:00Z"});
    let rejected = expect_status(admin, "PUT", DOC, Some(past.clone()), 422).await;
    assert_eq!(pointers(&rejected), ["/expires_at"]);
    // In a bundle, which may be an old export, an expired document is ignored.
    let mut old = past;
    old["collection"] = "col".into();
    old["id"] = "old".into();
    let applied = gateway.apply(json!({"documents": [old]})).await;
    assert_eq!(applied["changes"], json!([]));
}

#[tokio::test]
async fn acknowledges_documents_that_expire_immediately() {
    let process = start_persistent(json!({}));
    let admin = process.admin_addr();
    let collection = json!({"ttl": "1ms"});
    expect_status(
        admin,
        "PUT",
        "collection/default/col",
        Some(collection),
        201,
    )
    .await;
    // A document does not always expire before its response is sent, so the write is repeated.
    for _ in 0..20 {
        let response = call_api(admin, "PUT", DOC, Some(json!({"data": 1}))).await;
        assert!(response.status < 300, "{}", response.text());
    }
}

/// The namespace `n` with a secret, the collection `col` and two documents.
fn bundle_with_documents() -> Value {
    json!({
        "namespaces": [{"name": "n"}],
        "collections": [{"namespace": "n", "name": "col"}],
        "secrets": [{"namespace": "n", "name": "s", "data": "x"}],
        "documents": [
            {"namespace": "n", "collection": "col", "id": "a", "data": 1},
            {"namespace": "n", "collection": "col", "id": "b/ü", "data": 2},
        ],
    })
}

async fn gateway_with_documents() -> TestGateway {
    let gateway = TestGateway::start(json!({}));
    gateway.apply(bundle_with_documents()).await;
    gateway
}

#[tokio::test]
async fn rejects_deleting_parents_of_documents_without_cascade() {
    let gateway = gateway_with_documents().await;
    let admin = gateway.admin_addr();
    let rejected = expect_status(admin, "DELETE", "collection/n/col", None, 409).await;
    let referrers =
        json!([{"kind": "document", "key": "n/col/a"}, {"kind": "document", "key": "n/col/b/ü"}]);
    assert_eq!(rejected["referrers"], referrers);
    expect_status(admin, "DELETE", "namespace/n", None, 409).await;
}

#[tokio::test]
async fn prune_warns_instead_of_deleting_collection_with_documents() {
    let process = start_persistent(json!({}));
    let admin = process.admin_addr();
    expect_status(admin, "POST", "apply", Some(bundle_with_documents()), 200).await;
    let only_namespace = json!({"namespaces": [{"name": "n"}]});
    for path in ["apply?prune=true&dry_run=true", "apply?prune=true"] {
        let applied = expect_status(admin, "POST", path, Some(only_namespace.clone()), 200).await;
        assert_eq!(applied["changes"], json!([]), "{path}");
        let warning = &applied["warnings"][0];
        assert_eq!(warning["kind"], "collection", "{path}");
        assert_eq!(warning["key"], "n/col", "{path}");
        let detail = warning["detail"].as_str().unwrap();
        assert!(detail.contains("it contains documents"), "{detail}");
    }
    process.wait_for_line("a resource was not deleted");
}

#[tokio::test]
async fn prune_keeps_collection_of_documents_in_bundle() {
    let gateway = gateway_with_documents().await;
    let admin = gateway.admin_addr();
    let documents = bundle_with_documents()["documents"].take();
    let bundle = json!({"namespaces": [{"name": "n"}], "documents": documents});
    let applied = expect_status(admin, "POST", "apply?prune=true", Some(bundle), 200).await;
    assert_eq!(applied["changes"], json!([]));
}

#[tokio::test]
async fn prune_deletes_empty_collection_but_no_secret() {
    let gateway = gateway_with_documents().await;
    let admin = gateway.admin_addr();

    // Empty the collection. The second id is `b/ü`, percent-encoded.
    for id in ["a", "b%2F%C3%BC"] {
        expect_status(admin, "DELETE", &format!("document/n/col/{id}"), None, 204).await;
    }
    let only_namespace = json!({"namespaces": [{"name": "n"}]});
    let pruned = expect_status(admin, "POST", "apply?prune=true", Some(only_namespace), 200).await;
    assert_eq!(
        pruned["changes"],
        json!([{"op": "delete", "kind": "collection", "key": "n/col"}])
    );
    expect_status(admin, "GET", "secret/n/s", None, 200).await;
}

#[tokio::test]
async fn cascade_deletes_documents_permanently() {
    let process = start_persistent(json!({}));
    let admin = process.admin_addr();
    for parent in ["collection/n/col", "namespace/n"] {
        expect_status(admin, "POST", "apply", Some(bundle_with_documents()), 200).await;
        let path = format!("{parent}?cascade=true");
        expect_status(admin, "DELETE", &path, None, 204).await;
        let deleted = call_api(admin, "GET", "document/n/col/a", None).await;
        assert_eq!(deleted.status, 404, "after deleting {parent}");
    }
    let listed = expect_status(admin, "GET", "document", None, 200).await;
    assert_eq!(listed["items"], json!([]));

    // New parents with the same names do not contain the old documents, even after a restart.
    let parents =
        json!({"namespaces": [{"name": "n"}], "collections": [{"namespace": "n", "name": "col"}]});
    expect_status(admin, "POST", "apply", Some(parents), 200).await;
    let restarted = super::serve_again(process.kill());
    expect_status(restarted.admin_addr(), "GET", "document/n/col/a", None, 404).await;
}

#[tokio::test]
async fn only_one_conditional_writer_succeeds() {
    let gateway = gateway_with_collection(json!({}));
    let admin = gateway.admin_addr();
    expect_status(admin, "PUT", DOC, Some(json!({"data": 0})), 201).await;

    // In each round, 16 writers race to replace the current version.
    for round in 1..=8 {
        let tag = tag_of(&expect_status(admin, "GET", DOC, None, 200).await);
        let writers = (0..16).map(|n| put_if(admin, ("If-Match", &tag), json!([round, n])));
        let responses = futures_util::future::join_all(writers).await;
        let winners: Vec<_> = responses
            .iter()
            .filter(|response| response.status == 200)
            .collect();
        assert_eq!(winners.len(), 1, "round {round}");
        assert!(
            responses
                .iter()
                .all(|response| [200, 412].contains(&response.status))
        );
        let stored = expect_status(admin, "GET", DOC, None, 200).await;
        assert_eq!(stored["version"], round + 1);
        assert_eq!(stored["data"], winners[0].json()["data"]);
    }
}

#[tokio::test]
async fn applies_all_concurrent_patches() {
    let gateway = gateway_with_collection(json!({}));
    let admin = gateway.admin_addr();
    expect_status(admin, "PUT", DOC, Some(json!({"data": {}})), 201).await;
    let patches = (0..8).map(|n| {
        expect_status(
            admin,
            "PATCH",
            DOC,
            Some(json!({"data": {n.to_string(): n}})),
            200,
        )
    });
    futures_util::future::join_all(patches).await;
    let stored = expect_status(admin, "GET", DOC, None, 200).await;

    // Each of the eight patches has added a version and a field.
    assert_eq!(stored["version"], 1 + 8);
    assert_eq!(stored["data"].as_object().unwrap().len(), 8);
}

#[tokio::test]
async fn logs_position_of_failed_store_call() {
    // Line 4 writes to a collection that does not exist.
    let source = "import { collection } from 'dgate/state';\nexport async function requestHandler() {\n  await null;\n  \
        return await collection('ghost').put('a', 1);\n}\n";
    let process = start_persistent(
        json!({"namespaces": [{"name": "default"}], "modules": [{"name": "m", "source": source}],
        "routes": [{"name": "r", "paths": ["/**"], "modules": ["m"]}]}),
    );
    let response = dgate_tests::client::get(process.addr(), "/").await;
    assert_eq!(response.status, 500, "{}", response.text());
    let line = process.wait_for_line("m.ts:4:");
    assert!(line.contains("ghost"), "{line}");
}

#[tokio::test]
async fn long_reference_chain_does_not_overflow_stack() {
    // Each of 1000 definitions refers to the next. The last is an array of the whole schema.
    let mut schema = json!({"$ref": "#/$defs/0"});
    for index in 0..1000 {
        let next = json!({"$ref": format!("#/$defs/{}", index + 1)});
        schema["$defs"][index.to_string()] = json!({"allOf": [next]});
    }
    schema["$defs"]["1000"] = json!({"type": "array", "items": {"$ref": "#"}});
    // Only stored data can contain such a schema.
    let collections = json!({"collections": [{"name": "col", "schema": schema}]});
    let storage = super::Storage::with(collections);
    let gateway = storage.serve();

    // The schema accepts only nested arrays, and each of the 20 levels follows all the references.
    for (innermost, status) in [(json!([]), 201), (json!(1), 422)] {
        let data = (0..20).fold(innermost, |inner, _| json!([inner]));
        expect_status(
            gateway.admin_addr(),
            "PUT",
            DOC,
            Some(json!({"data": data})),
            status,
        )
        .await;
    }
}
