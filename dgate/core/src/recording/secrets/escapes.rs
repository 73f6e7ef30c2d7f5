//! Decodes percent and backslash escapes, so that redaction also finds escaped secrets. Each
//! decoded byte is mapped back to its source position, so that the secret can be redacted in the
//! original string.
//!
//! Encoders differ in which characters they escape, so decoding the string is more reliable than
//! encoding the secret.

use smallvec::SmallVec;
use std::ops::Range;

/// An escape sequence's decoded bytes and encoded length.
struct Escape {
    bytes: SmallVec<u8, 4>,
    length: usize,
}

pub(super) struct Decoded {
    pub(super) bytes: Vec<u8>,
    /// The source offset of each decoded byte, followed by the source length.
    positions: Vec<usize>,
}

impl Decoded {
    /// Yields the percent-decoded and the backslash-decoded form of `text`, each only if it
    /// contains that escape character.
    pub(super) fn decodings(text: &[u8]) -> impl Iterator<Item = Self> {
        let percent = Self::new(text, b'%', percent_escape);
        let backslash = Self::new(text, b'\\', backslash_escape);
        percent.into_iter().chain(backslash)
    }

    fn new(text: &[u8], marker: u8, read: fn(&[u8]) -> Option<Escape>) -> Option<Self> {
        if !text.contains(&marker) {
            return None;
        }
        let mut bytes = Vec::with_capacity(text.len());
        let mut positions = Vec::with_capacity(text.len() + 1);
        let mut at = 0;
        while let Some(&byte) = text.get(at) {
            let mut escape = None;
            if byte == marker {
                escape = read(&text[at..]);
            }
            let escape = escape.unwrap_or_else(|| Escape::from_byte(byte, 1));
            bytes.extend_from_slice(&escape.bytes);
            positions.resize(bytes.len(), at);
            at += escape.length;
        }
        positions.push(text.len());
        Some(Self { bytes, positions })
    }

    /// Maps a range of decoded bytes to the corresponding range in the source.
    pub(super) fn original(&self, range: Range<usize>) -> Range<usize> {
        self.positions[range.start]..self.positions[range.end]
    }
}

impl Escape {
    fn from_byte(byte: u8, length: usize) -> Self {
        Self {
            bytes: SmallVec::from([byte]),
            length,
        }
    }

    fn from_char(character: char, length: usize) -> Self {
        let mut buffer = [0; 4];
        let bytes = SmallVec::from(character.encode_utf8(&mut buffer).as_bytes());
        Self { bytes, length }
    }
}

fn hex(digits: &[u8]) -> Option<u32> {
    u32::from_str_radix(str::from_utf8(digits).ok()?, 16).ok()
}

fn percent_escape(text: &[u8]) -> Option<Escape> {
    let byte = hex(text.get(1..3)?)?;
    Some(Escape::from_byte(byte as u8, 3))
}

/// Parses a backslash escape from JSON or Rust `Debug` output.
fn backslash_escape(text: &[u8]) -> Option<Escape> {
    let byte = match *text.get(1)? {
        b'u' if text.get(2) == Some(&b'{') => return braced_escape(text),
        b'u' => return utf16_escape(text),
        b'x' => return Some(Escape::from_byte(hex(text.get(2..4)?)? as u8, 4)),
        b'n' => b'\n',
        b'r' => b'\r',
        b't' => b'\t',
        b'b' => 0x08,
        b'f' => 0x0c,
        byte @ (b'"' | b'\'' | b'\\' | b'/') => byte,
        _ => return None,
    };
    Some(Escape::from_byte(byte, 2))
}

/// Parses a Rust Unicode escape such as `\u{1f600}`.
fn braced_escape(text: &[u8]) -> Option<Escape> {
    // The longest escape, `\u{10ffff}`, is 10 bytes.
    let end = text.iter().take(10).position(|byte| *byte == b'}')?;
    let character = char::from_u32(hex(text.get(3..end)?)?)?;
    Some(Escape::from_char(character, end + 1))
}

/// Parses a JSON Unicode escape such as `\u00e9`, or a surrogate pair such as `\ud83d\ude00`.
fn utf16_escape(text: &[u8]) -> Option<Escape> {
    const LENGTH: usize = 6;
    let units = text.chunks(LENGTH).take(2).map_while(|escape| {
        let digits = escape.strip_prefix(b"\\u")?.get(..4)?;
        Some(hex(digits)? as u16)
    });
    let character = char::decode_utf16(units).next()?.ok()?;
    Some(Escape::from_char(character, character.len_utf16() * LENGTH))
}
