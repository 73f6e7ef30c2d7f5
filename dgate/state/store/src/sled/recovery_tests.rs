//! Tests that depend on sled's file format: log recovery and disk space estimates.

use super::log::{BATCH_PAGE, Log, Message, MessageRange, SEGMENT, kind};
use super::pages::PageTable;
use super::*;
use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::process::Command;
use tempfile::TempDir;

const LARGE: u32 = operations::LARGE_BATCH as u32;

fn opened(dir: &TempDir) -> SledStore {
    SledStore::open(dir.path(), Duration::from_secs(30)).unwrap()
}

fn write(store: &SledStore, keys: impl Iterator<Item = u32>, size: Option<usize>) {
    // sled skips a value that is unchanged.
    let mut batch = Batch::new();
    let fill = store.commit.written() as u8;
    for key in keys {
        batch.set(
            key.to_be_bytes().to_vec(),
            size.map(|size| vec![fill; size]),
        );
    }
    store.write(batch).and_then(|()| store.sync()).unwrap();
}

fn log_of(dir: &TempDir) -> File {
    open::lock_log(&dir.path().join("state"), Duration::from_secs(30)).unwrap()
}

/// Returns the kind and location of every message in a log.
fn messages(file: &File) -> Vec<(u8, MessageRange)> {
    let mut all = Vec::new();
    let note = |message: &Message<'_>, location| {
        all.push((message.kind, location));
        Ok(true)
    };
    Log::scan(file, 0).unwrap().walk(0, note).unwrap();
    all
}

#[test]
fn recovers_the_same_pages_as_sled() {
    let dir = tempfile::tempdir().unwrap();
    let mut random = fastrand::Rng::with_seed(7);
    for round in 0..5 {
        let store = opened(&dir);
        for _ in 0..12 {
            let size = [None, Some(50), Some(7000), Some(20_000)][random.usize(..4)];
            write(&store, (0..30).map(|_| random.u32(..150)), size);
        }
        if round % 2 == 1 {
            write(&store, 0..LARGE, (round == 1).then_some(10));
        }
        drop(store);
        let log = log_of(&dir);
        let state = dir.path().join("state");
        let other = tempfile::tempdir().unwrap();
        let copy = other.path().join("state");
        assert!(
            Command::new("cp")
                .arg("-a")
                .args([&state, &copy])
                .status()
                .unwrap()
                .success()
        );
        let config = engine::Config::new().path(&copy).flush_every_ms(None);
        drop(config.segment_size(record::SEGMENT).open().unwrap());

        let own = recover::recover(&state, &log).unwrap();
        let sled_table = PageTable::load(&copy).unwrap();
        let stored = PageTable::load(&state).unwrap();
        assert!(stored.all == sled_table.all, "round {round}");
        assert_eq!((own.end, own.active), (sled_table.end, sled_table.active));
    }
}

#[test]
fn removes_a_batch_that_sled_has_canceled() {
    let dir = tempfile::tempdir().unwrap();
    let store = opened(&dir);
    write(&store, 0..10, Some(10));
    let synced = fs::read(dir.path().join("state/synced")).unwrap();
    write(&store, 5..200, Some(7000));
    drop(store);
    // Simulate a read error in the middle of the second batch.
    let log = log_of(&dir);
    let (_, start) = messages(&log)
        .into_iter()
        .rfind(|(kind, _)| *kind == kind::BATCH)
        .unwrap();
    let canceled = Message {
        kind: kind::CANCELED,
        page: BATCH_PAGE,
        payload: &[0; 8],
    };
    log.write_all_at(&canceled.encode(start.position), start.offset)
        .unwrap();
    fs::write(dir.path().join("state/synced"), synced).unwrap();
    drop(log);
    for round in 0..2 {
        let store = opened(&dir);
        let size = |key: u32| {
            store
                .get(&key.to_be_bytes())
                .unwrap()
                .map(|value| value.len())
        };
        assert_eq!(
            (size(7), size(150), size(300)),
            (Some(10), None, (round > 0).then_some(1))
        );
        write(&store, 300..301, Some(1));
    }
}

/// The sizes of all values, in the order of their keys.
fn sizes(store: &SledStore) -> Vec<usize> {
    let mut sizes = Vec::new();
    let mut note = |_: &[u8], value: &[u8]| {
        sizes.push(value.len());
        true
    };
    store.scan(b"", None, &mut note).unwrap();
    sizes
}

/// Copies the files as a crash at this point would leave them.
fn copy_of(dir: &TempDir) -> TempDir {
    let copy = tempfile::tempdir().unwrap();
    let mut command = Command::new("cp");
    command.arg("-a").arg(dir.path().join("state"));
    assert!(command.arg(copy.path()).status().unwrap().success());
    copy
}

#[test]
fn a_large_batch_is_whole_or_missing_wherever_the_log_ends() {
    let dir = tempfile::tempdir().unwrap();
    let store = opened(&dir);
    write(&store, 0..10, Some(10));
    let synced = fs::read(dir.path().join("state/synced")).unwrap();
    write(&store, 0..LARGE, Some(200));
    drop(store);
    fs::write(dir.path().join("state/synced"), synced).unwrap();
    let all = messages(&log_of(&dir));
    let start = all.iter().rposition(|(kind, _)| *kind == kind::BATCH);
    let batch = &all[start.unwrap()..];
    for lost in [0, 1, batch.len() / 2, batch.len() - 2, batch.len() - 1] {
        let copy = copy_of(&dir);
        let (_, location) = batch[lost];
        log_of(&copy)
            .write_all_at(&[0; 8], location.offset)
            .unwrap();
        assert_eq!(sizes(&opened(&copy)), [10; 10], "message {lost}");
    }
    assert_eq!(sizes(&opened(&dir)), [200; LARGE as usize]);
}

#[test]
fn a_large_batch_beside_large_values_writes_no_more_than_its_estimate() {
    let dir = tempfile::tempdir().unwrap();
    let store = opened(&dir);
    let small = 6..6 + LARGE;
    write(
        &store,
        (0..small.start).chain(small.end..small.end + 6),
        Some(CHUNK),
    );
    let inner = store.inner.read().clone().unwrap();
    for size in [Some(20), None] {
        let before = inner.db.position();
        write(&store, small.clone(), size);
        let written = inner.db.position() - before;
        assert!(written < space::MARGIN, "{written} bytes for {size:?}");
    }
}

#[test]
fn a_sync_that_starts_within_a_large_batch_ends_after_it() {
    let dir = tempfile::tempdir().unwrap();
    let store = opened(&dir);
    let inner = store.inner.read().clone().unwrap();
    let (done, synced) = std::sync::mpsc::channel();
    let result = operations::atomically(&inner.db, || {
        let other = inner.clone();
        std::thread::spawn(move || done.send(other.sync_log().is_ok()).is_ok());
        for key in 0..400_u32 {
            inner
                .db
                .insert(record::entry(&key.to_be_bytes()), vec![0_u8; CHUNK])?;
        }
        Ok(())
    });
    result.unwrap();
    assert_eq!(synced.recv_timeout(Duration::from_secs(120)), Ok(true));
}

#[test]
fn a_crash_or_an_error_within_a_large_batch_leaves_nothing_of_it() {
    let dir = tempfile::tempdir().unwrap();
    let store = opened(&dir);
    write(&store, 0..300, Some(5000));
    let inner = store.inner.read().clone().unwrap();
    let mut crashed = None;
    let result = operations::atomically(&inner.db, || {
        // The old segments become empty, and must not be reused.
        for count in 0..1200_u32 {
            let sled_key = record::entry(&(count % 300).to_be_bytes());
            let value = record::inline(&sled_key, &[count as u8; 4000]);
            inner.db.insert(sled_key, value)?;
        }
        crashed = Some(copy_of(&dir));
        Err(engine::Error::Unsupported("a read has failed".to_owned()))
    });
    assert!(result.is_err());
    drop(inner);
    drop(store);
    for dir in [crashed.unwrap(), dir] {
        assert_eq!(sizes(&opened(&dir)), [5000; 300]);
    }
}

#[test]
fn reports_damage_in_the_middle_of_the_log_and_changes_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let store = opened(&dir);
    write(&store, 0..8, Some(8000));
    for key in 1..120 {
        write(&store, key * 8..key * 8 + 8, Some(3000));
    }
    drop(store);
    let log = log_of(&dir);
    let segments = Log::scan(&log, 0).unwrap();
    let mut pages = PageTable::default();
    recover::replay(dir.path(), &segments, &mut pages, 0, u64::MAX).unwrap();
    // Corrupt the last live record of an early segment that has other live records. sled would
    // silently skip it.
    let parts = pages.all.iter().flat_map(pages::Page::parts);
    let mut used: Vec<_> = parts.map(|part| part.location).collect();
    used.sort_by_key(|location| location.position);
    let mut by_segment = used.chunk_by(|a, b| a.position / SEGMENT == b.position / SEGMENT);
    let location = *by_segment
        .find(|all| all.len() > 1)
        .unwrap()
        .last()
        .unwrap();
    assert!(location.position < segments.stable_until);
    log.write_all_at(b"damage", location.offset).unwrap();
    drop(log);
    let before = fs::read(dir.path().join("state/db")).unwrap();
    match SledStore::open(dir.path(), Duration::from_secs(30)) {
        Err(StoreError::Damaged {
            moved_to: Some(to), ..
        }) => {
            assert!(fs::read(to.join("db")).unwrap() == before);
        }
        other => panic!("{:?}", other.err()),
    }
}

#[test]
fn ignores_a_table_of_pages_that_sled_has_not_finished() {
    let dir = tempfile::tempdir().unwrap();
    write(&opened(&dir), 0..10, Some(10));
    fs::write(
        dir.path().join("state/snap.00000000FFFFFFFF.generating"),
        "cut",
    )
    .unwrap();
    assert!(opened(&dir).get(&7_u32.to_be_bytes()).unwrap().is_some());
}

#[test]
fn sled_writes_less_than_the_check_for_free_space_expects() {
    for (count, size) in [(4000_u32, 1000_usize), (600, CHUNK), (4, 1 << 20)] {
        let dir = tempfile::tempdir().unwrap();
        let store = opened(&dir);
        let inner = store.inner.read().clone().unwrap();
        // Insert entries, replace every second one, and then delete all of them.
        for (step, new, old) in [(1, Some(size), 0), (2, Some(size), size), (1, None, size)] {
            let keys = count as usize / step;
            let before = inner.db.position();
            let log = inner.length().unwrap();
            write(&store, (0..count).step_by(step), new);
            let bytes = keys * (4 + new.unwrap_or(0) + old);
            let expected = space::needed(keys, bytes as u64, log) - space::MARGIN / 2;
            let written = inner.db.position() - before;
            assert!(
                written < expected,
                "{count} of {size}, {new:?}: {written} of {expected}"
            );
        }
    }
}

#[test]
fn a_deletion_needs_room_for_the_values_that_it_removes() {
    let dir = tempfile::tempdir().unwrap();
    let free = Arc::new(AtomicU64::new(1 << 30));
    let reported_free = free.clone();
    let space = SpaceProbe::new(move |_| {
        Ok(space::FreeSpace {
            bytes: reported_free.load(Relaxed),
            read_only: false,
        })
    });
    let store = SledStore::open_with(dir.path(), Duration::ZERO, space).unwrap();
    write(&store, 0..1, Some(6 << 20));
    write(&store, 1..50, Some(100));
    free.store(space::MARGIN, Relaxed);
    let mut large = Batch::new();
    large.delete(0_u32.to_be_bytes());
    assert!(matches!(store.write(large), Err(StoreError::Full { .. })));
    write(&store, 1..50, None);
    free.store(1 << 30, Relaxed);
    write(&store, 0..1, None);
}
