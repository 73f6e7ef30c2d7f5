//! Resolves an OpenAPI `discriminator`, which selects an object's schema by the value of one
//! property. For example, `"petType": "Cat"` selects the `Cat` schema.

use crate::document::{Document, entries, items};
use serde_json::Value;
use std::collections::BTreeMap;

/// The candidate schemas for each value. The list is empty if the value's mapping is broken.
pub(super) type Cases<'a> = BTreeMap<&'a str, Vec<&'a Value>>;

/// The discriminator that selects among a schema's branches or subtypes.
pub(super) struct Discriminator<'a> {
    pub(super) property: &'a str,
    mapping: &'a Value,
    /// Whether a base class of the branches declares it, as springdoc does for `@JsonSubTypes`.
    pub(super) is_inherited: bool,
}

impl<'a> Discriminator<'a> {
    /// Returns the schema's own discriminator, or else one that all of its branches inherit.
    pub(super) fn find(document: &Document<'a>, schema: &'a Value) -> Option<Self> {
        if let Some(own) = Self::from_schema(schema, false) {
            return Some(own);
        }
        let subclasses = Vec::from_iter(branches(schema).filter(|branch| branch["type"] != "null"));
        let (first, others) = subclasses.split_first()?;
        if others.is_empty() {
            return None;
        }
        let inherits = |branch: &&'a Value, base: &Value| {
            let parts = document.with_inherited(branch);
            parts.into_iter().any(|part| std::ptr::eq(part, base))
        };
        document
            .with_inherited(first)
            .into_iter()
            .filter(|base| base.get("discriminator").is_some())
            .find(|base| others.iter().all(|branch| inherits(branch, base)))
            .and_then(|base| Self::from_schema(base, true))
    }

    fn from_schema(schema: &'a Value, is_inherited: bool) -> Option<Self> {
        Some(Self {
            property: schema["discriminator"]["propertyName"].as_str()?,
            mapping: &schema["discriminator"]["mapping"],
            is_inherited,
        })
    }
}

/// Maps each value of a schema's discriminator to its schemas. An explicit `mapping` overrides the
/// inferred cases.
pub(super) fn find_cases<'a>(
    document: &Document<'a>,
    schema: &'a Value,
    discriminator: &Discriminator<'a>,
) -> Cases<'a> {
    let components = &document.root["components"]["schemas"];
    let mut cases = Cases::new();
    for branch in branches(schema) {
        // Many documents omit `mapping`, so infer the values from the branch's `const` or `enum`.
        // Use the referenced schema's name instead if it is among them, or if there are none.
        let mut values = allowed_values(document, branch, discriminator.property);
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
    for (value, mapped) in entries(discriminator.mapping) {
        let target = mapped_schema(document, mapped);
        // A base class also maps the subclasses that this union does not allow.
        let is_branch = |target| branches(schema).any(|branch| refers_to(document, branch, target));
        if discriminator.is_inherited && !target.is_some_and(is_branch) {
            continue;
        }
        if target.is_none() {
            document.warn(mapped, format!("{mapped} is not in the document"));
        }
        cases.insert(value, Vec::from_iter(target));
    }
    cases
}

/// Returns the values that an inherited discriminator maps to classes that the union does not allow.
pub(super) fn excluded_values<'a>(
    document: &Document<'a>,
    schema: &'a Value,
    discriminator: &Discriminator<'a>,
    cases: &Cases<'a>,
) -> Vec<&'a str> {
    if !discriminator.is_inherited {
        return Vec::new();
    }
    let is_allowed = |class: &'a Value| {
        let mut bases = document.with_inherited(class).into_iter();
        bases.any(|base| branches(schema).any(|branch| refers_to(document, branch, base)))
    };
    let mut excluded = Vec::new();
    for (value, mapped) in entries(discriminator.mapping) {
        let is_other_class =
            mapped_schema(document, mapped).is_some_and(|class| !is_allowed(class));
        if is_other_class && !cases.contains_key(value.as_str()) {
            excluded.push(value.as_str());
        }
    }
    excluded
}

/// The schema that a value of `mapping` names or refers to.
fn mapped_schema<'a>(document: &Document<'a>, mapped: &Value) -> Option<&'a Value> {
    let name = mapped.as_str().unwrap_or_default();
    let components = &document.root["components"]["schemas"];
    components.get(name).or_else(|| document.lookup(name))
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
