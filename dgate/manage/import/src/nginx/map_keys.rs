//! Converts the key of an nginx `map` entry into conditions on individual variables.
//!
//! A map can look up several joined variables, but routes test each one separately. For
//! `map $request_method:$uri`, the key `~^GET:/api` becomes one condition on the method and one on
//! the path.

use super::expression::Expression;
use super::pcre;
use super::predicate::{Condition, Predicate};
use super::symbolic_request::{SymbolicRequest, split_at_variable, variable_name};
use super::template::Template;
use crate::regex::escape;

const SEPARATORS: [char; 7] = [':', '|', ',', ';', '=', '#', ' '];
/// Variables whose value ends at the first separator whenever it matches a plain word such as
/// `GET`. A key can safely be split after them.
const WORD_VARIABLES: [&str; 5] = ["request_method", "scheme", "https", "server_port", "host"];

/// Converts a literal or `~regex` key into a predicate on one variable.
pub(super) fn key_predicate(key: &str, variable: &str) -> Option<Predicate> {
    if let Some((regex, ignores_case)) = parse_regex_key(key) {
        return Expression::from_pcre(regex, ignores_case).map(Predicate::Matches);
    }
    let key = key.strip_prefix('\\').unwrap_or(key);
    if variable == "host" || !key.contains(char::is_alphabetic) {
        return Some(Predicate::Equals(key.to_ascii_lowercase()));
    }
    // Literal map keys are case-insensitive.
    Expression::from_pcre(&format!("^{}$", escape(key)), true).map(Predicate::Matches)
}

/// Returns the pattern of a `~` or `~*` key, and whether it ignores case.
fn parse_regex_key(key: &str) -> Option<(&str, bool)> {
    let regex = key.strip_prefix('~')?;
    Some((
        regex.strip_prefix('*').unwrap_or(regex),
        regex.starts_with('*'),
    ))
}

/// The source of a map with several variables, such as `$request_method:$http_accept`.
pub(super) struct CompositeSource {
    /// Every variable except the last, paired with the separator that follows it.
    leading: Vec<(String, char)>,
    last: String,
}

impl CompositeSource {
    /// Parses the source. Returns `None` if the boundaries between values are ambiguous.
    pub(super) fn new(request: &SymbolicRequest<'_>, mut text: &str) -> Option<Self> {
        let mut leading = Vec::new();
        loop {
            let (_, name, after) = split_at_variable(text).filter(|parts| parts.0.is_empty())?;
            let name = variable_name(name);
            let Some(separator) = after.chars().next() else {
                return Some(Self {
                    leading,
                    last: name,
                });
            };
            text = after.strip_prefix(SEPARATORS)?;
            let value = request.variable(&name);
            let fixed_value = value.as_ref().and_then(Template::constant);
            let is_fixed_word = fixed_value.is_some_and(|value| !value.contains(separator));
            if !is_fixed_word && !WORD_VARIABLES.contains(&name.as_str()) {
                return None;
            }
            leading.push((name, separator));
        }
    }

    /// Returns the conditions that must all hold for `key` to match, or `None` if it cannot be
    /// split exactly.
    pub(super) fn conditions(&self, key: &str) -> Option<Vec<Condition>> {
        if let Some((regex, ignores_case)) = parse_regex_key(key) {
            return self.split_regex(regex, ignores_case);
        }
        let key = key.strip_prefix('\\').unwrap_or(key);
        self.split_regex(&format!("^{}$", escape(key)), true)
    }

    /// Splits an anchored regex at the separators. Every part except the last must be an
    /// alternation of plain words.
    fn split_regex(&self, regex: &str, ignores_case: bool) -> Option<Vec<Condition>> {
        let condition = |variable: &str, regex: String| {
            let regex = Expression::from_pcre(&regex, ignores_case)?;
            Some(Condition::new(variable, Predicate::Matches(regex)))
        };
        let mut rest = regex
            .strip_prefix('^')
            .filter(|rest| pcre::has_no_top_level_alternation(rest))?;
        let mut conditions = Vec::new();
        for (variable, separator) in &self.leading {
            let separator = escape(&separator.to_string());
            if let Some(words) = excluded_words(rest, &separator) {
                let mut excluded = condition(variable, format!("^(?:{words})"))?;
                excluded.is_negated = true;
                conditions.push(excluded);
                return Some(conditions);
            }
            let mut ends = rest.match_indices(&separator).map(|(index, _)| index);
            let (words, after) =
                rest.split_at(ends.find(|end| is_word_alternation(&rest[..*end]))?);
            conditions.push(condition(variable, format!("^{words}$"))?);
            rest = after.strip_prefix(&separator)?;
            if matches!(rest, "" | ".*" | ".*$") {
                return Some(conditions);
            }
            let repeats_separator = rest.starts_with(['?', '*', '+', '{']);
            if repeats_separator || rest.replace("[^", "").contains('^') {
                return None;
            }
        }
        conditions.push(condition(&self.last, format!("^{rest}"))?);
        Some(conditions)
    }
}

/// Extracts `GET|HEAD` from `(?!GET|HEAD).*:`, a pattern that does not constrain later variables.
fn excluded_words<'a>(regex: &'a str, separator: &str) -> Option<&'a str> {
    let regex = regex.strip_suffix(separator).unwrap_or(regex);
    let words = regex.strip_prefix("(?!")?.strip_suffix(").*")?;
    is_word_alternation(words).then_some(words)
}

/// Returns whether `regex` is a valid alternation of plain words, which cannot match a separator.
fn is_word_alternation(regex: &str) -> bool {
    let simplified_regex = regex.replace("(?:", "(").replace("\\.", "");
    let is_word_char = |ch: char| ch.is_ascii_alphanumeric() || "-_(|)".contains(ch);
    simplified_regex.chars().all(is_word_char) && Expression::from_source(regex).is_some()
}
