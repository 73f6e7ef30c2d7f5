//! Redacts errors and warnings, so that they do not reveal namespaces that the caller cannot read.
//!
//! Messages name a resource by its kind, followed by `namespace/name` in backticks. This module
//! scans for that pattern.

use dgate_model::resource::Kind;

/// Replaces each [`Key`](dgate_model::resource::Key) from a hidden namespace with a generic phrase.
/// A message that starts with such a key describes that resource, so the entire message is
/// replaced.
pub(super) fn redact_hidden_namespaces(text: &str, can_read: impl Fn(&str) -> bool) -> String {
    let mut redacted = String::new();
    let mut rest = text;
    while let Some((before, after)) = rest.split_once('`')
        && let Some((path, after)) = after.split_once('`')
    {
        let preceding_text = before.strip_suffix(' ').unwrap_or_default();
        let last_word = preceding_text.rsplit(' ').next().unwrap_or_default();
        let kind = Kind::parse(last_word);
        let namespace = match (kind, path.split_once('/')) {
            (Some(Kind::Namespace), None) => Some(path),
            // A relative import, such as `./lib/util`.
            (_, Some((".", _))) => None,
            (Some(_), Some((namespace, _))) => Some(namespace),
            _ => None,
        };
        let is_hidden = namespace.is_some_and(|name| !name.is_empty() && !can_read(name));
        let hidden_kind = if is_hidden { kind } else { None };
        match hidden_kind {
            Some(kind)
                if redacted.is_empty() && preceding_text == last_word && after.starts_with(':') =>
            {
                return format!("the change conflicts with a {kind} of another team: ask an admin");
            }
            Some(kind) => {
                redacted.push_str(&preceding_text[..preceding_text.len() - last_word.len()]);
                redacted.push_str(&format!("a {kind} of another team"));
            }
            None => redacted.push_str(&rest[..rest.len() - after.len()]),
        }
        rest = after;
    }
    redacted + rest
}
