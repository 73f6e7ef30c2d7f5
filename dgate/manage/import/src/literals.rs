//! Keeps the texts of an imported file from becoming DGate's variables, placeholders or references to secrets.
//!
//! Until the output is written, a translation marks the places that need an escape with characters that Unicode
//! reserves for such internal use.

use dgate_core::placeholder::{Escape, Template};
use serde_json::{Value, json};

/// These enclose the name of a variable. The output has `${` and `}` for them, while any `${` of the source stays text.
pub(super) const VARIABLE_START: char = '\u{FDD0}';
pub(super) const VARIABLE_END: char = '\u{FDD1}';
/// Stands for a `{` of the source, in a text that may also have placeholders.
pub(super) const LITERAL_BRACE: &str = "\u{FDD2}";

const SECRET_START: &str = "${secret:";
const DOLLAR_SECRET: &str = "dollar-sign";

/// Replaces the marks that a source file has itself.
pub(super) fn without_marks(text: &str) -> String {
    text.replace([VARIABLE_START, VARIABLE_END], "\u{fffd}")
        .replace(LITERAL_BRACE, "\u{fffd}")
}

/// Marks a text of the source for a plugin that may get `placeholders: true`.
pub(super) fn literal(text: &str) -> String {
    text.replace('{', LITERAL_BRACE)
}

/// Percent-encodes the braces of the source in a path or a query.
pub(super) fn encode_braces(text: &str) -> String {
    let mut parts = text.split(LITERAL_BRACE);
    let mut encoded = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        match part.split_once('}') {
            Some((word, rest)) if !word.contains('{') => {
                encoded.push_str(&format!("%7B{word}%7D{rest}"))
            }
            _ => encoded.push_str(&format!("%7B{part}")),
        }
    }
    encoded
}

/// Escapes the texts in the plugins of a resource. Returns whether the output needs [`dollar_secret`] for that.
pub(super) fn escape_plugins(resource: &mut Value) -> bool {
    let patterns = format!("{} {}", resource["paths"], resource["hosts"]);
    let plugins = resource.get_mut("plugins").and_then(Value::as_array_mut);
    let mut needs_secret = false;
    for plugin in plugins.into_iter().flatten() {
        // The gateway does not expand an OpenAPI document.
        if plugin["name"] == "openapi" {
            continue;
        }
        let has_placeholders =
            plugin["config"]["placeholders"] == true || plugin["name"] == "forward-auth";
        for text in texts_in(plugin) {
            if has_placeholders {
                *text = double_braces(text, &patterns);
            }
            *text = text.replace(LITERAL_BRACE, "{");
            if text.contains(SECRET_START) {
                *text = text.replace(
                    SECRET_START,
                    &format!("{SECRET_START}{DOLLAR_SECRET}}}{{secret:"),
                );
                needs_secret = true;
            }
        }
    }
    needs_secret
}

/// A reference to a secret has no escape, so the `$` of a text that looks like one comes from this secret.
pub(super) fn dollar_secret() -> Value {
    json!({"name": DOLLAR_SECRET, "data": "$"})
}

fn double_braces(text: &str, patterns: &str) -> String {
    let mut parts = text.split(LITERAL_BRACE);
    let mut escaped = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        match part.split_once('}') {
            Some((word, rest)) if is_placeholder(word, patterns) => {
                escaped.push_str(&format!("{{{{{word}}}}}{rest}"))
            }
            _ => escaped.push_str(&format!("{{{part}")),
        }
    }
    escaped
}

/// Whether the gateway would replace or refuse `{word}`, on a route with these paths and hosts.
fn is_placeholder(word: &str, patterns: &str) -> bool {
    if word.contains('{') {
        return false;
    }
    if !word.contains('.') {
        let name = word.trim_start_matches('*');
        return patterns.contains(&format!("<{name}>"))
            || patterns.contains(&format!("{{*{name}}}"));
    }
    match Template::parse(&format!("{{{word}}}"), Escape::Header) {
        Ok(template) => template.placeholders().next().is_some(),
        Err(_) => true,
    }
}

fn texts_in(value: &mut Value) -> Vec<&mut String> {
    match value {
        Value::String(text) => vec![text],
        Value::Array(items) => items.iter_mut().flat_map(texts_in).collect(),
        Value::Object(fields) => fields.values_mut().flat_map(texts_in).collect(),
        _ => Vec::new(),
    }
}
