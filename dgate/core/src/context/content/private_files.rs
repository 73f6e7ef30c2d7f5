//! The local files that must never be served: the gateway's configuration, keys and storage.
//!
//! The code that reads such a file calls [`keep_private`], and the code that publishes files asks
//! [`is_private_file`] or [`is_private_resolved`]. The list belongs to the process, so that it also
//! covers a plugin that an application uses as a layer. A path stays listed after a reload, because
//! a replaced key is still secret.
//!
//! A file that some sites publish on purpose, such as an OpenAPI document, is marked with
//! [`keep_in_project`] instead.

use arc_swap::ArcSwapOption;
use parking_lot::Mutex;
use std::collections::{BTreeMap, HashSet};
use std::fs::Metadata;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::SystemTime;

/// The suffixes of precompressed copies, and of the backups that editors, package managers and users
/// make.
const COPY_SUFFIXES: [&str; 11] = [
    ".gz",
    ".br",
    ".zst",
    "~",
    ".bak",
    ".backup",
    ".old",
    ".orig",
    ".save",
    ".dpkg-old",
    ".rpmsave",
];

/// Absolute paths whose parents contain no symbolic links, each with the file that it last named.
static PATHS: Mutex<BTreeMap<Vec<u8>, Option<FileId>>> = Mutex::new(BTreeMap::new());

/// Maps the files of [`keep_in_project`] to their canonical project directories.
static PROJECT_FILES: Mutex<BTreeMap<PathBuf, PathBuf>> = Mutex::new(BTreeMap::new());

/// A copy of both maps that requests read without a lock. It is created on first use after a
/// change, because a configuration may add thousands of paths.
static INDEX: ArcSwapOption<Index> = ArcSwapOption::const_empty();

/// Recognizes a file behind a hard link or a bind mount.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
struct FileId {
    inode: u64,
    device: u64,
    /// Distinguishes a new file that reuses the inode.
    created: Option<SystemTime>,
}

impl FileId {
    fn new(metadata: &Metadata) -> Self {
        Self {
            inode: metadata.ino(),
            device: metadata.dev(),
            created: metadata.created().ok(),
        }
    }
}

#[derive(Default)]
struct Index {
    paths: HashSet<Vec<u8>>,
    prefixes: Vec<Vec<u8>>,
    ids: HashSet<FileId>,
    project_files: BTreeMap<PathBuf, PathBuf>,
}

impl Index {
    #[cold]
    fn rebuild() -> Arc<Self> {
        let paths = PATHS.lock();
        let project_files = PROJECT_FILES.lock();
        let mut index = Self {
            project_files: project_files.clone(),
            ..Self::default()
        };
        for (path, id) in paths.iter() {
            index.ids.extend(*id);
            if let Some(prefix) = path.strip_suffix(b"*") {
                index.prefixes.push(prefix.to_vec());
            } else {
                index.paths.insert(path.clone());
            }
        }
        let index = Arc::new(index);
        INDEX.store(Some(index.clone()));
        index
    }

    fn contains(&self, path: &[u8], id: Option<FileId>) -> bool {
        let mut suffixes = COPY_SUFFIXES.iter();
        let original = suffixes.find_map(|suffix| path.strip_suffix(suffix.as_bytes()));
        self.paths.contains(path)
            || original.is_some_and(|original| self.paths.contains(original))
            || original_of_auto_save(path).is_some_and(|original| self.paths.contains(&original))
            || id.is_some_and(|id| self.ids.contains(&id))
            || self.prefixes.iter().any(|prefix| path.starts_with(prefix))
    }
}

/// Returns `DIR/NAME` for `DIR/#NAME#`, in which Emacs saves unsaved changes.
fn original_of_auto_save(path: &[u8]) -> Option<Vec<u8>> {
    let path = path.strip_suffix(b"#")?;
    let (folder, name) = path.split_at(path.iter().rposition(|byte| *byte == b'/')? + 1);
    Some([folder, name.strip_prefix(b"#")?].concat())
}

/// Prevents this process from serving a file, and copies such as `NAME.gz` and `NAME.bak`. A final
/// `*` matches any text, so `DIR/*` covers a directory. The path does not have to exist. This call
/// blocks.
///
/// ```
/// use dgate_core::content::{is_private_file, keep_private};
///
/// keep_private("tokens.txt");
/// assert!(is_private_file("./tokens.txt.gz"));
/// assert!(!is_private_file("tokens.html"));
/// ```
pub fn keep_private(path: impl AsRef<Path>) {
    let path = path.as_ref();
    let metadata = path.metadata().ok();
    let id = metadata.as_ref().map(FileId::new);
    // The link itself is listed too, because its target may change without a reload.
    let paths = [resolve_parent(path), resolve(path)];
    let mut all = PATHS.lock();
    for path in paths {
        if all.insert(path.into_os_string().into_vec(), id) != Some(id) {
            INDEX.store(None);
        }
    }
}

/// Returns whether a path leads to a [private](keep_private) file. This call blocks.
pub fn is_private_file(path: impl AsRef<Path>) -> bool {
    let path = path.as_ref();
    let metadata = path.metadata().ok();
    is_private_resolved(&resolve(path), metadata.as_ref())
        || is_private_resolved(&resolve_parent(path), None)
}

/// Like [`is_private_file`], but does not block. `path` must be absolute, and its parent must
/// contain no symbolic links or dot segments.
pub fn is_private_resolved(path: &Path, metadata: Option<&Metadata>) -> bool {
    let path = path.as_os_str().as_bytes();
    // These files contain the environment variables and the memory of the process.
    if path.starts_with(b"/proc/") {
        return true;
    }
    let id = metadata.map(FileId::new);
    let index = INDEX.load();
    match &*index {
        Some(index) => index.contains(path, id),
        None => Index::rebuild().contains(path, id),
    }
}

/// Prevents this process from serving a file as a side effect of serving the directory `project`,
/// which contains the configuration that names the file. A document root that does not contain
/// `project`, such as its `public` folder, still serves the file. This call blocks.
pub fn keep_in_project(path: &Path, project: &Path) {
    let project = resolve(project);
    let paths = [resolve_parent(path), resolve(path)];
    let mut all = PROJECT_FILES.lock();
    for path in paths {
        if all.get(&path) != Some(&project) {
            all.insert(path, project.clone());
            INDEX.store(None);
        }
    }
}

/// Returns whether the canonical document root `root` [must not serve](keep_in_project) a file.
/// `path` is as for [`is_private_resolved`]. This call does not block.
pub fn is_project_file(path: &Path, root: &Path) -> bool {
    let is_listed = |index: &Index| {
        let project = index.project_files.get(path);
        project.is_some_and(|project| project.starts_with(root))
    };
    let index = INDEX.load();
    match &*index {
        Some(index) => is_listed(index),
        None => is_listed(&Index::rebuild()),
    }
}

/// Resolves the symbolic links in the part of the path that exists.
fn resolve(path: &Path) -> PathBuf {
    path.canonicalize().unwrap_or_else(|_| resolve_parent(path))
}

fn resolve_parent(path: &Path) -> PathBuf {
    let path = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
    match (path.parent(), path.file_name()) {
        (Some(parent), Some(name)) => resolve(parent).join(name),
        _ => path,
    }
}
