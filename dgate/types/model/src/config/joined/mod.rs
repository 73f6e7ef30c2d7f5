//! Merges the input files of `dgate apply`, `diff` and `check` into one *bundle*: a map from each
//! resource kind to a list of resources. An *overlay* is a file of patches for those resources.
//!
//! A [`BundleReader`] reads the overlays first and then the files. It concatenates the resource
//! lists and applies the overlays before resolving variables and file references, so overridden
//! values need not be resolvable. Every value keeps a position that identifies its file
//! (`source_files.rs`).

mod folder;
mod mask;
mod overlay;
mod packed;
mod reader;
mod sensitive;
mod single_resource;
mod source_files;

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::path::Path;

use super::environment::{Environment, VariableUse};
use super::files::{Files, position_in_file};
use super::load::Problem;
use super::numbers::Variables;
use crate::input::{Diagnostic, DiagnosticKind, Node, Span, Value, steps};
use crate::resource::{Key, Kind};
use source_files::SourceFiles;

pub use folder::{FolderScan, expand_folders, scan_folder, skipped_global_plugins};
pub use mask::Mask;
pub use packed::PackedDocument;
pub use reader::{
    BundleReader, OnUnsetVariable, has_bundle, has_resources, has_settings, parse_without_documents,
};
pub use single_resource::is_get_output;

/// The error message for a `version` field in a bundle.
const MISPLACED_VERSION: &str = "unknown field `version`: it belongs to a configuration file, where resources are \
    under `resources`: move them there, or remove `version`";

/// The resources of several files.
pub struct JoinedBundle {
    /// All kinds except documents.
    pub bundle: Node,
    /// The files that were inlined into [`Self::bundle`].
    pub files: Files,
    pub documents: Vec<PackedDocument>,
    /// Pending type conversions and warnings, including warnings about omitted fields.
    pub variables: Variables,
    /// Whether one of the files is the output of `dgate get`.
    pub has_get_output: bool,
    /// The server settings in configuration files, such as `proxy.plugins`. They are not part of
    /// the bundle.
    pub skipped_settings: BTreeSet<String>,
    /// The entries of `proxy.plugins` in those files, with their variables unexpanded.
    pub global_plugins: Vec<serde_json::Value>,
    source_files: SourceFiles,
    uses: Vec<VariableUse>,
    /// The pointers of the resources whose sensitive field is omitted.
    omitted: BTreeSet<String>,
}

impl Default for JoinedBundle {
    fn default() -> Self {
        Self {
            bundle: Node::new(Value::Map(Vec::new())),
            files: Files::new(),
            documents: Vec::new(),
            variables: Variables::default(),
            has_get_output: false,
            skipped_settings: BTreeSet::new(),
            global_plugins: Vec::new(),
            source_files: SourceFiles::default(),
            uses: Vec::new(),
            omitted: BTreeSet::new(),
        }
    }
}

impl JoinedBundle {
    /// Returns the number of resources, including documents.
    pub fn count(&self) -> usize {
        let lists = Kind::EVERY
            .iter()
            .map(|kind| resources_of_kind(&self.bundle, *kind).len());
        lists.sum::<usize>() + self.documents.len()
    }

    /// The name of a file that is completely empty, without even a comment.
    pub fn empty_file(&self) -> Option<&Path> {
        self.source_files.empty_file()
    }

    /// Returns the tree that contains the value at `pointer`, and the pointer relative to that
    /// tree.
    fn containing_tree<'p>(&self, pointer: &'p str) -> (Cow<'_, Node>, &'p str) {
        let (item, rest) = split_resource_pointer(pointer);
        let at = item
            .strip_prefix("/documents/")
            .and_then(|at| at.parse().ok());
        match at.and_then(|at: usize| self.documents.get(at)) {
            Some(document) => (Cow::Owned(document.unpack()), rest),
            None => (Cow::Borrowed(&self.bundle), pointer),
        }
    }

    /// Resolves a diagnostic's pointer to a file and position. The pointer may also refer to a
    /// document.
    pub fn problem(&self, error: &Diagnostic) -> Problem {
        let (tree, pointer) = self.containing_tree(&error.pointer);
        let detail = match &*error.pointer {
            "/version" => MISPLACED_VERSION.to_owned(),
            _ => self.pointers_to_positions(&error.detail),
        };
        let problem = |file: Option<&Path>, span, detail: &str| Problem {
            diagnostic: Diagnostic::new(&error.pointer, span, detail).with_kind(error.kind.clone()),
            variable: None,
            file: file.map(Into::into),
        };
        if let Some((position, message)) = error.in_source() {
            if let Some(file) = self.files.get(&error.pointer) {
                return problem(Some(file), position, message);
            }
            if let Some(node) = tree.at(pointer)
                && let Some((file, start)) = self.source_files.find(node.span)
                && let Some(value) = node.as_str()
                && let Some(span) = position_in_file(&file.text, start, value, position)
            {
                return problem(Some(&file.path), span, message);
            }
        }
        // Report an unknown field at its key instead of its value.
        let key = if error.kind == DiagnosticKind::UnknownField {
            key_span(&tree, pointer)
        } else {
            None
        };
        let span = error
            .span
            .or(key)
            .or_else(|| tree.diagnose(pointer, "").span);
        match span.and_then(|span| self.source_files.find(span)) {
            Some((file, span)) => problem(Some(&file.path), span, &detail),
            None => problem(None, Span::NONE, &detail),
        }
    }

    /// Formats an error as `file:line:col: detail`. The position is omitted if it is unknown.
    pub fn format_error(&self, error: &Diagnostic) -> String {
        let Problem {
            diagnostic, file, ..
        } = self.problem(error);
        match file {
            Some(file) => diagnostic.render(&file.display().to_string()),
            None => diagnostic.to_string(),
        }
    }

    /// Formats each warning as one line.
    pub fn warning_lines(&self) -> Vec<String> {
        let line = |mut warning: Diagnostic| {
            warning.detail.insert_str(0, "warning: ");
            self.format_error(&warning)
        };
        super::reportable(&self.variables.warnings)
            .into_iter()
            .map(line)
            .collect()
    }

    /// Replaces pointers in a message (`first at /services/0`) with positions.
    fn pointers_to_positions(&self, detail: &str) -> String {
        let format_position = |word: &str| {
            let is_item = word.starts_with('/') && word.matches('/').count() == 2;
            if !is_item {
                return None;
            }
            let (tree, pointer) = self.containing_tree(word);
            let (file, span) = self.source_files.find(tree.at(pointer)?.span)?;
            Some(format!("{}:{}", file.path.display(), span.known()?))
        };
        let words = detail.split(' ');
        let words = words.map(|word| format_position(word).unwrap_or_else(|| word.to_owned()));
        words.collect::<Vec<_>>().join(" ")
    }
}

/// The position of the name of the field at `pointer`.
fn key_span(tree: &Node, pointer: &str) -> Option<Span> {
    let (parent, _) = pointer.rsplit_once('/')?;
    let name = steps(pointer).last()?;
    let (key, _) = tree.at(parent)?.entry(&name)?;
    key.span.known()
}

/// Splits a pointer into the resource's pointer and the remainder within that resource.
fn split_resource_pointer(pointer: &str) -> (&str, &str) {
    let third_slash = pointer.match_indices('/').nth(2);
    pointer.split_at(third_slash.map_or(pointer.len(), |(at, _)| at))
}

/// The resources of one kind in a bundle.
fn resources_of_kind(bundle: &Node, kind: Kind) -> &[Node] {
    match bundle.get(kind.plural()).map(|list| &list.value) {
        Some(Value::List(items)) => items,
        _ => &[],
    }
}

/// Looks up a kind by its plural name.
fn kind_from_plural(list: &str) -> Option<Kind> {
    Kind::EVERY.into_iter().find(|kind| kind.plural() == list)
}

/// Returns the key of an unvalidated resource. If `env` is given, variables in its names are
/// expanded.
pub fn resource_key(kind: Kind, item: &Node, env: Option<&Environment>) -> Option<Key> {
    let text = |field: &str| {
        let text = item.get(field)?.as_str()?;
        if let Some(env) = env
            && text.contains("${")
            && let Some(expanded) = env.expanded(text)
        {
            return Some(expanded);
        }
        Some(text.to_owned())
    };
    let namespace = text("namespace").unwrap_or_else(crate::resource::default_namespace);
    Some(match kind {
        Kind::Namespace => Key::namespace(&text("name")?),
        Kind::Document => Key::document(&namespace, &text("collection")?, &text("id")?),
        _ => Key::new(kind, namespace, text("name")?),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn joined(files: &[(&str, &str)]) -> Option<JoinedBundle> {
        let env = Environment::default();
        let mut reader = BundleReader::new(&env);
        for (name, text) in files {
            reader.file(Path::new(name), text.as_bytes());
        }
        reader.finish(OnUnsetVariable::Reject).ok()
    }

    #[test]
    fn joins_lists_and_maps_errors_to_their_files() {
        let a = "services:\n  - name: a\n    urls: []\n";
        let b = "version: 1\nresources:\n  services:\n    - name: b\n      urls: [x]\n      nmae: 1\n  routes: []\n";
        let joined = joined(&[("a.yaml", a), ("b.yaml", b)]).unwrap();
        let expected = json!({
            "services": [{"name": "a", "urls": []}, {"name": "b", "urls": ["x"], "nmae": 1}], "routes": [],
        });
        assert_eq!(joined.bundle.to_json(), expected);
        assert_eq!(joined.count(), 2);
        for (pointer, detail, line) in [
            ("/services/0/urls", "too few", "a.yaml:3:11: too few"),
            ("/services/1/urls/0", "no URL", "b.yaml:5:14: no URL"),
            ("/services/1/tls/x", "wrong", "b.yaml:4:7: wrong"),
            (
                "/services/1",
                "twice, first at /services/0",
                "b.yaml:4:7: twice, first at a.yaml:2:5",
            ),
            ("/routes", "wrong", "b.yaml:7:11: wrong"),
            ("/nowhere", "wrong", "wrong (at /nowhere)"),
            ("", "wrong", "wrong"),
        ] {
            let error = Diagnostic::new(pointer, Span::NONE, detail);
            assert_eq!(joined.format_error(&error), line);
        }
        let unknown = Diagnostic::new("/services/1/nmae", Span::NONE, "what?")
            .with_kind(DiagnosticKind::UnknownField);
        assert_eq!(joined.format_error(&unknown), "b.yaml:6:7: what?");
    }

    #[test]
    fn rejects_invalid_bundles_and_files_without_resources() {
        for text in ["services: {}", "version: 1\nproxy: {}\n", "- a\n", "text\n"] {
            assert!(joined(&[("x", text)]).is_none(), "{text}");
        }
    }
}
