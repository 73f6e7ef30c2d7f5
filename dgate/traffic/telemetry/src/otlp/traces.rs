//! Converts the gateway's recorded spans to OTLP spans.

use super::counters::DropReason;
use super::message::{Batch, attribute, text};
use super::proto::{
    HAS_IS_REMOTE, IS_REMOTE, STATUS_ERROR, Scalar, ScopeSpans, Span, SpanEvent, SpanKind,
    SpanLink, Status,
};
use super::queue::{Item, Queue};
use dgate_core::internal::secrets::{self, Scope};
use dgate_core::internal::timeline::{Exception, Kind, Link, Sampling, Trace, Tracer, Value};
use std::sync::Arc;

/// The `sampled` flag in `traceparent`.
const SAMPLED: u32 = 1;

/// Creates a tracer that pushes finished traces to the export queue.
pub(super) fn tracer(sampling: Sampling, queue: Arc<Queue<Trace>>) -> Tracer {
    Tracer::new(sampling, move |trace: Trace| {
        if trace.dropped > 0 {
            queue.counters.add_pending(trace.dropped.into());
            queue
                .counters
                .record_dropped(trace.dropped.into(), DropReason::SpanLimit);
        }
        if !trace.spans.is_empty() {
            queue.push(trace);
        }
    })
}

impl Item for Trace {
    fn memory_bytes(&self) -> usize {
        Trace::weight(self)
    }

    fn count(&self) -> u64 {
        self.spans.len() as u64
    }

    fn add_to(mut self, batch: &mut Batch) {
        redact_secrets(&mut self);
        let spans = self.spans.into_iter().map(|span| {
            let kind = match span.kind {
                Kind::Server => SpanKind::Server,
                Kind::Client => SpanKind::Client,
                Kind::Internal => SpanKind::Internal,
            };
            let mut flags = SAMPLED | HAS_IS_REMOTE;
            if kind == SpanKind::Server && span.parent.is_some() {
                flags |= IS_REMOTE;
            }
            let attributes = span.attributes.into_iter().map(|(key, value)| {
                let value = match value {
                    Value::Text(text) => Scalar::Text(text),
                    Value::Int(number) => Scalar::Int(number),
                    Value::Bool(flag) => Scalar::Bool(flag),
                };
                attribute(key, value)
            });
            let event = span
                .exception
                .map(|thrown| exception_event(&thrown, span.end));
            Span {
                trace_id: self.id.to_vec(),
                span_id: span.id.to_vec(),
                trace_state: self.state.clone().unwrap_or_default(),
                parent_span_id: span.parent.map(Vec::from).unwrap_or_default(),
                flags,
                name: span.name,
                kind: kind as i32,
                start_time_unix_nano: span.start,
                end_time_unix_nano: span.end,
                attributes: attributes.collect(),
                events: Vec::from_iter(event),
                links: Vec::from_iter(span.link.map(remote_link)),
                status: span.error.map(|message| Status {
                    message,
                    code: STATUS_ERROR,
                }),
            }
        });
        let scope = ScopeSpans {
            spans: spans.collect(),
        };
        batch.add(&scope, scope.spans.len());
    }
}

/// Redacts plugin secrets from all strings except `dgate.*` attributes.
fn redact_secrets(trace: &mut Trace) {
    if !secrets::exist() {
        return;
    }
    let mut attributes = trace.spans.iter().flat_map(|span| &span.attributes);
    let namespace = attributes.find_map(|attribute| match attribute {
        ("dgate.namespace", Value::Text(namespace)) => Some(namespace.clone()),
        _ => None,
    });
    // A span that outlives its request is exported without the namespace attribute.
    let scope = namespace
        .as_deref()
        .map_or(Scope::Unknown, Scope::Namespace);
    for span in &mut trace.spans {
        let mut strings = vec![&mut span.name];
        strings.extend(&mut span.error);
        if let Some(exception) = span.exception.as_deref_mut() {
            strings.extend([
                &mut exception.name,
                &mut exception.message,
                &mut exception.stack,
            ]);
        }
        for (key, value) in &mut span.attributes {
            if let Value::Text(text) = value
                && !key.starts_with("dgate.")
            {
                strings.push(text);
            }
        }
        for text in strings {
            secrets::hide_in(text, scope);
        }
    }
}

fn exception_event(exception: &Exception, time_unix_nano: u64) -> SpanEvent {
    let mut attributes = vec![
        text("exception.type", &exception.name),
        text("exception.message", &exception.message),
    ];
    if !exception.stack.is_empty() {
        attributes.push(text("exception.stacktrace", &exception.to_string()));
    }
    SpanEvent {
        time_unix_nano,
        name: "exception".to_owned(),
        attributes,
    }
}

fn remote_link(link: Link) -> SpanLink {
    SpanLink {
        trace_id: link.trace_id.to_vec(),
        span_id: link.span_id.to_vec(),
        flags: HAS_IS_REMOTE | IS_REMOTE,
    }
}
