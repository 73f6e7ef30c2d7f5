//! Marks a bundle as an Admin API export, so that the CLI does not substitute variables in it.
//!
//! A stored value may contain a literal `${NAME}`, which `dgate apply` would normally expand. The
//! export cannot escape it as `$${NAME}`, because clients may also send the export straight to
//! `POST /apply`, which would store the extra `$`.

use super::environment::{escape_node, escape_variables};
use crate::input::{Node, Span};
use serde_json::Value as Json;

/// The extension field that holds the marker.
const FIELD: &str = "x-dgate-export";

/// The marker's exact value. It deliberately contains `${`: an older `dgate export` escapes every
/// string, including this one, so the marker no longer matches and the bundle is not escaped twice.
const VALUE: &str = "${NAME} is plain text here";

/// Adds the export marker to a bundle.
pub fn add(bundle: &mut Json) {
    bundle[FIELD] = VALUE.into();
}

/// Adds the export marker if a string in the bundle looks like a variable.
pub fn add_if_needed(bundle: &mut Json) {
    let mut escaped = bundle.clone();
    escape_variables(&mut escaped);
    if escaped != *bundle {
        add(bundle);
    }
}

/// Removes the export marker, so that variables are substituted.
pub fn remove(bundle: &mut Json) {
    if let Some(fields) = bundle.as_object_mut() {
        fields.retain(|name, _| name != FIELD);
    }
}

/// Cheaply checks whether a file may contain the marker, which avoids parsing most files twice.
pub(super) fn may_contain_marker(file: &[u8]) -> bool {
    String::from_utf8_lossy(file).contains(FIELD)
}

/// Records which YAML documents in a file carry the marker.
#[derive(Default)]
pub(super) struct MarkedBundles(Vec<BundleStart>);

struct BundleStart {
    span: Span,
    is_marked: bool,
}

impl MarkedBundles {
    pub(super) fn new(trees: &[Node]) -> Self {
        let start = |tree: &Node| BundleStart {
            span: tree.span,
            is_marked: tree.get(FIELD).and_then(Node::as_str) == Some(VALUE),
        };
        Self(trees.iter().map(start).collect())
    }

    /// Escapes variables in a bundle if it is marked.
    pub(super) fn escape_bundle(&self, bundle: &mut Node) {
        self.escape(bundle, "");
    }

    /// Escapes variables in a `documents` item if its bundle is marked.
    pub(super) fn escape_document(&self, document: &mut Node) {
        self.escape(document, "/documents/0");
    }

    fn escape(&self, node: &mut Node, pointer: &str) {
        let bundle = self.0.iter().rfind(|bundle| bundle.span <= node.span);
        if bundle.is_some_and(|bundle| bundle.is_marked) {
            escape_node(node, pointer);
        }
    }
}
