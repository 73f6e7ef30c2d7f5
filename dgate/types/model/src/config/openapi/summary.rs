//! Summarizes an OpenAPI document for diffs, as one digest per operation.

use super::{digest, normalize};
use crate::input::PluginUse;
use serde_json::{Map, Value as Json};
use std::collections::{BTreeSet, HashMap};

const METHODS: [&str; 9] = [
    "get", "put", "post", "delete", "options", "head", "patch", "trace", "query",
];

/// Replaces the documents in a resource or a list of plugins with their summaries. An operation's
/// digest covers everything that it references.
pub fn summarize(owner: &mut Json) {
    let list = if owner.is_array() {
        Some(owner)
    } else {
        owner.get_mut("plugins")
    };
    for entry in list.and_then(Json::as_array_mut).into_iter().flatten() {
        if entry["name"] == PluginUse::OPENAPI
            && let Some(document) = entry.pointer_mut("/config/document")
            && let Some(summary) = summary(document)
        {
            *document = summary;
        }
    }
}

/// Maps each `METHOD path` to a digest of that operation and its transitive `$ref` targets.
fn summary(document: &Json) -> Option<Json> {
    let root: Json = serde_json::from_str(normalize(document).ok()?.as_str()?).ok()?;
    let lookup = |reference: &str| root.pointer(reference.strip_prefix('#')?);
    let mut targets = HashMap::new();
    let mut summary = Map::new();
    summary.insert(
        "(whole document)".to_owned(),
        digest(&document.to_string()).into(),
    );
    for (path, item) in root["paths"].as_object().into_iter().flatten() {
        let item = item["$ref"].as_str().and_then(lookup).unwrap_or(item);
        for method in METHODS
            .into_iter()
            .filter(|method| item.get(method).is_some())
        {
            let mut text = format!("{}{}", item[method], item["parameters"]);
            let mut pending = [references(&item[method]), references(&item["parameters"])].concat();
            let mut seen = BTreeSet::new();
            while let Some(reference) = pending.pop() {
                if seen.insert(reference) {
                    let (target_digest, nested_references) =
                        &*targets.entry(reference).or_insert_with(|| {
                            let target = lookup(reference).unwrap_or(&Json::Null);
                            (digest(&target.to_string()), references(target))
                        });
                    text.push_str(target_digest);
                    pending.extend_from_slice(nested_references);
                }
            }
            summary.insert(
                format!("{} {path}", method.to_uppercase()),
                digest(&text).into(),
            );
        }
    }
    Some(summary.into())
}

fn references(value: &Json) -> Vec<&str> {
    match value {
        Json::Array(items) => items.iter().flat_map(references).collect(),
        Json::Object(fields) => fields
            .values()
            .flat_map(references)
            .chain(value["$ref"].as_str())
            .collect(),
        _ => Vec::new(),
    }
}
