//! Escapes and truncates logged strings so that they cannot forge log records or control a
//! terminal.

use super::record::FieldValue;
use std::io::Write;

/// The escaping rules to apply to a string.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum EscapeMode {
    /// The content of a JSON string.
    Json,
    /// The content of a Rust string.
    Quoted,
    /// Only control characters are escaped.
    Bare,
    /// Like `Bare`, but keeps line breaks and indents continuation lines, so that stack traces stay
    /// readable.
    Indented,
}

/// Writes an escaped string, replacing anything beyond `max_bytes` with a truncation notice.
/// Writing to a vector cannot fail.
pub(super) fn text(out: &mut Vec<u8>, text: &str, mode: EscapeMode, max_bytes: usize) {
    let end = out.len() + max_bytes;
    for (offset, c) in text.char_indices() {
        let before = out.len();
        match (c, mode) {
            ('"' | '\\', EscapeMode::Json | EscapeMode::Quoted) => out.extend([b'\\', c as u8]),
            (' '..='~', _) => out.push(c as u8),
            ('\n', EscapeMode::Indented) => out.extend_from_slice(b"\n    "),
            ('\n', _) => out.extend_from_slice(b"\\n"),
            ('\r', _) => out.extend_from_slice(b"\\r"),
            ('\t', _) => out.extend_from_slice(b"\\t"),
            (_, EscapeMode::Json) if is_unsafe_char(c) => {
                _ = write!(out, "\\u{:04x}", u32::from(c))
            }
            _ if is_unsafe_char(c) => _ = write!(out, "{}", c.escape_unicode()),
            _ => out.extend_from_slice(c.encode_utf8(&mut [0; 4]).as_bytes()),
        }
        if out.len() > end {
            out.truncate(before);
            _ = write!(out, "… ({} bytes more)", text.len() - offset);
            return;
        }
    }
}

/// Writes a JSON value.
pub(super) fn json(out: &mut Vec<u8>, item: &FieldValue<'_>, max_bytes: usize) {
    match item {
        FieldValue::Quoted(value) | FieldValue::Bare(value) => {
            out.push(b'"');
            text(out, value, EscapeMode::Json, max_bytes);
            out.push(b'"');
        }
        FieldValue::Literal(value) => out.extend_from_slice(value.as_bytes()),
    }
}

/// Whether the character is a control character, line separator or bidirectional text control.
fn is_unsafe_char(c: char) -> bool {
    c.is_control() || matches!(c, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}
