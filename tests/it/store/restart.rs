//! Tests of what the store reads and repairs at startup: after a clean shutdown, after a crash, and
//! without its page table.
//!
//! sled keeps its data in the log `state/db`, and its page table in `state/snap.*`. Dropping a
//! store without `close` simulates a crash. After a clean shutdown, startup skips the check of all
//! data, unless the log has been modified since.

use super::{WAIT_LIMIT, open};
use dgate_store::{Batch, SledStore, Store, StoreError};
use dgate_tests::process::{Process, TestDir};
use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

const VALUE_SIZE: usize = 50_000;

/// A value that repeats a marker of 10 bytes with its number and round.
fn value(number: usize, round: u8) -> Vec<u8> {
    format!("<{number:05}:{round}>.")
        .repeat(VALUE_SIZE / 10)
        .into_bytes()
}

/// Writes and syncs the values 0 to `count - 1` of a round.
fn write_values(store: &SledStore, count: usize, round: u8) {
    for number in 0..count {
        let mut batch = Batch::new();
        batch.put(format!("test/{number:05}"), value(number, round));
        store.write(batch).and_then(|()| store.sync()).unwrap();
    }
}

fn read_value(store: &SledStore, number: usize) -> Result<Option<Vec<u8>>, StoreError> {
    store.get(format!("test/{number:05}").as_bytes())
}

fn page_table_path(storage: &Path) -> PathBuf {
    let files = fs::read_dir(storage.join("state")).unwrap();
    let mut files = files.map(|file| file.unwrap().path());
    files
        .find(|file| file.file_stem().unwrap() == "snap")
        .unwrap()
}

#[test]
fn rebuilds_invalid_page_table() {
    let corruptions: [fn(&mut Vec<u8>); 4] = [
        |bytes| bytes.clear(),
        |bytes| bytes.truncate(bytes.len() / 2),
        |bytes| bytes.fill(0),
        |bytes| bytes[20] ^= 1,
    ];
    let dir = tempfile::tempdir().unwrap();
    write_values(&open(dir.path()), 40, 0);
    // Each round replaces all values, so that segments are reused.
    for (round, damage) in (1..).zip(corruptions.iter().cycle().take(8)) {
        let store = open(dir.path());
        write_values(&store, 40, round);
        // Each kind of damage follows first a clean shutdown, and later a crash.
        if round <= 4 {
            store.close().unwrap();
        }
        drop(store);
        let table = page_table_path(dir.path());
        let mut bytes = fs::read(&table).unwrap();
        damage(&mut bytes);
        fs::write(&table, bytes).unwrap();
        let store = open(dir.path());
        for number in 0..40 {
            assert!(
                read_value(&store, number).unwrap() == Some(value(number, round)),
                "round {round}"
            );
        }
    }
}

#[test]
fn lost_page_table_does_not_hide_damaged_log() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    write_values(&store, 100, 0);
    store.close().unwrap();
    corrupt_value(dir.path(), 50);
    fs::write(page_table_path(dir.path()), "").unwrap();
    let opened = SledStore::open(dir.path(), WAIT_LIMIT);
    assert!(matches!(opened, Err(StoreError::Damaged { .. })));
}

/// Corrupts every copy of a value without changing the file's modification time, like a failing
/// disk. A new modification time would make the next startup check all data.
fn corrupt_value(storage: &Path, number: usize) {
    let path = storage.join("state/db");
    let log = File::options().write(true).open(&path).unwrap();
    let modified = log.metadata().unwrap().modified().unwrap();
    let bytes = fs::read(&path).unwrap();
    let marker = &value(number, 0)[..10];
    for (offset, _) in (0..)
        .zip(bytes.windows(10))
        .filter(|(_, window)| *window == marker)
    {
        log.write_all_at(b"?", offset).unwrap();
    }
    log.set_modified(modified).unwrap();
}

#[test]
fn damage_found_by_read_fails_next_startup() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    write_values(&store, 100, 0);
    store.close().unwrap();
    corrupt_value(dir.path(), 30);

    // The shutdown was clean, so the store opens, and only reading the damaged value fails.
    let store = open(dir.path());
    assert!(read_value(&store, 90).unwrap() == Some(value(90, 0)));
    assert!(matches!(
        read_value(&store, 30),
        Err(StoreError::Damaged { .. })
    ));
    store.close().unwrap();
    // The next startup rejects the database, and moves it away.
    let opened = SledStore::open(dir.path(), WAIT_LIMIT);
    assert!(matches!(
        opened,
        Err(StoreError::Damaged {
            moved_to: Some(_),
            ..
        })
    ));
}

#[test]
fn startup_after_crash_checks_all_data() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    write_values(&store, 100, 0);
    store.close().unwrap();
    // Simulates a crash.
    drop(open(dir.path()));
    // Waits until sled has released the log.
    File::open(dir.path().join("state/db"))
        .unwrap()
        .lock()
        .unwrap();
    corrupt_value(dir.path(), 30);
    let opened = SledStore::open(dir.path(), WAIT_LIMIT);
    assert!(matches!(opened, Err(StoreError::Damaged { .. })));
}

/// The number of bytes that the process has read since it started.
fn bytes_read(process: &Process) -> u64 {
    let text = fs::read_to_string(format!("/proc/{}/io", process.id())).unwrap();
    let line = text.lines().find_map(|line| line.strip_prefix("rchar: "));
    line.unwrap().parse().unwrap()
}

#[test]
fn startup_uses_little_memory_and_reads_all_data_only_after_crash() {
    const COUNT: usize = 1000;
    const DATA_BYTES: u64 = (COUNT * VALUE_SIZE) as u64;
    let config = serde_json::json!({"version": 1, "storage": {"path": "data"}, "log": {"format": "json"},
        "proxy": {"listen": "127.0.0.1:0", "workers": 1}, "admin": {"listen": "127.0.0.1:0"}});
    let empty = TestDir::new()
        .file("dgate.yaml", &config.to_string())
        .serve(&[]);
    // `VmHWM` is the peak memory use. It may exceed an empty gateway's by half of the data.
    let limit_kib = empty.status_kib("VmHWM") + DATA_BYTES / 2 / 1024;
    let dir = empty.kill();
    let store = open(&dir.path().join("data"));
    write_values(&store, COUNT, 0);
    store.close().unwrap();

    let after_shutdown = dir.serve(&[]);
    assert_has_skipped_most_data(&after_shutdown, DATA_BYTES);
    assert!(after_shutdown.status_kib("VmHWM") < limit_kib);
    let after_crash = after_shutdown.kill().serve(&[]);
    assert_has_checked_all_data(&after_crash, DATA_BYTES);
    assert!(after_crash.status_kib("VmHWM") < limit_kib);
}

fn assert_has_skipped_most_data(process: &Process, data_bytes: u64) {
    let read = bytes_read(process);
    assert!(read < data_bytes / 3, "read {read} of {data_bytes} bytes");
}

fn assert_has_checked_all_data(process: &Process, data_bytes: u64) {
    let read = bytes_read(process);
    assert!(read > data_bytes, "read {read} of {data_bytes} bytes");
}

/// Recovery cannot tell a segment with an invalid header or first record from a reused one. So
/// startup must either reject the database and keep it unchanged, or have all the new values.
#[test]
fn damaged_segment_never_restores_older_values() {
    const COUNT: usize = 400;
    const SEGMENT: usize = 1 << 20;
    // The bytes that fill the values. Every second old value is replaced.
    const OLD: u8 = 1;
    const NEW: u8 = 2;
    let key = |number: usize| format!("{number:03}").into_bytes();
    let write_every_nth = |store: &SledStore, step: usize, fill: u8| {
        for number in (0..COUNT).step_by(step) {
            let mut batch = Batch::new();
            batch.put(key(number), vec![fill; 8000]);
            store.write(batch).unwrap();
        }
        store.sync().unwrap();
    };

    // Byte 0 is in the segment's header, and byte 20 in its first record.
    for (ending, offset_in_segment) in [("crash", 0), ("shutdown", 0), ("handover", 20)] {
        let dir = tempfile::tempdir().unwrap();
        write_every_nth(&open(dir.path()), 1, OLD);
        SledStore::compact(dir.path(), WAIT_LIMIT).unwrap();
        let store = open(dir.path());
        let path = dir.path().join("state/db");
        let first_new_segment = fs::read(&path).unwrap().len().next_multiple_of(SEGMENT);
        write_every_nth(&store, 2, NEW);
        // Another 1.5 MB follows the new values in the log.
        write_values(&store, 30, 0);

        // Flip a bit in the first segment with the new values.
        let offset = first_new_segment + offset_in_segment;
        let flipped = fs::read(&path).unwrap()[offset] ^ 1;
        let log = File::options().write(true).open(&path).unwrap();
        log.write_all_at(&[flipped], offset as u64).unwrap();
        // A process that waits for the storage holds a shared lock on `next`.
        let successor = File::open(dir.path().join("next")).unwrap();
        if ending == "handover" {
            successor.lock_shared().unwrap();
        }
        if ending != "crash" {
            store.close().unwrap();
        }
        drop(store);

        let before = fs::read(&path).unwrap();
        match SledStore::open(dir.path(), WAIT_LIMIT) {
            Err(StoreError::Damaged {
                moved_to: Some(backup),
                ..
            }) => {
                assert!(fs::read(backup.join("db")).unwrap() == before, "{ending}");
            }
            // sled may have moved all pages out of the segment.
            opened => {
                let store = opened.unwrap();
                for number in (0..COUNT).step_by(2) {
                    assert_eq!(
                        store.get(&key(number)).unwrap().unwrap()[0],
                        NEW,
                        "{ending}"
                    );
                }
            }
        }
    }
}

#[test]
fn warns_when_lost_writes_cannot_be_detected() {
    const WARNING: &str = "lost writes cannot be detected";
    let process = Process::start(serde_json::json!({
        "storage": {"path": "data"},
        "resources": {"namespaces": [{"name": "shop"}]},
    }));
    let process = process.kill().serve(&[]);
    assert!(!process.output().contains(WARNING), "{}", process.output());

    // The store needs the content of `synced` to detect lost writes.
    let dir = process.kill();
    dir.write("data/state/synced", "");
    let process = dir.serve(&[]);
    assert!(process.output().contains(WARNING), "{}", process.output());
}

/// The creation marker is the file `state.created`.
#[test]
fn rejects_missing_database_while_creation_marker_exists() {
    let dir = tempfile::tempdir().unwrap();
    let state = dir.path().join("state");
    let elsewhere = dir.path().join("elsewhere");
    write_values(&open(dir.path()), 1, 0);

    let assert_open_fails = || {
        let error = SledStore::open(dir.path(), WAIT_LIMIT)
            .err()
            .unwrap()
            .to_string();
        assert!(
            error.contains("put it back") && error.contains("state.created"),
            "{error}"
        );
    };
    // The directory is missing, then empty, and then restored.
    fs::rename(&state, &elsewhere).unwrap();
    assert_open_fails();
    fs::create_dir(&state).unwrap();
    assert_open_fails();
    fs::rename(&elsewhere, &state).unwrap();
    assert!(read_value(&open(dir.path()), 0).unwrap().is_some());

    // Removing the marker file allows a new, empty store.
    fs::remove_dir_all(&state).unwrap();
    fs::remove_file(dir.path().join("state.created")).unwrap();
    assert!(read_value(&open(dir.path()), 0).unwrap().is_none());
}

#[test]
fn excludes_creation_marker_from_git() {
    let dir = tempfile::tempdir().unwrap();
    write_values(&open(dir.path()), 1, 0);
    let ignored = fs::read_to_string(dir.path().join(".gitignore")).unwrap();
    assert!(ignored.contains("/state.created\n"));
}

#[test]
fn emptied_files_prevent_startup_until_damage_marker_is_removed() {
    // Each file is either truncated, or filled with zeros at its old length.
    for keeps_length in [false, true] {
        let dir = tempfile::tempdir().unwrap();
        let store = open(dir.path());
        write_values(&store, 1, 0);
        store.close().unwrap();
        drop(store);
        for entry in fs::read_dir(dir.path().join("state")).unwrap().flatten() {
            let metadata = entry.metadata().unwrap();
            if metadata.is_file() {
                let length = if keeps_length { metadata.len() } else { 0 };
                File::create(entry.path()).unwrap().set_len(length).unwrap();
            }
        }
        let opened = SledStore::open(dir.path(), WAIT_LIMIT);
        assert!(matches!(opened, Err(StoreError::Damaged { .. })));
        // The failed startup has left the marker file. Removing it allows a new, empty store.
        fs::remove_file(dir.path().join("DAMAGED")).unwrap();
        assert!(read_value(&open(dir.path()), 0).unwrap().is_none());
    }
}
