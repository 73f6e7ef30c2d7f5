//! Serializes the fields of tracing events and access records as JSON for the in-memory log. Also
//! records the byte ranges of filterable values, so that log queries need not parse the JSON.

use super::json::{FILTER_FIELDS, FieldPositions, escape, quote};
use crate::redaction::EventRedactor;
use dgate_core::layer::trace::access::{AccessRecord, Value};
use dgate_core::layer::trace::policy;
use std::fmt::{self, Write as _};
use std::ops::Range;
use tracing::field::{Field, Visit};

/// Maximum length of a field in bytes. Longer ones are truncated, so that a single line cannot
/// displace all others.
const MAX_FIELD_BYTES: usize = 16 << 10;

/// Formats an access record's fields in the same JSON form as an event's fields.
pub(crate) fn access_record_json(record: &AccessRecord) -> String {
    let mut fields = Fields::default();
    fields.write_string("message", AccessRecord::MESSAGE);
    record.fields(&mut |name: &'static str, value: Value<'_>| match value {
        Value::Text(text) => fields.write_string(name, &String::from_utf8_lossy(text)),
        Value::Number(number) => fields.write_literal(name, number),
        Value::Thousandths(number) => fields.write_literal(name, number as f64 / 1000.0),
        Value::Address(ip) => fields.write_literal(name, format_args!("\"{ip}\"")),
    });
    for (name, value) in record.added() {
        fields.write_literal(name, value);
    }
    fields.text
}

/// Writes fields as JSON. Dots in their names become underscores, so that the objects are flat.
#[derive(Default)]
pub(crate) struct Fields {
    pub(crate) text: String,
    pub(crate) positions: FieldPositions,
    /// The target of the event.
    pub(crate) target: &'static str,
    pub(crate) redactor: Option<EventRedactor>,
}

impl Fields {
    fn write_name(&mut self, field: &str) {
        if !self.text.is_empty() {
            self.text.push(',');
        }
        self.text.push('"');
        for (index, part) in field.split('.').enumerate() {
            if index > 0 {
                self.text.push('_');
            }
            self.text.push_str(part);
        }
        self.text.push_str("\":");
    }

    /// Writes a value whose `Display` output is valid JSON.
    fn write_literal(&mut self, field: &str, value: impl fmt::Display) {
        self.write_name(field);
        let from = self.text.len();
        // Writing to a string cannot fail.
        let _ = write!(self.text, "{value}");
        if field == "status" {
            self.positions.status = self.range_from(from);
        } else if field == "latency_ms" {
            self.positions.latency = self.range_from(from);
        }
    }

    fn write_string(&mut self, field: &str, value: &str) {
        let redacted = self
            .redactor
            .as_ref()
            .map(|redactor| redactor.redact(field, value));
        let value = redacted.as_deref().unwrap_or(value);
        self.write_name(field);
        let from = self.text.len();
        if value.len() <= MAX_FIELD_BYTES {
            quote(&mut self.text, value);
        } else {
            TruncatingWriter::quote(&mut self.text, value);
        }
        if field == "client" {
            self.positions.client = self.range_from(from);
        } else if field == "path" {
            self.positions.path = self.range_from(from);
        }
        // The first value wins, except that `service` overrides an earlier `upstream`.
        if let Some(index) = filter_index(field)
            && (field == "service" || self.positions.strings[index].is_empty())
        {
            self.positions.strings[index] = self.range_from(from);
        }
    }

    /// Returns the byte range of the value just written. Beyond 4 GiB the range is empty, so no
    /// filter matches the field.
    fn range_from(&self, from: usize) -> Range<u32> {
        match (u32::try_from(from), u32::try_from(self.text.len())) {
            (Ok(from), Ok(end)) => from..end,
            _ => 0..0,
        }
    }
}

/// The index in [`FILTER_FIELDS`] of the filter that reads this field.
fn filter_index(field: &str) -> Option<usize> {
    // Endpoint events record their service in the `upstream` field.
    let filter = if field == "upstream" {
        "service"
    } else {
        field
    };
    FILTER_FIELDS.iter().position(|name| *name == filter)
}

impl Visit for Fields {
    fn record_str(&mut self, field: &Field, value: &str) {
        // Fields with client IP addresses may be masked or omitted, depending on `log.client`.
        if !policy::needs_masking(self.target, field.name()) {
            self.write_string(field.name(), value);
        } else if let Some(address) = policy::mask_field(value) {
            self.write_string(field.name(), &address);
        }
    }

    fn record_bool(&mut self, field: &Field, value: bool) {
        self.write_literal(field.name(), value);
    }

    fn record_u64(&mut self, field: &Field, value: u64) {
        self.write_literal(field.name(), value);
    }

    fn record_i64(&mut self, field: &Field, value: i64) {
        self.write_literal(field.name(), value);
    }

    fn record_f64(&mut self, field: &Field, value: f64) {
        if value.is_finite() {
            self.write_literal(field.name(), value);
        } else {
            self.write_literal(field.name(), "null");
        }
    }

    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        // Redaction and filters need the complete string. Other values are written without an
        // intermediate copy.
        let needs_whole_text = self.redactor.is_some()
            || matches!(field.name(), "client" | "path")
            || filter_index(field.name()).is_some()
            || policy::needs_masking(self.target, field.name());
        if needs_whole_text {
            return self.record_str(field, &format!("{value:?}"));
        }
        self.write_name(field.name());
        TruncatingWriter::quote(&mut self.text, format_args!("{value:?}"));
    }
}

/// Writes the content of a JSON string up to [`MAX_FIELD_BYTES`], and counts the rest.
struct TruncatingWriter<'a> {
    out: &'a mut String,
    remaining: usize,
    omitted: usize,
}

impl<'a> TruncatingWriter<'a> {
    /// Writes a value as a JSON string, with a notice if it was truncated.
    fn quote(out: &'a mut String, value: impl fmt::Display) {
        out.push('"');
        let mut writer = Self {
            out,
            remaining: MAX_FIELD_BYTES,
            omitted: 0,
        };
        let _ = write!(writer, "{value}");
        if writer.omitted > 0 {
            let _ = write!(writer.out, "… ({} bytes more)", writer.omitted);
        }
        writer.out.push('"');
    }
}

impl fmt::Write for TruncatingWriter<'_> {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        let length = text.floor_char_boundary(self.remaining);
        escape(self.out, &text[..length]);
        if length < text.len() {
            self.remaining = 0;
            self.omitted += text.len() - length;
        } else {
            self.remaining -= length;
        }
        Ok(())
    }
}
