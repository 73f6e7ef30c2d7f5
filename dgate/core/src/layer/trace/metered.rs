//! Defers an access log record until LLM token usage is known.
//!
//! A usage meter reads the token counts from an upstream's response, and may finish after the
//! client has disconnected. Each meter therefore holds a reference to the record, which is written
//! when the last reference is dropped.

use super::access::{AccessRecord, Outcome};
use crate::exchange::Exchange;
use crate::exchange::features::usage::Usage;
use std::sync::Arc;

/// Writes the record once all of the exchange's usage meters have finished.
#[inline]
pub(super) fn write_after_meters(access: Box<AccessRecord>, ctx: &Exchange, outcome: Outcome) {
    if Usage::meters(ctx).is_empty() {
        return access.write(ctx, outcome);
    }
    drop(defer_write(access, ctx, outcome));
}

/// Returns a guard that writes the record once all usage meters and the caller have dropped it.
pub(super) fn defer_write(
    access: Box<AccessRecord>,
    ctx: &Exchange,
    outcome: Outcome,
) -> Arc<DeferredRecord> {
    let record = Arc::new(DeferredRecord {
        ctx: ctx.clone(),
        unwritten: Some((access, outcome)),
    });
    for meter in Usage::meters(ctx) {
        meter.finish(record.clone());
    }
    record
}

/// An access log record that is written on drop.
pub(super) struct DeferredRecord {
    ctx: Exchange,
    unwritten: Option<(Box<AccessRecord>, Outcome)>,
}

impl Drop for DeferredRecord {
    fn drop(&mut self) {
        if let Some((access, outcome)) = self.unwritten.take() {
            access.write(&self.ctx, outcome);
        }
    }
}
