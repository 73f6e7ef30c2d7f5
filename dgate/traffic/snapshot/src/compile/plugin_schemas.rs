//! Finds the sensitive fields of native plugins and of `module/NAME` entries, which the Admin API
//! masks.
//!
//! A module's schema changes with its code. A field is sensitive if any version marks it: the live
//! one, a rollout's candidate, the result of a dry run, or an earlier one whose *mark* was recorded.
//! If no version exists, all values are sensitive.
//!
//! A mark has the form `NAMESPACE/MODULE/POINTER`, with `*` for the indices of lists.

use super::modules::ModuleArtifacts;
use super::{SharedMap, Snapshot};
use dgate_core::Registry;
use dgate_model::config::PluginUse;
use dgate_model::input::join;
use dgate_model::resource::Spec;
use dgate_model::resource::masks::{MASK, MarkedField, Schemas, all_fields, marked_fields};
use serde_json::Value as Json;
use std::collections::{BTreeSet, HashSet};
use std::sync::{Arc, LazyLock};

/// The recorded marks, or `None` if they cannot be read.
type Marks = Option<BTreeSet<String>>;

/// The configuration schemas of a gateway's plugins. This value keeps the modules' engines alive,
/// so do not store it.
pub struct PluginSchemas {
    registry: Arc<Registry>,
    /// Each version contains the modules by namespace.
    versions: Vec<SharedMap<String, Arc<ModuleArtifacts>>>,
    recorded_marks: LazyLock<Marks, Box<dyn FnOnce() -> Marks + Send>>,
    hides_undeclared_fields: bool,
}

impl PluginSchemas {
    /// `read_marks` is called only if a resource lists a module.
    pub fn new(
        registry: Arc<Registry>,
        snapshot: &Snapshot,
        read_marks: impl FnOnce() -> Marks + Send + 'static,
    ) -> Self {
        let mut schemas = Self {
            registry,
            versions: Vec::new(),
            recorded_marks: LazyLock::new(Box::new(read_marks)),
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

    /// Returns the marks that apply to a resource's values and are not yet recorded.
    pub fn unrecorded_marks(&self, spec: &Spec) -> Vec<String> {
        let mut marks = Vec::new();
        for usage in spec.plugins() {
            let Some(module) = usage.module() else {
                continue;
            };
            let namespace = spec.key().namespace;
            for schema in self.module_schemas(&namespace, module) {
                let fields = marked_fields(&schema, &usage.config);
                marks.extend(
                    fields
                        .iter()
                        .map(|field| mark(&namespace, module, &field.pointer)),
                );
            }
        }
        marks.retain(|mark| {
            self.recorded_marks
                .as_ref()
                .is_none_or(|all| !all.contains(mark))
        });
        marks
    }

    /// Returns the schema of each version of a module.
    fn module_schemas(&self, namespace: &str, module: &str) -> Vec<Json> {
        let versions = self.versions.iter();
        versions
            .filter_map(|version| schema_of(version.get(namespace)?, module))
            .collect()
    }

    /// Returns the sensitive fields in a module's configuration, or `None` if they are unknown.
    fn module_sensitive_fields(
        &self,
        namespace: &str,
        module: &str,
        config: &Json,
    ) -> Option<Vec<MarkedField>> {
        let schemas = self.module_schemas(namespace, module);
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
        let recorded = self.recorded_marks.as_ref()?;
        let is_recorded = |pointer: &str| recorded.contains(&mark(namespace, module, pointer));
        fields.extend(recorded_fields(config, "", &is_recorded));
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

fn mark(namespace: &str, module: &str, pointer: &str) -> String {
    let mut mark = format!("{namespace}/{module}");
    for step in pointer.split('/').skip(1) {
        let is_index = step.parse::<usize>().is_ok();
        mark.extend(["/", if is_index { "*" } else { step }]);
    }
    mark
}

/// The values below `pointer` that have a recorded mark, or that are masked because the gateway
/// that exported them has one.
fn recorded_fields(
    value: &Json,
    pointer: &str,
    is_recorded: &dyn Fn(&str) -> bool,
) -> Vec<MarkedField> {
    if !value.is_null() && (*value == MASK || is_recorded(pointer)) {
        return vec![MarkedField {
            pointer: pointer.to_owned(),
            is_required: false,
        }];
    }
    let mut found = Vec::new();
    for (at, item) in value.as_array().into_iter().flatten().enumerate() {
        found.extend(recorded_fields(
            item,
            &join(pointer, &at.to_string()),
            is_recorded,
        ));
    }
    for (name, field) in value.as_object().into_iter().flatten() {
        found.extend(recorded_fields(field, &join(pointer, name), is_recorded));
    }
    found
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
