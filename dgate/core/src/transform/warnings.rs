//! Configuration warnings for transform [`Operations`] that are probably mistakes.

use super::{Operations, entry_pointer};
use crate::placeholder::{Escape, Template};
use crate::plugin::Setup;
use serde_json::Value;
use std::collections::BTreeMap;

impl<V> Operations<'_, V> {
    /// Warns about operations that have no effect. `part` is `headers`, `query` or `json`.
    pub fn warn(&self, part: &str, setup: &Setup) {
        self.warn_of_wildcards(part, setup);
        // JSON is exempt, because removing an array item shifts the next item to the same index.
        if part != "json" {
            self.warn_of_removed(part, setup);
        }
    }

    fn warn_of_wildcards(&self, part: &str, setup: &Setup) {
        let check = |operation: &str, entry: &str, name: &str| {
            if name.contains('*') {
                let detail =
                    format!("`*` in `{name}` is not a wildcard: list each name in `{operation}`");
                setup.warn(entry_pointer(operation, part, entry), detail);
            }
        };
        for (index, name) in self.remove.iter().enumerate() {
            check("remove", &index.to_string(), name);
        }
        for name in self.rename.keys() {
            check("rename", name, name);
        }
        for name in self.replace.keys() {
            check("replace", name, name);
        }
    }

    /// Warns about `rename` and `replace` entries whose name the earlier `remove` operation
    /// deletes.
    fn warn_of_removed(&self, part: &str, setup: &Setup) {
        let is_removed = |name: &&String| {
            let is_same = |other: &String| {
                other == *name || part == "headers" && other.eq_ignore_ascii_case(name)
            };
            self.remove.iter().any(is_same) && !self.rename.values().any(is_same)
        };
        for name in self.rename.keys().filter(is_removed) {
            let detail = format!(
                "`remove` runs first, so `rename` never finds `{name}`: take it out of `remove`"
            );
            setup.warn(entry_pointer("rename", part, name), detail);
        }
        for name in self.replace.keys().filter(is_removed) {
            let detail = format!(
                "`remove` runs first, so `replace` never finds `{name}`: use `add` instead of `replace`"
            );
            setup.warn(entry_pointer("replace", part, name), detail);
        }
    }
}

impl Operations<'_, Value> {
    /// Warns about placeholders in the JSON values of these operations and of `set`, because JSON
    /// values are sent literally.
    pub fn warn_about_placeholders(&self, set: &BTreeMap<String, Value>, setup: &Setup) {
        for (operation, values) in [
            ("replace", self.replace),
            ("set", set),
            ("add", self.add),
            ("append", self.append),
        ] {
            for (field, value) in values {
                if has_placeholder(value) {
                    let detail = format!(
                        "`json` does not support placeholders, so `{field}` is sent literally: use a header, or change the body in a module"
                    );
                    setup.warn(entry_pointer(operation, "json", field), detail);
                }
            }
        }
    }
}

/// Returns whether any string in `value` contains a dotted placeholder such as `{request.path}`.
/// The short form `{name}` is ignored, because URI templates and LLM prompts use it too.
fn has_placeholder(value: &Value) -> bool {
    match value {
        Value::String(text) => match Template::parse(text, Escape::None) {
            Ok(template) => template
                .placeholders()
                .any(|(written, _)| written.contains('.')),
            // Only a misspelled placeholder causes an error.
            Err(_) => true,
        },
        Value::Array(items) => items.iter().any(has_placeholder),
        Value::Object(fields) => fields.values().any(has_placeholder),
        _ => false,
    }
}
