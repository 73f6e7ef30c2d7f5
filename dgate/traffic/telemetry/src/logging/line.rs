//! Writes a [`Record`] as one line of limited size.

use super::ecs;
use super::escape::{self, EscapeMode};
use super::record::{FieldValue, Record};
use dgate_model::config::LogFormat;
use std::io::Write;
use tracing::Level;

/// Maximum size of a line. rsyslog truncates messages at 8096 bytes, including its own header.
const MAX_LINE_BYTES: usize = 7936;

/// Log line formatting options.
#[derive(Clone, Copy)]
pub(super) struct Style {
    pub(super) format: LogFormat,
    /// Whether the output is interactive, which allows multi-line messages.
    pub(super) terminal: bool,
    pub(super) color: bool,
    /// Whether to use the compact `dgate dev` format.
    pub(super) is_compact: bool,
}

impl Style {
    /// The style for a file or a pipe.
    pub(super) fn plain(format: LogFormat) -> Self {
        Self {
            format,
            terminal: false,
            color: false,
            is_compact: false,
        }
    }

    /// Appends a line. If it is too long, the longest strings are truncated, which preserves all
    /// fields and keeps JSON valid.
    pub(super) fn write(self, out: &mut Vec<u8>, record: &Record<'_>) {
        let start = out.len();
        let mut max_bytes = MAX_LINE_BYTES;
        loop {
            #[deny(clippy::wildcard_enum_match_arm)]
            match self.format {
                LogFormat::Json => json(out, record, max_bytes),
                LogFormat::Ecs => ecs::write(out, record, max_bytes),
                LogFormat::Text | LogFormat::Combined => self.text(out, record, max_bytes),
                _ => self.text(out, record, max_bytes),
            }
            out.push(b'\n');
            let size = out.len() - start;
            if size <= MAX_LINE_BYTES || max_bytes == 0 {
                return;
            }
            out.truncate(start);
            // Lower the per-string limit by the excess plus a 16-byte margin, but by at most a
            // quarter per iteration, because several strings may contribute to the excess.
            max_bytes = max_bytes
                .saturating_sub(size - MAX_LINE_BYTES + 16)
                .max(max_bytes * 3 / 4);
        }
    }

    fn text(self, out: &mut Vec<u8>, record: &Record<'_>, max_bytes: usize) {
        let time = record.timestamp();
        let level = record.level.as_str();
        let target = record.target;
        let level_color = match record.level {
            Level::ERROR => "\x1b[31m",
            Level::WARN => "\x1b[33m",
            Level::INFO => "\x1b[32m",
            _ => "\x1b[34m",
        };
        let (level_color, dim, reset) = if self.color {
            (level_color, "\x1b[2m", "\x1b[0m")
        } else {
            ("", "", "")
        };
        // Writing to a vector cannot fail.
        _ = write!(out, "{dim}{time}{reset} {level_color}{level:>5}{reset} ");
        escape::text(out, &record.spans, EscapeMode::Bare, max_bytes);
        _ = write!(out, "{dim}{target}:{reset}");
        let bare = if self.terminal {
            EscapeMode::Indented
        } else {
            EscapeMode::Bare
        };
        for (name, item) in &record.fields {
            out.push(b' ');
            if *name != "message" {
                _ = write!(out, "{dim}{name}={reset}");
            }
            match item {
                FieldValue::Quoted(text) if *name != "message" => {
                    out.push(b'"');
                    escape::text(out, text, EscapeMode::Quoted, max_bytes);
                    out.push(b'"');
                }
                FieldValue::Quoted(text) | FieldValue::Bare(text) => {
                    escape::text(out, text, bare, max_bytes)
                }
                FieldValue::Literal(text) => out.extend_from_slice(text.as_bytes()),
            }
        }
    }
}

fn json(out: &mut Vec<u8>, record: &Record<'_>, max_bytes: usize) {
    let time = record.timestamp();
    let level = record.level;
    let severity = record.severity();
    _ = write!(
        out,
        r#"{{"timestamp":"{time}","level":"{level}","severity":"{severity}""#
    );
    let target = ("target", FieldValue::Bare(record.target.into()));
    for (name, item) in record.fields.iter().chain([&target]) {
        out.extend_from_slice(b",\"");
        escape::text(out, name, EscapeMode::Json, MAX_LINE_BYTES);
        out.extend_from_slice(b"\":");
        escape::json(out, item, max_bytes);
    }
    out.push(b'}');
}
