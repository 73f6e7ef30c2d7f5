//! Treats a module's assets and WebAssembly files alike, wherever contents are stored, sent or
//! omitted.

use super::Spec;
use super::assets::{AssetContents, MAX_ASSETS};
use serde_json::Value as Json;
use std::collections::BTreeMap;

/// The fields of a module that have `files` and `contents`.
pub const FILE_FIELDS: [&str; 2] = ["assets", "wasm"];

/// One of the [`FILE_FIELDS`].
pub struct FileSet<'a, Contents> {
    pub field: &'static str,
    /// The hash for each name.
    pub files: &'a BTreeMap<String, String>,
    pub contents: Contents,
}

impl<'a, Contents> FileSet<'a, Contents> {
    fn all(
        sets: [Option<(&'a BTreeMap<String, String>, Contents)>; 2],
    ) -> impl Iterator<Item = Self> {
        FILE_FIELDS
            .into_iter()
            .zip(sets)
            .filter_map(|(field, set)| {
                let (files, contents) = set?;
                Some(Self {
                    field,
                    files,
                    contents,
                })
            })
    }
}

impl Spec {
    /// Returns the assets and the WebAssembly files of a module.
    pub fn file_sets(&self) -> impl Iterator<Item = FileSet<'_, &AssetContents>> {
        let Self::Module(module) = self else {
            return FileSet::all([None, None]);
        };
        FileSet::all([
            module.assets.as_ref().map(|a| (&a.files, &a.contents)),
            module.wasm.as_ref().map(|w| (&w.files, &w.contents)),
        ])
    }

    /// The mutable version of [`Self::file_sets`].
    pub fn file_sets_mut(&mut self) -> impl Iterator<Item = FileSet<'_, &mut AssetContents>> {
        let Self::Module(module) = self else {
            return FileSet::all([None, None]);
        };
        let assets = module.assets.as_deref_mut();
        let wasm = module.wasm.as_deref_mut();
        FileSet::all([
            assets.map(|a| (&a.files, &mut a.contents)),
            wasm.map(|w| (&w.files, &mut w.contents)),
        ])
    }

    fn contents(&self, field: &str) -> Option<&AssetContents> {
        let mut sets = self.file_sets();
        sets.find(|set| set.field == field).map(|set| set.contents)
    }

    /// The size of the contents of all files, in bytes.
    pub fn size_of_files(&self) -> usize {
        self.file_sets().map(|set| set.contents.size()).sum()
    }

    /// Copies the contents that an update omitted from the stored version.
    pub(super) fn keep_contents(&mut self, stored: &Self) {
        for set in self.file_sets_mut() {
            if let Some(stored) = stored.contents(set.field) {
                set.contents.copy_from(stored, set.files.values());
            }
        }
    }

    /// Removes the contents that the stored version already contains, so an update need not carry
    /// them.
    pub fn omit_stored_contents(&mut self, stored: &Self) {
        for set in self.file_sets_mut() {
            if let Some(stored) = stored.contents(set.field) {
                set.contents.retain(|hash| stored.get(hash).is_none());
            }
        }
    }

    /// Removes the contents that no file refers to.
    pub(super) fn drop_unused_contents(&mut self) {
        for set in self.file_sets_mut() {
            let all = std::mem::take(set.contents);
            set.contents.copy_from(&all, set.files.values());
        }
    }

    /// Returns a pointer and a message if a file's content is missing or the files are too large.
    /// Call this after merging in the stored contents.
    pub fn files_problem(&self) -> Option<(String, String)> {
        let mut size = 0;
        for set in self.file_sets() {
            let is_wasm = set.field == "wasm";
            let mut files = set.files.iter();
            let missing = files.find(|(_, hash)| set.contents.get(hash).is_none());
            size += set.contents.size();
            let detail = match missing {
                Some((name, _)) if is_wasm => format!(
                    "the content of `{name}` is neither in `contents` nor in the stored module: send the module with its `source_file`, or from an export"
                ),
                Some((path, _)) => format!(
                    "the content of the asset `{path}` is neither in `contents` nor in the stored module: send the module with its `directory`, or from an export"
                ),
                None if size <= MAX_ASSETS.as_usize() => continue,
                None if is_wasm => format!(
                    "the WebAssembly files and the assets have {size} bytes, more than {MAX_ASSETS}: split the module"
                ),
                None => format!(
                    "the assets have {size} bytes, more than {MAX_ASSETS}: serve large files from a service, or with the plugin `files`"
                ),
            };
            return Some((format!("/{}/files", set.field), detail));
        }
        None
    }

    /// Serializes the declared fields together with the contents of files, for exports.
    pub fn to_json_with_files(&self) -> Json {
        let mut json = self.to_json();
        for set in self.file_sets() {
            json[set.field]["contents"] = set.contents.to_json();
        }
        json
    }
}
