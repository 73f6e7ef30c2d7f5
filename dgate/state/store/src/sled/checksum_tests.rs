//! Tests of the checksum of all entries. They write to sled directly, as damage or an earlier
//! release would.

use super::checksum::Checksum;
use super::synced::{SyncPoint, SyncedFile};
use super::*;
use tempfile::TempDir;

fn open(dir: &TempDir) -> Result<SledStore, StoreError> {
    SledStore::open(dir.path(), Duration::from_secs(30))
}

/// Writes one batch, passes the database to `edit`, and drops the store without a clean shutdown.
fn write_and_edit(dir: &TempDir, edit: impl FnOnce(&engine::Db)) {
    let store = open(dir).unwrap();
    let mut batch = Batch::new();
    batch.put("small", "new").put("large", vec![1; 2 * CHUNK]);
    store.write(batch).and_then(|()| store.sync()).unwrap();
    let inner = store.inner.read().clone().unwrap();
    edit(&inner.db);
}

fn insert(db: &engine::Db, sled_key: &[u8], payload: &[u8]) {
    db.insert(sled_key, record::inline(sled_key, payload))
        .unwrap();
}

#[test]
fn detects_valid_records_that_are_outdated_missing_or_deleted() {
    let edits: [fn(&engine::Db); 6] = [
        |db| insert(db, b"\x01small", b"old"),
        |db| insert(db, b"\x01deleted", b"old"),
        |db| drop(db.remove(b"\x01small").unwrap()),
        |db| {
            db.pop_max().unwrap();
            insert(db, b"\x02a chunk of an older value", b"old");
        },
        |db| drop(db.remove(record::CHECKSUM_KEY).unwrap()),
        |db| insert(db, record::CHECKSUM_KEY, &[0; 16]),
    ];
    for (case, edit) in edits.into_iter().enumerate() {
        let dir = tempfile::tempdir().unwrap();
        write_and_edit(&dir, edit);
        let reader = read_only::ReadOnlyStore::open(&dir.path().join("state"), false);
        assert!(reader.is_err(), "case {case}");
        let error = open(&dir).err().unwrap().to_string();
        assert!(
            error.contains("checksum of all entries"),
            "case {case}: {error}"
        );
    }
}

#[test]
fn recomputes_the_checksum_after_an_earlier_release_has_written() {
    for was_upgraded_before in [false, true] {
        let dir = tempfile::tempdir().unwrap();
        write_and_edit(&dir, |db| {
            insert(db, b"\x01small", b"from 3.2");
            insert(db, record::SEQUENCE_KEY, &2_u64.to_le_bytes());
            if !was_upgraded_before {
                db.remove(record::CHECKSUM_KEY).unwrap();
                let file = SyncedFile::open(&dir.path().join("state")).unwrap();
                file.write(SyncPoint::default()).unwrap();
            }
        });
        assert_eq!(
            open(&dir).unwrap().get(b"small").unwrap().unwrap(),
            b"from 3.2"
        );
        write_and_edit(&dir, |_| {});
        write_and_edit(&dir, |db| insert(db, b"\x01small", b"from 3.2"));
        assert!(matches!(open(&dir), Err(StoreError::Damaged { .. })));
    }
}

/// A different hash would make every existing store look damaged.
#[test]
fn the_checksum_format_is_stable() {
    let mut checksum = Checksum::default();
    for key in [&b"\x00format"[..], b"\x01entry", b"\x02chunk"] {
        checksum.add(key, &record::inline(key, b"value"));
    }
    let payload = [7_u64, 0xad3a_8d19_10c4_047d].map(u64::to_le_bytes);
    let stored = StoredChecksum::from_payload(payload.as_flattened());
    assert_eq!(stored, Some(StoredChecksum { batch: 7, checksum }));
}

/// Accepting that marker would skip recomputing the checksum.
#[test]
fn the_clean_mark_of_an_earlier_release_is_ignored() {
    let dir = tempfile::tempdir().unwrap();
    let log = File::create(dir.path().join("db")).unwrap();
    let path = dir.path().join("clean");
    clean::mark(dir.path(), &log, &[0]).unwrap();
    let mark = std::fs::read_to_string(&path).unwrap();
    assert_eq!(
        clean::take_clean_shutdown_marker(dir.path(), &log).unwrap(),
        Some(vec![0])
    );
    std::fs::write(&path, mark.strip_suffix("0\n").unwrap()).unwrap();
    assert_eq!(
        clean::take_clean_shutdown_marker(dir.path(), &log).unwrap(),
        None
    );
}
