//! Diagnostics with source positions, for configuration files, bundles, Admin API requests and
//! plugin configurations.

use super::DiagnosticKind;
use std::cell::Cell;
use std::fmt;

/// A position in source text. Lines and columns start at 1, and columns count characters.
///
/// The default, 0:0, represents a value that has no source position.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Span {
    /// The line number, starting at 1.
    pub line: usize,
    /// The column number in characters, starting at 1.
    pub col: usize,
}

impl Span {
    /// The span for a value that has no source position.
    pub const NONE: Self = Self { line: 0, col: 0 };

    /// Creates a position from a line and column, both starting at 1.
    pub const fn new(line: usize, col: usize) -> Self {
        Self { line, col }
    }

    /// Returns this span, or `None` if it does not refer to a source position.
    pub fn known(self) -> Option<Self> {
        (self.line > 0).then_some(self)
    }
}

impl fmt::Display for Span {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.line, self.col)
    }
}

/// A line index for converting byte offsets to [`Span`]s.
pub(crate) struct Lines<'a> {
    text: &'a str,
    starts: Vec<usize>,
    /// The last requested offset and its position. The next lookup resumes there, which avoids
    /// quadratic time on very long lines.
    last: Cell<(usize, Span)>,
}

impl<'a> Lines<'a> {
    pub(crate) fn new(text: &'a str) -> Self {
        let breaks = text.match_indices('\n').map(|(i, _)| i + 1);
        let starts = std::iter::once(0).chain(breaks).collect();
        Self {
            text,
            starts,
            last: Cell::new((0, Span::new(1, 1))),
        }
    }

    /// Returns the position of the byte at `offset`, clamped to the end of the input.
    pub(crate) fn span(&self, offset: usize) -> Span {
        let offset = self.text.floor_char_boundary(offset);
        let line = self.starts.partition_point(|start| *start <= offset);
        let (from, col) = match self.last.get() {
            (last, span) if span.line == line && last <= offset => (last, span.col),
            _ => (self.starts[line - 1], 1),
        };
        let span = Span::new(line, col + self.text[from..offset].chars().count());
        self.last.set((offset, span));
        span
    }

    /// The byte offset of a position with a byte column. Both numbers start at 1.
    pub(crate) fn offset(&self, line: usize, byte_col: usize) -> usize {
        let start = self
            .starts
            .get(line.saturating_sub(1))
            .copied()
            .unwrap_or(self.text.len());
        start + byte_col.saturating_sub(1)
    }
}

/// An error in a document.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Diagnostic {
    /// The JSON pointer (RFC 6901) to the invalid value. Empty if the error concerns the whole
    /// document.
    pub pointer: String,
    /// The error's line and column, if the value was parsed from source text.
    pub span: Option<Span>,
    /// A message that describes the error and what was expected.
    pub detail: String,
    /// What is wrong, if a caller may need to know.
    pub kind: DiagnosticKind,
    /// The error's position in the module source that `pointer` refers to. The message shows the
    /// position too.
    pub source_position: Option<Span>,
}

impl Diagnostic {
    /// An error at `pointer`. A span of 0:0 means no position.
    pub fn new(pointer: impl Into<String>, span: Span, detail: impl Into<String>) -> Self {
        Self {
            pointer: pointer.into(),
            span: span.known(),
            detail: detail.into(),
            kind: DiagnosticKind::Other,
            source_position: None,
        }
    }

    /// Sets the error's kind.
    #[must_use]
    pub fn with_kind(self, kind: DiagnosticKind) -> Self {
        Self { kind, ..self }
    }

    /// Returns the position in a module's source, and the message for display after that position.
    pub fn in_source(&self) -> Option<(Span, &str)> {
        let position = self.source_position?;
        let parts = self.detail.split_once(&format!("{position}: "));
        Some((position, parts.map_or(&self.detail, |(_, rest)| rest)))
    }

    /// Returns a copy with long strings truncated.
    pub(crate) fn short(&self) -> Self {
        Self {
            pointer: shortened(&self.pointer),
            detail: shortened(&self.detail),
            span: self.span,
            kind: self.kind.clone(),
            source_position: self.source_position,
        }
    }

    /// Formats the error as `file:line:col: detail`.
    ///
    /// Without a position, the pointer is added instead: `file: detail (at /proxy/listen)`.
    pub fn render(&self, file: &str) -> String {
        match self.span {
            Some(span) => format!("{file}:{span}: {}", self.detail),
            None => format!("{file}: {self}"),
        }
    }
}

// Internal API, used by `dgate-admin` and other DGate crates.
#[doc(hidden)]
impl Diagnostic {
    /// Prepends `prefix` to the pointer, making it relative to an enclosing value.
    pub fn below(mut self, prefix: &str) -> Self {
        self.pointer.insert_str(0, prefix);
        self
    }

    /// Lets `redact` remove confidential text from the message.
    pub fn redact(&mut self, redact: impl FnOnce(&mut String)) {
        self.kind.redact_message(&mut self.detail, redact);
    }
}

impl fmt::Display for Diagnostic {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.detail)?;
        if !self.pointer.is_empty() {
            write!(f, " (at {})", self.pointer)?;
        }
        Ok(())
    }
}

/// Maximum number of errors that are reported together. The others appear after these are
/// corrected.
pub(crate) const MAX_REPORTED: usize = 100;

/// The maximum number of characters in a message or pointer, either of which may quote arbitrarily
/// long input.
const MAX_TEXT: usize = 1000;

/// Limits diagnostics for a response or log: keeps the first hundred, truncates them, and appends a
/// count of the rest.
pub fn reportable(errors: &[Diagnostic]) -> Vec<Diagnostic> {
    let mut reported: Vec<_> = errors
        .iter()
        .take(MAX_REPORTED)
        .map(Diagnostic::short)
        .collect();
    if let Some(more) = omitted_errors_text(errors.len()) {
        reported.push(Diagnostic::new("", Span::NONE, more));
    }
    reported
}

/// Returns a summary of the omitted errors, if there are any.
pub(crate) fn omitted_errors_text(errors: usize) -> Option<String> {
    match errors.checked_sub(MAX_REPORTED)? {
        0 => None,
        1 => Some("and 1 more error".to_owned()),
        more => Some(format!("and {more} more errors")),
    }
}

/// Truncates a string to a readable length.
pub fn shortened(text: impl AsRef<str>) -> String {
    let text = text.as_ref();
    match text.char_indices().nth(MAX_TEXT) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text.to_owned(),
    }
}

/// Appends a segment to a JSON pointer, escaping it according to RFC 6901.
pub fn join(pointer: &str, step: &str) -> String {
    if !step.contains(['~', '/']) {
        return [pointer, "/", step].concat();
    }
    format!("{pointer}/{}", step.replace('~', "~0").replace('/', "~1"))
}

/// Iterates over a JSON pointer's unescaped segments.
pub fn steps(pointer: &str) -> impl Iterator<Item = String> + '_ {
    pointer
        .split('/')
        .skip(1)
        .map(|step| step.replace("~1", "/").replace("~0", "~"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_count_characters() {
        let lines = Lines::new("aé\nüb\n");
        assert_eq!(lines.span(0), Span::new(1, 1));
        assert_eq!(lines.span(3), Span::new(1, 3));
        assert_eq!(lines.span(6), Span::new(2, 2));
        assert_eq!(lines.span(99), Span::new(3, 1));
        assert_eq!(lines.span(3), Span::new(1, 3));
        assert_eq!(lines.span(1), Span::new(1, 2));
        assert_eq!(lines.span(lines.offset(2, 3)), Span::new(2, 2));
    }

    #[test]
    fn formats_the_position_or_the_pointer() {
        let at = Diagnostic::new("/a", Span::new(3, 7), "wrong");
        assert_eq!(at.render("x.yaml"), "x.yaml:3:7: wrong");
        let nowhere = Diagnostic::new("/a", Span::NONE, "wrong");
        assert_eq!(nowhere.render("x.yaml"), "x.yaml: wrong (at /a)");
    }

    #[test]
    fn only_the_field_gives_a_source_position() {
        let mut error = Diagnostic::new("/source", Span::NONE, "module `a/b`: 2:9: no: x");
        assert_eq!(error.in_source(), None);
        error.source_position = Some(Span::new(2, 9));
        assert_eq!(error.in_source(), Some((Span::new(2, 9), "no: x")));
    }

    #[test]
    fn pointers_escape_their_steps() {
        let pointer = join(&join("", "a/b"), "c~1");
        assert_eq!(pointer, "/a~1b/c~01");
        assert_eq!(steps(&pointer).collect::<Vec<_>>(), ["a/b", "c~1"]);
        assert_eq!(steps("").count(), 0);
    }
}
