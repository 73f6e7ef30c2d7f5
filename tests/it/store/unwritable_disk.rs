//! A gateway that starts on a full or read-only disk serves what is stored, and writes again when
//! it can.

use dgate_tests::client::{DEADLINE, get, poll_until};
use dgate_tests::disk::Disk;
use dgate_tests::gateway::call;
use dgate_tests::process::{Process, ReservedPort, TestDir};
use serde_json::{Value, json};
use std::fs;

const DISK_MIB: u32 = 48;

/// The configuration directory of a gateway on this disk, whose route responds with `body`.
fn config_dir_on(disk: &Disk, body: &str) -> TestDir {
    let mock = json!({"name": "mock", "config": {"body": body}});
    let config = json!({
        "version": 1, "log": {"format": "json"}, "storage": {"path": disk.path().join("data")},
        "proxy": {"listen": "127.0.0.1:0", "workers": 1}, "admin": {"listen": "127.0.0.1:0"},
        "resources": {
            "collections": [{"name": "col"}],
            "secrets": [{"name": "token", "data": "hunter2"}],
            "routes": [{"name": "all", "paths": ["/**"], "plugins": [mock]}],
        },
    });
    TestDir::new().file("dgate.yaml", &config.to_string())
}

/// Sends a request for a document, and returns the status.
async fn document_status(process: &Process, method: &str, id: usize, data: Option<Value>) -> u16 {
    let path = format!("/api/v1/document/default/col/{id}");
    let body = data.map(|data| json!({"data": data}));
    let reply = call(process.admin_addr(), method, &path, &[], body).await;
    reply.status
}

/// Everything that is stored, as the Admin API shows it.
async fn stored_content(process: &Process) -> Vec<String> {
    let mut all = Vec::new();
    for path in [
        "document?namespace=default&collection=col&limit=100",
        "revision",
        "route",
    ] {
        let path = format!("/api/v1/{path}");
        let reply = call(process.admin_addr(), "GET", &path, &[], None).await;
        assert_eq!(reply.status, 200, "{path}");
        all.push(reply.text());
    }
    all
}

/// Restarts a gateway after `break_disk`. It must serve its data, and reject writes with
/// `rejection_status` until `repair_disk`.
async fn assert_serves_through_failure(
    disk: &Disk,
    break_disk: impl Fn(),
    repair_disk: impl Fn(),
    rejection_status: u16,
) {
    let process = config_dir_on(disk, "hi").serve(&[]);
    write_varied_documents(&process).await;
    let before = stored_content(&process).await;
    let dir = process.kill();
    break_disk();

    let process = dir.serve(&[]);
    assert_eq!(get(process.addr(), "/").await.text(), "hi");
    assert!(stored_content(&process).await == before);
    process.wait_for_line("the storage refuses writes");
    assert_eq!(
        document_status(&process, "PUT", 99, Some(json!(1))).await,
        rejection_status
    );
    assert_monitoring_shows_one_rejected_write(&process).await;
    assert_storage_stays_locked(disk);

    repair_disk();
    assert_eq!(
        document_status(&process, "PUT", 99, Some(json!(1))).await,
        201
    );
    process.wait_for_line("the storage accepts writes again");
    // The new document survives a restart.
    let after = stored_content(&process).await;
    assert!(stored_content(&process.kill().serve(&[])).await == after);
}

/// Writes and deletes enough documents for split and merged pages, and for values in chunks.
async fn write_varied_documents(process: &Process) {
    for id in 0..90 {
        let data = json!("x".repeat(if id % 9 == 0 { 30_000 } else { id }));
        assert_eq!(document_status(process, "PUT", id, Some(data)).await, 201);
    }
    for id in 20..60 {
        assert!(document_status(process, "DELETE", id, None).await < 300);
    }
}

async fn assert_monitoring_shows_one_rejected_write(process: &Process) {
    let metrics = get(process.admin_addr(), "/metrics").await.text();
    for sample in ["writable 0", "failed 0", "refused_writes_total 1"] {
        let line = format!("dgate_storage_{sample}\n");
        assert!(metrics.contains(&line), "{line}");
    }
    // The gateway stays ready, but names the problem.
    let ready = get(process.admin_addr(), "/readyz").await;
    assert_eq!(ready.status, 200);
    assert!(ready.json()["checks"]["storage"].is_string());
    let status = get(process.admin_addr(), "/api/v1/status").await.json();
    assert_eq!(status["summary"], "1 problem: the storage refuses writes");
}

fn assert_storage_stays_locked(disk: &Disk) {
    let second = config_dir_on(disk, "hi").env("DGATE_STORAGE__LOCK_TIMEOUT", "10ms");
    assert!(second.run(&["serve"]).stderr.contains("is in use"));
}

#[tokio::test]
#[ignore = "needs root to mount a volume"]
async fn serves_from_full_disk_without_losing_data() {
    let disk = Disk::new(DISK_MIB);
    assert_serves_through_failure(&disk, || disk.fill(), || disk.free(), 507).await;
}

#[tokio::test]
#[ignore = "needs root to mount a volume"]
async fn serves_from_read_only_disk_without_losing_data() {
    let disk = Disk::new(DISK_MIB);
    let remount = |options| assert!(disk.mount(&["-o", options]));
    assert_serves_through_failure(
        &disk,
        || remount("remount,ro"),
        || remount("remount,rw"),
        503,
    )
    .await;
}

#[tokio::test]
#[ignore = "needs root to mount a volume"]
async fn serves_old_config_from_full_disk_until_freed_and_reloaded() {
    let disk = Disk::new(DISK_MIB);
    config_dir_on(&disk, "old").serve(&[]).kill();
    disk.fill();
    let process = config_dir_on(&disk, "new").serve(&[]);
    assert_eq!(get(process.addr(), "/").await.text(), "old");
    process.wait_for_line("cannot be stored");
    let ready = get(process.admin_addr(), "/readyz").await.text();
    assert!(ready.contains("cannot be stored"), "{ready}");

    disk.free();
    process.signal("HUP");
    process.wait_for_line("configuration file reloaded");
    assert_eq!(get(process.addr(), "/").await.text(), "new");
}

#[tokio::test]
#[ignore = "needs root to mount a volume"]
async fn keeps_old_key_if_rotation_cannot_be_stored() {
    let disk = Disk::new(DISK_MIB);
    let dir = config_dir_on(&disk, "hi").serve(&[]).kill();
    assert_eq!(dir.run(&["storage", "rotate-key"]).code, Some(0));
    disk.fill();
    let process = dir.serve(&[]);
    let warning = process.wait_for_line("keep the old key");
    assert!(!warning.contains("sealed with the new key"));

    // The rotation cannot be finished, because the stored secret still needs the old key.
    let output = process.kill().run(&["storage", "rotate-key", "--finish"]);
    assert_eq!(output.code, Some(1));
    assert!(
        output.stderr.contains("still need the old key"),
        "{output:?}"
    );
}

#[test]
#[ignore = "needs root to mount a volume"]
fn does_not_serve_damaged_storage_on_full_disk() {
    let disk = Disk::new(DISK_MIB);
    let dir = config_dir_on(&disk, &"x".repeat(20)).serve(&[]).kill();
    let log = disk.path().join("data/state/db");
    let mut bytes = fs::read(&log).unwrap();
    // Flip a bit in the stored body of the route.
    let offset = bytes.windows(20).rposition(|part| part == [b'x'; 20]);
    bytes[offset.unwrap()] ^= 1;
    fs::write(&log, bytes).unwrap();
    disk.fill();
    let output = dir.run(&["serve"]);
    assert!(output.code == Some(1) && output.stderr.contains("is damaged"));
}

#[test]
#[ignore = "needs root to mount a volume"]
fn default_storage_in_read_only_folder_names_the_alternatives() {
    let disk = Disk::new(DISK_MIB);
    let file = disk.path().join("dgate.yaml");
    let config = "{version: 1, proxy: {listen: '127.0.0.1:0'}, admin: {listen: none}}";
    fs::write(&file, config).unwrap();
    assert!(disk.mount(&["-o", "remount,ro"]));
    let output = TestDir::new().run(&["serve", "-c", file.to_str().unwrap()]);
    assert_eq!(output.code, Some(1), "{output:?}");
    for advice in ["storage.path", "`storage: none`"] {
        assert!(output.stderr.contains(advice), "{output:?}");
    }
}

#[test]
#[ignore = "needs root to mount a volume"]
fn first_startup_fails_without_room_for_resources() {
    let disk = Disk::new(DISK_MIB);
    // Enough to open the storage, but not to write.
    assert!(disk.mount(&["-o", "remount,size=7m"]));
    let output = config_dir_on(&disk, "hi").run(&["serve"]);
    assert!(output.code == Some(1) && output.stderr.contains("no room"));
}

#[tokio::test]
#[ignore = "needs root to mount a volume"]
async fn cluster_node_serves_from_read_only_disk_and_writes_after_remount() {
    let disk = Disk::new(DISK_MIB);
    let port = ReservedPort::any();
    let cluster =
        json!({"listen": port.addr(), "secret": "a secret of the test cluster", "bootstrap": true});
    let dir = config_dir_on(&disk, "hi").env("DGATE_CLUSTER", &cluster.to_string());
    let wait_for_write = async |process: &Process, id| {
        let written = async || document_status(process, "PUT", id, Some(json!(1))).await < 300;
        poll_until(2 * DEADLINE, "a write", written).await;
    };

    let process = dir.serve(&[]);
    wait_for_write(&process, 1).await;
    let dir = process.kill();
    // The node cannot delete this leftover of a snapshot transfer from a read-only disk.
    fs::write(disk.path().join("data/snapshot"), "of a transfer").unwrap();
    // A child of another test can have that file open until it has started.
    let remounted = async || disk.mount(&["-o", "remount,ro"]);
    poll_until(DEADLINE, "a read-only disk", remounted).await;

    let process = dir.serve(&[]);
    process.wait_for_line("the disk is read-only");
    assert_eq!(get(process.addr(), "/").await.text(), "hi");
    assert!(disk.mount(&["-o", "remount,rw"]));
    wait_for_write(&process, 2).await;
}
