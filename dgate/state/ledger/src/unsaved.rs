//! Files in the storage directory for data that cannot reach the store: the cluster has no quorum,
//! or this process has handed the storage to its successor and still finishes requests.
//!
//! A file is named `unsaved.NAME.KIND`, and never changes after it has appeared. `dgate-control`
//! defines the kinds, and submits their contents.

use parking_lot::Mutex;
use std::fs::{self, File, OpenOptions, TryLockError};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};

const PREFIX: &str = "unsaved.";

/// The files of one storage directory. All methods block, except for [`Self::is_deferring`].
pub struct UnsavedFiles {
    directory: PathBuf,
    /// A shared lock on the directory, which tells a successor that more files may follow.
    deferral_lock: Mutex<Option<File>>,
    sequence: AtomicU64,
}

impl UnsavedFiles {
    /// The kind of a file that is still being written.
    pub const PARTIAL: &str = "partial";

    pub fn new(directory: PathBuf) -> Self {
        Self {
            directory,
            deferral_lock: Mutex::default(),
            sequence: AtomicU64::new(0),
        }
    }

    /// Returns a name that starts with `owner`, and sorts after the owner's earlier names.
    pub fn new_name(&self, owner: u64) -> String {
        format!("{owner}.{:012}", self.sequence.fetch_add(1, SeqCst))
    }

    /// Writes a file atomically and durably. An empty file usually fits on a full disk.
    pub fn write(&self, name: &str, kind: &str, contents: &[u8]) -> io::Result<()> {
        let write = || {
            self.write_partial(name, contents)?.sync_all()?;
            self.change_kind(name, Self::PARTIAL, kind)
        };
        write().inspect_err(|_| drop(self.remove(name, Self::PARTIAL)))
    }

    /// Writes a file atomically, without waiting for the disk. Use it for a message that only a
    /// running process needs.
    pub fn post(&self, name: &str, kind: &str, contents: &[u8]) -> io::Result<()> {
        let write = || {
            self.write_partial(name, contents)?;
            fs::rename(self.path(name, Self::PARTIAL), self.path(name, kind))
        };
        write().inspect_err(|_| drop(self.remove(name, Self::PARTIAL)))
    }

    /// Reads and deletes a message, without waiting for the disk. Returns `None` if the file does
    /// not exist.
    pub fn take(&self, name: &str, kind: &str) -> io::Result<Option<Vec<u8>>> {
        let contents = self.read(name, kind)?;
        if contents.is_some() {
            if_exists(fs::remove_file(self.path(name, kind)))?;
        }
        Ok(contents)
    }

    fn write_partial(&self, name: &str, contents: &[u8]) -> io::Result<File> {
        let mut options = OpenOptions::new();
        options.write(true).create(true).truncate(true).mode(0o600);
        let path = self.path(name, Self::PARTIAL);
        let mut file = options.open(&path)?;
        // This process may run as root, and the next one as the service's user.
        #[cfg(feature = "seal")]
        dgate_store::chown_to_directory_owner(&path);
        file.write_all(contents)?;
        Ok(file)
    }

    /// Renames a file durably.
    pub fn change_kind(&self, name: &str, from: &str, to: &str) -> io::Result<()> {
        fs::rename(self.path(name, from), self.path(name, to))?;
        File::open(&self.directory)?.sync_all()
    }

    /// Returns `None` if the file does not exist.
    pub fn read(&self, name: &str, kind: &str) -> io::Result<Option<Vec<u8>>> {
        if_exists(fs::read(self.path(name, kind)))
    }

    /// Deletes a file durably, if it exists.
    pub fn remove(&self, name: &str, kind: &str) -> io::Result<()> {
        match if_exists(fs::remove_file(self.path(name, kind)))? {
            Some(()) => File::open(&self.directory)?.sync_all(),
            None => Ok(()),
        }
    }

    /// Returns the sorted names of the files of one kind.
    pub fn list(&self, kind: &str) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in fs::read_dir(&self.directory)? {
            let file_name = entry?.file_name();
            let rest = file_name.to_str().and_then(|all| all.strip_prefix(PREFIX));
            let name = rest.and_then(|rest| rest.strip_suffix(kind)?.strip_suffix('.'));
            names.extend(name.map(str::to_owned));
        }
        names.sort();
        Ok(names)
    }

    /// Announces that this process writes files instead of using the store. Call it before the
    /// storage is closed.
    pub fn begin_deferring(&self) -> io::Result<()> {
        let directory = File::open(&self.directory)?;
        directory.lock_shared()?;
        *self.deferral_lock.lock() = Some(directory);
        Ok(())
    }

    pub fn end_deferring(&self) {
        self.deferral_lock.lock().take();
    }

    pub fn is_deferring(&self) -> bool {
        self.deferral_lock.lock().is_some()
    }

    /// Whether an earlier process may still write files.
    pub fn has_predecessor(&self) -> bool {
        let directory = File::open(&self.directory);
        directory.is_ok_and(|locked| matches!(locked.try_lock(), Err(TryLockError::WouldBlock)))
    }

    fn path(&self, name: &str, kind: &str) -> PathBuf {
        self.directory.join(format!("{PREFIX}{name}.{kind}"))
    }
}

fn if_exists<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}
