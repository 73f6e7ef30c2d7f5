//! JSON string escaping for in-memory log lines, and the field offsets that let filters avoid
//! parsing them.

use std::ops::Range;

/// The fields that log filters match by string equality.
pub(crate) const FILTER_FIELDS: [&str; 7] = [
    "namespace",
    "route",
    "module",
    "exchange.id",
    "trace_id",
    "consumer",
    "service",
];

/// The byte ranges of filterable values in a line's JSON. An empty range means that the field is
/// absent.
#[derive(Clone, Debug, Default)]
pub(crate) struct FieldPositions {
    /// In the order of [`FILTER_FIELDS`].
    pub(crate) strings: [Range<u32>; FILTER_FIELDS.len()],
    pub(crate) status: Range<u32>,
    pub(crate) latency: Range<u32>,
    pub(crate) client: Range<u32>,
    pub(crate) path: Range<u32>,
}

/// Writes a JSON string.
pub(crate) fn quote(out: &mut String, text: &str) {
    out.push('"');
    escape(out, text);
    out.push('"');
}

/// Writes the content of a JSON string without its quotes.
pub(crate) fn escape(out: &mut String, text: &str) {
    let mut from = 0;
    for (at, byte) in text.bytes().enumerate() {
        let short = match byte {
            b'"' => "\\\"",
            b'\\' => "\\\\",
            b'\n' => "\\n",
            b'\r' => "\\r",
            b'\t' => "\\t",
            0..0x20 => "",
            _ => continue,
        };
        out.push_str(&text[from..at]);
        if short.is_empty() {
            *out += &format!("\\u{byte:04x}");
        } else {
            out.push_str(short);
        }
        from = at + 1;
    }
    out.push_str(&text[from..]);
}
