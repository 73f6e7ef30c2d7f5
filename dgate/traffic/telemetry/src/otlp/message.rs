//! Builds the OTLP export request envelope, which is the same for all signals.
//!
//! Items are encoded as they leave their queue. Repeated protobuf fields can be concatenated, so a
//! request is a header followed by the encoded items, and its size is known in advance.

use super::proto::{
    AnyValue, InstrumentationScope, KeyValue, Resource, ResourceHead, Scalar, ScopeHead,
};
use prost::Message;
use std::collections::BTreeMap;
use std::time::{SystemTime, UNIX_EPOCH};

/// The size at which a batch is full. No item is much larger, so requests stay far below the 4 MiB
/// that collectors accept.
pub(super) const BATCH_BYTES: usize = 512 << 10;

/// Protobuf field numbers for each nesting level: request, resource, scope, item.
const RESOURCES: u8 = 1;
const SCOPES: u8 = 2;
pub(super) const ITEMS: u8 = 2;

/// Encoded spans, metrics or log records, as the repeated field of their scope.
#[derive(Default)]
pub(super) struct Batch {
    pub(super) bytes: Vec<u8>,
    /// The number of spans, data points or log records.
    pub(super) count: u64,
}

impl Batch {
    /// Adds the items of a `ScopeSpans` or `ScopeMetrics` that has no other fields.
    pub(super) fn add(&mut self, scope: &impl Message, count: usize) {
        append(&mut self.bytes, scope);
        self.count += count as u64;
    }

    /// Encodes an export request containing this batch.
    pub(super) fn request(&self, resource: &BTreeMap<String, String>) -> Vec<u8> {
        let attributes = resource.iter().map(|(key, value)| text(key, value));
        let resource_head = ResourceHead {
            resource: Some(Resource {
                attributes: attributes.collect(),
            }),
        };
        let scope_head = ScopeHead {
            scope: Some(InstrumentationScope {
                name: "dgate".to_owned(),
                version: env!("CARGO_PKG_VERSION").to_owned(),
            }),
        };
        let scope_size = scope_head.encoded_len() + self.bytes.len();
        let resource_size = resource_head.encoded_len() + field_size(scope_size);
        let mut out = Vec::with_capacity(field_size(resource_size));
        begin_field(&mut out, RESOURCES, resource_size);
        append(&mut out, &resource_head);
        begin_field(&mut out, SCOPES, scope_size);
        append(&mut out, &scope_head);
        out.extend_from_slice(&self.bytes);
        out
    }
}

pub(super) fn append(out: &mut Vec<u8>, message: &impl Message) {
    // Encoding into a vector cannot fail.
    let _ = message.encode(out);
}

/// Writes the tag and length of a length-delimited field (wire type 2). `number` must be below 16,
/// so that the tag fits in one byte.
#[inline]
pub(super) fn begin_field(out: &mut Vec<u8>, number: u8, length: usize) {
    out.push(number << 3 | 2);
    match u8::try_from(length) {
        Ok(short @ ..0x80) => out.push(short),
        _ => _ = prost::encode_length_delimiter(length, out),
    }
}

/// Returns the size of a length-delimited field, including its tag and length.
#[inline]
pub(super) fn field_size(length: usize) -> usize {
    1 + prost::length_delimiter_len(length) + length
}

pub(super) fn attribute(key: impl Into<String>, value: Scalar) -> KeyValue {
    KeyValue {
        key: key.into(),
        value: Some(AnyValue { value: Some(value) }),
    }
}

pub(super) fn text(key: impl Into<String>, value: &str) -> KeyValue {
    attribute(key, Scalar::Text(value.to_owned()))
}

pub(super) fn nanos(time: SystemTime) -> u64 {
    let since = time.duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_nanos()).unwrap_or(u64::MAX)
}
