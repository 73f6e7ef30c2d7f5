//! Finds the global plugins (`proxy.plugins`) that protect the routes of a backup or a
//! configuration file, but that the target gateway does not run. No change of resources can add
//! them, so the routes would be public.

use serde_json::{Value, json};

use super::bundle::MergedBundle;
use super::failure::Failure;
use super::http::Api;
use super::settings::format_value;
use super::table::array_items;
use dgate_api::endpoints::{CHECK, GET_SETTINGS};
use dgate_api::messages::CheckQuery;
use dgate_model::resource::masks::MASK;

/// The built-in plugins that do not decide who may use a route. Any other plugin may.
const WITHOUT_ACCESS_CONTROL: [&str; 19] = [
    "body-validation",
    "cache",
    "compress",
    "concurrency-limit",
    "cors",
    "error-pages",
    "fault-injection",
    "files",
    "mirror",
    "openapi",
    "rate-limit",
    "redirect",
    "request-id",
    "request-size-limit",
    "request-timeout",
    "request-transform",
    "response-transform",
    "token-usage",
    "traffic-split",
];

/// Fails if the gateway lacks a plugin that protects the bundle's routes.
pub(super) fn require(api: &Api, merged: &MergedBundle, operation: &str) -> Result<(), Failure> {
    let Some(cause) = missing(api, merged, operation)? else {
        return Ok(());
    };
    let alternative = if merged.is_restore() {
        "pass --allow-open to `dgate restore`"
    } else {
        "omit the configuration file or its `proxy.plugins`"
    };
    let hint = format!(
        "nothing was changed: set the same `proxy.plugins` in the gateway's own file and run `dgate reload`, or {alternative} if the routes are protected in another way"
    );
    Err(Failure::new(operation, cause, hint).with_code("settings_differ"))
}

/// Describes the missing plugins, if there are any.
pub(super) fn missing(
    api: &Api,
    merged: &MergedBundle,
    operation: &str,
) -> Result<Option<String>, Failure> {
    let mut expected = merged.global_plugins().to_vec();
    if let Some(settings) = &merged.backup_settings {
        expected.extend(listed_in(settings));
    }
    expected.retain(may_control_access);
    let Some(route) = array_items(&merged.json["routes"]).first() else {
        return Ok(None);
    };
    if expected.is_empty() {
        return Ok(None);
    }
    let mut running = running(api, route, operation)?;
    running.retain(may_control_access);
    expected.retain(|plugin| !running.iter().any(|other| is_same_plugin(plugin, other)));
    if expected.is_empty() {
        return Ok(None);
    }
    let names: Vec<_> = expected
        .iter()
        .map(|plugin| format_value(name(plugin)))
        .collect();
    Ok(Some(format!(
        "the routes may become public, because these global plugins (`proxy.plugins`) are missing or configured differently on this gateway: {}",
        names.join(", ")
    )))
}

/// Returns the entries of `proxy.plugins` in a list of server settings.
fn listed_in(settings: &Value) -> Vec<Value> {
    let mut items = array_items(&settings["items"]).iter();
    match items
        .find(|item| item["name"] == "proxy.plugins")
        .map(|item| &item["value"])
    {
        Some(Value::Array(plugins)) => plugins.clone(),
        // A list from a secret file is masked as a whole.
        Some(Value::String(_)) => vec![json!({"name": MASK, "config": MASK})],
        _ => Vec::new(),
    }
}

/// Returns the gateway's global plugins. Only an admin may read the settings, so other roles get
/// the names from the check of a sample route, in the namespace of `route` or else in `default`.
fn running(api: &Api, route: &Value, operation: &str) -> Result<Vec<Value>, Failure> {
    let response = api.call(&GET_SETTINGS.line_with_path(&[]), None)?;
    if response.is_success() {
        return Ok(listed_in(&response.json().unwrap_or_default()));
    }
    let line = CHECK.line(&["route"], &CheckQuery::default());
    for namespace in route["namespace"].as_str().into_iter().chain(["default"]) {
        let sample = json!({"namespace": namespace, "name": "dgate-sample", "paths": ["/dgate-sample"], "plugins": ["mock"]});
        let checked = api.call(&line, Some(&sample))?.json().unwrap_or_default();
        if let Some(plugins) = checked["plugins"].as_array() {
            let global = plugins.iter().filter(|plugin| plugin["origin"] == "global");
            return Ok(global
                .map(|plugin| json!({"name": plugin["name"], "config": MASK}))
                .collect());
        }
    }
    let hint = "nothing was changed: an admin's key can check that the gateway runs the same `proxy.plugins`";
    response
        .or_fail(operation, hint)
        .map(|settings| listed_in(&settings))
}

fn name(plugin: &Value) -> &Value {
    plugin.get("name").unwrap_or(plugin)
}

fn may_control_access(plugin: &Value) -> bool {
    !WITHOUT_ACCESS_CONTROL
        .iter()
        .any(|known| name(plugin) == known)
}

fn is_same_plugin(one: &Value, other: &Value) -> bool {
    may_be_equal(name(one), name(other)) && may_be_equal(&one["config"], &other["config"])
}

/// Compares two values. A mask or a variable may stand for anything, and a missing map is empty.
fn may_be_equal(one: &Value, other: &Value) -> bool {
    let is_unknown = |value: &Value| {
        value
            .as_str()
            .is_some_and(|text| text.contains(MASK) || text.contains("${"))
    };
    match (one, other) {
        _ if is_unknown(one) || is_unknown(other) => true,
        (Value::Array(one), Value::Array(other)) => {
            one.len() == other.len()
                && one
                    .iter()
                    .zip(other)
                    .all(|(one, other)| may_be_equal(one, other))
        }
        (Value::Object(fields), Value::Null) | (Value::Null, Value::Object(fields)) => {
            fields.values().all(Value::is_null)
        }
        (Value::Object(fields), Value::Object(other_fields)) => {
            let mut names = fields.keys().chain(other_fields.keys());
            names.all(|name| may_be_equal(&one[name], &other[name]))
        }
        _ => one == other,
    }
}
