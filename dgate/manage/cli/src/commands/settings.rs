//! `dgate settings`, which shows the effective server settings, and the Admin API request behind
//! `dgate reload`.

use std::time::Duration;

use serde_json::{Value, json};

use super::Client;
use super::failure::{Failure, Problem};
use super::http::{Api, Connection};
use super::output::{as_message, sanitize};
use super::received::parse;
use super::table::{labelled, listing};
use dgate_api::endpoints::{GET_SETTINGS, RELOAD};
use dgate_api::messages::{Reloaded, ServerSettings};
use dgate_model::config::settings::{Setting, is_within};
use dgate_model::config::{Diagnostic, nearest};

/// Arguments of `dgate settings`.
#[derive(clap::Args)]
pub struct Settings {
    /// Show only this setting or section, such as proxy.listen or admin
    name: Option<String>,
    #[command(flatten)]
    client: Client,
}

impl Settings {
    pub(super) fn run(&self) -> Result<(), Failure> {
        let mut json = fetch(&self.client.connection.open()?)?;
        if let Some(section) = &self.name
            && let Some(Value::Array(items)) = json.get_mut("items")
        {
            let names = items.iter().filter_map(|item| item["name"].as_str());
            let hint = match nearest(section, names) {
                Some(similar) => format!("did you mean `{similar}`?"),
                None => "`dgate settings` lists all settings that are in effect".to_owned(),
            };
            items.retain(|item| {
                item["name"]
                    .as_str()
                    .is_some_and(|name| is_within(name, section))
            });
            if items.is_empty() {
                let cause = format!("`{section}` is unknown or not set");
                return Err(Failure::new("settings", cause, hint).with_code("not_found"));
            }
        }
        Ok(self
            .client
            .output
            .show(&json, as_message(format_settings))?)
    }
}

/// Reads the settings of a gateway.
pub(super) fn fetch(api: &Api) -> Result<Value, Failure> {
    let response = api.call(&GET_SETTINGS.line_with_path(&[]), None)?;
    response.or_fail("settings", "`dgate healthcheck` checks the gateway")
}

fn format_settings(settings: &ServerSettings) -> String {
    let head = labelled(&[
        (
            "file",
            settings.file.clone().unwrap_or_else(|| "none".to_owned()),
        ),
        (
            "command",
            if settings.flags.is_empty() {
                String::new()
            } else {
                settings.command()
            },
        ),
        ("pending restart", settings.pending_restart.join(", ")),
    ]);
    let table = listing(&["setting", "source", "value"], &settings.items, |item| {
        vec![
            item.name.clone(),
            format_source(item),
            format_value(&item.value),
        ]
    });
    format!("{head}\n{table}")
}

fn format_source(setting: &Setting) -> String {
    let source = format_value(&json!(setting.source));
    if setting.variables.is_empty() {
        return source;
    }
    format!("{source} ({})", setting.variables.join(", "))
}

/// Formats the value of a setting on one line.
pub(super) fn format_value(value: &Value) -> String {
    match value {
        Value::Null => "not set".to_owned(),
        Value::String(text) => sanitize(text),
        other => sanitize(&other.to_string()),
    }
}

/// Reloads the configuration file through the Admin API. Returns the changed settings that need a
/// restart.
pub fn reload(connection: &Connection, timeout: Duration) -> Result<Vec<String>, Failure> {
    const BY_PID: &str = "on the gateway's machine, `dgate reload PID` works without the Admin API";
    let api = connection.open_within(timeout)?;
    let response = api.call(&RELOAD.line_with_path(&[]), None);
    let response = response.map_err(|failure| failure.with_second_hint(BY_PID))?;
    let explain = |problem: Problem| {
        let was_attempted = problem.has_code("invalid") || problem.has_code("reload_failed");
        let failure = problem.into_failure(
            "reload",
            "the old configuration stays active",
            Diagnostic::to_string,
        );
        if was_attempted {
            failure
        } else {
            failure.with_second_hint(BY_PID)
        }
    };
    response.print_warnings();
    let json = response.json().map_err(|problem| explain(*problem))?;
    Ok(parse::<Reloaded>(&json)?.pending_restart)
}
