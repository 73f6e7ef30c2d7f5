//! Reads and writes the long form, `{name, env, position}`, of an entry in a route's `modules`.
//!
//! [`Route::modules`] only stores names, so the derived serde implementations only handle the short
//! form.

use super::Route;
use super::env::Env;
use crate::input::{Diagnostic, EntryPosition, Node, schema_of, typed_at, validate_at};
use serde::Deserialize;
use serde_json::{Value as Json, json};

impl Route {
    /// Deserializes a route whose module entries may use either form.
    pub(super) fn read(node: &Node, prefix: &str) -> Result<Self, Vec<Diagnostic>> {
        let modules_json = node.get("modules").map(Node::to_json).unwrap_or_default();
        let entries = modules_json
            .as_array()
            .map(Vec::as_slice)
            .unwrap_or_default();
        if !entries.iter().any(Json::is_object) {
            return typed_at(node, prefix);
        }
        let errors = validate_at(node, &schema_of::<Self>(), prefix);
        if !errors.is_empty() {
            return Err(errors);
        }
        let mut short_form = node.clone();
        short_form.set(
            &["modules"],
            Node::from_json(
                &entries
                    .iter()
                    .map(|entry| entry.get("name").unwrap_or(entry).clone())
                    .collect(),
            ),
        );
        let mut route: Self = typed_at(&short_form, prefix)?;
        for (at, (name, entry)) in route.modules.iter().zip(entries).enumerate() {
            let env: Option<Env> = serde_json::from_value(entry["env"].clone()).map_err(|_| {
                let detail =
                    "each value must be a string, `{secret: NAME}` or `{collection: NAME}`";
                vec![
                    node.diagnose(&format!("/modules/{at}/env"), detail)
                        .below(prefix),
                ]
            })?;
            if let Some(env) = env.filter(|env| !env.is_empty()) {
                route.module_env.insert(name.clone(), env);
            }
            if let Ok(position) = EntryPosition::deserialize(&entry["position"]) {
                route.module_positions.insert(name.clone(), position);
            }
        }
        Ok(route)
    }

    /// Serializes the route, using the long form for modules with an `env` or a `position`.
    pub(super) fn serialized(&self) -> serde_json::Result<Json> {
        let mut json = serde_json::to_value(self)?;
        for (at, name) in self.modules.iter().enumerate() {
            let env = self.module_env.get(name);
            let position = self.module_positions.get(name);
            if env.is_none() && position.is_none() {
                continue;
            }
            let entry = &mut json["modules"][at];
            *entry = json!({"name": name});
            if let Some(env) = env {
                entry["env"] = json!(env);
            }
            if let Some(position) = position {
                entry["position"] = json!(position);
            }
        }
        Ok(json)
    }
}
