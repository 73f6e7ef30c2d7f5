//! Opens a store: acquires the lock, recovers the log, checks the content, and moves a damaged
//! store aside.

use super::checksum::{Checksum, StoredChecksum};
use super::failure::{OpenFailure, checksum_error_message};
use super::files::{if_exists, open_or_create, read_whole, sync_folder};
use super::log::{SEGMENT, segment_start};
use super::read_only::ReadOnlyStore;
use super::record::{self, Chunked, Record};
use super::recover::{Inspection, TailBackup, begin_recovery, finish_recovery};
use super::reserve::{self, Reserve};
use super::running::OpenDatabase;
use super::space::{DiskUsage, MARGIN, SpaceProbe};
use super::synced::{SyncPoint, SyncedFile};
use super::{catch_panic, clean, created, engine};
use crate::StoreError;
use crate::folder::{parent, remove_world_access, set_owner_and_gitignore};
use std::fs::{self, DirBuilder, File, OpenOptions, TryLockError};
use std::io::{self, ErrorKind, Read, Seek, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use time::OffsetDateTime;

const LOG_TARGET: &str = "dgate::store::sled::open";

/// Size of sled's cache. The state is small, and the control plane has its own copy.
const CACHE_SIZE: u64 = 16 << 20;

/// The free space needed to open a store, which writes the page table and a copy of the last log
/// segment.
pub(super) const SPACE_TO_OPEN: u64 = MARGIN / 2;

/// Time between two attempts to lock the storage.
const LOCK_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// sled's threads may keep its files open for a moment after the last handle was dropped.
const MIN_LOG_LOCK_TIMEOUT: Duration = Duration::from_secs(5);

/// An open database and its files. Fields are dropped in declaration order, so the lock must be
/// last.
pub(super) struct Inner {
    pub(super) db: OpenDatabase,
    /// sled's log.
    log: File,
    synced: SyncedFile,
    reserve: Reserve,
    _lock: File,
}

impl Inner {
    /// Syncs the log, and records that the first `batches` batches are durable.
    pub(super) fn flush(&self, batches: u64) -> engine::Result<()> {
        self.db.flush()?;
        // Exclude the padding at the end of a segment, because recovery may remove it.
        let position = match self.db.position() {
            full if full == segment_start(full) => segment_start(full.saturating_sub(1)),
            within => within,
        };
        self.db.sync()?;
        Ok(self.synced.write(SyncPoint {
            batches,
            position,
            has_checksum: true,
        })?)
    }

    /// Flushes and syncs everything that sled has written.
    pub(super) fn sync_log(&self) -> engine::Result<()> {
        self.db.flush()?;
        Ok(self.db.sync()?)
    }

    /// The length of the log in bytes.
    pub(super) fn length(&self) -> io::Result<u64> {
        Ok(self.log.metadata()?.len())
    }

    /// The bytes of the log that are in use, in whole segments.
    pub(super) fn used(&self) -> u64 {
        self.db.segments_in_use() * SEGMENT
    }

    pub(super) fn disk_usage(&self) -> io::Result<DiskUsage> {
        let log = self.log.metadata()?;
        let used = self.used();
        Ok(DiskUsage {
            used,
            reusable: self.reserve.reusable(log.len().saturating_sub(used)),
            reserve: reserve::size(&log),
        })
    }

    pub(super) fn refill_reserve(&self) {
        self.reserve
            .refill(&self.log, self.db.position(), || self.used());
    }

    /// Stops sled and writes the clean shutdown marker, so that the next startup skips
    /// verification. All writes must be synced.
    pub(super) fn close_cleanly(self, path: &Path) -> Result<(), OpenFailure> {
        let state = path.join("state");
        let live_segments = self.db.live_segments();
        drop(self.db);
        let log = lock_log(&state, Duration::ZERO)?;
        // Write the page table, so that the next startup has nothing to replay. Skip this if
        // another process is waiting, because it would gain nothing and could time out.
        if !is_lock_requested(path) {
            let inspection = begin_recovery(&state, &log)?;
            if !inspection.has_intact_segments(&live_segments) {
                let reason = "a segment of the log or the page table is invalid";
                return Err(OpenFailure::Damaged(reason.to_owned()));
            }
            finish_recovery(&state, &log, inspection)?;
        }
        Ok(clean::mark(&state, &log, &live_segments)?)
    }

    /// Visits the chunks of a large value. Returns `false` if a chunk is missing or damaged.
    pub(super) fn visit_chunks(
        &self,
        chunks: Chunked,
        mut visit: impl FnMut(&[u8]),
    ) -> engine::Result<bool> {
        for key in chunks.keys() {
            let chunk = self.db.get(&key)?;
            match chunk.as_ref().and_then(|chunk| record::decode(&key, chunk)) {
                Some(Record::Inline(chunk)) => visit(chunk),
                _ => return Ok(false),
            }
        }
        Ok(true)
    }

    /// Verifies every entry through sled. As side effects, sled's cache grows far beyond its
    /// capacity and pages emptied by deletions are merged.
    fn check_entries(&self) -> Result<Checksum, OpenFailure> {
        let mut checksum = Checksum::default();
        let mut entries = self.db.iter();
        while let Some(entry) = self.db.read(|| entries.next()) {
            let (stored, value) = entry?;
            let is_valid = match record::decode(&stored, &value) {
                Some(Record::Inline(_)) => true,
                Some(Record::Chunked(chunks)) => self.visit_chunks(chunks, |_| {})?,
                None => false,
            };
            if !is_valid {
                return Err(OpenFailure::Damaged(checksum_error_message(&stored)));
            }
            checksum.add(&stored, &value);
        }
        Ok(checksum)
    }

    /// The stored checksum of all entries, unless it is missing or invalid.
    pub(super) fn stored_checksum(&self) -> engine::Result<Option<StoredChecksum>> {
        let value = self.db.get(record::CHECKSUM_KEY)?;
        let payload = value.and_then(|value| number::<16>(record::CHECKSUM_KEY, &value));
        Ok(payload.and_then(|payload| StoredChecksum::from_payload(&payload)))
    }

    /// Verifies a computed checksum. Stores it if the store is new, or was last written by an
    /// earlier release.
    fn verify_and_store_checksum(
        &self,
        computed: StoredChecksum,
        synced: SyncPoint,
    ) -> Result<(), OpenFailure> {
        let stored = self.stored_checksum()?;
        computed.verify(stored, synced)?;
        if stored != Some(computed) {
            self.db.insert(record::CHECKSUM_KEY, computed.to_record())?;
            self.flush(computed.batch)?;
        }
        Ok(())
    }

    /// Checks that no acknowledged batch is missing, and returns the number of batches.
    fn check_sequence(&self, synced: SyncPoint) -> Result<u64, OpenFailure> {
        let sequence = self.db.get(record::SEQUENCE_KEY)?;
        let sequence = sequence.and_then(|value| number(record::SEQUENCE_KEY, &value));
        let sequence = u64::from_le_bytes(sequence.unwrap_or_default());
        let acknowledged = synced.batches;
        if acknowledged > sequence {
            let lost = acknowledged - sequence;
            return Err(OpenFailure::Damaged(format!(
                "the last {lost} of {acknowledged} acknowledged writes are missing"
            )));
        }
        Ok(sequence)
    }
}

/// Controls when opening a store verifies all entries through sled.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum ReadAll {
    /// Only if the verification before starting sled has failed.
    IfSuspect,
    Always,
}

/// Opens a store, and also returns the number of batches written to it. The caller must hold the
/// [`lock`].
pub(super) fn open(
    path: &Path,
    lock: &File,
    lock_timeout: Duration,
    space: &SpaceProbe,
    read_all: ReadAll,
) -> Result<(Inner, u64), StoreError> {
    check_damage_marker(path, space)?;
    created::check_files(path).map_err(|error| io_error(path, error, space))?;
    space.check_free_space(path, SPACE_TO_OPEN)?;
    let state = path.join("state");
    let created = DirBuilder::new().recursive(true).mode(0o750).create(&state);
    created.map_err(|error| io_error(path, error, space))?;
    // Restrict the inner directory too, which protects the data if another user owns the outer one.
    for folder in [path, &state] {
        if let Err(error) = remove_world_access(folder) {
            tracing::warn!(
                target: LOG_TARGET,
                path = %folder.display(), %error,
                "other users can read the storage, and the gateway cannot change its permissions: run `chmod o-rwx` on it"
            );
        }
    }
    let try_open = || catch_panic(|| Ok(try_open(path, &state, lock, lock_timeout, read_all)))?;
    let mut opened = try_open();
    // Retry once, because sled reports a short read as corruption. Real corruption is detected
    // again.
    if matches!(opened, Err(OpenFailure::Damaged(_))) {
        opened = try_open();
    }
    if opened.is_ok() {
        created::mark(path);
    }
    set_owner_and_gitignore(path);
    opened.map_err(|cause| match cause {
        OpenFailure::Damaged(reason) => move_aside(path, &state, reason),
        other => failure(path, other, lock_timeout, space),
    })
}

/// Recovers the log, starts sled and verifies the data. Returns the database and its batch count.
fn try_open(
    path: &Path,
    state: &Path,
    lock: &File,
    lock_timeout: Duration,
    read_all: ReadAll,
) -> Result<(Inner, u64), OpenFailure> {
    let log = lock_log(state, lock_timeout)?;
    let inspection = begin_recovery(state, &log)?;
    created::check_content(state, &inspection.pages)?;
    let synced = inspection.synced;
    let verification = check_before_start(state, &log, &inspection)?;
    let pages = finish_recovery(state, &log, inspection)?;
    let tail = TailBackup::save(state, &log, &pages)?;
    drop(pages);
    log.unlock()?;
    let db = start_engine(state, &log);
    if let Some(tail) = tail {
        if !tail.is_intact(&log)? {
            drop(db);
            tail.restore(&log)?;
            let reason = "a read has failed, and no data is lost: check the disk, and start again";
            return Err(io::Error::other(reason).into());
        }
        tail.delete()?;
    }
    let inner = Inner {
        db: db?,
        reserve: Reserve::new(&log),
        log,
        synced: SyncedFile::open(state)?,
        _lock: lock.try_clone()?,
    };
    // sled does not sync its settings, and new directories must be durable too.
    File::open(state.join("conf"))?.sync_all()?;
    for folder in [state, path, parent(path)] {
        sync_folder(folder)?;
    }
    inner.refill_reserve();
    set_owner_and_gitignore(path);
    check_format(&inner.db)?;
    let sequence = inner.check_sequence(synced)?;
    if sequence > 0 && synced == SyncPoint::default() {
        tracing::warn!(
            target: LOG_TARGET,
            path = %state.display(),
            "the file `synced` is missing or damaged, so lost writes cannot be detected: check that `dgate revisions` lists your latest changes"
        );
    }
    let checksum = match (verification, read_all) {
        (Verification::Clean, ReadAll::IfSuspect) => return Ok((inner, sequence)),
        (Verification::Verified(checksum), ReadAll::IfSuspect) => checksum,
        (Verification::Suspect, _) | (_, ReadAll::Always) => inner.check_entries()?,
    };
    let computed = StoredChecksum {
        batch: sequence,
        checksum,
    };
    inner.verify_and_store_checksum(computed, synced)?;
    Ok((inner, sequence))
}

/// The result of verifying the entries before sled starts.
enum Verification {
    /// The store was closed cleanly, so the entries were not read.
    Clean,
    /// The entries are valid and have this checksum.
    Verified(Checksum),
    /// Verification failed on a store that is only partially created or from an older release, so
    /// it must be repeated through sled.
    Suspect,
}

/// Checks the entries with little memory. A damaged store must be rejected here to keep its files
/// intact, because sled erases the segments that recovery has skipped.
fn check_before_start(
    state: &Path,
    log: &File,
    inspection: &Inspection<'_>,
) -> Result<Verification, OpenFailure> {
    let live_segments = clean::take_clean_shutdown_marker(state, log)?;
    if live_segments.is_some_and(|segments| inspection.has_intact_segments(&segments)) {
        return Ok(Verification::Clean);
    }
    match ReadOnlyStore::check(state, inspection) {
        Ok(checksum) => Ok(Verification::Verified(checksum)),
        Err(cause) if inspection.synced.has_checksum => Err(cause),
        Err(_) => Ok(Verification::Suspect),
    }
}

/// Releases a closed store's reserved space if that is necessary to open it. The caller must hold
/// the [`lock`].
pub(super) fn release_space_to_open(path: &Path, space: &SpaceProbe) -> Result<(), StoreError> {
    let free = space.usable(path)?;
    let state = path.join("state");
    let reserve = fs::metadata(state.join("db")).map_or(0, |log| reserve::size(&log));
    if free < SPACE_TO_OPEN && free + reserve >= SPACE_TO_OPEN {
        let log = lock_log(&state, Duration::ZERO)
            .map_err(|cause| failure(path, cause, Duration::ZERO, space))?;
        reserve::release(&log).map_err(|error| io_error(path, error, space))?;
    }
    Ok(())
}

/// Opens sled's log, and takes the lock that sled uses.
pub(super) fn lock_log(state: &Path, timeout: Duration) -> Result<File, OpenFailure> {
    let deadline = Instant::now() + timeout.max(MIN_LOG_LOCK_TIMEOUT);
    let log = open_or_create(&state.join("db"))?;
    loop {
        match log.try_lock() {
            Ok(()) => return Ok(log),
            Err(TryLockError::WouldBlock) if Instant::now() < deadline => {
                std::thread::sleep(LOCK_POLL_INTERVAL)
            }
            Err(TryLockError::WouldBlock) => return Err(OpenFailure::Locked),
            Err(TryLockError::Error(error)) => return Err(error.into()),
        }
    }
}

/// Converts an `OpenFailure` to a `StoreError` without moving the store aside.
pub(super) fn failure(
    path: &Path,
    cause: OpenFailure,
    waited: Duration,
    space: &SpaceProbe,
) -> StoreError {
    match cause {
        OpenFailure::Damaged(reason) => damaged(path, reason),
        OpenFailure::Version(found) => StoreError::Version {
            path: path.into(),
            found,
            known: record::FORMAT,
        },
        OpenFailure::Locked => StoreError::Locked {
            path: path.into(),
            holder: None,
            waited: waited.max(MIN_LOG_LOCK_TIMEOUT),
        },
        OpenFailure::Io(error) => io_error(path, error, space),
    }
}

fn start_engine(state: &Path, log: &File) -> engine::Result<OpenDatabase> {
    let config = engine::Config::new()
        .path(state)
        .mode(engine::Mode::LowSpace)
        .cache_capacity(CACHE_SIZE)
        .segment_size(record::SEGMENT)
        // No background thread. Acknowledged writes went through `Inner::flush`, and writes clean
        // up themselves. A thread would write after the check for free space, and sled may not be
        // readable or may not open again after it has met a full disk.
        .flush_every_ms(None);
    OpenDatabase::start(&config, log.try_clone()?)
}

/// Checks the format version, or writes the current version to a new store.
fn check_format(db: &OpenDatabase) -> Result<(), OpenFailure> {
    match db.get(record::FORMAT_KEY)? {
        Some(value) => match number(record::FORMAT_KEY, &value).map(u32::from_le_bytes) {
            Some(record::FORMAT) => Ok(()),
            Some(other) => Err(OpenFailure::Version(other.to_string())),
            None => Err(OpenFailure::Damaged(checksum_error_message(
                record::FORMAT_KEY,
            ))),
        },
        None if db.first()?.is_none() => {
            let format = record::inline(record::FORMAT_KEY, &record::FORMAT.to_le_bytes());
            db.insert(record::FORMAT_KEY, format)?;
            Ok(())
        }
        None => Err(OpenFailure::Version("unknown".into())),
    }
}

/// Creates the directory if it is missing, and locks it until the file and all its clones are
/// closed.
pub(super) fn lock(path: &Path, timeout: Duration, space: &SpaceProbe) -> Result<File, StoreError> {
    let started = Instant::now();
    let created = DirBuilder::new().recursive(true).mode(0o700).create(path);
    created.map_err(|error| io_error(path, error, space))?;
    let file = path.join("lock");
    let mut options = OpenOptions::new();
    options.create(true).truncate(false).read(true).write(true);
    options.mode(0o600);
    // A file can be locked without write access.
    let open = |file: &Path| {
        options.open(file).or_else(|error| match error.kind() {
            ErrorKind::ReadOnlyFilesystem => File::open(file).map_err(|_| error),
            _ => Err(error),
        })
    };
    let opened = open(&file);
    let mut lock = opened.map_err(|error| io_error(path, error, space))?;
    let holder = |mut lock: &File| {
        let mut text = String::new();
        let read = lock.rewind().and_then(|()| lock.read_to_string(&mut text));
        if read.is_err() || text.is_empty() {
            return None;
        }
        Some(text)
    };
    let mut logged = false;
    // Without this file, the current process does not know that another one waits, and keeps the
    // lock until its shutdown is complete.
    let waiter_file = open(&path.join(WAITER_FILE)).ok();
    loop {
        match lock.try_lock() {
            Ok(()) => break,
            Err(TryLockError::WouldBlock) if started.elapsed() < timeout => {
                if !logged {
                    logged = true;
                    let holder = holder(&lock);
                    let holder = holder.as_deref().unwrap_or("another process");
                    tracing::info!(target: LOG_TARGET, limit = ?timeout, "waiting for {holder} to leave {}", path.display());
                }
                // This can fail while the lock holder probes the file. The next iteration retries.
                let _ = waiter_file.as_ref().map(File::try_lock_shared);
                std::thread::sleep(LOCK_POLL_INTERVAL.min(timeout));
            }
            Err(TryLockError::WouldBlock) => {
                return Err(StoreError::Locked {
                    path: path.into(),
                    holder: holder(&lock),
                    waited: timeout,
                });
            }
            Err(TryLockError::Error(error)) => return Err(io_error(&file, error, space)),
        }
    }
    // Record the process ID for the messages of waiting processes. Locking does not depend on it.
    let _ = lock
        .set_len(0)
        .and_then(|()| lock.rewind())
        .and_then(|()| write!(lock, "process {}", std::process::id()));
    Ok(lock)
}

/// A process that waits for the lock holds a shared lock on this file.
const WAITER_FILE: &str = "next";

/// Whether a process waits for the lock.
pub(super) fn is_lock_requested(path: &Path) -> bool {
    let waiter_file = File::open(path.join(WAITER_FILE));
    waiter_file
        .is_ok_and(|waiter_file| matches!(waiter_file.try_lock(), Err(TryLockError::WouldBlock)))
}

/// Moves damaged data aside for manual recovery, and prevents later startups from creating an empty
/// store.
fn move_aside(path: &Path, state: &Path, reason: String) -> StoreError {
    let now = OffsetDateTime::now_utc();
    let (hour, minute, second) = now.to_hms();
    let stamp = format!("{}T{hour:02}{minute:02}{second:02}Z", now.date());
    let numbered_path = |number: u32| match number {
        1 => path.join(format!("state.damaged-{stamp}")),
        _ => path.join(format!("state.damaged-{stamp}-{number}")),
    };
    let moved_to = (1..)
        .map(numbered_path)
        .find(|path| !path.exists())
        .expect("some number is free");
    let moved = (|| {
        // Write the marker first, so that a crash in between cannot lead to starting with an empty
        // store.
        let mut mark = File::create(path.join(DAMAGE_MARK))?;
        write!(mark, "{}\n{reason}\n", moved_to.display())?;
        mark.sync_all()?;
        fs::rename(state, &moved_to)?;
        created::unmark(path)?;
        sync_folder(path)
    })();
    match moved {
        Ok(()) => StoreError::Damaged {
            path: path.into(),
            moved_to: Some(moved_to),
            reason,
        },
        Err(error) => damaged(path, format!("{reason} (and can't be moved: {error})")),
    }
}

pub(super) const DAMAGE_MARK: &str = "DAMAGED";

fn check_damage_marker(path: &Path, space: &SpaceProbe) -> Result<(), StoreError> {
    let mark = if_exists(read_whole(&path.join(DAMAGE_MARK)));
    let Some(mark) = mark.map_err(|error| io_error(path, error, space))? else {
        return Ok(());
    };
    let mark = String::from_utf8_lossy(&mark);
    let (moved_to, reason) = mark.split_once('\n').unwrap_or((&mark, ""));
    Err(StoreError::Damaged {
        path: path.into(),
        moved_to: Some(PathBuf::from(moved_to)),
        reason: reason.trim_end().to_owned(),
    })
}

pub(super) fn damaged(path: &Path, reason: String) -> StoreError {
    StoreError::Damaged {
        path: path.into(),
        moved_to: None,
        reason,
    }
}

pub(super) fn error(path: &Path, error: engine::Error, space: &SpaceProbe) -> StoreError {
    match error {
        engine::Error::Io(error) => io_error(path, error, space),
        engine::Error::Unsupported(found) => StoreError::Version {
            path: path.into(),
            found,
            known: record::FORMAT,
        },
        engine::Error::ReportableBug(text) => StoreError::Io {
            path: path.into(),
            source: io::Error::other(text),
        },
        other => damaged(path, other.to_string()),
    }
}

pub(super) fn io_error(path: &Path, source: io::Error, space: &SpaceProbe) -> StoreError {
    let path = PathBuf::from(path);
    match source.kind() {
        ErrorKind::StorageFull | ErrorKind::QuotaExceeded => StoreError::Full {
            free: space.free(&path),
            needed: MARGIN,
            path,
        },
        ErrorKind::ReadOnlyFilesystem | ErrorKind::PermissionDenied => {
            StoreError::ReadOnly { path }
        }
        _ => StoreError::Io { path, source },
    }
}

fn number<const N: usize>(key: &[u8], value: &[u8]) -> Option<[u8; N]> {
    match record::decode(key, value)? {
        Record::Inline(bytes) => bytes.try_into().ok(),
        Record::Chunked(_) => None,
    }
}
