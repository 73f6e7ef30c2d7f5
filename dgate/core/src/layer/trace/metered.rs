//! Defers an access log record until LLM token usage is known. The usage can arrive after the
//! client has disconnected.

use super::access::{AccessRecord, Outcome};
use crate::exchange::Exchange;
use std::sync::Arc;

/// Writes the record once all of the exchange's usage meters have finished.
#[inline]
pub(super) fn write_after_meters(access: Box<AccessRecord>, ctx: &Exchange, outcome: Outcome) {
    if ctx.usage_meters().is_empty() {
        return access.write(ctx, outcome);
    }
    drop(hold(access, ctx, outcome));
}

/// Returns a guard that writes the record once all usage meters and the caller have dropped it.
pub(super) fn hold(
    access: Box<AccessRecord>,
    ctx: &Exchange,
    outcome: Outcome,
) -> Arc<DeferredRecord> {
    let record = Arc::new(DeferredRecord {
        ctx: ctx.clone(),
        unwritten: Some((access, outcome)),
    });
    for meter in ctx.usage_meters() {
        meter.settle(record.clone());
    }
    record
}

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
