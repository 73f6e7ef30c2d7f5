//! Tracks whether an upstream or a request handler produced the response.

use super::Exchange;
use http::StatusCode;
use parking_lot::{Mutex, MutexGuard};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU16, Ordering::Relaxed};

/// An endpoint or request handler that can write its name to the access log.
pub(crate) trait Destination: Send + Sync {
    /// Appends the name. `configured` is false for a URL from a hook, whose path may contain a
    /// secret.
    fn write_name(&self, configured: bool, out: &mut Vec<u8>);
}

/// Tracks which request handler produced the response, for the `responded_by` log field.
#[derive(Default)]
pub(crate) struct ResponseSource {
    /// The latest status that an upstream or a handler has returned, or 0.
    status: AtomicU16,
    /// Whether `handler` has returned a different status than it received.
    is_replaced: AtomicBool,
    /// The handler that replaced the response, or else the innermost one that returned any.
    handler: Mutex<Option<Arc<dyn Destination>>>,
}

impl ResponseSource {
    #[inline]
    pub(crate) fn of(ctx: &Exchange) -> &Self {
        &ctx.request().response_source
    }

    /// Records a new response, which no handler has replaced yet.
    #[inline]
    pub(crate) fn begin(&self, status: StatusCode) {
        self.status.store(status.as_u16(), Relaxed);
        self.is_replaced.store(false, Relaxed);
    }

    /// Records a handler's response. `may_replace` is false for handlers such as the cache, which
    /// only convert between statuses such as 200 and 304.
    #[inline]
    pub(crate) fn pass_handler(
        &self,
        handler: Arc<dyn Destination>,
        status: StatusCode,
        may_replace: bool,
    ) {
        let inner_status = self.status.load(Relaxed);
        let mut recorded_handler = self.handler.lock();
        let mut replaces = false;
        if inner_status != status.as_u16() {
            replaces = may_replace && inner_status != 0;
            self.status.store(status.as_u16(), Relaxed);
            self.is_replaced.store(replaces, Relaxed);
        }
        if replaces || recorded_handler.is_none() {
            *recorded_handler = Some(handler);
        }
    }

    /// The status of the latest response that an upstream or a handler has returned.
    pub(crate) fn latest_status(&self) -> Option<StatusCode> {
        StatusCode::from_u16(self.status.load(Relaxed)).ok()
    }

    #[inline]
    pub(crate) fn is_replaced(&self) -> bool {
        self.is_replaced.load(Relaxed)
    }

    #[inline]
    pub(crate) fn handler(&self) -> MutexGuard<'_, Option<Arc<dyn Destination>>> {
        self.handler.lock()
    }
}
