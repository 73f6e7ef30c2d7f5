//! A compact source map. Every active module keeps one, but only exceptions use it.

use crate::position::Position;
use serde::{Deserialize, Serialize};

/// Maps positions in the generated code to the source.
///
/// Needs about four bytes per entry. A lookup decodes one line. The map is `Send + Sync` and
/// immutable.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SourceMap {
    /// The start of each generated line in `data`, and the end of the last one.
    lines: Box<[u32]>,
    /// Entries with the generated column, the original line and the original column. Each number is
    /// the difference from the previous entry on the same line, in zigzag encoding with seven bits
    /// per byte.
    data: Box<[u8]>,
}

impl SourceMap {
    /// Maps a `line` and `column` in the generated code to the original source position.
    ///
    /// Lines and columns start at 1. The given column counts UTF-8 bytes, as in stack traces of
    /// QuickJS-ng; the returned one counts characters. `None` if the line has no code from the
    /// source, such as a helper function of the compiler.
    #[must_use]
    pub fn original(&self, line: u32, column: u32) -> Option<(u32, u32)> {
        let line = line.checked_sub(1)? as usize;
        let range = *self.lines.get(line)? as usize..*self.lines.get(line + 1)? as usize;
        let mut rest = self.data.get(range)?;
        let mut entry = [0_i64; 3];
        let mut found = None;
        while !rest.is_empty() {
            for part in &mut entry {
                *part += read_varint(&mut rest)?;
            }
            // A column before the first entry is indentation, so the first entry is the nearest
            // one.
            if found.is_some() && entry[0] > i64::from(column) {
                break;
            }
            found = Some((u32::try_from(entry[1]).ok()?, u32::try_from(entry[2]).ok()?));
        }
        found
    }

    /// Returns the source map's heap usage in bytes.
    #[must_use]
    pub fn size(&self) -> usize {
        self.data.len() + self.lines.len() * size_of::<u32>()
    }

    /// Builds a map from positions in the order of the generated code: generated line and column,
    /// starting at 1, and the original position.
    pub(crate) fn build(entries: impl IntoIterator<Item = (u32, u32, Position)>) -> Self {
        let mut lines = vec![0];
        let mut data = Vec::new();
        let mut last = [0_i64; 3];
        for (line, column, original) in entries {
            while lines.len() < line as usize {
                lines.push(data.len() as u32);
                last = [0; 3];
            }
            let entry = [column, original.line, original.column].map(i64::from);
            for (value, before) in entry.into_iter().zip(last) {
                write_varint(&mut data, value - before);
            }
            last = entry;
        }
        lines.push(data.len() as u32);
        Self {
            lines: lines.into(),
            data: data.into(),
        }
    }
}

fn write_varint(data: &mut Vec<u8>, value: i64) {
    let mut bits = ((value << 1) ^ (value >> 63)) as u64;
    while bits >= 0x80 {
        data.push(bits as u8 | 0x80);
        bits >>= 7;
    }
    data.push(bits as u8);
}

fn read_varint(data: &mut &[u8]) -> Option<i64> {
    let mut bits = 0_u64;
    let mut shift = 0;
    loop {
        let (&byte, rest) = data.split_first()?;
        *data = rest;
        bits |= u64::from(byte & 0x7f).checked_shl(shift)?;
        if byte < 0x80 {
            return Some((bits >> 1) as i64 ^ -((bits & 1) as i64));
        }
        shift += 7;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_the_entry_at_or_before_the_column() {
        let place = |line, column| Position { line, column };
        let map = SourceMap::build([
            (1, 5, place(10, 3)),
            (1, 9, place(4, 200)),
            (4, 1, place(70_000, 1)),
        ]);
        assert_eq!(map.original(1, 1), Some((10, 3)));
        assert_eq!(map.original(1, 8), Some((10, 3)));
        assert_eq!(map.original(1, 9), Some((4, 200)));
        assert_eq!(map.original(1, 4000), Some((4, 200)));
        assert_eq!(map.original(2, 1), None);
        assert_eq!(map.original(4, 2), Some((70_000, 1)));
        assert_eq!(map.original(5, 1), None);
        assert_eq!(map.original(0, 0), None);
        assert_eq!(SourceMap::build([]).original(1, 1), None);
    }

    #[test]
    fn is_send_and_sync() {
        fn both<T: Send + Sync>() {}
        both::<SourceMap>();
    }
}
