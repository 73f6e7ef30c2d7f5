//! Bundles: resources grouped by kind, as in configuration files and `apply`.

use super::{Kind, Spec, check};
use crate::input::{Diagnostic, Node, Value, is_extension, validate_at};
use serde_json::{Map, Value as Json, json};
use std::collections::HashMap;

/// The resources of a bundle, each with its JSON pointer.
pub type Bundle = Vec<(Spec, String)>;

/// Reads a bundle, and reports all errors with pointers from its root.
///
/// # Errors
/// Unknown kinds, values that are not lists, items that do not match their schema, and duplicate
/// keys.
pub fn read_bundle(node: &Node) -> Result<Bundle, Vec<Diagnostic>> {
    // Checks only the outline: known kinds, each with a list. The items are validated below with
    // their own schemas.
    let lists: Map<String, Json> = Kind::EVERY
        .iter()
        .map(|k| (k.plural().to_owned(), json!({"type": ["array", "null"]})))
        .collect();
    let outline = json!({"type": "object", "properties": lists, "additionalProperties": false});
    let mut errors = validate_at(node, &outline, "");
    errors.retain(|error| !error.pointer.strip_prefix('/').is_some_and(is_extension));
    let mut bundle = Bundle::new();
    let mut valid = Vec::new();
    for kind in Kind::EVERY {
        let mut list = ListReader::new(kind);
        if let Some(Value::List(items)) = node.get(kind.plural()).map(|n| &n.value) {
            for item in items {
                if let Some(index) = list.add(item) {
                    valid.push((kind, item, index));
                }
            }
        }
        bundle.append(&mut list.resources);
        errors.append(&mut list.errors);
    }
    if errors.is_empty() {
        return Ok(bundle);
    }
    // The bundle will not be compiled, so the errors that the compiler would find in valid items
    // are collected here.
    for (kind, item, index) in valid {
        errors.extend(check::syntax_errors(kind, item, &pointer(kind, index)));
    }
    Err(errors)
}

/// Like [`read_bundle`], but parses JSON and converts documents one at a time, because a syntax
/// tree of all documents would double memory use. Returns `None` on a syntax error.
pub fn read_json_bundle(text: &str) -> Option<Result<Bundle, Vec<Diagnostic>>> {
    let mut documents = ListReader::new(Kind::Document);
    let rest = crate::input::parse_json_into(text, &mut |item| {
        documents.add(&item);
    });
    Some(match read_bundle(&rest.ok()?) {
        Ok(resources) if documents.errors.is_empty() => {
            documents.resources.splice(..0, resources);
            Ok(documents.resources)
        }
        result => Err([result.err().unwrap_or_default(), documents.errors].concat()),
    })
}

/// Reads the items of one kind.
struct ListReader {
    kind: Kind,
    count: usize,
    /// The index at which each key last appeared, for detecting duplicates.
    seen: HashMap<String, usize>,
    resources: Bundle,
    errors: Vec<Diagnostic>,
}

impl ListReader {
    fn new(kind: Kind) -> Self {
        Self {
            kind,
            count: 0,
            seen: HashMap::new(),
            resources: Bundle::new(),
            errors: Vec::new(),
        }
    }

    /// Reads the next item and returns its index if it matches the schema.
    fn add(&mut self, item: &Node) -> Option<usize> {
        let index = self.count;
        let item_pointer = pointer(self.kind, self.count);
        self.count += 1;
        let spec = match Spec::read(self.kind, item, &item_pointer) {
            Ok(spec) => spec,
            Err(errors) => {
                self.errors.extend(errors);
                return None;
            }
        };
        if let Some(first) = self.seen.insert(spec.key().path(), index) {
            let key = spec.key();
            let first = pointer(self.kind, first);
            let detail = format!("{key} appears twice in the bundle, first at {first}");
            self.errors
                .push(Diagnostic::new(&item_pointer, item.span, detail));
        }
        self.resources.push((spec, item_pointer));
        Some(index)
    }
}

fn pointer(kind: Kind, index: usize) -> String {
    format!("/{}/{index}", kind.plural())
}

/// The JSON Schema of a bundle.
pub fn schema() -> Json {
    let lists: Map<String, Json> = Kind::EVERY
        .iter()
        .map(|k| {
            (
                k.plural().to_owned(),
                json!({"type": "array", "items": *k.schema()}),
            )
        })
        .collect();
    json!({"type": "object", "properties": lists, "additionalProperties": false})
}
