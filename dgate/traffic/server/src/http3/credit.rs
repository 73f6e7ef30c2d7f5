//! Sends MAX_STREAMS promptly when a connection is close to its stream limit.
//!
//! quinn sends MAX_STREAMS only after more than an eighth of the limit has been freed. That never
//! happens while the other seven eighths stay open, as event streams do. Raising quinn's limit does
//! not help, because streams queued in the gateway would fill the receive window that active
//! streams need.

use crate::info::ConnInfo;
use dgate_core::internal::backoff::ExponentialBackoff;
use quinn::{Connection, VarInt};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::timeout;

/// The delay between announcements. It resets whenever a request starts or ends.
const ANNOUNCE_BACKOFF: ExponentialBackoff =
    ExponentialBackoff::new(Duration::from_millis(2), Duration::from_secs(1));

/// Announces freed streams to one connection's client.
pub(super) struct StreamCredit {
    limit: u32,
    info: Arc<ConnInfo>,
    changed: Notify,
}

/// A guard that is held while a request runs.
pub(super) struct CreditGuard<'a>(&'a StreamCredit);

impl StreamCredit {
    /// `limit` must be the stream limit advertised in the handshake.
    pub(super) fn new(limit: u32, info: Arc<ConnInfo>) -> Self {
        Self {
            limit,
            info,
            changed: Notify::new(),
        }
    }

    /// Records the start of a request, and its end when the guard is dropped. The connection's
    /// stream count must include the request at both points.
    pub(super) fn begin_request(&self) -> CreditGuard<'_> {
        self.notify_if_near_limit();
        CreditGuard(self)
    }

    /// Announces freed streams while the connection is near its limit.
    ///
    /// quinn frees a reset or stopped stream only after the client replies, and provides no
    /// notification, so the announcement is repeated. No packet is sent unless a stream was freed.
    pub(super) async fn run(&self, quic: &Connection) -> Infallible {
        loop {
            self.changed.notified().await;
            self.announce(quic);
            let mut delay = ANNOUNCE_BACKOFF.initial();
            while self.is_near_limit() {
                delay = match Box::pin(timeout(delay, self.changed.notified())).await {
                    Ok(()) => ANNOUNCE_BACKOFF.initial(),
                    Err(_) => ANNOUNCE_BACKOFF.after(delay),
                };
                self.announce(quic);
            }
        }
    }

    fn notify_if_near_limit(&self) {
        if self.is_near_limit() {
            self.changed.notify_one();
        }
    }

    /// The threshold is half the limit, to allow for streams that quinn still counts after their
    /// requests have ended.
    fn is_near_limit(&self) -> bool {
        self.info.state.streams() > self.limit / 2
    }

    /// Briefly sets the limit to 0, which makes quinn send MAX_STREAMS for any freed stream. quinn
    /// never revokes credit that it has granted.
    fn announce(&self, quic: &Connection) {
        quic.set_max_concurrent_bi_streams(VarInt::from_u32(0));
        quic.set_max_concurrent_bi_streams(self.limit.into());
    }
}

impl Drop for CreditGuard<'_> {
    fn drop(&mut self) {
        self.0.notify_if_near_limit();
    }
}
