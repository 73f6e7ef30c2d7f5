//! An entry of `plugins` in the configuration file or in a resource.

use super::request_match::RequestMatches;
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::de::value::MapAccessDeserializer;
use serde::de::{Error, MapAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize};
use std::borrow::Cow;

/// A plugin by name, with its configuration.
#[derive(Clone, Debug, PartialEq, Serialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(extend("type" = ["object", "string"], "minLength" = 1))]
#[non_exhaustive]
pub struct PluginUse {
    /// Name of the plugin, or `module/NAME` for a module in the same namespace.
    #[schemars(length(min = 1))]
    pub name: String,
    /// Configuration of the plugin, as described by its schema. Empty by default.
    #[serde(default = "empty")]
    #[schemars(schema_with = "map")]
    pub config: serde_json::Value,
    /// Runs the entry only for matching requests. One match, or a list of alternatives.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub when: Option<RequestMatches>,
    /// Skips the entry for matching requests, even if `when` matches. One match, or a list of
    /// alternatives.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unless: Option<RequestMatches>,
    /// Where the entry runs in relation to the others. It adds to a module's `position` export,
    /// and takes precedence over it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub position: Option<EntryPosition>,
}

/// Where a plugin entry runs in relation to the others.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum EntryPosition {
    /// The entry stays in front of the access control that is listed after it. This does not apply
    /// to its request handler.
    BeforeAuth,
    /// The access control that is listed after the entry runs before it.
    AfterAuth,
    /// The entry's request handler runs directly before the service.
    Last,
    /// The entry's request handler passes requests on to the later entries. This value also cancels
    /// a module's `position` export.
    Listed,
    /// Acts as `before-auth`. An upgrade sets it on the stored entries that must keep their place.
    Migrated,
}

impl PluginUse {
    /// Creates a plugin entry with the given name and configuration.
    pub fn new(name: impl Into<String>, config: serde_json::Value) -> Self {
        Self {
            name: name.into(),
            config,
            when: None,
            unless: None,
            position: None,
        }
    }

    /// Returns whether the entry has `when` or `unless`.
    pub fn is_conditional(&self) -> bool {
        self.when.is_some() || self.unless.is_some()
    }

    /// Returns a copy of the entry with another configuration.
    #[must_use]
    pub fn with_config(&self, config: serde_json::Value) -> Self {
        Self {
            name: self.name.clone(),
            config,
            when: self.when.clone(),
            unless: self.unless.clone(),
            position: self.position,
        }
    }
}

impl PluginUse {
    /// The prefix of a plugin name that refers to a module.
    pub const MODULE_PREFIX: &'static str = "module/";

    /// The name of the plugin whose `document` is data, in which `${…}` has no meaning.
    pub const OPENAPI: &'static str = "openapi";

    /// The OpenAPI document, if this entry has one.
    pub fn document(&self) -> Option<&serde_json::Value> {
        if self.name != Self::OPENAPI {
            return None;
        }
        self.config.get("document")
    }

    /// The configuration without the [document](Self::document).
    pub fn settings(&self) -> Cow<'_, serde_json::Value> {
        if self.document().is_none() {
            return Cow::Borrowed(&self.config);
        }
        let fields = self.config.as_object().into_iter().flatten();
        let others = fields.filter(|(name, _)| *name != "document");
        Cow::Owned(
            others
                .map(|(name, value)| (name.clone(), value.clone()))
                .collect(),
        )
    }

    /// The name of the module, if this is a `module/NAME` entry.
    pub fn module(&self) -> Option<&str> {
        self.name.strip_prefix(Self::MODULE_PREFIX)
    }
}

/// A plugin without a configuration can be written as its name.
impl<'de> Deserialize<'de> for PluginUse {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(PluginUseVisitor)
    }
}

struct PluginUseVisitor;

impl<'de> Visitor<'de> for PluginUseVisitor {
    type Value = PluginUse;

    fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("the name of a plugin, or a map with `name` and `config`")
    }

    fn visit_str<E: Error>(self, name: &str) -> Result<PluginUse, E> {
        Ok(PluginUse::new(name, empty()))
    }

    fn visit_map<A: MapAccess<'de>>(self, map: A) -> Result<PluginUse, A::Error> {
        #[derive(Deserialize)]
        #[serde(deny_unknown_fields)]
        struct Fields {
            name: String,
            config: Option<serde_json::Value>,
            when: Option<RequestMatches>,
            unless: Option<RequestMatches>,
            position: Option<EntryPosition>,
        }
        let fields = Fields::deserialize(MapAccessDeserializer::new(map))?;
        Ok(PluginUse {
            name: fields.name,
            config: fields.config.unwrap_or_else(empty),
            when: fields.when,
            unless: fields.unless,
            position: fields.position,
        })
    }
}

fn empty() -> serde_json::Value {
    serde_json::Value::Object(serde_json::Map::new())
}

fn map(_: &mut SchemaGenerator) -> Schema {
    json_schema!({ "type": ["object", "null"] })
}
