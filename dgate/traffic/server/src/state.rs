//! The state of a connection, shared by its tasks: the phase of the exchange, the counters for the timers of `conn`,
//! and the interim responses that wait to be written.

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

/// The phase of an HTTP/1 connection. The numbers matter: `Call + 1 = Response`, `Response + 1 = Done`.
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
    /// The handler has the body.
    Open = 1,
    /// The handler has dropped the body before its end.
    Abandoned = 2,
    /// The body was read to its end.
    Complete = 3,
}

/// When so many bytes of interim responses wait, no further one is queued.
const MAX_INTERIM_BYTES: usize = 64 * 1024;

/// A flag beside the phase: interim responses wait to be written. Set only while the phase is `Call`.
const INTERIM_FLAG: u8 = 0x10;

/// What the tasks of a connection tell each other. Only the task of the connection writes most of the fields, with
/// plain loads and stores; `phase` and `streams` are read-modify-write.
#[derive(Debug, Default)]
pub(super) struct ConnState {
    phase: AtomicU8,
    /// The [`BodyProgress`] of the last request.
    body_progress: AtomicU8,
    /// The body is so short that the connection reads it to its end if the handler does not.
    short_body: AtomicBool,
    unread_body: UnreadBody,
    /// The last write, or the flush after it, is pending.
    blocked: AtomicBool,
    /// Whether an HTTP/2 stream has queued enough data for a write.
    write_requested: AtomicBool,
    /// The next flush or pending write checks whether the client is still there.
    liveness_check_due: AtomicBool,
    /// The next check also sends a byte that a client which has left answers with a reset.
    probe_due: AtomicBool,
    /// The client has closed its sending side.
    hung_up: AtomicBool,
    /// Handlers are told so. Short requests are not, because their clients may still read.
    ended: AtomicBool,
    /// The body of the current response is sent in chunks.
    chunked: AtomicBool,
    /// The body of the current response ends when the connection closes.
    close_delimited: AtomicBool,
    /// The number of the last request that is known to have reached its upstream.
    forwarded: AtomicU32,
    /// The current request is the last one: responses say `Connection: close`.
    closing: AtomicBool,
    requests: AtomicU32,
    progress: AtomicU32,
    streams: AtomicU32,
    /// HTTP/2: the id of the last stream that h2 has handed over.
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

    /// Changes when the client or the kernel takes a part of a response, or the handler a part of an HTTP/1 upload.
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

    /// A write was attempted.
    #[inline]
    pub(super) fn note_write(&self, done: bool) {
        self.set_blocked(!done);
        if done {
            self.note_progress();
        }
    }

    #[inline]
    pub(super) fn note_progress(&self) {
        let next = self.progress.load(Relaxed).wrapping_add(1);
        self.progress.store(next, Relaxed);
    }

    /// Everything written has left the stream.
    #[inline]
    pub(super) fn note_flushed(&self) {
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

    /// Whether the handler has the body, and has not read its end.
    pub(super) fn is_reading(&self) -> bool {
        self.body_progress.load(Relaxed) == BodyProgress::Open as u8
    }

    /// The part of the body that the handler did not read.
    pub(super) fn unread_body(&self) -> &UnreadBody {
        &self.unread_body
    }

    /// Reads a short body that the handler still has. Returns whether hyper has to be polled again.
    pub(super) fn read_ahead(&self) -> bool {
        self.has_short_body() && self.note_read(self.unread_body.read_ahead())
    }

    /// Discards what has arrived of a body that the handler has dropped. Returns whether hyper has to be polled again.
    pub(super) fn discard_rest(&self, cx: &mut Context<'_>) -> bool {
        self.note_read(self.unread_body.discard(cx))
    }

    fn note_read(&self, is_last: Option<bool>) -> bool {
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

    /// Whether the last request has no body, or all of it was read: the next bytes are then the next request.
    #[inline]
    pub(super) fn has_read_body(&self) -> bool {
        let body_progress = self.body_progress.load(Relaxed);
        body_progress == BodyProgress::Nothing as u8
            || body_progress == BodyProgress::Complete as u8
    }

    /// Whether a response with this status leaves so much of the body unread that the connection closes.
    #[inline]
    pub(super) fn leaves_body(&self, status: StatusCode) -> bool {
        // The client was too slow, so the connection does not wait for it again.
        let timed_out = status == StatusCode::REQUEST_TIMEOUT;
        !self.has_read_body() && (timed_out || !self.short_body.load(Relaxed))
    }

    /// Asks for a check whether the client is still there.
    pub(super) fn request_liveness_check(&self) {
        self.liveness_check_due.store(true, Relaxed);
    }

    /// Whether the check is due. It is then done once.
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
    pub(super) fn has_hung_up(&self) -> bool {
        self.hung_up.load(Relaxed)
    }

    pub(super) fn set_hung_up(&self) {
        self.hung_up.store(true, Relaxed);
    }

    /// Asks for a probe in the next check.
    pub(super) fn request_probe(&self) {
        self.probe_due.store(true, Relaxed);
    }

    /// Whether the probe is due. It is then sent once.
    pub(super) fn take_probe(&self) -> bool {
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

    /// The handler is called. `Relaxed` is enough: an HTTP/1 connection is one task, and the counters of HTTP/2 are
    /// only compared with themselves.
    #[inline]
    pub(super) fn call_begins(&self, has_body: bool) {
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

    /// Counts the body of an HTTP/2 request like a stream, until [`Self::call_ends`].
    pub(super) fn upload_begins(&self) {
        self.streams.fetch_add(1, Relaxed);
    }

    /// The handler has returned. No interim response can be queued after this.
    #[inline]
    pub(super) fn response_begins(&self, tunnel: bool) {
        if tunnel {
            self.set_phase(Phase::Tunnel);
        } else {
            self.phase.fetch_add(1, Relaxed);
        }
    }

    /// The response is complete, or was dropped.
    #[inline]
    pub(super) fn call_ends(&self) {
        match self.phase() {
            Phase::Response => _ = self.phase.fetch_add(1, Relaxed),
            Phase::Http2 => _ = self.streams.fetch_sub(1, Relaxed),
            _ => (),
        }
    }

    /// Queues an interim response. Returns `false` if the response has begun or too many wait.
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
        let flagged = self.phase.fetch_update(Relaxed, Relaxed, |phase| {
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

    /// Whether interim responses wait to be written.
    #[inline]
    pub(super) fn has_interim(&self) -> bool {
        self.phase.load(Relaxed) & INTERIM_FLAG != 0
    }

    /// Writes the interim responses that wait. `already_sent` bytes of the first were written before.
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
