//! Expands `$NAME` and `${NAME}` in `.env` values, like the npm package `dotenv-expand` that
//! wrangler uses.

use std::collections::BTreeMap;

/// Limits the length of an expanded value, which could otherwise double with each line.
const MAX_EXPANDED_BYTES: usize = 1024 * 1024;

/// Replaces the references to `earlier` variables. `None` if the value gets too long.
///
/// Unlike wrangler, this keeps references to unknown names, because they are usually part of a
/// password.
pub(super) fn replace(value: &str, earlier: &BTreeMap<String, String>) -> Option<String> {
    let mut replaced = String::new();
    let mut rest = value;
    while let Some((before, after)) = rest.split_once('$') {
        let is_escaped = before.ends_with('\\');
        replaced.push_str(before.strip_suffix('\\').unwrap_or(before));
        let resolved = if is_escaped {
            None
        } else {
            resolve(after, earlier)
        };
        let (text, after_reference) = resolved.unwrap_or_else(|| ("$".to_owned(), after));
        replaced.push_str(&text);
        rest = after_reference;
        if replaced.len() > MAX_EXPANDED_BYTES {
            return None;
        }
    }
    Some(replaced + rest)
}

/// Resolves the reference that follows a `$`. Returns its value and the remaining input.
fn resolve<'a>(text: &'a str, earlier: &BTreeMap<String, String>) -> Option<(String, &'a str)> {
    let Some(inside) = text.strip_prefix('{') else {
        let (name, rest) = split_name(text);
        return Some((earlier.get(name)?.clone(), rest));
    };
    let (expression, rest) = split_at_closing_brace(inside)?;
    let (name, operation) = split_name(expression);
    if operation.is_empty() {
        return Some((earlier.get(name)?.clone(), rest));
    }
    let value = earlier.get(name).filter(|value| !value.is_empty());
    let operation = operation.strip_prefix(':').unwrap_or(operation);
    // As in a shell, `-` supplies a default, and `+` substitutes only if the variable is set.
    let value = match (operation.split_at_checked(1)?, value) {
        (("-", _), Some(value)) => value.clone(),
        (("-", alternative), None) | (("+", alternative), Some(_)) => {
            replace(alternative, earlier)?
        }
        (("+", _), None) => String::new(),
        _ => return None,
    };
    Some((value, rest))
}

fn split_name(text: &str) -> (&str, &str) {
    let end = text.find(|c: char| !c.is_ascii_alphanumeric() && c != '_');
    text.split_at(end.unwrap_or(text.len()))
}

/// Splits at the matching closing brace. Defaults can contain nested references, so the depth is
/// limited to bound the recursion.
fn split_at_closing_brace(text: &str) -> Option<(&str, &str)> {
    const MAX_DEPTH: usize = 8;
    let mut depth = 0;
    for (at, brace) in text.match_indices(['{', '}']) {
        match (brace, depth) {
            ("}", 0) => return Some((&text[..at], &text[at + 1..])),
            ("}", _) => depth -= 1,
            (_, MAX_DEPTH) => return None,
            _ => depth += 1,
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::replace;

    #[test]
    fn replaces_known_names_and_defaults() {
        let earlier = [("HOST", "a.test"), ("EMPTY", "")].map(|(a, b)| (a.into(), b.into()));
        let earlier = earlier.into();
        for (value, replaced) in [
            ("https://$HOST/${HOST}_1$EMPTY", "https://a.test/a.test_1"),
            ("${PORT:-80} ${EMPTY-x} ${HOST:-x}", "80 x a.test"),
            ("${HOST:+yes}${PORT+no}", "yes"),
            ("${URL:-https://${HOST}/}", "https://a.test/"),
            ("\\$HOST", "$HOST"),
            ("$2b$10$word ${é} ${ $", "$2b$10$word ${é} ${ $"),
        ] {
            assert_eq!(replace(value, &earlier).as_deref(), Some(replaced));
        }
        assert_eq!(replace(&"$HOST".repeat(200_000), &earlier), None);
    }
}
