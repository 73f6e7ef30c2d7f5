//! The marker file `state.created` records that a store was created in a directory, so that a lost
//! store is not mistaken for a new one.
//!
//! Only the file's existence matters, so it works even if all files were truncated. No other file
//! is a reliable marker: a key may be installed before the first startup, and a crash during that
//! startup leaves the other files behind.

use super::failure::OpenFailure;
use super::files::if_exists;
use super::pages::PageTable;
use crate::folder::{CREATED_MARK, add_to_gitignore, parent};
use std::fs::{self, File};
use std::io;
use std::path::Path;

/// Marks a store whose log is durable. Errors are ignored, because the next startup tries again.
pub(super) fn mark(path: &Path) {
    if File::create_new(path.join(CREATED_MARK)).is_ok() {
        let _ = add_to_gitignore(path, CREATED_MARK);
    }
}

/// Allows a new store in the directory.
pub(super) fn unmark(path: &Path) -> io::Result<()> {
    if_exists(fs::remove_file(path.join(CREATED_MARK))).map(drop)
}

/// Fails if the files of a marked store are gone. It changes nothing, because they may only have
/// been moved or unmounted.
pub(super) fn check_files(path: &Path) -> io::Result<()> {
    let mark = path.join(CREATED_MARK);
    if !mark.try_exists()? {
        return Ok(());
    }
    let files = if_exists(fs::read_dir(path.join("state")))?;
    if files.is_some_and(|mut files| files.next().is_some()) {
        return Ok(());
    }
    Err(io::Error::other(format!(
        "the database directory `state` is missing or empty: put it back. If it is lost, delete {}, start with empty \
         storage, and run `dgate restore` with a backup. In a cluster, replace this node instead",
        mark.display()
    )))
}

/// Fails if a marked store's files contain no pages.
pub(super) fn check_content(state_dir: &Path, pages: &PageTable) -> Result<(), OpenFailure> {
    if pages.all.is_empty() && parent(state_dir).join(CREATED_MARK).try_exists()? {
        return Err(OpenFailure::Damaged(
            "the database files have lost their content".to_owned(),
        ));
    }
    Ok(())
}
