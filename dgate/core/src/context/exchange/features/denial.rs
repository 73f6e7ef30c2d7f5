//! The reason for a denial that does not fail the request, for the access log.

use crate::exchange::Exchange;

pub(crate) struct Denial(String);

impl Denial {
    #[inline]
    pub(crate) fn detail(ctx: &Exchange) -> Option<String> {
        Some(ctx.slots().get::<Self>()?.0.clone())
    }
}

/// # Rejections
impl Exchange {
    /// Sets `error.detail` in the access log to explain a denial that does not fail the request.
    /// Only the first call has an effect.
    pub fn record_denial(&self, detail: String) {
        self.trace_note(|| &detail);
        self.slots().get_or_init(|| Denial(detail.clone()));
    }
}
