//! Reports transform [`Operations`] that cannot work, or that are probably mistakes.

use super::{Operations, entry_pointer};
use crate::placeholder::{Escape, Template};
use crate::plugin::Setup;
use crate::wildcard;
use serde_json::Value;
use std::collections::BTreeMap;

impl<V> Operations<'_, V> {
    /// Warns about operations that have no effect. `part` is `headers`, `query` or `json`.
    pub fn warn(&self, part: &str, setup: &Setup) {
        self.reject_wildcards(part, setup);
        // JSON is exempt, because removing an array item shifts the next item to the same index.
        if part != "json" {
            self.warn_of_removed(part, setup);
        }
    }

    /// Rejects new input with a wildcard or another pattern that would match nothing.
    fn reject_wildcards(&self, part: &str, setup: &Setup) {
        for (index, name) in self.remove.iter().enumerate() {
            if let Some(detail) = removal_problem(part, name) {
                setup.warn_outdated(&entry_pointer("remove", part, &index.to_string()), &detail);
            }
        }
        for name in self.rename.keys().filter(|name| name.contains('*')) {
            reject_wildcard("rename", part, name, setup);
        }
        for (name, _) in self.rename.iter().filter(|(_, to)| to.contains('*')) {
            let detail =
                format!("the new name of `{name}` cannot contain `*`: write the whole name");
            setup.warn_outdated(&entry_pointer("rename", part, name), &detail);
        }
        for name in self.replace.keys().filter(|name| name.contains('*')) {
            reject_wildcard("replace", part, name, setup);
        }
    }

    /// Warns about `rename` and `replace` entries whose name the earlier `remove` operation
    /// deletes.
    fn warn_of_removed(&self, part: &str, setup: &Setup) {
        let is_removed = |name: &&String| {
            let is_same = |other: &String| {
                other == *name || part == "headers" && other.eq_ignore_ascii_case(name)
            };
            let covers = |pattern: &String| is_same(pattern) || wildcard::matches(pattern, name);
            self.remove.iter().any(covers) && !self.rename.values().any(is_same)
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

/// Returns why an entry of `remove` would not remove what it appears to name.
fn removal_problem(part: &str, name: &str) -> Option<String> {
    let contains_any = |parts: &[&str]| parts.iter().any(|text| name.contains(text));
    if name.contains(['\n', '\u{a0}', '\u{ad}', '\u{200b}', '\u{2060}', '\u{feff}']) {
        return Some("the name contains an invisible character: type it again".to_owned());
    }
    let is_json = part == "json";
    if is_json && contains_any(&["**", "[*]", "]/"]) {
        return Some(format!(
            "the wildcard or index in `{name}` is not supported: write one `*` for each level, as in `/users/*/password`"
        ));
    }
    // Parameters and fields can have dots in their names, so `filter.*` is a valid wildcard.
    let is_regex = name.starts_with(['^', '~'])
        || name.starts_with(".*")
        || contains_any(&["|", "/^", ".+", "/.*", "-.*", "_.*"])
        || part == "headers" && name.contains(".*");
    if is_regex {
        return Some(format!(
            "`{name}` is a name, not a regular expression: list each name, or use `*` alone as a wildcard"
        ));
    }
    let is_list =
        contains_any(&[",/", ", /", " - /"]) || part == "query" && contains_any(&[",", " - "]);
    is_list.then(|| format!("`{name}` is one name: use a separate list item for each name"))
}

fn reject_wildcard(operation: &str, part: &str, name: &str, setup: &Setup) {
    let detail =
        format!("`*` in `{name}` is a wildcard only in `remove`: list each name in `{operation}`");
    setup.warn_outdated(&entry_pointer(operation, part, name), &detail);
}

impl Operations<'_, Value> {
    /// Checks the JSON fields that these operations and `set` write. Their values support no
    /// placeholders, and their pointers no wildcards. A placeholder causes a warning only if the
    /// plugin `expands_placeholders` in other fields.
    pub fn check_written_fields(
        &self,
        set: &BTreeMap<String, Value>,
        expands_placeholders: bool,
        setup: &Setup,
    ) {
        for (operation, values) in [("set", set), ("add", self.add), ("append", self.append)] {
            let has_wildcard = |field: &&String| field.split('/').any(|segment| segment == "*");
            for field in values.keys().filter(has_wildcard) {
                reject_wildcard(operation, "json", field, setup);
            }
        }
        for (operation, values) in [
            ("replace", self.replace),
            ("set", set),
            ("add", self.add),
            ("append", self.append),
        ] {
            for (field, value) in values {
                if expands_placeholders && has_placeholder(value) {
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
