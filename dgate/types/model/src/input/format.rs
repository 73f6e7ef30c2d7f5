//! Parses YAML, JSON or TOML to a tree of values.

use super::diagnostic::{Diagnostic, Lines};
use super::text::normalize_newlines;
use super::tree::Node;
use std::borrow::Cow;
use std::path::Path;

/// A supported configuration file format.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    /// YAML 1.2, core schema.
    Yaml,
    /// JSON (RFC 8259).
    Json,
    /// TOML 1.1.
    Toml,
}

impl Format {
    /// Detects the format from a file's extension: `yaml`, `yml`, `json` or `toml`.
    pub fn from_path(path: &Path) -> Option<Self> {
        match path.extension()?.to_str()?.to_ascii_lowercase().as_str() {
            "yaml" | "yml" => Some(Self::Yaml),
            "json" => Some(Self::Json),
            "toml" => Some(Self::Toml),
            _ => None,
        }
    }
}

/// Parses a YAML, JSON or TOML string into a tree with source positions.
///
/// # Errors
/// Returns the first syntax error, or all duplicate keys and values that JSON cannot represent.
/// Empty YAML input parses as null.
pub fn parse(text: &str, format: Format) -> Result<Node, Vec<Diagnostic>> {
    let text = &*normalize(text, format)?;
    let parsed = match format {
        Format::Yaml => super::yaml::parse(text),
        Format::Json => super::json::parse(text),
        Format::Toml => super::toml::parse(text),
    };
    parsed.map_err(|errors| with_likely_cause(errors, text, format))
}

/// Like [`parse`] for JSON, but streams the items of `documents` to `sink`.
pub(crate) fn parse_json_into(
    text: &str,
    sink: super::tree::Sink<'_>,
) -> Result<Node, Vec<Diagnostic>> {
    super::json::parse_into(&normalize(text, Format::Json)?, Some(sink))
}

/// Like [`parse`], but accepts multiple YAML documents. Items of `documents` may be streamed to
/// `sink` instead of added to the tree.
pub(crate) fn parse_all(
    text: &str,
    format: Format,
    sink: super::tree::Sink<'_>,
) -> Result<Vec<Node>, Vec<Diagnostic>> {
    let text = &*normalize(text, format)?;
    // JSON from a pipe has no extension, and the YAML parser would keep all its tokens in memory.
    let is_json = || text.trim_start().starts_with('{') && super::json::check(text).is_ok();
    let parsed = match format {
        Format::Yaml if !is_json() => super::yaml::parse_all(text, sink),
        Format::Yaml | Format::Json => {
            super::json::parse_into(text, Some(sink)).map(|document| vec![document])
        }
        Format::Toml => super::toml::parse(text).map(|document| vec![document]),
    };
    parsed.map_err(|errors| with_likely_cause(errors, text, format))
}

/// Normalizes the line endings. A byte order mark at the start of a later line is an error, because
/// it would become an invisible part of a key.
fn normalize(text: &str, format: Format) -> Result<Cow<'_, str>, Vec<Diagnostic>> {
    let text = text.strip_prefix('\u{feff}').unwrap_or(text);
    // TOML keeps CRLF in multi-line strings, which may be secrets.
    let text = normalize_newlines(text, format == Format::Toml);
    if let Some(line_end) = text.find("\n\u{feff}") {
        let span = Lines::new(&text).span(line_end + 1);
        let detail = "the line starts with a byte order mark (U+FEFF), perhaps from joining files: remove it";
        return Err(vec![Diagnostic::new("", span, detail)]);
    }
    Ok(text)
}

fn with_likely_cause(mut errors: Vec<Diagnostic>, text: &str, format: Format) -> Vec<Diagnostic> {
    if let [error] = errors.as_mut_slice()
        && error.pointer.is_empty()
        && let Some(span) = error.span
        && let Some(cause) = likely_cause(text, format, span.line)
    {
        error.detail = format!("{}; {cause}", error.detail);
    }
    errors
}

/// Looks for common copy-and-paste artifacts at a syntax error. The previous line is checked too,
/// because the YAML parser can report errors one line late.
fn likely_cause(text: &str, format: Format, line: usize) -> Option<String> {
    let numbered = (1_usize..).zip(text.lines());
    let mut nearby_lines = numbered.take(line).skip(line.saturating_sub(2));
    nearby_lines.find_map(|(number, text)| {
        let start = text.trim_start();
        let cause = if text.contains('\0') {
            "has a NUL byte, perhaps from UTF-16: save the whole file as UTF-8"
        } else if text.starts_with("```") {
            "is a Markdown code fence: remove it"
        } else if format == Format::Json && start.starts_with(['/', '#']) {
            "is a comment, and JSON has no comments: remove it"
        } else if text.contains('\u{a0}') && !start.starts_with('#') {
            "has a no-break space (U+00A0): replace it with a space"
        } else {
            return None;
        };
        Some(format!("line {number} {cause}"))
    })
}
