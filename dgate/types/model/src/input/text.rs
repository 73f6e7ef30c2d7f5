//! Decodes text from files, stdin and Admin API request bodies, using the same rules for all:
//!
//! - A byte order mark (BOM) is removed.
//! - UTF-16 with a BOM, which Windows PowerShell writes, is converted to UTF-8. Other encodings are
//!   rejected.
//! - Line endings are preserved, because a secret or module may depend on them. Only YAML, JSON and
//!   TOML are normalized with `normalize_newlines`, and line-based files are read with
//!   [`numbered_lines`].

use std::borrow::Cow;
use std::fmt;
use std::io::{self, Read};
use std::path::Path;

use encoding_rs::{Encoding, UTF_8};

use super::der::conversion_advice;
use super::diagnostic::{Lines, Span};

const BYTE_ORDER_MARK: char = '\u{feff}';

/// The error returned when bytes cannot be decoded as text. The message never quotes them, because
/// they may be a secret.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub struct DecodeError {
    /// The position of the first invalid character.
    pub(crate) span: Span,
    pub(crate) cause: &'static str,
}

impl fmt::Display for DecodeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.span.known() {
            Some(span) => write!(f, "{} (at {span})", self.cause),
            None => f.write_str(self.cause),
        }
    }
}

impl DecodeError {
    /// Explains why [`to_text`] rejected the bytes.
    fn new(bytes: &[u8]) -> Self {
        if let Some(cause) = conversion_advice(bytes) {
            let span = Span::NONE;
            return Self { span, cause };
        }
        let (text, encoding, _) = UTF_8.decode(bytes);
        if starts_with_nul(&text) {
            let cause =
                "the text is UTF-32, or UTF-16 without a byte order mark: save the file as UTF-8";
            return Self::after("", cause);
        }
        if text.starts_with(BYTE_ORDER_MARK) {
            return Self::after("", "the text has two byte order marks: remove one");
        }
        let valid = text.split(char::REPLACEMENT_CHARACTER).next();
        let cause = if encoding == UTF_8 {
            "the text is not UTF-8: save the file as UTF-8"
        } else {
            "the text starts as UTF-16, but is damaged or continues in another encoding: save the file as UTF-8"
        };
        Self::after(valid.unwrap_or_default(), cause)
    }

    fn after(valid: &str, cause: &'static str) -> Self {
        let span = Lines::new(valid).span(valid.len());
        Self { span, cause }
    }
}

impl From<DecodeError> for io::Error {
    fn from(error: DecodeError) -> Self {
        Self::new(io::ErrorKind::InvalidData, error)
    }
}

/// Decodes bytes as text. UTF-8 input is not copied.
pub fn decode(bytes: &[u8]) -> Result<Cow<'_, str>, DecodeError> {
    to_text(bytes).ok_or_else(|| DecodeError::new(bytes))
}

fn to_text(bytes: &[u8]) -> Option<Cow<'_, str>> {
    let (encoding, mark_length) = Encoding::for_bom(bytes).unwrap_or((UTF_8, 0));
    let text = encoding.decode_without_bom_handling_and_without_replacement(&bytes[mark_length..]);
    // Both would otherwise become part of a secret without an error.
    text.filter(|text| !starts_with_nul(text) && !text.starts_with(BYTE_ORDER_MARK))
}

/// ASCII in a wider encoding is also valid UTF-8, with NUL between the characters.
fn starts_with_nul(text: &str) -> bool {
    text.chars().take(2).any(|c| c == '\0')
}

/// Converts text to UTF-8 without a BOM. Undecodable input is returned unchanged, so that its
/// parser can report the error.
pub fn clean(mut bytes: Vec<u8>) -> Vec<u8> {
    let mark_bytes = match to_text(&bytes) {
        Some(Cow::Owned(text)) => return text.into_bytes(),
        Some(Cow::Borrowed(text)) => bytes.len() - text.len(),
        None => 0,
    };
    bytes.drain(..mark_bytes);
    bytes
}

/// Converts CR to LF, and CRLF too unless `keeps_crlf` is set.
pub(crate) fn normalize_newlines(text: &str, keeps_crlf: bool) -> Cow<'_, str> {
    if !text.contains('\r') {
        return Cow::Borrowed(text);
    }
    let parts = text.split("\r\n").map(|part| part.replace('\r', "\n"));
    let parts: Vec<_> = parts.collect();
    Cow::Owned(parts.join(if keeps_crlf { "\r\n" } else { "\n" }))
}

/// Iterates over lines, numbered from 1 and terminated by LF, CRLF or CR. A BOM marks where two
/// files were concatenated, so it also splits a line, without changing its number. It cannot be an
/// error here, because stored modules contain such `_headers` and `_redirects`.
pub fn numbered_lines(text: &str) -> impl Iterator<Item = (usize, &str)> {
    let lines = text.split("\r\n").flat_map(|part| part.split(['\r', '\n']));
    let numbered = (1..).zip(lines);
    numbered.flat_map(|(number, line)| line.split(BYTE_ORDER_MARK).map(move |part| (number, part)))
}

/// Reads all input as text. UTF-8 input is not copied again, so the caller can zeroize a key.
pub fn read_from(mut input: impl Read) -> io::Result<String> {
    let mut bytes = Vec::new();
    input.read_to_end(&mut bytes)?;
    decode(&bytes)?;
    String::from_utf8(clean(bytes)).map_err(io::Error::other)
}

/// Reads a text file.
pub fn read(path: &Path) -> io::Result<String> {
    read_from(std::fs::File::open(path)?)
}

/// Reads the file named by a command-line argument, where `-` means stdin.
pub fn read_argument(file: &str) -> io::Result<String> {
    match file {
        "-" => read_from(io::stdin()),
        file => read(Path::new(file)),
    }
}

/// Reads a file with [`clean`]. Invalid UTF-8 passes, because the text around a PEM block may be in
/// any encoding, but a binary certificate or key and a wider encoding are errors.
pub fn read_bytes(path: &Path) -> io::Result<Vec<u8>> {
    let bytes = std::fs::read(path)?;
    let is_unusable =
        || conversion_advice(&bytes).is_some() || starts_with_nul(&UTF_8.decode(&bytes).0);
    if to_text(&bytes).is_none() && is_unusable() {
        return Err(DecodeError::new(&bytes).into());
    }
    Ok(clean(bytes))
}

/// Strips the line ending from a single line. Returns `None` if there is no line ending or more
/// than one line.
pub fn only_line(text: &str) -> Option<&str> {
    let mut breaks = ["\r\n", "\n", "\r"].into_iter();
    let line = breaks.find_map(|end| text.strip_suffix(end))?;
    (!line.contains(['\r', '\n'])).then_some(line)
}
