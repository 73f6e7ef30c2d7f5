//! Limits the number of request schemas, and rejects an oversized document before it is parsed.
//!
//! A parsed schema takes about 700 bytes, however short its text is. This count reads the text one
//! object at a time instead. It covers JSON bodies and parameters, and counts each schema once.
//! `translate` has the exact count, which also includes the variants of a schema.

use super::keywords::{holds_list, holds_map, holds_schema};
use crate::media::is_json;
use dgate_core::content::essence;
use percent_encoding::percent_decode_str;
use serde_json::value::RawValue;
use std::collections::{BTreeMap, HashMap, HashSet};

const MAX_SCHEMAS: usize = 500_000;
/// The parser rejects deeper documents. Each level reads the text of the levels below it again.
const MAX_DEPTH: usize = 128;

type Fields<'a> = BTreeMap<String, &'a RawValue>;

/// The kinds of objects on the way from a document's root to its request schemas.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    PathItem,
    Operation,
    /// A parameter, a request body or a media type.
    SchemaOwner,
    Schema,
}

/// Rejects a number of schemas that exceeds the limit.
pub(super) fn check_count(count: usize) -> Result<(), String> {
    if count > MAX_SCHEMAS {
        return Err(format!(
            "requests use more than {MAX_SCHEMAS} schemas: split the document"
        ));
    }
    Ok(())
}

/// Rejects the JSON text of a document if its requests use too many schemas.
pub(crate) fn check_schema_count(json: &str) -> Result<(), String> {
    if json.bytes().filter(|byte| *byte == b'{').count() <= MAX_SCHEMAS {
        return Ok(());
    }
    // The parser reports malformed text.
    let Ok(root) = serde_json::from_str::<&RawValue>(json) else {
        return Ok(());
    };
    let mut references = References {
        root,
        parents: HashMap::new(),
    };
    let paths = references.lookup("#/paths").map(fields).unwrap_or_default();
    let paths = paths.into_iter().filter(|(path, _)| path.starts_with('/'));
    let mut pending = Vec::from_iter(paths.map(|(_, item)| (Kind::PathItem, item, 0)));
    let mut seen = HashSet::new();
    let mut count = 0;
    while let Some((kind, object, depth)) = pending.pop() {
        if depth > MAX_DEPTH || !seen.insert(object.get().as_ptr()) {
            continue;
        }
        count += usize::from(kind == Kind::Schema);
        check_count(count)?;
        let object = fields(object);
        if let Some(reference) = object.get("$ref") {
            let reference: String = serde_json::from_str(reference.get()).unwrap_or_default();
            pending.extend(
                references
                    .lookup(&reference)
                    .map(|target| (kind, target, 0)),
            );
            continue;
        }
        for (name, value) in object {
            if let Some((kind, children)) = children(kind, &name, value) {
                pending.extend(children.into_iter().map(|child| (kind, child, depth + 1)));
            }
        }
    }
    Ok(())
}

/// Returns the objects in a field that lead to request schemas, and their kind.
fn children<'a>(owner: Kind, name: &str, value: &'a RawValue) -> Option<(Kind, Vec<&'a RawValue>)> {
    Some(match (owner, name) {
        (Kind::PathItem, "delete" | "get" | "patch" | "post" | "put") => {
            (Kind::Operation, vec![value])
        }
        (Kind::PathItem | Kind::Operation, "parameters") => (Kind::SchemaOwner, items(value)),
        (Kind::Operation, "requestBody") => (Kind::SchemaOwner, vec![value]),
        (Kind::SchemaOwner, "content") => {
            let mut media_types = fields(value);
            media_types.retain(|name, _| is_json(essence(name)));
            (Kind::SchemaOwner, media_types.into_values().collect())
        }
        (Kind::SchemaOwner, "schema") => (Kind::Schema, vec![value]),
        (Kind::Schema, _) if holds_schema(name) => (Kind::Schema, vec![value]),
        (Kind::Schema, _) if holds_list(name) => (Kind::Schema, items(value)),
        (Kind::Schema, _) if holds_map(name) => {
            (Kind::Schema, fields(value).into_values().collect())
        }
        _ => return None,
    })
}

fn fields(value: &RawValue) -> Fields<'_> {
    serde_json::from_str(value.get()).unwrap_or_default()
}

fn items(value: &RawValue) -> Vec<&RawValue> {
    serde_json::from_str(value.get()).unwrap_or_default()
}

/// Resolves references within the document.
struct References<'a> {
    root: &'a RawValue,
    /// The objects that references have passed through, by the address of their text.
    parents: HashMap<*const u8, Fields<'a>>,
}

impl<'a> References<'a> {
    fn lookup(&mut self, reference: &str) -> Option<&'a RawValue> {
        let pointer = percent_decode_str(reference.strip_prefix("#/")?).decode_utf8_lossy();
        let mut target = self.root;
        for step in pointer.split('/').take(MAX_DEPTH) {
            let parent = self.parents.entry(target.get().as_ptr());
            let parent = parent.or_insert_with(|| fields(target));
            target = *parent.get(&step.replace("~1", "/").replace("~0", "~"))?;
        }
        Some(target)
    }
}
