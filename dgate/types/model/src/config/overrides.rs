//! Overrides configuration fields with environment variables. For example, `DGATE_PROXY__LISTEN`
//! sets `proxy.listen`, and `DGATE_ADMIN__AUTH__KEYS__0__KEY_FILE` reads the first admin key from a
//! file.

use super::Config;
use super::environment::{Environment, FILE_SUFFIX, PREFIX, is_service_link};
use crate::input::validate::{is_valid, schema_at_with_items, schema_of};
use crate::input::{Diagnostic, Format, Node, Span, Value, join, parse};
use serde_json::Value as Json;

/// The top-level fields that variables may override. Other variables with the prefix may belong to
/// other programs, or have another purpose, such as `DGATE_CONFIG` and `DGATE_ADMIN_KEY`.
pub(super) const SECTIONS: [&str; 12] = [
    "node",
    "log",
    "metrics",
    "telemetry",
    "reload",
    "storage",
    "backups",
    "proxy",
    "admin",
    "cluster",
    "counters",
    "resources",
];

/// A variable that sets a field.
pub(super) struct Override<'a> {
    pub(super) name: &'a str,
    pub(super) path: Vec<String>,
    /// Whether the variable is the path of a file that contains the value.
    pub(super) is_file_reference: bool,
}

impl Override<'_> {
    pub(super) fn pointer(&self) -> String {
        let steps = self.path.iter();
        steps.fold(String::new(), |pointer, step| join(&pointer, step))
    }

    /// Returns whether errors must redact the value. A string that looks like YAML is probably a
    /// malformed map, which may contain secrets.
    pub(super) fn is_secret(&self, tree: &Node) -> bool {
        let text = tree.at(&self.pointer()).and_then(Node::as_str);
        self.is_file_reference || text.is_some_and(has_yaml_field)
    }

    fn text(&self, env: &Environment) -> Result<String, String> {
        if self.is_file_reference
            && let Some(name) = self.name.strip_suffix(FILE_SUFFIX)
        {
            let value = env.value(name).map_err(|error| error.to_string())?;
            return Ok(value.unwrap_or_default());
        }
        Ok(env.get(self.name).unwrap_or_default().to_owned())
    }
}

/// Returns all overrides, with parents before their fields and list items in index order. Empty
/// variables count as unset.
pub(super) fn overrides(env: &Environment) -> Vec<Override<'_>> {
    let schema = schema_of::<Config>();
    let is_set = |(name, value): &(&str, &str)| !value.is_empty() && !is_service_link(name, value);
    let mut all: Vec<_> = env
        .iter()
        .filter(is_set)
        .filter_map(|(name, _)| parse_variable_name(name, &schema))
        .collect();
    all.sort_by_cached_key(|variable| {
        variable
            .path
            .iter()
            .map(|step| (step.parse::<usize>().ok(), step.clone()))
            .collect::<Vec<_>>()
    });
    all
}

/// Maps a variable's name to the field that it sets, or returns `None` if it is not an override.
fn parse_variable_name<'a>(name: &'a str, schema: &Json) -> Option<Override<'a>> {
    let to_field_path = |name: &str| {
        let steps = name.strip_prefix(PREFIX)?.split("__");
        let path: Vec<String> = steps.map(str::to_lowercase).collect();
        let known = SECTIONS.contains(&path[0].as_str()) && !path.iter().any(String::is_empty);
        known.then_some(path)
    };
    let full_path = to_field_path(name);
    // A real field such as `cert_file` takes precedence over the `_FILE` suffix. A free-form map
    // has a schema for every key, so also look up the empty key: if that succeeds, the name is not
    // a declared field.
    let is_field = full_path.as_ref().is_some_and(|path| {
        let any_key = [&path[..path.len() - 1], &[String::new()]].concat();
        schema_at_with_items(schema, path).is_some()
            && schema_at_with_items(schema, &any_key).is_none()
    });
    // `DGATE_LOG_FILE` is surely meant as a log destination, so it gets a warning instead of
    // setting `log`.
    if !is_field
        && name != "DGATE_LOG_FILE"
        && let Some(stem) = name.strip_suffix(FILE_SUFFIX)
        && let Some(path) = to_field_path(stem)
    {
        let is_file_reference = match path[0].as_str() {
            "resources" => !has_file_field(&path),
            _ => schema_at_with_items(schema, &path).is_some(),
        };
        if is_file_reference {
            return Some(Override {
                name,
                path,
                is_file_reference,
            });
        }
    }
    Some(Override {
        name,
        path: full_path?,
        is_file_reference: false,
    })
}

/// Returns whether a resource field has a `_file` variant. The list is hard-coded, because the
/// configuration schema does not describe resources.
fn has_file_field(path: &[String]) -> bool {
    let path: Vec<&str> = path.iter().map(String::as_str).collect();
    matches!(
        path[..],
        [_, "modules", _, "source"] | [_, "domains", _, "cert" | "key"] | [.., "config", "users"]
    )
}

/// Applies overrides to a parsed file. Returns the attempted overrides and any errors.
pub(super) fn apply<'a>(
    tree: &mut Node,
    mut all: Vec<Override<'a>>,
    env: &Environment,
) -> (Vec<Override<'a>>, Vec<Diagnostic>) {
    let schema = schema_of::<Config>();
    let mut errors = Vec::new();
    all.retain(|variable| {
        if is_for_disabled_storage(tree, &variable.pointer()) {
            return false;
        }
        let set = variable.text(env).and_then(|text| {
            let node = parse_value(&text, variable, &schema)?;
            set(tree, &variable.path, node)
        });
        errors.extend(
            set.err()
                .map(|detail| Diagnostic::new(variable.pointer(), Span::NONE, detail)),
        );
        true
    });
    (all, errors)
}

/// Whether an override sets a field of a storage that is `none`. It is then ignored, because the
/// container image sets `DGATE_STORAGE__PATH` and its users cannot unset it.
pub(super) fn is_for_disabled_storage(tree: &Node, pointer: &str) -> bool {
    pointer.starts_with("/storage/") && tree.get("storage").and_then(Node::as_str) == Some("none")
}

/// Sets the value at a path, in which a number selects an item of a list or appends one.
pub(super) fn set(tree: &mut Node, path: &[String], node: Node) -> Result<(), String> {
    let Some((step, rest)) = path.split_first() else {
        *tree = node;
        return Ok(());
    };
    let index = step.parse::<usize>().ok();
    match (&tree.value, index) {
        (Value::Null, Some(0)) => *tree = Node::new(Value::List(Vec::new())),
        // A single address is shorthand for a list.
        (Value::String(_), Some(_)) => *tree = Node::new(Value::List(vec![tree.clone()])),
        _ => {}
    }
    if let Value::List(items) = &mut tree.value
        && let Some(index) = index
    {
        let length = items.len();
        if index == length {
            items.push(Node::new(Value::Null));
        }
        let missing_item_error =
            || format!("item {length} of the list is missing: number the items from 0");
        return set(
            items.get_mut(index).ok_or_else(missing_item_error)?,
            rest,
            node,
        );
    }
    let mut field = tree.get(step).cloned().unwrap_or(Node::new(Value::Null));
    set(&mut field, rest, node)?;
    tree.set(&[step.as_str()], field);
    Ok(())
}

fn has_yaml_field(text: &str) -> bool {
    text.contains(": ") || text.contains(":\n")
}

/// Parses a variable as JSON, a string, YAML or a comma-separated list, using the first
/// interpretation that is valid for its field.
fn parse_value(text: &str, variable: &Override<'_>, schema: &Json) -> Result<Node, String> {
    let string = |text: &str| Node::new(Value::String(text.to_owned()));
    // Quotes in a secret file are part of the secret, because clients read the same file verbatim.
    let json = serde_json::from_str::<Json>(text)
        .ok()
        .filter(|json| !(variable.is_file_reference && json.is_string()))
        .map(|json| Node::from_json(&json));
    // Discard the YAML positions, which would be mistaken for positions in the configuration file.
    let yaml = || {
        let node = parse(text, Format::Yaml).ok()?;
        matches!(node.value, Value::List(_) | Value::Map(_))
            .then(|| Node::from_json(&node.to_json()))
    };
    // Do not treat malformed JSON or YAML as a plugin name, because the resulting error would quote
    // its secrets.
    let is_structured =
        text.contains(['[', '{', '"', '\n']) || has_yaml_field(text) || text.starts_with("- ");
    match &variable.path[..] {
        [.., list] if list == "plugins" && is_structured => {
            return Ok(json.or_else(yaml).unwrap_or_else(|| string(text)));
        }
        [.., list, _] if list == "plugins" && is_structured => {
            return json.or_else(yaml).ok_or_else(|| {
                "expected the name of a plugin, or a map in JSON or YAML".to_owned()
            });
        }
        _ => {}
    }
    if variable.path[0] == "resources" {
        // Paths up to `resources.KIND.INDEX` set a whole bundle, list or resource, so the value is
        // structured.
        if variable.path.len() <= 3 {
            return Ok(json.or_else(yaml).unwrap_or_else(|| string(text)));
        }
        // A secret is a string, even if it contains only digits.
        if variable.is_file_reference {
            return Ok(string(text));
        }
    }
    let items = text.split(',').map(str::trim);
    let items = items.filter(|item| !item.is_empty()).map(string);
    let list = Node::new(Value::List(items.collect()));
    let candidates = json.clone().into_iter().chain([string(text)]);
    let mut candidates = candidates
        .chain(std::iter::once_with(yaml).flatten())
        .chain([list]);
    let field_schema = schema_at_with_items(schema, &variable.path);
    if let Some(field_schema) = field_schema
        && let Some(valid) = candidates.find(|node| is_valid(node, field_schema, schema))
    {
        return Ok(valid);
    }
    if let Some(json) = json {
        return Ok(json);
    }
    // Prefer a map, so that validation can name the invalid field.
    if field_schema.is_some()
        && has_yaml_field(text)
        && let Some(map) = yaml()
    {
        return Ok(map);
    }
    Ok(string(text))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_known_fields_can_be_overridden() {
        let env: Environment = [
            ("DGATE_PROXY__LISTEN", "a"),
            ("DGATE_PROXY", "{}"),
            ("DGATE_ADMIN_API", "x"),
            ("DGATE_CONFIG", "x"),
            ("DGATE_BIN", "x"),
            ("DGATE_NONSENSE__X", "x"),
            ("DGATE_PROXY__", "x"),
            ("DGATE_LOG__LEVEL", ""),
            ("PROXY__LISTEN", "x"),
            ("DGATE_PROXY__LIMITS__MAX_URI", "64"),
        ]
        .into_iter()
        .collect();
        let found: Vec<_> = overrides(&env).iter().map(Override::pointer).collect();
        assert_eq!(found, ["/proxy", "/proxy/limits/max_uri", "/proxy/listen"]);
    }
}
