//! Reads the query parameters of all endpoints, so that a parameter has the same meaning
//! everywhere.
//!
//! Boolean flags accept `true` or `false` (case-insensitive), `1` or `0`. Any other value is an
//! error, because ignoring a flag could return stale data or commit a change that was meant as a
//! dry run.

use super::problem::ApiError;
use dgate_api::parse_flag;
use dgate_core::query::{self, Parameter};
use http::Uri;
use serde::de::DeserializeOwned;

const CONSISTENT: &str = "consistent";
const DRY_RUN: &str = "dry_run";

/// Parameters that only some endpoints support. A client that sends one elsewhere expects it to
/// have an effect. The list is not derived from the endpoint table, because extending it would
/// reject requests that work today.
const ENDPOINT_PARAMETERS: [&str; 16] = [
    "bypass_document_validation",
    "cascade",
    "collection",
    "cursor",
    "expected_revision",
    "format",
    "level",
    "limit",
    "message",
    "module",
    "namespace",
    "prune",
    "reload",
    "route",
    "step",
    "tag",
];

/// The flags that are checked for all endpoints, before their own parameters.
#[derive(Clone, Copy, Default)]
pub(super) struct Flags {
    /// Waits until this node has every change that the cluster has acknowledged.
    pub(super) consistent: bool,
    pub(super) dry_run: bool,
}

impl Flags {
    /// Parses the flags from the query string.
    ///
    /// # Errors
    /// A flag is misspelt, repeated, or has an invalid value.
    pub(super) fn from_uri(uri: &Uri) -> Result<Self, ApiError> {
        Ok(Self {
            consistent: find_flag(uri, CONSISTENT)?,
            dry_run: find_flag(uri, DRY_RUN)?,
        })
    }
}

fn find_flag(uri: &Uri, flag: &str) -> Result<bool, ApiError> {
    let mut found = None;
    for parameter in parameters(uri) {
        let name = parameter.name();
        if name == flag {
            let value = parameter.value();
            let value = parse_flag(&value).map_err(|why| invalid(format_args!("{flag}: {why}")))?;
            if found.replace(value).is_some() {
                return Err(invalid(format_args!("duplicate field `{flag}`")));
            }
        } else if is_misspelt(&name, flag) {
            return Err(invalid(format_args!(
                "unknown field `{name}`, did you mean `{flag}`?"
            )));
        }
    }
    Ok(found.unwrap_or_default())
}

/// Whether `name` resembles `flag`: a typo, a CLI option (`--dry-run`), or an HTML-escaped
/// separator (`&amp;dry_run`).
fn is_misspelt(name: &str, flag: &str) -> bool {
    let name = name.trim_start_matches("amp;").trim_start_matches('-');
    name.len() < 2 * flag.len() && strsim::osa_distance(&name.to_lowercase(), flag) <= 2
}

/// Reads the parameters of an endpoint, without `consistent`.
pub(super) fn read<T: DeserializeOwned>(uri: &Uri) -> Result<T, ApiError> {
    // Parameters are passed on as written, so that they are decoded only once.
    let remaining: Vec<_> = parameters(uri)
        .filter(|parameter| parameter.name() != CONSISTENT)
        .map(|parameter| parameter.raw)
        .collect();
    let uri = Uri::try_from(format!("/?{}", remaining.join("&"))).map_err(invalid)?;
    match axum::extract::Query::try_from_uri(&uri) {
        Ok(axum::extract::Query(query)) => Ok(query),
        Err(error) => {
            let text = error.body_text();
            let detail = text.strip_prefix("Failed to deserialize query string: ");
            Err(invalid(detail.unwrap_or(&text)))
        }
    }
}

/// Rejects known parameters that are not in `supported`. Used for write endpoints that otherwise
/// ignore unknown names.
pub(super) fn reject_parameters_of_other_endpoints(
    uri: &Uri,
    supported: &[&str],
) -> Result<(), ApiError> {
    let is_known = |name: &str| {
        ENDPOINT_PARAMETERS
            .iter()
            .any(|known| known.eq_ignore_ascii_case(name))
    };
    for parameter in parameters(uri) {
        let name = parameter.name();
        if is_known(&name) && !supported.contains(&&*name) {
            return Err(invalid(format_args!(
                "`{name}` has no effect on this endpoint: remove it"
            )));
        }
    }
    Ok(())
}

fn parameters(uri: &Uri) -> impl Iterator<Item = Parameter<'_>> {
    query::parameters(uri.query().unwrap_or_default())
}

fn invalid(detail: impl std::fmt::Display) -> ApiError {
    ApiError::malformed(format!("the query: {detail}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeMap;

    #[test]
    fn a_plus_is_a_space_unless_it_is_escaped() {
        let uri = Uri::from_static("/?message=a+b%2Bc%2520&consistent=true");
        let query: BTreeMap<String, String> = read(&uri).unwrap_or_default();
        assert_eq!(query.len(), 1);
        assert_eq!(query["message"], "a b+c%20");
    }

    #[test]
    fn rejects_a_flag_with_a_plus() {
        for uri in ["/?dry+run=true", "/?+dry_run=true", "/?dry_run=+1"] {
            assert!(Flags::from_uri(&Uri::from_static(uri)).is_err(), "{uri}");
        }
    }
}
