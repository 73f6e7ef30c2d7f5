//! Keeps compiled modules in `compiled/` in the storage directory.
//!
//! The engine trusts compiled code completely, and sources can contain secrets. Each file is
//! therefore encrypted and authenticated with a key that is derived from the storage key, the build
//! and the storage directory's inode. Any other file counts as missing, including one that a crash
//! has left incomplete, so files are neither synced nor renamed.

use super::keys::MasterKey;
use super::{Sealer, aead, derive, derive_bytes, id, open_with, seal_with};
use crate::folder::{add_to_gitignore, chown_to_directory_owner};
use aws_lc_rs::aead::LessSafeKey;
use data_encoding::HEXLOWER;
use dgate_model::code_store::{CodeKey, CodeStore};
use dgate_model::file_version::build_id;
use parking_lot::Mutex;
use std::collections::HashSet;
use std::fs::{self, DirBuilder, File};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use zeroize::Zeroizing;

const LOG_TARGET: &str = "dgate::store::compiled";

const FOLDER: &str = "compiled";

/// Only files with this suffix are ever removed, because the storage directory may contain unrelated
/// files.
const SUFFIX: &str = ".dgate-code";

/// The maximum disk space of all files.
const MAX_BYTES: u64 = 256 << 20;

/// Unused files are removed whenever the cache has grown by this much.
const GROWTH_BETWEEN_SWEEPS: u64 = 8 << 20;

/// A file is written only if this much space stays free, which is more than the store keeps free.
const MIN_FREE_BYTES: u64 = 128 << 20;

/// A node's cache of compiled code.
pub struct CompiledFiles {
    storage: PathBuf,
    /// Starts the name of each file, so that files with another key are found without reading them.
    key_id: String,
    /// A plain digest in a file's name would confirm a guess of the source.
    name_key: MasterKey,
    aead: LessSafeKey,
    max_bytes: u64,
    usage: Mutex<Usage>,
}

#[derive(Default)]
struct Usage {
    /// An upper bound of the files' disk space.
    bytes: u64,
    /// The same after the last sweep.
    swept_bytes: u64,
}

impl CompiledFiles {
    /// Returns `None` if this build or the directory `storage` cannot be identified.
    pub fn new(storage: &Path, sealer: &Sealer) -> Option<Self> {
        Self::for_build(storage, sealer, build_id()?)
    }

    fn for_build(storage: &Path, sealer: &Sealer, build: &str) -> Option<Self> {
        // The nodes of a cluster may share their storage key.
        let node = storage.metadata().ok()?.ino();
        let key = Zeroizing::new(derive(&sealer.code_key, &format!("{node} {build}")));
        Some(Self {
            storage: storage.to_owned(),
            key_id: id(&key),
            name_key: Zeroizing::new(derive(&key, "name")),
            aead: aead(&Zeroizing::new(derive(&key, "content"))[..])?,
            max_bytes: MAX_BYTES,
            usage: Mutex::default(),
        })
    }

    /// Removes the files of other builds and earlier storage keys, and measures the others.
    pub fn remove_foreign_files(&self) {
        *self.usage.lock() = self.sweep(|name| name.starts_with(&self.key_id));
    }

    fn sweep(&self, is_kept: impl Fn(&str) -> bool) -> Usage {
        let bytes = retain(&self.storage, is_kept).kept_bytes;
        Usage {
            bytes,
            swept_bytes: bytes,
        }
    }

    fn name(&self, key: &CodeKey) -> String {
        let digest = HEXLOWER.encode(&derive_bytes(&self.name_key, &key.0));
        format!("{}-{digest}{SUFFIX}", self.key_id)
    }

    fn path(&self, name: &str) -> PathBuf {
        self.storage.join(FOLDER).join(name)
    }

    /// Adds `bytes` to the used space, unless they do not fit even without the unused files.
    fn reserve(&self, bytes: u64, keys_in_use: &dyn Fn() -> Vec<CodeKey>) -> io::Result<()> {
        let mut usage = self.usage.lock();
        let next_sweep = self
            .max_bytes
            .min(usage.swept_bytes + GROWTH_BETWEEN_SWEEPS);
        if usage.bytes + bytes > next_sweep {
            let names: HashSet<_> = keys_in_use().iter().map(|key| self.name(key)).collect();
            *usage = self.sweep(|name| names.contains(name));
        }
        let disk = rustix::fs::statvfs(&self.storage)?;
        let free = disk.f_bavail.saturating_mul(disk.f_frsize);
        if usage.bytes + bytes > self.max_bytes || free < bytes + MIN_FREE_BYTES {
            return Err(io::ErrorKind::StorageFull.into());
        }
        usage.bytes += bytes;
        Ok(())
    }

    fn write(&self, name: &str, content: &[u8]) -> io::Result<()> {
        let folder = self.storage.join(FOLDER);
        if !folder.exists() {
            DirBuilder::new().mode(0o700).create(&folder)?;
            chown_to_directory_owner(&folder);
            let _ = add_to_gitignore(&self.storage, FOLDER);
        }
        let path = self.path(name);
        // A damaged file may have this name.
        let _ = fs::remove_file(&path);
        let mut options = File::options();
        let mut file = options
            .write(true)
            .create_new(true)
            .mode(0o600)
            .open(&path)?;
        chown_to_directory_owner(&path);
        file.write_all(content).inspect_err(|_| {
            let _ = fs::remove_file(&path);
        })
    }
}

impl CodeStore for CompiledFiles {
    fn get(&self, key: &CodeKey) -> Option<Vec<u8>> {
        if !self.contains(key) {
            return None;
        }
        let name = self.name(key);
        let mut code = open_with(&self.aead, &name, fs::read(self.path(&name)).ok()?)?;
        Some(std::mem::take(&mut code))
    }

    fn contains(&self, key: &CodeKey) -> bool {
        // Opening a named pipe would block.
        let metadata = self.path(&self.name(key)).metadata();
        metadata.is_ok_and(|file| file.is_file() && file.len() <= self.max_bytes)
    }

    fn put(&self, key: &CodeKey, code: &[u8], keys_in_use: &dyn Fn() -> Vec<CodeKey>) {
        let name = self.name(key);
        let content = seal_with(&self.aead, &name, code);
        let reserved = self.reserve(disk_space(content.len() as u64), keys_in_use);
        if let Err(error) = reserved.and_then(|()| self.write(&name, &content)) {
            tracing::debug!(target: LOG_TARGET, %error, "compiled code was not cached");
        }
    }
}

/// Empties the cache in a storage directory, and returns the bytes that this has freed.
pub(crate) fn remove_compiled_files(storage: &Path) -> u64 {
    retain(storage, |_| false).freed_bytes
}

/// The disk space of the files, after some were removed.
#[derive(Default)]
struct Retained {
    kept_bytes: u64,
    freed_bytes: u64,
}

fn retain(storage: &Path, is_kept: impl Fn(&str) -> bool) -> Retained {
    let mut retained = Retained::default();
    for file in fs::read_dir(storage.join(FOLDER))
        .into_iter()
        .flatten()
        .flatten()
    {
        let name = file.file_name();
        let Some(name) = name.to_str().filter(|name| name.ends_with(SUFFIX)) else {
            continue;
        };
        let bytes = file.metadata().map_or(0, |file| disk_space(file.len()));
        if !is_kept(name) && fs::remove_file(file.path()).is_ok() {
            retained.freed_bytes += bytes;
        } else {
            retained.kept_bytes += bytes;
        }
    }
    retained
}

/// Even the smallest file takes a block.
fn disk_space(length: u64) -> u64 {
    length.next_multiple_of(4096)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{StoreError, require_free_bytes};

    const CODE: &[u8] = b"const password = 'correct horse';";
    const KEYS: [CodeKey; 3] = [CodeKey([0; 32]), CodeKey([1; 32]), CodeKey([2; 32])];

    fn open(storage: &Path, sealer: &Sealer, build: &str) -> CompiledFiles {
        let files = CompiledFiles::for_build(storage, sealer, build).unwrap();
        files.remove_foreign_files();
        files
    }

    fn path_of(files: &CompiledFiles, key: &CodeKey) -> PathBuf {
        files.path(&files.name(key))
    }

    #[test]
    fn keeps_code_encrypted_for_the_next_start() {
        let storage = tempfile::tempdir().unwrap();
        let sealer = Sealer::random();
        open(storage.path(), &sealer, "a").put(&KEYS[0], CODE, &Vec::new);

        let files = open(storage.path(), &sealer, "a");
        assert_eq!(files.get(&KEYS[0]).unwrap(), CODE);
        assert_eq!(files.get(&KEYS[1]), None);
        let path = path_of(&files, &KEYS[0]);
        assert!(!String::from_utf8_lossy(&fs::read(&path).unwrap()).contains("horse"));
        assert_eq!(path.metadata().unwrap().mode() & 0o777, 0o600);
    }

    #[test]
    fn ignores_and_replaces_a_damaged_file() {
        let storage = tempfile::tempdir().unwrap();
        let files = open(storage.path(), &Sealer::random(), "a");
        files.put(&KEYS[0], CODE, &Vec::new);
        files.put(&KEYS[1], b"other code", &Vec::new);
        let path = path_of(&files, &KEYS[0]);
        let intact = fs::read(&path).unwrap();

        let mut contents = vec![CODE.to_vec(), fs::read(path_of(&files, &KEYS[1])).unwrap()];
        for at in 0..intact.len() {
            let mut changed = intact.clone();
            changed[at] ^= 1;
            contents.extend([changed, intact[..at].to_vec()]);
        }
        for content in contents {
            fs::write(&path, content).unwrap();
            assert_eq!(files.get(&KEYS[0]), None);
        }
        files.put(&KEYS[0], CODE, &Vec::new);
        assert_eq!(files.get(&KEYS[0]).unwrap(), CODE);
    }

    #[test]
    fn ignores_and_removes_the_files_of_another_build_key_or_node() {
        let storage = tempfile::tempdir().unwrap();
        let other_storage = tempfile::tempdir().unwrap();
        let sealer = Sealer::random();
        let writer = open(storage.path(), &sealer, "a");
        for (storage, sealer, build) in [
            (storage.path(), &sealer, "b"),
            (storage.path(), &Sealer::random(), "a"),
            (other_storage.path(), &sealer, "a"),
        ] {
            writer.put(&KEYS[0], CODE, &Vec::new);
            let content = fs::read(path_of(&writer, &KEYS[0])).unwrap();
            let reader = CompiledFiles::for_build(storage, sealer, build).unwrap();
            for name in [writer.name(&KEYS[0]), reader.name(&KEYS[0])] {
                reader.write(&name, &content).unwrap();
            }
            assert_eq!(reader.get(&KEYS[0]), None);
            reader.remove_foreign_files();
            assert!(!reader.path(&writer.name(&KEYS[0])).exists());
        }
    }

    #[test]
    fn makes_room_by_removing_only_unused_code() {
        let storage = tempfile::tempdir().unwrap();
        let mut files = open(storage.path(), &Sealer::random(), "a");
        files.max_bytes = 2 * disk_space(1);
        for key in &KEYS {
            files.put(key, CODE, &|| vec![KEYS[0]]);
        }
        assert_eq!(KEYS.map(|key| files.contains(&key)), [true, false, true]);

        files.put(&KEYS[1], CODE, &|| KEYS.to_vec());
        assert_eq!(KEYS.map(|key| files.contains(&key)), [true, false, true]);
    }

    #[test]
    fn does_not_grow_with_replaced_code() {
        let storage = tempfile::tempdir().unwrap();
        let files = open(storage.path(), &Sealer::random(), "a");
        let code = vec![0; GROWTH_BETWEEN_SWEEPS as usize / 2];
        for key in &KEYS {
            files.put(key, &code, &|| vec![*key]);
        }
        assert_eq!(KEYS.map(|key| files.contains(&key)), [false, false, true]);
    }

    #[test]
    fn gives_way_before_a_write_is_rejected_for_space() {
        let storage = tempfile::tempdir().unwrap();
        let files = open(storage.path(), &Sealer::random(), "a");
        files.put(&KEYS[0], CODE, &Vec::new);
        let unrelated = files.path("app.js");
        fs::write(&unrelated, "").unwrap();

        require_free_bytes(storage.path(), 1000, 1000).unwrap();
        assert!(files.contains(&KEYS[0]));
        require_free_bytes(storage.path(), 1000, 2000).unwrap();
        assert!(!files.contains(&KEYS[0]));
        assert!(unrelated.exists());
        let rejected = require_free_bytes(storage.path(), 1000, 2000);
        assert!(matches!(rejected, Err(StoreError::Full { free: 1000, .. })));
    }
}
