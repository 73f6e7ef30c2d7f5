//! The compact log format used by `dgate dev`. It shortens lines and prints each exception once,
//! with a source excerpt.
//!
//! Only stderr is shortened. `dgate logs` and the exporters get the whole records.

use super::escape::{self, EscapeMode};
use super::line::Style;
use super::record::{FieldValue, Record};
use dgate_core::ErrorKind;
use parking_lot::Mutex;
use std::borrow::Cow;
use std::collections::VecDeque;
use tracing::Level;

/// A callback that resolves a module's name and its stack trace to a source excerpt.
pub type SourceLines = Box<dyn Fn(&str, &str) -> Option<SourceExcerpt> + Send + Sync>;

/// A source location and the surrounding code.
pub struct SourceExcerpt {
    /// The file, line and column, such as `shop.ts:2:9`.
    pub position: String,
    /// The surrounding lines, formatted for a terminal.
    pub lines: String,
    /// The exception, with the project's paths in its stack trace.
    pub trace: String,
}

const MODULE_TARGET: &str = "dgate::module";
const FAILURE_TARGET: &str = "dgate_core::layer::trace";
const ACCESS_TARGET: &str = "dgate::access";

/// Fields that help correlate production traffic but are noise during local development.
#[rustfmt::skip]
const OMITTED_FIELDS: &[&str] = &[
    "attempt", "attempts", "bytes", "client", "error.source", "exchange.id", "host", "protocol", "request_bytes",
    "revision", "scheme", "trace_id", "user_agent",
];

/// Maximum length of an exception line, because a message may quote an entire response.
const MAX_EXCEPTION_LINE_BYTES: usize = 200;
const MAX_EXCEPTION_LINES: usize = 200;

/// Appends the short form of a record.
pub(super) fn write(
    style: Style,
    out: &mut Vec<u8>,
    mut record: Record<'_>,
    source_lines: Option<&SourceLines>,
) {
    if [MODULE_TARGET, FAILURE_TARGET, ACCESS_TARGET].contains(&record.target) {
        record.fields.retain(|(name, value)| {
            let is_default = *name == "namespace" && value.text() == "default";
            !is_default && !OMITTED_FIELDS.contains(name)
        });
    }
    let message = field(&record, "message").to_owned();
    let is_exception = record.target == MODULE_TARGET
        && record.level <= Level::WARN
        && message.contains("\n    at ");
    if !is_exception {
        style.write(out, &record);
        return;
    }
    let excerpt = source_lines.and_then(|find| find(field(&record, "module"), &message));
    let message = excerpt.as_ref().map_or(&message, |excerpt| &excerpt.trace);
    // Attach the fields to the first line to keep the stack frames readable.
    let mut lines = message.lines().map(shortened);
    let mut first = lines.next().unwrap_or_default().into_owned();
    if let Some(excerpt) = &excerpt {
        first = format!("{}: {first}", excerpt.position);
    }
    record.fields.retain(|(name, _)| *name != "message");
    record
        .fields
        .insert(0, ("message", FieldValue::Bare(first.into())));
    style.write(out, &record);
    if let Some(excerpt) = &excerpt {
        out.extend_from_slice(excerpt.lines.as_bytes());
        out.push(b'\n');
    }
    for line in lines.take(MAX_EXCEPTION_LINES) {
        out.extend_from_slice(b"    ");
        // The line is already shortened. The larger limit leaves room for escape sequences.
        escape::text(out, &line, EscapeMode::Bare, 8 * MAX_EXCEPTION_LINE_BYTES);
        out.push(b'\n');
    }
}

/// The IDs of the most recent requests for which a module logged an error.
#[derive(Default)]
pub(super) struct ModuleFailures(Mutex<VecDeque<String>>);

impl ModuleFailures {
    const CAPACITY: usize = 64;

    /// Remembers module errors, and returns whether the record is a request failure that repeats
    /// one of them.
    pub(super) fn is_repeated_by(&self, record: &Record<'_>) -> bool {
        let request_id = field(record, "exchange.id");
        if record.target == MODULE_TARGET && record.level == Level::ERROR {
            let mut logged = self.0.lock();
            logged.push_front(request_id.to_owned());
            logged.truncate(Self::CAPACITY);
        }
        let module_codes = [ErrorKind::Module.code(), ErrorKind::ModuleLimit.code()];
        // The record of a truncated body has no `error.source`, and is always shown.
        record.target == FAILURE_TARGET
            && module_codes.contains(&field(record, "error.kind"))
            && !field(record, "error.source").is_empty()
            && self.0.lock().iter().any(|id| id == request_id)
    }
}

fn field<'a>(record: &'a Record<'_>, name: &str) -> &'a str {
    let found = record
        .fields
        .iter()
        .find(|(field_name, _)| *field_name == name);
    found.map_or("", |(_, value)| value.text())
}

fn shortened(line: &str) -> Cow<'_, str> {
    match line.split_at(line.floor_char_boundary(MAX_EXCEPTION_LINE_BYTES)) {
        (_, "") => line.into(),
        (start, rest) => format!("{start}… ({} bytes more)", rest.len()).into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::SystemTime;

    fn record<'a>(target: &'a str, request_id: &'a str, code: &'a str) -> Record<'a> {
        let mut record = Record::new(SystemTime::UNIX_EPOCH, Level::ERROR, target);
        for (name, value) in [
            ("exchange.id", request_id),
            ("error.kind", code),
            ("error.source", "module"),
        ] {
            record.fields.push((name, FieldValue::Bare(value.into())));
        }
        record
    }

    #[test]
    fn a_failure_is_omitted_only_if_its_module_logged_an_error() {
        let failures = ModuleFailures::default();
        assert!(!failures.is_repeated_by(&record(MODULE_TARGET, "a", "")));
        assert!(failures.is_repeated_by(&record(FAILURE_TARGET, "a", "module_error")));
        assert!(!failures.is_repeated_by(&record(FAILURE_TARGET, "a", "upstream_timeout")));
        // A native plugin fails with the same code, but logs nothing itself.
        assert!(!failures.is_repeated_by(&record(FAILURE_TARGET, "b", "module_error")));
    }
}
