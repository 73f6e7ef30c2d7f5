//! A module's WebAssembly files. They are stored like [assets](super::Assets), but never served.
//!
//! A bundle lists its files in a comment, so a command that reads the bundle from disk finds them
//! beside it.

use super::assets::{AssetContents, MAX_ASSETS};
use super::{Spec, is_default};
use crate::input::source_map::COMMENT;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Value as Json, json};
use std::collections::BTreeMap;
use std::io::Read;
use std::path::{Path, PathBuf};

/// The built-in module through which a bundle gets its files.
pub const WASM_FILES_IMPORT: &str = "wasm:files";

/// The most files per module.
const MAX_FILES: usize = 100;

/// Starts the line of a bundle that continues with the JSON of `files`.
const LIST_COMMENT: &str = "\n// Bundled WebAssembly: ";

/// The WebAssembly files of a module. The commands that bundle a module set them.
#[non_exhaustive]
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct WasmFiles {
    /// Maps each file's name, such as `policy.wasm`, to its SHA-256 hash in hex.
    #[serde(skip_serializing_if = "is_default")]
    pub files: BTreeMap<String, String>,
    /// Maps each hash to its base64-encoded content, at most 32MiB before encoding together with the
    /// assets. Only exports and backups return this field. An update can omit contents that the
    /// module already has.
    #[serde(skip_serializing)]
    #[schemars(with = "BTreeMap<String, String>", extend("writeOnly" = true))]
    pub contents: AssetContents,
}

impl WasmFiles {
    /// Returns a message if `files` is invalid.
    pub(super) fn check(&self) -> Option<String> {
        let count = self.files.len();
        if count > MAX_FILES {
            return Some(format!(
                "there are {count} WebAssembly files, more than {MAX_FILES}: remove some imports"
            ));
        }
        let name = self.files.keys().find(|name| !is_file_name(name))?;
        Some(format!(
            "invalid name `{name}`: expected a name such as `policy.wasm`"
        ))
    }

    /// Serializes the files with their contents.
    pub fn to_json(&self) -> Json {
        json!({"files": self.files, "contents": self.contents.to_json()})
    }

    /// The name and the content of each file.
    pub fn named_contents(&self) -> impl Iterator<Item = (&str, &[u8])> {
        let files = self.files.iter();
        files.filter_map(|(name, hash)| Some((&**name, &**self.contents.get(hash)?)))
    }

    /// Reads a file, and returns its hash. The caller adds it to `files`.
    pub fn read_content(&mut self, path: &Path) -> Result<String, String> {
        let mut bytes = Vec::new();
        let file = std::fs::File::open(path);
        file.and_then(|file| file.take(MAX_ASSETS.bytes() + 1).read_to_end(&mut bytes))
            .map_err(|error| format!("{}: {error}", path.display()))?;
        if bytes.len() > MAX_ASSETS.as_usize() {
            return Err(format!("{} is larger than {MAX_ASSETS}", path.display()));
        }
        Ok(self.contents.insert(bytes))
    }

    /// Adds the list of files to a bundle that may use WebAssembly. It follows the code, so the
    /// source map stays valid.
    pub fn add_list(&self, bundle: &mut String) {
        if self.files.is_empty() && !bundle.contains("WebAssembly") {
            return;
        }
        let end = bundle.rfind(COMMENT).unwrap_or(bundle.len());
        bundle.insert_str(end, &format!("{LIST_COMMENT}{}\n", json!(self.files)));
    }

    /// Returns the files that a bundle lists, or `None` if it has no list.
    pub fn listed_in(bundle: &str) -> Option<BTreeMap<String, String>> {
        let (_, rest) = bundle.rsplit_once(LIST_COMMENT)?;
        serde_json::from_str(rest.lines().next()?).ok()
    }

    /// Reads the files that the bundle in `file` lists, and returns them with their paths.
    pub fn read_beside(file: &Path, bundle: &str) -> Result<(Option<Self>, Vec<PathBuf>), String> {
        let mut wasm = Self {
            files: Self::listed_in(bundle).unwrap_or_default(),
            ..Self::default()
        };
        if let Some(problem) = wasm.check() {
            return Err(problem);
        }
        let advice = "build the module again, and keep its .wasm files beside it";
        let mut paths = Vec::new();
        for (name, hash) in wasm.files.clone() {
            let path = file.with_file_name(name);
            let found = wasm.read_content(&path);
            if found.map_err(|error| format!("{error}: {advice}"))? != hash {
                return Err(format!(
                    "{} is from another build: {advice}",
                    path.display()
                ));
            }
            paths.push(path);
        }
        Ok(((!paths.is_empty()).then_some(wasm), paths))
    }
}

impl Spec {
    /// Returns the WebAssembly files if this is a module that has some.
    pub fn wasm(&self) -> Option<&WasmFiles> {
        match self {
            Self::Module(module) => module.wasm.as_deref(),
            _ => None,
        }
    }
}

fn is_file_name(name: &str) -> bool {
    name.len() <= 255 && name.ends_with(".wasm") && !name.contains(['/', '\\', '\0'])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_cannot_name_a_file_in_another_folder() {
        let bundle = format!("code{LIST_COMMENT}{{\"../other.wasm\":\"00\"}}\n");
        let error = WasmFiles::read_beside(Path::new("dist/app.js"), &bundle).unwrap_err();
        assert!(error.starts_with("invalid name `../other.wasm`"), "{error}");
    }
}
