//! Generates and validates the `traceparent` header
//! (<https://www.w3.org/TR/trace-context/#traceparent-header>).
//!
//! The value has 55 bytes in four dash-separated hex fields: version (`0..2`), trace ID (`3..35`),
//! parent span ID (`36..52`) and flags (`53..55`).

use crate::exchange::write_hex;
use bytes::Bytes;
use http::HeaderValue;

/// The header value for a new, unsampled trace. It contains only hex digits and dashes.
pub(super) struct Traceparent(Bytes);

impl Traceparent {
    #[inline]
    pub(super) fn new(trace_id: u128) -> Self {
        let mut text = *b"00-................................-................-00";
        write_hex(&mut text[3..19], (trace_id >> 64) as u64);
        write_hex(&mut text[19..35], trace_id as u64);
        write_hex(&mut text[36..52], fastrand::u64(1..));
        // The header and the request ID share this allocation. A copied slice would allocate again
        // when cloned.
        Self(Bytes::from_owner(text))
    }

    /// Returns the trace ID part of the header.
    #[inline]
    pub(super) fn trace_id(&self) -> HeaderValue {
        Self(self.0.slice(3..35)).into_value()
    }

    #[inline]
    #[allow(unsafe_code)]
    pub(super) fn into_value(self) -> HeaderValue {
        // SAFETY: the function requires UTF-8, and `new` writes only ASCII. Debug builds check it.
        unsafe { HeaderValue::from_maybe_shared_unchecked(self.0) }
    }
}

pub(super) fn is_nonzero_hex(text: &str) -> bool {
    text.bytes().all(|b| matches!(b, b'0'..=b'9' | b'a'..=b'f')) && text.bytes().any(|b| b != b'0')
}

/// Checks the version, trace id, parent id and flags. Later versions may be longer.
pub(super) fn valid_traceparent(value: &[u8]) -> bool {
    let Ok(text) = std::str::from_utf8(value) else {
        return false;
    };
    let hex = |from: usize, to: usize| {
        text.get(from..to)
            .is_some_and(|t| t.bytes().all(|b| matches!(b, b'0'..=b'9' | b'a'..=b'f')))
    };
    text.len() >= 55
        && hex(0, 2)
        && !text.starts_with("ff")
        && text.as_bytes()[2] == b'-'
        && text.get(3..35).is_some_and(is_nonzero_hex)
        && text.as_bytes()[35] == b'-'
        && text.get(36..52).is_some_and(is_nonzero_hex)
        && text.as_bytes()[52] == b'-'
        && hex(53, 55)
        && (text.len() == 55 || (!text.starts_with("00") && text.as_bytes()[55] == b'-'))
}
