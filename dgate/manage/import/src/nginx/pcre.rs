//! Converts PCRE patterns to the syntax of the `regex` crate.

use super::look_ahead;
use super::pcre_scanner::{copy_class, copy_escape, take, top_level_chars};
use std::collections::BTreeSet;

const LOOK_AROUNDS: [&str; 4] = ["(?=", "(?!", "(?<=", "(?<!"];

/// A converted pattern. Group names are removed, and parentheses in character classes are escaped.
pub(super) struct Converted {
    pub(super) source: String,
    /// The original group names and their indices.
    pub(super) names: Vec<(String, usize)>,
    /// Whether the result matches more than the original, because the possessive `a++` is parsed as
    /// `(a+)+`.
    pub(super) is_wider: bool,
    pub(super) has_exact_groups: bool,
}

pub(super) fn convert(pcre: &str) -> Converted {
    let mut source = String::new();
    let mut names = Vec::new();
    let mut groups = 0;
    let mut is_wider = false;
    let mut rest = pcre;
    while let Some(ch) = take(&mut rest) {
        is_wider |= matches!(ch, '+' | '*' | '?' | '}') && rest.starts_with('+');
        match ch {
            '\\' => copy_escape(&mut rest, &mut source),
            '[' => copy_class(&mut rest, &mut source),
            '(' => {
                source.push('(');
                if let Some(name) = take_group_name(&mut rest) {
                    groups += 1;
                    names.push((name.to_ascii_lowercase(), groups));
                } else if !rest.starts_with('?') {
                    groups += 1;
                }
            }
            _ => source.push(ch),
        }
    }
    let expanded = look_ahead::expand(&source);
    Converted {
        has_exact_groups: !expanded
            .as_ref()
            .is_some_and(|expanded| expanded.changes_captures),
        source: expanded.map_or(source, |expanded| expanded.source),
        names,
        is_wider,
    }
}

fn take_group_name<'a>(rest: &mut &'a str) -> Option<&'a str> {
    let starts = ["?<", "?P<", "?'"];
    let inner = starts.iter().find_map(|start| rest.strip_prefix(start))?;
    let (name, after) = inner.split_once(['>', '\''])?;
    if !name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_') {
        return None;
    }
    *rest = after;
    Some(name)
}

/// Returns whether the pattern has no top-level alternation.
pub(super) fn has_no_top_level_alternation(source: &str) -> bool {
    top_level_chars(source).iter().all(|(_, ch)| *ch != '|')
}

/// Returns a pattern that matches a superset of an untranslatable pattern.
pub(super) fn widened(pcre: &str) -> String {
    format!("(?i){}", without_look_arounds(&convert(pcre).source))
}

/// Makes `$` in a converted pattern also match before a trailing newline, as in PCRE.
pub(super) fn with_final_line_break(source: &str) -> String {
    let mut result = String::new();
    let mut classes = 0_usize;
    let mut rest = source;
    while let Some(ch) = take(&mut rest) {
        match ch {
            '[' => classes += 1,
            ']' => classes = classes.saturating_sub(1),
            '$' if classes == 0 => result.push_str(r"\n?"),
            _ => {}
        }
        result.push(ch);
        if ch == '\\' {
            result.extend(take(&mut rest));
        }
    }
    result
}

/// Removes lookarounds from a converted pattern. The result matches a superset of the input.
fn without_look_arounds(source: &str) -> String {
    let mut output = String::new();
    let mut depth = 0_usize;
    let mut rest = source;
    loop {
        let is_dropped = depth > 0 || LOOK_AROUNDS.iter().any(|start| rest.starts_with(start));
        let Some(ch) = take(&mut rest) else {
            return output;
        };
        let escaped = if ch == '\\' { take(&mut rest) } else { None };
        if !is_dropped {
            output.push(ch);
            output.extend(escaped);
        } else if ch == '(' {
            depth += 1;
        } else if ch == ')' {
            depth = depth.saturating_sub(1);
        }
    }
}

/// Names the given capture groups `p1`, `p2` and so on.
pub(super) fn with_named_groups(source: &str, groups: &BTreeSet<usize>) -> String {
    let mut named_source = String::new();
    let mut number = 0;
    let mut rest = source;
    while let Some(ch) = take(&mut rest) {
        named_source.push(ch);
        if ch == '\\' {
            named_source.extend(take(&mut rest));
        } else if ch == '(' && !rest.starts_with('?') {
            number += 1;
            if groups.contains(&number) {
                named_source.push_str(&format!("?<p{number}>"));
            }
        }
    }
    named_source
}
