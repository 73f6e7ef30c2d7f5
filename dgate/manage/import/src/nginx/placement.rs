//! Deduplicates imported plugins by moving them from routes to the namespace or service that the
//! routes share.
//!
//! Namespace plugins run first, so only the first plugin of each name can move without changing the
//! order. Authentication and other access checks stay on their routes, so that a route remains
//! protected when it is copied to another file.

use super::action::Action;
use super::responses::is_security_header;
use crate::literals::LITERAL_BRACE;
use serde_json::Value;
use std::collections::BTreeMap;

/// Response plugins, whose order matters only among plugins of the same name.
const RESPONSE_PLUGINS: [&str; 3] = ["compress", "response-transform", "error-pages"];
/// Request plugins, which may move only to a service, and only if no access check precedes them.
const REQUEST_PLUGINS: [&str; 2] = ["request-id", "request-transform"];

/// Moves the shared settings out of the actions. Returns the plugins of the namespace.
pub(super) fn hoist_shared_settings(mut actions: Vec<&mut Action>) -> Vec<Value> {
    let mut namespace_plugins = Vec::new();
    if actions.len() > 1 {
        namespace_plugins = take_shared_plugins(&mut actions, &RESPONSE_PLUGINS);
    }
    let mut by_service = BTreeMap::<String, Vec<&mut Action>>::new();
    for action in actions {
        if let Some(service) = &action.service {
            by_service
                .entry(service.fields.to_string())
                .or_default()
                .push(action);
        }
    }
    for mut actions in by_service.into_values() {
        if actions.len() > 1 {
            hoist_to_service(&mut actions);
        }
    }
    namespace_plugins
}

/// Moves the plugins and timeouts that all of a service's routes share to that service.
fn hoist_to_service(actions: &mut [&mut Action]) {
    let mut plugins = take_shared_plugins(actions, &RESPONSE_PLUGINS);
    plugins.extend(take_shared_plugins(actions, &REQUEST_PLUGINS));
    while let Some(downloads) = actions[0].plugins.first().cloned()
        && downloads["config"]["accel_redirect"].is_string()
        && actions
            .iter()
            .all(|action| action.plugins.first() == Some(&downloads))
    {
        for action in actions.iter_mut() {
            action.plugins.remove(0);
        }
        plugins.push(downloads);
    }
    let shares_timeouts = actions
        .windows(2)
        .all(|pair| pair[0].fields.get("timeouts") == pair[1].fields.get("timeouts"));
    for action in actions {
        let Some(service) = &mut action.service else {
            continue;
        };
        if !plugins.is_empty() {
            service.fields["plugins"] = plugins.clone().into();
        }
        if shares_timeouts && let Some(timeouts) = action.fields.remove("timeouts") {
            service.fields["timeouts"] = timeouts;
        }
    }
}

fn take_shared_plugins(actions: &mut [&mut Action], names: &[&str]) -> Vec<Value> {
    let mut shared = Vec::new();
    for name in names {
        while let Some(plugin) = shared_plugin(actions, name) {
            for action in actions.iter_mut() {
                if let Some(position) = action
                    .plugins
                    .iter()
                    .position(|route_plugin| *route_plugin == plugin)
                {
                    action.plugins.remove(position);
                }
            }
            shared.push(plugin);
        }
    }
    shared
}

/// Returns the next plugin with this name that can safely apply to all of the routes.
fn shared_plugin(actions: &[&mut Action], name: &str) -> Option<Value> {
    let content_action = actions
        .iter()
        .find(|action| proxies_or_serves_files(action))?;
    let plugin = first_movable(content_action, name)?;
    let is_safe_for_all = actions.iter().all(|action| {
        if action.service.is_none() && only_hides_headers(plugin, action) {
            return true;
        }
        let route_plugin = first_movable(action, name);
        route_plugin == Some(plugin)
            || (!proxies_or_serves_files(action)
                && is_safe_for_fixed_response(plugin, route_plugin, action))
    });
    (is_safe_for_all && !depends_on_route(plugin)).then(|| plugin.clone())
}

fn proxies_or_serves_files(action: &Action) -> bool {
    action.service.is_some() || action.has_files()
}

fn plugin_name(plugin: &Value) -> &str {
    plugin
        .get("name")
        .unwrap_or(plugin)
        .as_str()
        .unwrap_or_default()
}

/// Returns the route's first plugin with this name, if moving it would preserve the execution
/// order.
fn first_movable<'a>(action: &'a Action, name: &str) -> Option<&'a Value> {
    let mut plugins = action.plugins.iter();
    if RESPONSE_PLUGINS.contains(&name) {
        return plugins.find(|plugin| plugin_name(plugin) == name);
    }
    let first = plugins.find(|plugin| !RESPONSE_PLUGINS.contains(&plugin_name(plugin)))?;
    (plugin_name(first) == name).then_some(first)
}

/// Returns whether `plugin` can be applied to a fixed-response route in addition to `route_plugin`,
/// the route's plugin of the same name. Redirects and rejections may gain compression and security
/// headers, but successful responses must not change.
fn is_safe_for_fixed_response(
    plugin: &Value,
    route_plugin: Option<&Value>,
    action: &Action,
) -> bool {
    let config = &plugin["config"];
    match plugin_name(plugin) {
        "compress" => !action.has_fixed_success(),
        // With `upstream`, the page would replace the `return` body. A status override could mask a
        // rejection.
        "error-pages" => config["upstream"] != true && !config.to_string().contains("\"status\""),
        "response-transform" if route_plugin.is_none() && !action.has_fixed_success() => {
            let mut settings = config.as_object().into_iter().flatten();
            settings.all(|(name, value)| {
                let headers = value["headers"].as_object();
                name == "errors"
                    || headers
                        .is_some_and(|headers| headers.keys().all(|name| is_security_header(name)))
            })
        }
        _ => false,
    }
}

/// Returns whether the plugin may reference one of the route's path or host parameters.
fn depends_on_route(plugin: &Value) -> bool {
    let json = plugin.to_string();
    ["{rest}", "{p", "{host", "{raw.params.", LITERAL_BRACE]
        .iter()
        .any(|start| json.contains(start))
}

/// Whether the plugin comes from `proxy_hide_header`, and changes nothing on this route without an
/// upstream.
fn only_hides_headers(plugin: &Value, action: &Action) -> bool {
    let only_removes = plugin["config"]
        .as_object()
        .is_some_and(|config| config.keys().eq(["remove"]));
    let route_plugins_json = Value::from(action.plugins.clone())
        .to_string()
        .to_ascii_lowercase();
    let names = plugin["config"]["remove"]["headers"]
        .as_array()
        .into_iter()
        .flatten();
    let mut names = names.filter_map(Value::as_str).map(str::to_ascii_lowercase);
    plugin_name(plugin) == "response-transform"
        && only_removes
        && names.all(|name| {
            (name.starts_with("x-") || name == "server") && !route_plugins_json.contains(&name)
        })
}
