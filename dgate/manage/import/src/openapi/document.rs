//! Wraps a parsed OpenAPI document to check its version, resolve `$ref` values and report errors
//! with line numbers.

use crate::draft::SourcePos;
use dgate_model::config::{Key, Node, Span, Value};
use dgate_pattern::path::decode;
use std::collections::BTreeMap;
use std::path::Path;

/// The maximum length of a `$ref` chain.
const MAX_REFERENCES: usize = 32;

pub(super) struct Document<'a> {
    file: String,
    pub(super) root: &'a Node,
    /// An index of `components` by JSON pointer, because `Node` map lookups take linear time.
    components: BTreeMap<String, &'a Node>,
}

impl<'a> Document<'a> {
    pub(super) fn read(file: &Path, root: &'a Node) -> Result<Self, String> {
        let version = root.get("openapi").map(|node| node.to_json().to_string());
        let version = version.as_deref().unwrap_or_default().trim_matches('"');
        let document = Self {
            file: file.display().to_string(),
            root,
            components: components(root),
        };
        if let Some((key, _)) = root.entry("swagger") {
            return Err(document.error(key.span, "this is Swagger 2: convert it to OpenAPI 3 first, for example with swagger2openapi"));
        }
        if version.split('.').next() != Some("3") {
            let span = root.get("openapi").map_or(root.span, |node| node.span);
            return Err(document.error(span, "`openapi` must be a version such as 3.0.3 or 3.1.0"));
        }
        Ok(document)
    }

    pub(super) fn source_pos(&self, span: Span) -> SourcePos {
        SourcePos {
            file: self.file.clone(),
            line: span.line.max(1),
        }
    }

    pub(super) fn error(&self, span: Span, problem: &str) -> String {
        format!("{}: {problem}", self.source_pos(span))
    }

    /// Resolves one `$ref` value. Returns `None` for an external reference.
    fn target(&self, reference: &Node) -> Result<Option<&'a Node>, String> {
        let text = reference.as_str().ok_or_else(|| {
            self.error(reference.span, "`$ref` must be a string: put it in quotes")
        })?;
        let Some(pointer) = text
            .strip_prefix('#')
            .filter(|pointer| pointer.starts_with('/'))
        else {
            return Ok(None);
        };
        let pointer = decode(pointer);
        let known = self.components.get(&*pointer).copied();
        match known.or_else(|| self.root.at(&pointer)) {
            None => Err(self.error(
                reference.span,
                &format!("`{}` is not in this file", text.escape_debug()),
            )),
            target => Ok(target),
        }
    }

    /// Follows a `$ref` chain. Returns `None` if it reaches an external reference.
    pub(super) fn resolve<'b>(&self, start: &'b Node) -> Result<Option<&'b Node>, String>
    where
        'a: 'b,
    {
        let mut node = start;
        for _ in 0..MAX_REFERENCES {
            let Some(reference) = node.get("$ref") else {
                return Ok(Some(node));
            };
            match self.target(reference)? {
                Some(target) => node = target,
                None => return Ok(None),
            }
        }
        Err(self.error(start.span, "this `$ref` forms a cycle"))
    }
}

/// Returns a map's entries, or an empty slice for other values.
pub(super) fn entries(node: &Node) -> &[(Key, Node)] {
    match &node.value {
        Value::Map(entries) => entries,
        _ => &[],
    }
}

/// Returns a list's items, or an empty slice for other values.
pub(super) fn items(node: &Node) -> &[Node] {
    match &node.value {
        Value::List(items) => items,
        _ => &[],
    }
}

fn components(root: &Node) -> BTreeMap<String, &Node> {
    let mut found = BTreeMap::new();
    for (kind, members) in root.get("components").map_or(&[][..], entries) {
        for (name, member) in entries(members) {
            let name = name.text.replace('~', "~0").replace('/', "~1");
            found.insert(format!("/components/{}/{name}", kind.text), member);
        }
    }
    found
}
