//! Recursively finds the YAML files in a directory.

use std::collections::{HashSet, VecDeque};
use std::path::{Path, PathBuf};
use std::{fs, io};

use super::super::load::ConfigError;
use crate::input::Format;

/// The maximum number of directory entries to scan. A larger directory was probably given by
/// mistake.
const MAX_ENTRIES: usize = 200_000;

/// Replaces each directory in `paths` with its YAML files, sorted by path. Skips files that are
/// listed explicitly in `paths` or `except`, or were already found through another path.
///
/// # Errors
/// Fails if a directory is unreadable, contains a broken link, or contains no YAML files.
pub fn expand_folders(paths: &[PathBuf], except: &[PathBuf]) -> Result<Vec<PathBuf>, ConfigError> {
    let is_folder = |path: &Path| path != Path::new("-") && path.is_dir();
    let explicit_files = paths.iter().chain(except).filter(|path| !is_folder(path));
    let mut seen: HashSet<_> = explicit_files
        .filter_map(|path| path.canonicalize().ok())
        .collect();
    let mut expanded_paths = Vec::new();
    for path in paths {
        if !is_folder(path) {
            expanded_paths.push(path.clone());
            continue;
        }
        let found = files_in(path)?;
        if found.is_empty() {
            return Err(read_error(path)(io::Error::other(
                "the folder has no .yaml or .yml file",
            )));
        }
        let start = expanded_paths.len();
        let new = found
            .into_iter()
            .filter(|(_, canonical)| seen.insert(canonical.clone()));
        expanded_paths.extend(new.map(|(file, _)| file));
        expanded_paths[start..].sort();
    }
    Ok(expanded_paths)
}

/// Returns each YAML file with its canonical path. Symbolic links come last, so that deduplication
/// prefers a file's direct path.
fn files_in(root: &Path) -> Result<Vec<(PathBuf, PathBuf)>, ConfigError> {
    let mut files = Vec::new();
    let mut visited = HashSet::new();
    let mut count = 0;
    let mut pending = VecDeque::from([root.to_owned()]);
    let canonical_root = root.canonicalize().map_err(read_error(root))?;
    while let Some(path) = pending.pop_front() {
        let is_yaml = Format::from_path(&path) == Some(Format::Yaml);
        // A broken link is an error, because skipping a linked directory would make `--owner`
        // delete its resources.
        let canonical = path.canonicalize().map_err(|error| {
            if path.is_symlink() {
                io::Error::other(format!(
                    "a broken link: restore its target, or remove it: {error}"
                ))
            } else {
                error
            }
        });
        let canonical = canonical.map_err(read_error(&path))?;
        if !canonical.is_dir() {
            if is_yaml && !canonical.is_file() {
                return Err(read_error(&path)(io::Error::other(
                    "not a regular file: pass its path explicitly",
                )));
            }
            if is_yaml {
                files.push((path, canonical));
            }
            continue;
        }
        // Following a link to an ancestor would include all of the root's siblings.
        let is_parent = canonical != canonical_root && canonical_root.starts_with(&canonical);
        if is_parent || !visited.insert(canonical) {
            continue;
        }
        let entries = fs::read_dir(&path).and_then(Iterator::collect::<io::Result<Vec<_>>>);
        let mut entries = entries.map_err(read_error(&path))?;
        count += entries.len();
        if count > MAX_ENTRIES {
            let cause = format!(
                "the folder has more than {MAX_ENTRIES} files: specify the folder that contains the bundles"
            );
            return Err(read_error(root)(io::Error::other(cause)));
        }
        entries.sort_by_cached_key(fs::DirEntry::file_name);
        for entry in entries {
            // This also skips a Kubernetes ConfigMap's `..data` directory, whose files are linked
            // from its parent.
            let name = entry.file_name();
            if name.as_encoded_bytes().starts_with(b".") || name == "node_modules" {
                continue;
            }
            let child = if path == Path::new(".") {
                PathBuf::from(name)
            } else {
                path.join(name)
            };
            if entry.file_type().is_ok_and(|kind| kind.is_symlink()) {
                pending.push_back(child)
            } else {
                pending.push_front(child)
            }
        }
    }
    Ok(files)
}

fn read_error(path: &Path) -> impl FnOnce(io::Error) -> ConfigError {
    move |source| ConfigError::Read {
        path: path.to_owned(),
        source,
    }
}
