//! Compilation errors, and their rendering as a single line or a source excerpt.

use std::fmt;

use crate::position::{LineIndex, Position};

/// Maximum number of errors reported per source.
pub(crate) const MAX_DIAGNOSTICS: usize = 100;

/// A compilation error and its source range. Lines and columns start at 1, columns count
/// characters, and the end position is exclusive.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub struct Diagnostic {
    /// Line of the first character.
    pub line: u32,
    /// Column of the first character.
    pub column: u32,
    /// The line on which the error's range ends.
    pub end_line: u32,
    /// The column just after the error's last character.
    pub end_column: u32,
    /// The message, in lower case and without a full stop.
    pub message: String,
}

impl Diagnostic {
    /// Position of the first character.
    #[must_use]
    pub fn position(&self) -> Position {
        Position {
            line: self.line,
            column: self.column,
        }
    }
}

impl fmt::Display for Diagnostic {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}: {}", self.line, self.column, self.message)
    }
}

impl std::error::Error for Diagnostic {}

/// An error whose byte range has not been converted to lines and columns yet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SpannedError {
    pub(crate) start: u32,
    pub(crate) end: u32,
    pub(crate) message: String,
}

impl SpannedError {
    /// Creates an error with an empty range. Use offset 0 for errors that concern the whole file.
    pub(crate) fn at(offset: u32, message: impl Into<String>) -> Self {
        Self {
            start: offset,
            end: offset,
            message: message.into(),
        }
    }

    pub(crate) fn into_diagnostic(self, lines: &LineIndex<'_>) -> Diagnostic {
        let start = lines.position(self.start);
        let end = lines.position(self.end.max(self.start));
        Diagnostic {
            line: start.line,
            column: start.column,
            end_line: end.line,
            end_column: end.column,
            message: self.message,
        }
    }
}

/// Converts all errors, in the order of the source. If several have the same position, only the
/// first one is kept, because the parser often reports the same problem twice. At most
/// [`MAX_DIAGNOSTICS`] are returned.
pub(crate) fn into_diagnostics(
    mut errors: Vec<SpannedError>,
    lines: &LineIndex<'_>,
) -> Vec<Diagnostic> {
    errors.sort_by_key(|error| error.start);
    errors.dedup_by_key(|error| error.start);
    errors
        .into_iter()
        .take(MAX_DIAGNOSTICS)
        .map(|error| error.into_diagnostic(lines))
        .collect()
}

/// Renders a source excerpt with the given line, the previous line, and a caret under the column.
/// The output has no colours or trailing newline.
///
/// ```
/// let frame = dgate_typescript::frame("let a = 1;\nlet b = ;\n", 2, 9);
/// assert_eq!(frame, "1 | let a = 1;\n2 | let b = ;\n  |         ^");
/// ```
#[must_use]
pub fn frame(source: &str, line: u32, column: u32) -> String {
    const WIDTH: usize = 160;
    let digits = line.max(1).to_string().len();
    // For a long line, such as in minified code, only the part around the column is shown.
    let skipped_columns = (column as usize).saturating_sub(1 + WIDTH / 2);
    let skipped_columns = if (column as usize) <= WIDTH {
        0
    } else {
        skipped_columns
    };
    let mut out = String::new();
    let line_text = |line: u32| source.split('\n').nth((line as usize).checked_sub(1)?);
    for number in [line.saturating_sub(1), line] {
        if let Some(text) = line_text(number) {
            let excerpt: String = text
                .trim_end()
                .chars()
                .skip(skipped_columns)
                .take(WIDTH)
                .collect();
            out += format!("{number:digits$} | {excerpt}").trim_end();
            out.push('\n');
        }
    }
    // Keeps tabs before the caret, so that it is below its character.
    let before = line_text(line)
        .unwrap_or_default()
        .chars()
        .chain(std::iter::repeat(' '));
    let padding: String = before
        .take((column as usize).saturating_sub(1))
        .skip(skipped_columns)
        .map(|c| if c == '\t' { '\t' } else { ' ' })
        .collect();
    out + &format!("{:digits$} | {padding}^", "")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frame_of_the_first_line_has_one_line() {
        assert_eq!(frame("x = ;", 1, 5), "1 | x = ;\n  |     ^");
    }

    #[test]
    fn frame_keeps_tabs_and_aligns_numbers() {
        let source = "\n".repeat(8) + "a\n\t\tb(;\n";
        assert_eq!(frame(&source, 10, 5), " 9 | a\n10 | \t\tb(;\n   | \t\t  ^");
    }

    #[test]
    fn frame_accepts_positions_outside_the_source() {
        assert_eq!(frame("", 0, 0), "  | ^");
        assert_eq!(frame("a", 7, 3), "  |   ^");
        assert_eq!(frame("a", 1, 2), "1 | a\n  |  ^");
    }

    #[test]
    fn frame_cuts_long_lines_around_the_column() {
        let source = "a".repeat(5000) + "!" + &"b".repeat(5000);
        let frame = frame(&source, 1, 5001);
        let lines: Vec<&str> = frame.lines().collect();
        assert!(lines[0].len() < 200);
        assert_eq!(lines[0].find('!'), lines[1].find('^'));
    }
}
