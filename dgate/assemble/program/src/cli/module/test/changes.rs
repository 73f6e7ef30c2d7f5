//! Decides which test files `--watch` runs again.
//!
//! File events only start a comparison of the source files' sizes and times. A report or a log in
//! the same folder therefore never causes another run.

use super::discovery::walk;
use super::results::FileResult;
use crate::cli::module::show::is_variables_file;
use dgate_cli::bundler::extension;
use dgate_js::ModuleFile;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

/// The size and modification time of each file that could affect a test, by canonical path.
#[derive(Default)]
pub(super) struct FileVersions {
    files: BTreeMap<PathBuf, (u64, Option<SystemTime>)>,
    /// The folders in which files were searched.
    pub(super) folders: BTreeSet<PathBuf>,
}

impl FileVersions {
    /// Reads the files below `roots`, the known inputs, and the files beside those and in the
    /// working directory.
    pub(super) fn read(roots: &[PathBuf], results: &[FileResult]) -> Self {
        let mut versions = Self::default();
        versions.folders.extend(std::env::current_dir());
        for root in roots {
            // A missing folder is reported when the tests are searched.
            let _ = walk(root, &mut |path, is_folder| {
                let folder = if is_folder { Some(path) } else { path.parent() };
                let folder = folder.and_then(|folder| folder.canonicalize().ok());
                versions.folders.extend(folder);
            });
        }
        let inputs: BTreeSet<_> = results.iter().flat_map(canonical_inputs).collect();
        let input_folders = inputs.iter().filter_map(|input| input.parent());
        versions.folders.extend(input_folders.map(Path::to_owned));
        let entries = versions.folders.iter().flat_map(std::fs::read_dir);
        for entry in entries.flatten().flatten() {
            let path = entry.path();
            if (is_code(&path) || is_settings(&path) || inputs.contains(&path))
                && let Ok(metadata) = std::fs::metadata(&path)
            {
                let version = (metadata.len(), metadata.modified().ok());
                versions.files.insert(path, version);
            }
        }
        versions
    }

    /// Adds the folders that a run has revealed. Known files keep their earlier version, so that a
    /// change during the run is still noticed.
    pub(super) fn add_new_inputs(&mut self, later: Self, results: &[FileResult]) {
        let inputs: BTreeSet<_> = results.iter().flat_map(canonical_inputs).collect();
        let input_folders = inputs.iter().filter_map(|input| input.parent());
        let revealed: BTreeSet<_> = input_folders
            .filter(|folder| !self.folders.contains(*folder))
            .collect();
        for (path, version) in later.files {
            if inputs.contains(&path) || path.parent().is_some_and(|at| revealed.contains(at)) {
                self.files.entry(path).or_insert(version);
            }
        }
        self.folders.extend(later.folders);
    }

    /// The files that were created, changed or deleted since `earlier`.
    pub(super) fn changes_since(&self, earlier: &Self) -> BTreeSet<PathBuf> {
        let all = self.files.keys().chain(earlier.files.keys());
        let changed = all.filter(|path| self.files.get(*path) != earlier.files.get(*path));
        // A folder that no test uses any more has not changed.
        let changed = changed.filter(|path| self.files.contains_key(*path) || !path.exists());
        changed.cloned().collect()
    }
}

/// Whether changes may alter a file's results. A failed file may depend on files that it could not
/// load, and settings such as a wrangler file apply to all tests.
pub(super) fn is_affected(result: &FileResult, changes: &BTreeSet<PathBuf>) -> bool {
    let has_failed = result.cases.iter().any(|case| case.outcome.is_failure());
    has_failed
        || changes.iter().any(|path| is_settings(path))
        || result.inputs.iter().any(|input| {
            let input = input.canonicalize().ok();
            input.is_none_or(|input| changes.contains(&input))
        })
}

fn canonical_inputs(result: &FileResult) -> impl Iterator<Item = PathBuf> {
    result.inputs.iter().flat_map(|input| input.canonicalize())
}

fn is_code(path: &Path) -> bool {
    ModuleFile::ENTRIES.contains(&extension(path))
}

fn is_settings(path: &Path) -> bool {
    matches!(extension(path), "json" | "jsonc" | "toml" | "yaml" | "yml") || is_variables_file(path)
}
