//! Translates HTTPRoute and GRPCRoute `matches` into path patterns and match conditions.

use crate::kubernetes::objects::route::{Match, MethodMatch, ValueMatch};
use crate::kubernetes::translate::matcher::{Conditions, PathMatch, exact_value, regex_value};
use std::collections::BTreeMap;

const REGULAR_EXPRESSION: &str = "RegularExpression";

/// A match that cannot be used.
pub(super) struct InvalidMatch {
    pub(super) cause: String,
    /// All paths that it might have matched.
    pub(super) paths: PathMatch,
}

pub(super) fn translate(route_match: &Match) -> Result<(PathMatch, Conditions), InvalidMatch> {
    let path = path(route_match);
    if let Err(cause) = path.check() {
        let paths = path.widened();
        return Err(InvalidMatch { cause, paths });
    }
    match conditions(route_match) {
        Ok(conditions) => Ok((path, conditions)),
        Err(cause) => Err(InvalidMatch { cause, paths: path }),
    }
}

pub(super) fn is_prefix(route_match: &Match) -> bool {
    let kind = route_match
        .path
        .as_ref()
        .and_then(|path| path.r#type.as_deref());
    matches!(kind, None | Some("PathPrefix"))
}

fn path(route_match: &Match) -> PathMatch {
    if let Some(MethodMatch::Grpc {
        r#type,
        service,
        method,
    }) = &route_match.method
    {
        let is_regex = r#type.as_deref() == Some(REGULAR_EXPRESSION);
        return grpc_path(is_regex, service.as_deref(), method.as_deref());
    }
    let Some(path) = &route_match.path else {
        return PathMatch::prefix("/");
    };
    match path.r#type.as_deref() {
        Some("Exact") => PathMatch::exact(&path.value),
        Some(REGULAR_EXPRESSION) => PathMatch::whole_regex(&path.value),
        _ => PathMatch::prefix(&path.value),
    }
}

fn grpc_path(is_regex: bool, service: Option<&str>, method: Option<&str>) -> PathMatch {
    let any = "[^/]+";
    match (service, method) {
        (None, None) => PathMatch::prefix("/"),
        _ if is_regex => PathMatch::whole_regex(&format!(
            "/(?:{})/(?:{})",
            service.unwrap_or(any),
            method.unwrap_or(any)
        )),
        (Some(service), Some(method)) => PathMatch::exact(&format!("/{service}/{method}")),
        (Some(service), None) => PathMatch::prefix(&format!("/{service}")),
        // Rank a method-only match like the shortest prefix, so that it follows all service
        // matches.
        (None, Some(method)) => {
            PathMatch::prefix("*").with_regex(&format!("^/{any}/{}$", regex::escape(method)))
        }
    }
}

fn conditions(route_match: &Match) -> Result<Conditions, String> {
    let method = match &route_match.method {
        Some(MethodMatch::Http(method)) => Some(method.clone()),
        _ => None,
    };
    Ok(Conditions {
        method,
        headers: values(&route_match.headers, str::to_ascii_lowercase)?,
        query: values(&route_match.query_params, str::to_owned)?,
    })
}

/// Translates header or query conditions. If a name is repeated, the first condition wins.
fn values(
    list: &[ValueMatch],
    normalize: fn(&str) -> String,
) -> Result<BTreeMap<String, String>, String> {
    let mut values = BTreeMap::new();
    for entry in list {
        let condition = match entry.r#type.as_deref() {
            Some(REGULAR_EXPRESSION) => regex_value(&format!("^(?:{})$", entry.value))?,
            _ => exact_value(&entry.value),
        };
        values.entry(normalize(&entry.name)).or_insert(condition);
    }
    Ok(values)
}
