//! Formats `tracing` events as log lines. The built-in `tracing_subscriber` formatters neither
//! limit line length nor escape line breaks.

use super::brief::{self, ModuleFailures, SourceLines};
use super::line::Style;
use super::record::{FieldValue, Record};
use crate::redaction::EventRedactor;
use dgate_core::layer::trace::policy;
use std::borrow::Cow;
use std::fmt::{self, Write as _};
use std::time::SystemTime;
use tracing::field::{Field, Visit};
use tracing::{Event, Subscriber};
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::{FmtContext, FormatEvent, FormatFields, FormattedFields};
use tracing_subscriber::registry::LookupSpan;

pub(super) struct EventFormat {
    pub(super) style: Style,
    pub(super) source_lines: Option<SourceLines>,
    pub(super) module_failures: ModuleFailures,
}

impl<S, N> FormatEvent<S, N> for EventFormat
where
    S: Subscriber + for<'a> LookupSpan<'a>,
    N: for<'a> FormatFields<'a> + 'static,
{
    fn format_event(
        &self,
        ctx: &FmtContext<'_, S, N>,
        mut writer: Writer<'_>,
        event: &Event<'_>,
    ) -> fmt::Result {
        let meta = event.metadata();
        let mut record = Record::new(SystemTime::now(), *meta.level(), meta.target());
        for span in ctx.event_scope().into_iter().flat_map(|it| it.from_root()) {
            record.spans.push_str(span.name());
            match span.extensions().get::<FormattedFields<N>>() {
                Some(fields) if !fields.is_empty() => write!(record.spans, "{{{fields}}}: ")?,
                _ => record.spans.push_str(": "),
            }
        }
        record.add_event(event);
        let mut line = Vec::with_capacity(512);
        if self.style.is_compact {
            if self.module_failures.is_repeated_by(&record) {
                return Ok(());
            }
            brief::write(self.style, &mut line, record, self.source_lines.as_ref());
        } else {
            self.style.write(&mut line, &record);
        }
        writer.write_str(&String::from_utf8_lossy(&line))
    }
}

impl Record<'_> {
    /// Adds an event's fields and redacts plugin secrets.
    pub(super) fn add_event(&mut self, event: &Event<'_>) {
        event.record(self);
        let Some(redactor) = EventRedactor::from_event(event) else {
            return;
        };
        self.spans = redactor.redact("spans", &self.spans).into_owned();
        for (name, value) in &mut self.fields {
            if let FieldValue::Quoted(text) | FieldValue::Bare(text) = value
                && let Cow::Owned(redacted) = redactor.redact(name, text)
            {
                *text = redacted.into();
            }
        }
    }

    /// Masks or omits client IP addresses according to `log.client`.
    fn redact(&self, field: &Field, text: String) -> Option<String> {
        if policy::needs_masking(self.target, field.name()) {
            policy::mask_field(&text)
        } else {
            Some(text)
        }
    }
}

impl Visit for Record<'_> {
    fn record_str(&mut self, field: &Field, value: &str) {
        if let Some(text) = self.redact(field, value.to_owned()) {
            self.add(field.name(), FieldValue::Quoted(text.into()));
        }
    }

    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        if let Some(text) = self.redact(field, format!("{value:?}")) {
            self.add(field.name(), FieldValue::Bare(text.into()));
        }
    }

    fn record_bool(&mut self, field: &Field, value: bool) {
        self.add(field.name(), FieldValue::Literal(value.to_string()));
    }

    fn record_u64(&mut self, field: &Field, value: u64) {
        self.add(field.name(), FieldValue::Literal(value.to_string()));
    }

    fn record_i64(&mut self, field: &Field, value: i64) {
        self.add(field.name(), FieldValue::Literal(value.to_string()));
    }

    fn record_f64(&mut self, field: &Field, value: f64) {
        let text = if value.is_finite() {
            format!("{value:?}")
        } else {
            "null".to_owned()
        };
        self.add(field.name(), FieldValue::Literal(text));
    }
}
