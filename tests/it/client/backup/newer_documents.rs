//! Tests of documents that were changed after the backup that is being restored.

use super::*;

/// Declares the collections `keys` and `pages`, each with `count` documents of this value and IDs
/// from 0. Only `keys` gets the `on_restore` setting, so `--overwrite` resets only `pages`.
fn documents(value: &str, count: usize, on_restore: &str) -> Value {
    let in_collection = |name: &'static str| {
        (0..count).map(move |id| json!({"collection": name, "id": id.to_string(), "data": value}))
    };
    json!({
        "collections": [{"name": "keys", "on_restore": on_restore}, {"name": "pages"}],
        "documents": Vec::from_iter(in_collection("keys").chain(in_collection("pages"))),
    })
}

async fn document_data(gateway: &Process, key: &str) -> Value {
    let path = format!("document/default/{key}");
    admin_ok(gateway, "GET", &path, Value::Null).await["data"].take()
}

#[tokio::test]
async fn a_restore_reports_the_newer_documents_that_it_keeps_or_overwrites() {
    let gateway = Process::start(json!({}));
    apply(&gateway, documents("old", 4, "keep_newer")).await;
    let backup = back_up(&gateway);
    // After the backup, two documents of each collection change, and one of `keys` is deleted.
    apply(&gateway, documents("new", 2, "keep_newer")).await;
    delete_document(&gateway, "keys/3").await;

    let dir = operator(&gateway).file("backup", &backup);
    let diff = assert_exit_code(dir.run(&["diff", "-f", "backup"]), 0);
    // A document that the restore keeps is not listed as a change.
    assert!(!diff.stdout.contains("keys/0"), "{}", diff.stdout);
    for warnings in [diff.stderr, restore(&gateway, &backup)] {
        for expected in [
            "default/keys: a restore keeps 2 newer documents and 1 newer deletion",
            "default/pages: a restore overwrites 2 newer documents",
        ] {
            assert!(warnings.contains(expected), "{warnings}");
        }
    }
    assert_eq!(document_data(&gateway, "keys/0").await, "new");
    assert_eq!(document_data(&gateway, "pages/0").await, "old");
}

#[tokio::test]
async fn a_newer_document_needs_an_option_even_in_the_last_batch() {
    // With the small `max_body`, the backup is restored in batches.
    for max_body in ["64MiB", "16KiB"] {
        let gateway = Process::start(json!({"admin": {"max_body": max_body}}));
        apply(&gateway, documents("old", 100, "overwrite")).await;
        let dir = operator(&gateway).file("backup", &back_up(&gateway));
        let newer = json!({"data": "new"});
        admin_ok(&gateway, "PUT", "document/default/pages/99", newer).await;

        assert_restore_is_refused(&dir, "default/pages");
        let other_collection = ["restore", "backup", "--overwrite", "default/keys"];
        delete_document(&gateway, "keys/0").await;
        assert_fails(&dir, &other_collection, 1, &["default/pages"]);
        assert_eq!(document_ids(&gateway, "keys").await.len(), 99);

        assert_succeeds(&dir, &["restore", "backup", "--keep-newer"]);
        assert_eq!(document_ids(&gateway, "keys").await.len(), 99);
        assert_eq!(document_data(&gateway, "pages/99").await, "new");

        let only_pages = ["restore", "backup", "--overwrite", "default/pages"];
        assert_fails(&dir, &only_pages, 1, &["default/keys"]);
        assert_succeeds(&dir, &[&other_collection[..], &["--keep-newer"]].concat());
        assert_succeeds(&dir, &only_pages);
        assert_eq!(document_data(&gateway, "keys/0").await, "old");
        assert_eq!(document_data(&gateway, "pages/99").await, "old");
    }
}

#[tokio::test]
async fn a_replacement_that_has_deleted_its_own_document_gets_all_of_the_backup() {
    let lost = Process::start(json!({}));
    apply(&lost, documents("old", 3, "overwrite")).await;
    let backup = back_up(&lost);
    let replacement = Process::start(json!({}));
    apply(&replacement, documents("new", 1, "overwrite")).await;
    delete_document(&replacement, "pages/0").await;

    let dir = operator(&replacement).file("backup", &backup);
    assert_succeeds(&dir, &["restore", "backup", "--keep-newer"]);
    assert_eq!(document_data(&replacement, "pages/2").await, "old");
}

#[tokio::test]
async fn the_documents_of_a_deleted_collection_need_an_option() {
    for on_restore in ["overwrite", "keep_newer"] {
        let gateway = Process::start(json!({}));
        apply(&gateway, documents("old", 2, on_restore)).await;
        let backup = back_up(&gateway);
        let path = "collection/default/keys?cascade=true";
        admin_ok(&gateway, "DELETE", path, Value::Null).await;

        let dir = operator(&gateway).file("backup", &backup);
        assert_restore_is_refused(&dir, "default/keys");
        assert_succeeds(&dir, &["restore", "backup", "--keep-newer"]);
        assert_eq!(document_ids(&gateway, "keys").await.len(), 0);
        assert_succeeds(&dir, &["restore", "backup", "--overwrite", "default/keys"]);
        assert_eq!(document_ids(&gateway, "keys").await, ["0", "1"]);
    }
}

async fn document_ids(gateway: &Process, collection: &str) -> Vec<String> {
    let path = format!("document?namespace=default&collection={collection}&limit=1000");
    let page = admin_ok(gateway, "GET", &path, Value::Null).await;
    let items = page["items"].as_array().unwrap();
    items
        .iter()
        .map(|item| item["id"].as_str().unwrap().to_owned())
        .collect()
}

async fn delete_document(gateway: &Process, key: &str) {
    let path = format!("document/default/{key}");
    admin_ok(gateway, "DELETE", &path, Value::Null).await;
}

fn assert_overwrite_requires_namespace(dir: &TestDir) {
    let output = dir.run(&["restore", "backup", "--overwrite", "keys/1"]);
    assert!(
        output.stderr.contains("NAMESPACE/COLLECTION"),
        "{}",
        output.stderr
    );
}

async fn assert_overwrite_restores_one_document(gateway: &Process, dir: &TestDir) {
    assert_succeeds(dir, &["restore", "backup", "--overwrite", "default/keys/1"]);
    assert_eq!(document_ids(gateway, "keys").await, ["0", "1"]);
    assert_eq!(document_data(gateway, "keys/0").await, "new");
}

async fn assert_overwrite_restores_whole_collection(gateway: &Process, dir: &TestDir) {
    assert_succeeds(dir, &["restore", "backup", "--overwrite", "default/keys"]);
    assert_eq!(document_ids(gateway, "keys").await, ["0", "1", "2"]);
    assert_eq!(document_data(gateway, "keys/0").await, "old");
}

#[tokio::test]
async fn a_deleted_document_stays_deleted_until_the_restore_overwrites_it() {
    let gateway = Process::start(json!({}));
    apply(&gateway, documents("old", 3, "keep_newer")).await;
    let backup = back_up(&gateway);
    apply(&gateway, documents("new", 1, "keep_newer")).await;
    for key in ["keys/1", "keys/2", "pages/1"] {
        delete_document(&gateway, key).await;
    }
    restore(&gateway, &backup);
    assert_eq!(document_ids(&gateway, "keys").await, ["0"]);
    assert_eq!(document_ids(&gateway, "pages").await, ["0", "1", "2"]);

    let dir = operator(&gateway).file("backup", &backup);
    assert_overwrite_requires_namespace(&dir);
    assert_overwrite_restores_one_document(&gateway, &dir).await;
    assert_overwrite_restores_whole_collection(&gateway, &dir).await;
}

#[tokio::test]
async fn a_deletion_before_the_backup_does_not_hide_a_recreated_document() {
    let gateway = Process::start(json!({}));
    apply(&gateway, documents("first", 1, "keep_newer")).await;
    delete_document(&gateway, "keys/0").await;
    // This backup is only a delay, so that the deletion and the next write differ in their
    // millisecond timestamps.
    back_up(&gateway);
    apply(&gateway, documents("second", 1, "keep_newer")).await;
    let backup = back_up(&gateway);

    // Removes the document again, so that only the restore can bring it back.
    let path = "collection/default/keys?cascade=true";
    admin_ok(&gateway, "DELETE", path, Value::Null).await;
    for target in [&gateway, &Process::start(json!({}))] {
        restore(target, &backup);
        assert_eq!(document_data(target, "keys/0").await, "second");
    }
}

#[tokio::test]
async fn a_deletion_that_a_restore_has_undone_no_longer_hides_the_document() {
    let gateway = Process::start(json!({}));
    apply(&gateway, documents("old", 1, "keep_newer")).await;
    let dir = operator(&gateway).file("backup", &back_up(&gateway));
    delete_document(&gateway, "keys/0").await;
    assert_succeeds(&dir, &["restore", "backup", "--overwrite", "default/keys"]);
    let later_backup = back_up(&gateway);

    // Removes the document again, so that only the restore can bring it back.
    let path = "collection/default/keys?cascade=true";
    admin_ok(&gateway, "DELETE", path, Value::Null).await;
    restore(&gateway, &later_backup);
    assert_eq!(document_ids(&gateway, "keys").await, ["0"]);
}

#[tokio::test]
async fn a_later_restore_keeps_what_overwrite_has_restored() {
    let gateway = Process::start(json!({}));
    apply(&gateway, documents("suspended", 1, "keep_newer")).await;
    let dir = operator(&gateway).file("backup", &back_up(&gateway));
    apply(&gateway, documents("active", 1, "keep_newer")).await;
    let later_backup = back_up(&gateway);
    let only_keys = [
        "restore",
        "backup",
        "--keep-newer",
        "--overwrite",
        "default/keys",
    ];
    assert_succeeds(&dir, &only_keys);
    restore(&gateway, &later_backup);
    assert_eq!(document_data(&gateway, "keys/0").await, "suspended");
}

#[tokio::test]
async fn a_restored_version_with_the_same_data_still_supersedes_older_backups() {
    let primary = Process::start(json!({}));
    let mut backups = Vec::new();
    for value in ["suspended", "active", "suspended"] {
        apply(&primary, documents(value, 1, "keep_newer")).await;
        backups.push(back_up(&primary));
    }
    let standby = Process::start(json!({}));
    for index in [0, 2, 1] {
        restore(&standby, &backups[index]);
        assert_eq!(document_data(&standby, "keys/0").await, "suspended");
    }
}

#[tokio::test]
async fn keep_newer_set_after_the_backup_applies_to_every_batch() {
    // The backup exceeds `max_body`, so it is restored in batches.
    let gateway = Process::start(json!({"admin": {"max_body": "16KiB"}}));
    apply(&gateway, documents("old", 100, "overwrite")).await;
    let backup = back_up(&gateway);
    apply(&gateway, documents("new", 100, "keep_newer")).await;
    for key in ["keys/0", "keys/98"] {
        delete_document(&gateway, key).await;
    }

    let warnings = restore(&gateway, &backup);
    let expected = "keeps 98 newer documents and 2 newer deletions";
    assert!(warnings.contains(expected), "{warnings}");
    assert_eq!(document_ids(&gateway, "keys").await.len(), 98);
    assert!(warnings.contains("overwrites 100 newer"), "{warnings}");
    assert_eq!(document_data(&gateway, "keys/99").await, "new");
    let collection = admin_ok(&gateway, "GET", "collection/default/keys", Value::Null).await;
    assert_eq!(collection["on_restore"], "keep_newer");
}

/// Such values do not count as newer, although the standby wrote them after the backup was taken.
#[tokio::test]
async fn a_backup_replaces_values_from_a_file_or_an_earlier_backup() {
    let original = Process::start(json!({}));
    apply(&original, documents("monday", 1, "keep_newer")).await;
    let monday = back_up(&original);
    apply(&original, documents("tuesday", 1, "keep_newer")).await;
    let tuesday = back_up(&original);

    let standby = Process::start(json!({"resources": documents("initial", 1, "keep_newer")}));
    for (backup, expected) in [(&monday, "monday"), (&tuesday, "tuesday")] {
        let warnings = restore(&standby, backup);
        assert!(!warnings.contains("newer"), "{warnings}");
        assert_eq!(document_data(&standby, "keys/0").await, expected);
    }
}
