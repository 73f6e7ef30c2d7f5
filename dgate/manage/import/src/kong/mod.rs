//! Translates a Kong declarative configuration.
//!
//! - `declared`: collects nested and top-level entities
//! - `routes`: builds the routes, using `rules` and `expression` for match conditions, `forwarding`
//!   for the upstream path, and `precedence` for Kong's route order
//! - `chain`, `placement`: select each route's plugins and deduplicate shared ones

mod certificates;
mod chain;
mod consumers;
mod declared;
mod entity;
mod expression;
mod forwarding;
mod placement;
mod plugins;
mod precedence;
mod routes;
mod rules;
mod services;
mod streams;
#[cfg(test)]
mod tests;
mod variables;

use super::draft::Draft;
use chain::Chains;
use consumers::Consumers;
use declared::KongConfig;
use dgate_model::config::{self, Node};
use entity::Entity;
use serde_json::json;
use services::Services;
use std::path::Path;

pub(super) fn recognizes(tree: &Node) -> bool {
    tree.get("_format_version").is_some()
}

/// Translates a configuration file. Errors have the form `file:line: message`.
pub(super) fn translate(file: &Path, bytes: &[u8]) -> Result<Draft, String> {
    let name = file.display().to_string();
    let mut draft = Draft::default();
    let text = config::text::decode(bytes).map_err(|error| format!("{name}: {error}"))?;
    draft.has_variables = true;
    let text = variables::mark(
        &name,
        &crate::literals::without_markers(&text),
        &mut draft.warnings,
    );
    let tree = config::parse_file(file, text.as_bytes()).map_err(|error| error.to_string())?;
    let kong_config = KongConfig::read(&Entity::root(&name, tree)?, &mut draft.warnings)?;

    // Use Kong's default port. Kong is built on nginx, so it rejects the same malformed requests.
    let proxy = json!({"listen": ":8000", "strict_requests": true});
    draft.settings.insert("proxy".into(), proxy);
    let mut consumers = Consumers::read(&kong_config, &mut draft)?;
    let mut services = Services::read(&kong_config, &mut draft)?;
    let certified_names = certificates::translate(&kong_config, &mut draft)?;
    let chains = Chains::read(&kong_config, &consumers, &services)?;
    chains.distribute_notes(&mut draft, &mut services, &mut consumers);
    streams::translate(&kong_config, &services, &certified_names, &mut draft)?;
    routes::translate(
        &kong_config,
        &chains,
        &mut services,
        &mut consumers,
        &mut draft,
    )?;
    services.finish(&mut draft);
    consumers.finish(&mut draft);
    Ok(draft)
}

/// Listens for HTTPS as Kong does by default.
fn listen_for_https(draft: &mut Draft) {
    draft.settings["proxy"]["tls"] = json!({"listen": ":8443", "self_signed": true});
}

/// Sets a field, unless the list is empty.
fn set_list<T: serde::Serialize>(fields: &mut serde_json::Value, name: &str, list: &[T]) {
    if !list.is_empty() {
        fields[name] = json!(list);
    }
}
