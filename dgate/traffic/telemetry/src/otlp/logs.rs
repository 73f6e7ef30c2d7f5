//! Encodes log records for OTLP. The export queue is a static because logging is process-wide.
//!
//! Attributes are encoded directly, because building `KeyValue` messages would take two allocations
//! per field per request.

use super::message::{BATCH_BYTES, Batch, ITEMS, append, begin_field, field_size, nanos};
use super::proto::{AnyValue, LogRecord, Scalar, SeverityNumber};
use super::queue::{Item, Queue};
use arc_swap::ArcSwapOption;
use dgate_core::layer::trace::access::{AccessRecord, Text, Value};
use prost::Message;
use std::sync::Arc;
use std::time::SystemTime;
use tracing::{Level, Metadata};

/// Maximum length of a string in bytes. This also bounds the size of a large record with 32 fields.
const MAX_TEXT_BYTES: usize = 16 << 10;
/// Protobuf field numbers in `LogRecord`, `KeyValue` and `AnyValue`.
const BODY: u8 = 5;
const ATTRIBUTES: u8 = 6;
const KEY: u8 = 1;
const VALUE: u8 = 2;
const STRING: u8 = 1;

static QUEUE: ArcSwapOption<Queue<Batch>> = ArcSwapOption::const_empty();

tokio::task_local! {
    /// Marks the exporter's own tasks.
    pub(super) static EXPORTING: ();
}

/// The value of a field.
#[derive(Clone, Copy)]
pub(crate) enum Field<'a> {
    Text(&'a str),
    Int(i64),
    Double(f64),
    Bool(bool),
}

/// Enables or disables log export to this queue. Disabling does not affect another gateway's queue
/// in the same process.
pub(super) fn set_export_enabled(queue: &Arc<Queue<Batch>>, is_enabled: bool) {
    if is_enabled {
        QUEUE.store(Some(queue.clone()))
    } else {
        drop(QUEUE.compare_and_swap(&Some(queue.clone()), None))
    }
}

/// Whether to export an event. Events that exporting itself can cause are excluded to prevent a
/// feedback loop.
pub(crate) fn should_export(event: &Metadata<'_>) -> bool {
    // HTTP/2, TLS and DNS libraries log from their own tasks, where `EXPORTING` is not set.
    let is_library_debug = *event.level() > Level::INFO && !event.target().starts_with("dgate");
    QUEUE.load().is_some() && !is_library_debug && EXPORTING.try_with(|_| ()).is_err()
}

/// Exports a `tracing` event.
pub(crate) fn event<'a>(
    time: SystemTime,
    event: &Metadata<'_>,
    fields: impl Iterator<Item = (&'static str, Field<'a>)>,
) {
    let queue = QUEUE.load();
    let Some(queue) = &*queue else { return };
    let mut batch = Batch::default();
    let mut record = RecordEncoder::default();
    record.begin(time, *event.level());
    record.add_attribute("dgate.", "target", Field::Text(event.target()));
    for (name, value) in fields {
        record.add_field(name, value);
    }
    record.end(&mut batch);
    queue.push(batch);
}

/// Exports access records.
pub(crate) fn access<'a>(records: impl Iterator<Item = (SystemTime, &'a AccessRecord)>) {
    let queue = QUEUE.load();
    let Some(queue) = &*queue else { return };
    let mut batch = Batch::default();
    let mut record = RecordEncoder::default();
    for (time, access) in records {
        record.begin(time, Level::INFO);
        record.add_access_record(access);
        record.end(&mut batch);
        if batch.bytes.len() >= BATCH_BYTES / 4 {
            queue.push(std::mem::take(&mut batch));
        }
    }
    if batch.count > 0 {
        queue.push(batch);
    }
}

impl Item for Batch {
    fn memory_bytes(&self) -> usize {
        size_of::<Self>() + self.bytes.capacity()
    }

    fn count(&self) -> u64 {
        self.count
    }

    fn add_to(self, batch: &mut Batch) {
        batch.bytes.extend_from_slice(&self.bytes);
        batch.count += self.count;
    }
}

/// Encodes one log record at a time, reusing its buffers.
#[derive(Default)]
struct RecordEncoder {
    /// The record's timestamps, severity and trace context.
    head: LogRecord,
    /// The encoded body and attributes.
    encoded: Vec<u8>,
}

impl RecordEncoder {
    fn begin(&mut self, time: SystemTime, level: Level) {
        let severity = match level {
            Level::ERROR => SeverityNumber::Error,
            Level::WARN => SeverityNumber::Warn,
            Level::INFO => SeverityNumber::Info,
            Level::DEBUG => SeverityNumber::Debug,
            _ => SeverityNumber::Trace,
        };
        let head = &mut self.head;
        head.time_unix_nano = nanos(time);
        head.observed_time_unix_nano = head.time_unix_nano;
        head.severity_number = severity as i32;
        level.as_str().clone_into(&mut head.severity_text);
        head.flags = 0;
        head.trace_id.clear();
        head.span_id.clear();
        self.encoded.clear();
    }

    fn end(&mut self, batch: &mut Batch) {
        append(&mut self.encoded, &self.head);
        begin_field(&mut batch.bytes, ITEMS, self.encoded.len());
        batch.bytes.extend_from_slice(&self.encoded);
        batch.count += 1;
    }

    fn add_access_record(&mut self, access: &AccessRecord) {
        // Use a request summary as the body, because backends display it and all access records
        // have the same message.
        let text = |which| access.text(which).unwrap_or_default();
        let mut status = itoa::Buffer::new();
        let status = status.format(access.status());
        let summary = [&*text(Text::Method), &text(Text::Path), status].join(" ");
        self.add_field("message", Field::Text(summary.trim_start()));
        self.add_attribute("dgate.", "target", Field::Text("dgate::access"));
        access.fields(&mut |name: &'static str, value: Value<'_>| match value {
            Value::Text(text) => match str::from_utf8(text) {
                Ok(text) => self.add_request_field(name, Field::Text(text)),
                Err(_) => self.add_request_field(name, Field::Text(&String::from_utf8_lossy(text))),
            },
            Value::Number(number) => self.add_request_field(name, Field::Int(number.cast_signed())),
            Value::Thousandths(number) => self.add_field(name, Field::Double(number as f64 / 1e3)),
            Value::Address(ip) => self.add_field(name, Field::Text(&ip.to_string())),
        });
        for (name, value) in access.added() {
            let field = match value {
                serde_json::Value::String(text) => Field::Text(text),
                serde_json::Value::Bool(flag) => Field::Bool(*flag),
                number => match number.as_i64() {
                    Some(whole) => Field::Int(whole),
                    None => Field::Double(number.as_f64().unwrap_or_default()),
                },
            };
            self.add_attribute("dgate.", name, field);
        }
    }

    /// Adds a field of an access record. In other records, these names can have other meanings.
    fn add_request_field(&mut self, name: &str, value: Field<'_>) {
        let (key, value) = match (name, value) {
            ("method", _) => ("http.request.method", value),
            ("scheme", _) => ("url.scheme", value),
            ("path", _) => ("url.path", value),
            ("status", _) => ("http.response.status_code", value),
            ("bytes", _) => ("http.response.body.size", value),
            ("request_bytes", _) => ("http.request.body.size", value),
            ("user_agent", _) => ("user_agent.original", value),
            ("protocol", Field::Text(text)) => {
                let version = match text {
                    "HTTP/2.0" => "2",
                    _ => text.strip_prefix("HTTP/").unwrap_or(text),
                };
                ("network.protocol.version", Field::Text(version))
            }
            ("host", Field::Text(text)) => {
                let mut host = text;
                if let Some((name, port)) = text.rsplit_once(':')
                    && let Ok(port) = port.parse::<u16>()
                {
                    self.add_attribute("", "server.port", Field::Int(port.into()));
                    host = name;
                }
                ("server.address", Field::Text(host.trim_matches(['[', ']'])))
            }
            _ => return self.add_field(name, value),
        };
        self.add_attribute("", key, value);
    }

    /// Adds a log field as the record's body, its trace context or an attribute, depending on
    /// `name`.
    fn add_field(&mut self, name: &str, value: Field<'_>) {
        match (name, value) {
            ("message", _) => write_any_value(&mut self.encoded, BODY, value),
            ("trace_id", Field::Text(hex)) => set_id(&mut self.head.trace_id, hex, 16),
            ("span_id", Field::Text(hex)) => {
                set_id(&mut self.head.span_id, hex, 8);
                // Set the W3C `sampled` flag, because only sampled requests have a span.
                self.head.flags = 1;
            }
            ("client", _) => self.add_attribute("", "client.address", value),
            ("error.kind", _) => self.add_attribute("", "error.type", value),
            _ => self.add_attribute("dgate.", name, value),
        }
    }

    fn add_attribute(&mut self, prefix: &str, name: &str, value: Field<'_>) {
        let out = &mut self.encoded;
        let key = prefix.len() + name.len();
        begin_field(out, ATTRIBUTES, field_size(key) + field_size(value.size()));
        begin_field(out, KEY, key);
        out.extend_from_slice(prefix.as_bytes());
        out.extend_from_slice(name.as_bytes());
        write_any_value(out, VALUE, value);
    }
}

/// How a value is encoded.
enum Encoding<'a> {
    /// A truncated string, encoded directly because an `AnyValue` would require a copy.
    Text(&'a str),
    Message(AnyValue),
}

impl<'a> Field<'a> {
    fn encoding(self) -> Encoding<'a> {
        let value = match self {
            Self::Text(text) => {
                return Encoding::Text(&text[..text.floor_char_boundary(MAX_TEXT_BYTES)]);
            }
            Self::Int(number) => Scalar::Int(number),
            Self::Double(number) => Scalar::Double(number),
            Self::Bool(flag) => Scalar::Bool(flag),
        };
        Encoding::Message(AnyValue { value: Some(value) })
    }

    /// The encoded size of the value as an `AnyValue`.
    fn size(self) -> usize {
        match self.encoding() {
            Encoding::Text(text) => field_size(text.len()),
            Encoding::Message(message) => message.encoded_len(),
        }
    }
}

/// Writes a field of the type `AnyValue`.
fn write_any_value(out: &mut Vec<u8>, number: u8, value: Field<'_>) {
    begin_field(out, number, value.size());
    match value.encoding() {
        Encoding::Text(text) => {
            begin_field(out, STRING, text.len());
            out.extend_from_slice(text.as_bytes());
        }
        Encoding::Message(message) => append(out, &message),
    }
}

/// Decodes a hex ID of `size` bytes, or clears `id` if it is invalid. Collectors reject an entire
/// request if an ID has the wrong size.
fn set_id(id: &mut Vec<u8>, hex: &str, size: usize) {
    id.resize(size, 0);
    if hex.len() != size * 2
        || data_encoding::HEXLOWER
            .decode_mut(hex.as_bytes(), id)
            .is_err()
    {
        id.clear();
    }
}
