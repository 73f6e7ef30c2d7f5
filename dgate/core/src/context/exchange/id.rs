//! Generates and stores request IDs.

use super::Exchange;
use http::HeaderValue;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

/// A request ID. If the client supplied the ID, a random substitute is generated on demand for uses
/// that the client must not influence.
pub(crate) struct ExchangeId {
    initial: HeaderValue,
    is_from_client: bool,
    substitute: OnceLock<Box<HeaderValue>>,
    uses_substitute: AtomicBool,
}

impl ExchangeId {
    #[inline]
    pub(crate) fn new(initial: HeaderValue, is_from_client: bool) -> Self {
        Self {
            initial,
            is_from_client,
            substitute: OnceLock::new(),
            uses_substitute: AtomicBool::new(false),
        }
    }

    #[inline]
    pub(super) fn current(&self) -> &HeaderValue {
        if self.uses_substitute.load(Relaxed) {
            return self.generated();
        }
        &self.initial
    }

    fn generated(&self) -> &HeaderValue {
        if !self.is_from_client {
            return &self.initial;
        }
        self.substitute
            .get_or_init(|| Box::new(random_id()))
            .as_ref()
    }

    /// The ID for a copy of the request, which must get the same substitute.
    pub(super) fn for_copy(&self) -> Self {
        Self {
            substitute: OnceLock::from(Box::new(self.generated().clone())),
            ..Self::new(self.current().clone(), self.is_from_client)
        }
    }
}

/// # Request and trace IDs
impl Exchange {
    /// A random ID that the client cannot choose. It equals [`Self::id`] unless the request arrived
    /// with an ID. Copies of the request share it, so it is suitable for random decisions that a
    /// rollout's shadow traffic must repeat.
    pub fn generated_id(&self) -> &HeaderValue {
        self.request().id.generated()
    }

    /// Returns the trace ID from the request's `traceparent`, for use as the `trace_id` log field.
    /// Returns `None` unless a gateway or trace layer created the exchange.
    pub fn trace_id(&self) -> Option<&str> {
        std::str::from_utf8(self.request().trace_id.as_ref()?).ok()
    }

    /// [`Self::trace_id`] as 32 lower-case hex digits.
    #[inline]
    pub(crate) fn trace_id_bytes(&self) -> Option<[u8; 32]> {
        self.request().trace_id
    }

    /// Makes [`Self::generated_id`] the request ID in logs, error responses and hooks. It does not
    /// change any header.
    pub fn use_generated_id(&self) {
        self.request().id.uses_substitute.store(true, Relaxed);
        if let Some(observer) = self.observer() {
            observer.id_replaced(self.id_value());
        }
    }
}

/// Generates 32 random hex digits for use as a request ID or W3C trace ID. The value is unique, but
/// is not suitable as a secret.
pub fn random_id() -> HeaderValue {
    let id = random_u128();
    let mut digits = [0; 32];
    write_hex(&mut digits[..16], (id >> 64) as u64);
    write_hex(&mut digits[16..], id as u64);
    HeaderValue::from_bytes(&digits).expect("hex digits are a valid header value")
}

/// Generates the value for [`random_id`]. The lower half is never 0, because W3C trace IDs must be
/// nonzero.
pub(crate) fn random_u128() -> u128 {
    (u128::from(fastrand::u64(..)) << 64) | u128::from(fastrand::u64(1..))
}

/// Writes 16 hex digits. Every request needs this, and `format!` takes five times as long.
pub(crate) fn write_hex(to: &mut [u8], value: u64) {
    const ONES: u64 = 0x0101_0101_0101_0101;
    let (halves, _) = to.as_chunks_mut::<8>();
    for (half, bits) in halves.iter_mut().zip([value >> 32, value & 0xffff_ffff]) {
        // Spread each nibble into its own byte, then convert all eight to ASCII digits in parallel.
        let bits = (bits | (bits << 16)) & 0x0000_ffff_0000_ffff;
        let bits = (bits | (bits << 8)) & 0x00ff_00ff_00ff_00ff;
        let bits = (bits | (bits << 4)) & 0x0f0f_0f0f_0f0f_0f0f;
        let letters = ((bits + 6 * ONES) >> 4) & ONES;
        let digits = bits + u64::from(b'0') * ONES + letters * u64::from(b'a' - b'9' - 1);
        half.copy_from_slice(&digits.to_be_bytes());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn writes_the_same_hex_digits_as_format() {
        for value in [
            0,
            9,
            10,
            0xfedc_ba98_7654_3210,
            0x0123_4567_89ab_cdef,
            u64::MAX,
        ] {
            let mut digits = [0; 16];
            write_hex(&mut digits, value);
            assert_eq!(digits, format!("{value:016x}").as_bytes());
        }
    }
}
