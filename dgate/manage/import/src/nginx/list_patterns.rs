//! Builds a regex that tests one cookie in a `Cookie` header or one parameter in a query string.
//!
//! Like nginx, the regex uses the first item with the given name, compares names case-insensitively
//! and does not decode the value.

use super::expression::{Expression, any_string_matches};
use super::pcre;
use super::predicate::Predicate;
use crate::regex::escape;

/// Limits regex nesting, which grows by one level per character of the name.
const MAX_NAME_LENGTH: usize = 48;

/// The kind of `name=value` list to search.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum ListKind {
    Cookies,
    Query,
}

impl ListKind {
    /// The character that ends a value.
    fn separator(self) -> char {
        match self {
            Self::Cookies => ';',
            Self::Query => '&',
        }
    }

    /// Returns the characters that nginx skips before a value.
    fn leading_padding(self) -> &'static str {
        match self {
            Self::Cookies => " ",
            Self::Query => "",
        }
    }

    /// Returns a route condition that requires the entire value of the item `name` to match
    /// `value`.
    pub(super) fn condition(self, name: &str, value: &str) -> Option<String> {
        if name.len() > MAX_NAME_LENGTH {
            return None;
        }
        // `(?i)` would also match letters outside ASCII.
        let both_cases = |ch: char| {
            if ch.is_ascii_alphabetic() {
                return format!("{}{}", ch.to_ascii_lowercase(), ch.to_ascii_uppercase());
            }
            ch.to_string()
        };
        let chars = Vec::from_iter(name.chars().map(both_cases));
        let name = String::from_iter(chars.iter().map(|ch| format!("[{ch}]")));
        let other = self.other_name_regex(&chars);
        Some(match self {
            Self::Cookies => format!("/^(?:(?:{other})[;,] *)*{name} *= *(?:{value})(?:;|$)/"),
            Self::Query => format!("/^(?:(?:{other})&)*{name}=(?:{value})(?:&|$)/"),
        })
    }

    /// Returns a regex for an item with any other name. `chars` holds both cases of each character
    /// in the name. Lookahead is unavailable, so the regex lists each position at which a name can
    /// differ or end.
    fn other_name_regex(self, chars: &[String]) -> String {
        // In a cookie, nginx also skips a separator that directly follows the name.
        let (separators, after_name) = match self {
            Self::Cookies => (";,", " *[^= ][^;,]*"),
            Self::Query => ("&", "[^=&][^&]*|"),
        };
        let mut source = after_name.to_owned();
        for (index, ch) in chars.iter().enumerate().rev() {
            let leading_padding = if index == 0 {
                self.leading_padding()
            } else {
                ""
            };
            source =
                format!("[^{ch}{separators}{leading_padding}][^{separators}]*|[{ch}](?:{source})|");
        }
        source
    }

    /// Returns a regex for any non-empty value.
    pub(super) fn non_empty_value_regex(self) -> String {
        let separator = self.separator();
        format!("[^{separator}{}][^{separator}]*", self.leading_padding())
    }

    /// Returns a regex for the values that satisfy a predicate, or `None` if a match could extend
    /// into the next item.
    pub(super) fn accepted_values_regex(self, predicate: &Predicate) -> Option<String> {
        let separator = self.separator();
        let source = match predicate {
            Predicate::Equals(text) => escape(text),
            Predicate::IsSet => {
                let leading_padding = self.leading_padding();
                return Some(format!(
                    "[^0{separator}{leading_padding}][^{separator}]*|0[^{separator}]+"
                ));
            }
            Predicate::Matches(regex) if matches!(regex.source(), "." | ".+" | "^.+$") => {
                return Some(self.non_empty_value_regex());
            }
            Predicate::Matches(regex) => return self.whole_value_regex(regex),
            Predicate::IsIn(_) => return None,
        };
        self.stays_within_value(&source).then_some(source)
    }

    /// Converts a search regex into one that matches an entire value and cannot cross a separator.
    fn whole_value_regex(self, regex: &Expression) -> Option<String> {
        let source = regex.source();
        let flag = if source.starts_with("(?i)") { "i" } else { "" };
        let source = source.trim_start_matches("(?i)");
        let without_start_anchor = source.strip_prefix('^');
        let body = without_start_anchor.unwrap_or(source);
        let without_end_anchor = body.strip_suffix('$');
        let body = without_end_anchor.unwrap_or(body);
        let has_inner_anchor = body.replace("[^", "").contains(['^', '$']);
        let has_assertion = [r"\A", r"\z", r"\b", r"\B"]
            .iter()
            .any(|text| body.contains(text));
        if has_inner_anchor
            || has_assertion
            || (body != source && !pcre::has_no_top_level_alternation(body))
        {
            return None;
        }
        let value_char = format!("[^{}]", self.separator());
        let body = format!("(?{flag}:{})", replace_dots(&value_char, body));
        if !self.stays_within_value(&body) {
            return None;
        }
        let any_text = format!("{value_char}*");
        let before = if without_start_anchor.is_some() {
            ""
        } else {
            &any_text
        };
        let after = if without_end_anchor.is_some() {
            ""
        } else {
            &any_text
        };
        Some(format!("{before}{body}{after}"))
    }

    /// Checks that no match contains a separator or starts with a space that nginx would skip.
    fn stays_within_value(self, source: &str) -> bool {
        let boundary = match self {
            Self::Cookies => "^ |;",
            Self::Query => "&",
        };
        let Some(anchored_regex) = Expression::from_source(&format!("^(?:{source})$")) else {
            return false;
        };
        Expression::from_source(boundary)
            .is_some_and(|boundary| !any_string_matches("", &[&anchored_regex, &boundary], &[]))
    }
}

/// Replaces each `.` metacharacter with `class`.
fn replace_dots(class: &str, source: &str) -> String {
    let mut result = String::new();
    let mut open_classes = 0_usize;
    let mut chars = source.chars();
    while let Some(ch) = chars.next() {
        if ch == '.' && open_classes == 0 {
            result.push_str(class);
            continue;
        }
        result.push(ch);
        match ch {
            '\\' => result.extend(chars.next()),
            '[' => open_classes += 1,
            ']' => open_classes = open_classes.saturating_sub(1),
            _ => {}
        }
    }
    result
}
