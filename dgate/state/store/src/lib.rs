//! Control plane storage.
//!
//! A [`Store`] is an ordered key-value store for opaque bytes, with atomic batches and an explicit
//! [`sync`](Store::sync). [`MemoryStore`] keeps data in memory, and `SledStore` keeps it on disk.
//! `Sealer` encrypts sensitive fields before they are stored.
//!
//! This is an inner crate of `dgate`, and no public API guarantees apply to it. It may depend on
//! `dgate-model`, but does not interpret resources.
//!
//! Each ciphertext is bound to its location, so it cannot be decrypted if it is copied elsewhere.
//!
//! The store checks sled's log itself at startup (`sled/recover.rs`), because sled treats a failed
//! read as the end of the log and overwrites the rest.

#![allow(
    missing_docs,
    reason = "the API check requires them for what `dgate` exports"
)]

#[cfg(feature = "seal")]
mod folder;
mod memory;
#[cfg(feature = "sled")]
mod permissions;
#[cfg(feature = "seal")]
pub mod seal;
#[cfg(feature = "sled")]
mod sled;

#[cfg(feature = "seal")]
pub use folder::chown_to_directory_owner;
pub use memory::MemoryStore;
#[cfg(feature = "sled")]
pub use permissions::ownership_advice;
#[cfg(feature = "seal")]
pub use seal::{SealError, Sealer};
#[cfg(feature = "sled")]
pub use sled::SledStore;
#[cfg(feature = "sled")]
pub use sled::{open_or_defer, open_scratch, require_free_bytes};

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The maximum key length in bytes, which bounds the size of an index page. Resource keys are much
/// shorter.
pub const MAX_KEY: usize = 768;

/// The maximum value length in bytes, which accommodates the largest Admin API request body plus
/// its envelope.
pub const MAX_VALUE: usize = 128 << 20;

/// Called by a scan for each key and value. `false` ends the scan.
pub type Visit<'a> = &'a mut dyn FnMut(&[u8], &[u8]) -> bool;

/// An ordered map of bytes. Keys are compared as bytes, so numbers in them are big-endian.
///
/// All calls block: `get` and `write` take microseconds unless they read from disk, and `sync`
/// waits for the disk. In async code, call `sync` in `tokio::task::spawn_blocking`.
pub trait Store: Send + Sync + 'static {
    /// Reads the value of a key.
    ///
    /// # Errors
    /// [`StoreError::Damaged`] if the stored data does not match its checksum. Damaged data is
    /// never returned.
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, StoreError>;

    /// Visits all keys from `from` (inclusive) to `to` (exclusive; `None` means the end) in
    /// ascending order, as a consistent view: writers wait until the scan is over. `visit` must not
    /// call the store.
    ///
    /// # Errors
    /// As [`get`](Store::get).
    fn scan(&self, from: &[u8], to: Option<&[u8]>, visit: Visit<'_>) -> Result<(), StoreError>;

    /// Like [`scan`](Store::scan), in descending order.
    ///
    /// # Errors
    /// As [`get`](Store::get).
    fn scan_back(&self, from: &[u8], to: Option<&[u8]>, visit: Visit<'_>)
    -> Result<(), StoreError>;

    /// Applies a batch atomically, even if the process crashes. The writes are visible immediately,
    /// and durable after the next [`sync`](Store::sync).
    ///
    /// # Errors
    /// [`StoreError::Full`] and [`StoreError::ReadOnly`], before anything has changed.
    /// [`StoreError::Failed`] after a failed write or sync. [`StoreError::TooLarge`] for a key
    /// above [`MAX_KEY`] or a value above [`MAX_VALUE`].
    fn write(&self, batch: Batch) -> Result<(), StoreError>;

    /// Returns when all writes before the call are durable, so that they survive `kill -9` and a
    /// power failure. Concurrent callers share one flush, so eight writers cost little more than
    /// one.
    ///
    /// # Errors
    /// [`StoreError::Failed`] or [`StoreError::Io`]. Writes since the last successful sync must
    /// then not be acknowledged, and the store accepts no more writes until it is opened again. A
    /// later successful sync proves nothing, because the kernel drops pages that it could not
    /// write.
    fn sync(&self) -> Result<(), StoreError>;

    /// Returns the disk status, or `None` for an in-memory store.
    fn disk(&self) -> Option<DiskStatus> {
        None
    }

    /// Checks that a write of about `bytes` bytes would fit, without logging or updating metrics.
    ///
    /// # Errors
    /// Returns [`StoreError::Full`], [`StoreError::Quota`], or the error of an unwritable disk.
    fn check_free_space(&self, _bytes: u64, _priority: Priority) -> Result<(), StoreError> {
        Ok(())
    }

    /// Reclaims space from deleted data, and returns whether any was freed.
    fn reclaim(&self) -> bool {
        false
    }

    /// Logs and counts a write that the caller rejected because
    /// [`check_free_space`](Store::check_free_space) failed.
    fn report_rejected_write(&self, _error: &StoreError) {}

    /// Returns whether another process is waiting for the storage lock.
    fn is_lock_requested(&self) -> bool {
        false
    }

    /// Syncs, and releases the storage for the next process. All later calls return
    /// [`StoreError::Closed`]. A second `close` does nothing.
    ///
    /// # Errors
    /// The errors of [`sync`](Store::sync). The storage is released anyway.
    fn close(&self) -> Result<(), StoreError>;
}

/// The disk usage of a store, for the gateway's metrics.
#[derive(Debug)]
#[non_exhaustive]
pub struct DiskStatus {
    /// The directory that contains the database files.
    pub directory: PathBuf,
    /// The total size of the database files in bytes.
    pub size: u64,
    /// The bytes in use. New data overwrites the remainder of `size`.
    pub used: u64,
    /// The file system's free space in bytes.
    pub free: u64,
    /// The error with which even the smallest new document would be rejected.
    pub refusal: Option<StoreError>,
}

/// How much of the disk a write may use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Priority {
    /// New documents, which are subject to the quota and must leave space for other changes.
    Low,
    /// Other changes, which must not use the reserved space.
    Normal,
    /// Writes that free space or resolve an emergency, which may use the reserved space.
    Urgent,
}

/// A group of writes. A later operation on a key replaces an earlier one.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Batch {
    writes: BTreeMap<Vec<u8>, Option<Vec<u8>>>,
    bytes: usize,
    is_urgent: bool,
}

impl Batch {
    /// An empty batch.
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds a write that sets `key` to `value`.
    pub fn put(&mut self, key: impl Into<Vec<u8>>, value: impl Into<Vec<u8>>) -> &mut Self {
        self.set(key.into(), Some(value.into()))
    }

    /// Removes a key, if it exists.
    pub fn delete(&mut self, key: impl Into<Vec<u8>>) -> &mut Self {
        self.set(key.into(), None)
    }

    /// Allows the batch to use a full disk's reserved space. A batch that contains only deletions
    /// may always use it.
    pub fn set_urgent(&mut self) -> &mut Self {
        self.is_urgent = true;
        self
    }

    #[cfg(feature = "sled")]
    fn priority(&self) -> Priority {
        if self.is_urgent || self.writes.values().all(Option::is_none) {
            Priority::Urgent
        } else {
            Priority::Normal
        }
    }

    fn set(&mut self, key: Vec<u8>, value: Option<Vec<u8>>) -> &mut Self {
        let value_size = |value: &Option<Vec<u8>>| value.as_ref().map_or(0, Vec::len);
        self.bytes += key.len() + value_size(&value);
        let length = key.len();
        if let Some(old) = self.writes.insert(key, value) {
            self.bytes -= length + value_size(&old);
        }
        self
    }

    /// Number of changed keys.
    pub fn len(&self) -> usize {
        self.writes.len()
    }

    /// Whether the batch is empty.
    pub fn is_empty(&self) -> bool {
        self.writes.is_empty()
    }

    /// Size of all keys and values in bytes.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// The operations in the order of their keys. `None` deletes.
    pub fn iter(&self) -> impl Iterator<Item = (&[u8], Option<&[u8]>)> {
        let writes = self.writes.iter();
        writes.map(|(key, value)| (&key[..], value.as_deref()))
    }

    fn check(&self) -> Result<(), StoreError> {
        for (key, value) in self.iter() {
            let value = value.map_or(0, <[u8]>::len);
            for (what, size, limit) in [("key", key.len(), MAX_KEY), ("value", value, MAX_VALUE)] {
                if size > limit {
                    return Err(StoreError::TooLarge { what, size, limit });
                }
            }
        }
        Ok(())
    }
}

/// The error returned when a storage operation fails. The message suggests a remedy where possible.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StoreError {
    /// The write was not applied because there is not enough free space. Reads still work, and
    /// writes resume once space is freed.
    #[error("no room in {path}: {}", space_advice(*free, *needed))]
    Full {
        /// The storage directory.
        path: PathBuf,
        /// Free space for this user in bytes.
        free: u64,
        /// Space that the write needs, including the safety margin of the store.
        needed: u64,
    },
    /// The file system or its permissions do not allow writes.
    #[error("{path} is read-only for this user: make it writable, or set another storage.path")]
    ReadOnly {
        /// The file or directory.
        path: PathBuf,
    },
    /// Any other I/O error.
    #[error("storage {path}: {source}")]
    Io {
        /// The file or directory.
        path: PathBuf,
        /// The underlying I/O error.
        source: io::Error,
    },
    /// A write or a sync has failed, so later writes could be lost too.
    #[error(
        "storage {path} rejects writes until the gateway restarts, because a write or a sync failed: {reason}"
    )]
    Failed {
        /// The storage directory.
        path: PathBuf,
        /// The reason that the earlier write or sync failed.
        reason: String,
    },
    /// The stored data is corrupt.
    #[error("storage {path} is damaged: {reason}{}", recovery_advice(path, moved_to.as_deref()))]
    Damaged {
        /// The damaged file or directory.
        path: PathBuf,
        /// The path to which the corrupt data was moved, if any.
        moved_to: Option<PathBuf>,
        /// How the damage was detected.
        reason: String,
    },
    /// Another process has the directory open.
    #[error(
        "storage {path} is in use by {}, and still was after {waited:?}: stop it, or set another storage.path",
        holder.as_deref().unwrap_or("another process")
    )]
    Locked {
        /// The storage directory.
        path: PathBuf,
        /// The process that holds the lock, as recorded by that process.
        holder: Option<String>,
        /// How long this process waited for the lock.
        waited: Duration,
    },
    /// Another release wrote the storage in a format that this release does not support.
    #[error(
        "storage {path} has format {found}, and this release reads format {known}: start the release that wrote \
         it, `dgate export --with-documents`, and apply the export with this one on an empty storage.path"
    )]
    Version {
        /// The storage directory.
        path: PathBuf,
        /// The format of the storage.
        found: String,
        /// The only format that this release supports.
        known: u32,
    },
    /// A key or a value exceeds its limit.
    #[error("a {what} of {size} bytes is too large to be stored: the limit is {limit}")]
    TooLarge {
        /// Which part is too large: `key` or `value`.
        what: &'static str,
        /// The size of the key or value, in bytes.
        size: usize,
        /// The limit in bytes.
        limit: usize,
    },
    /// The storage was closed.
    #[error("the storage has been closed")]
    Closed,
    /// The storage has reached `storage.quota`. Nothing has changed.
    #[error(
        "storage {path} uses {used} bytes, and has no room for new documents below its quota of {quota}: delete \
         documents, or raise storage.quota{}",
        note.as_ref().map(|note| format!("; {note}")).unwrap_or_default()
    )]
    Quota {
        /// The storage directory.
        path: PathBuf,
        /// The space in use in bytes.
        used: u64,
        /// The quota in bytes.
        quota: u64,
        /// What else takes up the space.
        note: Option<String>,
    },
}

impl StoreError {
    /// Returns whether a write was rejected, without any effect, because the disk is full or
    /// read-only.
    // Internal API for `dgate-cluster`, `dgate-gateway`, `dgate-ledger` and `dgate-program`.
    #[doc(hidden)]
    pub fn is_write_rejection(&self) -> bool {
        matches!(self, Self::Full { .. } | Self::ReadOnly { .. })
    }
}

fn space_advice(free: u64, needed: u64) -> String {
    if free < needed {
        format!(
            "{free} bytes are free and this needs {needed}; delete documents, or free some space"
        )
    } else {
        format!("{free} bytes are free, so check the inodes (`df -i`) and the quota")
    }
}

fn recovery_advice(path: &Path, moved_to: Option<&Path>) -> String {
    match moved_to {
        Some(moved_to) => format!(
            "; its files have been moved to {}. To continue, delete {}, start with empty storage, and run \
             `dgate restore` with a backup. Then remove the credentials that were revoked after \
             that backup. In a cluster, replace this node instead",
            moved_to.display(),
            path.join("DAMAGED").display()
        ),
        None => "; restart the gateway to verify all data, and restore from a backup".into(),
    }
}
