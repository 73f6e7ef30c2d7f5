//! Sets the permissions and the owner of a storage folder and its files.
//!
//! The folder may already exist, and root may open the storage of a gateway that runs as another
//! user, for example to rotate its key. In both cases, other users must have no access, and the
//! gateway must keep its access.

use std::fs::{self, File, Metadata, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt, PermissionsExt, fchown, lchown};
use std::path::Path;
use walkdir::WalkDir;

/// The permission bits for users that are neither the owner nor in the group.
pub(super) const OTHERS_MASK: u32 = 0o007;

/// The marker file that shows that a store was created in a directory.
#[cfg(feature = "sled")]
pub(super) const CREATED_MARK: &str = "state.created";

/// Returns a file's parent directory, or `.` for a bare file name.
pub(super) fn parent(path: &Path) -> &Path {
    let parent = path.parent().filter(|parent| *parent != Path::new(""));
    parent.unwrap_or(Path::new("."))
}

/// Changes a file's owner to its directory's owner if permitted, which is necessary when running as
/// root. Files in a root-owned directory, such as a volume, keep their owner because the gateway's
/// user is unknown.
pub fn chown_to_directory_owner(path: &Path) {
    if let Ok(folder) = fs::metadata(parent(path))
        && let Ok(file) = fs::symlink_metadata(path)
        && ![0, file.uid()].contains(&folder.uid())
    {
        let _ = lchown(path, Some(folder.uid()), Some(folder.gid()));
    }
}

/// Copies the owner, the group and the permissions of a replaced file to the new one.
pub(super) fn copy_owner_and_mode(new: &File, old: &Metadata) -> io::Result<()> {
    let current = new.metadata()?;
    if (current.uid(), current.gid()) != (old.uid(), old.gid()) {
        let group_can_read = old.mode() & 0o040 != 0;
        fchown(new, Some(old.uid()), Some(old.gid())).or_else(|error| {
            if group_can_read {
                // A non-root member of the group can change only the group.
                fchown(new, None, Some(old.gid()))
            } else {
                Err(error)
            }
        })?;
    }
    new.set_permissions(Permissions::from_mode(old.mode() & 0o770))
}

/// Removes the permissions of other users from a folder. The group keeps its permissions, because
/// Kubernetes uses them to give a pod access to its volumes (`fsGroup`).
#[cfg(feature = "sled")]
pub(super) fn remove_world_access(path: &Path) -> io::Result<()> {
    let folder = fs::metadata(path)?;
    let mode = folder.mode() & 0o7777;
    let has_other_owner =
        |state: Metadata| ![0, folder.uid()].contains(&state.uid()) && state.gid() != folder.gid();
    match mode & OTHERS_MASK {
        0 => Ok(()),
        _ if fs::metadata(path.join("state")).is_ok_and(has_other_owner) => Err(io::Error::other(
            "the gateway's user does not own it and would lose access",
        )),
        _ => fs::set_permissions(path, Permissions::from_mode(mode & !OTHERS_MASK)),
    }
}

/// The generated `.gitignore`. It lists names explicitly, because the directory may contain
/// unrelated files.
#[cfg(feature = "sled")]
const GITIGNORE: &str = "# Made by DGate: what it stores, and the key that opens it.\n\
                       /.gitignore\n/DAMAGED\n/lock\n/next\n/secret.key*\n/snapshot\n/snapshot.*\n/state/\n/state.damaged-*\n";

/// Adds a file to the `.gitignore` that this or an earlier release has written.
#[cfg(feature = "sled")]
pub(super) fn add_to_gitignore(path: &Path, name: &str) -> io::Result<()> {
    let mut file = File::options()
        .read(true)
        .append(true)
        .open(path.join(".gitignore"))?;
    let content = io::read_to_string(&file)?;
    let line = format!("/{name}\n");
    let is_generated = content.lines().next() == GITIGNORE.lines().next();
    if is_generated && content.ends_with('\n') && !content.contains(&line) {
        io::Write::write_all(&mut file, line.as_bytes())?;
    }
    Ok(())
}

/// Changes the owner of all storage files to the directory's owner, and excludes them from Git
/// because they include the key file.
#[cfg(feature = "sled")]
pub(super) fn set_owner_and_gitignore(path: &Path) {
    let ignore = path.join(".gitignore");
    if let Ok(mut file) = File::create_new(&ignore) {
        let _ = io::Write::write_all(&mut file, GITIGNORE.as_bytes());
    }
    for name in [".gitignore", "lock", "next", "state", CREATED_MARK] {
        chown_to_directory_owner(&path.join(name));
    }
    for entry in WalkDir::new(path.join("state"))
        .min_depth(1)
        .into_iter()
        .flatten()
    {
        chown_to_directory_owner(entry.path());
    }
}
