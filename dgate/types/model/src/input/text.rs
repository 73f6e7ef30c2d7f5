//! Decodes text from files, stdin and Admin API request bodies, using the same rules for all:
//!
//! - A byte order mark (BOM) is removed.
//! - UTF-16, which Windows PowerShell writes, is converted to UTF-8. Other encodings are rejected.
//! - Line endings are preserved, because a secret or module may depend on them. Only YAML, JSON and
//!   TOML are normalized with `normalize_newlines`, and line-based files are read with
//!   [`numbered_lines`].

use std::borrow::Cow;
use std::fmt;
use std::io::{self, Read};
use std::path::Path;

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
    /// The error for a certificate or key in a binary format, if the bytes are one.
    fn from_der(bytes: &[u8]) -> Option<Self> {
        Some(Self {
            span: Span::NONE,
            cause: conversion_advice(bytes)?,
        })
    }

    fn after(valid: &str, cause: &'static str) -> Self {
        let valid = valid.trim_start_matches(BYTE_ORDER_MARK);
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
    match bytes {
        [0xff, 0xfe, 0, 0, ..] | [0, 0, 0xfe, 0xff, ..] => Err(DecodeError::after(
            "",
            "the text is UTF-32: save the file as UTF-8",
        )),
        [0xff, 0xfe, ..] => utf16(bytes, u16::from_le_bytes).map(Cow::Owned),
        [0xfe, 0xff, ..] => utf16(bytes, u16::from_be_bytes).map(Cow::Owned),
        _ => match unmarked_utf16(bytes) {
            Some(text) => Ok(Cow::Owned(text)),
            None => utf8(bytes).map(Cow::Borrowed),
        },
    }
}

fn utf8(bytes: &[u8]) -> Result<&str, DecodeError> {
    let text = std::str::from_utf8(bytes).map_err(|error| {
        if let Some(binary) = DecodeError::from_der(bytes) {
            return binary;
        }
        let valid = String::from_utf8_lossy(&bytes[..error.valid_up_to()]);
        DecodeError::after(&valid, "the text is not UTF-8: save the file as UTF-8")
    })?;
    // Remove repeated BOMs, which a BOM-unaware tool may have added.
    Ok(text.trim_start_matches(BYTE_ORDER_MARK))
}

fn utf16(bytes: &[u8], unit: fn([u8; 2]) -> u16) -> Result<String, DecodeError> {
    const INVALID_UTF16: &str = "the text starts as UTF-16, but is damaged or continues in another encoding: save the file as UTF-8";
    let mut text = String::with_capacity(bytes.len() / 2);
    let units = bytes.chunks_exact(2).map(|pair| unit([pair[0], pair[1]]));
    for c in char::decode_utf16(units) {
        match c {
            Ok(BYTE_ORDER_MARK) if text.is_empty() => {}
            Ok(c) => text.push(c),
            Err(_) => return Err(DecodeError::after(&text, INVALID_UTF16)),
        }
    }
    match bytes.len() % 2 {
        0 => Ok(text),
        _ => Err(DecodeError::after(&text, INVALID_UTF16)),
    }
}

/// Detects UTF-16 without a BOM by two leading ASCII characters. Input with control characters is
/// assumed to be binary.
fn unmarked_utf16(bytes: &[u8]) -> Option<String> {
    let text = match bytes {
        [1..=0x7f, 0, 1..=0x7f, 0, ..] => utf16(bytes, u16::from_le_bytes),
        [0, 1..=0x7f, 0, 1..=0x7f, ..] => utf16(bytes, u16::from_be_bytes),
        _ => return None,
    };
    let is_binary = |c: char| c.is_control() && !c.is_whitespace();
    text.ok().filter(|text| !text.contains(is_binary))
}

/// Converts text to UTF-8 without a BOM. Undecodable input is returned unchanged, so that its
/// parser can report the error.
pub fn clean(mut bytes: Vec<u8>) -> Vec<u8> {
    let mark_bytes = match decode(&bytes) {
        Ok(Cow::Owned(text)) => return text.into_bytes(),
        Ok(Cow::Borrowed(text)) => bytes.len() - text.len(),
        Err(_) => 0,
    };
    bytes.drain(..mark_bytes);
    bytes
}

/// Converts CR to LF, and CRLF too unless `keeps_crlf` is set. Also removes the BOMs that
/// concatenating files leaves at the start of lines.
pub(crate) fn normalize_newlines(text: &str, keeps_crlf: bool) -> Cow<'_, str> {
    let text = text.trim_start_matches(BYTE_ORDER_MARK);
    if !text.contains('\r') && !text.contains("\n\u{feff}") {
        return Cow::Borrowed(text);
    }
    let lines: Vec<_> = text
        .split("\r\n")
        .map(|part| part.replace('\r', "\n"))
        .collect();
    let text = lines.join(if keeps_crlf { "\r\n" } else { "\n" });
    let lines = text.split_inclusive('\n');
    Cow::Owned(
        lines
            .map(|line| line.trim_start_matches(BYTE_ORDER_MARK))
            .collect(),
    )
}

/// Iterates over lines, numbered from 1 and terminated by LF, CRLF or CR. A BOM marks where two
/// files were concatenated, so it also splits a line, without changing its number.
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

/// Reads a file with [`clean`]. A certificate or key in a binary format is an error.
pub fn read_bytes(path: &Path) -> io::Result<Vec<u8>> {
    let bytes = std::fs::read(path)?;
    if std::str::from_utf8(&bytes).is_err()
        && let Some(binary) = DecodeError::from_der(&bytes)
    {
        return Err(binary.into());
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
