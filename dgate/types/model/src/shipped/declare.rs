//! Writes what a shipped plugin declares into the resources that use it. Its permissions and
//! collections are therefore stored, shown and authorized like those that a user has written.

use super::{PREFIX, RELAY, SCHEDULED_RELAY, ShippedPlugin, find};
use crate::input::{Diagnostic, Node, PluginUse, Value};
use serde_json::{Value as Json, json};

const NAMESPACES: &str = "namespaces";
const MODULES: &str = "modules";
const COLLECTIONS: &str = "collections";

/// Returns a module with the fields that its shipped plugin declares and the user has omitted.
/// Returns `None` for any other module.
pub(crate) fn add_declared_fields(module: &Node) -> Option<Node> {
    let package = text(module, "package").filter(|name| name.starts_with(PREFIX))?;
    let mut module = module.clone();
    set_if_absent(&mut module, &["source"], &json!(""));
    // The compiler reports a plugin that this version lacks.
    let Some(mut plugin) = find(package) else {
        return Some(module);
    };
    if package == RELAY && !items(&module, "schedule").is_empty() {
        plugin = &SCHEDULED_RELAY;
    }
    let manifest = plugin.manifest();
    for (field, value) in manifest["module"].as_object().into_iter().flatten() {
        let Json::Object(parts) = value else {
            set_if_absent(&mut module, &[field], value);
            continue;
        };
        for (part, value) in parts {
            set_if_absent(&mut module, &[field, part], value);
        }
    }
    Some(module)
}

/// Leaves a parent of another type unchanged, so that validation reports it.
fn set_if_absent(root: &mut Node, path: &[&str], value: &Json) {
    let mut node = &*root;
    for step in path {
        if !matches!(node.value, Value::Map(_)) {
            return;
        }
        match node.get(step).filter(|child| child.value != Value::Null) {
            Some(child) => node = child,
            None => return root.set(path, Node::from_json(value)),
        }
    }
}

/// Whether a bundle lists a shipped plugin, or declares its module.
pub fn is_used_in(bundle: &Node) -> bool {
    let mut modules = items(bundle, MODULES).iter();
    modules.any(|module| text(module, "package").and_then(find).is_some())
        || !shipped_entries(bundle).is_empty()
}

/// Replaces each `dgate/NAME` in the `plugins` lists of a bundle with `module/NAME`, and adds the
/// modules and collections that the bundle does not declare itself.
pub fn expand_entries(bundle: &mut Node) -> Vec<Diagnostic> {
    let mut errors = Vec::new();
    for entry in shipped_entries(bundle) {
        let name = entry.plugin.name;
        let package = entry.plugin.package();
        match find_resource(bundle, MODULES, &entry.namespace, name) {
            None => push(bundle, MODULES, &entry.namespace, entry.plugin.module()),
            Some(module) if text(module, "package") == Some(&package) => {}
            Some(_) => {
                let detail = entry.plugin.name_conflict_error(&entry.namespace);
                errors.push(bundle.diagnose(&entry.pointer, detail));
            }
        }
        if let Some(node) = bundle.at_mut(&entry.pointer) {
            node.value = Value::String(format!("{}{name}", PluginUse::MODULE_PREFIX));
        }
    }
    add_collections(bundle);
    errors
}

/// A `dgate/NAME` entry.
struct Entry {
    plugin: &'static ShippedPlugin,
    namespace: String,
    /// The JSON pointer to the plugin's name.
    pointer: String,
}

fn shipped_entries(bundle: &Node) -> Vec<Entry> {
    let mut entries = Vec::new();
    for kind in [NAMESPACES, "services", "routes"] {
        for (at, owner) in items(bundle, kind).iter().enumerate() {
            for (index, item) in items(owner, "plugins").iter().enumerate() {
                let (name, suffix) = match item.get("name") {
                    Some(name) => (name, "/name"),
                    None => (item, ""),
                };
                entries.extend(name.as_str().and_then(find).map(|plugin| Entry {
                    plugin,
                    namespace: namespace_of(kind, owner),
                    pointer: format!("/{kind}/{at}/plugins/{index}{suffix}"),
                }));
            }
        }
    }
    entries
}

/// Adds the collections of each shipped module, except those that its `permissions.state` omits.
fn add_collections(bundle: &mut Node) {
    let modules = items(bundle, MODULES).iter();
    let modules: Vec<_> = modules.filter_map(add_declared_fields).collect();
    for module in &modules {
        let Some(plugin) = text(module, "package").and_then(find) else {
            continue;
        };
        let namespace = namespace_of(MODULES, module);
        let permitted = items(module.get("permissions").unwrap_or(module), "state");
        for collection in plugin.collections() {
            let name = collection["name"].as_str().unwrap_or_default();
            if permitted.iter().any(|item| item.as_str() == Some(name))
                && find_resource(bundle, COLLECTIONS, &namespace, name).is_none()
            {
                push(bundle, COLLECTIONS, &namespace, collection);
            }
        }
    }
}

fn text<'a>(node: &'a Node, field: &str) -> Option<&'a str> {
    node.get(field)?.as_str()
}

fn items<'a>(node: &'a Node, field: &str) -> &'a [Node] {
    match node.get(field).map(|list| &list.value) {
        Some(Value::List(items)) => items,
        _ => &[],
    }
}

fn namespace_of(kind: &str, resource: &Node) -> String {
    let field = if kind == NAMESPACES {
        "name"
    } else {
        "namespace"
    };
    text(resource, field).unwrap_or("default").to_owned()
}

fn find_resource<'a>(
    bundle: &'a Node,
    kind: &str,
    namespace: &str,
    name: &str,
) -> Option<&'a Node> {
    let mut resources = items(bundle, kind).iter();
    resources.find(|item| text(item, "name") == Some(name) && namespace_of(kind, item) == namespace)
}

fn push(bundle: &mut Node, kind: &str, namespace: &str, mut resource: Json) {
    resource["namespace"] = namespace.into();
    set_if_absent(bundle, &[kind], &json!([]));
    let list = bundle.at_mut(&format!("/{kind}"));
    if let Some(Value::List(items)) = list.map(|list| &mut list.value) {
        items.push(Node::from_json(&resource));
    }
}
