//! Limits the nesting depth of free-form data: documents, metadata, schemas and plugin
//! configurations. The limit guarantees that exports and backups can be parsed again.

use super::{Document, Spec};
use crate::input::{MAX_DATA_DEPTH, PluginUse};
use serde_json::Value as Json;

impl Document {
    /// Returns an error message if `data` is nested too deeply.
    pub fn too_deep(&self) -> Option<String> {
        exceeds_limit(&self.data).then(|| too_deep("data"))
    }
}

impl Spec {
    /// Returns a JSON pointer and an error message if a field is nested deeper than
    /// [`MAX_DATA_DEPTH`]. Documents are checked separately, so that writes by modules are covered
    /// too.
    pub fn too_deep(&self) -> Option<(String, String)> {
        let in_plugins = |plugins: &[PluginUse]| {
            let at = plugins
                .iter()
                .position(|usage| exceeds_limit(&usage.config))?;
            Some(format!("/plugins/{at}/config"))
        };
        let pointer = match self {
            Self::Consumer(consumer) => {
                let mut values = consumer.metadata.values();
                // The map itself is the first level.
                let found = values.any(|value| nests_deeper(value, MAX_DATA_DEPTH - 1));
                found.then(|| "/metadata".to_owned())
            }
            Self::Collection(collection) => {
                let found = collection.schema.as_ref().is_some_and(exceeds_limit);
                found.then(|| "/schema".to_owned())
            }
            Self::Namespace(namespace) => in_plugins(&namespace.plugins),
            Self::Service(service) => in_plugins(&service.plugins),
            Self::Route(route) => in_plugins(&route.plugins),
            Self::Secret(_)
            | Self::Domain(_)
            | Self::Module(_)
            | Self::Stream(_)
            | Self::Document(_) => None,
        }?;
        let detail = too_deep(pointer.trim_start_matches('/'));
        Some((pointer, detail))
    }
}

fn too_deep(what: &str) -> String {
    format!("{what} nests deeper than {MAX_DATA_DEPTH} levels")
}

fn exceeds_limit(json: &Json) -> bool {
    nests_deeper(json, MAX_DATA_DEPTH)
}

/// Returns whether a value is more than `levels` deep, counting the value itself. Recursion stops
/// at that depth.
fn nests_deeper(json: &Json, levels: usize) -> bool {
    let Some(below) = levels.checked_sub(1) else {
        return true;
    };
    match json {
        Json::Array(items) => items.iter().any(|item| nests_deeper(item, below)),
        Json::Object(fields) => fields.values().any(|value| nests_deeper(value, below)),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn counts_the_innermost_value_as_a_level() {
        for (value, levels) in [
            (json!(1), 1),
            (json!([]), 1),
            (json!([[], 1]), 2),
            (json!({"a": 1, "b": {"c": [null]}}), 4),
        ] {
            assert!(!nests_deeper(&value, levels), "{value}");
            assert!(nests_deeper(&value, levels - 1), "{value}");
        }
    }
}
