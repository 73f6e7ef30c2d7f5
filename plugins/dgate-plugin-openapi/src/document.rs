//! Navigates a parsed OpenAPI document during compilation. Resolves `$ref` and collects warnings
//! about parts that cannot be validated.

use percent_encoding::percent_decode_str;
use serde_json::Value;
use std::borrow::Cow;
use std::cell::{OnceCell, RefCell};
use std::collections::{BTreeSet, HashMap, HashSet};

pub(crate) const MAX_REFERENCE_CHAIN: usize = 32;
const MAX_WARNINGS: usize = 20;
/// The maximum number of schemas that [`Document::reachable_schemas`] returns.
const MAX_REACHABLE_SCHEMAS: usize = 1024;

/// Identifies a value in the document by its memory address.
pub(crate) type NodeId = *const Value;

pub(crate) fn node_id(value: &Value) -> NodeId {
    value
}

/// The entries of an object. Other values have none.
pub(crate) fn entries(value: &Value) -> impl Iterator<Item = (&String, &Value)> {
    value.as_object().into_iter().flatten()
}

/// The items of an array. Other values have none.
pub(crate) fn items(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

/// The items of an array, or else the value itself, unless it is null.
pub(crate) fn one_or_many(value: &Value) -> &[Value] {
    match value {
        Value::Array(_) | Value::Null => items(value),
        _ => std::slice::from_ref(value),
    }
}

/// Appends a key to a JSON pointer.
pub(crate) fn join(pointer: &str, key: &str) -> String {
    format!("{pointer}/{}", key.replace('~', "~0").replace('/', "~1"))
}

/// The JSON pointer of a reference within the document.
pub(crate) fn reference_pointer(reference: &str) -> Option<Cow<'_, str>> {
    let pointer = reference
        .strip_prefix('#')
        .filter(|rest| !rest.is_empty())?;
    Some(percent_decode_str(pointer).decode_utf8_lossy())
}

pub(crate) struct Document<'a> {
    pub(crate) root: &'a Value,
    /// Version 3.0 ignores the keywords next to a `$ref`.
    pub(crate) is_3_0: bool,
    /// The reasons why parts of the document cannot be validated.
    unchecked_parts: RefCell<HashMap<NodeId, BTreeSet<String>>>,
    /// The message about the first `$ref` without a target.
    pub(crate) broken_reference: OnceCell<String>,
}

impl<'a> Document<'a> {
    pub(crate) fn new(root: &'a Value) -> Result<Self, &'static str> {
        if root.get("swagger").is_some() {
            return Err(
                "this is Swagger 2: convert it to OpenAPI 3, for example with swagger2openapi",
            );
        }
        let version = root["openapi"].to_string();
        let mut numbers = version.trim_matches('"').split('.');
        if numbers.next() != Some("3") {
            return Err(
                "not an OpenAPI 3 document: `openapi` must be a version such as 3.1.0 \
                        (to read a file, use `document_file` or `document=@FILE`)",
            );
        }
        if !root["paths"].is_object() && !root["paths"].is_null() {
            return Err("the document's `paths` must be a map");
        }
        Ok(Self {
            root,
            is_3_0: matches!(numbers.next(), None | Some("0")),
            unchecked_parts: RefCell::default(),
            broken_reference: OnceCell::new(),
        })
    }

    /// Looks up a reference within the document.
    pub(crate) fn lookup(&self, reference: &str) -> Option<&'a Value> {
        self.root.pointer(&reference_pointer(reference)?)
    }

    /// The direct target of a value's `$ref`.
    pub(crate) fn target(&self, value: &Value) -> Option<&'a Value> {
        self.lookup(value["$ref"].as_str()?)
    }

    /// Follows any `$ref` to its end, and warns if that is impossible.
    pub(crate) fn resolve(&self, start: &'a Value) -> Option<&'a Value> {
        let mut value = start;
        for _ in 0..MAX_REFERENCE_CHAIN {
            let Some(reference) = value.get("$ref") else {
                return Some(value);
            };
            let Some(target) = self.target(value) else {
                // The gateway records why it could not embed a file.
                let cause = value["x-unresolved"]
                    .as_str()
                    .unwrap_or("is not in the document");
                let problem = format!("`$ref` {reference} {cause}");
                self.broken_reference.get_or_init(|| problem.clone());
                self.warn(value, problem);
                return None;
            };
            value = target;
        }
        self.warn(start, "`$ref` is circular");
        None
    }

    /// The JSON pointer of the value that [`Self::resolve`] returns for the value at `pointer`.
    pub(crate) fn resolve_pointer(&self, mut pointer: String) -> String {
        for _ in 0..MAX_REFERENCE_CHAIN {
            let value = self.root.pointer(&pointer).unwrap_or(&Value::Null);
            match value["$ref"].as_str().and_then(reference_pointer) {
                Some(target) => pointer = target.into_owned(),
                None => break,
            }
        }
        pointer
    }

    /// Returns the schemas in `start` and all schemas reachable through `$ref` and `keywords`.
    pub(crate) fn reachable_schemas(
        &self,
        start: &[&'a Value],
        keywords: &[&str],
    ) -> Vec<&'a Value> {
        let mut found = start.to_vec();
        let mut seen = HashSet::new();
        let mut next = 0;
        while let Some(&schema) = found.get(next) {
            let members = keywords.iter().flat_map(|name| one_or_many(&schema[*name]));
            let room = MAX_REACHABLE_SCHEMAS.saturating_sub(found.len());
            let included = self.target(schema).into_iter().chain(members).take(room);
            found.extend(included.filter(|member| seen.insert(node_id(member))));
            next += 1;
        }
        found
    }

    /// Returns a schema and all schemas that it inherits through `$ref` and `allOf`.
    pub(crate) fn with_inherited(&self, schema: &'a Value) -> Vec<&'a Value> {
        self.reachable_schemas(&[schema], &["allOf"])
    }

    /// Whether a schema sets or inherits a flag such as `readOnly`.
    pub(crate) fn has_flag(&self, schema: &'a Value, flag: &str) -> bool {
        self.with_inherited(schema)
            .iter()
            .any(|part| part[flag] == true)
    }

    /// Records why a part of the document is not checked.
    pub(crate) fn warn(&self, part: &Value, cause: impl Into<String>) {
        let mut unchecked_parts = self.unchecked_parts.borrow_mut();
        unchecked_parts
            .entry(node_id(part))
            .or_default()
            .insert(cause.into());
    }

    /// The warnings, each with its location.
    pub(crate) fn warnings(&self) -> Vec<String> {
        let total: usize = self
            .unchecked_parts
            .borrow()
            .values()
            .map(BTreeSet::len)
            .sum();
        let mut found = Vec::new();
        self.collect_warnings(
            self.root,
            &mut Vec::new(),
            total.min(MAX_WARNINGS),
            &mut found,
        );
        if total > found.len() {
            found.push(format!(
                "{} more parts of the document are not checked",
                total - found.len()
            ));
        }
        found
    }

    /// Walks the document to find the JSON Pointer of each value with a warning. `keys` is the path
    /// to `value`.
    fn collect_warnings(
        &self,
        value: &Value,
        keys: &mut Vec<String>,
        limit: usize,
        found: &mut Vec<String>,
    ) {
        if found.len() >= limit {
            return;
        }
        for cause in self
            .unchecked_parts
            .borrow()
            .get(&node_id(value))
            .into_iter()
            .flatten()
        {
            let pointer = keys
                .iter()
                .fold(String::new(), |path, key| join(&path, key));
            found.push(format!("`#{pointer}` is not checked: {cause}"));
        }
        let fields = entries(value).map(|(key, child)| (key.clone(), child));
        let numbered = items(value).iter().enumerate();
        for (key, child) in fields.chain(numbered.map(|(at, child)| (at.to_string(), child))) {
            keys.push(key);
            self.collect_warnings(child, keys, limit, found);
            keys.pop();
        }
    }
}
