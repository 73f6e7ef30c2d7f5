//! Writes the parts of JSON that all log lines in memory have in common.

use std::ops::Range;

/// The fields that filters compare with a text.
pub(crate) const FILTER_FIELDS: [&str; 7] = [
    "namespace",
    "route",
    "module",
    "exchange.id",
    "trace_id",
    "consumer",
    "service",
];

/// The positions of JSON values in the text of a line. An empty range means that there is none.
#[derive(Clone, Debug, Default)]
pub(crate) struct FieldPositions {
    /// In the order of [`FILTER_FIELDS`].
    pub(crate) texts: [Range<u32>; FILTER_FIELDS.len()],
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
