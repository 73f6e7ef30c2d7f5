//! Converts a substituted variable to a number or boolean if its field requires one, as in
//! `limit: ${LIMIT}`. The conversion follows the schema, so the password `007` remains a string.

use serde_json::Value as Json;

use crate::input::PluginUse;
use crate::input::validate::needs_coercion;
use crate::input::{Diagnostic, Node, Value, plain_scalar, steps};
use crate::resource::Kind;
use crate::shipped;

/// Converts the values at `pointers` in a bundle or configuration file. `settings` is the
/// configuration file's schema.
///
/// Returns the pointers inside plugin configurations, which are deferred to
/// [`Variables::convert_plugin_values`].
pub(super) fn convert(tree: &mut Node, mut pointers: Vec<String>, settings: &Json) -> Vec<String> {
    // Convert what can be converted now, and retain only the pointers that must be deferred.
    pointers.retain(|pointer| {
        let Some(node) = tree
            .at_mut(pointer)
            .filter(|node| parse_number_or_bool(node).is_some())
        else {
            return false;
        };
        if split_plugin_pointer(pointer).is_some() {
            return true;
        }
        let path: Vec<_> = steps(strip_resources_prefix(pointer)).collect();
        match Kind::EVERY
            .iter()
            .find(|kind| path.first().is_some_and(|list| list == kind.plural()))
        {
            Some(kind) => coerce_value(node, &kind.schema(), path.get(2..).unwrap_or_default()),
            None => coerce_value(node, settings, &path),
        }
        false
    });
    pointers
}

/// Work deferred from variable substitution: conversions that need plugin schemas, and warnings to
/// display.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Variables {
    /// The pointers that [`convert`] deferred.
    pub(super) in_plugins: Vec<String>,
    /// Warnings about strings that look like variables but were not substituted. For a
    /// configuration file, this includes links that point outside an assets directory.
    pub warnings: Vec<Diagnostic>,
}

impl Variables {
    /// The names of the plugins whose schemas are needed.
    pub fn plugins(&self, tree: &Node) -> std::collections::BTreeSet<String> {
        let names = self
            .in_plugins
            .iter()
            .filter(|at| shipped_schema(tree, at).is_none())
            .filter_map(|at| plugin_name(tree, at));
        names.map(str::to_owned).collect()
    }

    /// Converts the deferred values in plugin configurations. `schema_of` looks up a plugin's
    /// schema by name.
    pub fn convert_plugin_values<'s>(
        &self,
        tree: &mut Node,
        schema_of: &dyn Fn(&str) -> Option<&'s Json>,
    ) {
        for pointer in &self.in_plugins {
            if let Some((_, field)) = split_plugin_pointer(pointer)
                && let Some(schema) = shipped_schema(tree, pointer)
                    .or_else(|| plugin_name(tree, pointer).and_then(schema_of))
                && let Some(node) = tree.at_mut(pointer)
            {
                coerce_value(node, schema, &steps(field).collect::<Vec<_>>());
            }
        }
    }
}

fn plugin_name<'t>(tree: &'t Node, pointer: &str) -> Option<&'t str> {
    tree.at(split_plugin_pointer(pointer)?.0)?
        .get("name")?
        .as_str()
}

/// Returns the schema for a `dgate/NAME` entry, or for an entry whose module the same tree declares
/// as a shipped plugin.
fn shipped_schema<'s>(tree: &Node, pointer: &str) -> Option<&'s Json> {
    let name = plugin_name(tree, pointer)?;
    if let Some(plugin) = shipped::find(name) {
        return Some(plugin.schema());
    }
    let name = name.strip_prefix(PluginUse::MODULE_PREFIX)?;
    let bundle = tree.get("resources").unwrap_or(tree);
    let Value::List(modules) = &bundle.get("modules")?.value else {
        return None;
    };
    let mut with_name = modules
        .iter()
        .filter(|module| module.get("name").and_then(Node::as_str) == Some(name));
    let plugin = with_name.find_map(|module| shipped::find(module.get("package")?.as_str()?))?;
    Some(plugin.schema())
}

fn coerce_value(node: &mut Node, schema: &Json, path: &[String]) {
    if let Some(value) =
        parse_number_or_bool(node).filter(|value| needs_coercion(schema, path, node, value))
    {
        node.value = value.value;
    }
}

/// Parses a string as a YAML number or boolean.
fn parse_number_or_bool(node: &Node) -> Option<Node> {
    let value = plain_scalar(node.as_str()?.trim()).ok()?;
    match value {
        Value::Null | Value::String(_) => None,
        value => Some(Node::new(value)),
    }
}

fn strip_resources_prefix(pointer: &str) -> &str {
    pointer.strip_prefix("/resources").unwrap_or(pointer)
}

/// Splits a pointer into the plugin entry's pointer and the remainder within its `config`.
fn split_plugin_pointer(pointer: &str) -> Option<(&str, &str)> {
    let at = pointer.find("/config/")?;
    let path: Vec<_> = strip_resources_prefix(&pointer[..at])
        .split('/')
        .skip(1)
        .collect();
    let is_plugin = matches!(
        path[..],
        ["proxy", "plugins", _] | ["namespaces" | "services" | "routes", _, "plugins", _]
    );
    is_plugin.then(|| (&pointer[..at], &pointer[at + "/config".len()..]))
}
