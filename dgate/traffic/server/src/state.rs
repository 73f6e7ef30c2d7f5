//! State shared by a connection's tasks: the current exchange's phase, activity counters for the
//! timeouts in `conn`, and queued interim (1xx) responses.

use super::unread_body::UnreadBody;
use dgate_core::internal::buffer::put_header;
use futures_util::task::AtomicWaker;
use http::{HeaderMap, StatusCode};
use parking_lot::Mutex;
use std::io;
use std::mem::take;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU32, Ordering::Relaxed};
use std::task::{Context, Poll, Waker, ready};
use tokio::io::AsyncWrite;

/// The phase of an HTTP/1 connection. `Call`, `Response` and `Done` must be consecutive, because
/// the phase advances with an atomic increment that preserves `INTERIM_FLAG`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub(super) enum Phase {
    /// Before the first byte of a request.
    Idle = 0,
    /// A part of the head has arrived. The handler has not been called.
    Head = 1,
    /// The handler runs.
    Call = 2,
    /// The handler has returned the response, and the body is being written.
    Response = 3,
    /// The response is complete, but perhaps not sent yet.
    Done = 4,
    /// Upgraded: the bytes are not HTTP any more.
    Tunnel = 5,
    /// HTTP/2, which has no single phase.
    Http2 = 6,
}

/// How far the body of a request has been read.
#[derive(Clone, Copy, Debug)]
#[repr(u8)]
pub(super) enum BodyProgress {
    /// The request has no body, or all of it arrived with the head.
    Nothing = 0,
    /// The handler holds the body and has not finished reading it.
    Open = 1,
    /// The handler has dropped the body before its end.
    Abandoned = 2,
    /// The body was read to its end.
    Complete = 3,
}

/// The queue size above which further interim responses are dropped.
const MAX_INTERIM_BYTES: usize = 64 * 1024;

/// A bit stored with the phase to indicate queued interim responses. It can be set only during
/// `Call`.
const INTERIM_FLAG: u8 = 0x10;

/// State shared by a connection's tasks. Most fields are written only by the connection's own task,
/// so they use plain loads and stores. `phase` and `streams` need read-modify-write operations.
#[derive(Debug, Default)]
pub(super) struct ConnState {
    phase: AtomicU8,
    /// The [`BodyProgress`] of the last request.
    body_progress: AtomicU8,
    /// Whether the body is short enough for the connection to drain it if the handler does not.
    short_body: AtomicBool,
    unread_body: UnreadBody,
    /// The last write, or the flush after it, is pending.
    blocked: AtomicBool,
    /// Whether an HTTP/2 stream has queued enough data for a write.
    write_requested: AtomicBool,
    /// Whether the next flush or pending write should check for a client disconnect.
    liveness_check_due: AtomicBool,
    /// Whether the next check should also send a probe byte, which triggers a reset if the client
    /// has disconnected.
    probe_due: AtomicBool,
    /// The client has closed its sending side.
    half_closed: AtomicBool,
    /// Whether the client's close is visible to handlers. This is delayed, because the client of a
    /// short request may still be reading.
    ended: AtomicBool,
    /// The body of the current response is sent in chunks.
    chunked: AtomicBool,
    /// The body of the current response ends when the connection closes.
    close_delimited: AtomicBool,
    /// The sequence number of the last request known to have reached its upstream.
    forwarded: AtomicU32,
    /// Whether the current request is the last, so that its response carries `Connection: close`.
    closing: AtomicBool,
    /// The number of requests started on this connection.
    requests: AtomicU32,
    progress: AtomicU32,
    /// The number of open HTTP/2 or HTTP/3 streams and uploads.
    streams: AtomicU32,
    /// The ID of the last HTTP/2 stream accepted from h2.
    last_stream: AtomicU32,
    interims: Mutex<InterimQueue>,
    task: AtomicWaker,
}

#[derive(Debug, Default)]
struct InterimQueue {
    bytes: Vec<u8>,
    written: usize,
    task: Option<Waker>,
}

impl ConnState {
    #[inline]
    pub(super) fn phase(&self) -> Phase {
        match self.phase.load(Relaxed) & !INTERIM_FLAG {
            0 => Phase::Idle,
            1 => Phase::Head,
            2 => Phase::Call,
            3 => Phase::Response,
            4 => Phase::Done,
            5 => Phase::Tunnel,
            _ => Phase::Http2,
        }
    }

    #[inline]
    pub(super) fn set_phase(&self, phase: Phase) {
        self.phase.store(phase as u8, Relaxed);
    }

    #[inline]
    pub(super) fn is_idle(&self) -> bool {
        self.phase.load(Relaxed) == Phase::Idle as u8
    }

    /// Whether no handler has been called for the current request.
    #[inline]
    pub(super) fn is_before_call(&self) -> bool {
        self.phase.load(Relaxed) <= Phase::Head as u8
    }

    #[inline]
    pub(super) fn is_close_delimited(&self) -> bool {
        self.close_delimited.load(Relaxed)
    }

    pub(super) fn set_close_delimited(&self) {
        self.close_delimited.store(true, Relaxed);
    }

    pub(super) fn requests(&self) -> u32 {
        self.requests.load(Relaxed)
    }

    /// Returns a counter that changes whenever response data is written or acknowledged, or the
    /// handler reads from an HTTP/1 upload.
    pub(super) fn progress(&self) -> u32 {
        self.progress.load(Relaxed)
    }

    pub(super) fn streams(&self) -> u32 {
        self.streams.load(Relaxed)
    }

    pub(super) fn last_stream(&self) -> u32 {
        self.last_stream.load(Relaxed)
    }

    pub(super) fn set_last_stream(&self, id: u32) {
        self.last_stream.store(id, Relaxed);
    }

    pub(super) fn is_blocked(&self) -> bool {
        self.blocked.load(Relaxed)
    }

    #[inline]
    pub(super) fn set_blocked(&self, blocked: bool) {
        self.blocked.store(blocked, Relaxed);
    }

    /// Asks an HTTP/2 connection to write its queued data before it runs more streams.
    pub(super) fn request_write(&self) {
        self.write_requested.store(true, Relaxed);
    }

    /// Whether a write was requested since the last call.
    #[inline]
    pub(super) fn take_write_request(&self) -> bool {
        self.write_requested.load(Relaxed) && self.write_requested.swap(false, Relaxed)
    }

    /// Records whether a write completed or is blocked.
    #[inline]
    pub(super) fn record_write(&self, done: bool) {
        self.set_blocked(!done);
        if done {
            self.record_progress();
        }
    }

    #[inline]
    pub(super) fn record_progress(&self) {
        let next = self.progress.load(Relaxed).wrapping_add(1);
        self.progress.store(next, Relaxed);
    }

    /// Records a completed flush, which makes the connection idle if the response is finished.
    #[inline]
    pub(super) fn record_flush(&self) {
        if self.phase.load(Relaxed) == Phase::Done as u8 {
            self.set_phase(Phase::Idle);
        }
    }

    /// Whether the last request that hyper has read had a body.
    pub(super) fn had_body(&self) -> bool {
        self.body_progress.load(Relaxed) != BodyProgress::Nothing as u8
    }

    #[inline]
    pub(super) fn set_body_progress(&self, body_progress: BodyProgress) {
        self.body_progress.store(body_progress as u8, Relaxed);
    }

    pub(super) fn set_short_body(&self, short_body: bool) {
        self.short_body.store(short_body, Relaxed);
    }

    pub(super) fn has_short_body(&self) -> bool {
        self.short_body.load(Relaxed)
    }

    /// Returns whether the handler holds a partially read request body.
    pub(super) fn is_reading(&self) -> bool {
        self.body_progress.load(Relaxed) == BodyProgress::Open as u8
    }

    /// The part of the body that the handler did not read.
    pub(super) fn unread_body(&self) -> &UnreadBody {
        &self.unread_body
    }

    /// Buffers a short body that the handler still holds. Returns whether hyper must be polled
    /// again.
    pub(super) fn read_ahead(&self) -> bool {
        self.has_short_body() && self.record_read(self.unread_body.read_ahead())
    }

    /// Discards available data from a body that the handler dropped. Returns whether hyper must be
    /// polled again.
    pub(super) fn discard_rest(&self, cx: &mut Context<'_>) -> bool {
        self.record_read(self.unread_body.discard(cx))
    }

    fn record_read(&self, is_last: Option<bool>) -> bool {
        if is_last == Some(true) {
            self.set_body_progress(BodyProgress::Complete);
        }
        is_last.is_some()
    }

    /// Whether the handler stopped before the end of the body.
    #[inline]
    pub(super) fn is_body_abandoned(&self) -> bool {
        self.body_progress.load(Relaxed) == BodyProgress::Abandoned as u8
    }

    /// Whether the last request has no body, or all of it was read: the next bytes are then the
    /// next request.
    #[inline]
    pub(super) fn has_read_body(&self) -> bool {
        let body_progress = self.body_progress.load(Relaxed);
        body_progress == BodyProgress::Nothing as u8
            || body_progress == BodyProgress::Complete as u8
    }

    /// Whether a response with this status leaves so much of the body unread that the connection
    /// closes.
    #[inline]
    pub(super) fn must_close_for_unread_body(&self, status: StatusCode) -> bool {
        // The client was too slow, so the connection does not wait for it again.
        let timed_out = status == StatusCode::REQUEST_TIMEOUT;
        !self.has_read_body() && (timed_out || !self.short_body.load(Relaxed))
    }

    /// Schedules a check for a client disconnect.
    pub(super) fn request_liveness_check(&self) {
        self.liveness_check_due.store(true, Relaxed);
    }

    /// Returns and clears the flag for a scheduled liveness check.
    #[inline]
    pub(super) fn take_liveness_check(&self) -> bool {
        let due = self.liveness_check_due.load(Relaxed);
        if due {
            self.liveness_check_due.store(false, Relaxed);
        }
        due
    }

    pub(super) fn has_ended(&self) -> bool {
        self.ended.load(Relaxed)
    }

    pub(super) fn set_ended(&self) {
        self.ended.store(true, Relaxed);
    }

    #[inline]
    pub(super) fn is_half_closed(&self) -> bool {
        self.half_closed.load(Relaxed)
    }

    pub(super) fn set_half_closed(&self) {
        self.half_closed.store(true, Relaxed);
    }

    /// Schedules a probe for the next liveness check.
    pub(super) fn request_probe(&self) {
        self.probe_due.store(true, Relaxed);
    }

    /// Returns and clears the flag for a scheduled probe.
    pub(super) fn take_probe_request(&self) -> bool {
        self.probe_due.swap(false, Relaxed)
    }

    pub(super) fn is_chunked(&self) -> bool {
        self.chunked.load(Relaxed)
    }

    #[inline]
    pub(super) fn set_chunked(&self, chunked: bool) {
        self.chunked.store(chunked, Relaxed);
    }

    pub(super) fn is_forwarded(&self) -> bool {
        self.forwarded.load(Relaxed) == self.requests()
    }

    pub(super) fn set_forwarded(&self) {
        self.forwarded.store(self.requests(), Relaxed);
    }

    pub(super) fn is_closing(&self) -> bool {
        self.closing.load(Relaxed)
    }

    pub(super) fn set_closing(&self) {
        self.closing.store(true, Relaxed);
    }

    /// The task of an HTTP/1 connection.
    pub(super) fn task(&self) -> &AtomicWaker {
        &self.task
    }

    /// Sets the task that is woken when another task queues an interim response.
    pub(super) fn set_task(&self, task: &Waker) {
        self.interims.lock().task = Some(task.clone());
    }

    /// Records the start of a handler call. `Relaxed` is sufficient, because an HTTP/1 connection
    /// is a single task and the HTTP/2 counters synchronize no other data.
    #[inline]
    pub(super) fn begin_call(&self, has_body: bool) {
        let requests = self.requests.load(Relaxed).wrapping_add(1);
        self.requests.store(requests, Relaxed);
        if self.phase.load(Relaxed) == Phase::Http2 as u8 {
            self.streams.fetch_add(1, Relaxed);
        } else {
            let body_progress = if has_body {
                BodyProgress::Open
            } else {
                BodyProgress::Nothing
            };
            self.set_body_progress(body_progress);
            self.phase.store(Phase::Call as u8, Relaxed);
        }
    }

    /// Counts the body of an HTTP/2 request like a stream, until [`Self::end_call`].
    pub(super) fn begin_upload(&self) {
        self.streams.fetch_add(1, Relaxed);
    }

    /// Records that the handler has returned. No interim response can be queued after this.
    #[inline]
    pub(super) fn begin_response(&self, tunnel: bool) {
        if tunnel {
            self.set_phase(Phase::Tunnel);
        } else {
            self.phase.fetch_add(1, Relaxed);
        }
    }

    /// Records that the response is complete or was dropped.
    #[inline]
    pub(super) fn end_call(&self) {
        match self.phase() {
            Phase::Response => _ = self.phase.fetch_add(1, Relaxed),
            Phase::Http2 => _ = self.streams.fetch_sub(1, Relaxed),
            _ => (),
        }
    }

    /// Queues an interim response. Returns `false` if the final response has started or the queue
    /// is full.
    pub(super) fn queue_interim(&self, status: StatusCode, headers: &HeaderMap) -> bool {
        const CALL: u8 = Phase::Call as u8;
        let mut interims = self.interims.lock();
        if self.phase.load(Relaxed) & !INTERIM_FLAG != CALL
            || interims.bytes.len() > MAX_INTERIM_BYTES
        {
            return false;
        }
        let before = interims.bytes.len();
        let reason = status.canonical_reason().unwrap_or_default();
        let line = format!("HTTP/1.1 {} {reason}\r\n", status.as_str());
        interims.bytes.extend_from_slice(line.as_bytes());
        for (name, value) in headers {
            put_header(&mut interims.bytes, name.as_str(), value.as_bytes(), false);
        }
        interims.bytes.extend_from_slice(b"\r\n");
        // Meanwhile the response may have begun in the connection's task.
        let flagged = self.phase.try_update(Relaxed, Relaxed, |phase| {
            (phase & !INTERIM_FLAG == CALL).then_some(phase | INTERIM_FLAG)
        });
        if flagged.is_err() {
            interims.bytes.truncate(before);
            return false;
        }
        if let Some(task) = &interims.task {
            task.wake_by_ref();
        }
        true
    }

    /// Returns whether any interim responses are queued.
    #[inline]
    pub(super) fn has_interim(&self) -> bool {
        self.phase.load(Relaxed) & INTERIM_FLAG != 0
    }

    /// Writes the queued interim responses, skipping the first `already_sent` bytes, which were
    /// sent as probes.
    #[cold]
    pub(super) fn poll_interim<S: AsyncWrite + Unpin>(
        &self,
        stream: &mut S,
        already_sent: &mut usize,
        cx: &mut Context<'_>,
    ) -> Poll<io::Result<()>> {
        let mut interims = self.interims.lock();
        interims.written += take(already_sent);
        while interims.written < interims.bytes.len() {
            let rest = &interims.bytes[interims.written..];
            match ready!(Pin::new(&mut *stream).poll_write(cx, rest))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                n => interims.written += n,
            }
        }
        interims.bytes = Vec::new();
        interims.written = 0;
        self.phase.fetch_and(!INTERIM_FLAG, Relaxed);
        Poll::Ready(Ok(()))
    }
}
