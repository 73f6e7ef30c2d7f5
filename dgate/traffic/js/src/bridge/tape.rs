//! Shares one streaming body between several readers: a message, its clones, and the gateway, which must still forward data that a hook has read.
//!
//! Each reader has a [`Cursor`]. The shared buffer holds the unmodified frames between the slowest and the fastest cursor, which preserves the body's length, content coding and trailers. Buffered frames count towards a [`Budget`]. A body that no module reads is forwarded without buffering.

use super::budget::{Budget, BudgetShare};
use super::coding::Coding;
use bytes::Bytes;
use dgate_core::layer::body_limit::check_buffered;
use dgate_core::{Body, BoxError, Error, ErrorKind};
use http::HeaderMap;
use http_body::{Body as _, Frame, SizeHint};
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, Waker};

/// An unread native body, which a message shares with its stream. `None` after one of them has taken it.
pub(super) type SharedCursor = Arc<Mutex<Option<Cursor>>>;

/// Holds a message's cursor until it is taken. Most messages never create a stream, so they avoid allocating a [`SharedCursor`].
pub(super) enum UnreadBody {
    Own(Option<Cursor>),
    Shared(SharedCursor),
}

impl UnreadBody {
    pub(super) fn with<R>(&mut self, access: impl FnOnce(&mut Option<Cursor>) -> R) -> R {
        match self {
            Self::Own(cursor) => access(cursor),
            Self::Shared(shared) => access(&mut shared.lock()),
        }
    }

    pub(super) fn take(&mut self) -> Option<Cursor> {
        self.with(Option::take)
    }

    /// Shares the cursor with a `ReadableStream`.
    pub(super) fn share(&mut self) -> SharedCursor {
        let shared = match self {
            Self::Shared(shared) => return shared.clone(),
            Self::Own(cursor) => Arc::new(Mutex::new(cursor.take())),
        };
        *self = Self::Shared(shared.clone());
        shared
    }
}

/// The error message for a body that was already consumed.
pub(super) const BODY_GONE_MESSAGE: &str = "the body has been read or sent: call clone() before that, or make a new Request or Response with another body";

/// Where a body comes from.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum BodySource {
    /// The client's request on its way to the upstream.
    Request,
    /// The client's request in a request handler.
    Handled,
    /// `ctx.response`
    Response,
    /// The response to a `fetch`.
    Fetched,
    /// The response to the handler's `ctx.next` call with this number.
    Service(u32),
    /// Bytes that the module created.
    Made,
}

struct Tape {
    source: Input,
    side: BodySource,
    coding: Option<Coding>,
    stored: VecDeque<Stored>,
    /// The sequence number of the first buffered frame.
    first: usize,
    /// The number of cursors that have read every buffered frame.
    at_end: usize,
    /// Total bytes received from the source.
    length: u64,
    /// Whether all frames are retained for a [`BodyBackup`].
    keep: bool,
    /// The budget reservation, created when a module reads or clones the body.
    share: Option<BudgetShare>,
    /// The wakers of all waiting cursors, because the source wakes only the last one that polled it.
    waiting: Vec<Waker>,
}

enum Input {
    Open(Body),
    Ended,
    Failed(ErrorKind),
}

struct Stored {
    frame: Result<Bytes, Box<HeaderMap>>,
    /// Number of cursors that read this frame next.
    cursors: usize,
    /// Bytes charged to the budget.
    counted: usize,
}

impl Tape {
    /// The number of cursors at a position. `None` if the frame was dropped.
    fn cursors(&mut self, at: usize) -> Option<&mut usize> {
        Some(match self.stored.get_mut(at.checked_sub(self.first)?) {
            Some(stored) => &mut stored.cursors,
            None => &mut self.at_end,
        })
    }

    fn enter(&mut self, at: usize) {
        if let Some(cursors) = self.cursors(at) {
            *cursors += 1;
        }
    }

    fn leave(&mut self, at: usize) {
        if let Some(cursors) = self.cursors(at) {
            *cursors = cursors.saturating_sub(1);
        }
        self.trim();
    }

    /// Drops the frames that no reader needs.
    fn trim(&mut self) {
        while !self.keep && self.stored.front().is_some_and(|s| s.cursors == 0) {
            self.drop_first();
        }
    }

    fn drop_first(&mut self) {
        if let Some(stored) = self.stored.pop_front() {
            self.first += 1;
            if let Some(share) = &mut self.share {
                share.subtract(stored.counted);
            }
        }
    }

    fn release(&mut self) {
        self.keep = false;
        self.trim();
    }

    fn wake(&mut self) {
        if !self.waiting.is_empty() {
            self.waiting.drain(..).for_each(Waker::wake);
        }
    }

    /// Enforces the budget before another frame is read. If this reader is sending the body, slower readers lose their frames instead of this reader failing.
    fn make_room(&mut self, sent: bool) -> Result<(), Error> {
        // A module may stream a body of any size, so discard the backup before the budget runs out.
        let only_spare = self.stored.front().is_some_and(|s| s.cursors == 0);
        if only_spare && self.share.as_ref().is_some_and(BudgetShare::is_tight) {
            self.release();
        }
        while !self.stored.is_empty()
            && let Some(Err(error)) = self.share.as_ref().map(|share| share.check(0))
        {
            if !sent {
                return Err(error);
            }
            self.drop_first();
            self.release();
        }
        Ok(())
    }

    /// Buffers the source's next frame, if any. `stays` means that the caller will not consume the frame immediately.
    fn poll_source(&mut self, cx: &mut Context<'_>, stays: bool) -> Poll<Result<(), BoxError>> {
        let body = match &mut self.source {
            Input::Open(body) => body,
            Input::Ended => return Poll::Ready(Ok(())),
            Input::Failed(kind) => return Poll::Ready(Err(Error::new(*kind).into())),
        };
        self.waiting.retain(|waker| !waker.will_wake(cx.waker()));
        let Poll::Ready(frame) = Pin::new(&mut *body).poll_frame(cx) else {
            self.waiting.push(cx.waker().clone());
            return Poll::Pending;
        };
        if frame.is_none() || body.is_end_stream() {
            self.source = Input::Ended;
        }
        self.wake();
        match frame {
            None => {}
            Some(Ok(frame)) => self.store(frame, stays),
            Some(Err(error)) => {
                self.source = Input::Failed(ErrorKind::of(&error).unwrap_or(ErrorKind::Internal));
                return Poll::Ready(Err(error.into_inner()));
            }
        }
        Poll::Ready(Ok(()))
    }

    fn store(&mut self, frame: Frame<Bytes>, stays: bool) {
        let stays = stays || self.keep || self.at_end > 1 || !self.stored.is_empty();
        let frame = match frame.into_data() {
            // Copy the data, because even a one-byte chunk can keep a whole connection buffer alive.
            Ok(data) if stays && !self.has_ended() => Ok(Bytes::copy_from_slice(&data)),
            Ok(data) => Ok(data),
            Err(other) => Err(Box::new(other.into_trailers().unwrap_or_default())),
        };
        let length = frame.as_ref().map_or(0, Bytes::len);
        self.length += length as u64;
        let mut counted = 0;
        if let Some(share) = &mut self.share {
            counted = length + size_of::<Stored>();
            share.add(counted);
        }
        self.stored.push_back(Stored {
            frame,
            cursors: std::mem::take(&mut self.at_end),
            counted,
        });
    }

    fn bytes(&self) -> Option<Bytes> {
        if !self.has_ended() || self.first > 0 {
            return None;
        }
        if self.stored.len() == 1 {
            return self.stored.front()?.frame.as_ref().ok().cloned();
        }
        let chunks = self.stored.iter().map(|s| s.frame.as_deref().ok());
        Some(chunks.collect::<Option<Vec<&[u8]>>>()?.concat().into())
    }

    fn has_readers(&self) -> bool {
        self.at_end > 0 || self.stored.iter().any(|stored| stored.cursors > 0)
    }

    fn has_ended(&self) -> bool {
        matches!(self.source, Input::Ended)
    }
}

/// One reader of a native body. A clone continues at the same position.
pub(crate) struct Cursor {
    tape: Arc<Mutex<Tape>>,
    /// Copied from the buffer, so that it can be read without locking.
    side: BodySource,
    /// The sequence number of the next frame.
    at: usize,
    /// The number of bytes read so far.
    offset: u64,
    /// Whether this cursor was handed to the gateway for sending.
    sent: bool,
}

impl Cursor {
    fn on(source: Input, side: BodySource) -> Self {
        Self::start(
            Arc::new(Mutex::new(Tape {
                source,
                side,
                coding: None,
                stored: VecDeque::new(),
                first: 0,
                at_end: 1,
                length: 0,
                keep: !matches!(
                    side,
                    BodySource::Fetched | BodySource::Service(_) | BodySource::Made
                ),
                share: None,
                waiting: Vec::new(),
            })),
            side,
        )
    }

    /// Creates a cursor at the first frame. The caller must already have registered it in the buffer.
    fn start(tape: Arc<Mutex<Tape>>, side: BodySource) -> Self {
        Self {
            tape,
            side,
            at: 0,
            offset: 0,
            sent: false,
        }
    }

    /// Wraps a `fetch` or `ctx.next` response body. Returns `None` if it is empty.
    pub(super) fn fetched(body: Body, side: BodySource) -> Option<Self> {
        (!body.is_end_stream()).then(|| Self::on(Input::Open(body), side))
    }

    /// Wraps bytes that the module created, which are already charged to the engine's memory limit.
    pub(super) fn from_module_bytes(bytes: Bytes) -> Self {
        let cursor = Self::on(Input::Ended, BodySource::Made);
        cursor.tape.lock().store(Frame::data(bytes), false);
        cursor
    }

    pub(super) fn source(&self) -> BodySource {
        self.side
    }

    pub(super) fn coding(&self) -> Option<Coding> {
        self.tape.lock().coding.clone()
    }

    pub(super) fn set_coding(&self, coding: Coding) {
        self.tape.lock().coding = Some(coding);
    }

    /// Enables buffering within `budget`. Call this before reading or cloning the body.
    pub(super) fn count(&self, budget: &Budget) {
        self.tape.lock().share.get_or_insert_with(|| budget.share());
    }

    /// Returns the number of buffered bytes that are charged to the budget.
    pub(super) fn counted_bytes(&self) -> usize {
        self.tape.lock().share.as_ref().map_or(0, BudgetShare::size)
    }

    pub(crate) fn origin(&self) -> BodyStart {
        BodyStart(Arc::downgrade(&self.tape))
    }

    /// Returns the whole body if it is fully buffered and has no trailers.
    pub(super) fn bytes(&self) -> Option<Bytes> {
        self.tape.lock().bytes()
    }

    /// Buffers the rest of the body, up to `limit` bytes, and returns [`Self::bytes`] without advancing the cursor. Returns `None` immediately if the body is compressed or a faster reader has evicted part of it.
    pub(super) fn poll_whole(
        &self,
        cx: &mut Context<'_>,
        limit: u64,
    ) -> Poll<Result<Option<Bytes>, Error>> {
        let mut tape = self.tape.lock();
        while tape.coding.is_none() && self.at >= tape.first {
            check_buffered(tape.length - self.offset, limit)?;
            if tape.has_ended() {
                return Poll::Ready(Ok(tape.bytes()));
            }
            tape.make_room(self.sent)?;
            std::task::ready!(tape.poll_source(cx, true)).map_err(Error::classify)?;
        }
        Poll::Ready(Ok(None))
    }

    /// Returns the decompressed body for the module to read.
    pub(super) fn read(self) -> Body {
        self.decoding(Body::new)
    }

    /// Returns the decompressed body for sending.
    pub(super) fn into_decoded(self) -> Body {
        self.decoding(Self::into_body)
    }

    fn decoding(self, body: impl FnOnce(Self) -> Body) -> Body {
        let Some(coding) = self.coding() else {
            return body(self);
        };
        // Decoder memory is limited only for client uploads, because a module chooses its own upstreams.
        let windows = self.tape.lock().share.as_ref().map(BudgetShare::windows);
        let (invalid, windows) = match self.source() {
            BodySource::Request | BodySource::Handled => (ErrorKind::BadRequest, windows),
            _ => (ErrorKind::UpstreamProtocol, None),
        };
        coding.decode(body(self), invalid, windows)
    }

    /// Returns the unmodified body for sending.
    pub(super) fn into_body(mut self) -> Body {
        let mut tape = self.tape.lock();
        if self.side == BodySource::Handled && tape.share.is_none() && tape.at_end == 1 {
            // A single reader needs no buffering, but `upload.rs` may need the buffer later.
            tape.keep = false;
        } else if tape.share.is_none()
            && let Input::Open(body) = &mut tape.source
        {
            let body = std::mem::take(body);
            tape.source = Input::Failed(ErrorKind::Module);
            tape.keep = false;
            return body;
        }
        drop(tape);
        self.sent = true;
        Body::new(self)
    }
}

impl Clone for Cursor {
    fn clone(&self) -> Self {
        self.tape.lock().enter(self.at);
        Self {
            tape: self.tape.clone(),
            ..*self
        }
    }
}

impl Drop for Cursor {
    fn drop(&mut self) {
        let mut tape = self.tape.lock();
        tape.leave(self.at);
        tape.wake();
    }
}

impl http_body::Body for Cursor {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        let this = self.get_mut();
        let mut tape = this.tape.lock();
        if this.at == tape.first + tape.stored.len() && !tape.has_ended() {
            tape.make_room(this.sent)?;
            std::task::ready!(tape.poll_source(cx, false))?;
        }
        let Some(index) = this.at.checked_sub(tape.first) else {
            let cause = "the unread part of a cloned body exceeded `limits.memory`";
            let error = Error::new(ErrorKind::ModuleLimit).with_cause(cause);
            return Poll::Ready(Some(Err(error.into())));
        };
        let frame = match tape.stored.get(index).map(|stored| stored.frame.clone()) {
            None => return Poll::Ready(None),
            Some(Ok(data)) => {
                this.offset += data.len() as u64;
                Frame::data(data)
            }
            Some(Err(trailers)) => Frame::trailers(*trailers),
        };
        tape.enter(this.at + 1);
        tape.leave(this.at);
        this.at += 1;
        Poll::Ready(Some(Ok(frame)))
    }

    fn is_end_stream(&self) -> bool {
        let tape = self.tape.lock();
        tape.has_ended() && self.at == tape.first + tape.stored.len()
    }

    fn size_hint(&self) -> SizeHint {
        let tape = self.tape.lock();
        let rest = match &tape.source {
            Input::Open(body) => body.size_hint().exact(),
            // HTTP/1.1 can send trailers only without a length.
            Input::Ended if tape.stored.back().is_none_or(|s| s.frame.is_ok()) => Some(0),
            _ => None,
        };
        let all = rest.and_then(|rest| rest.checked_add(tape.length - self.offset));
        all.map_or_else(SizeHint::default, SizeHint::with_exact)
    }
}

/// A weak handle for rewinding a body, so that a request stored in a global does not keep its body alive after the hook.
#[derive(Clone, Default)]
pub(crate) struct BodyStart(Weak<Mutex<Tape>>);

impl BodyStart {
    /// Returns a handle to the body if it is still being received.
    pub(super) fn arriving(&self) -> Option<ArrivingBody> {
        let tape = self.0.upgrade()?;
        let is_open = matches!(tape.lock().source, Input::Open(_));
        is_open.then(|| ArrivingBody(tape))
    }

    /// Creates a cursor at the start of the body, if a [`BodyBackup`] still retains all frames.
    pub(super) fn rewind(&self) -> Option<Cursor> {
        let shared = self.0.upgrade()?;
        let mut tape = shared.lock();
        if !tape.keep {
            return None;
        }
        tape.enter(0);
        let side = tape.side;
        drop(tape);
        Some(Cursor::start(shared, side))
    }
}

/// Receives a body on behalf of its readers. It keeps the buffer alive, so a failure stays visible after the reader that encountered it is dropped.
#[derive(Clone)]
pub(super) struct ArrivingBody(Arc<Mutex<Tape>>);

impl ArrivingBody {
    /// Receives the rest of the body for its readers, if any remain. While `limit` bytes are
    /// stored or the budget is tight, this returns `Pending` without arranging a wakeup.
    pub(super) fn poll_receive(
        &self,
        cx: &mut Context<'_>,
        budget: &Budget,
        limit: u64,
    ) -> Poll<Result<(), BoxError>> {
        let mut tape = self.0.lock();
        while matches!(tape.source, Input::Open(_)) && tape.has_readers() {
            let share = tape.share.get_or_insert_with(|| budget.share());
            if share.size() as u64 > limit || share.is_tight() {
                tape.wake();
                return Poll::Pending;
            }
            std::task::ready!(tape.poll_source(cx, true))?;
        }
        Poll::Ready(Ok(()))
    }

    /// Returns the kind of error that interrupted the body, if any.
    pub(super) fn failure(&self) -> Option<ErrorKind> {
        match self.0.lock().source {
            // `Cursor::into_body` sets `ErrorKind::Module` when it takes the source out of the buffer.
            Input::Failed(ErrorKind::Module) | Input::Open(_) | Input::Ended => None,
            Input::Failed(kind) => Some(kind),
        }
    }
}

impl Drop for ArrivingBody {
    /// Lets the readers register with the source again.
    fn drop(&mut self) {
        self.0.lock().wake();
    }
}

/// Retains the data that a hook reads from a proxied body until the hook ends.
pub(crate) struct BodyBackup(Option<Arc<Mutex<Tape>>>);

impl BodyBackup {
    /// Returns a cursor for JavaScript, or `None` for an empty body, together with the backup.
    pub(crate) fn split(body: Body, side: BodySource) -> (Option<Cursor>, Self) {
        let cursor = (!body.is_end_stream()).then(|| Cursor::on(Input::Open(body), side));
        let backup = Self(cursor.as_ref().map(|cursor| cursor.tape.clone()));
        (cursor, backup)
    }

    /// Whether anything has been read from the body.
    pub(crate) fn is_touched(&self) -> bool {
        self.0.as_ref().is_some_and(|tape| tape.lock().length > 0)
    }

    /// The whole body, if it is still available.
    pub(crate) fn take(self) -> Option<Body> {
        match &self.0 {
            None => Some(Body::empty()),
            Some(tape) if matches!(tape.lock().source, Input::Failed(_)) => None,
            Some(tape) => BodyStart(Arc::downgrade(tape))
                .rewind()
                .map(Cursor::into_body),
        }
    }
}

impl Drop for BodyBackup {
    fn drop(&mut self) {
        if let Some(tape) = &self.0 {
            tape.lock().release();
        }
    }
}
