//! Parses a module's `credentials` export, which declares the headers, query parameters and cookies
//! that its `authenticate` hook reads, such as `[{ header: "x-api-key", hide: true }]`.
//!
//! Error messages never include values, because an unrelated export with the same name may contain
//! secrets.

use dgate_core::internal::plugin::{CredentialLocation, DeclaredCredential};
use http::HeaderName;
use serde_json::Value as Json;

const MAX_ITEMS: usize = 16;

const EXPECTED_ITEM: &str =
    "expected exactly one of `header`, `query` and `cookie`, and optionally `hide`";

/// Applies an entry's `config` to the export. `schema` is the module's `configSchema`.
///
/// # Errors
/// The reason why the export is invalid.
pub(crate) fn resolve(
    export: &Json,
    config: &Json,
    schema: &Json,
) -> Result<Vec<DeclaredCredential>, String> {
    let Some(items) = export.as_array().filter(|items| items.len() <= MAX_ITEMS) else {
        return Err(format!(
            "expected a list of up to {MAX_ITEMS} items, such as `[{{ header: \"authorization\" }}]`"
        ));
    };
    let mut credentials = Vec::<DeclaredCredential>::new();
    for (index, item) in items.iter().enumerate() {
        let resolved = resolve_item(item, config, schema)
            .map_err(|detail| format!("`credentials[{index}]`: {detail}"))?;
        let Some(credential) = resolved else {
            continue;
        };
        match credentials
            .iter_mut()
            .find(|existing| existing.location == credential.location)
        {
            Some(existing) => existing.hide |= credential.hide,
            None => credentials.push(credential),
        }
    }
    // Every item refers to an unset `config` field, so the module probably falls back to a
    // hard-coded name. Report this, because an empty list would claim that it reads no credentials.
    if credentials.is_empty() && !items.is_empty() {
        return Err(
            "none of the `config` fields that it references is set: set one, or add a `default` to `configSchema`"
                .to_owned(),
        );
    }
    Ok(credentials)
}

/// Returns `None` if the name comes from an optional field that the entry does not set.
fn resolve_item(
    item: &Json,
    config: &Json,
    schema: &Json,
) -> Result<Option<DeclaredCredential>, String> {
    let fields = item.as_object().into_iter().flatten();
    let locations: Vec<_> = fields.filter(|(key, _)| *key != "hide").collect();
    let [(kind, name)] = locations[..] else {
        return Err(EXPECTED_ITEM.to_owned());
    };
    let parse: fn(&str) -> Option<CredentialLocation> = match kind.as_str() {
        "header" => |name| name.parse().ok().map(CredentialLocation::Header),
        "query" => |name| Some(CredentialLocation::Query(name.to_owned())),
        // Cookies and headers allow the same characters in their names.
        "cookie" => |name| {
            name.parse::<HeaderName>().ok()?;
            Some(CredentialLocation::Cookie(name.to_owned()))
        },
        _ => return Err(EXPECTED_ITEM.to_owned()),
    };
    let unless_value = referenced_field(&item["hide"], "unless", config, schema)?;
    let hide = match unless_value {
        Some(unless_value) => !flag(unless_value)?,
        None => flag(setting(&item["hide"], config, schema)?)?,
    };
    let resolved = setting(name, config, schema)?;
    if resolved.is_null() && name.is_object() {
        return Ok(None);
    }
    let literal = resolved
        .as_str()
        .filter(|name| !name.is_empty() && !name.ends_with('*'));
    let Some(location) = literal.and_then(parse) else {
        return Err(format!("`{kind}` must be a valid name without wildcards"));
    };
    Ok(Some(DeclaredCredential { location, hide }))
}

fn flag(value: &Json) -> Result<bool, String> {
    match value {
        Json::Null => Ok(false),
        Json::Bool(flag) => Ok(*flag),
        _ => Err("`hide` must be a boolean".to_owned()),
    }
}

/// Resolves a `{ config: "field" }` reference. Other values are returned unchanged.
fn setting<'a>(value: &'a Json, config: &'a Json, schema: &Json) -> Result<&'a Json, String> {
    Ok(referenced_field(value, "config", config, schema)?.unwrap_or(value))
}

/// The field of `config` that `value` names, if `value` has the form `{ KEYWORD: "field" }`.
fn referenced_field<'a>(
    value: &Json,
    keyword: &str,
    config: &'a Json,
    schema: &Json,
) -> Result<Option<&'a Json>, String> {
    let has_one_key = value.as_object().is_some_and(|keys| keys.len() == 1);
    let Some(field) = value[keyword].as_str().filter(|_| has_one_key) else {
        return Ok(None);
    };
    let is_misspelled = schema
        .get("properties")
        .is_some_and(|existing| existing.get(field).is_none());
    if is_misspelled && config.get(field).is_none() {
        return Err(format!(
            "`configSchema` has no property `{field}`: add it, or correct the name"
        ));
    }
    Ok(Some(&config[field]))
}
