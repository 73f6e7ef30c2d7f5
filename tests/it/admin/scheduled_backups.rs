//! Tests of the backups that a running gateway makes on a schedule, as configured in `backups`.

use dgate_tests::client::{DEADLINE, get, poll_until};
use dgate_tests::gateway::call;
use dgate_tests::process::{Process, TestDir};
use serde_json::{Value, json};
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

const PASSPHRASE: &str = "correct horse";
/// A schedule that fires only on 29 February.
const RARELY: &str = "0 0 29 2 *";

/// A configuration with one resource and a `backups` section. `keep` is the number to retain.
fn config(directory: &Path, schedule: &str, keep: u32) -> Value {
    let backups =
        json!({"path": directory, "passphrase": PASSPHRASE, "schedule": schedule, "keep": keep});
    json!({"storage": {"path": "state"}, "backups": backups, "resources": {"namespaces": [{"name": "declared"}]}})
}

/// The names of the complete backups, oldest first.
fn backups_in(directory: &Path) -> Vec<String> {
    let entries = fs::read_dir(directory).into_iter().flatten();
    let names = entries.map(|entry| entry.unwrap().file_name().into_string().unwrap());
    let mut names: Vec<_> = names.filter(|name| name.ends_with(".backup")).collect();
    names.sort();
    names
}

async fn status(process: &Process) -> Value {
    get(process.admin_addr(), "/api/v1/status").await.json()
}

/// Waits until the status reports a backup, and returns its time. Backups that a test has dated to
/// the 1990s do not count.
async fn wait_for_recent_backup(process: &Process) -> String {
    let newest = async || {
        status(process).await["backups"]["newest_at"]
            .as_str()
            .unwrap_or("")
            .to_owned()
    };
    poll_until(DEADLINE, "a backup", async || {
        newest().await.starts_with('2')
    })
    .await;
    newest().await
}

/// Replaces the time in a backup's name, `dgate-TIME-SERIES.backup`. The series ID identifies the
/// gateway's storage directory.
fn backup_name_at(name: &str, time: &str) -> String {
    let (_, series) = name.rsplit_once('-').unwrap();
    format!("dgate-{time}-{series}")
}

#[tokio::test]
async fn enabling_backups_writes_restorable_backup() {
    let dir = TestDir::new();
    let directory = dir.path().join("new/backups");
    let process = Process::start(json!({"storage": {"path": "state"}}));
    assert_eq!(status(&process).await.get("backups"), None);

    // The backup must contain this namespace, which is not in the configuration file.
    let namespace = call(
        process.admin_addr(),
        "PUT",
        "/api/v1/namespace/shop",
        &[],
        Some(json!({})),
    )
    .await;
    assert_eq!(namespace.status, 201, "{}", namespace.text());
    // Adding the `backups` section makes the first backup without waiting for the schedule.
    process.reload(config(&directory, RARELY, 7));
    wait_for_recent_backup(&process).await;

    // Restore the backup on another gateway.
    let file = directory.join(&backups_in(&directory)[0]);
    let other = Process::start(json!({}));
    let admin = format!("http://{}", other.admin_addr());
    let client = TestDir::new()
        .env("DGATE_BACKUP_PASSPHRASE", PASSPHRASE)
        .env("DGATE_ADMIN_API", &admin);
    let restored = client.run(&["apply", "-f", file.to_str().unwrap()]);
    assert_eq!(restored.code, Some(0), "{restored:?}");
    let namespace = get(other.admin_addr(), "/api/v1/namespace/shop").await;
    assert_eq!(namespace.status, 200);
}

#[tokio::test]
async fn removing_backups_section_disables_backups() {
    let dir = TestDir::new();
    let process = Process::start(config(dir.path(), RARELY, 7));
    wait_for_recent_backup(&process).await;

    let without_backups = json!({"storage": {"path": "state"}});
    process.reload(without_backups);
    poll_until(DEADLINE, "a status without `backups`", async || {
        status(&process).await.get("backups").is_none()
    })
    .await;
}

#[tokio::test]
async fn only_owner_can_read_backup() {
    let dir = TestDir::new();
    let process = Process::start(config(dir.path(), RARELY, 7));
    wait_for_recent_backup(&process).await;

    let file = dir.path().join(&backups_in(dir.path())[0]);
    let mode = fs::metadata(file).unwrap().permissions().mode();
    assert_eq!(mode & 0o777, 0o600);
}

#[tokio::test]
async fn status_command_and_metric_report_time_of_backup() {
    let dir = TestDir::new();
    let process = Process::start(config(dir.path(), RARELY, 7));
    wait_for_recent_backup(&process).await;

    let admin = format!("http://{}", process.admin_addr());
    let output = TestDir::new()
        .env("DGATE_ADMIN_API", &admin)
        .run(&["status"]);
    // Only the first digit is checked: of the year here, and of the Unix time in the metric.
    assert!(output.stdout.contains("backup:   2"), "{output:?}");
    let metrics = get(process.admin_addr(), "/metrics").await.text();
    assert!(
        metrics.contains("\ndgate_backup_last_success_timestamp_seconds 1"),
        "{metrics}"
    );
}

#[tokio::test]
async fn does_not_log_passphrase() {
    let dir = TestDir::new();
    let process = Process::start(json!({"storage": {"path": "state"}}));
    // The section is added by a reload, so that the log covers both a reload and a backup.
    process.reload(config(dir.path(), RARELY, 7));
    process.wait_for_line("backup written");

    let log = process.output();
    assert!(!log.contains(PASSPHRASE), "{log}");
}

#[tokio::test]
async fn rotates_only_own_backups_after_missed_run() {
    let dir = TestDir::new();
    let directory = dir.path();
    let process = Process::start(config(directory, RARELY, 2));
    let first_time = wait_for_recent_backup(&process).await;
    let first = backups_in(directory).remove(0);

    // A restart makes no new backup.
    let process = process.kill().serve(&[]);
    assert_eq!(wait_for_recent_backup(&process).await, first_time);

    // Replace the backup with three old ones, one from the future, and two foreign files: another
    // gateway's backup and a manual one.
    let stopped = process.kill();
    let old = ["19900101T000000Z", "19910101T000000Z", "19920101T000000Z"]
        .map(|time| backup_name_at(&first, time));
    let from_a_wrong_clock = backup_name_at(&first, "29990101T000000Z");
    let foreign = ["dgate-19800101T000000Z-00000000.backup", "manual.backup"];
    fs::remove_file(directory.join(&first)).unwrap();
    for name in old
        .iter()
        .map(String::as_str)
        .chain(foreign)
        .chain([&*from_a_wrong_clock])
    {
        fs::write(directory.join(name), "backup").unwrap();
    }

    // Startup makes up for the missed backup, and then removes the oldest ones of this gateway.
    let process = stopped.serve(&[]);
    wait_for_recent_backup(&process).await;
    // Six files, plus the new backup, minus two that are rotated out.
    poll_until(DEADLINE, "the removal", async || {
        backups_in(directory).len() == 5
    })
    .await;
    let names = backups_in(directory);
    // The new backup is `names[2]`. With `old[2]`, it makes the two that `keep` allows.
    assert_eq!(names[..2], [foreign[0], &old[2]]);
    assert_eq!(names[3..], [&from_a_wrong_clock, foreign[1]]);
}

#[tokio::test]
async fn restored_gateway_keeps_backups_of_lost_gateway() {
    let dir = TestDir::new();
    let directory = dir.path();
    let lost = Process::start(config(directory, RARELY, 1));
    wait_for_recent_backup(&lost).await;
    lost.kill();
    let lost_backup = backups_in(directory).remove(0);

    // The replacement uses the same directory, makes a backup every second, and keeps only one.
    let replacement = Process::start(config(directory, "* * * * * *", 1));
    let admin = format!("http://{}", replacement.admin_addr());
    let client = TestDir::new()
        .env("DGATE_BACKUP_PASSPHRASE", PASSPHRASE)
        .env("DGATE_ADMIN_API", &admin);
    let restored = client.run(&[
        "apply",
        "-f",
        directory.join(&lost_backup).to_str().unwrap(),
    ]);
    assert_eq!(restored.code, Some(0), "{restored:?}");

    let backups_written = || replacement.output().matches("backup written").count();
    let before = backups_written();
    poll_until(DEADLINE, "three more backups", async || {
        backups_written() >= before + 3
    })
    .await;
    let names = backups_in(directory);
    assert!(names.contains(&lost_backup), "{names:?}");
    // Besides that, the new gateway has one backup, or two during a rotation.
    assert!(names.len() <= 3, "{names:?}");
}

#[tokio::test]
async fn retries_failed_backup_without_removing_old_one() {
    let dir = TestDir::new();
    let directory = dir.path();
    let process = Process::start(config(directory, RARELY, 1));
    wait_for_recent_backup(&process).await;
    let stopped = process.kill();
    let first = backups_in(directory).remove(0);
    let old = backup_name_at(&first, "19900101T000000Z");
    fs::rename(directory.join(&first), directory.join(&old)).unwrap();

    // A directory in place of the temporary file makes the backup fail.
    let (_, series) = first.trim_end_matches(".backup").rsplit_once('-').unwrap();
    let obstacle = directory.join(format!(".dgate-{series}.part"));
    fs::create_dir(&obstacle).unwrap();

    let process = stopped.serve(&[]);
    process.wait_for_line("a scheduled backup has failed");
    let failing = status(&process).await;
    assert_eq!(failing["problems"][0]["subject"], "backups", "{failing}");
    assert_eq!(failing["backups"]["newest_at"], "1990-01-01T00:00:00.000Z");
    // The first 29 February after that backup, so the backup is overdue.
    assert_eq!(failing["backups"]["next_at"], "1992-02-29T00:00:00.000Z");
    assert_eq!(backups_in(directory), [old.as_str()]);

    // The retry succeeds, and only then is the old backup removed.
    fs::remove_dir(&obstacle).unwrap();
    poll_until(DEADLINE, "the recovery", async || {
        status(&process).await["health"] == "ok"
    })
    .await;
    let names = backups_in(directory);
    assert!(names.len() == 1 && names[0] != old, "{names:?}");
}

#[tokio::test]
async fn skips_backup_of_empty_gateway() {
    let dir = TestDir::new();
    let mut file = config(dir.path(), RARELY, 1);
    file["resources"] = Value::Null;
    let process = Process::start(file);
    poll_until(DEADLINE, "the first check of the schedule", async || {
        status(&process).await["backups"].is_object()
    })
    .await;
    assert_eq!(status(&process).await["backups"]["newest_at"], Value::Null);
    assert!(backups_in(dir.path()).is_empty());
}

#[test]
fn check_reports_invalid_backup_settings() {
    for (pointer, value, message) in [
        ("/storage", json!("none"), "`backups` needs `storage`"),
        ("/backups/keep", json!(0), "expected at least 1"),
        ("/backups/path", json!(""), "the path is empty"),
        (
            "/backups/passphrase",
            json!("short"),
            "at least 12 characters",
        ),
        ("/backups/passphrase", json!("one\ntwo"), "line break"),
        (
            "/backups/schedule",
            json!("nightly"),
            "invalid cron expression",
        ),
    ] {
        let mut file = config(Path::new("backups"), RARELY, 7);
        file["version"] = 1.into();
        *file.pointer_mut(pointer).unwrap() = value;
        let checked = TestDir::new()
            .file("dgate.yaml", &file.to_string())
            .run(&["check", "dgate.yaml"]);
        // 78 is `EX_CONFIG`.
        assert_eq!(checked.code, Some(78), "{checked:?}");
        assert!(checked.stderr.contains(message), "{checked:?}");
    }
}
