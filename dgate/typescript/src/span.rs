//! Converts swc's positions to byte ranges in the source.

use swc_core::common::Spanned;

use crate::diagnostic::SpannedError;

/// swc's positions start here. 0 marks code that the compiler has added.
pub(crate) const BASE: u32 = 1;

/// Returns a node's byte range in the source.
pub(crate) fn range(node: &impl Spanned) -> (u32, u32) {
    let span = node.span();
    (
        span.lo.0.saturating_sub(BASE),
        span.hi.0.saturating_sub(BASE),
    )
}

/// An error at a node.
pub(crate) fn error_at(node: &impl Spanned, message: impl Into<String>) -> SpannedError {
    let (start, end) = range(node);
    SpannedError {
        start,
        end,
        message: message.into(),
    }
}
