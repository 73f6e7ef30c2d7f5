//! Computes a file's `ETag` from its modification time, unless that time does not distinguish its
//! versions.
//!
//! Reproducible builds give all files a fixed timestamp, and an edited file often keeps its size.
//! Such files use a content hash as their ETag, which is consistent across nodes. Each node hashes
//! a file version once.

use crate::root::OpenFile;
use dgate_core::expiring::{Entry, ExpiringCache};
use http::HeaderValue;
use sha2::{Digest, Sha256};
use std::fmt::{self, Write};
use std::fs::Metadata;
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};
use tokio::sync::Semaphore;

/// Maximum number of cached ETags per node.
const MAX_TAGS: u64 = 65_536;
/// Larger files are not hashed, because the first request would take too long.
const MAX_HASHED_BYTES: u64 = 256 << 20;
/// Only [`MAX_LARGE_READS`] files above this size are read at a time. Smaller files never wait for
/// them.
const LARGE_BYTES: u64 = 1 << 20;
const MAX_LARGE_READS: usize = 2;
/// The first Unix time that an HTTP date cannot express.
const YEAR_10000: i64 = 253_402_300_800;

/// Returns the modification time, unless it looks artificial.
///
/// Build tools and archives set whole seconds, which a real clock rarely produces. The year is no
/// indicator, because `SOURCE_DATE_EPOCH` is arbitrary. Comparing with the inode's ctime would give
/// different results on different nodes.
pub(crate) fn reliable_time(metadata: &Metadata) -> Option<SystemTime> {
    if metadata.mtime_nsec() == 0 || !(2..YEAR_10000).contains(&metadata.mtime()) {
        return None;
    }
    metadata.modified().ok()
}

/// The tag of a file with a [`reliable_time`]. Changing this format would invalidate every client's
/// cache.
pub(crate) fn tag_from_time(metadata: &Metadata) -> String {
    // `format!` would reallocate twice.
    let mut tag = String::with_capacity(32);
    let seconds = metadata.mtime();
    let nanos = metadata.mtime_nsec();
    // Writing to a string cannot fail.
    let _ = write!(tag, "\"{seconds:x}.{nanos:08x}-{:x}\"", metadata.len());
    tag
}

/// Identifies a file version on this node. Every write updates the inode's ctime, which
/// applications cannot set.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
struct FileVersion {
    device: u64,
    inode: u64,
    length: u64,
    changed_seconds: i64,
    changed_nanos: i64,
}

impl FileVersion {
    fn from_metadata(metadata: &Metadata) -> Self {
        Self {
            device: metadata.dev(),
            inode: metadata.ino(),
            length: metadata.len(),
            changed_seconds: metadata.ctime(),
            changed_nanos: metadata.ctime_nsec(),
        }
    }

    /// Whether another write would produce a different ctime. Some file systems have one-second
    /// resolution.
    fn is_settled(&self) -> bool {
        let now = UNIX_EPOCH.elapsed().unwrap_or_default().as_secs();
        self.changed_seconds.abs_diff(now as i64) > 1
    }

    /// Computes a node-specific ETag. The device number is excluded because it can change after a
    /// restart.
    fn local_tag(&self) -> HeaderValue {
        let mut hash = Sha256::new();
        hash.update(self.inode.to_le_bytes());
        hash.update(self.length.to_le_bytes());
        hash.update(self.changed_seconds.to_le_bytes());
        hash.update(self.changed_nanos.to_le_bytes());
        tag_from_hash(hash)
    }
}

/// A cache of content-based ETags, shared by all plugin instances.
pub(crate) struct EtagCache {
    cache: ExpiringCache<FileVersion, HeaderValue>,
    large_reads: Arc<Semaphore>,
}

// These traits are part of the public API of `Files`. Insertion is atomic, so a panic cannot leave
// inconsistent state.
impl std::panic::UnwindSafe for EtagCache {}
impl std::panic::RefUnwindSafe for EtagCache {}

impl EtagCache {
    pub(crate) fn new() -> Self {
        Self {
            cache: ExpiringCache::with_count(MAX_TAGS),
            large_reads: Arc::new(Semaphore::new(MAX_LARGE_READS)),
        }
    }

    pub(crate) async fn get(self: &Arc<Self>, file: &Arc<OpenFile>) -> io::Result<HeaderValue> {
        let version = FileVersion::from_metadata(&file.metadata);
        if version.length > MAX_HASHED_BYTES {
            return Ok(version.local_tag());
        }
        if let Some(tag) = self.cache.get(&version) {
            return Ok(tag);
        }
        let permit = if version.length > LARGE_BYTES {
            self.large_reads.clone().acquire_owned().await.ok()
        } else {
            None
        };
        let tags = self.clone();
        let file = file.clone();
        // The blocking task holds the permit and caches the ETag, because it keeps running if the
        // client disconnects.
        let reading = tokio::task::spawn_blocking(move || {
            let _permit = permit;
            tags.compute(version, &file)
        });
        reading.await?
    }

    fn compute(&self, version: FileVersion, file: &OpenFile) -> io::Result<HeaderValue> {
        // Another request may have read the file while this one waited.
        if let Some(tag) = self.cache.get(&version) {
            return Ok(tag);
        }
        let was_settled = version.is_settled();
        let tag = tag_from_hash(hash_content(file)?);
        if was_settled {
            self.cache.insert(version, Entry::new(tag.clone()));
        }
        Ok(tag)
    }
}

impl fmt::Debug for EtagCache {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("EtagCache").finish_non_exhaustive()
    }
}

fn hash_content(opened: &OpenFile) -> io::Result<Sha256> {
    const CHUNK: u64 = 64 * 1024;
    let length = opened.metadata.len();
    let mut hash = Sha256::new();
    let mut buffer = Vec::new();
    for offset in (0..length).step_by(CHUNK as usize) {
        buffer.resize(CHUNK.min(length - offset) as usize, 0);
        opened.file.read_exact_at(&mut buffer, offset)?;
        hash.update(&buffer);
    }
    Ok(hash)
}

fn tag_from_hash(hash: Sha256) -> HeaderValue {
    let mut half = [0; 16];
    half.copy_from_slice(&hash.finalize()[..16]);
    let text = format!("\"{:032x}\"", u128::from_be_bytes(half));
    HeaderValue::try_from(text).expect("hex digits and quotes are valid in a header")
}
