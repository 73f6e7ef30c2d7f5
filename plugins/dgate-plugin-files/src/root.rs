//! Opens files inside the document root, and prevents escapes through symbolic links. The
//! gateway's own [private files](dgate_core::content::keep_private) count as missing.
//!
//! Worker threads must not block on disk I/O, but a handoff to another thread costs more than the
//! whole request. On Linux, paths in the kernel's lookup cache are therefore opened inline, and all
//! other paths on a blocking thread.
//!
//! Each request opens its file again. A cached descriptor or copy could be stale, even after a
//! `stat` on NFS.

use dgate_core::content::{is_private_resolved, is_project_file};
use rustix::fs::{Mode, OFlags};
use rustix::io::Errno;
use std::fs::{File, Metadata};
use std::io;
use std::path::{Component, Path, PathBuf};
use std::sync::Arc;

/// `NONBLOCK` prevents `open` from hanging on a named pipe that has no writer.
const FLAGS: OFlags = OFlags::RDONLY
    .union(OFlags::NONBLOCK)
    .union(OFlags::NOCTTY)
    .union(OFlags::CLOEXEC);

/// The document root. Its path is resolved for each file, because deployments may swap a symbolic
/// link.
#[derive(Clone, Debug)]
pub(crate) struct Root {
    path: Arc<Path>,
    /// The absolute path without dot segments, which is canonical unless `path` contains a link.
    #[cfg_attr(not(target_os = "linux"), expect(dead_code))]
    absolute: Arc<Path>,
}

/// An open file or folder, with its absolute paths.
struct Located {
    file: File,
    /// The requested name below the canonical root.
    requested: PathBuf,
    /// The canonical path, if the name may contain a symbolic link.
    target: Option<PathBuf>,
}

impl Located {
    /// `name` is the requested path, relative to the root.
    fn into_entry(self, name: &str) -> io::Result<Entry> {
        let Self {
            file,
            requested,
            target,
        } = self;
        let metadata = file.metadata()?;
        let depth = Path::new(name).components().count();
        let root = requested.ancestors().nth(depth).unwrap_or(Path::new("/"));
        if is_private_resolved(&requested, Some(&metadata))
            || is_project_file(&requested, root)
            || target.is_some_and(|target| {
                is_private_resolved(&target, None) || is_project_file(&target, root)
            })
        {
            return Ok(Entry::Missing);
        }
        if metadata.is_dir() {
            return Ok(Entry::Folder);
        }
        if !metadata.is_file() {
            return Ok(Entry::Missing);
        }
        Ok(Entry::File(Arc::new(OpenFile { file, metadata })))
    }
}

/// An open file.
pub(crate) struct OpenFile {
    pub(crate) file: File,
    pub(crate) metadata: Metadata,
}

/// A file, with its path below the root.
pub(crate) struct FoundFile {
    pub(crate) name: String,
    pub(crate) file: Arc<OpenFile>,
}

pub(crate) enum Entry {
    File(Arc<OpenFile>),
    Folder,
    /// A missing or private file, a device, a pipe or a symbolic link that points outside the root.
    Missing,
}

impl Root {
    pub(crate) fn new(path: impl Into<Arc<Path>>) -> Self {
        let path: Arc<Path> = path.into();
        let mut absolute = PathBuf::new();
        for component in std::path::absolute(&path).unwrap_or_default().components() {
            if component == Component::ParentDir {
                absolute.pop();
            } else {
                absolute.push(component);
            }
        }
        let absolute = absolute.into();
        Self { path, absolute }
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// Opens a relative path without dot segments.
    pub(crate) async fn open(&self, name: &str) -> io::Result<Entry> {
        let opened = match open_cached(self, name) {
            Some(opened) => opened,
            None => {
                let root = self.path.clone();
                let name = name.to_owned();
                tokio::task::spawn_blocking(move || open_blocking(&root, &name)).await?
            }
        };
        use io::ErrorKind::{InvalidFilename, NotADirectory, NotFound};
        match opened.and_then(|located| located.into_entry(name)) {
            Err(error) if matches!(error.kind(), NotFound | NotADirectory | InvalidFilename) => {
                Ok(Entry::Missing)
            }
            // A symbolic link loop or a socket.
            Err(error)
                if [Errno::LOOP, Errno::NXIO]
                    .map(Some)
                    .contains(&Errno::from_io_error(&error)) =>
            {
                Ok(Entry::Missing)
            }
            result => result,
        }
    }
}

/// Opens a file without blocking. Returns `None` if the kernel's lookup cache cannot resolve the
/// path.
#[cfg(target_os = "linux")]
fn open_cached(root: &Root, name: &str) -> Option<io::Result<Located>> {
    use rustix::fs::{CWD, ResolveFlags, openat2};
    // A path without links and dot segments stays below the root.
    let flags = ResolveFlags::CACHED | ResolveFlags::NO_SYMLINKS;
    let opened = match openat2(CWD, root.path.join(name), FLAGS, Mode::empty(), flags) {
        Ok(file) => Ok(Some(Located {
            file: file.into(),
            requested: root.absolute.join(name),
            target: None,
        })),
        Err(Errno::LOOP) => open_cached_with_links(&root.path, name),
        Err(error) => Err(error),
    };
    match opened {
        Ok(located) => located.map(Ok),
        Err(Errno::NOENT) => Some(Err(Errno::NOENT.into())),
        Err(_) => None,
    }
}

/// Returns `None` if `/proc` is not mounted, so that the canonical paths are unknown.
#[cfg(target_os = "linux")]
fn open_cached_with_links(root: &Path, name: &str) -> Result<Option<Located>, Errno> {
    use rustix::fs::{CWD, ResolveFlags, openat2};
    use std::os::fd::{AsRawFd, OwnedFd};
    const CACHED: ResolveFlags = ResolveFlags::CACHED;
    let path_of =
        |open: &OwnedFd| std::fs::read_link(format!("/proc/self/fd/{}", open.as_raw_fd()));
    let folder = openat2(
        CWD,
        root,
        OFlags::PATH | OFlags::CLOEXEC,
        Mode::empty(),
        CACHED,
    )?;
    let relative = if name.is_empty() { "." } else { name };
    let file = openat2(
        &folder,
        relative,
        FLAGS,
        Mode::empty(),
        CACHED | ResolveFlags::BENEATH,
    )?;
    let (Ok(canonical_root), Ok(target)) = (path_of(&folder), path_of(&file)) else {
        return Ok(None);
    };
    Ok(Some(Located {
        file: file.into(),
        requested: canonical_root.join(name),
        target: Some(target),
    }))
}

#[cfg(not(target_os = "linux"))]
fn open_cached(_: &Root, _: &str) -> Option<io::Result<Located>> {
    None
}

fn open_blocking(root: &Path, name: &str) -> io::Result<Located> {
    let root = root.canonicalize()?;
    let real = root.join(name).canonicalize()?;
    if !real.starts_with(&root) {
        return Err(io::ErrorKind::NotFound.into());
    }
    // `NOFOLLOW` guards against the file being replaced by a symbolic link after the check.
    let file = rustix::fs::open(&real, FLAGS | OFlags::NOFOLLOW, Mode::empty())?;
    Ok(Located {
        file: file.into(),
        requested: root.join(name),
        target: Some(real),
    })
}
