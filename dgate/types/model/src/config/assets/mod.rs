//! Loads static assets from disk. Each module's `assets.directory` in a bundle is replaced with
//! `files` and `contents`, so no other code needs to handle directories.

mod ignore;

use crate::input::{Diagnostic, Node, Span, Value, text};
use crate::resource::{Assets, MAX_ASSET_FILES, MAX_ASSETS, MAX_RULES};
use dgate_core::content::{is_private_file, is_project_file};
use ignore::IgnoreList;
use serde_json::json;
use std::collections::{BTreeMap, HashSet};
use std::io;
use std::path::{Path, PathBuf};

const IGNORE_FILE: &str = ".assetsignore";

/// Files that are ignored by default, in addition to hidden files, in case the assets directory is
/// the project root. `!NAME` in the ignore file overrides an entry.
const DEFAULT_IGNORES: &str =
    "/_headers\n/_redirects\n/dgate.yaml\n/wrangler.json\n/wrangler.jsonc\n/wrangler.toml";

/// The maximum number of directory entries revisited through symbolic links. Links can multiply the
/// entries exponentially, and empty directories never trigger the file limit.
const MAX_REPEATED_ENTRIES: usize = 2 * MAX_ASSET_FILES;

/// The key prefix for asset paths in a bundle's map of input files.
const KEY_PREFIX: &str = "asset ";

/// Returns whether a bundle's input files include an assets directory.
pub fn has_assets(files: &BTreeMap<String, PathBuf>) -> bool {
    files.keys().any(|key| key.starts_with(KEY_PREFIX))
}

/// Replaces each `assets.directory` with its contents. `dir` returns the base directory for a
/// relative path at a given position.
///
/// Every file that was read, and one path in each directory, is added to `files` so that it can be
/// watched. These keys are not JSON pointers.
///
/// Returns the errors, with pointers from the root of the bundle.
pub fn inline_assets(
    bundle: &mut Node,
    dir: &dyn Fn(Span) -> PathBuf,
    files: &mut BTreeMap<String, PathBuf>,
) -> Vec<Diagnostic> {
    let mut errors = Vec::new();
    let Some(Value::List(modules)) = bundle.at_mut("/modules").map(|list| &mut list.value) else {
        return errors;
    };
    for (at, module) in modules.iter_mut().enumerate() {
        let Some(assets) = module.at_mut("/assets") else {
            continue;
        };
        let Some(directory) = assets.get("directory").cloned() else {
            continue;
        };
        assets.retain(|name, _| name != "directory");
        let loaded = match directory.as_str() {
            None if directory.value == Value::Null => continue,
            None | Some("") => Err("`directory` must be the path of a folder".to_owned()),
            Some(_) if assets.get("files").is_some() => {
                Err("`directory` and `files` are both set: remove one of them".to_owned())
            }
            Some(path) => load_directory(assets, &dir(directory.span).join(path), files),
        };
        if let Err(detail) = loaded {
            let pointer = format!("/modules/{at}/assets/directory");
            errors.push(Diagnostic::new(pointer, directory.span, detail));
        }
    }
    errors
}

/// Populates `assets` from the directory `root`. Adds the paths to watch to `files`.
fn load_directory(
    assets: &mut Node,
    root: &Path,
    files: &mut BTreeMap<String, PathBuf>,
) -> Result<(), String> {
    // Normalize away `.` components for cleaner error messages.
    let root: PathBuf = root.components().collect();
    if !root.is_dir() {
        let root = root.display();
        return Err(format!(
            "the folder {root} does not exist: build the project first, or correct `directory`"
        ));
    }
    let ignore_file = root.join(IGNORE_FILE);
    let patterns = read_if_exists(&ignore_file)?;
    if patterns.is_none() && root.join("_worker.js").exists() {
        return Err(format!(
            "{} would be public: list `_worker.js` in {}, or create an empty ignore file to publish it",
            root.join("_worker.js").display(),
            ignore_file.display()
        ));
    }
    let patterns = patterns.unwrap_or_default();
    let ignored = IgnoreList::parse(&format!("{DEFAULT_IGNORES}\n{patterns}"));
    let mut listing = Listing {
        ignored: ignored.map_err(|error| path_error(&ignore_file, error))?,
        files: Vec::new(),
        watched_paths: Vec::new(),
        ancestors: Vec::new(),
        listed_folders: HashSet::new(),
        repeated_entries: 0,
    };
    for field in ["headers", "redirects"] {
        let file = root.join(format!("_{field}"));
        if let Some(rules) = read_rules_file(&file)? {
            assets.set(&[field], Node::new(Value::String(rules)));
        }
        listing.watched_paths.push(file);
    }
    listing.add_folder(&root, &root, "")?;
    let found = listing.read()?;
    assets.set(&["files"], Node::from_json(&json!(found.files)));
    assets.set(&["contents"], Node::from_json(&found.contents.to_json()));
    for input in listing.watched_paths {
        files.insert(format!("{KEY_PREFIX}{}", input.display()), input);
    }
    Ok(())
}

/// Reads `_headers` or `_redirects`, unless it is too large to be valid in any encoding. UTF-16
/// takes up to twice the bytes, plus a byte order mark.
fn read_rules_file(path: &Path) -> Result<Option<String>, String> {
    let size = path.metadata().map_or(0, |metadata| metadata.len());
    if size > 2 * MAX_RULES.bytes() + 2 {
        let detail = format!("the file is larger than {MAX_RULES}: remove rules");
        return Err(path_error(path, detail));
    }
    read_if_exists(path)
}

fn read_if_exists(path: &Path) -> Result<Option<String>, String> {
    if !path.is_file() {
        return Ok(None);
    }
    let read = || -> io::Result<String> { Ok(text::decode(&std::fs::read(path)?)?.into_owned()) };
    read().map(Some).map_err(|error| path_error(path, error))
}

fn path_error(path: &Path, error: impl std::fmt::Display) -> String {
    format!("{}: {error}", path.display())
}

/// The files of a folder that are not ignored.
struct Listing {
    ignored: IgnoreList,
    files: Vec<ListedFile>,
    /// The paths to watch for changes.
    watched_paths: Vec<PathBuf>,
    /// The canonical paths of the directories being traversed, starting with the root.
    ancestors: Vec<PathBuf>,
    /// The canonical paths of all visited directories.
    listed_folders: HashSet<PathBuf>,
    /// The number of entries in directories that were visited again through a link.
    repeated_entries: usize,
}

struct ListedFile {
    /// The URL path, without percent-encoding.
    path: String,
    file: PathBuf,
    size: u64,
}

impl Listing {
    /// Adds a folder whose files are served below `prefix`. Links are followed.
    ///
    /// `folder` is the user-facing path. `resolved` is the same location with its parents' links
    /// resolved, which avoids following them again for every entry.
    fn add_folder(&mut self, folder: &Path, resolved: &Path, prefix: &str) -> Result<(), String> {
        let canonical = resolved
            .canonicalize()
            .map_err(|error| path_error(folder, error))?;
        if self.ancestors.contains(&canonical) {
            return Err(path_error(
                folder,
                "links form a loop here: remove one, or list it in `.assetsignore`",
            ));
        }
        let is_repeated = !self.listed_folders.insert(canonical.clone());
        let entries = canonical
            .read_dir()
            .map_err(|error| path_error(folder, error))?;
        self.ancestors.push(canonical);
        self.watched_paths.push(folder.join(IGNORE_FILE));
        for entry in entries {
            let entry = entry.map_err(|error| path_error(folder, error))?;
            self.repeated_entries += usize::from(is_repeated);
            if self.repeated_entries > MAX_REPEATED_ENTRIES {
                let detail = format!(
                    "links repeat more than {MAX_REPEATED_ENTRIES} files and folders: remove some, or list them in `.assetsignore`"
                );
                return Err(path_error(folder, detail));
            }
            let path = format!("{prefix}/{}", entry.file_name().to_string_lossy());
            self.add_entry(folder.join(entry.file_name()), &entry.path(), path)?;
        }
        self.ancestors.pop();
        Ok(())
    }

    fn add_entry(&mut self, file: PathBuf, resolved: &Path, path: String) -> Result<(), String> {
        if self.ignored.ignores(&path, resolved.is_dir()) || is_private_file(resolved) {
            return Ok(());
        }
        let metadata = match resolved.metadata() {
            Ok(metadata) => metadata,
            // Skip dangling links, such as an editor's lock file.
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            Err(error) => return Err(path_error(&file, error)),
        };
        if !self.ignored.includes(&path) {
            let root = self.ancestors.first();
            if root.is_some_and(|root| is_project_file(resolved, root)) {
                return Ok(());
            }
            if resolved.is_symlink() {
                self.check_link(&file, resolved, &path)?;
            }
        }
        if metadata.is_dir() {
            return self.add_folder(&file, resolved, &path);
        }
        if !metadata.is_file() {
            return Ok(());
        }
        if self.files.len() == MAX_ASSET_FILES {
            return Err(format!(
                "the folder has more than {MAX_ASSET_FILES} files, such as {}: list some in `.assetsignore`",
                file.display()
            ));
        }
        self.watched_paths.push(file.clone());
        let size = metadata.len();
        self.files.push(ListedFile { path, file, size });
        Ok(())
    }

    /// Rejects a link that leaves the folders being traversed, unless it leads to an npm package.
    fn check_link(&self, link: &Path, resolved: &Path, path: &str) -> Result<(), String> {
        let target = resolved
            .canonicalize()
            .map_err(|error| path_error(link, error))?;
        let is_inside = self.ancestors.iter().any(|dir| target.starts_with(dir));
        if is_inside || target.iter().any(|name| name == "node_modules") {
            return Ok(());
        }
        Err(format!(
            "the link {} points outside the assets folder, to {}: add the line `!{path}` to `{IGNORE_FILE}` to publish it, or `{path}` to skip it",
            link.display(),
            target.display()
        ))
    }

    /// Reads all files, unless they are too large.
    fn read(&mut self) -> Result<Assets, String> {
        let size: u64 = self.files.iter().map(|listed| listed.size).sum();
        if size > MAX_ASSETS.bytes() {
            self.files
                .sort_by_key(|listed| std::cmp::Reverse(listed.size));
            let describe = |listed: &ListedFile| {
                format!("{} ({} KiB)", listed.path, listed.size.div_ceil(1024))
            };
            let largest: Vec<_> = self.files.iter().take(5).map(describe).collect();
            return Err(format!(
                "the assets have {size} bytes, more than {MAX_ASSETS}: list some in `.assetsignore`; the largest are {}",
                largest.join(", ")
            ));
        }
        let mut assets = Assets::default();
        for listed in &self.files {
            let content =
                std::fs::read(&listed.file).map_err(|error| path_error(&listed.file, error))?;
            let hash = assets.contents.insert(content);
            assets.files.insert(listed.path.clone(), hash);
        }
        Ok(assets)
    }
}
