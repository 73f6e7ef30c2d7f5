//! The predicates that nginx's `if`, `rewrite` and `map` directives apply to variables.

use super::expression::Expression;
use ipnet::IpNet;

pub(super) enum Predicate {
    Equals(String),
    Matches(Expression),
    /// The value is neither empty nor `0`.
    IsSet,
    IsIn(IpNet),
}

/// A predicate on one variable, optionally negated.
pub(super) struct Condition {
    pub(super) variable: String,
    pub(super) predicate: Predicate,
    pub(super) is_negated: bool,
}

impl Condition {
    pub(super) fn new(variable: &str, predicate: Predicate) -> Self {
        Self {
            variable: variable.to_owned(),
            predicate,
            is_negated: false,
        }
    }
}

impl Predicate {
    pub(super) fn accepts(&self, value: &str) -> bool {
        match self {
            Self::Equals(text) => text == value,
            Self::Matches(regex) => regex.matches(value),
            Self::IsSet => !value.is_empty() && value != "0",
            Self::IsIn(_) => false,
        }
    }
}
