//! Drains the part of an HTTP/1.1 request body that the handler does not read.
//!
//! Many clients send the whole request before they read the response. When the gateway closes a
//! socket with unread data, TCP resets the connection, and such a client loses the response. The
//! task of the connection therefore reads the rest of the body and discards it while the response
//! is sent. After a short body, the connection stays open for the next request. After a long one,
//! it is closed.

use super::read_ahead::{HyperBody, ReadAhead};
use http_body::Body;
use parking_lot::Mutex;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

/// Longest body that is read to its end after the response. Up to this size, reading costs less
/// than a new connection.
pub(super) const MAX_SHORT_BODY: u64 = 64 * 1024;
/// The maximum time spent discarding a body, matching nginx.
pub(super) const LINGER: Duration = Duration::from_secs(30);
/// The maximum time between reads while discarding a body.
pub(super) const LINGER_READ_TIMEOUT: Duration = Duration::from_secs(5);
/// The maximum number of bytes to discard.
pub(super) const LINGER_BYTES: usize = 256 * 1024 * 1024;

/// Stores the unread body.
#[derive(Debug, Default)]
pub(super) struct UnreadBody(Mutex<BodySlot>);

#[derive(Debug, Default)]
enum BodySlot {
    #[default]
    Empty,
    /// The handler still holds a short body.
    Held(ReadAhead),
    /// The handler has dropped the body before its end.
    Abandoned(HyperBody),
    /// The connection has ended. A body stored after that would never be dropped: hyper's body
    /// holds a waker, and the waker holds this slot.
    Closed,
}

impl UnreadBody {
    /// Stores a body for the connection task. Returns whether the connection still exists.
    pub(super) fn abandon(&self, body: HyperBody) -> bool {
        let mut slot = self.0.lock();
        if matches!(*slot, BodySlot::Closed) {
            return false;
        }
        *slot = BodySlot::Abandoned(body);
        true
    }

    /// Registers a new request's short body for read-ahead.
    pub(super) fn hold(&self, body: ReadAhead) {
        let earlier = std::mem::replace(&mut *self.0.lock(), BodySlot::Held(body));
        drop(earlier);
    }

    /// Buffers the next frame of a short body that the handler holds. Returns whether the body is
    /// complete, or `None` if nothing was read.
    pub(super) fn read_ahead(&self) -> Option<bool> {
        match &*self.0.lock() {
            BodySlot::Held(body) => body.read(),
            _ => None,
        }
    }

    /// Drops the body when the connection ends.
    pub(super) fn close(&self) {
        let left = std::mem::replace(&mut *self.0.lock(), BodySlot::Closed);
        drop(left);
    }

    /// Discards available data. Returns whether the body has ended, or `None` if nothing was read.
    pub(super) fn discard(&self, cx: &mut Context<'_>) -> Option<bool> {
        let mut slot = self.0.lock();
        let BodySlot::Abandoned(body) = &mut *slot else {
            return None;
        };
        let mut read = None;
        while let Poll::Ready(frame) = Pin::new(&mut *body).poll_frame(cx) {
            if !matches!(frame, Some(Ok(_))) {
                *slot = BodySlot::Empty;
                return Some(true);
            }
            read = Some(false);
        }
        read
    }

    /// Drops the body, so that hyper ends the connection. Returns whether there was one.
    pub(super) fn drop_abandoned(&self) -> bool {
        let mut slot = self.0.lock();
        let left = matches!(*slot, BodySlot::Abandoned(_));
        if left {
            *slot = BodySlot::Empty;
        }
        left
    }
}
