//! Masks sensitive plugin fields, which are marked `writeOnly` in the plugin's schema.
//!
//! The values are replicated like any other field, and encrypted on disk. API responses contain
//! [`MASK`] instead, and `fill` restores the stored value when a client sends the mask back.
//!
//! Unlike sensitive resource fields, plugin fields are masked instead of omitted. Most are
//! optional, so an omitted field could mean either "keep it" or "remove it".

mod fill;
mod marked;
mod pairing;

pub use fill::{fill, has_masks};
pub use marked::{MarkedField, all_fields, marked_fields};

use crate::input::PluginUse;
use dgate_core::Registry;
use serde_json::Value as Json;

/// The placeholder that replaces a sensitive value in responses.
pub const MASK: &str = "<hidden>";

const REFERENCE_START: &str = "${secret:";

/// Provides access to plugin schemas.
pub trait Schemas: Send + Sync {
    /// Returns the sensitive values in the configuration of a plugin used in `namespace`.
    fn sensitive_fields(&self, namespace: &str, plugin: &str, config: &Json) -> Vec<MarkedField>;
}

/// The registry does not contain module schemas, so all values of a module plugin are treated as
/// sensitive.
impl Schemas for Registry {
    fn sensitive_fields(&self, _: &str, plugin: &str, config: &Json) -> Vec<MarkedField> {
        match self.get(plugin) {
            Some(entry) => marked_fields(entry.schema(), config),
            None if plugin.starts_with(PluginUse::MODULE_PREFIX) => all_fields(config, ""),
            None => crate::shipped::find(plugin)
                .map(|shipped| marked_fields(shipped.schema(), config))
                .unwrap_or_default(),
        }
    }
}

/// Masks the sensitive plugin fields of a serialized resource in place.
pub fn hide(resource: &mut Json, schemas: &dyn Schemas) {
    let fields = sensitive_plugin_fields(resource, schemas);
    hide_fields(resource, fields);
}

/// Returns a serialized resource with its sensitive plugin fields masked.
pub fn hidden(mut resource: Json, schemas: &dyn Schemas) -> Json {
    hide(&mut resource, schemas);
    resource
}

/// Masks the fields of a plugin's configuration that `schema` marks as sensitive.
pub fn hide_in_config(config: &mut Json, schema: &Json) {
    let fields = marked_fields(schema, config);
    hide_fields(config, fields);
}

/// Returns the sensitive plugin fields of a serialized resource, with pointers relative to the
/// resource.
pub fn sensitive_plugin_fields(resource: &Json, schemas: &dyn Schemas) -> Vec<MarkedField> {
    // Only a namespace has no `namespace` field.
    let namespace = resource.get("namespace").unwrap_or(&resource["name"]);
    let namespace = namespace.as_str().unwrap_or_default();
    let mut all = Vec::new();
    let plugins = resource["plugins"].as_array().into_iter().flatten();
    for (at, plugin) in plugins.enumerate() {
        let name = plugin["name"].as_str().unwrap_or_default();
        for mut field in schemas.sensitive_fields(namespace, name, &plugin["config"]) {
            field.pointer = format!("/plugins/{at}/config{}", field.pointer);
            all.push(field);
        }
    }
    all
}

/// Returns the pointer of the first plugin value that masking would change.
pub fn first_hidden(resource: &Json, schemas: &dyn Schemas) -> Option<String> {
    let is_hidden = |pointer: &String| {
        let value = resource.pointer(pointer);
        value.is_some_and(|value| masked(value) != *value)
    };
    let fields = sensitive_plugin_fields(resource, schemas).into_iter();
    fields.map(|field| field.pointer).find(is_hidden)
}

/// Returns whether a value is a string that contains the mask.
pub fn is_mask(value: &Json) -> bool {
    value.as_str().is_some_and(|text| text.contains(MASK))
}

/// Collects all scalar values recursively.
pub fn scalars(value: &Json) -> Vec<&Json> {
    match value {
        Json::Array(items) => items.iter().flat_map(scalars).collect(),
        Json::Object(fields) => fields.values().flat_map(scalars).collect(),
        scalar => vec![scalar],
    }
}

fn hide_fields(root: &mut Json, fields: Vec<MarkedField>) {
    for field in fields {
        if let Some(value) = root.pointer_mut(&field.pointer) {
            *value = masked(value);
        }
    }
}

/// Masks a sensitive value. A map is masked as a whole, because its keys may be secret too.
fn masked(value: &Json) -> Json {
    if let Json::String(text) = value {
        return masked_text(text).into();
    }
    let is_reference = |scalar: &Json| {
        let text = scalar.as_str().unwrap_or_default();
        text.contains(REFERENCE_START) && masked_text(text) == text
    };
    if scalars(value).into_iter().all(is_reference) {
        return value.clone();
    }
    MASK.into()
}

/// Masks the literal parts of a string, keeping `${secret:NAME}` references.
fn masked_text(text: &str) -> String {
    let mut output = String::new();
    let mut rest = text;
    while let Some((before, after)) = rest.split_once(REFERENCE_START)
        && let Some((name, after)) = after.split_once('}')
    {
        output.extend([masked_part(before), REFERENCE_START, name, "}"]);
        rest = after;
    }
    output + masked_part(rest)
}

/// Masks the literal text around secret references, except for separators and authentication
/// schemes, as in `Bearer ${secret:token}`.
fn masked_part(part: &str) -> &str {
    match part.trim() {
        "" | ":" | "Basic" | "Bearer" => part,
        _ => MASK,
    }
}
