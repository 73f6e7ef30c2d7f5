//! A module's static assets: a manifest that maps paths to hashes, and the file contents for each
//! hash.
//!
//! Only the manifest is serialized by default, which keeps responses, diffs and the input to the
//! state hash small. The contents are included wherever a complete copy of the module is needed: in
//! the cluster log, backups and exports.

use super::{Spec, is_default};
use data_encoding::{BASE64, HEXLOWER};
use dgate_core::units::Size;
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Deserializer, Serialize, de};
use serde_json::Value as Json;
use sha2::{Digest, Sha256};
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

/// The maximum total size of a module's assets and WebAssembly files. It ensures that their base64
/// form and the largest allowed source fit within the default `admin.max_body`.
pub const MAX_ASSETS: Size = Size::mib(32);

/// The maximum number of asset files per module, matching Cloudflare's limit.
pub const MAX_ASSET_FILES: usize = 20_000;

/// Maximum size of `headers` and of `redirects`.
pub(crate) const MAX_RULES: Size = Size::mib(1);

/// Static files that take precedence over a module's request handler.
#[non_exhaustive]
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct Assets {
    /// The assets directory, relative to the file that declares the module. Valid only in files. It
    /// populates `files`, `contents`, `headers` and `redirects`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub directory: Option<String>,
    /// Name of the `env` binding whose `fetch` method returns the assets.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub binding: Option<String>,
    /// The canonical URL format for HTML pages. Default `auto-trailing-slash`.
    #[serde(skip_serializing_if = "is_default")]
    pub html_handling: HtmlHandling,
    /// How to respond when no file matches the path. Default `none`.
    #[serde(skip_serializing_if = "is_default")]
    pub not_found_handling: NotFoundHandling,
    /// Which requests go to the module even if a file matches: `true` for all, or a list of path
    /// patterns such as `/api/*` and `!/api/docs/*`. Default `false`.
    #[serde(skip_serializing_if = "is_default")]
    pub run_worker_first: RunWorkerFirst,
    /// The contents of the `_headers` file.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub headers: String,
    /// The contents of the `_redirects` file.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub redirects: String,
    /// Maps each file's path, such as `/index.html`, to its SHA-256 hash in hex.
    #[serde(skip_serializing_if = "is_default")]
    pub files: BTreeMap<String, String>,
    /// Maps each hash to its base64-encoded content, at most 32MiB before encoding. Only exports
    /// and backups return this field. An update can omit contents that the module already has.
    #[serde(skip_serializing)]
    #[schemars(with = "BTreeMap<String, String>", extend("writeOnly" = true))]
    pub contents: AssetContents,
}

/// The canonical URL format for HTML pages. Other forms of the URL redirect to it.
#[non_exhaustive]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum HtmlHandling {
    /// `/about` for `about.html`, and `/docs/` for `docs/index.html`.
    #[default]
    AutoTrailingSlash,
    /// URLs always end with a slash: `/about/` and `/docs/`.
    ForceTrailingSlash,
    /// URLs have no trailing slash: `/about` and `/docs`.
    DropTrailingSlash,
    /// URLs use the exact file name.
    None,
}

/// How to respond when no file matches the path.
#[non_exhaustive]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum NotFoundHandling {
    /// 404 without a body.
    #[default]
    None,
    /// 404 with the `404.html` of the nearest folder.
    #[serde(rename = "404-page")]
    NotFoundPage,
    /// 200 with `/index.html`.
    SinglePageApplication,
}

/// Selects the requests that go to the module even if a static asset matches.
#[non_exhaustive]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(untagged)]
pub enum RunWorkerFirst {
    /// Runs the module first for all requests (`true`) or for none (`false`).
    All(bool),
    /// Runs the module first for paths that match a pattern. A leading `!` makes a pattern an
    /// exclusion, and `*` matches any characters.
    Paths(Vec<String>),
}

impl Default for RunWorkerFirst {
    fn default() -> Self {
        Self::All(false)
    }
}

impl JsonSchema for RunWorkerFirst {
    fn inline_schema() -> bool {
        true
    }

    fn schema_name() -> Cow<'static, str> {
        "RunWorkerFirst".into()
    }

    fn json_schema(_: &mut SchemaGenerator) -> Schema {
        json_schema!({
            "type": ["boolean", "array"],
            "items": {"type": "string", "maxLength": 100},
            "maxItems": 100,
        })
    }
}

/// The contents of assets or WebAssembly files, indexed by hash.
#[derive(Clone, Default)]
pub struct AssetContents(BTreeMap<String, Arc<[u8]>>);

impl AssetContents {
    /// Stores a file's contents and returns their hash, for use in [`Assets::files`].
    pub fn insert(&mut self, content: impl Into<Arc<[u8]>>) -> String {
        let content = content.into();
        let hash = HEXLOWER.encode(&Sha256::digest(&content));
        self.0.insert(hash.clone(), content);
        hash
    }

    /// Returns the file contents with the given hash.
    pub fn get(&self, hash: &str) -> Option<&Arc<[u8]>> {
        self.0.get(hash)
    }

    /// Adds those of `hashes` that `other` has.
    pub(super) fn copy_from<'a>(&mut self, other: &Self, hashes: impl Iterator<Item = &'a String>) {
        for hash in hashes {
            if let Some(content) = other.get(hash) {
                self.0.insert(hash.clone(), content.clone());
            }
        }
    }

    pub(super) fn retain(&mut self, is_kept: impl Fn(&str) -> bool) {
        self.0.retain(|hash, _| is_kept(hash));
    }

    /// Returns the total size of the contents in bytes.
    pub fn size(&self) -> usize {
        self.0.values().map(|content| content.len()).sum()
    }

    /// Returns a JSON object that maps each hash to its base64-encoded content.
    pub(crate) fn to_json(&self) -> Json {
        let entries = self.0.iter();
        entries
            .map(|(hash, content)| (hash, BASE64.encode(content)))
            .collect()
    }
}

/// Always equal, because the hashes in [`Assets::files`] already distinguish two versions, even if
/// one was read without its contents.
impl PartialEq for AssetContents {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl fmt::Debug for AssetContents {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "AssetContents({} bytes)", self.size())
    }
}

impl<'de> Deserialize<'de> for AssetContents {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let mut contents = Self::default();
        for (hash, text) in BTreeMap::<String, String>::deserialize(deserializer)? {
            let invalid = |why: &str| de::Error::custom(format!("`{hash}` in `contents` {why}"));
            let content = BASE64.decode(text.as_bytes());
            let content = content.map_err(|_| invalid("has a value that is not base64"))?;
            // Contents are stored by hash and shared between modules, so an unverified hash would
            // let one author replace another's file.
            if contents.insert(content) != hash {
                return Err(invalid(
                    "is not the SHA-256 of its content in lower-case hex",
                ));
            }
        }
        Ok(contents)
    }
}

impl Assets {
    /// Validates the constraints that the schema cannot express. Returns `(field, message)` pairs.
    pub(super) fn check(&self) -> Vec<(&'static str, String)> {
        let mut errors = Vec::new();
        if self.directory.is_some() {
            let detail = "the gateway cannot read a `directory` on the client's machine: send the module with `dgate apply`, or set `files` and `contents`";
            errors.push(("directory", detail.to_owned()));
        }
        if self.files.len() > MAX_ASSET_FILES {
            let count = self.files.len();
            errors.push((
                "files",
                format!("there are {count} assets, more than {MAX_ASSET_FILES}: remove some files"),
            ));
        }
        if let Some(path) = self.files.keys().find(|path| !is_file_path(path)) {
            errors.push((
                "files",
                format!("invalid path `{path}`: expected a path such as `/css/site.css`"),
            ));
        }
        for (field, text) in [("headers", &self.headers), ("redirects", &self.redirects)] {
            if text.len() > MAX_RULES.as_usize() {
                errors.push((
                    field,
                    format!("`_{field}` is larger than {MAX_RULES}: remove rules"),
                ));
            }
        }
        if let Some(detail) = self.run_worker_first.problem() {
            errors.push(("run_worker_first", detail));
        }
        errors
    }
}

fn is_file_path(path: &str) -> bool {
    let Some(relative) = path.strip_prefix('/') else {
        return false;
    };
    relative
        .split('/')
        .all(|name| !matches!(name, "" | "." | ".."))
}

impl RunWorkerFirst {
    fn problem(&self) -> Option<String> {
        let Self::Paths(patterns) = self else {
            return None;
        };
        let is_valid = |pattern: &str| pattern.starts_with('/') || pattern.starts_with("!/");
        if let Some(pattern) = patterns.iter().find(|pattern| !is_valid(pattern)) {
            return Some(format!(
                "the pattern `{pattern}` must start with `/` or `!/`"
            ));
        }
        if patterns.iter().all(|pattern| pattern.starts_with('!')) {
            return Some("the list needs a pattern without `!`, such as `/*`".to_owned());
        }
        None
    }
}

impl Spec {
    /// Returns the static assets if this is a module with assets.
    pub fn assets(&self) -> Option<&Assets> {
        match self {
            Self::Module(module) => module.assets.as_deref(),
            _ => None,
        }
    }
}
