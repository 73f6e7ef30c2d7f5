//! Conditions on headers and query parameters, and the error type of all patterns: see
//! [`dgate_core::matcher`].

pub use dgate_core::matcher::{
    Matcher, MatcherError, MatcherIndex, Matchers, PatternError, RegexFilter,
};
pub(super) use dgate_core::matcher::{REGEX_SIZE, compile_regex, regex_error, regex_text};
