//! Passes a request body from the connection to its reader, which may be another task.
//!
//! The connection reads a long body only when the reader waits, so a stalled upload holds no
//! buffer. If the reader is dropped early, the connection discards the rest, for the reason given
//! in `unread_body.rs`.

use crate::state::{BodyProgress, ConnState};
use crate::unread_body::MAX_SHORT_BODY;
use crate::wire::{ConnectionIo, Transport};
use bytes::Bytes;
use http::{HeaderMap, StatusCode};
use parking_lot::Mutex;
use std::io;
use std::mem::take;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};

/// State shared by the connection and the body's reader.
#[derive(Default)]
struct Slot {
    data: Bytes,
    /// The error that ended the body early.
    failed: Option<io::ErrorKind>,
    /// Set while the reader waits for data.
    reader: Option<Waker>,
    /// Set while the connection waits for the reader.
    connection: Option<Waker>,
    /// The reader was dropped.
    reader_dropped: bool,
}

/// The sending half, which the connection fills from its socket.
pub(crate) struct BodyFeed {
    slot: Arc<Mutex<Slot>>,
    /// Number of bytes that are still expected.
    remaining_bytes: u64,
    /// Whether the client waits for `100 Continue`.
    expects_continue: bool,
}

impl BodyFeed {
    pub(crate) fn new(remaining_bytes: u64, expects_continue: bool) -> Self {
        Self {
            slot: Arc::default(),
            remaining_bytes,
            expects_continue,
        }
    }

    pub(crate) fn has_ended(&self) -> bool {
        self.remaining_bytes == 0
    }

    pub(crate) fn is_reader_dropped(&self) -> bool {
        self.slot.lock().reader_dropped
    }

    /// Reads once if more is needed. When this is ready, the caller must poll the handler and the
    /// response again: a reader in the connection's own task is not woken.
    pub(crate) fn poll<S: Transport>(
        &mut self,
        wire: &mut ConnectionIo<S>,
        state: &ConnState,
        cx: &mut Context<'_>,
    ) -> Poll<()> {
        let mut slot = self.slot.lock();
        slot.connection = Some(cx.waker().clone());
        let reader_waits = slot.reader.is_some();
        if slot.reader_dropped {
            state.set_body_progress(BodyProgress::Abandoned);
        }
        // A short body is read ahead, so that a handler which keeps it unread does not block the
        // next request. Before the end of the response, that is one read at most, because joining
        // the parts copies them.
        let has_room = slot.data.is_empty() || state.is_idle();
        let may_read_ahead = has_room
            && !self.expects_continue
            && self.remaining_bytes + slot.data.len() as u64 <= MAX_SHORT_BODY;
        if !reader_waits && !slot.reader_dropped && !may_read_ahead {
            return Poll::Pending;
        }
        drop(slot);
        if reader_waits && take(&mut self.expects_continue) {
            state.queue_interim(StatusCode::CONTINUE, &HeaderMap::new());
            return Poll::Ready(());
        }
        let read = ready!(wire.poll_bytes(cx, self.remaining_bytes));
        let mut slot = self.slot.lock();
        match read {
            Ok(data) => {
                self.remaining_bytes -= data.len() as u64;
                if self.remaining_bytes == 0 {
                    state.set_body_progress(BodyProgress::Complete);
                }
                if reader_waits {
                    state.record_progress();
                }
                if !slot.data.is_empty() {
                    let mut joined = Vec::from(take(&mut slot.data));
                    joined.extend_from_slice(&data);
                    slot.data = joined.into();
                } else if !slot.reader_dropped {
                    slot.data = data;
                }
            }
            Err(error) => {
                self.remaining_bytes = 0;
                slot.failed = Some(error.kind());
                state.set_closing();
            }
        }
        let reader = slot.reader.take();
        drop(slot);
        wake_if_other_task(reader, cx);
        Poll::Ready(())
    }
}

impl Drop for BodyFeed {
    fn drop(&mut self) {
        let mut slot = self.slot.lock();
        if self.remaining_bytes > 0 {
            slot.failed = Some(io::ErrorKind::UnexpectedEof);
        }
        let reader = slot.reader.take();
        let _connection = slot.connection.take();
        drop(slot);
        if let Some(reader) = reader {
            reader.wake();
        }
    }
}

/// Wakes the other side, unless it runs in the same task.
fn wake_if_other_task(other: Option<Waker>, cx: &Context<'_>) {
    if let Some(other) = other
        && !other.will_wake(cx.waker())
    {
        other.wake();
    }
}

/// The receiving half, which the handler reads.
pub(crate) struct BodyReceiver {
    /// The bytes that arrived together with the head.
    first: Bytes,
    /// `None` if `first` is the whole body.
    slot: Option<Arc<Mutex<Slot>>>,
    /// Number of bytes that were not returned yet.
    remaining: u64,
}

impl BodyReceiver {
    pub(crate) fn new(first: Bytes, feed: Option<&BodyFeed>, length: u64) -> Self {
        Self {
            first,
            slot: feed.map(|feed| feed.slot.clone()),
            remaining: length,
        }
    }

    pub(crate) fn remaining(&self) -> u64 {
        self.remaining
    }

    /// Returns the next chunk, which is never empty.
    pub(crate) fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Option<io::Result<Bytes>>> {
        let data = match &self.slot {
            _ if self.remaining == 0 => return Poll::Ready(None),
            Some(slot) if self.first.is_empty() => ready!(poll_slot(slot, cx))?,
            _ => take(&mut self.first),
        };
        self.remaining -= data.len() as u64;
        Poll::Ready(Some(Ok(data)))
    }
}

fn poll_slot(slot: &Mutex<Slot>, cx: &mut Context<'_>) -> Poll<io::Result<Bytes>> {
    let mut slot = slot.lock();
    if !slot.data.is_empty() {
        return Poll::Ready(Ok(take(&mut slot.data)));
    }
    if let Some(kind) = slot.failed {
        let text = "the connection ended before the end of the request body";
        return Poll::Ready(Err(io::Error::new(kind, text)));
    }
    let _earlier = slot.reader.replace(cx.waker().clone());
    let connection = slot.connection.take();
    drop(slot);
    wake_if_other_task(connection, cx);
    Poll::Pending
}

impl Drop for BodyReceiver {
    fn drop(&mut self) {
        if self.remaining == 0 {
            return;
        }
        let Some(slot) = &self.slot else {
            return;
        };
        let mut slot = slot.lock();
        slot.reader_dropped = true;
        let _data = take(&mut slot.data);
        let _reader = slot.reader.take();
        let connection = slot.connection.take();
        drop(slot);
        if let Some(connection) = connection {
            connection.wake();
        }
    }
}
