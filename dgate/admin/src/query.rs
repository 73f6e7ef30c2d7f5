//! Reads the query parameters of all endpoints, so that a parameter has the same meaning everywhere.
//!
//! A flag is `true` or `false` in any case, or `1` or `0`. Any other value is an error, because a flag that is ignored
//! returns an old value or makes a change that should only be tried.

use super::problem::Refusal;
use dgate_api::parse_flag;
use http::Uri;
use percent_encoding::percent_decode_str;
use serde::de::DeserializeOwned;
use std::borrow::Cow;

const CONSISTENT: &str = "consistent";
const DRY_RUN: &str = "dry_run";

/// Parameters that only some endpoints have. A client that sends one to another endpoint expects an effect. The list
/// is not computed from the table, because a longer one would reject requests that work today.
const OF_SOME: [&str; 16] = [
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
    /// # Errors
    /// A flag is misspelt, repeated, or has an invalid value.
    pub(super) fn of(uri: &Uri) -> Result<Self, Refusal> {
        Ok(Self {
            consistent: find_flag(uri, CONSISTENT)?,
            dry_run: find_flag(uri, DRY_RUN)?,
        })
    }
}

fn find_flag(uri: &Uri, flag: &str) -> Result<bool, Refusal> {
    let mut found = None;
    for Parameter { name, value, .. } in parameters(uri) {
        if name == flag {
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

/// Whether a name is a flag with a typo, as an option (`--dry-run`), or behind an escaped separator (`&amp;dry_run`).
fn is_misspelt(name: &str, flag: &str) -> bool {
    let name = name.trim_start_matches("amp;").trim_start_matches('-');
    name.len() < 2 * flag.len() && strsim::osa_distance(&name.to_lowercase(), flag) <= 2
}

/// Reads the parameters of an endpoint, without `consistent`.
pub(super) fn read<T: DeserializeOwned>(uri: &Uri) -> Result<T, Refusal> {
    let own = parameters(uri).filter(|one| one.name != CONSISTENT);
    let own: Vec<_> = own.map(|one| one.raw).collect();
    let uri = Uri::try_from(format!("/?{}", own.join("&"))).map_err(invalid)?;
    match axum::extract::Query::try_from_uri(&uri) {
        Ok(axum::extract::Query(query)) => Ok(query),
        Err(error) => {
            let text = error.body_text();
            let what = text.strip_prefix("Failed to deserialize query string: ");
            Err(invalid(what.unwrap_or(&text)))
        }
    }
}

/// Rejects the parameters of other endpoints, for a write that ignores unknown names and has the parameters `own`.
pub(super) fn reject_foreign(uri: &Uri, own: &[&str]) -> Result<(), Refusal> {
    let is_known = |name: &str| OF_SOME.iter().any(|known| known.eq_ignore_ascii_case(name));
    match parameters(uri).find(|one| is_known(&one.name) && !own.contains(&&*one.name)) {
        Some(Parameter { name, .. }) => Err(invalid(format_args!(
            "`{name}` has no effect on this endpoint: remove it"
        ))),
        None => Ok(()),
    }
}

struct Parameter<'a> {
    raw: &'a str,
    name: Cow<'a, str>,
    value: Cow<'a, str>,
}

fn parameters(uri: &Uri) -> impl Iterator<Item = Parameter<'_>> {
    let all = uri.query().unwrap_or_default().split('&');
    all.filter(|raw| !raw.is_empty()).map(|raw| {
        let (name, value) = raw.split_once('=').unwrap_or((raw, ""));
        Parameter {
            raw,
            name: percent_decode_str(name).decode_utf8_lossy(),
            value: percent_decode_str(value).decode_utf8_lossy(),
        }
    })
}

fn invalid(what: impl std::fmt::Display) -> Refusal {
    Refusal::malformed(format!("the query: {what}"))
}
