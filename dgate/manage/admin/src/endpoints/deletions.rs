//! Parses a list of resources to delete, such as `[{"kind": "route", "key": "default/old"}]`. The
//! list appears in a bundle's `x-delete` field or a rollout's `delete` field.

use crate::auth::caller;
use crate::call::ApiResult;
use crate::problem::ApiError;
use dgate_api::messages::{Deletion, Part};
use dgate_model::config::{Diagnostic, Node, Span, typed_at};
use dgate_model::resource::{Bundle, Key, Kind};
use std::collections::BTreeSet;

/// Returns the keys in `x-delete`, in order. `tree` is the request body that `bundle` was parsed
/// from.
pub(super) fn read(tree: &Node, part: Option<Part>, bundle: &Bundle) -> ApiResult<Vec<Key>> {
    let Some(list) = tree.get(Deletion::FIELD) else {
        return Ok(Vec::new());
    };
    let pointer = format!("/{}", Deletion::FIELD);
    if part != Some(Part::Changes) {
        let detail =
            "this field needs `owner=NAME&part=changes`: add these parameters, or remove it";
        return Err(ApiError::invalid_at(pointer, detail));
    }
    read_list(list, &pointer, bundle)
}

/// Returns the keys in `x-delete` for a bundle without an owner, which can delete only routes.
/// `base` is the pointer to `tree`.
pub(super) fn read_routes(tree: &Node, base: &str, bundle: &Bundle) -> ApiResult<Vec<Key>> {
    let Some(list) = tree.get(Deletion::FIELD) else {
        return Ok(Vec::new());
    };
    let pointer = format!("{base}/{}", Deletion::FIELD);
    let mut keys = read_list(list, &pointer, bundle)?;
    for key in &keys {
        if key.kind != Kind::Route {
            let detail =
                "this field can delete only routes, unless you add `owner=NAME&part=changes`";
            return Err(ApiError::invalid_at(pointer, detail));
        }
        caller().require_visible(key)?;
    }
    keys.sort();
    keys.dedup();
    Ok(keys)
}

/// Parses the list at `pointer`, rejecting any key that is also in `bundle`.
pub(super) fn read_list(list: &Node, pointer: &str, bundle: &Bundle) -> ApiResult<Vec<Key>> {
    let deletions: Vec<Deletion> = typed_at(list, pointer).map_err(ApiError::invalid)?;
    let bundle_keys: BTreeSet<Key> = bundle.iter().map(|(spec, _)| spec.key()).collect();
    let mut keys = Vec::new();
    let mut errors = Vec::new();
    for (index, deletion) in deletions.iter().enumerate() {
        let detail = match parse_key(deletion) {
            Ok(key) if bundle_keys.contains(&key) => {
                format!(
                    "{key} is also in the bundle: a resource cannot be both written and deleted"
                )
            }
            Ok(key) => {
                keys.push(key);
                continue;
            }
            Err(detail) => detail,
        };
        errors.push(Diagnostic::new(
            format!("{pointer}/{index}"),
            Span::NONE,
            detail,
        ));
    }
    if !errors.is_empty() {
        return Err(ApiError::invalid(errors));
    }
    Ok(keys)
}

fn parse_key(Deletion { kind, key }: &Deletion) -> Result<Key, String> {
    let Some(kind) = Kind::parse(kind) else {
        return Err(format!(
            "unknown kind `{kind}`: use a kind of resource, such as `route`"
        ));
    };
    let names: Vec<_> = key.split('/').collect();
    let has_valid_segments = !names.contains(&"") && !key.contains(char::is_control);
    match (kind, names.as_slice()) {
        (Kind::Document, _) => {
            Err("this list cannot delete documents: use `DELETE /api/v1/document/…`".to_owned())
        }
        (Kind::Namespace, [name]) if has_valid_segments => Ok(Key::namespace(name)),
        (Kind::Namespace, _) => Err("the key of a namespace is its name".to_owned()),
        (_, [namespace, name]) if has_valid_segments => Ok(Key::new(kind, *namespace, *name)),
        _ => Err(format!("the key of a {kind} is NAMESPACE/NAME")),
    }
}
