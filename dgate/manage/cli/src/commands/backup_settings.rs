//! Compares the server settings recorded in a backup with those of the target gateway. A restore
//! cannot change settings, so the operator must learn of missing ones, such as global
//! authentication, before the routes are published.

use std::io::{self, IsTerminal};

use serde_json::{Value, json};

use super::bundle::MergedBundle;
use super::failure::Failure;
use super::global_plugins;
use super::http::Api;
use super::output::note;
use super::received::parse;
use super::settings::{fetch, format_value};
use super::table::array_items;
use dgate_model::config::settings::{Difference, ServerSettings, Setting, Source, is_within};
use dgate_model::config::{Node, to_yaml};
use dgate_model::resource::masks::MASK;

/// Sections that belong to one node. Copying them could detach the target from its cluster or from
/// the restored data.
const NODE_IDENTITY: [&str; 3] = ["node", "cluster", "storage"];

/// Addresses and paths. They are expected to differ if the target gateway sets them too.
const LOCATIONS: [&str; 5] = [
    "admin.listen",
    "admin.status_listen",
    "backups.path",
    "proxy.listen",
    "proxy.tls.listen",
];

/// How the access control settings of the target gateway compare with those in a backup.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Protection {
    /// Nothing is missing, or the input is not a backup.
    Preserved,
    /// The target lacks a setting of the backed-up gateway, or has another value.
    Missing,
    /// The backup or the gateway does not provide its settings.
    Unknown,
}

/// Prints the differences and how to resolve them.
pub(super) fn compare(api: &Api, merged: &MergedBundle) -> Protection {
    if !merged.is_restore() {
        return Protection::Preserved;
    }
    let recorded = merged
        .backup_settings
        .as_ref()
        .and_then(|json| parse::<ServerSettings>(json).ok());
    let Some(backup) = recorded else {
        note(
            "this backup does not record server settings: check that this gateway has the same flags and `proxy.plugins`",
        );
        return Protection::Unknown;
    };
    let Ok(current) = fetch(api).and_then(|json| parse::<ServerSettings>(&json)) else {
        let plugins = missing_plugins(&ServerSettings::default(), &backup);
        if !plugins.is_empty() {
            note(&format!(
                "warning: cannot read this gateway's settings: check that `proxy.plugins` contains {}, as in the backup",
                plugins.join(", ")
            ));
        }
        return Protection::Unknown;
    };
    let plugins = missing_plugins(&current, &backup);
    if !plugins.is_empty() {
        note(&format!(
            "warning: restored routes may be public: these global plugins (`proxy.plugins`) are missing, reordered or configured differently here: {}",
            plugins.join(", ")
        ));
    }
    report_flags(&current, &backup);
    let mut differences = current.differences(&backup);
    differences.retain(is_relevant);
    // The default of `proxy.placeholders` changed in release 4.0, which matters only for braces.
    let headers = value_of(backup.get("proxy.response_headers")).as_object();
    let mut values = headers.into_iter().flat_map(|headers| headers.values());
    if !values.any(|value| value.as_str().is_some_and(|text| text.contains('{'))) {
        differences.retain(|difference| difference.name != "proxy.placeholders");
    }
    report_settings(&current, &backup, &differences);
    // Additional global plugins do not weaken access control.
    let mut others = differences
        .iter()
        .filter(|difference| difference.name != "proxy.plugins");
    if !plugins.is_empty()
        || others.any(|difference| difference.affects_access() && !is_only_stricter(difference))
    {
        return Protection::Missing;
    }
    Protection::Preserved
}

/// Whether the target restricts its Admin API in a way that the backed-up gateway did not.
fn is_only_stricter(difference: &Difference<'_>) -> bool {
    is_within(difference.name, "admin") && !is_explicit(difference.after)
}

/// What a restore does if the target gateway lacks access control settings.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum OnMissingSettings {
    /// Only warns.
    Allow,
    /// Prompts for confirmation on a terminal. Otherwise fails if a global plugin that protects the
    /// routes is missing, and warns of other settings.
    Protect,
    /// Fails for any such setting, and if the settings cannot be compared.
    Fail,
}

/// Compares the settings of a backup, or the global plugins of a configuration file, with those of
/// the gateway.
pub(super) fn check(
    api: &Api,
    merged: &MergedBundle,
    operation: &str,
    dry_run: bool,
    policy: OnMissingSettings,
) -> Result<(), Failure> {
    let can_prompt = !dry_run && io::stdin().is_terminal() && io::stderr().is_terminal();
    let lacks_settings = "this gateway lacks access control settings of the backed-up gateway";
    let cause = match (compare(api, merged), policy) {
        (_, OnMissingSettings::Allow) => return Ok(()),
        (Protection::Missing, OnMissingSettings::Fail) => lacks_settings,
        (Protection::Unknown, OnMissingSettings::Fail) => {
            "--fail-on-open needs the role `admin`, a reachable gateway, and a backup from version 3.3 or later"
        }
        (Protection::Missing, _) if can_prompt => {
            if user_confirms() {
                return Ok(());
            }
            lacks_settings
        }
        _ => return global_plugins::require(api, merged, operation),
    };
    Err(Failure::new(operation, cause, "nothing was changed").with_code("settings_differ"))
}

fn user_confirms() -> bool {
    eprint!("Access control settings differ. Publish the routes anyway? [y/N] ");
    let mut reply = String::new();
    // A read error leaves the reply empty, which declines.
    let _ = io::stdin().read_line(&mut reply);
    matches!(reply.trim().to_lowercase().as_str(), "y" | "yes")
}

fn value_of(setting: Option<&Setting>) -> &Value {
    setting.map_or(&Value::Null, |setting| &setting.value)
}

fn is_explicit(setting: Option<&Setting>) -> bool {
    setting.is_some_and(|setting| setting.source != Source::Default)
}

/// The names of the backup's global plugins that the gateway does not run with the same
/// configuration and order.
fn missing_plugins(current: &ServerSettings, backup: &ServerSettings) -> Vec<String> {
    let running = value_of(current.get("proxy.plugins"));
    let recorded = value_of(backup.get("proxy.plugins"));
    // A plugin list loaded from a secret file is masked as a single string, so its entries cannot
    // be compared.
    if recorded.is_string() && recorded != running {
        return vec![format_value(recorded)];
    }
    let mut remaining = array_items(running);
    let mut missing = Vec::new();
    for plugin in array_items(recorded) {
        match remaining.iter().position(|other| other == plugin) {
            Some(index) => remaining = &remaining[index + 1..],
            None => missing.push(format_value(plugin.get("name").unwrap_or(plugin))),
        }
    }
    missing
}

fn is_relevant(difference: &Difference<'_>) -> bool {
    let Difference {
        name,
        before,
        after,
    } = *difference;
    let is_node_identity = NODE_IDENTITY.iter().any(|section| is_within(name, section));
    let is_relocated = LOCATIONS.contains(&name) && is_explicit(before);
    // `report_flags` covers these.
    let is_from_flag = after
        .or(before)
        .is_some_and(|setting| setting.source == Source::Flag);
    !(is_node_identity || is_relocated || is_from_flag)
}

fn report_flags(current: &ServerSettings, backup: &ServerSettings) {
    if backup.flags == current.flags || !backup.flags.contains_key("--domain") {
        return;
    }
    let remedy = if current.flags.contains_key("--domain") {
        "the site uses the backup's hosts and upstream until you restart this gateway with its own flags"
    } else {
        "restart this gateway with that command to serve the site over HTTPS"
    };
    note(&format!(
        "warning: the backed-up gateway was started with `{}`: {remedy}",
        backup.command()
    ));
}

fn report_settings(
    current: &ServerSettings,
    backup: &ServerSettings,
    differences: &[Difference<'_>],
) {
    if differences.is_empty() {
        return;
    }
    let mut text =
        "warning: these server settings differ, and a restore does not change them:\n".to_owned();
    let mut snippet = Node::from_json(&json!({}));
    // In an existing file, a second `version` would be a duplicate key.
    if current.file.is_none() {
        snippet.set(&["version"], Node::from_json(&json!(1)));
    }
    let mut secrets = 0;
    for difference in differences {
        let name = difference.name;
        let recorded = value_of(difference.after);
        let current_value = format_value(value_of(difference.before));
        let label = if difference.affects_access() {
            " (access control)"
        } else {
            ""
        };
        text += &format!(
            "  {name}{label}: {} in the backup, {current_value} here\n",
            format_value(recorded)
        );
        if !recorded.is_null() {
            snippet.set(
                &name.split('.').collect::<Vec<_>>(),
                Node::from_json(&with_placeholders(recorded, &mut secrets)),
            );
        }
    }
    let needs_restart = differences
        .iter()
        .any(|difference| current.restart_reason(difference.name).is_some());
    let next_step = if needs_restart {
        "restart the gateway"
    } else {
        "run `dgate reload`"
    };
    let file = current
        .file
        .as_deref()
        .unwrap_or("dgate.yaml in the gateway's working directory");
    if let Some(original) = &backup.file {
        text += &format!("hint: the backed-up gateway used the file {original}\n");
    }
    let snippet = snippet.to_json();
    text += "hint: to use the backup's values, remove those that it does not set";
    if snippet == json!({}) {
        text += &format!(" from {file}, and {next_step}");
    } else {
        text += &format!(", put these in {file}, and {next_step}:");
        for line in to_yaml(&snippet).lines() {
            text += &format!("\n  {line}");
        }
    }
    if secrets > 0 {
        text += "\nhint: a backup does not contain the secrets in settings: replace each ${SECRET_…} with its value";
    }
    note(&text);
}

/// Replaces hidden values with numbered variables, so that a pasted mask cannot become a well-known
/// password.
fn with_placeholders(value: &Value, count: &mut usize) -> Value {
    match value {
        Value::String(text) if text.contains(MASK) => {
            *count += 1;
            text.replace(MASK, &format!("${{SECRET_{count}}}")).into()
        }
        Value::Array(items) => items
            .iter()
            .map(|item| with_placeholders(item, count))
            .collect(),
        Value::Object(fields) => {
            let fields = fields
                .iter()
                .map(|(name, field)| (name.clone(), with_placeholders(field, count)));
            Value::Object(fields.collect())
        }
        other => other.clone(),
    }
}
