//! Signals the end of an exchange. A hook's background work holds a reference to the exchange, so
//! the end cannot be detected by waiting for the exchange to be dropped.

use super::Exchange;
use std::sync::OnceLock;
use std::sync::atomic::AtomicU8;
use std::sync::atomic::Ordering::{AcqRel, Acquire, Relaxed};
use tokio::sync::Notify;

/// An outer layer is tracking the exchange and will signal its end.
const TRACKED: u8 = 1;
const ENDED: u8 = 2;
/// A task is waiting for the exchange to end.
const AWAITED: u8 = 4;

#[derive(Default)]
pub(super) struct Progress {
    flags: AtomicU8,
    end: OnceLock<Box<Notify>>,
}

impl Exchange {
    /// Declares that [`Self::set_ended`] will be called. Must be called before any hook runs.
    pub(crate) fn set_tracked(&self) {
        self.request().progress.flags.store(TRACKED, Relaxed);
    }

    /// Records that the response is complete or has been abandoned.
    pub(crate) fn set_ended(&self) {
        let progress = &self.request().progress;
        if progress.flags.fetch_or(ENDED, AcqRel) & AWAITED != 0
            && let Some(end) = progress.end.get()
        {
            end.notify_waiters();
        }
    }

    /// Whether [`Self::ended`] will ever complete. This is false in a stack without DGate's outer
    /// layers.
    pub(crate) fn is_tracked(&self) -> bool {
        self.request().progress.flags.load(Relaxed) & TRACKED != 0
    }

    /// Whether the response is complete or the client has disconnected.
    pub(crate) fn has_ended(&self) -> bool {
        self.request().progress.flags.load(Acquire) & ENDED != 0
    }

    /// Waits until the exchange [has ended](Self::has_ended).
    pub(crate) async fn ended(&self) {
        let progress = &self.request().progress;
        let notified = progress.end.get_or_init(Box::default).notified();
        if progress.flags.fetch_or(AWAITED, AcqRel) & ENDED == 0 {
            notified.await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::exchange::Client;
    use futures_util::FutureExt;
    use std::pin::pin;

    #[test]
    fn the_end_reaches_earlier_and_later_waiters() {
        let exchange = Exchange::new(Client::default());
        assert!(!exchange.is_tracked());
        exchange.set_tracked();
        let mut earlier = pin!(exchange.ended());
        assert!(earlier.as_mut().now_or_never().is_none());
        exchange.set_ended();
        assert!(exchange.is_tracked() && exchange.has_ended());
        assert!(earlier.now_or_never().is_some());
        assert!(exchange.ended().now_or_never().is_some());
    }
}
