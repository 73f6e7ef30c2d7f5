//! Resolves an OpenAPI `discriminator`, which selects an object's schema by the value of one
//! property. For example, `"petType": "Cat"` selects the `Cat` schema.

use crate::document::{Document, entries, items};
use serde_json::Value;
use std::collections::BTreeMap;

/// The candidate schemas for each value. The list is empty if the value's mapping is broken.
pub(super) type Cases<'a> = BTreeMap<&'a str, Vec<&'a Value>>;

/// Maps each value of the discriminator `property` to its schemas. An explicit `mapping` overrides
/// the inferred cases.
pub(super) fn find_cases<'a>(
    document: &Document<'a>,
    schema: &'a Value,
    property: &str,
) -> Cases<'a> {
    let components = &document.root["components"]["schemas"];
    let mut cases = Cases::new();
    for branch in branches(schema) {
        // Many documents omit `mapping`, so infer the values from the branch's `const` or `enum`.
        // Use the referenced schema's name instead if it is among them, or if there are none.
        let mut values = allowed_values(document, branch, property);
        let name = branch["$ref"]
            .as_str()
            .and_then(|path| path.rsplit('/').next());
        if let Some(name) = name.filter(|name| values.is_empty() || values.contains(name)) {
            values = vec![name];
        }
        for value in values {
            cases.entry(value).or_default().push(branch);
        }
    }
    // Without `oneOf` or `anyOf`, the subtypes are the components that inherit this schema through
    // `allOf`.
    if branches(schema).next().is_none() {
        for (name, child) in entries(components) {
            if items(&child["allOf"])
                .iter()
                .any(|base| refers_to(document, base, schema))
            {
                cases.insert(name, vec![child]);
            }
        }
    }
    for (value, mapped) in entries(&schema["discriminator"]["mapping"]) {
        let name = mapped.as_str().unwrap_or_default();
        let target = components.get(name).or_else(|| document.lookup(name));
        if target.is_none() {
            document.warn(mapped, format!("{mapped} is not in the document"));
        }
        cases.insert(value, Vec::from_iter(target));
    }
    cases
}

/// Whether `child`, which inherits `base` through `allOf`, is also one of the subtypes that `base`
/// selects from. Validating `child` must then skip that selection, which would lead back to
/// `child`.
pub(super) fn is_subtype(document: &Document<'_>, child: &Value, base: &Value) -> bool {
    if branches(base).next().is_some() {
        return branches(base).any(|branch| refers_to(document, branch, child));
    }
    // An inline `allOf` with one member often just attaches a description to a reference, so it is
    // not treated as a subtype.
    base.get("discriminator").is_some()
        && (items(&child["allOf"]).len() > 1
            || entries(&document.root["components"]["schemas"])
                .any(|(_, named)| std::ptr::eq(named, child)))
}

fn branches(schema: &Value) -> impl Iterator<Item = &Value> {
    items(&schema["oneOf"])
        .iter()
        .chain(items(&schema["anyOf"]))
}

fn refers_to(document: &Document<'_>, reference: &Value, schema: &Value) -> bool {
    document
        .target(reference)
        .is_some_and(|target| std::ptr::eq(target, schema))
}

/// Returns the strings that `branch` allows for `property` through `const` or `enum`.
fn allowed_values<'a>(document: &Document<'a>, branch: &'a Value, property: &str) -> Vec<&'a str> {
    let keywords = ["allOf", "anyOf", "oneOf"];
    // Follow `oneOf` and `anyOf` only if the branch itself is a union. Otherwise, an inherited base
    // schema's `oneOf` would contribute the values of sibling subtypes.
    let is_union = branches(document.target(branch).unwrap_or(branch))
        .next()
        .is_some();
    let parts = document.reachable_schemas(
        &[branch],
        if is_union {
            &keywords[..]
        } else {
            &keywords[..1]
        },
    );
    let declared = Vec::from_iter(
        parts
            .into_iter()
            .filter_map(|part| part["properties"].get(property)),
    );
    let mut values = Vec::new();
    for schema in document.reachable_schemas(&declared, &keywords) {
        values.extend(schema["const"].as_str());
        values.extend(items(&schema["enum"]).iter().filter_map(Value::as_str));
    }
    values.sort_unstable();
    values.dedup();
    values
}
