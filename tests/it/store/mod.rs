//! Tests of the store on disk with several processes: kills during writes, handover, and full or
//! read-only disks.
//!
//! The other processes run this test executable again. Each runs one of the ignored `*_process`
//! tests.

#[cfg(target_os = "linux")]
mod compact;
#[cfg(target_os = "linux")]
mod faults;
#[cfg(target_os = "linux")]
mod full_volume;
#[cfg(target_os = "linux")]
pub(crate) mod power_loss;
#[cfg(target_os = "linux")]
mod restart;
mod unwritable_disk;

use dgate_store::{Batch, SledStore, Store, StoreError};
use dgate_tests::client::{DEADLINE, poll_until};
use dgate_tests::disk::Disk;
use std::fs;
use std::io::{BufRead, BufReader, Read, Write};
use std::path::Path;
use std::process::{Child, ChildStdout, Command, Stdio};
use std::time::Duration;

/// The environment variable that gives a child process the path of the store.
const DIRECTORY: &str = "DGATE_TEST_STORE";
const WAIT_LIMIT: Duration = Duration::from_secs(60);
const DISK_MIB: u32 = 24;

/// Every batch writes its number to this number of keys, so that a partial write is noticeable.
const KEYS_PER_BATCH: u64 = 5;

fn open(dir: &Path) -> SledStore {
    SledStore::open(dir, WAIT_LIMIT).expect("the store opens")
}

/// The number at the start of a key's value, or 0 if the key is missing.
fn stored_number(store: &dyn Store, key: &str) -> u64 {
    let value = store.get(key.as_bytes()).expect("a sound store");
    value.map_or(0, |value| {
        u64::from_be_bytes(value[..8].try_into().expect("8 bytes"))
    })
}

/// Runs an ignored test as a child process on the store in `dir`.
fn spawn_child_test(test_name: &str, dir: &Path) -> (Child, BufReader<ChildStdout>) {
    let mut child = Command::new(std::env::current_exe().expect("this file"))
        .args(["--ignored", "--exact", "--nocapture", test_name])
        .env(DIRECTORY, dir)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .expect("another process");
    let stdout = child.stdout.take().expect("a pipe");
    (child, BufReader::new(stdout))
}

/// Parses a number that a child process reported, ignoring the test harness's output.
fn parse_report(line: &str) -> Option<u64> {
    let (_, number) = line.split_once("reported ")?;
    number.trim().parse().ok()
}

/// Sends a number to the parent process, which reads it with [`parse_report`].
fn report_number(number: u64) {
    // A single write, so that a kill cannot split it. The harness would capture `println!`.
    let line = format!("\nreported {number}\n");
    let mut out = std::io::stdout();
    let written = out.write_all(line.as_bytes()).and_then(|()| out.flush());
    written.expect("the parent process reads stdout");
}

/// Writes numbered batches until it is killed, and reports each number after its sync.
#[test]
#[ignore = "a child process of `acknowledged_writes_survive_kill_9`"]
fn writer_process() {
    let Some(dir) = std::env::var_os(DIRECTORY) else {
        return;
    };
    let store = open(Path::new(&dir));
    for n in stored_number(&store, "at/0") + 1..=u64::MAX {
        let mut batch = Batch::new();
        for key in 0..KEYS_PER_BATCH {
            // Some values are larger and need several chunks.
            let size = if n % 7 == key { 30_000 } else { 24 };
            batch.put(format!("at/{key}"), n.to_be_bytes().repeat(size / 8));
        }
        batch.put(format!("log/{n:08}"), n.to_be_bytes());
        batch.delete(format!("log/{:08}", n.saturating_sub(50)));
        store.write(batch).unwrap();
        store.sync().unwrap();
        report_number(n);
    }
}

#[test]
fn acknowledged_writes_survive_kill_9() {
    let dir = tempfile::tempdir().unwrap();
    let mut acknowledged = 0;
    for round in 0..10 {
        let (mut child, mut lines) = spawn_child_test("store::writer_process", dir.path());
        // Killed after a number of writes instead of a time, so that a slow machine writes the same
        // amount. The number differs in each round.
        let kill_after = acknowledged + 5 + 17 * round;
        let mut line = String::new();
        while lines.read_line(&mut line).unwrap() > 0 {
            if let Some(n) = parse_report(&line) {
                acknowledged = n;
                if n >= kill_after {
                    child.kill().unwrap();
                }
            }
            line.clear();
        }
        child.wait().unwrap();
        assert!(
            acknowledged >= kill_after,
            "round {round}: the writer exited before it was killed"
        );

        let store = open(dir.path());
        let last_stored = stored_number(&store, "at/0");
        // One more batch may be written but not acknowledged.
        assert!(
            last_stored == acknowledged || last_stored == acknowledged + 1,
            "round {round}: {last_stored} is there, {acknowledged} was acknowledged"
        );
        assert_batch_is_not_torn(&store, last_stored);
        assert_log_has_last_50_batches(&store, last_stored);
        store.close().unwrap();
    }
}

/// Asserts that each key below `at/` has only the number of the batch `last`.
fn assert_batch_is_not_torn(store: &SledStore, last: u64) {
    for key in 0..KEYS_PER_BATCH {
        let value = store.get(format!("at/{key}").as_bytes()).unwrap().unwrap();
        let is_whole = value.chunks(8).all(|part| part == last.to_be_bytes());
        assert!(is_whole, "key {key} of batch {last} is torn");
    }
}

/// Each batch adds a key below `log/`, and deletes the key of the batch 50 before it.
fn assert_log_has_last_50_batches(store: &SledStore, last: u64) {
    let mut log = Vec::new();
    let mut visit = |_: &[u8], value: &[u8]| {
        log.push(u64::from_be_bytes(value.try_into().unwrap()));
        true
    };
    // `0` follows `/` in ASCII, so the range is all keys below `log/`.
    store.scan(b"log/", Some(b"log0"), &mut visit).unwrap();
    let expected: Vec<u64> = (last.saturating_sub(49).max(1)..=last).collect();
    assert_eq!(log, expected);
}

/// Keeps the store open until its stdin is closed.
#[test]
#[ignore = "a child process of `next_process_takes_over_lock`"]
fn lock_holder_process() {
    let Some(dir) = std::env::var_os(DIRECTORY) else {
        return;
    };
    let store = open(Path::new(&dir));
    let mut batch = Batch::new();
    // The next process must find this value.
    batch.put("at/0", 7_u64.to_be_bytes());
    store.write(batch).unwrap();
    // Signals that the lock is held. The number does not matter.
    report_number(1);
    std::io::stdin().read_to_end(&mut Vec::new()).unwrap();
    store.close().unwrap();
}

#[test]
fn next_process_takes_over_lock() {
    let dir = tempfile::tempdir().unwrap();
    let (mut child, mut lines) = spawn_child_test("store::lock_holder_process", dir.path());
    // Wait until the child holds the lock.
    let mut line = String::new();
    while parse_report(&line).is_none() {
        line.clear();
        assert!(
            lines.read_line(&mut line).unwrap() > 0,
            "the lock holder exited early"
        );
    }
    assert_open_fails_naming_lock_holder(dir.path(), child.id());

    // A waiting process gets the store when the holder closes it.
    std::thread::scope(|scope| {
        let next = scope.spawn(|| open(dir.path()));
        drop(child.stdin.take());
        let store = next.join().unwrap();
        // The value that the holder has written.
        assert_eq!(stored_number(&store, "at/0"), 7);
    });
    assert!(child.wait().unwrap().success());
}

fn assert_open_fails_naming_lock_holder(dir: &Path, holder_pid: u32) {
    let opened = SledStore::open(dir, Duration::from_millis(200));
    let error = opened.err().expect("the lock is held");
    assert!(matches!(error, StoreError::Locked { .. }), "{error}");
    let message = error.to_string();
    assert!(
        message.contains(&format!("process {holder_pid}")),
        "{message}"
    );
}

#[test]
#[ignore = "needs root to mount a volume"]
fn full_disk_loses_no_data() {
    let disk = Disk::new(DISK_MIB);
    let path = disk.path().join("storage");
    let store = open(&path);

    // Write until the store rejects a batch.
    let mut written = 0;
    let error = loop {
        let mut batch = Batch::new();
        batch.put(format!("{written:04}"), vec![written as u8; 100_000]);
        match store.write(batch) {
            Ok(()) => store.sync().unwrap(),
            Err(error) => break error,
        }
        written += 1;
        assert!(written < 1000, "the disk never became full");
    };
    assert!(matches!(error, StoreError::Full { .. }), "{error}");
    assert!(written > 10, "{written}");
    store.sync().unwrap();

    // Another program fills the rest. Reads still work, and writes fail with the same error.
    let filler = disk.path().join("filler");
    let mut file = fs::File::create(&filler).unwrap();
    while file.write_all(&[0; 65_536]).is_ok() {}
    let mut batch = Batch::new();
    batch.put("x", "y");
    assert!(matches!(
        store.write(batch.clone()),
        Err(StoreError::Full { free: 0, .. })
    ));
    for n in 0..written {
        let value = store.get(format!("{n:04}").as_bytes()).unwrap().unwrap();
        assert_eq!(value, vec![n as u8; 100_000]);
    }
    store.close().unwrap();

    let error = SledStore::open(&path, WAIT_LIMIT)
        .err()
        .expect("no room to open it");
    assert!(matches!(error, StoreError::Full { .. }), "{error}");

    // With free space again, the store opens with all its data.
    drop(file);
    fs::remove_file(&filler).unwrap();
    let store = open(&path);
    let mut key_count = 0;
    let mut visit = |_: &[u8], _: &[u8]| {
        key_count += 1;
        true
    };
    store.scan(b"", None, &mut visit).unwrap();
    assert_eq!(key_count, written);
}

#[tokio::test]
#[ignore = "needs root to mount a volume"]
async fn reports_read_only_directories() {
    let disk = Disk::new(DISK_MIB);
    open(disk.path()).close().unwrap();
    // A thread of sled may keep its file open for a moment.
    poll_until(DEADLINE, "a read-only disk", async || {
        disk.mount(&["-o", "remount,ro"])
    })
    .await;
    let error = SledStore::open(disk.path(), Duration::ZERO).err().unwrap();
    assert!(matches!(error, StoreError::ReadOnly { .. }), "{error}");
    assert!(error.to_string().contains("storage.path"), "{error}");
}
