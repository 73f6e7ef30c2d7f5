//! A scratch copy of a store that another process is using, on which a new process can try its
//! startup. Reads go to the [files](super::live), and writes stay in memory.

use super::failure::OpenFailure;
use super::live::LiveReader;
use super::read_only::in_order;
use super::space::SpaceProbe;
use super::{open, record};
use crate::{Batch, Store, StoreError, Visit};
use parking_lot::RwLock;
use std::fs::{File, TryLockError};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

/// Opens a scratch copy of the store in a directory, without disturbing the process that uses it.
/// Returns `None` if no process does.
///
/// # Errors
/// The files cannot be read, or have an unsupported format.
pub fn open_scratch(path: &Path) -> Result<Option<Arc<dyn Store>>, StoreError> {
    let is_locked = File::open(path.join("lock"))
        .is_ok_and(|lock| matches!(lock.try_lock_shared(), Err(TryLockError::WouldBlock)));
    if !is_locked {
        return Ok(None);
    }
    let files = LiveReader::open(&path.join("state")).map_err(|cause| read_error(path, cause))?;
    Ok(Some(Arc::new(ScratchStore {
        path: path.into(),
        files,
        changes: RwLock::default(),
    })))
}

struct ScratchStore {
    path: PathBuf,
    files: LiveReader,
    changes: RwLock<Batch>,
}

/// A reader without the lock cannot tell damage from a concurrent write.
fn read_error(path: &Path, cause: OpenFailure) -> StoreError {
    match cause {
        OpenFailure::Damaged(reason) => StoreError::Io {
            path: path.into(),
            source: io::Error::other(format!(
                "cannot read it while it is in use ({reason}): try again"
            )),
        },
        other => open::failure(path, other, Duration::ZERO, &SpaceProbe::from_file_system()),
    }
}

impl ScratchStore {
    /// Visits the entries of the files, merged with the changes.
    fn walk(
        &self,
        from: &[u8],
        to: Option<&[u8]>,
        is_ascending: bool,
        visit: Visit<'_>,
    ) -> Result<(), StoreError> {
        let changes = self.changes.read();
        let in_range = changes
            .writes
            .range(from.to_vec()..)
            .filter(|(key, _)| to.is_none_or(|to| key[..] < *to));
        let mut changed = in_order(in_range, is_ascending).peekable();
        let mut wants_more = true;
        let mut merge = |key: &[u8], value: &[u8]| {
            let is_due = |next: &[u8]| next == key || (next < key) == is_ascending;
            let mut is_replaced = false;
            while wants_more && let Some((next, new)) = changed.next_if(|(next, _)| is_due(next)) {
                is_replaced = next == key;
                wants_more = new.as_ref().is_none_or(|new| visit(next, new));
            }
            wants_more = wants_more && (is_replaced || visit(key, value));
            wants_more
        };
        let walked = self.files.walk((from, to), is_ascending, &mut merge);
        walked.map_err(|cause| read_error(&self.path, cause))?;
        while wants_more && let Some((key, new)) = changed.next() {
            wants_more = new.as_ref().is_none_or(|new| visit(key, new));
        }
        Ok(())
    }
}

impl Store for ScratchStore {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
        if let Some(changed) = self.changes.read().writes.get(key) {
            return Ok(changed.clone());
        }
        let found = self.files.value(&record::entry(key));
        found.map_err(|cause| read_error(&self.path, cause))
    }

    fn scan(&self, from: &[u8], to: Option<&[u8]>, visit: Visit<'_>) -> Result<(), StoreError> {
        self.walk(from, to, true, visit)
    }

    fn scan_back(
        &self,
        from: &[u8],
        to: Option<&[u8]>,
        visit: Visit<'_>,
    ) -> Result<(), StoreError> {
        self.walk(from, to, false, visit)
    }

    fn write(&self, batch: Batch) -> Result<(), StoreError> {
        batch.check()?;
        let mut changes = self.changes.write();
        for (key, value) in batch.writes {
            changes.set(key, value);
        }
        Ok(())
    }

    fn sync(&self) -> Result<(), StoreError> {
        Ok(())
    }

    fn close(&self) -> Result<(), StoreError> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{MemoryStore, SledStore};
    use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

    fn entries(store: &dyn Store, from: &str, to: &str, is_ascending: bool) -> Vec<[Vec<u8>; 2]> {
        let mut found = Vec::new();
        let mut visit = |key: &[u8], value: &[u8]| {
            found.push([key.to_vec(), value.to_vec()]);
            found.len() < 400
        };
        let to = Some(to.as_bytes());
        if is_ascending {
            store.scan(from.as_bytes(), to, &mut visit).unwrap();
        } else {
            store.scan_back(from.as_bytes(), to, &mut visit).unwrap();
        }
        found
    }

    /// Writes every `step`th of 600 keys. Some are deleted, and some values need chunks.
    fn batch(prefix: &str, step: usize, byte: u8) -> Batch {
        let mut batch = Batch::new();
        for number in (0..600).step_by(step) {
            let key = format!("{prefix}/{number:03}");
            match (number + usize::from(byte)) % 50 {
                0..10 => batch.delete(key),
                10 => batch.put(key, vec![byte; 20_000]),
                _ => batch.put(key, vec![byte; 500]),
            };
        }
        batch
    }

    #[test]
    fn writes_change_only_the_copy() {
        let dir = tempfile::tempdir().unwrap();
        let store = SledStore::open(dir.path(), Duration::ZERO).unwrap();
        let model = MemoryStore::new();
        store.write(batch("a", 2, 2)).unwrap();
        store.sync().unwrap();
        model.write(batch("a", 2, 2)).unwrap();
        let stored = entries(&model, "a", "b", true);

        let scratch = open_scratch(dir.path()).unwrap().unwrap();
        scratch.write(batch("a", 3, 20)).unwrap();
        model.write(batch("a", 3, 20)).unwrap();
        for (from, to) in [("", "z"), ("a/100", "a/300"), ("a/599", "b"), ("b", "a")] {
            for is_ascending in [true, false] {
                let expected = entries(&model, from, to, is_ascending);
                assert!(entries(&*scratch, from, to, is_ascending) == expected);
            }
        }
        for number in 0..600 {
            let key = format!("a/{number:03}").into_bytes();
            assert!(scratch.get(&key).unwrap() == model.get(&key).unwrap());
        }
        assert!(entries(&store, "a", "b", true) == stored);
        assert!(!store.is_lock_requested());

        store.close().unwrap();
        assert!(open_scratch(dir.path()).unwrap().is_none());
    }

    #[test]
    fn reads_a_store_whose_pages_keep_moving() {
        let dir = tempfile::tempdir().unwrap();
        let store = SledStore::open(dir.path(), Duration::ZERO).unwrap();
        store.write(batch("b", 2, 2)).unwrap();
        store.sync().unwrap();
        let expected = entries(&store, "b", "c", true);
        let opened_first = open_scratch(dir.path()).unwrap().unwrap();
        let is_done = AtomicBool::new(false);
        std::thread::scope(|scope| {
            scope.spawn(|| {
                while !is_done.load(Relaxed) {
                    let scratch = open_scratch(dir.path()).unwrap().unwrap();
                    assert!(entries(&*scratch, "b", "c", true) == expected);
                }
            });
            let written = (0..60).try_for_each(|round| {
                store.write(batch("a", 1, round))?;
                store.write(batch("b", 20, 2))?;
                store.sync()
            });
            is_done.store(true, Relaxed);
            written.unwrap();
        });
        let inline = opened_first.get(b"b/320").unwrap();
        assert_eq!(inline, Some(vec![2; 500]));
    }
}
