//! Reads and writes inline source maps (ECMA-426), which bundlers append as the last line of their
//! output.
//!
//! A source map is untrusted input, because it is part of a module's source. Invalid maps are
//! ignored, and time and memory use are linear in the map's size.

use data_encoding::BASE64_NOPAD;
use serde::{Deserialize, Serialize};
use swc_sourcemap::vlq::{generate_vlq_segment, parse_vlq_segment};
use swc_sourcemap::{RawToken, SourceMap};

/// The prefix of an inline source map comment.
pub const COMMENT: &str = "//# sourceMappingURL=data:";

/// The maximum length of a file name in bytes. Longer names are truncated at the front.
const MAX_NAME: usize = 300;

/// Maximum number of files. A map with more is invalid.
const MAX_FILES: usize = 50_000;

/// The number of entries per delta-encoded block. A lookup finds its block by binary search and
/// decodes from there.
const ENTRIES_PER_BLOCK: usize = 32;

/// Maps positions in a bundle to the files that it was made from.
#[derive(Debug, Serialize, Deserialize)]
pub struct InlineMap {
    /// The source file names. A name is empty for generated code.
    files: Vec<Box<str>>,
    /// Indices into `files`, sorted by name.
    sorted: Vec<usize>,
    /// The entries in bundle order, at about six bytes each. [`SourceMap`] needs 28, and every
    /// active module keeps its map.
    blocks: Vec<Block>,
}

/// Up to [`ENTRIES_PER_BLOCK`] entries.
#[derive(Debug, Serialize, Deserialize)]
struct Block {
    /// The position of the first entry in the bundle.
    start: (u32, u32),
    /// The five numbers of each entry as VLQ, relative to the previous entry.
    differences: Box<str>,
}

/// A mapping from a generated position to an original one. Lines and columns start at 0.
#[derive(Debug)]
struct Entry {
    generated: (u32, u32),
    file: u32,
    original: (u32, u32),
}

/// The fields that a lookup needs. [`SourceMap`] would reject a map for its other fields, and
/// copy `sourceRoot` into each file name.
#[derive(Deserialize)]
struct SourceMapJson {
    sources: Vec<Option<String>>,
    mappings: String,
}

impl SourceMapJson {
    fn from_source(source: &str) -> Option<Self> {
        let line = source.trim_end().rsplit('\n').next()?;
        let (_, encoded) = line.strip_prefix(COMMENT)?.split_once(";base64,")?;
        let json = BASE64_NOPAD.decode(encoded.trim_end_matches('=').as_bytes());
        let map: Self = serde_json::from_slice(&json.ok()?).ok()?;
        (map.sources.len() <= MAX_FILES).then_some(map)
    }
}

/// Returns the files that a bundle was made from. This is much faster than decoding its map.
pub fn file_names(source: &str) -> Vec<Box<str>> {
    let urls = SourceMapJson::from_source(source).map(|map| map.sources);
    let names = urls.iter().flatten().flatten().map(|url| file_name(url));
    names.filter(|name| !name.is_empty()).collect()
}

/// An entry's generated line and column, its file, and its original line and column.
type Numbers = [u32; 5];

/// Returns the entries that have a file, in bundle order.
fn decode_mappings(mappings: &str, file_count: usize) -> Option<Vec<Numbers>> {
    let mut entries = Vec::new();
    let mut last: Numbers = [0; 5];
    for (line, segments) in (0..).zip(mappings.split(';')) {
        (last[0], last[1]) = (line, 0);
        for segment in segments.split(',').filter(|segment| !segment.is_empty()) {
            let differences = parse_vlq_segment(segment).ok()?;
            for (value, difference) in last[1..].iter_mut().zip(&differences) {
                *value = value.checked_add_signed(i32::try_from(*difference).ok()?)?;
            }
            match differences.len() {
                1 => {}
                4 | 5 if (last[2] as usize) < file_count => entries.push(last),
                _ => return None,
            }
        }
    }
    entries.sort_by_key(|entry| (entry[0], entry[1]));
    Some(entries)
}

impl Block {
    fn new(entries: &[Numbers]) -> Option<Self> {
        let mut differences = Vec::with_capacity(5 * entries.len());
        let mut last = [0; 5];
        for entry in entries {
            for (before, value) in last.iter_mut().zip(entry.map(i64::from)) {
                differences.push(value - std::mem::replace(before, value));
            }
        }
        let first = entries.first()?;
        Some(Self {
            start: (first[0], first[1]),
            differences: generate_vlq_segment(&differences).ok()?.into(),
        })
    }

    fn entries(&self) -> Vec<Entry> {
        let differences = parse_vlq_segment(&self.differences).unwrap_or_default();
        let mut values = [0; 5];
        let (chunks, _) = differences.as_chunks::<5>();
        let entries = chunks.iter().map(|differences| {
            for (value, difference) in values.iter_mut().zip(differences) {
                *value += difference;
            }
            let [line, column, file, original_line, original_column] =
                values.map(|value| value as u32);
            Entry {
                generated: (line, column),
                file,
                original: (original_line, original_column),
            }
        });
        entries.collect()
    }
}

impl InlineMap {
    /// Decodes the map in the last line of a source.
    pub fn from_source(source: &str) -> Option<Self> {
        let map = SourceMapJson::from_source(source)?;
        let entries = decode_mappings(&map.mappings, map.sources.len())?;
        if entries.is_empty() {
            return None;
        }
        let names = map.sources.into_iter().map(Option::unwrap_or_default);
        let files: Vec<_> = names.map(|name| file_name(&name)).collect();
        let mut sorted: Vec<_> = (0..files.len()).collect();
        sorted.sort_unstable_by_key(|at| &files[*at]);
        let blocks = entries.chunks(ENTRIES_PER_BLOCK).map(Block::new);
        Some(Self {
            files,
            sorted,
            blocks: blocks.collect::<Option<_>>()?,
        })
    }

    /// The entries from the start of a block to the end of the bundle.
    fn entries_from(&self, block: usize) -> impl Iterator<Item = Entry> {
        self.blocks.iter().skip(block).flat_map(Block::entries)
    }

    /// Maps a position in the bundle to its original file and position. Lines and columns start
    /// at 1.
    pub fn original(&self, line: u32, column: u32) -> Option<(&str, (u32, u32))> {
        let target = (line.checked_sub(1)?, column.saturating_sub(1));
        let after = self.blocks.partition_point(|block| block.start <= target);
        let mut entries = self.entries_from(after.saturating_sub(1)).peekable();
        let before = std::iter::from_fn(|| entries.next_if(|e| e.generated <= target)).last();
        // A column before the first entry of its line is indentation.
        let mut near = before.into_iter().chain(entries.next());
        self.original_location(&near.find(|entry| entry.generated.0 == target.0)?)
    }

    fn original_location(&self, entry: &Entry) -> Option<(&str, (u32, u32))> {
        let file = self.files.get(entry.file as usize)?;
        let (line, column) = entry.original;
        let position = (line.saturating_add(1), column.saturating_add(1));
        (!file.is_empty()).then_some((&**file, position))
    }

    /// Whether the bundle has code from this position of a file. This reads the whole map.
    pub fn has_code_at(&self, file: &str, position: (u32, u32)) -> bool {
        self.has(file)
            && self
                .entries_from(0)
                .any(|entry| self.original_location(&entry) == Some((file, position)))
    }

    /// Whether the bundle was made from this file.
    pub fn has(&self, file: &str) -> bool {
        !file.is_empty()
            && self
                .sorted
                .binary_search_by(|at: &usize| (*self.files[*at]).cmp(file))
                .is_ok()
    }
}

/// Builds the source map comment for code generated from one file. `lines` contains each generated
/// line's mappings as zero-based `[column, original line, original column]`.
pub fn comment(file: &str, lines: impl IntoIterator<Item = Vec<[u32; 3]>>) -> String {
    let mut tokens = Vec::new();
    for (dst_line, entries) in (0..).zip(lines) {
        for [dst_col, src_line, src_col] in entries {
            tokens.push(RawToken {
                dst_line,
                dst_col,
                src_line,
                src_col,
                src_id: 0,
                name_id: u32::MAX,
                is_range: false,
            });
        }
    }
    let sources = vec![file.replace('%', "%25").into()];
    let map = SourceMap::new(None, tokens, Vec::new(), sources, None);
    let url = map.to_data_url().expect("writing to memory cannot fail");
    format!("//# sourceMappingURL={url}\n")
}

/// Sanitizes a source URL so that it fits in a stack frame and cannot be confused with the engine's
/// `./name`.
fn file_name(url: &str) -> Box<str> {
    if url.starts_with("dataurl:") || url.starts_with("<data:") || url.starts_with("data:") {
        return Box::default();
    }
    let name = percent_encoding::percent_decode_str(url).decode_utf8_lossy();
    let name = name.replace(char::is_control, "?").replace(" (", "_(");
    let start = name.ceil_char_boundary(name.len().saturating_sub(MAX_NAME));
    name[start..].trim().trim_start_matches("./").into()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn map(sources: &[&str], mappings: &str) -> Option<InlineMap> {
        let json = json!({"version": 3, "sources": sources, "mappings": mappings});
        let encoded = data_encoding::BASE64.encode(json.to_string().as_bytes());
        InlineMap::from_source(&format!(
            "a();\n{COMMENT}application/json;base64,{encoded}\r\n"
        ))
    }

    #[test]
    fn finds_the_entry_at_or_before_the_column() {
        let map = map(&["a.ts", "./lib/b%20c.ts"], ";EAAA,ICgBE;;ADfF").unwrap();
        assert_eq!(map.original(1, 1), None);
        assert_eq!(map.original(2, 1), Some(("a.ts", (1, 1))));
        assert_eq!(map.original(2, 6), Some(("a.ts", (1, 1))));
        assert_eq!(map.original(2, 7), Some(("lib/b c.ts", (17, 3))));
        assert_eq!(map.original(3, 1), None);
        assert_eq!(map.original(4, 90), Some(("a.ts", (2, 1))));
        assert_eq!(map.original(0, 0), None);
        assert!(map.has("lib/b c.ts") && !map.has("b.ts"));
    }

    #[test]
    fn reads_its_own_comment_across_blocks() {
        let lines = (0..100).map(|line| vec![[0, 200 - line, 0], [8, line, 3]]);
        let map = InlineMap::from_source(&comment("50%20.ts", lines)).unwrap();
        for line in 1..=100 {
            assert_eq!(map.original(line, 8), Some(("50%20.ts", (202 - line, 1))));
            assert_eq!(map.original(line, 9), Some(("50%20.ts", (line, 4))));
        }
    }

    #[test]
    fn ignores_invalid_maps() {
        for mappings in ["", "ACAA", "AADA", "AAAAAA", "AAAg", "AA!A", "ggggggggA"] {
            assert!(map(&["a.ts"], mappings).is_none(), "{mappings}");
        }
        assert!(InlineMap::from_source(&format!("{COMMENT};base64,e30=")).is_none());
        assert!(InlineMap::from_source("a();").is_none());
    }

    #[test]
    fn ignores_the_names_of_entries() {
        let map = map(&["a.ts"], "AAAAK").unwrap();
        assert_eq!(map.original(1, 1), Some(("a.ts", (1, 1))));
    }

    #[test]
    fn names_stay_short_and_on_one_line() {
        let map = map(&[&format!("{}\n.ts", "ä".repeat(900))], "AAAA").unwrap();
        let (name, _) = map.original(1, 1).unwrap();
        assert!(name.len() <= MAX_NAME && name.ends_with("ä?.ts"));
    }

    #[test]
    fn any_mappings_give_a_known_file_or_nothing() {
        let mut random = fastrand::Rng::with_seed(1);
        for _ in 0..5000 {
            let mappings: String = (0..24)
                .map(|_| char::from(b"AAAACCDg/+9,,;"[random.usize(..14)]))
                .collect();
            if let Some(map) = map(&["a.ts", "b.ts"], &mappings) {
                let mut found = (0..4).filter_map(|line| map.original(line, u32::MAX));
                assert!(found.all(|(file, _)| map.has(file)));
            }
        }
    }
}
