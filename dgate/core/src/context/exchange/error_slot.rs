//! Preserves the original `Error` after it has been converted to an HTTP response, so that outer
//! layers can still retry, handle or log it.
//!
//! The error is stored in a shared slot in the response's extensions. The exchange also refers to
//! the latest slot, so the error is logged even if an application's layer replaces the response.

use super::Exchange;
use crate::error::Error;
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

pub(crate) struct ErrorSlot {
    /// Empty while an error handler or the retry layer owns the error.
    pub(crate) error: Mutex<Option<Error>>,
    is_superseded: AtomicBool,
}

/// The slot of the client request's latest error.
#[derive(Default)]
struct LastError(Mutex<Option<Arc<ErrorSlot>>>);

impl ErrorSlot {
    pub(crate) fn new(error: Error) -> Arc<Self> {
        Arc::new(Self {
            error: Mutex::new(Some(error)),
            is_superseded: AtomicBool::new(false),
        })
    }

    pub(crate) fn take(&self) -> Option<Error> {
        self.error.lock().take()
    }

    /// Returns whether the request was sent through the stack again after this error, for example
    /// by a retry layer. The final response may then be unrelated to the error.
    pub(crate) fn is_superseded(&self) -> bool {
        self.is_superseded.load(Relaxed)
    }

    pub(crate) fn set_last(ctx: &Exchange, slot: Arc<ErrorSlot>) {
        *ctx.slots().get_or_default::<LastError>().0.lock() = Some(slot);
    }

    #[inline]
    pub(crate) fn last(ctx: &Exchange) -> Option<Arc<ErrorSlot>> {
        ctx.slots().get::<LastError>()?.0.lock().clone()
    }

    pub(super) fn supersede_last(ctx: &Exchange) {
        if let Some(slot) = Self::last(ctx) {
            slot.is_superseded.store(true, Relaxed);
        }
    }
}
