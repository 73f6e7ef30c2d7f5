//! Stores the entries of the bundle `cache` in the project's `node_modules/.cache/dgate`.
//!
//! A file starts with a checksum of its content, its name and this executable. A file that is
//! damaged or foreign therefore counts as missing, and so does one that cannot be read.

use super::dependencies::is_in_package;
use super::fingerprint::digest;
use dgate_model::file_version::build_id;
use std::fs::{File, OpenOptions};
use std::io::{self, Read, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Files of this age are deleted, because their entry points may no longer exist.
const MAX_AGE: Duration = Duration::from_hours(30 * 24);

/// The file for one entry point. It need not exist.
pub(super) struct CacheFile {
    folder: PathBuf,
    name: String,
    /// Each build of DGate has its own stubs and changes to esbuild's output.
    build: &'static str,
}

impl CacheFile {
    /// Returns `None` if the entry's folder `root` is not in a project with `node_modules`.
    pub(super) fn for_entry(root: &Path, entry: &Path) -> Option<Self> {
        let packages = root
            .ancestors()
            .filter(|folder| !is_in_package(folder))
            .map(|folder| folder.join("node_modules"))
            .find(|folder| folder.is_dir())?;
        let paths = [root, entry].map(|path| path.as_os_str().as_encoded_bytes());
        Some(Self {
            folder: packages.join(".cache/dgate"),
            name: digest(paths),
            build: build_id()?,
        })
    }

    pub(super) fn read(&self) -> Option<Vec<u8>> {
        let path = self.folder.join(&self.name);
        // Opening a named pipe would block.
        let mut file = path.is_file().then(|| File::open(path))?.ok()?;
        // Another user's file could contain any code.
        if file.metadata().ok()?.uid() != rustix::process::geteuid().as_raw() {
            return None;
        }
        let mut bytes = Vec::new();
        file.read_to_end(&mut bytes).ok()?;
        let line_end = bytes.iter().position(|byte| *byte == b'\n')?;
        let content = bytes.split_off(line_end + 1);
        (bytes == self.checksum_line(&content).as_bytes()).then_some(content)
    }

    /// Replaces the file atomically, because other commands may run concurrently.
    pub(super) fn write(&self, content: &[u8]) -> io::Result<()> {
        std::fs::create_dir_all(&self.folder)?;
        self.remove_old_files()?;
        let temporary = self.folder.join(format!("{:016x}.tmp", fastrand::u64(..)));
        // A bundle can contain secrets.
        let mut file = OpenOptions::new()
            .write(true)
            .create_new(true)
            .mode(0o600)
            .open(&temporary)?;
        let result = file
            .write_all(self.checksum_line(content).as_bytes())
            .and_then(|()| file.write_all(content))
            .and_then(|()| std::fs::rename(&temporary, self.folder.join(&self.name)));
        if result.is_err() {
            std::fs::remove_file(temporary)?;
        }
        result
    }

    fn checksum_line(&self, content: &[u8]) -> String {
        digest([self.build.as_bytes(), self.name.as_bytes(), content]) + "\n"
    }

    fn remove_old_files(&self) -> io::Result<()> {
        // A link may lead to a folder with unrelated files.
        if self.folder.is_symlink() {
            return Ok(());
        }
        for file in std::fs::read_dir(&self.folder)?.flatten() {
            let modified_at = file.metadata().and_then(|metadata| metadata.modified());
            if modified_at.is_ok_and(|time| time.elapsed().is_ok_and(|age| age > MAX_AGE)) {
                // Another command may have removed it first.
                let _ = std::fs::remove_file(file.path());
            }
        }
        Ok(())
    }
}
