//! Detects regular expressions that belong to built-in modules. Their matches must not update
//! `RegExp.$1` and the other legacy static properties, which `last_match.ts` implements.

use memchr::memmem;

/// Returns whether `code` contains `pattern` as a regular expression literal. Uses a substring
/// search, because parsing every built-in module during a request would be too slow.
pub(super) fn has_literal(code: &str, pattern: &str) -> bool {
    let literal = format!("/{pattern}/");
    let mut found = memmem::find_iter(code.as_bytes(), literal.as_bytes());
    found.any(|at| !code[..at].ends_with(is_identifier_char))
}

fn is_identifier_char(c: char) -> bool {
    c.is_alphanumeric() || c == '$' || c == '_'
}
