//! Forwards the events logged to stderr to the OTLP exporter. Access records are exported by the
//! [queue](super::queue) instead.

use super::record::{FieldValue, Record};
use crate::otlp::logs::{self, Field};
use std::time::SystemTime;
use tracing::{Event, Subscriber};
use tracing_subscriber::Layer;
use tracing_subscriber::layer::Context;

pub(super) struct ExportLayer;

impl<S: Subscriber> Layer<S> for ExportLayer {
    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        let meta = event.metadata();
        if !logs::should_export(meta) {
            return;
        }
        let time = SystemTime::now();
        let mut record = Record::new(time, *meta.level(), meta.target());
        record.add_event(event);
        let fields = record
            .fields
            .iter()
            .map(|(name, item)| (*name, to_field(item)));
        logs::event(time, meta, fields);
    }
}

fn to_field<'a>(item: &'a FieldValue<'_>) -> Field<'a> {
    match item {
        FieldValue::Quoted(text) | FieldValue::Bare(text) => Field::Text(text),
        FieldValue::Literal(text) => parse_literal(text),
    }
}

fn parse_literal(text: &str) -> Field<'_> {
    if let Ok(number) = text.parse() {
        return Field::Int(number);
    }
    if let Ok(number) = text.parse() {
        return Field::Double(number);
    }
    if let Ok(flag) = text.parse() {
        return Field::Bool(flag);
    }
    Field::Text(text)
}
