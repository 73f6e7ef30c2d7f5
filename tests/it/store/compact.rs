//! Tests that `dgate storage compact` shrinks the database without losing data, and that it
//! rejects a storage that it cannot compact.

use super::faults::fill;
use super::open;
use dgate_store::{Batch, Store};
use dgate_tests::disk::Disk;
use dgate_tests::process::TestDir;
use std::fs::{self, Permissions};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::Path;
use std::process::Command;

fn config_dir_for(storage: &Path) -> TestDir {
    let config = serde_json::json!({"version": 1, "storage": {"path": storage}});
    TestDir::new().file("dgate.yaml", &config.to_string())
}

fn database_file_size(storage: &Path) -> u64 {
    storage.join("state/db").metadata().unwrap().len()
}

#[test]
fn reclaims_space_of_deleted_entries_and_keeps_others() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path());

    // Write 4 MB, and delete nine tenths of it.
    let mut puts = Batch::new();
    let mut deletes = Batch::new();
    for n in 0..1000 {
        puts.put(format!("{n:04}"), vec![n as u8; 4000]);
        if n >= 100 {
            deletes.delete(format!("{n:04}"));
        }
    }
    store
        .write(puts)
        .and_then(|()| store.write(deletes))
        .unwrap();
    store.close().unwrap();
    let before = database_file_size(dir.path());

    // The database shrinks to at most one segment of 1 MiB.
    let test_dir = config_dir_for(dir.path());
    let output = test_dir.run(&["storage", "compact"]);
    assert_eq!(output.code, Some(0), "{output:?}");
    assert!(
        output.stdout.contains("MiB before") && output.stdout.contains("MiB after"),
        "{output:?}"
    );
    let after = database_file_size(dir.path());
    assert!(
        after < before / 4 && after <= 1 << 20,
        "{before} before, {after} after"
    );

    // A second compaction does not grow it again.
    let output = test_dir.run(&["storage", "compact"]);
    assert_eq!(output.code, Some(0), "{output:?}");
    assert!(database_file_size(dir.path()) <= after);

    assert_keeps_entries_across_later_writes(dir.path());
}

/// Opens the compacted store twice. It must have the first 100 entries, and accept a new one.
fn assert_keeps_entries_across_later_writes(storage: &Path) {
    for (marker, is_reopened) in [(b"1", false), (b"2", true)] {
        let store = open(storage);
        for n in 0..1000 {
            let expected = (n < 100).then(|| vec![n as u8; 4000]);
            assert!(
                store.get(format!("{n:04}").as_bytes()).unwrap() == expected,
                "{n}"
            );
        }

        // The marker that the first round writes must be there in the second.
        let has_earlier_marker = store.get(b"last").unwrap().is_some();
        assert_eq!(has_earlier_marker, is_reopened);
        let mut batch = Batch::new();
        batch.put("last", marker.to_vec());
        store.write(batch).and_then(|()| store.close()).unwrap();
    }
}

#[test]
fn keeps_file_permissions_and_owner() {
    let dir = tempfile::tempdir().unwrap();
    fill(dir.path());
    let log = dir.path().join("state/db");
    fs::set_permissions(&log, Permissions::from_mode(0o660)).unwrap();
    // This works only for root. For other users, the files keep their owner.
    let _ = Command::new("chown")
        .args(["-R", "4321:4321"])
        .arg(dir.path())
        .output();
    let before = log.metadata().unwrap();

    assert_eq!(
        config_dir_for(dir.path()).run(&["storage", "compact"]).code,
        Some(0)
    );

    // The smaller size shows that the file was rewritten.
    let after = log.metadata().unwrap();
    assert!(after.len() < before.len());
    assert_eq!(after.mode(), before.mode());
    for file in fs::read_dir(dir.path().join("state")).unwrap() {
        let file = file.unwrap().metadata().unwrap();
        assert_eq!((file.uid(), file.gid()), (before.uid(), before.gid()));
    }
}

#[test]
fn rejects_missing_storage() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("storage");
    let output = config_dir_for(&path).run(&["storage", "compact"]);
    assert!(
        output.code == Some(1) && output.stderr.contains("there is no storage"),
        "{output:?}"
    );
    assert!(!path.exists());
}

#[test]
fn rejects_storage_in_use() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("storage");
    let _store = open(&path);
    let output = config_dir_for(&path).run(&["storage", "compact"]);
    assert!(
        output.code == Some(1) && output.stderr.contains("stop the gateway"),
        "{output:?}"
    );
}

#[test]
#[ignore = "needs root to mount a volume"]
fn rejects_disk_without_room_for_copy() {
    let disk = Disk::new(24);
    let path = disk.path().join("storage");
    assert!(disk.mount(&["-o", "remount,size=128m"]));

    // Write 30 MiB, all of which a compaction must copy.
    let store = open(&path);
    for n in 0..30 {
        let mut batch = Batch::new();
        batch.put(format!("{n}"), vec![n; 1 << 20]);
        store.write(batch).and_then(|()| store.sync()).unwrap();
    }
    store.close().unwrap();

    // Unused segments would count as room, so a first compaction removes them.
    assert_eq!(
        config_dir_for(&path).run(&["storage", "compact"]).code,
        Some(0)
    );

    // Fill the disk. Truncating the database to its own length releases the blocks preallocated
    // past its end, and a second file takes most of those.
    let free = open(&path).disk().unwrap().free as usize;
    fs::write(disk.path().join("other"), vec![0; free]).unwrap();
    let log = fs::File::options().write(true).open(path.join("state/db"));
    log.unwrap().set_len(database_file_size(&path)).unwrap();
    fs::write(disk.path().join("more"), vec![0; 10 << 20]).unwrap();

    let output = config_dir_for(&path).run(&["storage", "compact"]);
    assert!(
        output.code == Some(1) && output.stderr.contains("room for a copy"),
        "{output:?}"
    );

    // The rejected compaction has lost nothing.
    let store = open(&path);
    for n in 0..30 {
        assert!(store.get(format!("{n}").as_bytes()).unwrap() == Some(vec![n; 1 << 20]));
    }
}
