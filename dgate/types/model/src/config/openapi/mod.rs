//! Loads the `openapi` plugin's OpenAPI document from a configuration or bundle.
//!
//! Like a module's source, the document can come from a file, and `${…}` is not expanded in it. A
//! file is stored as JSON text, which keeps the order of its fields and takes a fraction of the
//! memory of a tree.

mod error;
mod references;
mod summary;
mod syntax;

pub use error::{DocumentError, LoadError};
pub use references::{Embedded, embed_references};
pub use summary::summarize;
pub use syntax::{parse, to_text};

use crate::input::{Diagnostic, Node, PluginUse, Span, Value};
use dgate_core::content::keep_in_project;
use serde_json::Value as Json;
use sha2::{Digest, Sha256};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

/// The `contentMediaType` of the plugin's `document` field.
pub const MEDIA_TYPE: &str = "application/openapi+yaml";
/// The size limit of a document with all its references.
pub const MAX_BYTES: usize = 16 << 20;
/// The resources that list plugins.
pub(super) const PLUGIN_OWNERS: [&str; 3] = ["namespaces", "services", "routes"];

/// Returns a hash of eight hexadecimal digits that is stable across releases.
pub fn digest(text: &str) -> String {
    data_encoding::HEXLOWER.encode(&Sha256::digest(text)[..4])
}

/// Reads a document with its references. Returns its JSON text and the other files.
///
/// # Errors
/// The file is unreadable, malformed or too large.
pub fn load(path: &Path) -> Result<(String, Vec<PathBuf>), LoadError> {
    let in_file = |cause: DocumentError| LoadError {
        path: path.to_owned(),
        cause,
    };
    let mut root = syntax::read(path).map_err(in_file)?;
    let embedded = embed_references(path, &mut root).map_err(in_file)?;
    Ok((to_text(&root), embedded.files))
}

/// Converts the value of `document` to JSON text, because plugins have no YAML parser.
///
/// # Errors
/// The text is malformed or too large.
pub fn normalize(document: &Json) -> Result<Json, DocumentError> {
    Ok(match document {
        Json::Object(_) => document.to_string().into(),
        Json::String(text) if text.len() > MAX_BYTES => return Err(DocumentError::TooLarge),
        Json::String(text) if !syntax::is_json(text) => to_text(&parse(text)?).into(),
        _ => document.clone(),
    })
}

/// Returns whether the map with this `name` at `pointer` is an `openapi` plugin entry.
pub(super) fn is_entry(name: Option<&str>, pointer: &str) -> bool {
    if name != Some(PluginUse::OPENAPI) {
        return false;
    }
    let pointer = pointer.strip_prefix("/resources").unwrap_or(pointer);
    match Vec::from_iter(pointer.split('/').skip(1))[..] {
        [list, _, "plugins", _] => PLUGIN_OWNERS.contains(&list),
        ["proxy", "plugins", _] | ["plugins", _] => true,
        _ => false,
    }
}

/// Calls `visit` on a node, temporarily removing the OpenAPI document if the node is an `openapi`
/// plugin entry.
pub(super) fn without_document(node: &mut Node, pointer: &str, visit: impl FnOnce(&mut Node)) {
    let mut detached = None;
    if is_entry(node.get("name").and_then(Node::as_str), pointer) {
        detached = node
            .at_mut("/config/document")
            .map(|document| std::mem::replace(&mut document.value, Value::Null));
    }
    visit(node);
    if let Some(value) = detached
        && let Some(document) = node.at_mut("/config/document")
    {
        document.value = value;
    }
}

/// Replaces each `document_file` in a bundle with `document`, and adds the paths to `files`.
pub(super) fn inline_in_bundle(
    bundle: &mut Node,
    dir: &dyn Fn(Span) -> PathBuf,
    files: &mut BTreeMap<String, PathBuf>,
) -> Vec<Diagnostic> {
    let mut errors = Vec::new();
    for list in PLUGIN_OWNERS {
        for (at, owner) in items_at(bundle, &format!("/{list}")).iter_mut().enumerate() {
            let found = inline_in_owner(owner, dir, files).into_iter();
            errors.extend(found.map(|error| error.below(&format!("/{list}/{at}"))));
        }
    }
    errors
}

/// Like [`inline_in_bundle`], for a map with `plugins`.
pub(super) fn inline_in_owner(
    owner: &mut Node,
    dir: &dyn Fn(Span) -> PathBuf,
    files: &mut BTreeMap<String, PathBuf>,
) -> Vec<Diagnostic> {
    let mut errors = Vec::new();
    for (at, entry) in items_at(owner, "/plugins").iter_mut().enumerate() {
        if entry.get("name").and_then(Node::as_str) != Some(PluginUse::OPENAPI) {
            continue;
        }
        let Some(config) = entry.at_mut("/config") else {
            continue;
        };
        let Some(Node {
            span,
            value: Value::String(name),
        }) = config.get("document_file").cloned()
        else {
            continue;
        };
        let path = dir(span).join(name);
        let loaded = if config
            .get("document")
            .is_some_and(|node| node.value != Value::Null)
        {
            Err("`document_file` and `document` are both set: remove one of them".to_owned())
        } else {
            load(&path).map_err(|error| error.to_string())
        };
        match loaded {
            Ok((text, others)) => {
                config.retain(|name, _| name != "document_file");
                config.set(
                    &["document"],
                    Node {
                        span,
                        value: Value::String(text),
                    },
                );
                for path in others.into_iter().chain([path]) {
                    keep_in_project(&path, &dir(span));
                    // The key is not a JSON pointer, because no field contains a file's exact text.
                    files.insert(format!("openapi:{}", path.display()), path);
                }
            }
            Err(detail) => errors.push(Diagnostic::new(
                format!("/plugins/{at}/config/document_file"),
                span,
                detail,
            )),
        }
    }
    errors
}

fn items_at<'a>(node: &'a mut Node, pointer: &str) -> &'a mut [Node] {
    match node.at_mut(pointer).map(|list| &mut list.value) {
        Some(Value::List(items)) => items,
        _ => &mut [],
    }
}
