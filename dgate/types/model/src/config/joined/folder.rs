//! Recursively finds the YAML files in a directory.

use std::collections::{HashSet, VecDeque};
use std::path::{Path, PathBuf};
use std::{fs, io};

use serde_json::Value as Json;

use super::super::load::{ConfigError, has_default_name, read_file};
use super::reader::{has_resources, has_settings, parse_without_documents};
use crate::input::{Format, Node};

/// The maximum number of directory entries to scan. A larger directory was probably given by
/// mistake.
const MAX_ENTRIES: usize = 200_000;

/// The folders and YAML files of package managers.
const PACKAGE_MANAGER_NAMES: [&str; 3] = ["node_modules", "pnpm-lock.yaml", "pnpm-workspace.yaml"];

/// The result of searching a directory for YAML files.
#[derive(Default)]
pub struct FolderScan {
    /// The YAML files, sorted by path. A file that has several paths is listed once.
    pub files: Vec<PathBuf>,
    /// The directories that were searched.
    pub folders: Vec<PathBuf>,
    /// The first error. If there is one, `files` may be incomplete.
    pub error: Option<ConfigError>,
}

/// Replaces each directory in `paths` with its YAML files, sorted by path. Skips files that are
/// listed explicitly in `paths` or `except`, or were already found through another path.
///
/// # Errors
/// Fails if a directory is unreadable, contains a broken link, or contains no YAML files.
pub fn expand_folders(paths: &[PathBuf], except: &[PathBuf]) -> Result<Vec<PathBuf>, ConfigError> {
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
        let FolderScan {
            mut files, error, ..
        } = scan_folder(path);
        if let Some(error) = error {
            return Err(error);
        }
        if files.is_empty() {
            return Err(read_error(path)(io::Error::other(
                "the folder has no .yaml or .yml file: declare its modules and routes in a bundle, or run `dgate deploy` for a Cloudflare Worker",
            )));
        }
        if files.len() > 1 {
            files.retain(|file| !has_only_settings(file));
        }
        for file in files {
            if seen.insert(file.canonicalize().map_err(read_error(&file))?) {
                expanded_paths.push(file);
            }
        }
    }
    Ok(expanded_paths)
}

/// Returns the entries of `proxy.plugins` in the configuration files that [`expand_folders`] skips,
/// with their variables unexpanded.
pub fn skipped_global_plugins(paths: &[PathBuf]) -> Vec<Json> {
    let folders = paths.iter().filter(|path| is_folder(path));
    let files = folders.flat_map(|folder| scan_folder(folder).files);
    let mut plugins = Vec::new();
    for file in files.filter(|file| has_only_settings(file)) {
        let bytes = read_file(&file).unwrap_or_default();
        for tree in parse_without_documents(&file, &bytes).unwrap_or_default() {
            if let Some(Json::Array(listed)) = tree.at("/proxy/plugins").map(Node::to_json) {
                plugins.extend(listed);
            }
        }
    }
    plugins
}

fn is_folder(path: &Path) -> bool {
    path != Path::new("-") && path.is_dir()
}

/// Whether a file is a `dgate.yaml` without resources, which may be stored beside the bundles.
fn has_only_settings(file: &Path) -> bool {
    has_default_name(file)
        && read_file(file)
            .is_ok_and(|bytes| has_settings(file, &bytes) && !has_resources(file, &bytes))
}

/// Searches a directory recursively, and continues after errors.
pub fn scan_folder(root: &Path) -> FolderScan {
    let mut search = Search {
        canonical_root: root.canonicalize().unwrap_or_default(),
        pending: VecDeque::from([root.to_owned()]),
        ..Search::default()
    };
    while let Some(path) = search.pending.pop_front() {
        if let Err(error) = search.visit(&path) {
            search.scan.error.get_or_insert(read_error(&path)(error));
        }
        if search.entry_count > MAX_ENTRIES {
            let cause = format!(
                "the folder has more than {MAX_ENTRIES} files: specify the folder that contains the bundles"
            );
            search.scan.error = Some(read_error(root)(io::Error::other(cause)));
            break;
        }
    }
    search.scan.files.sort();
    search.scan
}

#[derive(Default)]
struct Search {
    scan: FolderScan,
    canonical_root: PathBuf,
    /// Symbolic links come last, so that a file is listed with its direct path.
    pending: VecDeque<PathBuf>,
    /// The canonical paths of the visited files and directories.
    visited: HashSet<PathBuf>,
    entry_count: usize,
}

impl Search {
    fn visit(&mut self, path: &Path) -> io::Result<()> {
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
        })?;
        if canonical.is_dir() {
            // Following a link to an ancestor would include all of the root's siblings.
            let is_parent =
                canonical != self.canonical_root && self.canonical_root.starts_with(&canonical);
            if !is_parent && self.visited.insert(canonical) {
                self.add_entries(path)?;
            }
        } else if is_yaml(path) {
            if !canonical.is_file() {
                return Err(io::Error::other(
                    "not a regular file: pass its path explicitly",
                ));
            }
            if self.visited.insert(canonical) {
                self.scan.files.push(path.to_owned());
            }
        }
        Ok(())
    }

    fn add_entries(&mut self, folder: &Path) -> io::Result<()> {
        let mut entries = fs::read_dir(folder)?.collect::<io::Result<Vec<_>>>()?;
        self.scan.folders.push(folder.to_owned());
        self.entry_count += entries.len();
        entries.sort_by_cached_key(fs::DirEntry::file_name);
        for entry in entries {
            // This also skips a Kubernetes ConfigMap's `..data` directory, whose files are linked
            // from its parent.
            let name = entry.file_name();
            if name.as_encoded_bytes().starts_with(b".")
                || PACKAGE_MANAGER_NAMES.iter().any(|skipped| name == *skipped)
            {
                continue;
            }
            let child = if folder == Path::new(".") {
                PathBuf::from(name)
            } else {
                folder.join(name)
            };
            match entry.file_type() {
                Ok(kind) if kind.is_symlink() => self.pending.push_back(child),
                Ok(kind) if kind.is_file() && !is_yaml(&child) => {}
                _ => self.pending.push_front(child),
            }
        }
        Ok(())
    }
}

fn is_yaml(path: &Path) -> bool {
    Format::from_path(path) == Some(Format::Yaml)
}

fn read_error(path: &Path) -> impl FnOnce(io::Error) -> ConfigError {
    move |source| ConfigError::Read {
        path: path.to_owned(),
        source,
    }
}
