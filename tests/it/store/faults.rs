//! Tests that the store survives disk failures during creation, startup, writes, shutdown and
//! compaction.
//!
//! Another process works on the store while one of its system calls fails. When it is reopened, the
//! store must contain every acknowledged batch, and no partial one. The tests try each of the first
//! calls and a sample of the later ones. With `DGATE_ALL_FAULTS=1`, they try every call.

use super::{DIRECTORY, WAIT_LIMIT, open, parse_report, report_number, stored_number};
use dgate_store::{Batch, MemoryStore, SledStore, Store, StoreError};
use dgate_tests::process::TestDir;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

/// The number of batches in a filled store.
const STORED: u64 = 9;
/// The number of batches that the writer process adds.
const ADDED: u64 = 3;
/// The exit code of a process that the fault `kill` has ended.
const KILLED: i32 = 9;

/// Batch number `n`, which records `n` under `last`, adds four keys and deletes an earlier one.
/// Every third batch is too large for the store's write buffer.
fn batch(n: u64) -> Batch {
    let mut batch = Batch::new();
    batch.put("last", n.to_be_bytes());
    let size = if n.is_multiple_of(3) { 70_000 } else { 900 };
    for key in 0..4 {
        batch.put(format!("{n:02}/{key}"), vec![n as u8; size]);
    }
    batch.delete(format!("{:02}/1", n.saturating_sub(3)));
    batch
}

type Content = Vec<(Vec<u8>, Vec<u8>)>;

/// All keys with their values.
pub(super) fn content(store: &dyn Store) -> Result<Content, StoreError> {
    let mut all = Vec::new();
    store.scan(b"", None, &mut |key, value| {
        all.push((key.to_vec(), value.to_vec()));
        true
    })?;
    Ok(all)
}

/// The content after the batches 1 to `last`.
fn expected_content(last: u64) -> Content {
    let model = MemoryStore::new();
    (1..=last).for_each(|n| model.write(batch(n)).unwrap());
    content(&model).unwrap()
}

/// Writes the first batches, with a restart in between so that the next startup reads both a page
/// table and the log that follows it.
pub(super) fn fill(dir: &Path) {
    for batches in [1..=3, 4..=STORED] {
        let store = open(dir);
        for n in batches {
            store.write(batch(n)).and_then(|()| store.sync()).unwrap();
        }
        store.close().unwrap();
    }
}

fn copy_dir(from: &Path, to: &Path) {
    let copied = Command::new("cp").arg("-a").args([from, to]).status();
    assert!(copied.unwrap().success());
}

/// Adds [`ADDED`] batches, and reports each one that is synced. It exits quietly if the injected
/// fault prevents it from opening or reading the store.
#[test]
#[ignore = "a child process of the tests in this file"]
fn writer_process() {
    let Some(dir) = std::env::var_os(DIRECTORY) else {
        return;
    };
    let Ok(store) = SledStore::open(Path::new(&dir), WAIT_LIMIT) else {
        return;
    };
    let Ok(last) = store.get(b"last") else {
        return;
    };
    let mut last = last.map_or(0, |n| u64::from_be_bytes(n.try_into().unwrap()));
    for n in last + 1..=last + ADDED {
        let written = store.write(batch(n));
        if written.is_ok() {
            last = n;
        }
        match written.and_then(|()| store.sync()) {
            Ok(()) => report_number(n),
            // A store that has failed must reject all further writes and syncs.
            Err(StoreError::Failed { .. }) => {
                assert!(matches!(
                    store.write(batch(n)),
                    Err(StoreError::Failed { .. })
                ));
                assert!(matches!(store.sync(), Err(StoreError::Failed { .. })));
                break;
            }
            // Only a read can fail without consequences, before the write has changed anything.
            Err(error) => {
                assert!(
                    last < n && std::env::var("FAULT_CALLS").unwrap() == "read",
                    "{error}"
                );
                break;
            }
        }
    }
    // A read may fail, but its result must be right.
    if let Ok(all) = content(&store) {
        assert!(all == expected_content(last));
    }
    let _ = store.close();
}

/// Injects faults into a child process by preloading the compiled `failing_disk.c`. `dir` contains
/// that library, and a filled store that each run can copy.
struct Faults {
    dir: tempfile::TempDir,
    /// The calls that can fail: `scan` (reads of a segment), `read`, `write`, `sync`, `name`
    /// (directory operations), or `change` (all but reads).
    calls: &'static str,
    /// How a call fails: `once`, `forever` (all later calls fail too), `short` (a read ends early,
    /// or a write is torn), or `kill` (the process ends).
    kind: &'static str,
}

impl Faults {
    fn new(calls: &'static str, kind: &'static str) -> Self {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("disk.c"), include_str!("failing_disk.c")).unwrap();
        let mut cc = Command::new("cc");
        cc.args(["-shared", "-fPIC", "-o", "disk.so", "disk.c", "-ldl"]);
        assert!(cc.current_dir(&dir).status().unwrap().success());
        fill(&dir.path().join("filled"));
        Self { dir, calls, kind }
    }

    fn filled(&self) -> PathBuf {
        self.dir.path().join("filled")
    }

    /// Calls `run` with environment variables that make the first system call fail, then a later
    /// one, and so on until the process ends before the fault. `run` returns the process's stderr.
    fn for_each_failing_call(&self, mut run: impl FnMut(&[(&str, &str)]) -> String) {
        let library = self.dir.path().join("disk.so");
        let tries_every_call =
            self.calls == "scan" || std::env::var_os("DGATE_ALL_FAULTS").is_some();
        let mut call_number = 1;
        while run(&[
            ("LD_PRELOAD", library.to_str().unwrap()),
            ("FAULT_CALLS", self.calls),
            ("FAULT_KIND", self.kind),
            ("FAULT_AT", &call_number.to_string()),
        ])
        .contains("fault injected")
        {
            call_number += if tries_every_call {
                1
            } else {
                1 + call_number / 4
            };
        }
        assert!(call_number > 1, "no call has failed");
    }

    fn assert_filled_store_survives_writer(&self) {
        self.assert_store_survives_writer(true);
    }

    fn assert_new_store_survives_writer(&self) {
        self.assert_store_survives_writer(false);
    }

    /// Runs the writer once for each failing call, and asserts that the store is complete.
    fn assert_store_survives_writer(&self, filled: bool) {
        self.for_each_failing_call(|variables| {
            let dir = tempfile::tempdir().unwrap();
            let path = dir.path().join("storage");
            if filled {
                copy_dir(&self.filled(), &path);
            }
            let output = Command::new(std::env::current_exe().unwrap())
                .args([
                    "--ignored",
                    "--exact",
                    "--nocapture",
                    "store::faults::writer_process",
                ])
                .env(DIRECTORY, &path)
                .envs(variables.iter().copied())
                .output()
                .unwrap();
            let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
            let context = format!("{variables:?}\n{stderr}");
            assert!(
                matches!(output.status.code(), Some(0 | KILLED)),
                "{context}"
            );
            let stdout = String::from_utf8_lossy(&output.stdout);
            let before = if filled { STORED } else { 0 };
            let acknowledged = stdout
                .lines()
                .filter_map(parse_report)
                .max()
                .unwrap_or(before);
            // Without a fault, the writer must finish all its batches.
            if !stderr.contains("fault injected") {
                assert_eq!(acknowledged, before + ADDED, "{context}");
            }
            assert_complete(&path, acknowledged, &context);
            stderr
        });
    }

    fn assert_store_survives_compaction(&self) {
        self.for_each_failing_call(|variables| {
            let test_dir = variables
                .iter()
                .fold(TestDir::new(), |test_dir, (name, value)| {
                    test_dir.env(name, value)
                });
            let path = test_dir.path().join("storage");
            let config = serde_json::json!({"version": 1, "storage": {"path": path}});
            test_dir.write("dgate.yaml", &config.to_string());
            copy_dir(&self.filled(), &path);
            let output = test_dir.run(&["storage", "compact"]);
            let context = format!("{variables:?}\n{output:?}");
            assert!(matches!(output.code, Some(0 | 1 | KILLED)), "{context}");
            assert!(
                output.code == Some(0) || output.stderr.contains("fault injected"),
                "{context}"
            );
            assert_complete(&path, STORED, &context);
            // Opening the store has removed any temporary file.
            assert!(!path.join("state/unfinished").exists(), "{context}");
            output.stderr
        });
    }
}

/// The store has the acknowledged batches, and maybe all of the next one.
pub(super) fn assert_complete(path: &Path, acknowledged: u64, context: &str) {
    let store = SledStore::open(path, WAIT_LIMIT).unwrap_or_else(|e| panic!("{e}: {context}"));
    let last = stored_number(&store, "last");
    assert!(
        [acknowledged, acknowledged + 1].contains(&last),
        "{last} of {acknowledged}: {context}"
    );
    assert!(
        content(&store).unwrap() == expected_content(last),
        "{context}"
    );
    store.close().unwrap();
}

#[test]
fn survives_failed_segment_read() {
    Faults::new("scan", "once").assert_filled_store_survives_writer();
}

#[test]
fn survives_failed_read() {
    Faults::new("read", "once").assert_filled_store_survives_writer();
}

#[test]
fn survives_short_read() {
    Faults::new("read", "short").assert_filled_store_survives_writer();
    Faults::new("scan", "short").assert_filled_store_survives_writer();
}

#[test]
fn survives_persistent_read_failures() {
    Faults::new("read", "forever").assert_filled_store_survives_writer();
}

#[test]
fn survives_torn_write() {
    Faults::new("write", "short").assert_filled_store_survives_writer();
}

#[test]
fn survives_failed_sync() {
    Faults::new("sync", "once").assert_filled_store_survives_writer();
}

#[test]
fn survives_failed_directory_operation() {
    Faults::new("name", "once").assert_filled_store_survives_writer();
}

#[test]
fn survives_persistent_write_failures() {
    Faults::new("change", "forever").assert_filled_store_survives_writer();
}

#[test]
fn survives_failed_first_startup() {
    Faults::new("write", "short").assert_new_store_survives_writer();
    Faults::new("change", "kill").assert_new_store_survives_writer();
}

#[test]
fn survives_failed_compaction() {
    Faults::new("change", "once").assert_store_survives_compaction();
}

#[test]
fn survives_failed_read_during_compaction() {
    Faults::new("read", "once").assert_store_survives_compaction();
}

#[test]
fn survives_interrupted_compaction() {
    Faults::new("change", "kill").assert_store_survives_compaction();
}
