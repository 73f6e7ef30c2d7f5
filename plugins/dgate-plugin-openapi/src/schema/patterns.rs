//! Translates patterns for a regex engine that runs in linear time and has no lookaround.
//!
//! Pydantic and Zod start their patterns for decimals and email addresses with lookaheads. Each
//! leading lookahead is converted to a separate pattern: `^(?!a)b` must match `^b` but not `^a`.

use dgate_core::json_schema;
use serde_json::{Value, json};

/// Returns a schema that is equivalent to the pattern, or the reason why there is none.
pub(super) fn translate(pattern: &str) -> Result<Value, String> {
    let pattern = normalize_escapes(pattern);
    if let Some(schema) = split_lookaheads(&pattern)
        && json_schema::compile(&schema, false).is_ok()
    {
        return Ok(schema);
    }
    if pattern.starts_with("/^") {
        return Err("the pattern can never match: remove the slashes around it".to_owned());
    }
    let schema = json!({"pattern": pattern});
    match json_schema::compile(&schema, false) {
        Ok(_) => Ok(schema),
        Err(cause) => Err(cause.trim_start_matches("/pattern: ").to_owned()),
    }
}

/// Rewrites literals that JavaScript and the engine read differently. The engine takes `\<` and
/// `\>` for word boundaries, and the hyphen in `[\w-.]` for an invalid range.
fn normalize_escapes(pattern: &str) -> String {
    let mut out = String::new();
    let mut is_in_class = false;
    let mut characters = pattern.chars();
    while let Some(character) = characters.next() {
        if character != '\\' {
            is_in_class = character == '[' || is_in_class && character != ']';
            out.push(character);
            continue;
        }
        let escaped = characters.next();
        if !matches!(escaped, Some('<' | '>')) {
            out.push('\\');
        }
        out.extend(escaped);
        if is_in_class
            && matches!(escaped, Some('d' | 'D' | 's' | 'S' | 'w' | 'W'))
            && let Some(rest) = characters.as_str().strip_prefix('-')
            && !rest.starts_with([']', '-'])
        {
            out.push('\\');
        }
    }
    out
}

fn split_lookaheads(pattern: &str) -> Option<Value> {
    let mut rest = pattern.strip_prefix('^')?;
    let mut parts = Vec::new();
    while let Some(group) = rest.strip_prefix("(?=").or(rest.strip_prefix("(?!")) {
        let end = find_at_top_level(group, ')')?;
        let ahead = format!("^(?:{})", &group[..end]);
        parts.push(if rest.starts_with("(?=") {
            json!({"pattern": ahead})
        } else {
            json!({"not": {"type": "string", "pattern": ahead}})
        });
        rest = &group[end + 1..];
    }
    let is_conditional =
        rest.starts_with(['?', '*', '{']) || find_at_top_level(rest, '|').is_some();
    if parts.is_empty() || is_conditional {
        return None;
    }
    parts.push(json!({"pattern": format!("^{rest}")}));
    Some(json!({"allOf": parts}))
}

/// Finds an operator outside of groups and character classes.
fn find_at_top_level(pattern: &str, operator: char) -> Option<usize> {
    let mut depth = 0_usize;
    let mut is_in_class = false;
    let mut characters = pattern.char_indices();
    while let Some((at, character)) = characters.next() {
        match character {
            '\\' => _ = characters.next(),
            '[' => is_in_class = true,
            ']' => is_in_class = false,
            _ if is_in_class => {}
            _ if character == operator && depth == 0 => return Some(at),
            '(' => depth += 1,
            ')' => depth = depth.saturating_sub(1),
            _ => {}
        }
    }
    None
}
