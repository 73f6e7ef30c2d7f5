//! Restores masked plugin fields when a client submits a resource, by replacing each `<hidden>`
//! placeholder with the stored value.

use super::pairing::{Ambiguous, find_stored_index};
use super::{MASK, Schemas, hidden, is_mask, masked, scalars, sensitive_plugin_fields};
use crate::input::{Diagnostic, Node, Span};
use crate::resource::Spec;
use serde_json::Value as Json;

/// Cheaply checks whether a resource may need [`fill`].
pub fn has_masks(spec: &Spec) -> bool {
    let plugins = match spec {
        Spec::Namespace(namespace) => &namespace.plugins,
        Spec::Service(service) => &service.plugins,
        Spec::Route(route) => &route.plugins,
        _ => return false,
    };
    let mut values = plugins.iter().flat_map(|usage| scalars(&usage.config));
    values.any(is_mask)
}

/// Replaces each masked field with its stored value.
///
/// # Errors
/// Fails if a mask cannot be matched to exactly one stored value. Omitting the field instead could
/// disable a check. Pointers are relative to the resource.
pub fn fill(
    spec: &Spec,
    stored: Option<&Spec>,
    schemas: &dyn Schemas,
) -> Result<Spec, Vec<Diagnostic>> {
    let new = spec.to_replicated_json();
    let stored = stored.map(Spec::to_json).unwrap_or_default();
    // The client only saw the masked resource, so list items are matched against that form.
    let masked_stored = hidden(stored.clone(), schemas);
    let mut filled = new.clone();
    let mut missing = Vec::new();
    for field in sensitive_plugin_fields(&new, schemas) {
        let pointer = field.pointer.as_str();
        let Some(mask) = new.pointer(pointer).filter(|value| is_mask(value)) else {
            continue;
        };
        let report = |reason: &str| {
            let detail = format!("{} {reason}", describe(&new, pointer));
            Diagnostic::new(pointer, Span::NONE, detail)
        };
        let target = find_stored_pointer(&new, &masked_stored, pointer).map_err(|Ambiguous| {
            vec![report(
                "is hidden and matches several stored values: write its value, or change one list item at a time",
            )]
        })?;
        let value = target.and_then(|target| stored.pointer(&target));
        let value = value.filter(|value| !value.is_null() && *value != "");
        match value {
            Some(value) if mask == MASK || *mask == masked(value) => {
                if let Some(target) = filled.pointer_mut(pointer) {
                    target.clone_from(value);
                }
            }
            Some(_) => {
                let reason = format!("combines `{MASK}` with other text: write its whole value");
                return Err(vec![report(&reason)]);
            }
            None => {
                missing.push(report(
                    "is hidden, and there is no stored value to keep: set it, preferably as `${secret:NAME}`",
                ));
            }
        }
    }
    if !missing.is_empty() {
        return Err(missing);
    }
    // Deserializing again also refreshes the declared form, so an unchanged resource equals the
    // stored one.
    Spec::stored(spec.key().kind, &Node::from_json(&filled))
}

/// Describes the field at `/plugins/INDEX/config/FIELD` for an error message.
fn describe(resource: &Json, pointer: &str) -> String {
    let (plugin, field) = pointer.split_once("/config/").unwrap_or_default();
    let name = resource.pointer(&format!("{plugin}/name"));
    let name = name.and_then(Json::as_str).unwrap_or_default();
    format!("plugin `{name}`: `{field}`")
}

/// Maps a pointer into the new resource to the corresponding pointer into the masked stored
/// resource.
fn find_stored_pointer(
    mut new: &Json,
    mut masked_stored: &Json,
    pointer: &str,
) -> Result<Option<String>, Ambiguous> {
    let mut found = String::new();
    for segment in pointer.split('/').skip(1) {
        let new_step = format!("/{segment}");
        let stored_step = match (new, masked_stored, segment.parse()) {
            (Json::Array(new), Json::Array(masked_stored), Ok(at)) => {
                let index = if found == "/plugins" {
                    find_stored_plugin(new, masked_stored, at)?
                } else {
                    find_stored_index(&Vec::from_iter(new), &Vec::from_iter(masked_stored), at)?
                };
                let Some(index) = index else {
                    return Ok(None);
                };
                format!("/{index}")
            }
            _ => new_step.clone(),
        };
        let Some(next) = new
            .pointer(&new_step)
            .zip(masked_stored.pointer(&stored_step))
        else {
            return Ok(None);
        };
        (new, masked_stored) = next;
        found += &stored_step;
    }
    Ok(Some(found))
}

/// Like [`find_stored_index`], but only considers plugins with the same name.
fn find_stored_plugin(
    new: &[Json],
    masked_stored: &[Json],
    at: usize,
) -> Result<Option<usize>, Ambiguous> {
    let has_same_name = |plugin: &Json| plugin["name"] == new[at]["name"];
    let occurrence = new[..at]
        .iter()
        .filter(|plugin| has_same_name(plugin))
        .count();
    let new_plugins: Vec<_> = new.iter().filter(|plugin| has_same_name(plugin)).collect();
    let all_stored = masked_stored.iter().enumerate();
    let (indices, stored_plugins): (Vec<usize>, Vec<&Json>) = all_stored
        .filter(|(_, plugin)| has_same_name(plugin))
        .unzip();
    let found = find_stored_index(&new_plugins, &stored_plugins, occurrence)?;
    Ok(found.map(|occurrence| indices[occurrence]))
}
