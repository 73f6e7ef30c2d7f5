//! The result of splitting a set of requests by the condition of an nginx `if`, `rewrite` or `map`.

use super::predicate::Predicate;
use super::selection::Selection;
use super::symbolic_request::SymbolicRequest;
use super::template::{Captures, captures_in_text};

/// A subset of requests and the condition's result for them. Cases can overlap, and the first
/// matching case applies.
pub(super) struct Case<'a> {
    pub(super) request: SymbolicRequest<'a>,
    pub(super) is_match: bool,
}

impl Predicate {
    /// Evaluates the predicate for requests in which the variable has a known value.
    pub(super) fn case<'a>(&self, mut request: SymbolicRequest<'a>, value: &str) -> Case<'a> {
        let is_match = self.accepts(value);
        if let Self::Matches(regex) = self
            && is_match
        {
            request.set_captures(regex, captures_in_text(regex, value));
        }
        Case { request, is_match }
    }

    /// Builds the case for a selection that is known to satisfy the predicate.
    pub(super) fn matching_case<'a>(
        &self,
        request: &SymbolicRequest<'a>,
        selection: Selection,
        captures: Captures,
    ) -> Case<'a> {
        let mut request = request.with_selection(selection);
        if let Self::Matches(regex) = self {
            request.set_captures(regex, captures);
        }
        Case {
            request,
            is_match: true,
        }
    }
}
