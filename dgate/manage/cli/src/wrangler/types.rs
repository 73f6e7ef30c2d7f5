//! Infers TypeScript types for a Worker's `env` bindings, for `dgate module types`.

use super::file::WranglerFile;
use super::variables::SecretFiles;
use super::worker::Worker;
use dgate_model::config::Problem;
use serde_json::Value as Json;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

/// Returns each binding's type, as a union over all environments. The types never include literal
/// values.
///
/// # Errors
/// The wrangler file or a file with secrets is invalid.
pub fn env_types(folder: &Path) -> Result<BTreeMap<String, String>, Vec<Problem>> {
    let environments = WranglerFile::read(folder, None)?.environments();
    let environment_names = environments.iter().map(|name| Some(name.as_str()));
    let mut types: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    let mut add = |name: &str, kind: &str| {
        types
            .entry(name.to_owned())
            .or_default()
            .insert(kind.to_owned());
    };
    for environment in environment_names.chain([None]) {
        let worker = Worker::without_code(folder, environment)?;
        let settings = &worker.file.settings;
        for (name, binding) in &worker.env {
            add(name, &type_of_binding(binding));
        }
        let secrets = SecretFiles::for_development(folder, environment)?.variables;
        let databases: Vec<_> = settings
            .hyperdrive
            .iter()
            .map(|database| &database.binding)
            .collect();
        for name in secrets.keys().chain(&settings.secrets.required) {
            if !databases.contains(&name) {
                add(name, "string");
            }
        }
        for name in databases {
            add(name, "Hyperdrive");
        }
        let assets = settings.assets.as_ref();
        if let Some(name) = assets.and_then(|assets| assets.get("binding")?.as_str()) {
            add(name, "Fetcher");
        }
    }
    let unions = types.into_iter().map(|(name, kinds)| (name, union(kinds)));
    Ok(unions.collect())
}

fn type_of_binding(binding: &Json) -> String {
    if let Some(value) = binding.get("json") {
        return type_of_value(value);
    }
    let kind = match binding {
        Json::String(_) => "string",
        _ if binding.get("collection").is_some() => "KVNamespace",
        _ if binding.get("queue").is_some() => "Queue",
        _ if binding.get("module").is_some() => "Fetcher",
        _ => "any",
    };
    kind.to_owned()
}

/// Infers a JSON value's type. Null and empty containers carry no type information, so they use
/// `any`.
fn type_of_value(value: &Json) -> String {
    match value {
        Json::Null => "any".to_owned(),
        Json::Bool(_) => "boolean".to_owned(),
        Json::Number(_) => "number".to_owned(),
        Json::String(_) => "string".to_owned(),
        Json::Array(items) if items.is_empty() => "any[]".to_owned(),
        Json::Array(items) => format!(
            "Array<{}>",
            union(items.iter().map(type_of_value).collect())
        ),
        Json::Object(fields) if fields.is_empty() => "Record<string, any>".to_owned(),
        Json::Object(fields) => {
            let member = |(name, value): (&String, &Json)| {
                format!("{}: {}", Json::from(name.as_str()), type_of_value(value))
            };
            let members: Vec<_> = fields.iter().map(member).collect();
            format!("{{ {} }}", members.join("; "))
        }
    }
}

fn union(types: BTreeSet<String>) -> String {
    Vec::from_iter(types).join(" | ")
}
