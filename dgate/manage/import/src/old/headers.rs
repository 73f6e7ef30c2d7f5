//! Preserves `proxy.global_headers` values from DGate 1 and 2, which treated unquoted values as
//! strings.

use dgate_cli::translate::table::text;
use dgate_model::config::{Format, Node, parse};
use serde_json::Value;

/// Converts the file to JSON, keeping header values as written in `source`, so that `007` does not
/// become 7.
pub(crate) fn with_text_headers(tree: &Node, source: &str) -> Value {
    const HEADERS: &str = "/proxy/global_headers";
    let mut old = tree.to_json();
    let headers = old.pointer_mut(HEADERS).and_then(Value::as_object_mut);
    for (name, value) in headers.into_iter().flatten() {
        let spelling = || {
            let span = tree.at(HEADERS)?.get(name)?.span;
            let line = source
                .trim_start_matches('\u{feff}')
                .lines()
                .nth(span.line.checked_sub(1)?)?;
            let rest = line.chars().skip(span.col.checked_sub(1)?);
            let word: String = rest.take_while(|next| !" \t,}".contains(*next)).collect();
            // For a YAML alias, the source text at this position is not the value.
            (parse(&word, Format::Yaml).ok()?.to_json() == *value).then_some(word)
        };
        if value.is_number() || value.is_boolean() {
            *value = spelling().unwrap_or_else(|| text(value)).into();
        } else if value.is_null() {
            *value = "".into();
        }
    }
    old
}
