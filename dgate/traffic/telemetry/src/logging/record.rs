//! A format-independent representation of a log record.

use dgate_core::layer::trace::access::{AccessRecord, Value};
use std::borrow::Cow;
use std::time::SystemTime;
use time::OffsetDateTime;
use tracing::Level;

pub(super) struct Record<'a> {
    time: SystemTime,
    pub(super) level: Level,
    pub(super) target: &'a str,
    /// The enclosing `tracing` spans, formatted for text output.
    pub(super) spans: String,
    pub(super) fields: Vec<(&'a str, FieldValue<'a>)>,
}

/// The value of a field.
pub(super) enum FieldValue<'a> {
    /// A string that is quoted in all formats.
    Quoted(Cow<'a, str>),
    /// A string that is quoted only in JSON.
    Bare(Cow<'a, str>),
    /// A number or a boolean.
    Literal(String),
}

impl FieldValue<'_> {
    pub(super) fn text(&self) -> &str {
        match self {
            Self::Quoted(text) | Self::Bare(text) => text,
            Self::Literal(text) => text,
        }
    }
}

impl<'a> Record<'a> {
    pub(super) fn new(time: SystemTime, level: Level, target: &'a str) -> Self {
        Self {
            time,
            level,
            target,
            spans: String::new(),
            fields: Vec::with_capacity(24),
        }
    }

    pub(super) fn from_access(time: SystemTime, access: &'a AccessRecord) -> Self {
        let mut record = Self::new(time, Level::INFO, "dgate::access");
        record.add("message", FieldValue::Bare(AccessRecord::MESSAGE.into()));
        access.fields(&mut |name: &'static str, value: Value<'_>| {
            let item = match value {
                Value::Text(text) => {
                    FieldValue::Quoted(String::from_utf8_lossy(text).into_owned().into())
                }
                Value::Number(number) => FieldValue::Literal(number.to_string()),
                Value::Thousandths(number) => {
                    FieldValue::Literal(format!("{:?}", number as f64 / 1e3))
                }
                Value::Address(ip) => FieldValue::Bare(ip.to_string().into()),
            };
            record.add(name, item);
        });
        for (name, value) in access.added() {
            let item = match value.as_str() {
                Some(text) => FieldValue::Quoted(text.into()),
                None => FieldValue::Literal(value.to_string()),
            };
            record.add(name, item);
        }
        record
    }

    pub(super) fn add(&mut self, name: &'a str, item: FieldValue<'a>) {
        self.fields.push((name, item));
    }

    /// The time in UTC, with microseconds.
    pub(super) fn timestamp(&self) -> String {
        let time = OffsetDateTime::from(self.time);
        let (hour, minute, second, micros) = time.to_hms_micro();
        let date = time.date();
        format!("{date}T{hour:02}:{minute:02}:{second:02}.{micros:06}Z")
    }

    /// The severity name that log collectors expect. Without it, some treat all stderr output as
    /// errors.
    pub(super) fn severity(&self) -> &'static str {
        match self.level {
            Level::ERROR => "ERROR",
            Level::WARN => "WARNING",
            Level::INFO => "INFO",
            _ => "DEBUG",
        }
    }
}
