//! Writes a [`Record`] with the nested fields of the Elastic Common Schema
//! (<https://www.elastic.co/guide/en/ecs/8.11/>).
//!
//! A field is mapped to an ECS name only if its value has the required type, because Elasticsearch
//! would otherwise reject the entire record. All other fields go in the `dgate` object, with dots
//! replaced by underscores.

use super::escape::{self, EscapeMode};
use super::record::{FieldValue, Record};
use std::borrow::Cow;
use std::net::IpAddr;

const VERSION: &str = "8.11.0";

/// Writes the record as a JSON object, truncating each string to `max_bytes`.
pub(super) fn write(out: &mut Vec<u8>, record: &Record<'_>, max_bytes: usize) {
    let has_field = |field_name: &str| record.fields.iter().any(|(name, _)| *name == field_name);
    let is_request = has_field("method") || has_field("status");
    let has_error = has_field("error");
    let level = record.level.as_str().to_ascii_lowercase();
    let mut fields: Vec<(Cow<'_, str>, FieldValue<'_>)> = vec![
        (
            "@timestamp".into(),
            FieldValue::Bare(record.timestamp().into()),
        ),
        ("ecs.version".into(), FieldValue::Bare(VERSION.into())),
        ("log.level".into(), FieldValue::Bare(level.into())),
        ("log.logger".into(), FieldValue::Bare(record.target.into())),
        (
            "severity".into(),
            FieldValue::Bare(record.severity().into()),
        ),
    ];
    for (name, item) in &record.fields {
        fields.push(match ecs_field(name, item, is_request, has_error) {
            Some((path, item)) => (path.into(), item),
            None => {
                let path = format!("dgate.{}", name.replace('.', "_"));
                (path.into(), borrowed(item))
            }
        });
    }
    // Sorting makes the fields of each nested object adjacent.
    fields.sort_by(|a, b| a.0.cmp(&b.0));
    write_nested(out, &fields, max_bytes);
}

/// Writes fields that are sorted by their paths as one object. Each dot in a path opens a nested
/// object.
fn write_nested(out: &mut Vec<u8>, fields: &[(Cow<'_, str>, FieldValue<'_>)], max_bytes: usize) {
    let mut open_objects: Vec<&str> = Vec::new();
    out.push(b'{');
    for (index, (path, item)) in fields.iter().enumerate() {
        let parts = path.split('.');
        let common_depth = open_objects
            .iter()
            .zip(parts.clone())
            .take_while(|(a, b)| *a == b);
        let common_depth = common_depth.count();
        out.extend(open_objects.drain(common_depth..).map(|_| b'}'));
        if index > 0 {
            out.push(b',');
        }
        let mut parts = parts.skip(common_depth).peekable();
        while let Some(part) = parts.next() {
            out.push(b'"');
            // A byte expands to at most six (`\u0000`), so a key is never truncated.
            escape::text(out, part, EscapeMode::Json, part.len() * 6);
            out.extend_from_slice(b"\":");
            if parts.peek().is_some() {
                out.push(b'{');
                open_objects.push(part);
            }
        }
        escape::json(out, item, max_bytes);
    }
    out.extend(std::iter::repeat_n(b'}', open_objects.len() + 1));
}

/// Maps a field to its ECS name and value. Some mappings apply only to requests: elsewhere, `path`
/// is a file path.
fn ecs_field<'a>(
    name: &str,
    item: &'a FieldValue<'_>,
    is_request: bool,
    has_error: bool,
) -> Option<(&'static str, FieldValue<'a>)> {
    let text: &str = match item {
        FieldValue::Quoted(text) | FieldValue::Bare(text) => text,
        FieldValue::Literal(number) => {
            let path = match name {
                "status" => "http.response.status_code",
                "bytes" if is_request => "http.response.body.bytes",
                "request_bytes" => "http.request.body.bytes",
                "latency_ms" => {
                    let nanos = (number.parse::<f64>().ok()? * 1e6).round() as u64;
                    return Some(("event.duration", FieldValue::Literal(nanos.to_string())));
                }
                _ => return None,
            };
            return Some((path, borrowed(item)));
        }
    };
    let (path, text) = match name {
        "message" => ("message", text),
        "client" if text.parse::<IpAddr>().is_ok() => ("client.ip", text),
        "peer" => ("source.address", text),
        "exchange.id" => ("http.request.id", text),
        "trace_id" => ("trace.id", text),
        "span_id" => ("span.id", text),
        "method" => ("http.request.method", text),
        "referer" => ("http.request.referrer", text),
        "protocol" => ("http.version", text.strip_prefix("HTTP/")?),
        "host" if is_request => ("url.domain", without_port(text)),
        "scheme" if is_request => ("url.scheme", text),
        "path" if is_request => ("url.path", text),
        "user_agent" => ("user_agent.original", text),
        "consumer" => ("user.name", text),
        "error" => ("error.message", text),
        "error.detail" if !has_error => ("error.message", text),
        "error.kind" => ("error.code", text),
        _ => return None,
    };
    Some((path, FieldValue::Bare(text.into())))
}

fn borrowed<'a>(item: &'a FieldValue<'_>) -> FieldValue<'a> {
    match item {
        FieldValue::Quoted(text) | FieldValue::Bare(text) => {
            FieldValue::Bare(Cow::Borrowed(&**text))
        }
        FieldValue::Literal(text) => FieldValue::Literal(text.clone()),
    }
}

fn without_port(host: &str) -> &str {
    match host.rsplit_once(':') {
        Some((name, port)) if port.bytes().all(|byte| byte.is_ascii_digit()) => name,
        _ => host,
    }
}
