//! An access record that waits for the tokens of a language model, which can arrive after the client has left.

use super::access::{AccessRecord, Outcome};
use crate::exchange::Exchange;
use std::sync::Arc;

/// Writes a record as soon as no meter holds it.
#[inline]
pub(super) fn write_after_meters(access: Box<AccessRecord>, ctx: &Exchange, outcome: Outcome) {
    if ctx.usage_meters().is_empty() {
        return access.write(ctx, outcome);
    }
    drop(hold(access, ctx, outcome));
}

/// Writes a record as soon as neither a meter nor the caller holds it.
pub(super) fn hold(
    access: Box<AccessRecord>,
    ctx: &Exchange,
    outcome: Outcome,
) -> Arc<WrittenOnDrop> {
    let record = Arc::new(WrittenOnDrop {
        ctx: ctx.clone(),
        unwritten: Some((access, outcome)),
    });
    for meter in ctx.usage_meters() {
        meter.settle(record.clone());
    }
    record
}

pub(super) struct WrittenOnDrop {
    ctx: Exchange,
    unwritten: Option<(Box<AccessRecord>, Outcome)>,
}

impl Drop for WrittenOnDrop {
    fn drop(&mut self) {
        if let Some((access, outcome)) = self.unwritten.take() {
            access.write(&self.ctx, outcome);
        }
    }
}
