//! Escapes imported strings so that DGate does not interpret them as variables, placeholders or
//! secret references.
//!
//! Until the output is written, positions that need special handling are marked with Unicode
//! noncharacters.

use dgate_core::placeholder::{Escape, Template};
use dgate_model::config::PluginUse;
use serde_json::{Value, json};

/// Marks the start of a variable name. The markers are written as `${` and `}`, whereas a literal
/// `${` is escaped.
pub(super) const VARIABLE_START: char = '\u{FDD0}';
pub(super) const VARIABLE_END: char = '\u{FDD1}';
/// Represents a literal `{` in a string that may also contain placeholders.
pub(super) const LITERAL_BRACE: &str = "\u{FDD2}";

const SECRET_START: &str = "${secret:";
const DOLLAR_SECRET: &str = "dollar-sign";

/// Replaces marker characters that already occur in a source file.
pub(super) fn without_markers(text: &str) -> String {
    text.replace([VARIABLE_START, VARIABLE_END], "\u{fffd}")
        .replace(LITERAL_BRACE, "\u{fffd}")
}

/// Marks the braces in a literal string for a plugin that may enable `placeholders`.
pub(super) fn literal(text: &str) -> String {
    text.replace('{', LITERAL_BRACE)
}

/// Percent-encodes literal braces in a path or query.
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

/// Escapes the strings in a resource's plugins. Returns whether the output must include
/// [`dollar_secret`].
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
        for text in strings_in(plugin) {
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
        // Without `placeholders: true`, the strings are literal.
        let name = plugin["name"].as_str().unwrap_or_default().to_owned();
        if let Some(config) = plugin.get_mut("config") {
            PluginUse::pin_older_defaults(&name, config);
        }
    }
    needs_secret
}

/// Returns a secret whose value is `$`. Secret references have no escape syntax, so a literal
/// `${secret:` takes its `$` from this secret.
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

/// Returns whether the gateway would expand or reject `{word}` on a route with these path and host
/// patterns.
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

fn strings_in(value: &mut Value) -> Vec<&mut String> {
    match value {
        Value::String(text) => vec![text],
        Value::Array(items) => items.iter_mut().flat_map(strings_in).collect(),
        Value::Object(fields) => fields.values_mut().flat_map(strings_in).collect(),
        _ => Vec::new(),
    }
}
