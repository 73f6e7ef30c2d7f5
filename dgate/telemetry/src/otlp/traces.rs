//! Turns the spans that the gateway has recorded into those of OTLP.

use super::account::Loss;
use super::message::{Batch, attribute};
use super::queue::{Item, Queue};
use dgate_core::timeline::{Kind, Sampling, Trace, Tracer, Value};
use opentelemetry_proto::tonic::common::v1::any_value;
use opentelemetry_proto::tonic::trace::v1::span::SpanKind;
use opentelemetry_proto::tonic::trace::v1::status::StatusCode;
use opentelemetry_proto::tonic::trace::v1::{ScopeSpans, Span, SpanFlags, Status};
use std::sync::Arc;

/// The flag `sampled` of `traceparent`.
const SAMPLED: u32 = 1;

/// A tracer that fills the queue.
pub(super) fn tracer(sampling: Sampling, queue: Arc<Queue<Trace>>) -> Tracer {
    Tracer::new(sampling, move |trace: Trace| {
        if trace.dropped > 0 {
            queue.account.add(trace.dropped.into());
            queue.account.dropped(trace.dropped.into(), Loss::SpanLimit);
        }
        if !trace.spans.is_empty() {
            queue.push(trace);
        }
    })
}

impl Item for Trace {
    fn weight(&self) -> usize {
        Trace::weight(self)
    }

    fn count(&self) -> u64 {
        self.spans.len() as u64
    }

    fn add_to(self, batch: &mut Batch) {
        let spans = self.spans.into_iter().map(|span| {
            let kind = match span.kind {
                Kind::Server => SpanKind::Server,
                Kind::Client => SpanKind::Client,
                Kind::Internal => SpanKind::Internal,
            };
            let mut flags = SAMPLED | SpanFlags::ContextHasIsRemoteMask as u32;
            if kind == SpanKind::Server && span.parent.is_some() {
                flags |= SpanFlags::ContextIsRemoteMask as u32;
            }
            let attributes = span.attributes.into_iter().map(|(key, value)| {
                let value = match value {
                    Value::Text(text) => any_value::Value::StringValue(text),
                    Value::Int(number) => any_value::Value::IntValue(number),
                    Value::Bool(flag) => any_value::Value::BoolValue(flag),
                };
                attribute(key, value)
            });
            Span {
                trace_id: self.id.to_vec(),
                span_id: span.id.to_vec(),
                trace_state: self.state.clone().unwrap_or_default(),
                parent_span_id: span.parent.map(Vec::from).unwrap_or_default(),
                flags,
                name: span.name,
                kind: kind.into(),
                start_time_unix_nano: span.start,
                end_time_unix_nano: span.end,
                attributes: attributes.collect(),
                status: span.error.map(|message| Status {
                    message,
                    code: StatusCode::Error.into(),
                }),
                ..Span::default()
            }
        });
        let scope = ScopeSpans {
            spans: spans.collect(),
            ..ScopeSpans::default()
        };
        batch.add(&scope, scope.spans.len());
    }
}
