//! Translates patterns, which are JavaScript regular expressions, for an engine that runs in linear
//! time and has no lookaround.
//!
//! Pydantic and Zod start their patterns for decimals and email addresses with lookaheads. Each
//! leading lookahead is converted to a separate pattern: `^(?!a)b` must match `^b` but not `^a`.

use crate::children;
use jsonschema::PatternOptions;
use serde_json::{Map, Value, json};
use std::mem;

/// Returns a copy of a schema with its patterns translated, or `None` if none of them needs it.
pub(crate) fn translate_patterns(schema: &Value) -> Option<Value> {
    if !may_need_translation(schema) {
        return None;
    }
    let mut translated = schema.clone();
    translate_schema(&mut translated);
    Some(translated)
}

/// Whether a schema has patterns that the validator would reject, or read differently from JavaScript.
fn may_need_translation(part: &Value) -> bool {
    let has_escapes = |pattern: &str| normalize_escapes(pattern) != pattern;
    let pattern = part["pattern"].as_str();
    let mut name_patterns = part["patternProperties"].as_object().into_iter().flatten();
    pattern.is_some_and(|pattern| has_escapes(pattern) || split_lookaheads(pattern).is_some())
        || name_patterns.any(|(pattern, _)| has_escapes(pattern))
        || children(part).any(may_need_translation)
}

/// Unknown keywords are translated too, because a `$ref` can point into them.
fn translate_schema(schema: &mut Value) {
    let keywords = match schema {
        Value::Object(keywords) => keywords,
        Value::Array(schemas) => return schemas.iter_mut().for_each(translate_schema),
        _ => return,
    };
    for (keyword, value) in keywords.iter_mut() {
        match (keyword.as_str(), value) {
            ("const" | "enum", _) => {}
            ("patternProperties", Value::Object(schemas)) => {
                schemas.values_mut().for_each(translate_schema);
                translate_name_patterns(schemas);
            }
            (
                "$defs" | "definitions" | "dependencies" | "dependentSchemas" | "properties",
                Value::Object(schemas),
            ) => schemas.values_mut().for_each(translate_schema),
            (_, value) => translate_schema(value),
        }
    }
    translate_pattern(keywords);
}

fn translate_pattern(keywords: &mut Map<String, Value>) {
    let Some(Value::String(pattern)) = keywords.get_mut("pattern") else {
        return;
    };
    *pattern = normalize_escapes(pattern);
    let Some(parts) = split_lookaheads(pattern) else {
        return;
    };
    // If a part is unsupported, the compiler's error should quote the whole pattern.
    let options = jsonschema::options().with_pattern_options(PatternOptions::regex());
    if options.build(&parts).is_ok()
        && let Value::Array(all) = keywords.entry("allOf").or_insert_with(|| json!([]))
    {
        all.push(parts);
        keywords.remove("pattern");
    }
}

fn translate_name_patterns(schemas: &mut Map<String, Value>) {
    for (pattern, schema) in mem::take(schemas) {
        let pattern = normalize_escapes(&pattern);
        let schema = match schemas.remove(&pattern) {
            Some(other) => json!({"allOf": [other, schema]}),
            None => schema,
        };
        schemas.insert(pattern, schema);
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
