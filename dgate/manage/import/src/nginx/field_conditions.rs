//! Splits requests by an nginx condition on a header, cookie, query parameter or the whole query.
//!
//! Each `split_by_*` function returns ordered cases, which pair a `Selection` (a route's match
//! conditions) with the predicate's result, or `None` if routes cannot express the predicate. A
//! route condition is a literal value or a `/regex/`. nginx treats missing values as empty.

use super::case::Case;
use super::expression::{Expression, any_string_matches};
use super::list_patterns::ListKind;
use super::predicate::Predicate;
use super::selection::{Selection, WHOLE_QUERY};
use super::symbolic_request::SymbolicRequest;
use super::template::{Template, TemplatePiece};
use crate::headers::is_changed_before_routing;
use crate::regex::escape;

const NOT_EMPTY: &str = "/./";

/// A key in a route's `headers` or `query` conditions.
#[derive(Clone, Copy)]
pub(super) enum Field<'n> {
    Header(&'n str),
    Query(&'n str),
}

impl Field<'_> {
    /// Intersects a selection with a condition, producing at most one selection. A route allows one
    /// condition per field, so this returns `None` if an existing condition overlaps only
    /// partially.
    pub(super) fn narrow(self, selection: &Selection, condition: &str) -> Option<Vec<Selection>> {
        let mut narrowed = selection.clone();
        let earlier = match self {
            Self::Header(name) => narrowed
                .headers
                .insert(name.to_owned(), condition.to_owned()),
            Self::Query(name) => narrowed.query.insert(name.to_owned(), condition.to_owned()),
        };
        let Some(earlier) = earlier.filter(|earlier| earlier != condition && earlier != NOT_EMPTY)
        else {
            return Some(vec![narrowed]);
        };
        let earlier = condition_regex(&earlier)?;
        let later = condition_regex(condition)?;
        if !any_string_matches("", &[&earlier, &later], &[]) {
            return Some(Vec::new());
        }
        if !any_string_matches("", &[&earlier], &[&later]) {
            return Some(vec![selection.clone()]);
        }
        let is_subset = !any_string_matches("", &[&later], &[&earlier]);
        is_subset.then(|| vec![narrowed])
    }
}

fn condition_regex(condition: &str) -> Option<Expression> {
    match condition
        .strip_prefix('/')
        .and_then(|rest| rest.strip_suffix('/'))
    {
        Some(source) => Expression::from_source(source),
        None => Expression::from_source(&format!("^{}$", escape(condition))),
    }
}

/// Splits by the value of a placeholder. Returns `None` if routes cannot test it.
pub(super) fn split_by_placeholder<'a>(
    request: &SymbolicRequest<'a>,
    placeholder: &str,
    predicate: &Predicate,
) -> Option<Vec<Case<'a>>> {
    match placeholder.strip_prefix("request.")?.split_once('.')? {
        ("header", name) if routes_see_header(request, name) => {
            split_by_field(request, Field::Header(name), predicate)
        }
        ("cookie", name) => split_by_list_item(request, ListKind::Cookies, name, predicate),
        ("query", _) if request.query.pieces().is_empty() => {
            Some(vec![predicate.case(request.clone(), "")])
        }
        // After a `rewrite`, nginx reads the new query.
        ("query", name)
            if request.query.pieces() == [TemplatePiece::Query]
                && !depends_on_encoding(predicate) =>
        {
            split_by_list_item(request, ListKind::Query, name, predicate)
                .or_else(|| split_by_decoded_parameter(request, name, predicate))
        }
        _ => None,
    }
}

/// Splits requests by the original query string.
pub(super) fn split_by_query<'a>(
    request: &SymbolicRequest<'a>,
    predicate: &Predicate,
) -> Option<Vec<Case<'a>>> {
    if depends_on_encoding(predicate) {
        return None;
    }
    split_by_field(request, Field::Query(WHOLE_QUERY), predicate)
}

/// Like [`split_by_query`], for `$args`. If the predicate accepts every non-empty query, the
/// remaining requests are known to have none.
pub(super) fn split_by_args<'a>(
    request: &SymbolicRequest<'a>,
    predicate: &Predicate,
) -> Option<Vec<Case<'a>>> {
    let mut cases = split_by_query(request, predicate)?;
    let accepts_any_text =
        matches!(predicate, Predicate::Matches(regex) if matches!(regex.source(), "." | ".+"));
    if accepts_any_text && request.query.pieces() == [TemplatePiece::Query] {
        let mut without_query = request.clone();
        without_query.query = Template::default();
        cases.push(predicate.case(without_query, ""));
    }
    Some(cases)
}

fn predicate_source(predicate: &Predicate) -> &str {
    match predicate {
        Predicate::Equals(text) => text,
        Predicate::Matches(regex) => regex.source(),
        Predicate::IsSet | Predicate::IsIn(_) => "",
    }
}

/// Returns whether a predicate mentions a character that the gateway percent-encodes before
/// routing, without also accepting the encoded form.
fn depends_on_encoding(predicate: &Predicate) -> bool {
    let mut text = predicate_source(predicate).replace('\\', "");
    for both_forms in ["(<|%3C)", "(>|%3E)", "(\"|%22)"] {
        text = text.replace(both_forms, "");
    }
    text.contains(['<', '>', '"'])
}

/// Splits by a decoded parameter, for requests that already have a condition on the whole query.
/// The result is approximate; see [`Selection::inexact_condition`].
pub(super) fn split_by_decoded_parameter<'a>(
    request: &SymbolicRequest<'a>,
    name: &str,
    predicate: &Predicate,
) -> Option<Vec<Case<'a>>> {
    if predicate_source(predicate).contains('%') {
        return None;
    }
    split_by_field(request, Field::Query(name), predicate)
}

fn is_test_for_empty(predicate: &Predicate) -> bool {
    matches!(predicate, Predicate::Equals(text) if text.is_empty())
}

fn split_by_field<'a>(
    request: &SymbolicRequest<'a>,
    field: Field<'_>,
    predicate: &Predicate,
) -> Option<Vec<Case<'a>>> {
    let condition = match predicate {
        Predicate::Equals(text) if text.starts_with('/') => format!("/^{}$/", escape(text)),
        Predicate::Equals(text) => text.clone(),
        Predicate::Matches(regex) => format!("/{}/", regex.source()),
        Predicate::IsSet => "/[^0]|../".to_owned(),
        Predicate::IsIn(_) => return None,
    };
    cases(request, field, predicate, &condition, NOT_EMPTY)
}

fn split_by_list_item<'a>(
    request: &SymbolicRequest<'a>,
    list: ListKind,
    name: &str,
    predicate: &Predicate,
) -> Option<Vec<Case<'a>>> {
    let field = match list {
        ListKind::Cookies => Field::Header("cookie"),
        ListKind::Query => Field::Query(WHOLE_QUERY),
    };
    let condition = list.condition(name, &list.accepted_values_regex(predicate)?)?;
    let not_empty = list.condition(name, &list.non_empty_value_regex())?;
    cases(request, field, predicate, &condition, &not_empty)
}

/// Builds the cases for a field. `condition` matches the accepted values, and `not_empty` matches
/// all non-empty values.
fn cases<'a>(
    request: &SymbolicRequest<'a>,
    field: Field<'_>,
    predicate: &Predicate,
    condition: &str,
    not_empty: &str,
) -> Option<Vec<Case<'a>>> {
    let mut cases = Vec::new();
    if !is_test_for_empty(predicate) {
        for selection in field.narrow(&request.selection, condition)? {
            cases.push(predicate.matching_case(request, selection, Vec::new()));
        }
    }
    // Routes cannot match a missing value directly. Match all remaining non-empty values first, so
    // that the catch-all case gets only empty or missing ones.
    if predicate.accepts("") {
        for selection in field.narrow(&request.selection, not_empty)? {
            cases.push(Case {
                request: request.with_selection(selection),
                is_match: false,
            });
        }
        cases.push(predicate.case(request.clone(), ""));
    }
    Some(cases)
}

/// Returns whether routing sees the same header value as nginx's `$http_…` variable.
fn routes_see_header(request: &SymbolicRequest<'_>, name: &str) -> bool {
    let real_ip = &request.http.real_ip;
    // Behind trusted proxies, `X-Forwarded-Proto` is accurate enough for a redirect: see
    // `Selection::inexact_condition`.
    let trusts_proxies = request.http.is_behind_tls_proxy || !real_ip.proxies.is_empty();
    if name == "x-forwarded-proto" && trusts_proxies {
        return true;
    }
    // With these settings, `$http_x_a` also reads the header `X_A`.
    let scope = &request.server.scope;
    let has_other_spellings = name.contains('-')
        && name != "user-agent"
        && (scope.is_on("underscores_in_headers") || scope.is_off("ignore_invalid_headers"));
    !has_other_spellings && !is_changed_before_routing(name) && !real_ip.reads_header(name)
}
