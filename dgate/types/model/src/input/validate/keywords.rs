//! Checks the JSON Schema keywords that apply to a single value: type, range, format, pattern and
//! length.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};

use regex::Regex;
use serde_json::{Map, Value as Json};

use super::super::diagnostic::Diagnostic;
use super::super::tree::{Node, Value};
use super::Position;
use super::messages::{TIME_FORMAT, describe, format_error};

pub(super) fn has_type(node: &Node, types: &Json) -> bool {
    let is_type = |name: &Json| {
        matches!(
            (name.as_str().unwrap_or_default(), &node.value),
            ("null", Value::Null)
                | ("boolean", Value::Bool(_))
                | ("integer", Value::Int(_) | Value::UInt(_))
                | ("number", Value::Int(_) | Value::UInt(_) | Value::Float(_))
                | ("string", Value::String(_))
                | ("array", Value::List(_))
                | ("object", Value::Map(_))
        )
    };
    match types {
        Json::Array(types) => types.iter().any(is_type),
        name => is_type(name),
    }
}

/// Whether a node equals a literal. 1 and 1.0 are equal.
pub(super) fn equals(node: &Node, literal: &Json) -> bool {
    match (as_f64(node), literal.as_f64()) {
        (Some(a), Some(b)) => a == b,
        _ => node.to_json() == *literal,
    }
}

fn as_f64(node: &Node) -> Option<f64> {
    match node.value {
        Value::Int(n) => Some(n as f64),
        Value::UInt(n) => Some(n as f64),
        Value::Float(n) => Some(n),
        _ => None,
    }
}

/// The range of the integer formats of schemars. Formats with 64 bits or more only need a lower
/// bound, which [`Value`] or `minimum` provides.
fn integer_range(format: &str) -> Option<(f64, f64)> {
    Some(match format {
        "int8" => (i8::MIN.into(), i8::MAX.into()),
        "int16" => (i16::MIN.into(), i16::MAX.into()),
        "int32" => (i32::MIN.into(), i32::MAX.into()),
        "uint8" => (0.0, u8::MAX.into()),
        "uint16" => (0.0, u16::MAX.into()),
        "uint32" => (0.0, u32::MAX.into()),
        _ => return None,
    })
}

/// Checks a number against its range keywords and integer format.
pub(super) fn check_number(
    node: &Node,
    rules: &Map<String, Json>,
    at: Position<'_>,
    errors: &mut Vec<Diagnostic>,
) {
    let Some(n) = as_f64(node) else { return };
    let bound = |keyword| rules.get(keyword).and_then(Json::as_f64);
    let format = rules
        .get("format")
        .and_then(Json::as_str)
        .unwrap_or_default();
    let (low, high) = integer_range(format).unwrap_or((f64::NEG_INFINITY, f64::INFINITY));
    let low = bound("minimum").map_or(low, |min| min.max(low));
    let high = bound("maximum").map_or(high, |max| max.min(high));
    let found = describe(node, at.secret);
    let detail = if n < low {
        format!("expected at least {low}, found {found}")
    } else if n > high {
        format!("expected at most {high}, found {found}")
    } else if let Some(low) = bound("exclusiveMinimum").filter(|low| n <= *low) {
        format!("expected more than {low}, found {found}")
    } else if let Some(high) = bound("exclusiveMaximum").filter(|high| n >= *high) {
        format!("expected less than {high}, found {found}")
    } else if matches!((format, &node.value), ("int64" | "int", Value::UInt(_))) {
        format!("expected at most {}, found {found}", i64::MAX)
    } else {
        return;
    };
    errors.push(at.error(node.span, detail));
}

/// Checks a string against `format`, `minLength`, `maxLength` and `pattern`.
pub(super) fn check_string(
    node: &Node,
    text: &str,
    rules: &Map<String, Json>,
    at: Position<'_>,
    errors: &mut Vec<Diagnostic>,
) {
    let mut report = |detail: String| errors.push(at.error(node.span, detail));
    let expected = rules.get("x-expect").and_then(Json::as_str);
    let found = || describe(node, at.secret);
    let format = rules.get("format").and_then(Json::as_str);
    if let Some(error) = format.and_then(|format| format_error(format, text)) {
        // Timestamp errors are safe to show, because they never contain the value.
        report(if at.secret && format != Some(TIME_FORMAT) {
            "the value has an invalid format".into()
        } else {
            error
        });
    }
    let bound = |keyword| rules.get(keyword).and_then(Json::as_u64);
    if bound("minLength").is_some() || bound("maxLength").is_some() {
        let length = text.chars().count() as u64;
        let actual = if at.secret {
            String::new()
        } else {
            format!(", has {length}")
        };
        match (bound("minLength"), bound("maxLength")) {
            (Some(1), _) if length == 0 => return report("must not be empty".into()),
            (Some(min), _) if length < min => {
                return report(format!("must have at least {min} characters{actual}"));
            }
            (_, Some(max)) if length > max => {
                return report(format!("must have at most {max} characters{actual}"));
            }
            _ => {}
        }
    }
    if let Some(pattern) = rules.get("pattern").and_then(Json::as_str)
        && !matches(pattern, text)
    {
        report(match expected {
            Some(expected) => format!("expected {expected}, found {}", found()),
            None if pattern == NAME => format!(
                "expected a name of at most 64 lower-case letters, digits, `.`, `_` and `-`, found {}",
                found()
            ),
            None => format!("{} does not match `{pattern}`", found()),
        });
    }
}

/// Checks `minItems` and `maxItems`, or `minProperties` and `maxProperties`.
pub(super) fn check_count(
    node: &Node,
    actual: usize,
    noun: &str,
    keyword: &str,
    rules: &Map<String, Json>,
    at: Position<'_>,
    errors: &mut Vec<Diagnostic>,
) {
    let bound = |side| {
        rules
            .get(&format!("{side}{keyword}"))
            .and_then(Json::as_u64)
    };
    let with_noun = |n: u64| match (n, noun) {
        (1, noun) => format!("1 {noun}"),
        (n, "entry") => format!("{n} entries"),
        (n, noun) => format!("{n} {noun}s"),
    };
    let n = actual as u64;
    let detail = match (bound("min"), bound("max")) {
        (Some(min), _) if n < min => format!("needs at least {}, has {actual}", with_noun(min)),
        (_, Some(max)) if n > max => format!("takes at most {}, has {actual}", with_noun(max)),
        _ => return,
    };
    errors.push(at.error(node.span, detail));
}

/// The pattern for names of resources.
pub const NAME: &str = "^[a-z0-9]([a-z0-9._-]{0,62}[a-z0-9])?$";

/// Implements [`NAME`] without a regular expression. Every name in a configuration is checked, and
/// most configurations need no other pattern.
pub fn is_name(text: &str) -> bool {
    let is_allowed_at_edge = |b: &u8| b.is_ascii_lowercase() || b.is_ascii_digit();
    let is_allowed_inside = |b: &u8| is_allowed_at_edge(b) || b"._-".contains(b);
    let bytes = text.as_bytes();
    bytes.len() <= 64
        && bytes.first().is_some_and(is_allowed_at_edge)
        && bytes.last().is_some_and(is_allowed_at_edge)
        && bytes.iter().all(is_allowed_inside)
}

/// Whether `text` matches a `pattern` keyword. Patterns that this regex engine does not support are
/// ignored.
pub(super) fn matches(pattern: &str, text: &str) -> bool {
    /// There are usually few schemas. If clients send many, the cache is cleared at this size.
    const MAX_PATTERNS: usize = 512;
    // Use `Arc`, because a cloned `Regex` would rebuild its automaton.
    static PATTERNS: OnceLock<Mutex<HashMap<String, Option<Arc<Regex>>>>> = OnceLock::new();
    if pattern == NAME {
        return is_name(text);
    }
    let patterns = PATTERNS.get_or_init(Mutex::default);
    let mut patterns = patterns.lock().unwrap_or_else(PoisonError::into_inner);
    if !patterns.contains_key(pattern) {
        if patterns.len() >= MAX_PATTERNS {
            patterns.clear();
        }
        patterns.insert(pattern.to_owned(), Regex::new(pattern).ok().map(Arc::new));
    }
    let regex = patterns.get(pattern).cloned().flatten();
    drop(patterns);
    regex.is_none_or(|regex| regex.is_match(text))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn name_check_equals_the_pattern() {
        let pattern = Regex::new(NAME).expect("a valid pattern");
        let long = "a".repeat(63);
        let around = [
            "", "a", "0", ".", "_", "-", "A", " ", "\n", "é", "a-b", &long,
        ];
        for first in around {
            for second in around {
                let text = format!("{first}{second}");
                assert_eq!(is_name(&text), pattern.is_match(&text), "{text:?}");
            }
        }
    }
}
