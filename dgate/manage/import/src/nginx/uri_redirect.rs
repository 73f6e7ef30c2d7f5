//! Translates an nginx `if` that only redirects to a canonical URL, as in
//! `if ($request_uri ~ ^/(.*)\.html$) { return 302 /$1; }`.
//!
//! `$request_uri` includes the query, which a route cannot match together with the path. Such a
//! redirect does not restrict access, so matching only the path is safe.

use super::predicate::{Condition, Predicate};
use super::steps::{self, Outcome};
use super::symbolic_request::{SymbolicRequest, variables_in};
use super::syntax::Directive;
use super::template::TemplatePiece;
use super::{conditions, handlers};
use crate::draft::ImportWarning;

/// Splits the requests by an `if` that only redirects to a corrected URL. Returns `None` for any
/// other `if`.
pub(super) fn split<'a>(
    request: &SymbolicRequest<'a>,
    block: &Directive,
    condition: &Condition,
) -> Option<Vec<Outcome<'a>>> {
    let [redirect] = block.children() else {
        return None;
    };
    let status = redirect.arg(0).parse::<u16>().ok()?;
    let is_redirect = redirect.name == "return" && matches!(status, 301..=303 | 307 | 308);
    if !is_redirect || !tests_whole_path(condition) || !ends_path_with_group(redirect.arg(1)) {
        return None;
    }
    let mut outcomes = Vec::new();
    for case in steps::cases(request, block, conditions::RAW_PATH, &condition.predicate).ok()? {
        let mut request = case.request;
        if !case.is_match {
            outcomes.push(Outcome::Continues(request));
            continue;
        }
        let text = "this `if` now tests only the path: requests with a query string are also redirected, and the query is preserved";
        request
            .warnings
            .push(ImportWarning::note(&block.source_pos, text));
        let path = request.expand(redirect, redirect.arg(1)).ok()?;
        let url = path.followed_by(&"?".into());
        let url = url.followed_by(&TemplatePiece::Query.into());
        let action = handlers::redirect(&request, redirect, status, &url);
        outcomes.push(Outcome::ended(request, action));
    }
    Some(outcomes)
}

fn tests_whole_path(condition: &Condition) -> bool {
    let Predicate::Matches(regex) = &condition.predicate else {
        return false;
    };
    let source = regex.source().trim_start_matches("(?i)");
    let mentions_query =
        source.contains(['=', '&', '%']) || source.contains(r"\?") || source.contains("[?]");
    let is_fully_anchored = source.starts_with('^') && source.ends_with('$');
    condition.variable == "request_uri"
        && !condition.is_negated
        && is_fully_anchored
        && !mentions_query
}

/// Whether the URL's path ends with a capture group. This excludes login redirects, which have a
/// fixed path.
fn ends_path_with_group(url: &str) -> bool {
    let ends_with_number = url
        .trim_end_matches('/')
        .ends_with(|ch: char| ch.is_ascii_digit());
    !url.contains('?')
        && ends_with_number
        && variables_in(url)
            .last()
            .is_some_and(|name| name.parse::<usize>().is_ok())
}
