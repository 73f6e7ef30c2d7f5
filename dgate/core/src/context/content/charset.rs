//! The character encodings of JSON bodies. RFC 8259 requires UTF-8, but older Java and PHP
//! applications still send Latin-1.

use super::content_type::ContentType;
use encoding_rs::WINDOWS_1252;
use http::HeaderMap;
use std::borrow::Cow;

const UTF_8_LABELS: [&str; 3] = ["utf-8", "utf8", "us-ascii"];
const LATIN_1_LABELS: [&str; 7] = [
    "iso-8859-1",
    "iso8859-1",
    "iso_8859-1",
    "latin1",
    "latin-1",
    "windows-1252",
    "cp1252",
];

/// A declared charset, ordered from the most to the least supported.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Charset {
    Utf8,
    Latin1,
    /// Readable only if the bytes are also valid UTF-8.
    Other,
    /// Valid UTF-8 has a different meaning in UTF-7, which some servers still decode.
    Utf7,
}

impl Charset {
    /// If a message declares several charsets, the least supported one applies.
    pub(super) fn from_headers(headers: &HeaderMap) -> Self {
        let labels = ContentType::in_headers(headers).flat_map(ContentType::charsets);
        labels.map(Self::from_label).max().unwrap_or(Self::Utf8)
    }

    fn from_label(label: &[u8]) -> Self {
        let matches = |known: &&str| label.eq_ignore_ascii_case(known.as_bytes());
        if UTF_8_LABELS.iter().any(matches) {
            Self::Utf8
        } else if LATIN_1_LABELS.iter().any(matches) {
            Self::Latin1
        } else if is_utf_7(label) {
            Self::Utf7
        } else {
            Self::Other
        }
    }
}

/// Returns whether a label may select UTF-7. The match is loose, because decoders ignore
/// punctuation and accept aliases such as `unicode-1-1-utf-7`.
fn is_utf_7(label: &[u8]) -> bool {
    let mut name = label.to_ascii_lowercase();
    name.retain(u8::is_ascii_alphanumeric);
    name == b"u7" || name.windows(4).any(|part| part == b"utf7")
}

/// Decodes Latin-1 as Windows-1252, as browsers do.
pub(super) fn decode_latin_1(bytes: &[u8]) -> Cow<'_, str> {
    WINDOWS_1252.decode_without_bom_handling(bytes).0
}

/// Replaces the non-ASCII characters of a JSON document with `\u` escapes.
pub(super) fn escape_non_ascii(json: &str) -> Vec<u8> {
    const DIGITS: &[u8; 16] = b"0123456789abcdef";
    let mut escaped = Vec::with_capacity(json.len());
    for unit in json.encode_utf16() {
        if let Ok(ascii @ 0..0x80) = u8::try_from(unit) {
            escaped.push(ascii);
        } else {
            escaped.extend_from_slice(b"\\u");
            escaped
                .extend([12_u16, 8, 4, 0].map(|shift| DIGITS[usize::from((unit >> shift) & 0xf)]));
        }
    }
    escaped
}
