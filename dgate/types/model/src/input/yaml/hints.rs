//! Adds hints for common mistakes to the YAML parser's error messages.

const QUOTE: &str = "put the value in quotes";
const INDENT: &str = "check the indentation and the quotes of this line and the lines above";

/// Maps substrings of parser errors to hints.
const HINTS: [(&str, &str); 11] = [
    (
        "unknown anchor",
        "put a value that starts with `*` in quotes",
    ),
    ("scanning an anchor or alias", QUOTE),
    ("unexpected character", QUOTE),
    (
        "while parsing a flow",
        "close each bracket, and put values that contain brackets in quotes",
    ),
    (
        "unknown escape character",
        "put a value with `\\` in single quotes",
    ),
    (
        "mapping values are not allowed",
        "put a value that contains `: ` in quotes, or check the indentation and the `:` of the line above",
    ),
    (
        "simple key expect",
        "write `key: value` in the line above, with a space after the colon",
    ),
    ("tabs disallowed", "indent with spaces"),
    (
        "expected <document start>",
        "check that the first key of the file is not indented",
    ),
    ("while parsing a block mapping", INDENT),
    ("while parsing a block collection", INDENT),
];

pub(super) fn describe(message: &str) -> String {
    match HINTS.iter().find(|(part, _)| message.contains(part)) {
        Some((_, hint)) => format!("invalid YAML: {message}; {hint}"),
        None => format!("invalid YAML: {message}"),
    }
}
