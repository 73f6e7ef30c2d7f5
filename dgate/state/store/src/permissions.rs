//! Suggests a fix when the storage directory belongs to another user, which is common for
//! directories mounted into a container.

use rustix::fs::{Access, access};
use rustix::io::Errno;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

/// Returns a hint if access to the storage in `folder` is denied because another user owns a file
/// or directory.
pub fn ownership_advice(folder: &Path) -> Option<String> {
    let user = rustix::process::geteuid().as_raw();
    advice_for(folder, user, |path| {
        access(path, Access::READ_OK | Access::WRITE_OK) == Err(Errno::ACCESS)
    })
}

fn advice_for(folder: &Path, user: u32, is_denied: impl Fn(&Path) -> bool) -> Option<String> {
    let folder = std::path::absolute(folder).ok()?;
    let nearest = folder.ancestors().find(|path| path.exists())?;
    let entries = folder.read_dir().into_iter().flatten().flatten();
    let contents = entries
        .map(|entry| entry.path())
        .filter(|path| !path.ends_with("lost+found"));
    let denied = std::iter::once(nearest.to_owned())
        .chain(contents)
        .find(|path| is_denied(path))?;
    let owner = denied.metadata().ok()?.uid();
    if owner == user {
        return None;
    }
    let create = if nearest == folder {
        ""
    } else {
        "create the folder and "
    };
    Some(format!(
        "the gateway runs as user {user}, but {} belongs to user {owner}: {create}run `chown -R {user} {}`. For a container, do \
         that on the host with the mounted folder, or use a named volume, or mount a folder of yours and add `--user $(id -u)`",
        denied.display(),
        folder.display()
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn advises_to_change_the_owner_of_the_storage_and_never_of_its_parent() {
        let parent = tempfile::tempdir().unwrap();
        let folder = parent.path().join("data");
        let owner = parent.path().metadata().unwrap().uid();
        let user = owner + 1;
        let command = format!("run `chown -R {user} {}`", folder.display());
        let advice = advice_for(&folder, user, |_| true).unwrap();
        assert!(
            advice.contains(&format!("create the folder and {command}")),
            "{advice}"
        );

        std::fs::create_dir_all(folder.join("state")).unwrap();
        let advice = advice_for(&folder, user, |path| path.ends_with("state")).unwrap();
        assert!(
            advice.contains(&format!("state belongs to user {owner}: {command}")),
            "{advice}"
        );
        assert_eq!(advice_for(&folder, user, |_| false), None);
        assert_eq!(advice_for(&folder, owner, |_| true), None);
    }
}
