//! The character encodings of JSON bodies. RFC 8259 requires UTF-8, but older Java and PHP
//! applications still send Latin-1.

use super::content_type::ContentType;
use http::HeaderMap;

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

/// The characters of Windows-1252 from 0x80 to 0x9F. Browsers use them for Latin-1 too.
const WINDOWS_1252: [char; 32] = [
    '\u{20ac}', '\u{81}', '\u{201a}', '\u{192}', '\u{201e}', '\u{2026}', '\u{2020}', '\u{2021}',
    '\u{2c6}', '\u{2030}', '\u{160}', '\u{2039}', '\u{152}', '\u{8d}', '\u{17d}', '\u{8f}',
    '\u{90}', '\u{2018}', '\u{2019}', '\u{201c}', '\u{201d}', '\u{2022}', '\u{2013}', '\u{2014}',
    '\u{2dc}', '\u{2122}', '\u{161}', '\u{203a}', '\u{153}', '\u{9d}', '\u{17e}', '\u{178}',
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

pub(super) fn decode_latin_1(bytes: &[u8]) -> String {
    let characters = bytes.iter().map(|&byte| match byte {
        0x80..=0x9f => WINDOWS_1252[usize::from(byte - 0x80)],
        _ => char::from(byte),
    });
    characters.collect()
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
