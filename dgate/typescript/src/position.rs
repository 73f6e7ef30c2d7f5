//! Converts byte offsets of a source to lines and columns.

use serde::{Deserialize, Serialize};
use std::fmt;

/// A position in the original source.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct Position {
    /// Line, starting at 1. Only line feeds end a line.
    pub line: u32,
    /// Column in characters (Unicode scalar values), starting at 1.
    pub column: u32,
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.line, self.column)
    }
}

/// An index of a source text. A lookup is a binary search. Counting characters would take quadratic
/// time for a minified module, which has only one line.
pub(crate) struct LineIndex<'a> {
    text: &'a str,
    /// The byte offset of each line's start.
    starts: Vec<u32>,
    /// For each multi-byte character, the offset after it.
    multibyte_ends: Vec<u32>,
    /// The number of additional bytes of all multi-byte characters up to the same entry of
    /// `multibyte_ends`, inclusive.
    extra_bytes: Vec<u32>,
}

impl<'a> LineIndex<'a> {
    pub(crate) fn new(text: &'a str) -> Self {
        let mut lines = Self {
            text,
            starts: vec![0],
            multibyte_ends: Vec::new(),
            extra_bytes: Vec::new(),
        };
        let mut sum = 0;
        for (offset, c) in text.char_indices() {
            if c == '\n' {
                lines.starts.push(offset as u32 + 1);
            } else if c.len_utf8() > 1 {
                sum += c.len_utf8() as u32 - 1;
                lines.multibyte_ends.push((offset + c.len_utf8()) as u32);
                lines.extra_bytes.push(sum);
            }
        }
        lines
    }

    pub(crate) fn text(&self) -> &'a str {
        self.text
    }

    /// The position of a byte offset. An offset at the end gives the position after the last
    /// character.
    pub(crate) fn position(&self, offset: u32) -> Position {
        let offset = offset.min(self.text.len() as u32);
        let line = self.starts.partition_point(|&start| start <= offset);
        let start = self.starts[line - 1];
        let column =
            offset - start - (self.extra_bytes_before(offset) - self.extra_bytes_before(start));
        Position {
            line: line as u32,
            column: column + 1,
        }
    }

    /// The byte offset at which a line starts. Lines start at 1.
    pub(crate) fn line_start(&self, line: u32) -> u32 {
        self.starts[line as usize - 1]
    }

    fn extra_bytes_before(&self, offset: u32) -> u32 {
        match self.multibyte_ends.partition_point(|&end| end <= offset) {
            0 => 0,
            n => self.extra_bytes[n - 1],
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(text: &str, offset: usize) -> (u32, u32) {
        let Position { line, column } = LineIndex::new(text).position(offset as u32);
        (line, column)
    }

    #[test]
    fn counts_characters_and_line_feeds() {
        let text = "añb\r\n日本 x\n";
        assert_eq!(at(text, 0), (1, 1));
        assert_eq!(at(text, text.find('b').unwrap()), (1, 3));
        assert_eq!(at(text, text.find('x').unwrap()), (2, 4));
        assert_eq!(at(text, text.len()), (3, 1));
        assert_eq!(at("", 0), (1, 1));
        assert_eq!(at("ab", 99), (1, 3));
    }
}
