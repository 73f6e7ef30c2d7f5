//! A native body with several readers: a message, its clones, and the gateway, which sends on what a hook has read.
//!
//! Each reader has a [`Cursor`]. The *tape* stores the frames between the first cursor and the last one, as they arrived,
//! so the body keeps its length, its coding and its trailers. Stored frames count towards a [`Budget`]. A body that no
//! module has read leaves the tape unchanged.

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

/// The cursor of a message, until it is taken. Most messages never get a stream, and need no [`SharedCursor`].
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

    /// The same cursor for a stream.
    pub(super) fn share(&mut self) -> SharedCursor {
        let shared = match self {
            Self::Shared(shared) => return shared.clone(),
            Self::Own(cursor) => Arc::new(Mutex::new(cursor.take())),
        };
        *self = Self::Shared(shared.clone());
        shared
    }
}

/// The message for a body that is no longer available.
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
    /// Bytes of the module.
    Made,
}

struct Tape {
    source: Input,
    side: BodySource,
    coding: Option<Coding>,
    stored: VecDeque<Stored>,
    /// The number of the first stored frame.
    first: usize,
    /// Number of cursors behind the last stored frame.
    at_end: usize,
    /// Bytes that the source has delivered.
    length: u64,
    /// Whether the body is stored from its start for a [`BodyBackup`].
    keep: bool,
    /// Set when a module reads or clones the body.
    share: Option<BudgetShare>,
    /// The cursors that wait. The source wakes only the last one.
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

    /// Checks the budget before the next frame. A body that is being `sent` has priority over slower readers.
    fn make_room(&mut self, sent: bool) -> Result<(), Error> {
        // A module may stream a body of any size, so the copy for the backup is given up early.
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

    /// Stores the next frame of the source, unless it has ended. With `stays`, the reader leaves it on the tape.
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
            // A chunk of one byte can hold a whole buffer of the connection.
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
    /// A copy of the tape's side, so that reading it needs no lock.
    side: BodySource,
    /// The number of the next frame.
    at: usize,
    /// Bytes before that frame.
    offset: u64,
    /// Whether the reader has left the engine.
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

    /// A cursor that the tape already counts.
    fn start(tape: Arc<Mutex<Tape>>, side: BodySource) -> Self {
        Self {
            tape,
            side,
            at: 0,
            offset: 0,
            sent: false,
        }
    }

    /// The body of a response to `fetch` or `ctx.next`. `None` if it is empty.
    pub(super) fn fetched(body: Body, side: BodySource) -> Option<Self> {
        (!body.is_end_stream()).then(|| Self::on(Input::Open(body), side))
    }

    /// Bytes of the module, which its engine counts.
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

    /// Allows the tape to store frames. Call this before the body is read or cloned.
    pub(super) fn count(&self, budget: &Budget) {
        self.tape.lock().share.get_or_insert_with(|| budget.share());
    }

    /// The stored bytes that count towards the budget.
    pub(super) fn counted_bytes(&self) -> usize {
        self.tape.lock().share.as_ref().map_or(0, BudgetShare::size)
    }

    pub(crate) fn origin(&self) -> BodyStart {
        BodyStart(Arc::downgrade(&self.tape))
    }

    /// The whole body, if it is stored and has no trailers.
    pub(super) fn bytes(&self) -> Option<Bytes> {
        self.tape.lock().bytes()
    }

    /// Stores the rest of the body, of at most `limit` bytes, and returns [`Self::bytes`]. The cursor does not move.
    /// `None` at once if the body has a coding, or if a faster reader has dropped a part of it.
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

    /// The decoded body for the module.
    pub(super) fn read(self) -> Body {
        self.decoding(Body::new)
    }

    /// The decoded body for a receiver outside the engine.
    pub(super) fn into_decoded(self) -> Body {
        self.decoding(Self::into_body)
    }

    fn decoding(self, body: impl FnOnce(Self) -> Body) -> Body {
        let Some(coding) = self.coding() else {
            return body(self);
        };
        // Only clients are limited, because a module chooses its upstreams.
        let windows = self.tape.lock().share.as_ref().map(BudgetShare::windows);
        let (invalid, windows) = match self.source() {
            BodySource::Request | BodySource::Handled => (ErrorKind::BadRequest, windows),
            _ => (ErrorKind::UpstreamProtocol, None),
        };
        coding.decode(body(self), invalid, windows)
    }

    /// The body as it arrived, for a receiver outside the engine.
    pub(super) fn into_body(mut self) -> Body {
        let mut tape = self.tape.lock();
        if self.side == BodySource::Handled && tape.share.is_none() && tape.at_end == 1 {
            // The tape stores nothing for a single reader, but `upload` may need it later.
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

/// The start of a body. It holds no data, so that a request in a global does not hold its body after the hook.
#[derive(Clone, Default)]
pub(crate) struct BodyStart(Weak<Mutex<Tape>>);

impl BodyStart {
    /// `None` unless a part of the body has yet to arrive.
    pub(super) fn arriving(&self) -> Option<ArrivingBody> {
        let tape = self.0.upgrade()?;
        let is_open = matches!(tape.lock().source, Input::Open(_));
        is_open.then(|| ArrivingBody(tape))
    }

    /// A new reader of the whole body, while a [`BodyBackup`] keeps it.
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

/// Receives a body on behalf of its readers. It keeps the tape, so that a failure is still known
/// after the reader that saw it is gone.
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

    /// Why the body has failed to arrive.
    pub(super) fn failure(&self) -> Option<ErrorKind> {
        match self.0.lock().source {
            // `Cursor::into_body` leaves this error when it takes the body from the tape.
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

/// Keeps what a hook reads from a body of the gateway, until the hook has ended.
pub(crate) struct BodyBackup(Option<Arc<Mutex<Tape>>>);

impl BodyBackup {
    /// The cursor for JavaScript, unless the body is empty, and the backup.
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
