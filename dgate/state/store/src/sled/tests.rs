//! Tests of the store on disk. Tests that need processes are in `tests/it`.

use super::space::FreeSpace;
use super::*;
use crate::{MAX_KEY, MAX_VALUE, MemoryStore};
use std::fs;
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::sync::atomic::{AtomicU64, Ordering};
use tempfile::TempDir;

const NO_WAIT: Duration = Duration::ZERO;

fn opened(dir: &TempDir) -> SledStore {
    SledStore::open(dir.path(), NO_WAIT).unwrap()
}

fn put(store: &dyn Store, key: &[u8], value: &[u8]) -> Result<(), StoreError> {
    let mut batch = Batch::new();
    batch.put(key, value);
    store.write(batch)
}

fn all(store: &dyn Store) -> Vec<(Vec<u8>, Vec<u8>)> {
    let mut found = Vec::new();
    let mut visit = |key: &[u8], value: &[u8]| {
        found.push((key.to_vec(), value.to_vec()));
        true
    };
    store.scan(b"", None, &mut visit).unwrap();
    found
}

/// A reproducible random generator, so that failures can be debugged.
struct XorShift(u64);

impl XorShift {
    fn below(&mut self, limit: u64) -> u64 {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        self.0 % limit
    }
}

#[test]
fn behaves_like_a_sorted_map_also_after_reopening() {
    let dir = tempfile::tempdir().unwrap();
    let mut store = opened(&dir);
    let model = MemoryStore::new();
    let mut rng = XorShift(42);
    for round in 0..60 {
        let mut batch = Batch::new();
        for _ in 0..rng.below(30) {
            let key = format!("{}/{}", rng.below(4), rng.below(60)).into_bytes();
            // Around the size of a chunk, and far above it.
            let size = [0, 10, 300, CHUNK, CHUNK + 1, 5 * CHUNK][rng.below(6) as usize];
            let fill = rng.below(256) as u8;
            match rng.below(4) {
                0 => batch.delete(key),
                _ => batch.put(key, vec![fill; size]),
            };
        }
        model.write(batch.clone()).unwrap();
        store.write(batch).unwrap();
        if round % 10 == 9 {
            store.close().unwrap();
            store = SledStore::open(dir.path(), Duration::from_secs(30)).unwrap();
        }
        assert_eq!(all(&store), all(&model), "round {round}");
        for n in 0..60 {
            let key = format!("{}/{n}", round % 4).into_bytes();
            assert_eq!(store.get(&key).unwrap(), model.get(&key).unwrap());
        }
        let from = rng.below(5).to_string();
        let to = rng.below(5).to_string();
        let range = |store: &dyn Store| {
            let mut keys = Vec::new();
            let mut left = 20;
            let mut visit = |key: &[u8], _: &[u8]| {
                keys.push(key.to_vec());
                left -= 1;
                left > 0
            };
            let from = from.as_bytes();
            let to = Some(to.as_bytes());
            store.scan(from, to, &mut visit).unwrap();
            store.scan_back(from, to, &mut visit).unwrap();
            keys
        };
        assert_eq!(range(&store), range(&model), "round {round}: {from}..{to}");
    }
    // Chunks of replaced and deleted values must be gone: only those of the current values remain.
    let chunks = |size: usize| {
        if size > CHUNK {
            size.div_ceil(CHUNK)
        } else {
            0
        }
    };
    let needed = all(&model)
        .iter()
        .map(|(_, value)| 1 + chunks(value.len()))
        .sum::<usize>();
    let inner = store.inner.read().clone().unwrap();
    assert_eq!(inner.db.len(), needed + 3);
}

#[test]
fn writes_without_a_sync_survive_a_drop() {
    let dir = tempfile::tempdir().unwrap();
    put(&opened(&dir), b"a", b"1").unwrap();
    let store = SledStore::open(dir.path(), Duration::from_secs(30)).unwrap();
    assert_eq!(store.get(b"a").unwrap().unwrap(), b"1");
}

#[test]
fn largest_entries_stay_in_synced_files() {
    let dir = tempfile::tempdir().unwrap();
    let store = opened(&dir);
    let value: Vec<u8> = (0..MAX_VALUE).map(|i| (i / 3) as u8).collect();
    put(&store, b"large", &value).unwrap();
    let mut batch = Batch::new();
    for n in 0..700_u32 {
        let mut key = n.to_be_bytes().repeat(MAX_KEY / 4);
        key.truncate(MAX_KEY);
        batch.put(key, vec![n as u8; CHUNK]);
    }
    store.write(batch).unwrap();
    store.sync().unwrap();
    assert_eq!(store.get(b"large").unwrap().unwrap(), value);
    put(&store, b"large", b"small").unwrap();
    store.close().unwrap();
    let blobs = fs::read_dir(dir.path().join("state/blobs")).unwrap();
    assert_eq!(blobs.count(), 0);

    let store = SledStore::open(dir.path(), Duration::from_secs(30)).unwrap();
    assert_eq!(store.get(b"large").unwrap().unwrap(), b"small");
    let too_long = put(&store, &[0; MAX_KEY + 1], b"");
    assert!(matches!(
        too_long,
        Err(StoreError::TooLarge { what: "key", .. })
    ));
    let too_large = put(&store, b"x", &vec![0; MAX_VALUE + 1]);
    assert!(matches!(
        too_large,
        Err(StoreError::TooLarge { what: "value", .. })
    ));
}

#[test]
fn creates_a_private_directory() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("deep/storage");
    let _store = SledStore::open(&path, NO_WAIT).unwrap();
    let mode = fs::metadata(&path).unwrap().permissions().mode();
    assert_eq!(mode & 0o777, 0o700);
}

#[test]
fn second_process_waits_and_names_the_lock_holder() {
    let dir = tempfile::tempdir().unwrap();
    let store = opened(&dir);
    put(&store, b"a", b"1").unwrap();
    let error = SledStore::open(dir.path(), Duration::from_millis(120))
        .err()
        .unwrap();
    let message = error.to_string();
    assert!(matches!(error, StoreError::Locked { .. }));
    assert!(
        message.contains(&format!("process {}", std::process::id())),
        "{message}"
    );
    assert!(
        message.contains(&dir.path().display().to_string()),
        "{message}"
    );

    std::thread::scope(|scope| {
        let next = scope.spawn(|| SledStore::open(dir.path(), Duration::from_secs(30)).unwrap());
        store.close().unwrap();
        assert_eq!(next.join().unwrap().get(b"a").unwrap().unwrap(), b"1");
    });
    // The store stays closed.
    assert!(matches!(store.get(b"a"), Err(StoreError::Closed)));
    assert!(matches!(put(&store, b"a", b""), Err(StoreError::Closed)));
    assert!(matches!(store.sync(), Err(StoreError::Closed)));
}

/// Writes directly to sled, to simulate another release or defective memory.
fn edit_database(dir: &TempDir, with: impl FnOnce(&engine::Db)) {
    let store = SledStore::open(dir.path(), Duration::from_secs(30)).unwrap();
    let inner = store.inner.read().clone().unwrap();
    with(&inner.db);
    inner.db.flush().unwrap();
    drop(inner);
    store.close().unwrap();
}

fn open_error(dir: &TempDir) -> StoreError {
    let opened = SledStore::open(dir.path(), Duration::from_secs(30));
    opened.err().expect("it must not open")
}

#[test]
fn rejects_other_formats_without_changes() {
    let dir = tempfile::tempdir().unwrap();
    edit_database(&dir, |db| {
        let format = record::inline(record::FORMAT_KEY, &7_u32.to_le_bytes());
        db.insert(record::FORMAT_KEY, format).unwrap();
    });
    for _ in 0..2 {
        let error = open_error(&dir);
        assert!(matches!(&error, StoreError::Version { found, known: 1, .. } if found == "7"));
        assert!(error.to_string().contains("dgate export"), "{error}");
    }
}

#[test]
fn detects_flipped_bits_on_read_and_open() {
    for large in [false, true] {
        let dir = tempfile::tempdir().unwrap();
        let store = opened(&dir);
        let value = vec![b'x'; if large { 3 * CHUNK } else { 100 }];
        put(&store, b"route/default/a", &value).unwrap();
        put(&store, b"route/default/b", b"sound").unwrap();
        store.sync().unwrap();
        let inner = store.inner.read().clone().unwrap();
        let mut entries = inner.db.iter().map(Result::unwrap);
        let (key, value) = entries.find(|(_, value)| value.len() > 100).unwrap();
        let mut flipped = value.to_vec();
        flipped[50] ^= 4;
        inner.db.insert(key, flipped).unwrap();
        drop((entries, inner));

        let read = store.get(b"route/default/a").unwrap_err();
        assert!(matches!(read, StoreError::Damaged { moved_to: None, .. }));
        let mut visit = |_: &[u8], _: &[u8]| true;
        assert!(store.scan(b"", None, &mut visit).is_err());
        assert_eq!(store.get(b"route/default/b").unwrap().unwrap(), b"sound");
        store.close().unwrap();

        assert_rejected_as_damaged(&dir);
    }
}

/// Asserts that the data is moved aside once, and that opening keeps failing until the marker is
/// deleted.
fn assert_rejected_as_damaged(dir: &TempDir) {
    let first = open_error(dir);
    let StoreError::Damaged {
        moved_to: Some(moved_to),
        ..
    } = &first
    else {
        panic!("{first}");
    };
    assert!(moved_to.join("db").exists(), "{first}");
    let message = first.to_string();
    assert!(
        message.contains("dgate restore") && message.contains("DAMAGED"),
        "{message}"
    );
    assert_eq!(open_error(dir).to_string(), message);
    fs::remove_file(dir.path().join("DAMAGED")).unwrap();
    let empty = SledStore::open(dir.path(), Duration::from_secs(30)).unwrap();
    assert_eq!(all(&empty), []);
    assert!(moved_to.join("db").exists());
}

/// Creates a store with 200 entries, and returns its log's path and contents.
fn filled(dir: &TempDir) -> (std::path::PathBuf, Vec<u8>) {
    let store = opened(dir);
    for n in 0..200 {
        put(
            &store,
            format!("key/{n}").as_bytes(),
            format!("value {n}").repeat(9).as_bytes(),
        )
        .unwrap();
    }
    store.close().unwrap();
    drop(store);
    let log = dir.path().join("state/db");
    let bytes = fs::read(&log).unwrap();
    (log, bytes)
}

#[test]
fn never_returns_damaged_data() {
    // For damage at any position, the store opens with all entries or does not open.
    let mut refused = 0;
    for part in 0..12 {
        let dir = tempfile::tempdir().unwrap();
        let (log, mut bytes) = filled(&dir);
        // The size of the log differs from run to run.
        let used = bytes.iter().rposition(|byte| *byte != 0).unwrap();
        bytes[used * part / 12 + 40] ^= 0x10;
        fs::write(&log, &bytes).unwrap();
        match SledStore::open(dir.path(), Duration::from_secs(30)) {
            Ok(store) => {
                let found = all(&store);
                assert_eq!(found.len(), 200, "part {part}");
                for (key, value) in found {
                    let number = String::from_utf8(key).unwrap();
                    let number = number.strip_prefix("key/").unwrap();
                    assert_eq!(value, format!("value {number}").repeat(9).into_bytes());
                }
            }
            Err(StoreError::Damaged {
                moved_to: Some(_), ..
            }) => refused += 1,
            Err(other) => panic!("part {part}: {other}"),
        }
    }
    assert!(refused > 0, "no damage was noticed");
}

#[test]
fn detects_truncated_and_missing_logs() {
    for keep in [0, 1000, 20_000] {
        let dir = tempfile::tempdir().unwrap();
        let (log, bytes) = filled(&dir);
        // Without its snapshot, sled reads only the log, and treats missing data like a crash.
        for entry in fs::read_dir(dir.path().join("state")).unwrap().flatten() {
            if entry.file_name().to_string_lossy().starts_with("snap.") {
                fs::remove_file(entry.path()).unwrap();
            }
        }
        fs::write(&log, &bytes[..keep]).unwrap();
        assert_rejected_as_damaged(&dir);
    }
}

/// Returns a store and a handle that controls its reported free space.
fn with_free_space(dir: &TempDir) -> (SledStore, Arc<AtomicU64>) {
    let free = Arc::new(AtomicU64::new(1 << 30));
    let reported_free = free.clone();
    let space = SpaceProbe::new(move |_| {
        let bytes = reported_free.load(Ordering::Relaxed);
        Ok(FreeSpace {
            bytes,
            read_only: false,
        })
    });
    let store = SledStore::open_with(dir.path(), NO_WAIT, space).unwrap();
    (store, free)
}

#[test]
fn a_deletion_without_a_sync_takes_no_room_from_the_next_write() {
    const SIZE: usize = 1 << 20;
    let dir = tempfile::tempdir().unwrap();
    let (store, free) = with_free_space(&dir);
    put(&store, b"old", &vec![1; SIZE]).unwrap();
    store.sync().unwrap();
    // This is enough for the deletion, even on a file system without a reserve.
    let log = store.inner.read().as_ref().unwrap().length().unwrap();
    free.store(space::needed(1, SIZE as u64 + 100, log), Ordering::Relaxed);
    let mut deletion = Batch::new();
    deletion.delete(b"old");
    store.write(deletion).unwrap();

    free.store(space::MARGIN + 4096, Ordering::Relaxed);
    put(&store, b"new", b"1").unwrap();
    store.close().unwrap();
    let store = SledStore::open(dir.path(), Duration::from_secs(30)).unwrap();
    assert_eq!(all(&store), [(b"new".to_vec(), b"1".to_vec())]);
}

#[test]
fn rejects_writes_on_a_full_disk_without_changes() {
    let dir = tempfile::tempdir().unwrap();
    let (store, free) = with_free_space(&dir);
    put(&store, b"a", b"1").unwrap();
    free.store(1 << 20, Ordering::Relaxed);
    let error = put(&store, b"a", b"2").unwrap_err();
    assert!(
        matches!(
            error,
            StoreError::Full {
                free: 0x10_0000,
                ..
            }
        ),
        "{error}"
    );
    assert_eq!(store.get(b"a").unwrap().unwrap(), b"1");
    store.sync().unwrap();
    // Enough space for a small value, but not for a large one.
    free.store(space::MARGIN + 4096, Ordering::Relaxed);
    assert!(put(&store, b"b", &[0; 4096]).is_err());
    put(&store, b"a", b"2").unwrap();
    store.sync().unwrap();
    assert_eq!(store.get(b"a").unwrap().unwrap(), b"2");
}

#[test]
fn rejects_writes_on_read_only_and_missing_disks() {
    let dir = tempfile::tempdir().unwrap();
    // `None` simulates a disk that has disappeared.
    let is_read_only = std::sync::Arc::new(parking_lot::Mutex::new(Some(false)));
    let disk = is_read_only.clone();
    let space = SpaceProbe::new(move |_| {
        let read_only = disk.lock().ok_or_else(|| io::Error::other("gone"))?;
        Ok(FreeSpace {
            bytes: 1 << 30,
            read_only,
        })
    });
    let store = SledStore::open_with(dir.path(), NO_WAIT, space).unwrap();
    *is_read_only.lock() = Some(true);
    let error = put(&store, b"a", b"1").unwrap_err();
    assert!(matches!(error, StoreError::ReadOnly { .. }));
    *is_read_only.lock() = None;
    let error = put(&store, b"a", b"1").unwrap_err();
    assert!(matches!(error, StoreError::Io { .. }));
    assert_eq!(store.get(b"a").unwrap(), None);
}

#[test]
fn accepts_only_reads_after_a_failed_sync() {
    let dir = tempfile::tempdir().unwrap();
    let store = opened(&dir);
    put(&store, b"a", b"1").unwrap();
    store.sync().unwrap();
    put(&store, b"a", b"2").unwrap();
    let failed = store.commit.sync(|_| Err("the disk is gone"));
    assert!(failed.is_err());
    let error = put(&store, b"a", b"3").unwrap_err();
    assert!(error.to_string().contains("the disk is gone"), "{error}");
    assert!(matches!(store.sync(), Err(StoreError::Failed { .. })));
    assert_eq!(store.get(b"a").unwrap().unwrap(), b"2");
    assert!(store.close().is_err());
    SledStore::open(dir.path(), Duration::from_secs(30)).unwrap();
}

#[test]
fn readers_see_complete_batches() {
    let dir = tempfile::tempdir().unwrap();
    let store = opened(&dir);
    let done = AtomicU64::new(0);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            for n in 0..200_u32 {
                let mut batch = Batch::new();
                (0..40_u32).for_each(|key| {
                    batch.put(key.to_be_bytes(), n.to_be_bytes());
                });
                store.write(batch).unwrap();
            }
            done.store(1, Ordering::Release);
        });
        while done.load(Ordering::Acquire) == 0 {
            let mut values: Vec<_> = all(&store).into_iter().map(|(_, value)| value).collect();
            assert!(values.is_empty() || values.len() == 40);
            values.dedup();
            assert!(values.len() <= 1, "{values:?}");
        }
    });
}
