//! Finds the sensitive fields of native plugins and of `module/NAME` entries, which the Admin API
//! masks.
//!
//! A module's schema changes with its code. A field is sensitive if any version marks it: the live
//! one, a rollout's candidate, or the result of a dry run. If no version exists, all values are
//! sensitive.

use super::modules::ModuleArtifacts;
use super::{SharedMap, Snapshot};
use dgate_core::Registry;
use dgate_model::config::PluginUse;
use dgate_model::input::join;
use dgate_model::resource::masks::{MarkedField, Schemas, all_fields, marked_fields};
use serde_json::Value as Json;
use std::collections::HashSet;
use std::sync::Arc;

/// The configuration schemas of a gateway's plugins. This value keeps the modules' engines alive,
/// so do not store it.
pub struct PluginSchemas {
    registry: Arc<Registry>,
    /// Each version contains the modules by namespace.
    versions: Vec<SharedMap<String, Arc<ModuleArtifacts>>>,
    hides_undeclared_fields: bool,
}

impl PluginSchemas {
    pub fn new(registry: Arc<Registry>, snapshot: &Snapshot) -> Self {
        let mut schemas = Self {
            registry,
            versions: Vec::new(),
            hides_undeclared_fields: false,
        };
        schemas.add(snapshot);
        schemas
    }

    /// Adds the modules of another snapshot.
    pub fn add(&mut self, snapshot: &Snapshot) {
        let all = snapshot
            .candidate_artifacts
            .values()
            .chain([&snapshot.artifacts]);
        self.versions
            .extend(all.map(|version| version.modules.clone()));
    }

    /// Also marks the fields that a module's schema no longer declares, because they may have been
    /// sensitive.
    #[must_use]
    pub fn for_history(mut self) -> Self {
        self.hides_undeclared_fields = true;
        self
    }

    /// Returns the sensitive fields in a module's configuration, or `None` if no version contains
    /// the module.
    fn module_sensitive_fields(
        &self,
        namespace: &str,
        module: &str,
        config: &Json,
    ) -> Option<Vec<MarkedField>> {
        let versions = self
            .versions
            .iter()
            .filter_map(|version| version.get(namespace));
        let schemas: Vec<Json> = versions
            .filter_map(|modules| schema_of(modules, module))
            .collect();
        if schemas.is_empty() {
            return None;
        }
        let mut fields = Vec::new();
        for schema in &schemas {
            fields.extend(marked_fields(schema, config));
            if self.hides_undeclared_fields {
                fields.extend(undeclared_fields(schema, config, ""));
            }
        }
        let mut seen = HashSet::new();
        fields.retain(|field| seen.insert(field.pointer.clone()));
        Some(fields)
    }
}

impl Schemas for PluginSchemas {
    fn sensitive_fields(&self, namespace: &str, plugin: &str, config: &Json) -> Vec<MarkedField> {
        if let Some(module) = plugin.strip_prefix(PluginUse::MODULE_PREFIX)
            && self.registry.get(plugin).is_none()
            && let Some(fields) = self.module_sensitive_fields(namespace, module, config)
        {
            return fields;
        }
        self.registry.sensitive_fields(namespace, plugin, config)
    }
}

/// The values below `pointer` that are missing from the `properties` of their object.
fn undeclared_fields(schema: &Json, value: &Json, pointer: &str) -> Vec<MarkedField> {
    let mut found = Vec::new();
    for (at, item) in value.as_array().into_iter().flatten().enumerate() {
        found.extend(undeclared_fields(
            &schema["items"],
            item,
            &join(pointer, &at.to_string()),
        ));
    }
    let Some(properties) = schema.get("properties") else {
        return found;
    };
    for (name, field) in value.as_object().into_iter().flatten() {
        let pointer = join(pointer, name);
        found.extend(match properties.get(name) {
            Some(declared) => undeclared_fields(declared, field, &pointer),
            None => all_fields(field, &pointer),
        });
    }
    found
}

#[cfg(feature = "js")]
fn schema_of(modules: &ModuleArtifacts, name: &str) -> Option<Json> {
    let module = modules.compiled.get(name)?;
    Some(module.plugin_schema().ok()?.json().clone())
}

#[cfg(not(feature = "js"))]
fn schema_of(_: &ModuleArtifacts, _: &str) -> Option<Json> {
    None
}
