//! `dgate list plugins` and `dgate get plugin`: describe a gateway's native and shipped plugins, the
//! modules that can run as plugins, and their configuration fields.

use serde::Deserialize;
use serde_json::Value;

use super::failure::Failure;
use super::http::Api;
use super::kinds::{description, fields};
use super::output::{Colors, Output, note, sanitize};
use super::received::{WithRawJson, json_list};
use super::table::{array_items, listing};
use dgate_api::endpoints::LIST_PLUGINS;
use dgate_api::messages::{Plugin, PluginsQuery};
use dgate_model::config::{PluginUse, nearest};
use dgate_model::shipped::PREFIX;

const HINT: &str = "`dgate list plugins` lists all of them";

/// The response of the catalogue, with each plugin's original JSON.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Catalogue {
    items: Vec<WithRawJson<Plugin>>,
    shipped: Vec<WithRawJson<Plugin>>,
}

/// Fetches the native and shipped plugins, plus the plugin modules in `namespace`.
fn fetch_plugins(
    api: &Api,
    namespace: Option<&str>,
    operation: &str,
) -> Result<Vec<WithRawJson<Plugin>>, Failure> {
    let hint = "`dgate healthcheck` checks the gateway";
    let namespace = namespace.map(str::to_owned);
    let response = api.call(
        &LIST_PLUGINS.line_with_query(&PluginsQuery { namespace }),
        None,
    )?;
    let Catalogue { mut items, shipped } = response.read(operation, hint)?.message;
    items.extend(shipped);
    Ok(items)
}

/// Looks up a plugin by name, suggesting a correction if it is unknown. A shipped plugin needs no
/// prefix, unless a native plugin has its name.
pub(super) fn find(
    api: &Api,
    namespace: &str,
    name: &str,
    operation: &str,
) -> Result<WithRawJson<Plugin>, Failure> {
    let is_module = name.starts_with(PluginUse::MODULE_PREFIX);
    let mut plugins = fetch_plugins(api, is_module.then_some(namespace), operation)?;
    if let Some(index) = plugins.iter().position(|plugin| plugin.name == name) {
        return Ok(plugins.swap_remove(index));
    }
    let as_shipped = format!("{PREFIX}{name}");
    if let Some(index) = plugins.iter().position(|plugin| plugin.name == as_shipped) {
        return Ok(plugins.swap_remove(index));
    }
    let as_module = format!("{}{name}", PluginUse::MODULE_PREFIX);
    if !is_module
        && let Ok(all) = fetch_plugins(api, Some(namespace), operation)
        && all.iter().any(|plugin| plugin.name == as_module)
    {
        let cause = format!("`{name}` is a module, not a native plugin");
        return Err(Failure::new(
            operation,
            cause,
            format!("write `{as_module}` to use it as a plugin"),
        ));
    }
    let known = plugins.iter();
    let known = known.map(|plugin| plugin.name.trim_start_matches(PREFIX));
    let shipped_name = name
        .strip_prefix(PluginUse::MODULE_PREFIX)
        .filter(|module| {
            let package = format!("{PREFIX}{module}");
            plugins.iter().any(|plugin| plugin.name == package)
        });
    let suggestion = shipped_name
        .or_else(|| nearest(name.trim_start_matches(PREFIX), known))
        .map(|suggestion| format!(", did you mean `{suggestion}`?"));
    let cause = format!("unknown plugin `{name}`{}", suggestion.unwrap_or_default());
    if is_module {
        let hint = format!(
            "the module must exist, export a hook, and have a valid `configSchema` or none: `dgate list plugins --namespace {namespace}` lists those that do"
        );
        return Err(Failure::new(operation, cause, hint));
    }
    Err(Failure::new(operation, cause, HINT))
}

/// The name under which the gateway stores a plugin's entry. A shipped plugin is stored as its module.
pub(super) fn stored_name(plugin: &Plugin) -> String {
    match plugin.name.strip_prefix(PREFIX) {
        Some(name) => format!("{}{name}", PluginUse::MODULE_PREFIX),
        None => plugin.name.clone(),
    }
}

/// Runs `dgate list plugins`.
pub(super) fn list(
    api: &Api,
    namespace: Option<&str>,
    limit: Option<usize>,
    output: &Output,
) -> Result<(), Failure> {
    let mut plugins = fetch_plugins(api, namespace, "list plugins")?;
    plugins.truncate(limit.unwrap_or(usize::MAX));
    let cells =
        |plugin: &WithRawJson<Plugin>| vec![plugin.name.clone(), description(&plugin.schema)];
    let render_text = |_: &Value| listing(&["name", "does"], &plugins, cells);
    output.show(&json_list(&plugins), render_text)?;
    if output.is_human_readable() {
        note("add them to a route, a service or a namespace: `dgate get plugin NAME` shows how");
    }
    Ok(())
}

/// Runs `dgate get plugin NAME`. A module outside `default` is written as `NAMESPACE/module/NAME`.
pub(super) fn get(api: &Api, key: &str, output: &Output) -> Result<(), Failure> {
    let qualified = key
        .split_once('/')
        .filter(|(_, name)| name.starts_with(PluginUse::MODULE_PREFIX));
    let (namespace, name) = qualified.unwrap_or(("default", key));
    let plugin = find(api, namespace, name, &format!("get plugin {name}"))?;
    Ok(output.show(&plugin.json, |_| describe(&plugin))?)
}

/// The description of a plugin, the command that adds it, and its configuration fields.
fn describe(plugin: &Plugin) -> String {
    let schema = &plugin.schema;
    let colors = Colors::for_stdout();
    let name = sanitize(&plugin.name);
    let mut text = format!("{}\n{}\n\n", colors.bold(&name), description(schema));
    for place in ["route", "service", "namespace"] {
        text += &format!("dgate plugin add {place} KEY {name} [FIELD=VALUE…]\n");
    }
    if let Some(module) = &plugin.module {
        let permissions = sanitize(&describe_permissions(module));
        text += &format!("\nThis shipped plugin runs as a module ({permissions}).\n");
    }
    let hint = super::next_steps::consumer_hint(&name, "default")
        .or_else(|| super::next_steps::route_without_service(&name, "NAME"));
    if let Some(hint) = hint {
        text += &format!("\n{hint}\n");
    }
    text + &fields(schema)
}

/// Describes what a shipped plugin's module may access.
pub(super) fn describe_permissions(module: &Value) -> String {
    let list = |field: &str| {
        let items = array_items(&module["permissions"][field]).iter();
        let names: Vec<_> = items
            .filter_map(Value::as_str)
            .map(|name| match name {
                "*" => "all public addresses",
                name => name,
            })
            .collect();
        if names.is_empty() {
            "none".to_owned()
        } else {
            names.join(", ")
        }
    };
    format!("network: {}; collections: {}", list("net"), list("state"))
}
