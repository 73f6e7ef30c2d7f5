//! Tracks source positions across multiple files.
//!
//! Lines are numbered as if all files were concatenated, so a position identifies its file even
//! after an overlay has been merged.

use std::path::{Path, PathBuf};

use crate::input::{Node, Span, Value};

/// The input files, ordered by line offset.
#[derive(Default)]
pub(super) struct SourceFiles {
    files: Vec<File>,
    lines: usize,
}

pub(super) struct File {
    pub(super) path: PathBuf,
    /// The file's contents, which are only retained if they may include inline module source.
    pub(super) text: String,
    is_blank: bool,
    /// The number of lines in all preceding files.
    offset: usize,
}

impl SourceFiles {
    /// Adds a file and returns its offset for [`offset_lines`]. `bytes` is `None` for a backup.
    pub(super) fn add(&mut self, path: &Path, bytes: Option<&[u8]>) -> usize {
        let text = String::from_utf8_lossy(bytes.unwrap_or_default());
        let offset = self.lines;
        // The YAML parser reports the end of input on an extra line.
        self.lines += text.matches(['\n', '\r']).count() + 2;
        self.files.push(File {
            path: path.to_owned(),
            is_blank: bytes.is_some() && text.trim().is_empty(),
            text: if text.contains("modules") {
                text.into_owned()
            } else {
                String::new()
            },
            offset,
        });
        offset
    }

    /// Converts a global position to a file and a position within that file.
    pub(super) fn find(&self, span: Span) -> Option<(&File, Span)> {
        let after = self.files.partition_point(|file| file.offset < span.line);
        let file = &self.files[after.checked_sub(1)?];
        match span.col {
            0 => Some((file, Span::NONE)),
            col => Some((file, Span::new(span.line - file.offset, col))),
        }
    }

    pub(super) fn empty_file(&self) -> Option<&Path> {
        let found = self.files.iter().find(|file| file.is_blank);
        found.map(|file| &*file.path)
    }
}

/// Converts a tree's file-relative positions to global ones. Unknown positions keep column 0.
pub(super) fn offset_lines(node: &mut Node, offset: usize) {
    for_each_span(node, &mut |span| span.line = span.line.max(1) + offset);
}

/// Visits the positions of all keys and values in document order.
pub(super) fn for_each_span(node: &mut Node, visit: &mut dyn FnMut(&mut Span)) {
    visit(&mut node.span);
    match &mut node.value {
        Value::List(items) => items.iter_mut().for_each(|item| for_each_span(item, visit)),
        Value::Map(entries) => {
            for (key, value) in entries {
                visit(&mut key.span);
                for_each_span(value, visit);
            }
        }
        _ => {}
    }
}
