//! Reads the query parameters of all endpoints, so that a parameter has the same meaning
//! everywhere.
//!
//! Boolean flags accept `true` or `false` (case-insensitive), `1` or `0`. Any other value is an
//! error, and so is an unknown name, because ignoring a parameter could return stale data or commit
//! a change that was meant as a dry run.

use super::problem::ApiError;
use dgate_api::parse_flag;
use dgate_core::query::{self, Parameter};
use http::Uri;
use serde::de::DeserializeOwned;

const CONSISTENT: &str = "consistent";
const DRY_RUN: &str = "dry_run";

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
    /// A flag is repeated, or has an invalid value.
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
        if parameter.name() == flag {
            let value = parameter.value();
            let value = parse_flag(&value).map_err(|why| invalid(format_args!("{flag}: {why}")))?;
            if found.replace(value).is_some() {
                return Err(invalid(format_args!("duplicate field `{flag}`")));
            }
        }
    }
    Ok(found.unwrap_or_default())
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
}
