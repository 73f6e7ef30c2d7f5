//! Lets a gateway start on a full or read-only disk by deferring the opening of sled.
//!
//! Until then, a [`ReadOnlyStore`] serves reads and writes are rejected. The first write after the
//! disk becomes writable opens the [`SledStore`] with all startup checks. An urgent write releases
//! the reserved space to do so.

use super::failure::OpenFailure;
use super::read_only::ReadOnlyStore;
use super::space::{MARGIN, SpaceProbe};
use super::{SledStore, files, open, record, rejections::RejectionReporter};
use crate::{Batch, DiskStatus, Priority, Store, StoreError, Visit};
use parking_lot::{Mutex, RwLock};
use std::fs::File;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

const LOG_TARGET: &str = "dgate::store::sled::deferred";

/// The delay between attempts to open the store, each of which blocks readers.
const RETRY_DELAY: Duration = Duration::from_secs(10);

/// Like [`SledStore::open`], but opens an existing store even if its disk is full or read-only.
/// Once `quota` bytes are in use, [`Priority::Low`] writes are rejected.
pub fn open_or_defer(
    path: &Path,
    lock_timeout: Duration,
    quota: Option<u64>,
) -> Result<Arc<dyn Store>, StoreError> {
    let space = SpaceProbe::from_file_system();
    let lock = open::lock(path, lock_timeout, &space)?;
    let error =
        match SledStore::open_locked(path, &lock, lock_timeout, SpaceProbe::from_file_system()) {
            Ok(store) => return Ok(Arc::new(store.with_quota(quota))),
            Err(error) => error,
        };
    let is_disk_problem = match error {
        StoreError::Full { .. } => true,
        // Wrong permissions are a configuration error, which should fail startup.
        StoreError::ReadOnly { .. } => is_read_only(path, &space),
        _ => false,
    };
    if !is_disk_problem || !path.join("state/db").exists() {
        return Err(error);
    }
    let reader = read(path, &space)?;
    // Writes can fail despite free space, because of a disk quota or exhausted inodes.
    let is_unexplained = space.check_free_space(path, MARGIN).is_ok();
    Ok(Arc::new(DeferredStore {
        path: path.into(),
        mode: RwLock::new(Mode::Reading(Box::new(reader), lock)),
        attempt: Mutex::new(is_unexplained.then(|| FailedAttempt::new(&error))),
        space,
        quota,
        rejections: RejectionReporter::new(),
    }))
}

fn is_read_only(path: &Path, space: &SpaceProbe) -> bool {
    matches!(space.usable(path), Err(StoreError::ReadOnly { .. }))
}

fn read(path: &Path, space: &SpaceProbe) -> Result<ReadOnlyStore, StoreError> {
    let reader = ReadOnlyStore::open(&path.join("state"), is_read_only(path, space));
    reader.map_err(|cause| open::failure(path, cause, Duration::ZERO, space))
}

struct DeferredStore {
    path: PathBuf,
    mode: RwLock<Mode>,
    /// The last attempt to open the store, if it has failed.
    attempt: Mutex<Option<FailedAttempt>>,
    space: SpaceProbe,
    quota: Option<u64>,
    rejections: RejectionReporter,
}

enum Mode {
    /// Serving reads only, while holding the directory lock.
    Reading(Box<ReadOnlyStore>, File),
    Open(Arc<SledStore>),
    /// Permanently failed for the given reason, while holding the directory lock.
    Failed(String, #[allow(dead_code, reason = "it is only held")] File),
    Closed,
}

/// The store that currently serves reads.
enum Source<'a> {
    ReadOnly(&'a ReadOnlyStore),
    Store(&'a SledStore),
}

struct FailedAttempt {
    at: Instant,
    kind: ErrorKind,
    reason: String,
}

impl FailedAttempt {
    fn new(error: &StoreError) -> Self {
        Self {
            at: Instant::now(),
            kind: match error {
                StoreError::Full { .. } => ErrorKind::StorageFull,
                StoreError::ReadOnly { .. } => ErrorKind::ReadOnlyFilesystem,
                _ => ErrorKind::Other,
            },
            reason: error.to_string(),
        }
    }
}

impl DeferredStore {
    fn read<T>(
        &self,
        operation: impl FnOnce(Source<'_>) -> Result<T, StoreError>,
    ) -> Result<T, StoreError> {
        match &*self.mode.read() {
            Mode::Reading(reader, _) => operation(Source::ReadOnly(reader)),
            Mode::Open(store) => operation(Source::Store(store)),
            Mode::Failed(reason, _) => Err(self.failed(reason)),
            Mode::Closed => Err(StoreError::Closed),
        }
    }

    /// Returns the store if it is open, so that writes and syncs can run without holding the `mode`
    /// lock.
    fn opened(&self) -> Result<Option<Arc<SledStore>>, StoreError> {
        match &*self.mode.read() {
            Mode::Reading(..) => Ok(None),
            Mode::Open(store) => Ok(Some(store.clone())),
            Mode::Failed(reason, _) => Err(self.failed(reason)),
            Mode::Closed => Err(StoreError::Closed),
        }
    }

    fn failed(&self, reason: &str) -> StoreError {
        let path = self.path.clone();
        let reason = reason.to_owned();
        StoreError::Failed { path, reason }
    }

    fn read_error(&self, cause: OpenFailure) -> StoreError {
        open::failure(&self.path, cause, Duration::ZERO, &self.space)
    }

    /// Checks whether opening the store is worth attempting. A failed attempt's error is cached for
    /// `max_age`.
    fn check_disk(&self, max_age: Duration, priority: Priority) -> Result<(), StoreError> {
        // An urgent write skips this check, because it may use the reserved space.
        if priority != Priority::Urgent {
            self.space.check_free_space(&self.path, MARGIN)?;
        }
        let attempt = self.attempt.lock();
        let Some(attempt) = attempt.as_ref().filter(|last| last.at.elapsed() < max_age) else {
            return Ok(());
        };
        let source = io::Error::new(attempt.kind, attempt.reason.clone());
        Err(open::io_error(&self.path, source, &self.space))
    }

    /// Replaces the read-only store with sled. Readers are blocked meanwhile, because sled modifies
    /// the files.
    fn open(&self, priority: Priority) -> Result<Arc<SledStore>, StoreError> {
        self.check_disk(RETRY_DELAY, priority)?;
        let mut mode = self.mode.write();
        let Mode::Reading(reader, lock) = &mut *mode else {
            drop(mode);
            return self.opened()?.ok_or(StoreError::Closed);
        };
        // Another writer may have tried during the wait.
        self.check_disk(RETRY_DELAY, priority)?;
        open::release_space_to_open(&self.path, &self.space)?;
        self.space
            .check_free_space(&self.path, open::SPACE_TO_OPEN)?;
        let lock_copy = lock.try_clone().map_err(|e| self.read_error(e.into()))?;
        let reason = match SledStore::open_locked(
            &self.path,
            lock,
            RETRY_DELAY,
            SpaceProbe::from_file_system(),
        ) {
            Ok(store) if store.commit.written() == reader.sequence => {
                let store = Arc::new(store.with_quota(self.quota));
                *mode = Mode::Open(store.clone());
                self.rejections.log_recovery(&self.path);
                return Ok(store);
            }
            Ok(_) => "its content has changed since startup".to_owned(),
            Err(error @ StoreError::Damaged { .. }) => error.to_string(),
            Err(error) => {
                // sled may have moved pages before it failed, so reopen the reader. If that fails,
                // for example without a free file descriptor, keeping the old reader is safe
                // because it detects overwritten messages.
                if let Ok(reopened) = read(&self.path, &self.space)
                    && reopened.sequence == reader.sequence
                {
                    **reader = reopened;
                }
                *self.attempt.lock() = Some(FailedAttempt::new(&error));
                return Err(error);
            }
        };
        tracing::error!(
            target: LOG_TARGET,
            error = reason,
            "the storage has failed, and rejects all writes: check the disk, then restart the gateway"
        );
        let error = self.failed(&reason);
        *mode = Mode::Failed(reason, lock_copy);
        Err(error)
    }
}

impl Store for DeferredStore {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
        self.read(|source| match source {
            Source::ReadOnly(reader) => reader
                .value(&record::entry(key))
                .map_err(|e| self.read_error(e)),
            Source::Store(store) => store.get(key),
        })
    }

    fn scan(&self, from: &[u8], to: Option<&[u8]>, visit: Visit<'_>) -> Result<(), StoreError> {
        self.read(|source| match source {
            Source::ReadOnly(reader) => reader
                .walk((from, to), true, visit)
                .map_err(|e| self.read_error(e)),
            Source::Store(store) => store.scan(from, to, visit),
        })
    }

    fn scan_back(
        &self,
        from: &[u8],
        to: Option<&[u8]>,
        visit: Visit<'_>,
    ) -> Result<(), StoreError> {
        self.read(|source| match source {
            Source::ReadOnly(reader) => reader
                .walk((from, to), false, visit)
                .map_err(|e| self.read_error(e)),
            Source::Store(store) => store.scan_back(from, to, visit),
        })
    }

    fn write(&self, batch: Batch) -> Result<(), StoreError> {
        let store = match self.opened()? {
            Some(store) => store,
            None if batch.is_empty() => return Ok(()),
            None => self
                .open(batch.priority())
                .inspect_err(|error| self.rejections.count(error))?,
        };
        store.write(batch)
    }

    fn sync(&self) -> Result<(), StoreError> {
        // Without an open store, nothing was written.
        self.opened()?.map_or(Ok(()), |store| store.sync())
    }

    fn disk(&self) -> Option<DiskStatus> {
        // A status check must not block while the store is being opened.
        let refusal = match self.mode.try_read().as_deref() {
            Some(Mode::Open(store)) => return store.disk(),
            Some(Mode::Failed(reason, _)) => Some(self.failed(reason)),
            _ => {
                let refusal = self.check_disk(Duration::MAX, Priority::Low).err();
                self.rejections.observe(&self.path, refusal.as_ref());
                refusal
            }
        };
        let size = files::size_of_folder(&self.path.join("state"));
        Some(DiskStatus {
            directory: self.path.join("state"),
            size,
            used: size,
            free: self.space.free(&self.path),
            refusal,
        })
    }

    fn check_free_space(&self, bytes: u64, priority: Priority) -> Result<(), StoreError> {
        match self.opened()? {
            Some(store) => store.check_free_space(bytes, priority),
            None => self.check_disk(RETRY_DELAY, priority),
        }
    }

    fn reclaim(&self) -> bool {
        matches!(self.opened(), Ok(Some(store)) if store.reclaim())
    }

    fn report_rejected_write(&self, error: &StoreError) {
        match self.opened() {
            Ok(Some(store)) => store.report_rejected_write(error),
            _ => self.rejections.count(error),
        }
    }

    fn is_lock_requested(&self) -> bool {
        open::is_lock_requested(&self.path)
    }

    fn close(&self) -> Result<(), StoreError> {
        let before = std::mem::replace(&mut *self.mode.write(), Mode::Closed);
        match before {
            Mode::Open(store) => store.close(),
            _ => Ok(()),
        }
    }
}
