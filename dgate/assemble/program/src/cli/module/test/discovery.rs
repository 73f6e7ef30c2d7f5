//! Finds the test files in the paths of the command line.

use dgate_cli::bundler::{extension, is_test};
use dgate_js::ModuleFile;
use std::path::{Path, PathBuf};
use walkdir::{DirEntry, WalkDir};

/// Returns the test files in sorted order. A file that is passed explicitly may have any name.
pub(super) fn test_files(roots: &[PathBuf]) -> Result<Vec<PathBuf>, String> {
    let mut files = Vec::new();
    for root in roots {
        walk(root, &mut |path, is_folder| {
            if !is_folder && (path == root || is_test_file(path)) {
                files.push(path.strip_prefix("./").unwrap_or(path).to_owned());
            }
        })?;
    }
    files.sort();
    files.dedup();
    Ok(files)
}

/// Whether a file found by a folder search contains DGate tests.
fn is_test_file(path: &Path) -> bool {
    let stem = path.file_stem().unwrap_or_default().to_string_lossy();
    stem.ends_with(".test")
        && match extension(path) {
            "ts" | "js" => true,
            // Files such as `App.test.tsx` are usually front-end tests for another test runner.
            other => {
                ModuleFile::ENTRIES.contains(&other)
                    && dgate_model::config::text::read(path).is_ok_and(|source| is_test(&source))
            }
        }
}

/// Visits `path` and everything below it, except hidden folders and packages. `visit` also receives
/// whether a path is a folder.
pub(super) fn walk(path: &Path, visit: &mut dyn FnMut(&Path, bool)) -> Result<(), String> {
    let is_excluded = |entry: &DirEntry| {
        let name = entry.file_name().to_string_lossy();
        // A link may form a loop.
        entry.path_is_symlink()
            || entry.file_type().is_dir() && (name.starts_with('.') || name == "node_modules")
    };
    let entries = WalkDir::new(path).into_iter();
    for entry in entries.filter_entry(|entry| entry.depth() == 0 || !is_excluded(entry)) {
        let entry = entry.map_err(|error| {
            let file = error.path().unwrap_or(path).display();
            let cause = error.io_error().map(ToString::to_string);
            format!("{file}: {}", cause.unwrap_or_default())
        })?;
        visit(entry.path(), entry.path().is_dir());
    }
    Ok(())
}
