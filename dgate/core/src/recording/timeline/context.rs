//! Propagates a request's W3C Trace Context (<https://www.w3.org/TR/trace-context/>) to upstreams
//! and subrequests.

use super::span::Link;
use data_encoding::HEXLOWER;
use http::{HeaderMap, HeaderName, HeaderValue};
use std::ops::Range;

pub(crate) const TRACEPARENT: HeaderName = HeaderName::from_static("traceparent");
pub(crate) const TRACESTATE: HeaderName = HeaderName::from_static("tracestate");

/// The byte ranges of the IDs in a `traceparent` value.
const TRACE_ID: Range<usize> = 3..35;
const SPAN_ID: Range<usize> = 36..52;
const LENGTH: usize = 55;
/// A longer `tracestate` is still forwarded upstream, but is omitted from spans and `fetch`
/// subrequests.
const MAX_STATE_LENGTH: usize = 512;

/// An incoming request's trace context, before the sampling decision.
pub(crate) struct IncomingTrace {
    pub(crate) context: Context,
    /// Whether the context came with the request.
    pub(crate) is_inherited: bool,
    /// The request's parent span, if the gateway ignored it.
    pub(crate) ignored: Option<Link>,
}

#[derive(Clone)]
pub(crate) struct Context {
    /// A valid `traceparent` of version 0.
    parent: [u8; LENGTH],
    state: Option<HeaderValue>,
}

impl Context {
    /// Creates a context from a valid `traceparent`, dropping any extra fields from later versions.
    pub(crate) fn new(parent: &HeaderValue) -> Option<Self> {
        let mut parent: [u8; LENGTH] = *parent.as_bytes().first_chunk()?;
        parent[..2].copy_from_slice(b"00");
        Some(Self {
            parent,
            state: None,
        })
    }

    /// Copies a request's `tracestate`, joining multiple header lines.
    pub(crate) fn copy_tracestate(&mut self, headers: &HeaderMap) {
        let mut state = Vec::new();
        for line in headers.get_all(TRACESTATE) {
            if !state.is_empty() && !line.is_empty() {
                state.push(b',');
            }
            state.extend_from_slice(line.as_bytes());
        }
        if (1..=MAX_STATE_LENGTH).contains(&state.len()) {
            self.state = HeaderValue::try_from(state).ok();
        }
    }

    pub(crate) fn is_sampled(&self) -> bool {
        self.flags() & 1 == 1
    }

    /// The flags that version 0 defines: sampled (1) and random (2).
    fn flags(&self) -> u8 {
        let digit = char::from(self.parent[LENGTH - 1]).to_digit(16);
        digit.unwrap_or(0) as u8 & 3
    }

    /// Returns the last 16 hex digits of the trace ID, because some tracers fill the first 16 with
    /// zeros.
    pub(super) fn last_digits(&self) -> u128 {
        let digits = self.parent[TRACE_ID].last_chunk();
        digits.map_or(0, |digits| u128::from_le_bytes(*digits))
    }

    pub(super) fn trace_id(&self) -> [u8; 16] {
        decode(&self.parent[TRACE_ID])
    }

    pub(crate) fn span_id(&self) -> [u8; 8] {
        decode(&self.parent[SPAN_ID])
    }

    pub(crate) fn link(&self) -> Link {
        Link {
            trace_id: self.trace_id(),
            span_id: self.span_id(),
        }
    }

    /// The span id in hex digits.
    pub(crate) fn span_digits(&self) -> &[u8] {
        &self.parent[SPAN_ID]
    }

    pub(super) fn state(&self) -> Option<&str> {
        self.state.as_ref()?.to_str().ok()
    }

    /// The context for the children of a sampled span.
    pub(crate) fn child_context(&self, span: [u8; 8]) -> Self {
        let mut child = self.clone();
        HEXLOWER.encode_mut(&span, &mut child.parent[SPAN_ID]);
        child.parent[LENGTH - 2..].copy_from_slice(&[b'0', b'0' + (self.flags() | 1)]);
        child
    }

    /// Updates a `traceparent` that belongs to this trace. Does nothing if a hook has removed the
    /// header or set a different trace.
    pub(crate) fn update(&self, headers: &mut HeaderMap) {
        let existing = headers.get(TRACEPARENT).map(HeaderValue::as_bytes);
        if existing.and_then(|existing| existing.get(TRACE_ID)) == Some(&self.parent[TRACE_ID]) {
            self.set_parent(headers);
        }
    }

    /// Adds `traceparent` and `tracestate`, unless the request already has a `traceparent`.
    pub(crate) fn add(&self, headers: &mut HeaderMap) {
        if headers.contains_key(TRACEPARENT) {
            return;
        }
        self.set_parent(headers);
        if let Some(state) = &self.state {
            let _ = headers.try_insert(TRACESTATE, state.clone());
        }
    }

    fn set_parent(&self, headers: &mut HeaderMap) {
        if let Ok(value) = HeaderValue::from_bytes(&self.parent) {
            // Fails only if the map is full.
            let _ = headers.try_insert(TRACEPARENT, value);
        }
    }
}

/// Decodes `2 * N` valid hex digits.
fn decode<const N: usize>(digits: &[u8]) -> [u8; N] {
    let mut bytes = [0; N];
    let _ = HEXLOWER.decode_mut(digits, &mut bytes);
    bytes
}
