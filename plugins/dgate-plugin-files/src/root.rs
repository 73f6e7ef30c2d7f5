//! Opens files inside the document root, and prevents escapes through symbolic links.
//!
//! Worker threads must not block on disk I/O, but a handoff to another thread costs more than the
//! whole request. On Linux, paths in the kernel's lookup cache are therefore opened inline, and all
//! other paths on a blocking thread.
//!
//! Each request opens its file again. A cached descriptor or copy could be stale, even after a
//! `stat` on NFS.

use rustix::fs::{Mode, OFlags};
use rustix::io::Errno;
use std::fs::{File, Metadata};
use std::io;
use std::path::Path;
use std::sync::Arc;

/// `NONBLOCK` prevents `open` from hanging on a named pipe that has no writer.
const FLAGS: OFlags = OFlags::RDONLY
    .union(OFlags::NONBLOCK)
    .union(OFlags::NOCTTY)
    .union(OFlags::CLOEXEC);

/// The document root. Its path is resolved for each file, because deployments may swap a symbolic
/// link.
#[derive(Clone, Debug)]
pub(crate) struct Root(Arc<Path>);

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
    /// A missing file, a device, a pipe or a symbolic link that points outside the root.
    Missing,
}

impl Root {
    pub(crate) fn new(path: impl Into<Arc<Path>>) -> Self {
        Self(path.into())
    }

    pub(crate) fn path(&self) -> &Path {
        &self.0
    }

    /// Opens a relative path without dot segments.
    pub(crate) async fn open(&self, name: &str) -> io::Result<Entry> {
        let opened = match open_cached(&self.0, name) {
            Some(opened) => opened,
            None => {
                let root = self.0.clone();
                let name = name.to_owned();
                tokio::task::spawn_blocking(move || open_blocking(&root, &name)).await?
            }
        };
        use io::ErrorKind::{InvalidFilename, NotADirectory, NotFound};
        match opened.and_then(|file| Ok((file.metadata()?, file))) {
            Ok((metadata, file)) if metadata.is_file() => {
                Ok(Entry::File(Arc::new(OpenFile { file, metadata })))
            }
            Ok((metadata, _)) if metadata.is_dir() => Ok(Entry::Folder),
            Ok(_) => Ok(Entry::Missing),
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
            Err(error) => Err(error),
        }
    }
}

/// Opens a file without blocking. Returns `None` if the kernel's lookup cache cannot resolve the
/// path.
#[cfg(target_os = "linux")]
fn open_cached(root: &Path, name: &str) -> Option<io::Result<File>> {
    use rustix::fs::{CWD, ResolveFlags, openat2};
    const CACHED: ResolveFlags = ResolveFlags::CACHED;
    // A path without links and dot segments stays below the root.
    let opened = match openat2(
        CWD,
        root.join(name),
        FLAGS,
        Mode::empty(),
        CACHED | ResolveFlags::NO_SYMLINKS,
    ) {
        Err(Errno::LOOP) => openat2(
            CWD,
            root,
            OFlags::PATH | OFlags::CLOEXEC,
            Mode::empty(),
            CACHED,
        )
        .and_then(|folder| {
            let name = if name.is_empty() { "." } else { name };
            openat2(
                folder,
                name,
                FLAGS,
                Mode::empty(),
                CACHED | ResolveFlags::BENEATH,
            )
        }),
        opened => opened,
    };
    match opened {
        Ok(file) => Some(Ok(file.into())),
        Err(Errno::NOENT) => Some(Err(Errno::NOENT.into())),
        Err(_) => None,
    }
}

#[cfg(not(target_os = "linux"))]
fn open_cached(_: &Path, _: &str) -> Option<io::Result<File>> {
    None
}

fn open_blocking(root: &Path, name: &str) -> io::Result<File> {
    let root = root.canonicalize()?;
    let real = root.join(name).canonicalize()?;
    if !real.starts_with(&root) {
        return Err(io::ErrorKind::NotFound.into());
    }
    // `NOFOLLOW` guards against the file being replaced by a symbolic link after the check.
    Ok(rustix::fs::open(real, FLAGS | OFlags::NOFOLLOW, Mode::empty())?.into())
}
