//! Temporary snapshot files in the storage directory. Each line is encrypted with this node's key.
//! A file is deleted when its last reference is dropped, whether or not the transfer succeeded.

use crate::random_id;
use dgate_ledger::Ledger;
use dgate_store::StoreError;
use std::fs::File;
use std::io::{self, BufRead, BufReader, BufWriter, Read, Write};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Weak};

/// The context to which the encrypted lines are bound.
const ENCRYPTION_CONTEXT: &str = "cluster/snapshot";

/// The size of the buffers for reading and writing.
const BUFFER_SIZE: usize = 256 << 10;

/// The free space is checked whenever this many bytes are written.
const CHECK_EVERY: u64 = 1 << 20;

/// The disk space that a snapshot file leaves free, so that the store can keep working.
const RESERVE: u64 = 16 << 20;

/// A durable file is synced whenever this many bytes are written, so that no sync takes long.
const SYNC_EVERY: u64 = 32 << 20;

/// The content of a snapshot, for openraft.
pub(crate) enum SnapshotFile {
    /// The local state, with a function that writes it to a file on demand.
    Unwritten(Box<dyn FnOnce() -> io::Result<Arc<Spool>> + Send + Sync>),
    /// A file that another node has sent.
    Received(Arc<Spool>),
}

fn free_space(folder: &Path) -> io::Result<u64> {
    let disk = rustix::fs::statvfs(folder)?;
    Ok(disk.f_bavail.saturating_mul(disk.f_frsize))
}

/// Fails with [`StoreError::Full`] if `folder` has fewer than `needed` bytes free.
pub(super) fn check_free_space(folder: &Path, needed: u64) -> Result<(), StoreError> {
    let path = folder.to_owned();
    let free = free_space(folder).map_err(|source| StoreError::Io { path, source })?;
    dgate_store::require_free_bytes(folder, free, needed)
}

/// Extracts a [`StoreError::Full`] from the result of a [`SpoolWriter`] operation.
pub(super) fn space_error<T>(result: &io::Result<T>) -> Option<&StoreError> {
    result.as_ref().err()?.get_ref()?.downcast_ref()
}

/// An open snapshot file.
pub(crate) struct Spool {
    ledger: Arc<Ledger>,
    folder: PathBuf,
    name: String,
    file: File,
    keep_on_drop: AtomicBool,
}

impl Spool {
    /// Opens a file left by a previous process. The file is [not deleted on
    /// drop](Self::set_keep_on_drop).
    pub(super) fn open(ledger: Arc<Ledger>, folder: &Path, name: &str) -> io::Result<Arc<Self>> {
        Ok(Arc::new(Self {
            ledger,
            folder: folder.to_owned(),
            name: name.to_owned(),
            file: File::open(folder.join(name))?,
            keep_on_drop: AtomicBool::new(true),
        }))
    }

    /// Deletes all leftover snapshot files other than `except`.
    pub(super) fn delete_all(folder: &Path, except: Option<&str>) -> io::Result<()> {
        for entry in std::fs::read_dir(folder)? {
            let path = entry?.path();
            let is_snapshot = path.file_stem().is_some_and(|name| name == "snapshot")
                && path
                    .extension()
                    .is_none_or(|id| id.len() == random_id().len());
            if is_snapshot && except.is_none_or(|name| !path.ends_with(name)) {
                match std::fs::remove_file(path) {
                    // The file is deleted at a later startup.
                    Err(error) if error.kind() == io::ErrorKind::ReadOnlyFilesystem => {}
                    result => result?,
                }
            }
        }
        Ok(())
    }

    pub(super) fn name(&self) -> &str {
        &self.name
    }

    /// The size in bytes.
    pub(super) fn size(&self) -> io::Result<u64> {
        Ok(self.file.metadata()?.len())
    }

    /// Sets whether the file stays on disk when this value is dropped.
    pub(super) fn set_keep_on_drop(&self, keep_on_drop: bool) {
        self.keep_on_drop.store(keep_on_drop, Relaxed);
    }

    /// Returns the decrypted lines. The iterator holds a weak reference, and fails once the file
    /// has been dropped.
    pub(super) fn lines(
        self: &Arc<Self>,
    ) -> impl Iterator<Item = io::Result<String>> + Send + use<> {
        let ledger = self.ledger.clone();
        let spool = Arc::downgrade(self);
        let lines = BufReader::with_capacity(BUFFER_SIZE, SpoolCursor { spool, offset: 0 }).lines();
        lines.map(move |line| {
            let codec = ledger.storage().1;
            codec
                .open(ENCRYPTION_CONTEXT, &line?)
                .map_err(io::Error::other)
        })
    }
}

impl Drop for Spool {
    fn drop(&mut self) {
        if !*self.keep_on_drop.get_mut() {
            let _ = std::fs::remove_file(self.folder.join(&self.name));
        }
    }
}

struct SpoolCursor {
    spool: Weak<Spool>,
    offset: u64,
}

impl Read for SpoolCursor {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let spool = self.spool.upgrade().ok_or(io::ErrorKind::NotFound)?;
        let count = spool.file.read_at(buffer, self.offset)?;
        self.offset += count as u64;
        Ok(count)
    }
}

/// Encrypts snapshot lines and writes them to a new file.
pub(super) struct SpoolWriter {
    writer: BufWriter<File>,
    spool: Spool,
    written: u64,
    durable: bool,
    /// The size of the whole file in bytes, or 0 if it is unknown.
    pub(super) expected_size: u64,
    /// The space that would be free without this file. Set once the disk is full.
    available: Option<u64>,
    /// The space that must stay free, in bytes.
    pub(super) reserve: u64,
}

impl SpoolWriter {
    pub(super) fn create(ledger: Arc<Ledger>, folder: &Path) -> io::Result<Self> {
        let name = format!("snapshot.{}", random_id());
        let spool = Spool {
            ledger,
            folder: folder.to_owned(),
            file: File::create_new(folder.join(&name))?,
            name,
            keep_on_drop: AtomicBool::new(false),
        };
        Ok(Self {
            writer: BufWriter::with_capacity(BUFFER_SIZE, spool.file.try_clone()?),
            spool,
            written: 0,
            durable: false,
            expected_size: 0,
            available: None,
            reserve: RESERVE,
        })
    }

    /// Makes the finished file survive a power failure.
    pub(super) fn durable(mut self) -> Self {
        self.durable = true;
        self
    }

    /// Appends a line. Once the disk is full, lines are only counted, so that the last error
    /// reports the total space needed.
    pub(super) fn write(&mut self, line: &str) -> io::Result<()> {
        self.append(line)
            .map_err(|error| self.with_needed_space(error))
    }

    fn append(&mut self, line: &str) -> io::Result<()> {
        let sealed = self.spool.ledger.storage().1.seal(ENCRYPTION_CONTEXT, line);
        let before = self.written;
        let size = sealed.len() as u64 + 1;
        self.written += size;
        let crosses_multiple_of = |step: u64| before / step != (before + size) / step;
        if self.available.is_some()
            || crosses_multiple_of(CHECK_EVERY)
                && free_space(&self.spool.folder)? < self.needed_space() - before
        {
            return Err(io::ErrorKind::StorageFull.into());
        }
        if self.durable && crosses_multiple_of(SYNC_EVERY) {
            self.spool.file.sync_data()?;
        }
        self.writer.write_all(sealed.as_bytes())?;
        self.writer.write_all(b"\n")
    }

    fn needed_space(&self) -> u64 {
        self.written
            .max(self.expected_size)
            .saturating_add(self.reserve)
    }

    /// Converts the error of a full disk to a [`StoreError::Full`] for the whole file.
    fn with_needed_space(&mut self, error: io::Error) -> io::Error {
        if error.kind() != io::ErrorKind::StorageFull {
            return error;
        }
        let path = self.spool.folder.clone();
        let free = *self
            .available
            .get_or_insert_with(|| free_space(&path).unwrap_or(0) + self.spool.size().unwrap_or(0));
        let needed = self.needed_space();
        io::Error::other(StoreError::Full { path, free, needed })
    }

    pub(super) fn finish(mut self) -> io::Result<Arc<Spool>> {
        self.writer
            .flush()
            .map_err(|error| self.with_needed_space(error))?;
        if self.durable {
            self.spool.file.sync_data()?;
            File::open(&self.spool.folder)?.sync_all()?;
        }
        Ok(Arc::new(self.spool))
    }
}
