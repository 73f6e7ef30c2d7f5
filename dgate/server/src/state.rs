//! The state of a connection, shared by its tasks: the phase of the exchange, the counters for the timers of `conn`,
//! and the interim responses that wait to be written.

use super::rest::Rest;
use dgate_core::buffer::put_header;
use futures_util::task::AtomicWaker;
use http::{HeaderMap, StatusCode};
use parking_lot::Mutex;
use std::io;
use std::mem::take;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU32, Ordering::Relaxed};
use std::task::{Context, Poll, Waker, ready};
use tokio::io::AsyncWrite;

/// The phase of an HTTP/1 connection. The numbers matter: `Call + 1 = Answer`, `Answer + 1 = Done`.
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
    Answer = 3,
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
pub(super) enum Reading {
    /// The request has no body, or all of it arrived with the head.
    Nothing = 0,
    /// The handler has the body.
    Open = 1,
    /// The handler has dropped the body before its end.
    Left = 2,
    /// The body was read to its end.
    Whole = 3,
}

/// When so many bytes of interim responses wait, no further one is queued.
const MOST_EARLY: usize = 64 * 1024;

/// A flag beside the phase: interim responses wait to be written. Set only while the phase is `Call`.
const EARLY: u8 = 0x10;

/// What the tasks of a connection tell each other. Only the task of the connection writes most of the fields, with
/// plain loads and stores; `phase` and `streams` are read-modify-write.
#[derive(Debug, Default)]
pub(super) struct ConnState {
    phase: AtomicU8,
    /// The [`Reading`] of the last request.
    reading: AtomicU8,
    /// The body is so short that the connection reads it to its end if the handler does not.
    little: AtomicBool,
    rest: Rest,
    /// The last write, or the flush after it, is pending.
    blocked: AtomicBool,
    /// The next flush or pending write checks whether the client is still there.
    look: AtomicBool,
    /// The next check also sends a byte that a client which has left answers with a reset.
    probe: AtomicBool,
    /// The client has closed its sending side.
    hung_up: AtomicBool,
    /// Handlers are told so. Short requests are not, because their clients may still read.
    ended: AtomicBool,
    /// The body of the current response is sent in chunks.
    chunked: AtomicBool,
    /// The number of the last request that is known to have reached its upstream.
    forwarded: AtomicU32,
    /// The current request is the last one: responses say `Connection: close`.
    closing: AtomicBool,
    requests: AtomicU32,
    progress: AtomicU32,
    streams: AtomicU32,
    /// HTTP/2: the id of the last stream that h2 has handed over.
    last_stream: AtomicU32,
    early: Mutex<InterimQueue>,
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
        match self.phase.load(Relaxed) & !EARLY {
            0 => Phase::Idle,
            1 => Phase::Head,
            2 => Phase::Call,
            3 => Phase::Answer,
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
        self.reading.load(Relaxed) != Reading::Nothing as u8
    }

    #[inline]
    pub(super) fn set_reading(&self, reading: Reading) {
        self.reading.store(reading as u8, Relaxed);
    }

    pub(super) fn set_little(&self, little: bool) {
        self.little.store(little, Relaxed);
    }

    pub(super) fn is_little(&self) -> bool {
        self.little.load(Relaxed)
    }

    /// Whether the handler has the body, and has not read its end.
    pub(super) fn is_reading(&self) -> bool {
        self.reading.load(Relaxed) == Reading::Open as u8
    }

    /// The part of the body that the handler did not read.
    pub(super) fn rest(&self) -> &Rest {
        &self.rest
    }

    /// Reads a short body that the handler still has. Returns whether hyper has to be polled again.
    pub(super) fn read_ahead(&self) -> bool {
        self.is_little() && self.note_read(self.rest.read_ahead())
    }

    /// Discards what has arrived of a body that the handler has dropped. Returns whether hyper has to be polled again.
    pub(super) fn discard_rest(&self, cx: &mut Context<'_>) -> bool {
        self.note_read(self.rest.discard(cx))
    }

    fn note_read(&self, is_last: Option<bool>) -> bool {
        if is_last == Some(true) {
            self.set_reading(Reading::Whole);
        }
        is_last.is_some()
    }

    /// Whether the handler stopped before the end of the body.
    #[inline]
    pub(super) fn has_rest(&self) -> bool {
        self.reading.load(Relaxed) == Reading::Left as u8
    }

    /// Whether the last request has no body, or all of it was read: the next bytes are then the next request.
    #[inline]
    pub(super) fn has_read_body(&self) -> bool {
        let reading = self.reading.load(Relaxed);
        reading == Reading::Nothing as u8 || reading == Reading::Whole as u8
    }

    /// Whether a response with this status leaves so much of the body unread that the connection closes.
    #[inline]
    pub(super) fn leaves_body(&self, status: StatusCode) -> bool {
        // The client was too slow, so the connection does not wait for it again.
        let late = status == StatusCode::REQUEST_TIMEOUT;
        !self.has_read_body() && (late || !self.little.load(Relaxed))
    }

    /// Asks for a check whether the client is still there.
    pub(super) fn look(&self) {
        self.look.store(true, Relaxed);
    }

    /// Whether the check is due. It is then done once.
    #[inline]
    pub(super) fn is_to_look(&self) -> bool {
        let due = self.look.load(Relaxed);
        if due {
            self.look.store(false, Relaxed);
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
    pub(super) fn probe(&self) {
        self.probe.store(true, Relaxed);
    }

    /// Whether the probe is due. It is then sent once.
    pub(super) fn is_to_probe(&self) -> bool {
        self.probe.swap(false, Relaxed)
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
        self.early.lock().task = Some(task.clone());
    }

    /// The handler is called. `Relaxed` is enough: an HTTP/1 connection is one task, and the counters of HTTP/2 are
    /// only compared with themselves.
    #[inline]
    pub(super) fn call_begins(&self, body: bool) {
        self.requests
            .store(self.requests.load(Relaxed).wrapping_add(1), Relaxed);
        if self.phase.load(Relaxed) == Phase::Http2 as u8 {
            self.streams.fetch_add(1, Relaxed);
        } else {
            self.set_reading(if body {
                Reading::Open
            } else {
                Reading::Nothing
            });
            self.phase.store(Phase::Call as u8, Relaxed);
        }
    }

    /// Counts the body of an HTTP/2 request like a stream, until [`Self::call_ends`].
    pub(super) fn upload_begins(&self) {
        self.streams.fetch_add(1, Relaxed);
    }

    /// The handler has returned. No interim response can be queued after this.
    #[inline]
    pub(super) fn answer_begins(&self, tunnel: bool) {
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
            Phase::Answer => _ = self.phase.fetch_add(1, Relaxed),
            Phase::Http2 => _ = self.streams.fetch_sub(1, Relaxed),
            _ => (),
        }
    }

    /// Queues an interim response. Returns `false` if the response has begun or too many wait.
    pub(super) fn interim(&self, status: StatusCode, headers: &HeaderMap) -> bool {
        const CALL: u8 = Phase::Call as u8;
        let mut early = self.early.lock();
        if self.phase.load(Relaxed) & !EARLY != CALL || early.bytes.len() > MOST_EARLY {
            return false;
        }
        let before = early.bytes.len();
        let reason = status.canonical_reason().unwrap_or_default();
        let line = format!("HTTP/1.1 {} {reason}\r\n", status.as_str());
        early.bytes.extend_from_slice(line.as_bytes());
        for (name, value) in headers {
            put_header(&mut early.bytes, name.as_str(), value.as_bytes(), false);
        }
        early.bytes.extend_from_slice(b"\r\n");
        // Meanwhile the response may have begun in the connection's task.
        let set = self.phase.fetch_update(Relaxed, Relaxed, |phase| {
            (phase & !EARLY == CALL).then_some(phase | EARLY)
        });
        if set.is_err() {
            early.bytes.truncate(before);
            return false;
        }
        if let Some(task) = &early.task {
            task.wake_by_ref();
        }
        true
    }

    /// Whether interim responses wait to be written.
    #[inline]
    pub(super) fn has_interim(&self) -> bool {
        self.phase.load(Relaxed) & EARLY != 0
    }

    /// Writes the interim responses that wait. `begun` bytes of the first were written before.
    #[cold]
    pub(super) fn poll_interim<S: AsyncWrite + Unpin>(
        &self,
        stream: &mut S,
        begun: &mut usize,
        cx: &mut Context<'_>,
    ) -> Poll<io::Result<()>> {
        let mut early = self.early.lock();
        early.written += take(begun);
        while early.written < early.bytes.len() {
            let rest = &early.bytes[early.written..];
            match ready!(Pin::new(&mut *stream).poll_write(cx, rest))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                n => early.written += n,
            }
        }
        early.bytes = Vec::new();
        early.written = 0;
        self.phase.fetch_and(!EARLY, Relaxed);
        Poll::Ready(Ok(()))
    }
}
