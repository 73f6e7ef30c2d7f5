//! Tests of backups and files that are too large for one change.

use super::*;
use dgate_tests::upstream::RawUpstream;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

/// `count` documents of the collection `big`, each with `size` bytes of data.
fn documents(count: usize, size: usize) -> Value {
    let document = |id: usize| json!({"collection": "big", "id": format!("{id:04}"), "data": "x".repeat(size)});
    (0..count).map(document).collect()
}

fn gateway_with_max_body(max_body: &str) -> Process {
    Process::start(json!({"admin": {"max_body": max_body}}))
}

async fn exists(gateway: &Process, path: &str) -> bool {
    let path = format!("/api/v1/{path}");
    call(gateway.admin_addr(), "GET", &path, &[], None)
        .await
        .status
        == 200
}

/// A mock gateway that sends these responses (status and body) in order, and a client directory
/// that uses it.
fn scripted_gateway(responses: Vec<(u16, Vec<u8>)>) -> (RawUpstream, TestDir) {
    let responses = Arc::new(responses);
    let next = Arc::new(AtomicUsize::new(0));
    let server = RawUpstream::start(move |mut conn| {
        let responses = responses.clone();
        let next = next.clone();
        async move {
            let head = conn.read_head().await?.to_lowercase();
            let length = head
                .lines()
                .find_map(|line| line.strip_prefix("content-length: "));
            conn.read_exact(length.unwrap_or("0").parse().unwrap())
                .await?;
            let (status, body) = &responses[next.fetch_add(1, Relaxed)];
            let head =
                format!("HTTP/1.1 {status} X\r\nX-DGate-Revision: 1\r\nConnection: close\r\n\r\n");
            conn.write([head.as_bytes(), body].concat()).await?;
            conn.close().await
        }
    });
    let dir = TestDir::new().env("DGATE_ADMIN_API", &server.url());
    (server, dir.env("DGATE_BACKUP_PASSPHRASE", PASSPHRASE))
}

/// A download that ends early without an error does not replace the last backup.
fn assert_incomplete_download_keeps_last_backup(truncated: &[u8]) {
    let (_server, dir) = scripted_gateway(vec![(200, truncated.to_vec())]);
    dir.write("old", "the last one");
    assert_fails(
        &dir,
        &["export", "--with-secrets", "old"],
        1,
        &["incomplete"],
    );
    assert_eq!(fs::read(dir.path().join("old")).unwrap(), b"the last one");
}

async fn assert_document_keeps_metadata(source: &Process, target: &Process) {
    let owned = admin_ok(target, "GET", "document/default/links/owned", Value::Null).await;
    assert_eq!(owned["owner"], "shop");
    let before = admin_ok(source, "GET", "document/default/links/owned", Value::Null).await;
    assert_eq!(owned["updated_at"], before["updated_at"]);
}

async fn assert_truncated_backup_changes_nothing(
    target: &Process,
    target_dir: &TestDir,
    truncated: &[u8],
) {
    fs::write(target_dir.path().join("b.dgate"), truncated).unwrap();
    assert_fails(
        target_dir,
        &["apply", "-f", "b.dgate"],
        1,
        &["incomplete or damaged"],
    );
    assert!(!exists(target, "collection/default/big").await);
}

/// The complete file is restored in batches.
async fn assert_complete_backup_restores_everything(
    source: &Process,
    target: &Process,
    target_dir: &TestDir,
    backup: &[u8],
) {
    fs::write(target_dir.path().join("b.dgate"), backup).unwrap();
    let applied = assert_succeeds(target_dir, &["apply", "-f", "b.dgate"]);
    assert!(
        applied.contains("+ document default/big/0017\n"),
        "{applied}"
    );
    assert_eq!(reader_response(target).await, expected_reader_response());
    let export = async |gateway: &Process| {
        call(gateway.admin_addr(), "GET", "/api/v1/export", &[], None)
            .await
            .json()
    };
    let restored = export(target).await;
    // 18 documents in `big`, and 3 in `links`: `owned` and those of `full_bundle`.
    assert_eq!(restored["documents"].as_array().unwrap().len(), 21);
    // `assert_eq!` would print 18 MB on failure.
    assert!(restored == export(source).await);
}

#[tokio::test]
async fn streamed_backup_is_restored_exactly_but_rejected_if_truncated() {
    let source = Process::start(json!({}));
    apply(&source, full_bundle()).await;
    apply(
        &source,
        json!({"collections": [{"name": "big"}], "documents": documents(18, 1_000_000)}),
    )
    .await;
    // A document with an owner shows whether the restore keeps metadata.
    let owned = json!({"documents": [{"collection": "links", "id": "owned", "data": 0}]});
    admin_ok(&source, "POST", "apply?owner=shop", owned).await;

    // A backup above 16 MiB uses the streamed format, which is version 2.
    let dir = operator(&source);
    assert_succeeds(&dir, &["export", "--with-secrets", "b.dgate"]);
    let backup = fs::read(dir.path().join("b.dgate")).unwrap();
    assert!(backup.starts_with(b"dgate-backup.v2."));

    let truncated = &backup[..backup.len() - 32];
    let target = gateway_with_max_body("2MiB");
    let target_dir = operator(&target);
    assert_truncated_backup_changes_nothing(&target, &target_dir, truncated).await;
    assert_complete_backup_restores_everything(&source, &target, &target_dir, &backup).await;
    assert_document_keeps_metadata(&source, &target).await;
    assert_incomplete_download_keeps_last_backup(truncated);
}

async fn assert_diff_summarizes_documents_without_applying_them(target: &Process, dir: &TestDir) {
    let diff = assert_succeeds(dir, &["diff", "-f", "b"]);
    // The diff lists 100 of the 150 documents.
    assert!(diff.contains("+ data: xxx") && diff.ends_with("… and 50 more documents\n"));
    assert!(!exists(target, "collection/default/big").await);
}

fn assert_repeated_restore_changes_nothing(dir: &TestDir) {
    let again = assert_succeeds(dir, &["apply", "-f", "b"]);
    assert_eq!(again, "nothing to change, revision 1\n");
}

#[tokio::test]
async fn restores_in_batches_above_max_body() {
    let source = Process::start(json!({}));
    apply(
        &source,
        json!({"collections": [{"name": "big"}], "documents": documents(150, 1000)}),
    )
    .await;
    let body = Some(json!({"passphrase": PASSPHRASE}));
    let backup = call(source.admin_addr(), "POST", "/api/v1/backup", &[], body).await;
    let target = gateway_with_max_body("32KiB");
    let dir = operator(&target);
    dir.write("b", &backup.text());

    assert_diff_summarizes_documents_without_applying_them(&target, &dir).await;
    assert_succeeds(&dir, &["apply", "-f", "b"]);
    assert_eq!(
        assert_succeeds(&dir, &["export", "--with-documents"]),
        assert_succeeds(&client(&source), &["export", "--with-documents"])
    );
    assert_repeated_restore_changes_nothing(&dir);
}

const APPLY_WITH_PRUNE: [&str; 4] = ["apply", "--prune", "-f", "b.json"];

fn assert_invalid_last_document_prevents_all_changes(dir: &TestDir, bundle: &Value) {
    let text = format!("{bundle:#}");
    dir.write("b.json", &text);
    let line = text
        .lines()
        .position(|text_line| text_line.contains("\"text\""))
        .unwrap()
        + 1;
    assert_fails(
        dir,
        &APPLY_WITH_PRUNE,
        78,
        &[&format!("b.json:{line}:"), "nothing was changed"],
    );
}

async fn assert_duplicate_in_other_batch_prevents_all_changes(
    gateway: &Process,
    dir: &TestDir,
    bundle: &Value,
) {
    let mut duplicated = bundle.clone();
    duplicated["documents"][98] = bundle["documents"][1].clone();
    dir.write("b.json", &duplicated.to_string());
    assert_fails(dir, &APPLY_WITH_PRUNE, 78, &["appears twice"]);
    assert!(!exists(gateway, "namespace/n").await);
}

async fn assert_prune_considers_all_batches(gateway: &Process, dir: &TestDir, bundle: &Value) {
    dir.write("b.json", &bundle.to_string());
    assert_succeeds(dir, &APPLY_WITH_PRUNE);
    assert!(!exists(gateway, "collection/default/unused").await);
    assert!(exists(gateway, "document/n/new/a").await);
    assert!(exists(gateway, "document/default/big/0098").await);
}

#[tokio::test]
async fn applies_large_files_like_single_change() {
    let gateway = gateway_with_max_body("32KiB");
    apply(
        &gateway,
        json!({"collections": [{"name": "big"}, {"name": "unused"}]}),
    )
    .await;
    let dir = client(&gateway);
    let mut bundle = json!({"namespaces": [{"name": "n"}], "documents": documents(100, 1000),
        "collections": [{"namespace": "n", "name": "new", "schema": {"type": "integer"}}]});
    // The documents exceed `max_body`, and the last one violates the schema of its collection.
    let last = json!({"namespace": "n", "collection": "new", "id": "a", "data": "text"});
    bundle["documents"][99] = last;

    assert_invalid_last_document_prevents_all_changes(&dir, &bundle);

    // From here on, the last document is valid.
    bundle["documents"][99]["data"] = 1.into();
    assert_duplicate_in_other_batch_prevents_all_changes(&gateway, &dir, &bundle).await;
    assert_prune_considers_all_batches(&gateway, &dir, &bundle).await;
}

#[test]
fn retries_batch_only_after_transient_failure() {
    let bundle = json!({"collections": [{"name": "big"}], "documents": documents(1500, 1)});
    let backup = dgate_store::seal::seal_with_passphrase(
        PASSPHRASE.as_bytes(),
        bundle.to_string().as_bytes(),
    );
    let success = || (200, br#"{"revision": 1, "changes": []}"#.to_vec());
    let failure = |status, code| {
        (
            status,
            json!({"code": code, "detail": code})
                .to_string()
                .into_bytes(),
        )
    };
    let (server, dir) = scripted_gateway(vec![
        (200, br#"{"version": "4.0.0"}"#.to_vec()),
        // The whole backup is too large, so the client sends it in parts.
        failure(413, "body_too_large"),
        // The dry run of the resources, and the creation of the collection.
        success(),
        success(),
        // The first batch, of 1000 documents, succeeds at its third attempt.
        failure(503, "unconfirmed"),
        failure(503, "no_quorum"),
        success(),
        // The second batch fails permanently, and is not retried.
        failure(507, "storage_full"),
    ]);
    dir.write("b", &backup);
    let expected = [
        "storage_full",
        "1000 documents are applied",
        "run the same command again",
    ];
    // With the option, the documents need no dry run.
    assert_fails(&dir, &["restore", "b", "--keep-newer"], 1, &expected);

    // Requests 4 and 6 are the first and the last attempt at the first batch.
    assert_eq!(server.received(4), server.received(6));
}

#[tokio::test]
async fn restores_routes_atomically_after_documents() {
    let source = gateway_with_max_body("1KiB");
    apply(
        &source,
        json!({"collections": [{"name": "big"}], "documents": documents(3, 10)}),
    )
    .await;
    // On its own, this route would serve the other routes' paths without authentication.
    admin_ok(
        &source,
        "PUT",
        "route/default/all",
        json!({"paths": ["/**"], "plugins": ["mock"]}),
    )
    .await;
    for id in 0..20 {
        let route = json!({"paths": [format!("/{id}")], "plugins": ["key-auth", "mock"]});
        admin_ok(&source, "PUT", &format!("route/default/r{id}"), route).await;
    }

    // The routes alone exceed `max_body`, but must not be split into batches.
    let target = gateway_with_max_body("1KiB");
    let dir = operator(&target).file("b", &back_up(&source));
    assert!(assert_succeeds(&dir, &["diff", "-f", "b"]).contains("+ route default/r19"));
    // The target is empty, at revision 0. The restore's own earlier steps must not fail `--expect`.
    let listed = assert_succeeds(&dir, &["apply", "-f", "b", "--expect", "0"]);
    assert!(
        listed.rfind("+ document").unwrap() < listed.find("+ route").unwrap(),
        "{listed}"
    );

    // Revision 1 creates the collection. Documents create no revision, so revision 2 contains all
    // 21 routes.
    let revision = admin_ok(&target, "GET", "revision/2", Value::Null).await;
    assert_eq!(revision["change_count"], 21);
}

#[tokio::test]
async fn only_admin_can_exceed_max_body() {
    let keys = json!([{"name": "ops", "key": "the-key-of-the-admin"}, {"name": "dev", "key": "the-key-of-the-editor", "role": "editor"}]);
    let gateway = Process::start(
        json!({"admin": {"max_body": "1KiB", "auth": {"type": "key", "keys": keys}}}),
    );
    // Only `apply` accepts a larger body, and only from an admin who sets `oversized=true`.
    for (key, path, status) in [
        ("the-key-of-the-editor", "apply?oversized=true", 413),
        ("the-key-of-the-admin", "apply", 413),
        ("the-key-of-the-admin", "rollout?oversized=true", 413),
        ("the-key-of-the-admin", "apply?oversized=true", 200),
    ] {
        let body = json!({"secrets": [{"name": "long", "data": "x".repeat(2000)}]});
        let path = format!("/api/v1/{path}");
        let response = call(
            gateway.admin_addr(),
            "POST",
            &path,
            &[("x-dgate-key", key)],
            Some(body),
        )
        .await;
        assert_eq!(response.status, status, "{key}, {path}");
    }
}

/// An interrupted restore has created the namespace but not the route. A later reload must not
/// serve the route without the namespace's `key-auth` plugin.
#[tokio::test]
async fn reload_applies_auth_after_interrupted_restore() {
    let file = json!({"admin": {"max_body": "1KiB"}, "resources": {
        "namespaces": [{"name": "default", "plugins": ["key-auth"]}],
        "routes": [{"name": "all", "paths": ["/**"], "plugins": ["mock"]}],
        "collections": [{"name": "big"}],
        "documents": documents(3, 10),
    }});
    let backup = back_up(&Process::start(file.clone()));
    let new = gateway_with_max_body("1KiB");
    // The restore ends at this document, which is too large.
    let invalid =
        json!({"documents": [{"collection": "big", "id": "z", "data": "x".repeat(1 << 20)}]});
    let dir = operator(&new)
        .file("b", &backup)
        .file("z.json", &invalid.to_string());
    let failed = dir.run(&["apply", "-f", "b", "z.json"]);
    assert!(exists(&new, "collection/default/big").await, "{failed:?}");
    assert!(!exists(&new, "route/default/all").await);

    // The file defines the same namespace and route as the backup.
    new.reload(file);
    dgate_tests::client::poll_until(PROCESS_TIMEOUT, "the route", async || {
        exists(&new, "route/default/all").await
    })
    .await;
    assert_eq!(call(new.addr(), "GET", "/", &[], None).await.status, 401);
}
