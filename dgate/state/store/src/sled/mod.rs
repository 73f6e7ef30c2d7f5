//! [`SledStore`], the on-disk [`Store`] built on sled 0.34. Only one process can use a directory at
//! a time.
//!
//! ```text
//! <storage.path>/        mode 0700, or the existing mode without permissions for other users
//!   lock                 locked by the process that uses the storage
//!   next                 locked by waiting processes
//!   compiled/            a cache of compiled modules, which is emptied when space runs out
//!   state/               sled's files, `synced` with the number of acknowledged batches, and `clean` after a close
//!   state.created        prevents an empty start after `state` was lost
//!   state.damaged-<time> damaged data that was moved aside. The file DAMAGED then prevents a start without data
//! ```
//!
//! The submodules add what sled 0.34 lacks: a real `fdatasync` ([`barrier`]), value checksums and
//! small pages ([`record`]), recovery that tolerates read errors ([`recover`]), detection of a
//! truncated log ([`synced`]), a [`checksum`] of all entries, a free space check ([`space`]), a
//! disk space [`reserve`], and compaction (`compact`). sled cannot start on a full or read-only
//! disk, so [`deferred`] then reads its files directly.
//!
//! Each sled batch wakes its I/O threads and writes to the file twice. Small batches are therefore
//! buffered in memory, and are passed to sled as one batch at the next sync. [`operations`] bounds
//! the memory use of large batches.

mod barrier;
mod checksum;
#[cfg(test)]
mod checksum_tests;
mod clean;
mod commit;
mod compact;
mod created;
mod deferred;
mod failure;
mod files;
mod live;
mod log;
mod open;
mod operations;
mod pages;
mod read_only;
mod reclaim;
mod record;
mod recover;
#[cfg(test)]
mod recovery_tests;
mod rejections;
mod reserve;
mod running;
mod scratch;
mod space;
mod synced;
#[cfg(test)]
mod tests;

pub use deferred::open_or_defer;
pub use scratch::open_scratch;
pub use space::require_free_bytes;

use super::folder::set_owner_and_gitignore;
use super::{Batch, DiskStatus, Priority, Store, StoreError, Visit};
use ::sled as engine;
use checksum::StoredChecksum;
use commit::{Failure, GroupCommit};
use dgate_core::internal::gateway::Owner;
use open::{Inner, ReadAll};
use operations::Operations;
use parking_lot::{Mutex, MutexGuard, RwLock};
use record::{CHUNK, Chunked, Record};
use rejections::RejectionReporter;
use space::SpaceProbe;
use std::cmp::Ordering;
use std::fs::File;
use std::ops::Bound;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

const LOG_TARGET: &str = "dgate::store::sled";

/// The maximum size of the buffered batches in bytes.
const MAX_PENDING: usize = 256 << 10;

/// The `writing` lock guard and the open database.
type Writer<'a> = (MutexGuard<'a, ()>, Arc<Inner>);

/// A store in a directory. Everything that [`sync`](Store::sync) has acknowledged survives
/// `kill -9` and a power failure. Damage is detected and reported.
pub struct SledStore {
    path: PathBuf,
    /// Writers lock it exclusively, so that readers see complete batches. `None` after it was
    /// closed.
    inner: RwLock<Option<Arc<Inner>>>,
    /// A lock-free reference to `inner` for space checks, which must not wait for a writer.
    unlocked_inner: Weak<Inner>,
    /// Held by the current writer.
    writing: Mutex<()>,
    /// Buffered writes that have not been passed to sled. Readers check them first.
    pending: RwLock<Batch>,
    /// The size of the values that the pending writes replace. It is tracked only when space is
    /// low.
    replaced: AtomicU64,
    /// The size of the entries that were written or deleted since space was last reclaimed.
    changed: AtomicU64,
    /// Set if a failed batch is partially visible in sled. Accessed under the `inner` lock.
    torn: AtomicBool,
    /// Set after a failed read, so that the next startup verifies all entries.
    is_suspect: AtomicBool,
    commit: GroupCommit,
    space: SpaceProbe,
    /// The usage in bytes above which [`Priority::Low`] writes are rejected.
    quota: Option<u64>,
    rejections: RejectionReporter,
    /// The gateway that reports the metrics, because any thread may write.
    owner: Owner,
}

impl SledStore {
    /// Opens the store in a directory, creating the directory with mode 0700 if necessary. All data
    /// is verified unless the store was closed cleanly. Waits up to `lock_timeout` for another
    /// process to release the store, for example during an overlapping restart.
    ///
    /// # Errors
    /// Returns [`StoreError::Locked`] if the wait times out, or [`StoreError::Version`] if the
    /// format is unsupported. Returns [`StoreError::Damaged`] if the data is corrupt, in which case
    /// it is moved aside and startup fails until an administrator intervenes.
    pub fn open(path: &Path, lock_timeout: Duration) -> Result<Self, StoreError> {
        Self::open_with(path, lock_timeout, SpaceProbe::from_file_system())
    }

    fn open_with(
        path: &Path,
        lock_timeout: Duration,
        space: SpaceProbe,
    ) -> Result<Self, StoreError> {
        let lock = open::lock(path, lock_timeout, &space)?;
        Self::open_locked(path, &lock, lock_timeout, space)
    }

    fn open_locked(
        path: &Path,
        lock: &File,
        lock_timeout: Duration,
        space: SpaceProbe,
    ) -> Result<Self, StoreError> {
        let (inner, sequence) = open::open(path, lock, lock_timeout, &space, ReadAll::IfSuspect)?;
        let inner = Arc::new(inner);
        Ok(Self {
            path: path.into(),
            unlocked_inner: Arc::downgrade(&inner),
            inner: RwLock::new(Some(inner)),
            writing: Mutex::new(()),
            pending: RwLock::default(),
            replaced: AtomicU64::new(0),
            // The last process may have left space to reclaim.
            changed: AtomicU64::new(reclaim::MIN_CHANGED),
            torn: AtomicBool::new(false),
            commit: GroupCommit::starting_at(sequence),
            is_suspect: AtomicBool::new(false),
            space,
            quota: None,
            rejections: RejectionReporter::new(),
            owner: Owner::current(),
        })
    }

    fn with_quota(mut self, quota: Option<u64>) -> Self {
        self.quota = quota;
        self
    }

    /// Rewrites a store to release its unused space. The store stays intact after an error or crash
    /// at any step.
    ///
    /// # Errors
    /// Fails like [`open`](Self::open), or with [`StoreError::Full`] if a copy of the live data
    /// does not fit on the disk.
    pub fn compact(path: &Path, lock_timeout: Duration) -> Result<compact::Compacted, StoreError> {
        compact::compact(path, lock_timeout, &SpaceProbe::from_file_system())
    }

    /// Returns whether a directory contains a store, or a marker left by a lost or damaged store.
    pub fn is_in(path: &Path) -> bool {
        // On an error, assume that the store exists, so that opening it reports the cause.
        let exists = |name| path.join(name).try_exists().unwrap_or(true);
        exists("state") || exists(crate::folder::CREATED_MARK) || exists(open::DAMAGE_MARK)
    }

    /// Returns the error that all writes get after a failure.
    fn failed(&self, reason: String) -> StoreError {
        let path = self.path.clone();
        StoreError::Failed { path, reason }
    }

    /// Disables further writes, and returns the resulting error.
    fn fail(&self, cause: &dyn std::fmt::Display) -> StoreError {
        self.commit.fail(cause.to_string());
        self.failed(self.commit.failed().unwrap_or_default())
    }

    /// Returns the database if it is safe to read. The caller must hold the `inner` lock.
    fn readable<'a>(&self, inner: &'a Option<Arc<Inner>>) -> Result<&'a Inner, StoreError> {
        let inner = inner.as_deref().ok_or(StoreError::Closed)?;
        if self.torn.load(Relaxed) {
            Err(self.failed(self.commit.failed().unwrap_or_default()))
        } else {
            Ok(inner)
        }
    }

    /// Locks `writing` for a batch. If the batch does not fit, reclaims space and retries once.
    fn begin_write(&self, batch: &Batch) -> Result<Writer<'_>, StoreError> {
        let mut writer = self.try_begin_write(batch);
        if matches!(writer, Err(StoreError::Full { .. })) {
            // Pending writes, even deletions, count against the available space, and a caller that
            // is waiting for space never syncs them.
            self.sync()?;
            self.reclaim();
            writer = self.try_begin_write(batch);
        }
        writer.inspect_err(|error| {
            if !matches!(error, StoreError::Closed | StoreError::Failed { .. }) {
                self.rejections.count(error);
            }
        })
    }

    fn try_begin_write(&self, batch: &Batch) -> Result<Writer<'_>, StoreError> {
        let write_guard = self.writing.lock();
        let inner = self.inner.read().clone().ok_or(StoreError::Closed)?;
        if let Some(reason) = self.commit.failed() {
            return Err(self.failed(reason));
        }
        if !batch.is_empty() {
            self.check_room_for_batch(&inner, batch)?;
        }
        Ok((write_guard, inner))
    }

    /// Checks that the disk has room for the pending writes and a batch. The caller holds
    /// `writing`.
    fn check_room_for_batch(&self, inner: &Inner, batch: &Batch) -> Result<(), StoreError> {
        let free = self.space.usable(&self.path)?;
        let log = inner.length();
        let log = log.map_err(|error| open::io_error(&self.path, error, &self.space))?;
        let keys = self.pending.read().len() + batch.len();
        let bytes = self.pending.read().bytes() + batch.bytes();
        // The replaced values cannot be larger than the log. If there is enough space even for that
        // upper bound, skip reading their actual sizes.
        if free >= space::needed(keys, bytes as u64 + log, log) {
            return Ok(());
        }
        let usage = self.disk_usage(inner)?;
        let priority = batch.priority();
        let needed = |replaced: u64| usage.needed(keys, bytes as u64 + replaced, priority);
        let mut replaced = self.replaced.load(Relaxed);
        space::require_free_bytes(&self.path, free, needed(replaced))?;
        for (key, _) in batch.iter() {
            let sled_key = record::entry(key);
            let old = inner.db.get(&sled_key).map_err(|error| self.error(error))?;
            replaced += match old.as_ref().and_then(|old| record::decode(&sled_key, old)) {
                Some(Record::Inline(value)) => value.len() as u64,
                Some(Record::Chunked(chunks)) => u64::from(chunks.count) * CHUNK as u64,
                None => 0,
            };
        }
        space::require_free_bytes(&self.path, free, needed(replaced))?;
        self.replaced.store(replaced, Relaxed);
        Ok(())
    }

    fn disk_usage(&self, inner: &Inner) -> Result<space::DiskUsage, StoreError> {
        inner
            .disk_usage()
            .map_err(|error| open::io_error(&self.path, error, &self.space))
    }

    fn error(&self, error: engine::Error) -> StoreError {
        self.is_suspect.store(true, Relaxed);
        open::error(&self.path, error, &self.space)
    }

    /// Visits sled's entries merged with the pending writes, in ascending order if `order` is
    /// `Less`.
    fn walk(
        &self,
        from: &[u8],
        to: Option<&[u8]>,
        visit: Visit<'_>,
        order: Ordering,
    ) -> Result<(), StoreError> {
        let inner = self.inner.read();
        let inner = self.readable(&inner)?;
        // Neither sled nor a map handles ranges that end before their start.
        if to.is_some_and(|to| from >= to) {
            return Ok(());
        }
        let range = (
            Bound::Included(from),
            to.map_or(Bound::Unbounded, Bound::Excluded),
        );
        // Copy the pending writes into a stack, with the next entry on top.
        let mut pending: Vec<_> = self
            .pending
            .read()
            .writes
            .range::<[u8], _>(range)
            .map(|(key, value)| (key.clone(), value.clone()))
            .collect();
        if order.is_lt() {
            pending.reverse();
        }
        let to = to.map_or(record::END.to_vec(), record::entry);
        let mut entries = inner.db.range(record::entry(from)..to);
        let mut next_entry = || {
            if order.is_lt() {
                entries.next()
            } else {
                entries.next_back()
            }
        };
        while let Some(entry) = inner.db.read(&mut next_entry) {
            let (sled_key, value) = entry.map_err(|error| self.error(error))?;
            let Some(key) = record::to_store_key(&sled_key) else {
                continue;
            };
            let mut replaced = false;
            while let Some((next, value)) = pending.pop_if(|(next, _)| key.cmp(next) != order) {
                replaced = next == key;
                if value.is_some_and(|value| !visit(&next, &value)) {
                    return Ok(());
                }
            }
            let proceed = match record::decode(&sled_key, &value) {
                _ if replaced => true,
                Some(Record::Inline(value)) => visit(key, value),
                Some(Record::Chunked(chunks)) => {
                    visit(key, &self.join_chunks(inner, &sled_key, chunks)?)
                }
                None => return Err(self.damaged(&sled_key)),
            };
            if !proceed {
                return Ok(());
            }
        }
        for (key, value) in pending.into_iter().rev() {
            if value.is_some_and(|value| !visit(&key, &value)) {
                break;
            }
        }
        Ok(())
    }

    /// Applies the pending writes to sled. The caller must hold `writing`.
    fn apply_pending(&self, inner: &Inner) -> Result<(), StoreError> {
        self.replaced.store(0, Relaxed);
        let pending = self.pending.read();
        if pending.is_empty() {
            return Ok(());
        }
        // These writes have already returned success, so a failure must disable all later writes.
        let operations = self.operations(inner, &pending, self.commit.written());
        drop(pending);
        self.apply(inner, operations.map_err(|error| self.fail(&error))?, true)?;
        *self.pending.write() = Batch::new();
        Ok(())
    }

    /// Applies a batch to sled. The caller must hold `writing`. `pending` indicates that readers
    /// already see the whole batch in the buffer.
    fn apply(
        &self,
        inner: &Inner,
        operations: Operations,
        pending: bool,
    ) -> Result<(), StoreError> {
        let prepare =
            || catch_panic(|| inner.db.prepare_batch()).map_err(|error| self.fail(&error));
        // Flush twice. The first call does the slow disk I/O without blocking readers. sled also
        // writes during reads, so the second call flushes whatever readers wrote before the lock
        // was acquired.
        prepare()?;
        let open = self.inner.write();
        if open.is_none() {
            return Err(StoreError::Closed);
        }
        prepare()?;
        if let Err(error) = catch_panic(|| operations.apply(&inner.db)) {
            // The batch may be partially applied, which the next startup rolls back. Until then,
            // readers must neither see it nor trigger writes, because sled could reuse segments
            // that recovery needs.
            let is_safe_to_read = pending && inner.db.has_stopped_writing();
            self.torn.store(!is_safe_to_read, Relaxed);
            return Err(self.fail(&error));
        }
        inner.db.finish_batch();
        inner.refill_reserve();
        Ok(())
    }

    fn join_chunks(
        &self,
        inner: &Inner,
        sled_key: &[u8],
        chunks: Chunked,
    ) -> Result<Vec<u8>, StoreError> {
        let mut value = Vec::new();
        let joined = inner.visit_chunks(chunks, |chunk| value.extend_from_slice(chunk));
        if joined.map_err(|error| self.error(error))? {
            Ok(value)
        } else {
            Err(self.damaged(sled_key))
        }
    }

    fn damaged(&self, sled_key: &[u8]) -> StoreError {
        self.is_suspect.store(true, Relaxed);
        open::damaged(&self.path, failure::checksum_error_message(sled_key))
    }

    /// The sled operations for a batch.
    fn operations(
        &self,
        inner: &Inner,
        batch: &Batch,
        sequence: u64,
    ) -> Result<Operations, StoreError> {
        let mut operations = Operations::default();
        let stored = inner.stored_checksum().map_err(|error| self.error(error))?;
        let stored = stored.ok_or_else(|| self.damaged(record::CHECKSUM_KEY))?;
        let mut checksum = stored.checksum;
        for (index, (key, value)) in (0..).zip(batch.iter()) {
            let sled_key = record::entry(key);
            let old = inner.db.get(&sled_key).map_err(|error| self.error(error))?;
            let mut size = value.map_or(0, <[u8]>::len);
            if let Some(old) = &old {
                let old_size = match record::decode(&sled_key, old) {
                    Some(Record::Inline(value)) => value.len(),
                    Some(Record::Chunked(chunks)) => {
                        for chunk_key in chunks.keys() {
                            checksum.remove_chunk(&chunk_key);
                            operations.remove(chunk_key);
                        }
                        chunks.count as usize * CHUNK
                    }
                    None => return Err(self.damaged(&sled_key)),
                };
                checksum.remove(&sled_key, old);
                size = size.max(old_size);
            }
            self.changed.fetch_add((key.len() + size) as u64, Relaxed);
            match value {
                None if old.is_none() => {}
                None => operations.remove(sled_key),
                Some(value) if value.len() <= CHUNK => {
                    let value = record::inline(&sled_key, value);
                    checksum.add(&sled_key, &value);
                    operations.insert(sled_key, value);
                }
                Some(value) => {
                    let chunks = Chunked {
                        batch: sequence,
                        index,
                        // The size limit for values ensures that this fits into 32 bits.
                        count: value.len().div_ceil(CHUNK) as u32,
                    };
                    for (chunk_key, chunk) in chunks.keys().zip(value.chunks(CHUNK)) {
                        let chunk = record::inline(&chunk_key, chunk);
                        checksum.add(&chunk_key, &chunk);
                        operations.insert(chunk_key, chunk);
                    }
                    let pointer = record::chunked(&sled_key, chunks);
                    checksum.add(&sled_key, &pointer);
                    operations.insert(sled_key, pointer);
                }
            }
        }
        let count = record::inline(record::SEQUENCE_KEY, &sequence.to_le_bytes());
        operations.insert(record::SEQUENCE_KEY, count);
        let stored = StoredChecksum {
            batch: sequence,
            checksum,
        };
        operations.insert(record::CHECKSUM_KEY, stored.to_record());
        Ok(operations)
    }
}

impl Store for SledStore {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
        let inner = self.inner.read();
        let inner = self.readable(&inner)?;
        if let Some(pending) = self.pending.read().writes.get(key) {
            return Ok(pending.clone());
        }
        let sled_key = record::entry(key);
        let found = inner.db.get(&sled_key).map_err(|error| self.error(error))?;
        let Some(value) = found else {
            return Ok(None);
        };
        match record::decode(&sled_key, &value) {
            Some(Record::Inline(value)) => Ok(Some(value.to_vec())),
            Some(Record::Chunked(chunks)) => self.join_chunks(inner, &sled_key, chunks).map(Some),
            None => Err(self.damaged(&sled_key)),
        }
    }

    fn scan(&self, from: &[u8], to: Option<&[u8]>, visit: Visit<'_>) -> Result<(), StoreError> {
        self.walk(from, to, visit, Ordering::Less)
    }

    fn scan_back(
        &self,
        from: &[u8],
        to: Option<&[u8]>,
        visit: Visit<'_>,
    ) -> Result<(), StoreError> {
        self.walk(from, to, visit, Ordering::Greater)
    }

    fn write(&self, batch: Batch) -> Result<(), StoreError> {
        batch.check()?;
        if self.may_reclaim() && self.check_free_space(0, Priority::Low).is_err() {
            self.reclaim_segments();
        }
        // Other writers wait from here. Readers wait only while the batch is applied.
        let (_write_guard, inner) = self.begin_write(&batch)?;
        if batch.is_empty() {
            return Ok(());
        }
        let bytes = self.pending.read().bytes() + batch.bytes();
        let sequence = self.commit.written() + 1;
        if bytes > MAX_PENDING {
            self.apply_pending(&inner)?;
            let operations = self.operations(&inner, &batch, sequence)?;
            let count = batch.len();
            drop(batch);
            self.apply(&inner, operations, false)?;
            inner.db.free_replaced(count);
        } else {
            let mut pending = self.pending.write();
            for (key, value) in batch.writes {
                pending.set(key, value);
            }
        }
        self.commit.set_written(sequence);
        Ok(())
    }

    fn sync(&self) -> Result<(), StoreError> {
        let inner = self.inner.read().clone().ok_or(StoreError::Closed)?;
        let flush = |covers| {
            let started = Instant::now();
            let write_guard = self.writing.lock();
            // A write may have failed during the wait.
            if let Some(reason) = self.commit.failed() {
                return Err(self.failed(reason));
            }
            let count = self.pending.read().len();
            self.apply_pending(&inner)?;
            drop(write_guard);
            let flushed = catch_panic(|| inner.flush(covers));
            self.owner
                .run(|| metrics::histogram!("dgate_storage_sync_duration_seconds"))
                .record(started.elapsed());
            flushed.map_err(|error| self.fail(&error))?;
            inner.db.free_replaced(count);
            Ok(())
        };
        self.commit.sync(flush).map_err(|failure| match failure {
            Failure::ThisFlush(error) => error,
            Failure::EarlierFlush(reason) => self.failed(reason),
        })
    }

    fn disk(&self) -> Option<DiskStatus> {
        let failure = self.commit.failed();
        let space_check = self.check_free_space(0, Priority::Low);
        let used = self
            .unlocked_inner
            .upgrade()
            .map_or(0, |inner| inner.used());
        if failure.is_none() {
            self.rejections
                .observe(&self.path, space_check.as_ref().err());
        }
        Some(DiskStatus {
            directory: self.path.join("state"),
            size: files::size_of_folder(&self.path.join("state")),
            used,
            free: self.space.free(&self.path),
            refusal: failure
                .map(|reason| self.failed(reason))
                .or(space_check.err()),
        })
    }

    fn check_free_space(&self, bytes: u64, priority: Priority) -> Result<(), StoreError> {
        let inner = self.unlocked_inner.upgrade().ok_or(StoreError::Closed)?;
        let free = self.space.usable(&self.path)?;
        let log = inner.length();
        let log = log.map_err(|error| open::io_error(&self.path, error, &self.space))?;
        let quota = self.quota.filter(|_| priority == Priority::Low);
        // Fast path: the log's length is an upper bound for the used space, which avoids counting
        // segments.
        let has_plenty = free >= space::needed(1, bytes, log) + space::deletion_headroom(log);
        if has_plenty && quota.is_none_or(|quota| log + bytes <= quota) {
            return Ok(());
        }
        let usage = self.disk_usage(&inner)?;
        if let Some(quota) = quota
            && usage.used + bytes > quota
        {
            let path = self.path.clone();
            let used = usage.used;
            return Err(StoreError::Quota {
                path,
                used,
                quota,
                note: None,
            });
        }
        space::require_free_bytes(&self.path, free, usage.needed(1, bytes, priority))
    }

    fn reclaim(&self) -> bool {
        self.may_reclaim() && self.reclaim_segments()
    }

    fn report_rejected_write(&self, error: &StoreError) {
        self.rejections.count(error);
    }

    fn is_lock_requested(&self) -> bool {
        open::is_lock_requested(&self.path)
    }

    fn close(&self) -> Result<(), StoreError> {
        let synced = self.sync();
        // If another thread is still flushing, it releases the lock when it finishes.
        let Some(inner) = self.inner.write().take() else {
            return Ok(());
        };
        let is_healthy = self.commit.failed().is_none() && !self.is_suspect.load(Relaxed);
        if let Some(inner) = Arc::into_inner(inner)
            && is_healthy
            && let Err(cause) = inner.close_cleanly(&self.path)
        {
            tracing::debug!(target: LOG_TARGET, ?cause, "the next start will check all data");
        }
        // sled may have created files since the store was opened.
        set_owner_and_gitignore(&self.path);
        synced
    }
}

impl Drop for SledStore {
    /// sled flushes when it is dropped.
    fn drop(&mut self) {
        let inner = self.inner.read().clone();
        if let Some(inner) = inner
            && self.commit.failed().is_none()
        {
            let _ = self.apply_pending(&inner);
        }
    }
}

/// Converts panics into errors, because sled panics in some error cases.
fn catch_panic<T>(call: impl FnOnce() -> engine::Result<T>) -> engine::Result<T> {
    catch_unwind(AssertUnwindSafe(call)).unwrap_or_else(|panic| {
        let text = panic
            .downcast_ref::<String>()
            .map(String::as_str)
            .or_else(|| panic.downcast_ref::<&str>().copied());
        let text = text.unwrap_or("sled panicked");
        Err(engine::Error::ReportableBug(text.to_owned()))
    })
}
