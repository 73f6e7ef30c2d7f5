//! Tests of backing up a cluster, and of restoring a backup into a cluster.

mod customers;
mod history;
mod inventory;
mod seeded;

use super::*;
use dgate_tests::cli::{assert_exit_code, assert_fails, assert_succeeds, client};
use dgate_tests::client::Conn;

const PASSPHRASE: &str = "correct horse battery";
/// The arguments that write a backup to the file `backup`.
const BACKUP_ARGS: [&str; 3] = ["export", "--with-secrets", "backup"];

/// A directory for CLI commands against `process`, with the backup passphrase set.
fn cli_with_passphrase(process: &Process) -> TestDir {
    client(process).env("DGATE_BACKUP_PASSPHRASE", PASSPHRASE)
}

/// Returns a backup from the Admin API, and asserts that it has no warning.
async fn back_up(process: &Process) -> String {
    let body = json!({"passphrase": PASSPHRASE});
    let response = process.call_api("POST", "backup", Some(body)).await;
    assert_eq!(response.status, 200, "{}", response.text());
    assert_eq!(response.header("x-dgate-warning"), None);
    response.text()
}

/// Restores a backup with `dgate apply`, and asserts that there is no warning about it.
fn restore(process: &Process, backup: &str) {
    let dir = cli_with_passphrase(process).file("backup", backup);
    let output = assert_exit_code(dir.run(&["apply", "-f", "backup"]), 0);
    assert!(!output.stderr.contains("warning: backup"), "{output:?}");
}

/// Calls the Admin API, and asserts success.
async fn admin_ok(process: &Process, method: &str, path: &str, body: Option<Value>) {
    let response = call_with_retry(process, method, path, body).await;
    assert!(response.status < 300, "{path}: {}", response.text());
}

/// The hash of all resources. If there are secrets, it also depends on the state's key, so equal
/// hashes show that a restore has transferred the key.
async fn state_hash(process: &Process) -> Value {
    let current = call_with_retry(process, "GET", "namespace?consistent=true", None).await;
    let path = format!("revision/{}", current.header("x-dgate-revision").unwrap());
    process.call_api("GET", &path, None).await.json()["state_hash"].take()
}

/// Starts a cluster of `N` voters, and waits until all are ready.
async fn start_voters<const N: usize>() -> [Process; N] {
    let seed = free_address();
    let nodes = std::array::from_fn(|index| match index {
        0 => start_node(1, &seed, json!({"bootstrap": true})),
        _ => start_node(index as u64 + 1, &free_address(), json!({"seeds": [seed]})),
    });
    wait_for_voters(&nodes[0], N).await;
    for node in &nodes {
        wait_until_ready(node).await;
    }
    nodes
}

#[tokio::test]
async fn a_restore_through_a_follower_keeps_newer_documents_on_every_node() {
    let nodes: [Process; 3] = start_voters().await;
    let path = |id| format!("document/default/keys/{id}");
    let collection = json!({"on_restore": "keep_newer"});
    put_ok(&nodes[0], "collection/default/keys", collection).await;
    for id in ["changed", "deleted", "expired"] {
        put_ok(&nodes[0], &path(id), json!({"data": "valid"})).await;
    }
    let backup = back_up(&nodes[0]).await;
    put_ok(&nodes[0], &path("changed"), json!({"data": "suspended"})).await;
    admin_ok(&nodes[0], "DELETE", &path("deleted"), None).await;
    let short_lived = json!({"on_restore": "keep_newer", "ttl": "1ms"});
    put_ok(&nodes[0], "collection/default/keys", short_lived).await;
    put_ok(&nodes[0], &path("expired"), json!({"data": "valid"})).await;

    let dir = cli_with_passphrase(&nodes[1]).file("backup", &backup);
    let output = assert_exit_code(dir.run(&["restore", "backup"]), 0);
    let expected = "keeps 1 newer document and 2 newer deletions";
    assert!(output.stderr.contains(expected), "{output:?}");
    for node in &nodes {
        catch_up(node).await;
        let changed = node.call_api("GET", &path("changed"), None).await;
        assert_eq!(changed.json()["data"], "suspended");
        for id in ["deleted", "expired"] {
            assert_eq!(node.call_api("GET", &path(id), None).await.status, 404);
        }
    }
}

#[tokio::test]
async fn every_node_refuses_a_restore_or_keeps_the_newer_data() {
    let nodes: [Process; 3] = start_voters().await;
    let counter = "document/default/counters/orders";
    let consumer = "consumer/default/ann";
    put_ok(&nodes[0], "collection/default/counters", json!({})).await;
    put_ok(&nodes[0], counter, json!({"data": 1})).await;
    put_ok(&nodes[0], consumer, json!({})).await;
    let backup = back_up(&nodes[0]).await;
    let assert_is_refused = |name: &str| {
        for node in &nodes {
            let dir = cli_with_passphrase(node).file("backup", &backup);
            let output = assert_exit_code(dir.run(&["restore", "backup"]), 1);
            assert!(output.stderr.contains(name), "{output:?}");
        }
    };
    put_ok(&nodes[0], counter, json!({"data": 2})).await;
    assert_is_refused("default/counters");
    admin_ok(&nodes[0], "DELETE", consumer, None).await;
    assert_is_refused("default/ann");

    let dir = cli_with_passphrase(&nodes[1]).file("backup", &backup);
    assert_succeeds(&dir, &["restore", "backup", "--keep-newer"]);
    for node in &nodes {
        catch_up(node).await;
        assert_eq!(node.call_api("GET", counter, None).await.json()["data"], 2);
        assert_eq!(node.call_api("GET", consumer, None).await.status, 404);
    }
}

/// The collection in `overwrite` is unknown here, so a restore that went on would fail with 400.
#[tokio::test]
async fn a_restore_stops_if_its_node_cannot_catch_up_after_the_upload() {
    let [first, second] = start_voters().await;
    let path = "apply?restore=true&overwrite=default/keys";
    let bundle = json!({"namespaces": [{"name": "shop"}]});
    let with_quorum = call_with_retry(&first, "POST", path, Some(bundle.clone())).await;
    assert_eq!(with_quorum.status, 400, "{}", with_quorum.text());

    let admin = first.admin_addr();
    let body = bundle.to_string();
    let mut upload = Conn::open(admin).await;
    upload
        .send(format!(
            "POST /api/v1/{path} HTTP/1.1\r\nHost: {admin}\r\nContent-Type: application/json\r\n\
             Content-Length: {}\r\nExpect: 100-continue\r\n\r\n",
            body.len()
        ))
        .await;
    assert_eq!(upload.read_head().await.status, 100);
    second.kill();
    upload.send(body).await;
    let response = upload.read_response().await;
    assert_eq!(response.status, 503, "{}", response.text());
}

/// A removed node receives no more changes, so another node must make the backup. A member without
/// a quorum may be all that is left of the cluster, so its backup is allowed.
#[tokio::test]
async fn backup_fails_on_removed_node_and_warns_without_quorum() {
    let [first, second, third] = start_voters().await;
    put_ok(&first, "secret/default/word", json!({"data": "hush"})).await;
    assert_removed_node_makes_no_backup(&first, &third).await;
    assert_node_without_quorum_warns(first, &second).await;
}

/// Node 3 makes a backup while it is a member, and leaves that file unchanged after its removal.
async fn assert_removed_node_makes_no_backup(first: &Process, third: &Process) {
    let removed_node_cli = cli_with_passphrase(third);
    assert_eq!(
        assert_exit_code(removed_node_cli.run(&BACKUP_ARGS), 0).stderr,
        ""
    );
    let last_backup = std::fs::read(removed_node_cli.path().join("backup")).unwrap();

    change_membership(first, "remove", json!({"id": 3})).await;
    wait_until_not_ready(third, "was removed").await;
    assert_fails(
        &removed_node_cli,
        &BACKUP_ARGS,
        1,
        &["was removed", "ask another node"],
    );
    assert_eq!(
        std::fs::read(removed_node_cli.path().join("backup")).unwrap(),
        last_backup
    );
}

/// With node 3 removed and node 1 killed, node 2 has no quorum. It makes a restorable backup, with
/// a warning that even `-q` does not suppress.
async fn assert_node_without_quorum_warns(first: Process, second: &Process) {
    let hash = state_hash(second).await;
    first.kill();
    let lone_node_cli = cli_with_passphrase(second);
    let created = assert_exit_code(lone_node_cli.run(&[&BACKUP_ARGS[..], &["-q"]].concat()), 0);
    assert!(
        created.stderr.contains("may lack the latest"),
        "{created:?}"
    );
    let backup = std::fs::read_to_string(lone_node_cli.path().join("backup")).unwrap();
    let new = Process::start(json!({}));
    restore(&new, &backup);
    assert_eq!(state_hash(&new).await, hash);
}

#[tokio::test]
async fn restore_through_follower_replicates_resources_encryption_keys_and_owners() {
    let old = Process::start(json!({}));
    let files = json!({"secrets": [{"name": "token", "data": "first"}]});
    admin_ok(&old, "POST", "apply?owner=shop", Some(files.clone())).await;

    // The secret is changed by hand, so it differs from the files of its owner.
    put_ok(&old, "secret/default/token", json!({"data": "second"})).await;
    let [first, second] = start_voters().await;

    // The cluster encrypts this record with its own key. The restore then adds the key of `old`,
    // so a new member needs both keys.
    let record = "document/plugins.dgate.internal/acme.accounts.sealed/a";
    put_ok(&first, record, json!({"data": "private"})).await;
    restore(&second, &back_up(&old).await);

    // A member that joins later gets the restored state too.
    let address = free_address();
    let third = start_node(3, &address, json!({}));
    change_membership(&first, "add", json!({"id": 3, "address": address})).await;
    wait_until_ready(&third).await;

    // The owner applies its files again, which must keep the manual change and thus the hash.
    admin_ok(&third, "POST", "apply?owner=shop", Some(files)).await;
    for node in [&first, &second, &third] {
        assert_eq!(state_hash(node).await, state_hash(&old).await);
    }
    assert_backup_contains_sealed_record(&third).await;
    assert_secret_keeps_its_owner(&third);
}

/// The new member can decrypt a record from before the restore.
async fn assert_backup_contains_sealed_record(third: &Process) {
    let backup = back_up(third).await;
    let plain = dgate_store::seal::open_with_passphrase(PASSPHRASE.as_bytes(), &backup).unwrap();
    assert!(String::from_utf8_lossy(&plain).contains(r#""data":"private""#));
}

fn assert_secret_keeps_its_owner(third: &Process) {
    let output = assert_succeeds(&cli_with_passphrase(third), &["get", "secret", "token"]);
    assert!(output.contains("shop"), "{output}");
}

#[tokio::test]
async fn large_restore_is_atomic() {
    let old = Process::start(json!({}));
    // The restore splits these large routes into pieces, with boundaries inside multi-byte
    // characters.
    let text = "€".repeat(96_000) + "\"\\\n";
    for name in ["a", "b", "c", "d", "e"] {
        let route = json!({"paths": [format!("/{name}")], "plugins": [{"name": "mock", "config": {"body": text}}]});
        put_ok(&old, &format!("route/default/{name}"), route).await;
    }
    let backup = back_up(&old).await;
    let [first, second] = start_voters().await;

    let dir = cli_with_passphrase(&second).file("backup", &backup);
    assert_conflict_prevents_whole_restore(&first, &dir).await;

    // `--prune` deletes the conflicting route, which was revision 1. The whole restore is then
    // revision 2, and leaves no temporary pieces.
    let restored = assert_succeeds(&dir, &["restore", "backup", "--prune", "--wait", "60s"]);
    assert!(restored.contains("revision 2"), "{restored}");
    let pieces = "document?namespace=plugins.dgate.internal&consistent=true";
    for node in [&first, &second] {
        assert_eq!(state_hash(node).await, state_hash(&old).await);
        // `assert_eq!` would print both large bodies.
        assert!(get(node.addr(), "/e").await.text() == text);
        assert_eq!(
            call_with_retry(node, "GET", pieces, None).await.json()["items"],
            json!([])
        );
    }
}

/// A route conflicts with the last route of the backup, so not even the first one is restored.
async fn assert_conflict_prevents_whole_restore(first: &Process, dir: &TestDir) {
    put_ok(
        first,
        "route/default/rival",
        json!({"paths": ["/e"], "plugins": ["mock"]}),
    )
    .await;
    let rejected = dir.run(&["restore", "backup"]);
    assert!(rejected.stderr.contains("rival"), "{rejected:?}");
    assert_eq!(get(first.addr(), "/a").await.status, 404);
}
