//! Inspects and builds regular expression source strings.

const SPECIAL: &str = r"\.+*?()|[]{}^$";

pub(super) fn escape(text: &str) -> String {
    let mut out = String::new();
    for ch in text.chars() {
        if SPECIAL.contains(ch) {
            out.push('\\');
        }
        out.push(ch);
    }
    out
}

/// Splits a regex into its literal prefix and the remainder. The regex must not contain a top-level
/// alternation.
pub(super) fn split_literal(regex: &str) -> (String, &str) {
    let mut literal = String::new();
    let mut rest = regex;
    loop {
        let mut chars = rest.chars();
        let ch = match chars.next() {
            Some('\\') => chars.next().filter(char::is_ascii_punctuation),
            other => other.filter(|ch| !SPECIAL.contains(*ch)),
        };
        let is_repeated = chars.as_str().starts_with(['*', '?', '{', '+']);
        let Some(ch) = ch.filter(|_| !is_repeated) else {
            return (literal, rest);
        };
        literal.push(ch);
        rest = chars.as_str();
    }
}

/// Wraps a top-level alternation in a group, so that the regex can be concatenated.
pub(super) fn enclosed(regex: &str) -> String {
    let mut depth = 0;
    for (_, ch) in operators(regex) {
        match ch {
            '(' => depth += 1,
            ')' => depth -= 1,
            '|' if depth == 0 => return format!("(?:{regex})"),
            _ => {}
        }
    }
    regex.to_owned()
}

pub(super) fn ends_with_anchor(regex: &str) -> bool {
    operators(regex).last() == Some(&(regex.len().saturating_sub(1), '$'))
}

/// Names each unnamed capture group `groupN`, where `N` is its index.
pub(super) fn name_groups(regex: &str) -> String {
    let mut out = String::new();
    let mut copied = 0;
    let mut number = 0;
    for (position, _) in operators(regex).into_iter().filter(|(_, ch)| *ch == '(') {
        let inner = &regex[position + 1..];
        if inner.starts_with("?<") || inner.starts_with("?P<") {
            number += 1;
        } else if !inner.starts_with('?') {
            number += 1;
            out.push_str(&regex[copied..=position]);
            out.push_str(&format!("?<group{number}>"));
            copied = position + 1;
        }
    }
    out + &regex[copied..]
}

/// Returns the unescaped characters outside character classes, with their byte offsets.
fn operators(regex: &str) -> Vec<(usize, char)> {
    let mut found = Vec::new();
    let mut is_in_class = false;
    let mut chars = regex.char_indices();
    while let Some((position, ch)) = chars.next() {
        match ch {
            '\\' => _ = chars.next(),
            '[' => is_in_class = true,
            ']' => is_in_class = false,
            _ if !is_in_class => found.push((position, ch)),
            _ => {}
        }
    }
    found
}
