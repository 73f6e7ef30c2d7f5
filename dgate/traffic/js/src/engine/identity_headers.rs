//! Parses a module's `identityHeaders` export, such as `["x-tenant", "x-org-*"]`, and finds the
//! headers that `authenticate` sets without declaring them. The router removes only declared headers
//! from clients' requests, so a client could send any other one through a public route.

use dgate_core::internal::plugin::{HeaderPattern, is_never_identity_header};
use http::{HeaderMap, HeaderName, HeaderValue};
use serde_json::Value as Json;

const MAX_HEADERS: usize = 32;

/// The contents of an `identityHeaders` export.
#[derive(Default)]
pub struct IdentityHeaders {
    /// The valid items.
    pub patterns: Vec<HeaderPattern>,
    /// A message for each invalid item, or one for an export of another shape.
    pub errors: Vec<String>,
}

impl IdentityHeaders {
    pub(crate) fn from_export(export: &Json) -> Self {
        let mut headers = Self::default();
        let Some(items) = export.as_array().filter(|all| all.len() <= MAX_HEADERS) else {
            headers.errors.push(format!(
                "the export `identityHeaders` must be a list of up to {MAX_HEADERS} header names, such as `[\"x-tenant\"]`"
            ));
            return headers;
        };
        for (index, item) in items.iter().enumerate() {
            match item.as_str().and_then(HeaderPattern::parse) {
                Some(pattern) => headers.patterns.push(pattern),
                None => headers.errors.push(format!(
                    "`identityHeaders[{index}]` is not the name of a custom header: remove it, or use a name such as `x-tenant` that is neither a standard header nor `X-Consumer-*`"
                )),
            }
        }
        headers
    }
}

/// Returns the custom headers in `after` that have a new value, and for which `is_declared` is false.
pub(crate) fn find_undeclared<'a>(
    before: &HeaderMap,
    after: &'a HeaderMap,
    is_declared: impl Fn(&HeaderName) -> bool,
) -> Vec<&'a HeaderName> {
    // Most lines keep their place, and comparing them in order is cheaper than looking them up.
    let mut earlier_lines = before.iter();
    let moved = after
        .iter()
        .filter(|line| Some(*line) != earlier_lines.next());
    let mut names: Vec<_> = moved.map(|(name, _)| name).collect();
    names.dedup();
    names
        .into_iter()
        .filter(|name| !is_unchanged(before, after, name))
        .filter(|name| !is_never_identity_header(name) && !is_declared(name))
        .collect()
}

fn is_unchanged(before: &HeaderMap, after: &HeaderMap, name: &HeaderName) -> bool {
    if before.get_all(name) == after.get_all(name) {
        return true;
    }
    // A hook that rebuilds the request joins the lines of a repeated header.
    let joined = |headers: &HeaderMap| {
        let lines: Vec<_> = headers
            .get_all(name)
            .iter()
            .map(HeaderValue::as_bytes)
            .collect();
        lines.join(&b", "[..])
    };
    before.contains_key(name) && joined(before) == joined(after)
}

/// Returns the message for the `undeclared` headers, with the complete export that allows them.
pub(crate) fn undeclared_error(declared: &[HeaderPattern], undeclared: &[&HeaderName]) -> String {
    let added: Vec<_> = undeclared.iter().map(|name| name.to_string()).collect();
    let all: Vec<_> = declared
        .iter()
        .map(HeaderPattern::text)
        .chain(added.clone())
        .collect();
    format!(
        "authenticate has set `{}`, which a client could send itself through a public route: add `export const identityHeaders = [\"{}\"];` to the module",
        added.join("`, `"),
        all.join("\", \"")
    )
}
