//! [`SledStore`]: the [`Store`] on disk, based on sled 0.34. One process per directory.
//!
//! ```text
//! <storage.path>/        mode 0700, or the existing mode without permissions for other users
//!   lock                 locked by the process that uses the storage
//!   next                 locked by waiting processes
//!   state/               sled's files, and `synced` with the number of acknowledged batches
//!   state.damaged-<time> damaged data that was moved aside. The file DAMAGED then prevents a start without data
//! ```
//!
//! sled 0.34 needs some additions, which are explained at their code: a real `fdatasync` ([`Inner::flush`]), checksums
//! and small pages ([`record`]), a count that detects a lost tail ([`open`]), and a check for free disk space
//! ([`space`]).

mod commit;
mod open;
mod record;
mod space;
#[cfg(test)]
mod tests;

use super::folder::settle;
use super::{Batch, Store, StoreError, Visit};
use ::sled as engine;
use commit::{Commit, Failure};
use open::Inner;
use parking_lot::{Mutex, RwLock};
use record::{CHUNK, Chunked, Record};
use space::Space;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

/// A store in a directory. Everything that [`sync`](Store::sync) has acknowledged survives `kill -9` and a power
/// failure. Damage is detected and reported.
pub struct SledStore {
    path: PathBuf,
    /// Writers lock it exclusively, so that readers see complete batches. `None` after it was closed.
    inner: RwLock<Option<Arc<Inner>>>,
    /// Held by the current writer.
    writing: Mutex<()>,
    commit: Commit,
    space: Space,
}

impl SledStore {
    /// Opens the store in a directory and checks all its content. If the directory does not exist, it is created with
    /// mode 0700. Waits up to `lock_timeout` for another process to end, for example during an overlapping restart.
    ///
    /// # Errors
    /// [`StoreError::Locked`] after that time. [`StoreError::Damaged`] if the content is damaged; it is then moved
    /// aside, and later starts fail until an administrator decides. [`StoreError::Version`] for the format of another
    /// release.
    pub fn open(path: &Path, lock_timeout: Duration) -> Result<Self, StoreError> {
        Self::open_with(path, lock_timeout, Space::of_the_disk())
    }

    fn open_with(path: &Path, lock_timeout: Duration, space: Space) -> Result<Self, StoreError> {
        let (inner, sequence) = open::open(path, lock_timeout, &space)?;
        Ok(Self {
            path: path.into(),
            inner: RwLock::new(Some(Arc::new(inner))),
            writing: Mutex::new(()),
            commit: Commit::starting_at(sequence),
            space,
        })
    }

    fn error(&self, error: engine::Error) -> StoreError {
        open::error(&self.path, error, &self.space)
    }

    fn walk(
        &self,
        from: &[u8],
        to: Option<&[u8]>,
        visit: Visit<'_>,
        next: impl Fn(&mut engine::Iter) -> Option<engine::Result<(engine::IVec, engine::IVec)>>,
    ) -> Result<(), StoreError> {
        let inner = self.inner.read();
        let inner = inner.as_ref().ok_or(StoreError::Closed)?;
        let from = record::entry(from);
        let to = to.map_or(record::END.to_vec(), record::entry);
        // sled does not handle ranges that end before their start.
        if from >= to {
            return Ok(());
        }
        let mut entries = inner.db.range(from..to);
        while let Some(entry) = next(&mut entries) {
            let (stored, value) = entry.map_err(|error| self.error(error))?;
            let Some(key) = record::key_of(&stored) else {
                continue;
            };
            let go_on = match record::decode(&stored, &value) {
                Some(Record::Inline(value)) => visit(key, value),
                Some(Record::Chunked(at)) => visit(key, &self.join(inner, &stored, at)?),
                None => return Err(self.damaged(&stored)),
            };
            if !go_on {
                break;
            }
        }
        Ok(())
    }

    fn join(&self, inner: &Inner, stored: &[u8], at: Chunked) -> Result<Vec<u8>, StoreError> {
        let mut whole = Vec::new();
        let joined = inner.join(at, |chunk| whole.extend_from_slice(chunk));
        match joined.map_err(|error| self.error(error))? {
            true => Ok(whole),
            false => Err(self.damaged(stored)),
        }
    }

    fn damaged(&self, stored: &[u8]) -> StoreError {
        open::damaged(&self.path, open::mismatch(stored))
    }

    /// The sled operations for a batch.
    fn operations(
        &self,
        inner: &Inner,
        batch: &Batch,
        sequence: u64,
    ) -> Result<engine::Batch, StoreError> {
        let mut operations = engine::Batch::default();
        for (place, (key, value)) in (0..).zip(batch.iter()) {
            let stored = record::entry(key);
            let old = inner.db.get(&stored).map_err(|error| self.error(error))?;
            if let Some(old) = &old {
                match record::decode(&stored, old) {
                    Some(Record::Inline(_)) => {}
                    Some(Record::Chunked(at)) => {
                        at.keys().for_each(|chunk| operations.remove(chunk));
                    }
                    None => return Err(self.damaged(&stored)),
                }
            }
            match value {
                None if old.is_none() => {}
                None => operations.remove(stored),
                Some(value) if value.len() <= CHUNK => {
                    let value = record::inline(&stored, value);
                    operations.insert(stored, value);
                }
                Some(value) => {
                    let at = Chunked {
                        batch: sequence,
                        place,
                        // The size limit for values ensures that this fits into 32 bits.
                        count: value.len().div_ceil(CHUNK) as u32,
                    };
                    for (chunk_key, chunk) in at.keys().zip(value.chunks(CHUNK)) {
                        let chunk = record::inline(&chunk_key, chunk);
                        operations.insert(chunk_key, chunk);
                    }
                    let pointer = record::chunked(&stored, at);
                    operations.insert(stored, pointer);
                }
            }
        }
        let count = record::inline(record::SEQUENCE_KEY, &sequence.to_le_bytes());
        operations.insert(record::SEQUENCE_KEY, count);
        Ok(operations)
    }
}

impl Store for SledStore {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
        let inner = self.inner.read();
        let inner = inner.as_ref().ok_or(StoreError::Closed)?;
        let stored = record::entry(key);
        let found = inner.db.get(&stored).map_err(|error| self.error(error))?;
        let Some(value) = found else {
            return Ok(None);
        };
        match record::decode(&stored, &value) {
            Some(Record::Inline(value)) => Ok(Some(value.to_vec())),
            Some(Record::Chunked(at)) => self.join(inner, &stored, at).map(Some),
            None => Err(self.damaged(&stored)),
        }
    }

    fn scan(&self, from: &[u8], to: Option<&[u8]>, visit: Visit<'_>) -> Result<(), StoreError> {
        self.walk(from, to, visit, Iterator::next)
    }

    fn scan_back(
        &self,
        from: &[u8],
        to: Option<&[u8]>,
        visit: Visit<'_>,
    ) -> Result<(), StoreError> {
        self.walk(from, to, visit, DoubleEndedIterator::next_back)
    }

    fn write(&self, batch: Batch) -> Result<(), StoreError> {
        batch.check()?;
        // Other writers wait from here. Readers wait only while the batch is applied.
        let _turn = self.writing.lock();
        let inner = self.inner.read().clone().ok_or(StoreError::Closed)?;
        if let Some(reason) = self.commit.failed() {
            let path = self.path.clone();
            return Err(StoreError::Failed { path, reason });
        }
        if batch.is_empty() {
            return Ok(());
        }
        self.space.check(&self.path, batch.bytes())?;
        let sequence = self.commit.written() + 1;
        let operations = self.operations(&inner, &batch, sequence)?;
        let open = self.inner.write();
        let inner = open.as_ref().ok_or(StoreError::Closed)?;
        let applied = guarded(|| inner.db.apply_batch(operations));
        applied.map_err(|error| {
            // The batch may be partly applied, and must never become durable. Everything acknowledged before is on
            // disk, so opening the store again restores a valid state.
            let error = self.error(error);
            self.commit.fail(error.to_string());
            error
        })?;
        self.commit.set_written(sequence);
        inner.reserve();
        Ok(())
    }

    fn sync(&self) -> Result<(), StoreError> {
        let inner = self.inner.read().clone().ok_or(StoreError::Closed)?;
        let flush = |covers| {
            let flushed = guarded(|| inner.flush(covers));
            flushed.map_err(|error| self.error(error))
        };
        self.commit.sync(flush).map_err(|failure| match failure {
            Failure::Now(error) => error,
            Failure::Before(reason) => StoreError::Failed {
                path: self.path.clone(),
                reason,
            },
        })
    }

    fn is_wanted(&self) -> bool {
        open::is_wanted(&self.path)
    }

    fn close(&self) -> Result<(), StoreError> {
        let synced = self.sync();
        // The last thread that still flushes releases the lock.
        if self.inner.write().take().is_none() {
            return Ok(());
        }
        // sled may have created files since the store was opened.
        settle(&self.path);
        synced
    }
}

/// Converts panics into errors, because sled panics in some error cases.
fn guarded<T>(call: impl FnOnce() -> engine::Result<T>) -> engine::Result<T> {
    catch_unwind(AssertUnwindSafe(call)).unwrap_or_else(|panic| {
        let text = (panic.downcast_ref::<String>().map(String::as_str))
            .or_else(|| panic.downcast_ref::<&str>().copied());
        let text = text.unwrap_or("sled panicked");
        Err(engine::Error::ReportableBug(text.to_owned()))
    })
}
