//! File operations for the store. They never mistake an I/O error or a short read for missing data.

use crate::folder::{copy_owner_and_mode, parent};
use std::fs::{self, File, Metadata, OpenOptions};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;
use walkdir::WalkDir;

/// The name of the temporary file in `state` that is used for atomic writes. Every startup deletes
/// it.
pub(super) const TEMPORARY_FILE: &str = "unfinished";

/// Reads a whole file, and fails on a short read.
pub(super) fn read_whole(path: &Path) -> io::Result<Vec<u8>> {
    let file = File::open(path)?;
    let mut bytes = vec![0; file.metadata()?.len() as usize];
    file.read_exact_at(&mut bytes, 0)?;
    Ok(bytes)
}

/// Converts the error for a missing file into `None`.
pub(super) fn if_exists<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        other => other.map(Some),
    }
}

/// Opens a file for reading and writing, and creates it if it is missing.
pub(super) fn open_or_create(path: &Path) -> io::Result<File> {
    let mut options = OpenOptions::new();
    options.create(true).truncate(false).read(true).write(true);
    options.open(path)
}

/// Creates a file with the owner and permissions in `other`.
pub(super) fn create_like(path: &Path, other: &Metadata) -> io::Result<File> {
    let mut options = OpenOptions::new();
    options.create_new(true).read(true).write(true).mode(0o600);
    let file = options.open(path)?;
    // Ignore errors, because only root can change the owner and some file systems support neither
    // owners nor permissions.
    let _ = copy_owner_and_mode(&file, other);
    let _ = file.set_permissions(other.permissions());
    Ok(file)
}

/// Creates or replaces a file atomically and durably.
pub(super) fn replace(path: &Path, bytes: &[u8], like: &Metadata) -> io::Result<()> {
    let unfinished = path.with_file_name(TEMPORARY_FILE);
    let mut file = create_like(&unfinished, like)?;
    file.write_all(bytes)?;
    file.sync_all()?;
    fs::rename(&unfinished, path)?;
    sync_folder(parent(path))
}

pub(super) fn sync_folder(path: &Path) -> io::Result<()> {
    File::open(path)?.sync_all()
}

/// Returns the total size of a directory tree. Files with unreadable metadata count as empty.
pub(super) fn size_of_folder(path: &Path) -> u64 {
    let entries = WalkDir::new(path).min_depth(1).into_iter().flatten();
    let files = entries.filter(|entry| !entry.file_type().is_dir());
    files
        .map(|file| file.metadata().map_or(0, |found| found.len()))
        .sum()
}
