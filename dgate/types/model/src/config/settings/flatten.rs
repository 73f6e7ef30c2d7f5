//! Converts a configuration to a list of settings, finds their sources, and hides their secrets.

use super::{Setting, Source};
use crate::config::load::is_below;
use crate::config::origins::Origins;
use crate::config::{Config, SecretText};
use crate::input::join;
use crate::resource::masks::{self, MASK};
use dgate_core::Registry;
use serde_json::{Value as Json, json};

/// Maps with user-defined keys. Like a list, each of them is a single setting.
const MAPS: [&str; 4] = [
    "/proxy/response_headers",
    "/proxy/tls/acme/dns_hook/env",
    "/telemetry/otlp/headers",
    "/telemetry/resource",
];

/// Returns one entry per setting, sorted by JSON pointer. Each has a redacted value for display and
/// an unredacted value for comparisons.
pub(super) fn flatten(config: &Config, plugins: &Registry) -> Vec<Setting> {
    let origins = &config.origins;
    let defaults = to_json(&Config::default());
    let mut unredacted = to_json(config);
    let mut redacted = unredacted.clone();
    masks::hide(&mut redacted["proxy"], plugins);
    replace_secrets(&mut redacted, "", &|_| MASK.into());
    // Serialization redacts secrets, so restore them from the original input.
    replace_secrets(&mut unredacted, "", &|pointer| {
        value_at(&origins.explicit, pointer)
    });
    let mut pointers = Vec::new();
    collect_pointers(&redacted, String::new(), &mut pointers);
    for secret in &origins.from_secret_files {
        // Also redact values from `DGATE_…_FILE` variables. One variable can provide a whole
        // section, or part of one setting.
        let mut affected: Vec<_> = pointers
            .iter()
            .filter(|pointer| is_below(pointer, secret))
            .collect();
        if affected.is_empty() {
            affected.push(secret);
        }
        for pointer in affected {
            if origins.explicit.pointer(pointer).is_some()
                && let Some(value) = redacted.pointer_mut(pointer)
            {
                *value = MASK.into();
            }
        }
    }
    pointers.sort();
    let mut settings = Vec::new();
    for pointer in &pointers {
        let unredacted = value_at(&unredacted, pointer);
        let variables = source_variables(origins, pointer);
        let is_default = match defaults.pointer(pointer) {
            Some(default) => *default == unredacted,
            // The setting is in an optional section, so `Config::default()` has no value to compare
            // with. Assume a default unless the configuration was built in code, which records no
            // explicit settings.
            None => !origins.explicit.is_null(),
        };
        let source = if !variables.is_empty() {
            Source::Environment
        } else if origins
            .from_flags
            .iter()
            .any(|section| is_below(pointer, section))
        {
            Source::Flag
        } else if origins.explicit.pointer(pointer).is_some() {
            Source::File
        } else if is_default {
            Source::Default
        } else {
            Source::Code
        };
        settings.push(Setting {
            name: pointer[1..].replace('/', "."),
            value: value_at(&redacted, pointer),
            source,
            variables,
            unredacted,
        });
    }
    settings
}

/// Serializes the settings, including the values that serialization normally skips.
fn to_json(config: &Config) -> Json {
    let mut json = serde_json::to_value(config).unwrap_or_default();
    if let Some(sections) = json.as_object_mut() {
        sections.remove("version");
        sections.remove("resources");
    }
    let proxy = &config.proxy;
    json["proxy"]["port_mapping"] = json!(proxy.port_mapping);
    json["proxy"]["strict_requests"] = json!(proxy.strict_requests);
    json["proxy"]["trace_context_from"] = json!(proxy.trace_context_from);
    if let Some(tls) = &proxy.tls {
        json["proxy"]["tls"]["http3"] = json!(tls.http3);
    }
    if config
        .cluster
        .as_ref()
        .is_some_and(|cluster| cluster.secret.is_some())
    {
        json["cluster"]["secret"] = SecretText::REDACTED.into();
    }
    json
}

fn value_at(json: &Json, pointer: &str) -> Json {
    json.pointer(pointer).cloned().unwrap_or_default()
}

/// Replaces each serialized [`SecretText`] with the value that `replacement` returns for its
/// pointer.
fn replace_secrets(json: &mut Json, pointer: &str, replacement: &dyn Fn(&str) -> Json) {
    match json {
        Json::Array(items) => {
            for (index, item) in items.iter_mut().enumerate() {
                replace_secrets(item, &join(pointer, &index.to_string()), replacement);
            }
        }
        Json::Object(fields) => {
            for (name, field) in fields {
                replace_secrets(field, &join(pointer, name), replacement);
            }
        }
        Json::String(text) if text.as_str() == SecretText::REDACTED => *json = replacement(pointer),
        _ => {}
    }
}

fn collect_pointers(json: &Json, pointer: String, pointers: &mut Vec<String>) {
    match json {
        Json::Object(fields) if !MAPS.contains(&pointer.as_str()) => {
            for (name, field) in fields {
                collect_pointers(field, join(&pointer, name), pointers);
            }
        }
        _ => pointers.push(pointer),
    }
}

/// The environment variables that provide all or part of a setting.
fn source_variables(origins: &Origins, pointer: &str) -> Vec<String> {
    let mut names = Vec::new();
    if origins.explicit.pointer(pointer).is_none() {
        return names;
    }
    for (target, name) in origins.substitutions.iter().chain(&origins.overrides) {
        let is_related = is_below(pointer, target) || is_below(target, pointer);
        if is_related && !names.contains(name) {
            names.push(name.clone());
        }
    }
    names
}
