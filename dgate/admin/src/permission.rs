//! Applies the [`Rule`] of an endpoint to its caller. This happens before the body is read and before any lookup, so a refusal
//! does not tell whether a resource exists.

use super::auth::Caller;
use super::call::Answer;
use super::endpoint::Rule;
use super::problem::Refusal;
use axum::extract::{FromRequestParts, Path, Query};
use dgate_model::resource::Kind;
use http::request::Parts;

type Pairs = Vec<(String, String)>;

pub(super) async fn check(caller: &Caller, rule: Rule, head: &mut Parts) -> Answer<()> {
    caller.require_grant()?;
    let what = |head: &Parts| format!("{} {}", head.method, head.uri.path());
    match rule {
        Rule::Anyone | Rule::Filtered => {}
        Rule::Unlimited => caller.require_all(&what(head))?,
        Rule::Admins => caller.require_admin(&what(head))?,
        Rule::InPath => {
            let path = Path::<Pairs>::from_request_parts(head, &()).await;
            let Path(path) = path.map_err(|error| Refusal::malformed(error.body_text()))?;
            in_path(caller, head.uri.path(), &path)?;
        }
    }
    if caller.sees_all() {
        return Ok(());
    }
    let query = Query::<Pairs>::try_from_uri(&head.uri);
    let Query(query) = query.map_err(|error| Refusal::malformed(error.body_text()))?;
    let mut asked = query.iter().filter(|(name, _)| name == "namespace");
    asked.try_for_each(|(_, name)| {
        caller.require_namespace(name, format_args!("namespace `{name}`"))
    })
}

/// The first parameter after the kind is the namespace, also in the path of a namespace.
fn in_path(caller: &Caller, text: &str, path: &Pairs) -> Answer<()> {
    let names = path.iter().filter(|(name, _)| name != "kind");
    let names: Vec<_> = names.map(|(_, value)| value.as_str()).collect();
    let first = text.split('/').nth(3).unwrap_or_default();
    let kind = Kind::parse(first).map_or(first, |kind| kind.singular());
    let namespace = names.first().copied().unwrap_or_default();
    caller.require_namespace(namespace, format_args!("{kind} `{}`", names.join("/")))
}
