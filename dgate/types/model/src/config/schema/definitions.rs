//! Merges the `$defs` of separately generated JSON Schemas into one map, renaming conflicting
//! definitions.

use super::walk::walk;
use super::{name_of, type_name};
use crate::resource::Kind;
use dgate_core::Registry;
use serde_json::{Map, Value as Json, json};
use std::collections::BTreeMap;

/// Schemas by name.
pub struct Definitions {
    /// The `$ref` prefix, such as `#/$defs/`.
    location: &'static str,
    schemas: Map<String, Json>,
}

impl Definitions {
    pub fn new(location: &'static str) -> Self {
        let schemas = Map::new();
        Self { location, schemas }
    }

    pub fn into_map(self) -> Map<String, Json> {
        self.schemas
    }

    /// Adds a schema without `$defs`, and returns a reference to it.
    pub fn insert(&mut self, name: &str, schema: Json) -> Json {
        self.schemas.insert(name.to_owned(), schema);
        json!({"$ref": format!("{}{name}", self.location)})
    }

    /// Moves a schema's `$defs` into this map and returns the remaining schema. Conflicting names
    /// are prefixed with `root`, the schema's name.
    pub fn hoist(&mut self, root: &str, schema: &Json) -> Json {
        self.hoist_with_prefix(root, None, schema)
    }

    /// Adds the configuration of each plugin, such as `RateLimitPluginConfig`. Returns the names of
    /// the plugins, each with a reference.
    pub fn add_plugins(&mut self, plugins: &Registry) -> Vec<(&'static str, Json)> {
        let mut added = Vec::new();
        for plugin in plugins.names().filter_map(|name| plugins.get(name)) {
            let prefix = type_name(plugin.name());
            let root = self.unused_name(&format!("{prefix}PluginConfig"));
            let schema = self.hoist_with_prefix(&root, Some(&prefix), plugin.schema());
            added.push((plugin.name(), self.insert(&root, schema)));
        }
        added
    }

    /// Like `hoist`, but adds `prefix` to all new definitions, so that their names do not depend on
    /// which other plugins exist.
    fn hoist_with_prefix(&mut self, root: &str, prefix: Option<&str>, schema: &Json) -> Json {
        let mut schema = schema.clone();
        let defs = schema.as_object_mut().and_then(|rules| {
            rules.remove("$schema");
            rules.remove("title");
            rules.remove("$defs")
        });
        let defs = match defs {
            Some(Json::Object(defs)) => defs,
            _ => Map::new(),
        };
        let kinds = Kind::EVERY.map(name_of);
        let mut renamed = BTreeMap::new();
        // Repeat until stable, because renaming a definition can cause conflicts in the definitions
        // that refer to it.
        while let Some(name) = defs.iter().find_map(|(name, def)| {
            let needs_prefix = match self.schemas.get(name) {
                Some(known) => *known != self.with_updated_references(def.clone(), root, &renamed),
                None => prefix.is_some() || kinds.contains(name),
            };
            (needs_prefix && !renamed.contains_key(name)).then_some(name)
        }) {
            let new = self.unused_name(&format!("{}{name}", prefix.unwrap_or(root)));
            // Reserves the name.
            self.schemas.insert(new.clone(), Json::Null);
            renamed.insert(name.clone(), new);
        }
        for (name, def) in defs {
            let def = self.with_updated_references(def, root, &renamed);
            self.insert(renamed.get(&name).unwrap_or(&name), def);
        }
        self.with_updated_references(schema, root, &renamed)
    }

    /// Makes a name unique by appending a number if necessary.
    fn unused_name(&self, name: &str) -> String {
        let mut candidate = name.to_owned();
        let mut number = 1;
        while self.schemas.contains_key(&candidate) {
            number += 1;
            candidate = format!("{name}{number}");
        }
        candidate
    }

    /// Rewrites the `$ref`s in a subschema of `root` to point to the merged definitions.
    fn with_updated_references(
        &self,
        mut part: Json,
        root: &str,
        renamed: &BTreeMap<String, String>,
    ) -> Json {
        walk(&mut part, &mut |rules| {
            let Some(Json::String(target)) = rules.get_mut("$ref") else {
                return;
            };
            if let Some(name) = target.strip_prefix("#/$defs/") {
                let name = renamed.get(name).map_or(name, String::as_str);
                *target = format!("{}{name}", self.location);
            } else if let Some(pointer) = target.strip_prefix('#') {
                *target = format!("{}{root}{pointer}", self.location);
            }
        });
        part
    }
}
