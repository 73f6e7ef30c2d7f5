//! Relays `103 Early Hints` from the upstream client to an HTTP/2 or HTTP/3 client stream.
//!
//! A stream's future polls the upstream client directly, so hints are passed through thread-local
//! storage instead of a per-request channel. Hints are dropped if a layer has moved the request to
//! another task.

use http::{HeaderMap, Response, StatusCode};
use std::cell::{Cell, RefCell};
use std::sync::Arc;

/// Maximum number of hints for a request. Older Go clients fail at the sixth interim response.
const MAX_RESPONSES: u8 = 5;

/// Identifies a stream by the memory address of its connection's `ClientConnection` and its stream ID.
type StreamAddress = (usize, u32);

thread_local! {
    /// The stream whose handler runs on this thread.
    static RUNNING_STREAM: Cell<StreamAddress> = const { Cell::new((0, 0)) };
    /// Whether `QUEUED_HINTS` has entries. A value without a destructor is cheaper to read.
    static HAS_QUEUED_HINTS: Cell<bool> = const { Cell::new(false) };
    static QUEUED_HINTS: RefCell<Vec<(StreamAddress, HeaderMap)>> = const { RefCell::new(Vec::new()) };
}

/// The `103 Early Hints` state for one stream.
#[derive(Debug)]
pub struct EarlyHints {
    stream: u32,
    remaining: u8,
}

impl EarlyHints {
    /// Creates the state for `stream`, which must be unique among the connection's open streams.
    #[inline]
    pub fn new(stream: u32) -> Self {
        Self {
            stream,
            remaining: MAX_RESPONSES,
        }
    }

    /// Runs `work`, which calls the handler or polls its future once, then passes any queued hints
    /// to `send`.
    #[inline]
    pub fn during<L, T>(
        &mut self,
        link: &Arc<L>,
        work: impl FnOnce() -> T,
        mut send: impl FnMut(Response<()>),
    ) -> T {
        let address = (Arc::as_ptr(link).addr(), self.stream);
        RUNNING_STREAM.set(address);
        let result = work();
        RUNNING_STREAM.set((0, 0));
        if HAS_QUEUED_HINTS.get() {
            self.deliver(address, &mut send);
        }
        result
    }

    #[cold]
    fn deliver(&mut self, address: StreamAddress, send: &mut dyn FnMut(Response<()>)) {
        HAS_QUEUED_HINTS.set(false);
        // Filter by stream, because a handler that panicked may have left hints in the queue.
        for (_, headers) in QUEUED_HINTS
            .take()
            .into_iter()
            .filter(|(to, _)| *to == address)
        {
            let Some(remaining) = self.remaining.checked_sub(1) else {
                return;
            };
            self.remaining = remaining;
            let mut head = Response::new(());
            *head.status_mut() = StatusCode::EARLY_HINTS;
            *head.headers_mut() = headers;
            send(head);
        }
    }
}

/// Returns the ID of the stream whose handler is running on this thread.
#[inline]
pub(super) fn running_stream() -> u32 {
    RUNNING_STREAM.get().1
}

/// Queues hints for a stream. Returns `false` if the stream's handler is not running on this
/// thread, or if the queue is full.
pub(super) fn queue(address: StreamAddress, headers: &HeaderMap) -> bool {
    RUNNING_STREAM.get() == address
        && QUEUED_HINTS.with_borrow_mut(|waiting| {
            let has_room = waiting.len() < usize::from(MAX_RESPONSES);
            if has_room {
                waiting.push((address, headers.clone()));
                HAS_QUEUED_HINTS.set(true);
            }
            has_room
        })
}
