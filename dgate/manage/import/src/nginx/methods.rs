//! Converts an nginx condition on `$request_method` into a list of methods.
//!
//! A route lists its methods, but `^(GET|HEAD)` also matches `GETX`. Such a condition is exact only
//! for known methods.

use super::expression::{Expression, any_string_matches};
use super::predicate::{Condition, Predicate};
use super::symbolic_request::SymbolicRequest;
use super::template::Template;

const COMMON_METHODS: &str =
    "GET HEAD POST PUT PATCH DELETE OPTIONS TRACE PROPFIND PROPPATCH MKCOL COPY MOVE LOCK UNLOCK";

/// Returns the known methods that satisfy a predicate, or `None` if it does not list methods by
/// name.
pub(super) fn accepted_by(
    request: &SymbolicRequest<'_>,
    predicate: &Predicate,
) -> Option<Vec<String>> {
    let text = match predicate {
        Predicate::Equals(method) => method.clone(),
        Predicate::Matches(regex) if lists_method_names(regex) => {
            regex.source().to_ascii_uppercase()
        }
        _ => return None,
    };
    let mentioned_methods = text.split(|ch: char| !ch.is_ascii_uppercase() && !"-_".contains(ch));
    let selected = request.selection.methods.iter().map(String::as_str);
    let candidates = mentioned_methods
        .chain(COMMON_METHODS.split(' '))
        .chain(selected);
    let accepted = candidates.filter(|method| !method.is_empty() && predicate.accepts(method));
    Some(deduplicate(accepted))
}

/// Narrows the request to known methods if any condition also matches unknown methods.
pub(super) fn restrict_to_known<'a, 'c>(
    request: &SymbolicRequest<'a>,
    conditions: impl IntoIterator<Item = &'c Condition>,
) -> Option<SymbolicRequest<'a>> {
    if !request.selection.methods.is_empty() {
        return None;
    }
    let method = Template::placeholder("request.method");
    let mut mentioned_methods = Vec::new();
    let mut has_unknown = false;
    for condition in conditions {
        if request.variable(&condition.variable).as_ref() != Some(&method) {
            continue;
        }
        let accepted = accepted_by(request, &condition.predicate).unwrap_or_default();
        has_unknown |= accepts_unlisted_methods(&condition.predicate, &accepted);
        mentioned_methods.extend(accepted);
    }
    if !has_unknown {
        return None;
    }
    let mentioned_methods = mentioned_methods.iter().map(String::as_str);
    let known = deduplicate(COMMON_METHODS.split(' ').chain(mentioned_methods));
    Some(request.with_selection(request.selection.with_methods(known)?))
}

/// Returns whether the regex consists of whole method names, unlike `^P`.
fn lists_method_names(regex: &Expression) -> bool {
    let source = regex.source().trim_start_matches("(?i)");
    let source = source.replace("(?:", "(");
    let is_name = |word: &str| word.len() >= "GET".len() && word.chars().all(char::is_alphabetic);
    let mut words = source.split(['^', '$', '(', ')', '|']);
    !regex.matches("OTHER") && words.all(|word| word.is_empty() || is_name(word))
}

/// Returns whether an unlisted method can satisfy the predicate, or `true` if that cannot be
/// decided.
fn accepts_unlisted_methods(predicate: &Predicate, listed: &[String]) -> bool {
    let Predicate::Matches(regex) = predicate else {
        return false;
    };
    // Lowercase methods are rejected with 400 before routing.
    let source = format!("^(?:{})$|[a-z]", listed.join("|"));
    Expression::from_source(&source).is_none_or(|known| any_string_matches("", &[regex], &[&known]))
}

fn deduplicate<'m>(methods: impl Iterator<Item = &'m str>) -> Vec<String> {
    let mut distinct = Vec::new();
    for method in methods.map(str::to_owned) {
        if !distinct.contains(&method) {
            distinct.push(method);
        }
    }
    distinct
}
