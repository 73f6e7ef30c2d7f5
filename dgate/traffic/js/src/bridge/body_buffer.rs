//! Shares one streaming body between several readers: a message, its clones, and the gateway, which
//! must still forward data that a hook has read.
//!
//! Each reader has a [`BodyCursor`]. The shared buffer holds the unmodified frames between the
//! slowest and the fastest cursor, which preserves the body's length, content coding and trailers.
//! Buffered frames count towards a [`BufferBudget`]. A body that no module reads is forwarded
//! without buffering.
//!
//! A cursor that JavaScript holds does not own the body: see `engine/body_owners.rs`.

use super::body_grace::{GracePeriod, UnownedBody};
use super::budget::{BufferBudget, BufferReservation};
use super::coding::Coding;
use crate::engine::body_owners::{BodyLease, LeasedBody, RequestBodies};
use crate::engine::grpc_trailers::{BodyProgress, BodyTrailers};
use crate::engine::module_info::ModuleInfo;
use bytes::Bytes;
use dgate_core::body::with_read_timeout;
use dgate_core::layer::body_limit::check_buffered;
use dgate_core::{Body, BoxError, Error, ErrorKind, Exchange};
use http::HeaderMap;
use http_body::{Body as _, Frame, SizeHint};
use parking_lot::{Mutex, MutexGuard};
use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::atomic::{AtomicU32, Ordering::SeqCst};
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, Waker};
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::time::Instant;

/// An unread native body, which a message shares with its stream. `None` after one of them has
/// taken it.
pub(super) type SharedCursor = Arc<Mutex<Option<BodyCursor>>>;

/// Holds a message's cursor until it is taken. Most messages never create a stream, so they avoid
/// allocating a [`SharedCursor`].
pub(super) enum UnreadBody {
    Owned(Option<BodyCursor>),
    Shared(SharedCursor),
}

impl UnreadBody {
    pub(super) fn with<R>(&mut self, access: impl FnOnce(&mut Option<BodyCursor>) -> R) -> R {
        match self {
            Self::Owned(cursor) => access(cursor),
            Self::Shared(shared) => access(&mut shared.lock()),
        }
    }

    pub(super) fn take(&mut self) -> Option<BodyCursor> {
        self.with(Option::take)
    }

    /// Shares the cursor with a `ReadableStream`.
    pub(super) fn share(&mut self) -> SharedCursor {
        let shared = match self {
            Self::Shared(shared) => return shared.clone(),
            Self::Owned(cursor) => Arc::new(Mutex::new(cursor.take())),
        };
        *self = Self::Shared(shared.clone());
        shared
    }
}

/// The error message for a body that was already consumed.
pub(super) const BODY_CONSUMED_MESSAGE: &str = "the body has been read or sent: call clone() first, or create a new Request or Response with a different body";

/// The largest upload that a module can keep, and the most data that is read from a response
/// before it is cancelled.
const MAX_DRAINED_BYTES: u64 = 64 * 1024;

/// The grace period of an upload without a length, which may be endless. It lets the connection
/// deliver the chunks that have already arrived.
const UNSIZED_UPLOAD_GRACE: Duration = Duration::from_millis(250);

/// The cause of the error that the readers of a cancelled body get.
#[derive(Clone, Copy, Debug, thiserror::Error)]
pub(super) enum BodyCancelled {
    #[error("the request that received this body has ended: read the body in `ctx.waitUntil`")]
    RequestEnded,
    #[error(
        "no request was using this body, and it did not finish within the module's `limits.wall` and a quarter of its `limits.memory`: fetch it again"
    )]
    GraceExpired,
}

impl BodyCancelled {
    fn into_error(self) -> BoxError {
        Error::new(ErrorKind::Module).with_cause(self).into()
    }
}

/// Where a body comes from.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum BodySource {
    /// The client's request on its way to the upstream.
    Request,
    /// The client's request in a request handler.
    HandlerRequest,
    /// `ctx.response`
    Response,
    /// The response to a `fetch`.
    Fetched,
    /// The response to the handler's `ctx.next` call with this number.
    Service(u32),
    /// Bytes that the module created.
    Constructed,
}

impl BodySource {
    /// Whether this is the body of the client's request.
    pub(super) fn is_upload(self) -> bool {
        matches!(self, Self::Request | Self::HandlerRequest)
    }
}

/// A body's buffer, and the number of its owners.
struct SharedBody {
    buffer: Mutex<SharedBodyBuffer>,
    /// Counts each [`BodyLease`], each sending cursor, and the [`BodyBackup`]. It is outside the
    /// lock, because dropping the source under that lock can drop an exchange with its leases.
    leases: AtomicU32,
}

/// The underlying body, and the frames that at least one reader still needs.
struct SharedBodyBuffer {
    input: Input,
    source: BodySource,
    coding: Option<Coding>,
    frames: VecDeque<BufferedFrame>,
    /// The sequence number of the first buffered frame.
    first_frame: usize,
    /// The number of cursors that have read every buffered frame.
    cursors_at_end: usize,
    /// Total bytes received from the source.
    length: u64,
    /// Whether all frames are retained for a [`BodyBackup`].
    retains_all: bool,
    /// The budget reservation, created when a module reads or clones the body.
    reservation: Option<BufferReservation>,
    /// The wakers of all waiting cursors, because the source wakes only the last one that polled
    /// it.
    wakers: Vec<Waker>,
    /// Set for a gRPC response that a module has accessed.
    trailers: Option<Arc<BodyTrailers>>,
    /// Set if the body may finish without an owner.
    grace: Option<GracePeriod>,
    /// Set while the task of the grace period runs.
    grace_ends_at: Option<Instant>,
}

enum Input {
    Open(Body),
    Ended,
    Failed(Error),
    /// The gateway has taken the body out of the buffer, to send it directly.
    Taken,
    Cancelled(BodyCancelled),
}

struct BufferedFrame {
    frame: Result<Bytes, Box<HeaderMap>>,
    /// Number of cursors that read this frame next.
    cursors: usize,
    /// Bytes charged to the budget.
    charged_bytes: usize,
}

impl SharedBodyBuffer {
    /// The number of cursors at a position. `None` if the frame was dropped.
    fn cursors(&mut self, position: usize) -> Option<&mut usize> {
        Some(
            match self.frames.get_mut(position.checked_sub(self.first_frame)?) {
                Some(entry) => &mut entry.cursors,
                None => &mut self.cursors_at_end,
            },
        )
    }

    fn add_cursor(&mut self, position: usize) {
        if let Some(cursors) = self.cursors(position) {
            *cursors += 1;
        }
    }

    fn remove_cursor(&mut self, position: usize) {
        if let Some(cursors) = self.cursors(position) {
            *cursors = cursors.saturating_sub(1);
        }
        self.trim();
    }

    /// Drops the frames that no reader needs.
    fn trim(&mut self) {
        while !self.retains_all && self.frames.front().is_some_and(|s| s.cursors == 0) {
            self.drop_first();
        }
    }

    fn drop_first(&mut self) {
        if let Some(entry) = self.frames.pop_front() {
            self.first_frame += 1;
            if let Some(reservation) = &mut self.reservation {
                reservation.subtract(entry.charged_bytes);
            }
        }
    }

    fn release_backup(&mut self) {
        self.retains_all = false;
        self.trim();
    }

    fn wake(&mut self) {
        if !self.wakers.is_empty() {
            self.wakers.drain(..).for_each(Waker::wake);
        }
    }

    /// Enforces the budget before another frame is read. If this reader is sending the body, slower
    /// readers lose their frames instead of this reader failing.
    fn enforce_budget(&mut self, is_sending: bool) -> Result<(), Error> {
        // A module may stream a body of any size, so discard the backup before the budget runs out.
        let is_backup_only = self.frames.front().is_some_and(|s| s.cursors == 0);
        if is_backup_only
            && self
                .reservation
                .as_ref()
                .is_some_and(BufferReservation::is_under_pressure)
        {
            self.release_backup();
        }
        while !self.frames.is_empty()
            && let Some(Err(error)) = self
                .reservation
                .as_ref()
                .map(|reservation| reservation.check(0))
        {
            if !is_sending {
                return Err(error);
            }
            self.drop_first();
            self.release_backup();
        }
        Ok(())
    }

    /// Buffers the source's next frame, if any. `is_retained` means that the caller will not
    /// consume the frame immediately.
    fn poll_source(
        &mut self,
        cx: &mut Context<'_>,
        is_retained: bool,
    ) -> Poll<Result<(), BoxError>> {
        let body = match &mut self.input {
            Input::Open(body) => body,
            Input::Ended => return Poll::Ready(Ok(())),
            Input::Failed(error) => return Poll::Ready(Err(error.duplicate().into())),
            Input::Taken => {
                let error = Error::new(ErrorKind::Module).with_cause(BODY_CONSUMED_MESSAGE);
                return Poll::Ready(Err(error.into()));
            }
            Input::Cancelled(reason) => return Poll::Ready(Err(reason.into_error())),
        };
        self.wakers.retain(|waker| !waker.will_wake(cx.waker()));
        let Poll::Ready(frame) = Pin::new(&mut *body).poll_frame(cx) else {
            self.wakers.push(cx.waker().clone());
            return Poll::Pending;
        };
        if frame.is_none() || body.is_end_stream() {
            self.input = Input::Ended;
        }
        self.wake();
        match frame {
            None => {}
            Some(Ok(frame)) => {
                if let Some(trailers) = frame.trailers_ref() {
                    self.record_progress(|| BodyProgress::Ended(trailers.clone()));
                    self.input = Input::Ended;
                } else {
                    self.record_progress(|| BodyProgress::Started);
                }
                self.store(frame, is_retained);
            }
            Some(Err(error)) => {
                self.record_progress(|| BodyProgress::Started);
                let error = self.classify(error);
                let copy = error.duplicate();
                self.input = Input::Failed(error);
                return Poll::Ready(Err(copy.into()));
            }
        }
        Poll::Ready(Ok(()))
    }

    fn record_progress(&self, progress: impl FnOnce() -> BodyProgress) {
        if let Some(trailers) = &self.trailers {
            trailers.set(progress());
        }
    }

    /// Gives the source's error the kind that it would have without the module.
    #[cold]
    fn classify(&self, error: axum_core::Error) -> Error {
        if self.source.is_upload() {
            return Error::from_request_body(error);
        }
        Error::from_response_body(error)
    }

    /// Buffers a small body that has already arrived, so that its connection is reused, and a
    /// module can keep it for later requests.
    #[cold]
    fn receive_arrived(&mut self) {
        let limit = self.length + MAX_DRAINED_BYTES;
        if self.source.is_upload() && self.declared_length().is_some_and(|all| all > limit) {
            return;
        }
        let mut noop_cx = Context::from_waker(Waker::noop());
        while self.is_open() && self.length < limit {
            let length = self.length;
            if self.poll_source(&mut noop_cx, true).is_pending() || self.length == length {
                break;
            }
        }
        // The source no longer has the waker of a waiting reader.
        self.wake();
    }

    /// Buffers the data that arrives while the body has no owner. Most of the budget is left for
    /// the bodies of active requests.
    fn poll_unowned(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        if let Some(budget) = self.grace.as_ref().and_then(|grace| grace.budget.as_ref()) {
            self.reservation
                .get_or_insert_with(|| budget.new_reservation());
        }
        while self.is_open() {
            let has_expired = self.grace_ends_at.is_none_or(|end| Instant::now() >= end);
            if self.source.is_upload() && (has_expired || self.length > MAX_DRAINED_BYTES) {
                self.cancel(BodyCancelled::RequestEnded);
                break;
            }
            if has_expired {
                self.cancel(BodyCancelled::GraceExpired);
                break;
            }
            let reservation = self.reservation.as_ref();
            if reservation.is_some_and(BufferReservation::should_pause_unowned) {
                self.wake();
                return Poll::Pending;
            }
            // The buffer keeps an error for the readers.
            let _ = std::task::ready!(self.poll_source(cx, true));
        }
        Poll::Ready(())
    }

    /// Drops the source of an open body, and fails its readers.
    #[cold]
    fn cancel(&mut self, reason: BodyCancelled) {
        if !self.is_open() {
            return;
        }
        self.input = Input::Cancelled(reason);
        self.retains_all = false;
        while !self.frames.is_empty() {
            self.drop_first();
        }
        self.wake();
    }

    /// The total length of an open body, if it is known.
    fn declared_length(&self) -> Option<u64> {
        let Input::Open(body) = &self.input else {
            return None;
        };
        body.size_hint().exact()?.checked_add(self.length)
    }

    fn store(&mut self, frame: Frame<Bytes>, is_retained: bool) {
        let is_retained =
            is_retained || self.retains_all || self.cursors_at_end > 1 || !self.frames.is_empty();
        let frame = match frame.into_data() {
            // Copy the data, because even a one-byte chunk can keep a whole connection buffer
            // alive.
            Ok(data) if is_retained && !self.has_ended() => Ok(Bytes::copy_from_slice(&data)),
            Ok(data) => Ok(data),
            Err(other) => Err(Box::new(other.into_trailers().unwrap_or_default())),
        };
        let length = frame.as_ref().map_or(0, Bytes::len);
        self.length += length as u64;
        let mut charged_bytes = 0;
        if let Some(reservation) = &mut self.reservation {
            charged_bytes = length + size_of::<BufferedFrame>();
            reservation.add(charged_bytes);
        }
        self.frames.push_back(BufferedFrame {
            frame,
            cursors: std::mem::take(&mut self.cursors_at_end),
            charged_bytes,
        });
    }

    fn bytes(&self) -> Option<Bytes> {
        if !self.has_ended() || self.first_frame > 0 {
            return None;
        }
        if self.frames.len() == 1 {
            return self.frames.front()?.frame.as_ref().ok().cloned();
        }
        let chunks = self.frames.iter().map(|s| s.frame.as_deref().ok());
        Some(chunks.collect::<Option<Vec<&[u8]>>>()?.concat().into())
    }

    fn has_readers(&self) -> bool {
        self.cursors_at_end > 0 || self.frames.iter().any(|entry| entry.cursors > 0)
    }

    fn has_ended(&self) -> bool {
        matches!(self.input, Input::Ended)
    }

    fn is_open(&self) -> bool {
        matches!(self.input, Input::Open(_))
    }
}

impl SharedBody {
    fn lock(&self) -> MutexGuard<'_, SharedBodyBuffer> {
        self.buffer.lock()
    }
}

impl LeasedBody for SharedBody {
    fn is_open(&self) -> bool {
        self.lock().is_open()
    }

    fn lease(self: Arc<Self>) -> Option<BodyLease> {
        let buffer = self.lock();
        if !buffer.is_open() {
            return None;
        }
        self.leases.fetch_add(1, SeqCst);
        Some(BodyLease::new(Arc::<Self>::downgrade(&self)))
    }

    fn release(self: Arc<Self>) {
        if self.leases.fetch_sub(1, SeqCst) > 1 {
            return;
        }
        let mut buffer = self.lock();
        // Another thread may have taken a lease in the meantime.
        if !buffer.is_open() || self.leases.load(SeqCst) > 0 {
            return;
        }
        // A body may start a timer when it is polled.
        let Ok(runtime) = Handle::try_current() else {
            return buffer.cancel(BodyCancelled::RequestEnded);
        };
        buffer.receive_arrived();
        let may_finish = buffer.is_open() && buffer.has_readers();
        let Some(grace) = buffer.grace.clone().filter(|_| may_finish) else {
            return buffer.cancel(BodyCancelled::RequestEnded);
        };
        let previous_end = buffer
            .grace_ends_at
            .replace(Instant::now() + grace.duration);
        drop(buffer);
        if previous_end.is_none() {
            runtime.spawn(grace.run(Arc::downgrade(&self)));
        }
    }
}

impl UnownedBody for SharedBody {
    fn poll_grace(&self, cx: &mut Context<'_>) -> Poll<()> {
        let mut buffer = self.lock();
        if self.leases.load(SeqCst) == 0 {
            std::task::ready!(buffer.poll_unowned(cx));
        }
        buffer.grace_ends_at = None;
        // The source may have only this task's waker.
        buffer.wake();
        Poll::Ready(())
    }
}

/// One reader of a native body. A clone continues at the same position.
pub(crate) struct BodyCursor {
    buffer: Arc<SharedBody>,
    /// Copied from the buffer, so that it can be read without locking.
    source: BodySource,
    /// The sequence number of the next frame.
    position: usize,
    /// The number of bytes read so far.
    offset: u64,
    /// Whether this cursor was handed to the gateway for sending. It then counts as a lease.
    is_sending: bool,
}

impl BodyCursor {
    fn new(input: Input, source: BodySource) -> Self {
        let has_backup = !matches!(
            source,
            BodySource::Fetched | BodySource::Service(_) | BodySource::Constructed
        );
        Self::start(
            Arc::new(SharedBody {
                leases: AtomicU32::new(has_backup.into()),
                buffer: Mutex::new(SharedBodyBuffer {
                    input,
                    source,
                    coding: None,
                    frames: VecDeque::new(),
                    first_frame: 0,
                    cursors_at_end: 1,
                    length: 0,
                    retains_all: has_backup,
                    reservation: None,
                    wakers: Vec::new(),
                    trailers: None,
                    grace: None,
                    grace_ends_at: None,
                }),
            }),
            source,
        )
    }

    /// Creates a cursor at the first frame. The caller must already have registered it in the
    /// buffer.
    fn start(buffer: Arc<SharedBody>, source: BodySource) -> Self {
        Self {
            buffer,
            source,
            position: 0,
            offset: 0,
            is_sending: false,
        }
    }

    /// Wraps a `fetch` or `ctx.next` response body. Returns `None` if it is empty.
    pub(crate) fn fetched(body: Body, source: BodySource) -> Option<Self> {
        (!body.is_end_stream()).then(|| Self::new(Input::Open(body), source))
    }

    /// Wraps bytes that the module created, which are already charged to the engine's memory limit.
    pub(super) fn from_module_bytes(bytes: Bytes) -> Self {
        let cursor = Self::new(Input::Ended, BodySource::Constructed);
        cursor.buffer.lock().store(Frame::data(bytes), false);
        cursor
    }

    pub(super) fn source(&self) -> BodySource {
        self.source
    }

    pub(super) fn coding(&self) -> Option<Coding> {
        self.buffer.lock().coding.clone()
    }

    pub(super) fn set_coding(&self, coding: Coding) {
        self.buffer.lock().coding = Some(coding);
    }

    /// Enables buffering within `budget`. Call this before reading or cloning the body.
    pub(super) fn enable_buffering(&self, budget: &BufferBudget) {
        self.buffer
            .lock()
            .reservation
            .get_or_insert_with(|| budget.new_reservation());
    }

    /// Returns the number of buffered bytes that are charged to the budget.
    pub(super) fn counted_bytes(&self) -> usize {
        self.buffer
            .lock()
            .reservation
            .as_ref()
            .map_or(0, BufferReservation::size)
    }

    /// Keeps the body open. Returns `None` if it has ended.
    pub(super) fn lease(&self) -> Option<BodyLease> {
        self.buffer.clone().lease()
    }

    /// Returns why the body was cancelled, if it was.
    pub(super) fn cancellation(&self) -> Option<BodyCancelled> {
        match self.buffer.lock().input {
            Input::Cancelled(reason) => Some(reason),
            _ => None,
        }
    }

    pub(crate) fn origin(&self) -> BodyStart {
        BodyStart(Arc::downgrade(&self.buffer))
    }

    /// Returns the whole body if it is fully buffered and has no trailers.
    pub(super) fn bytes(&self) -> Option<Bytes> {
        self.buffer.lock().bytes()
    }

    /// Buffers the rest of the body, up to `limit` bytes, and returns [`Self::bytes`] without
    /// advancing the cursor. Returns `None` immediately if the body is compressed or a faster
    /// reader has evicted part of it.
    pub(super) fn poll_to_end(
        &self,
        cx: &mut Context<'_>,
        limit: u64,
    ) -> Poll<Result<Option<Bytes>, Error>> {
        let mut buffer = self.buffer.lock();
        while buffer.coding.is_none() && self.position >= buffer.first_frame {
            check_buffered(buffer.length - self.offset, limit)?;
            if buffer.has_ended() {
                return Poll::Ready(Ok(buffer.bytes()));
            }
            buffer.enforce_budget(self.is_sending)?;
            std::task::ready!(buffer.poll_source(cx, true)).map_err(Error::classify)?;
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
        // Limit decoder memory only for client uploads, which are untrusted. Responses come from
        // upstreams that the module itself selected.
        let windows = self
            .buffer
            .lock()
            .reservation
            .as_ref()
            .map(BufferReservation::windows);
        let (error_kind, windows) = if self.source.is_upload() {
            (ErrorKind::BadRequest, windows)
        } else {
            (ErrorKind::UpstreamProtocol, None)
        };
        coding.decode(body(self), error_kind, windows)
    }

    /// Returns the unmodified body for sending.
    pub(super) fn into_body(mut self) -> Body {
        let mut buffer = self.buffer.lock();
        if self.source == BodySource::HandlerRequest
            && buffer.reservation.is_none()
            && buffer.cursors_at_end == 1
        {
            // With a single reader, no frames need to be retained. The body still stays in the
            // buffer, because `upload.rs` may have to finish receiving it on that reader's behalf.
            buffer.retains_all = false;
        } else if buffer.reservation.is_none()
            && buffer.length == 0
            && let Input::Open(body) = &mut buffer.input
        {
            let body = std::mem::take(body);
            buffer.input = Input::Taken;
            buffer.retains_all = false;
            return body;
        }
        self.buffer.leases.fetch_add(1, SeqCst);
        drop(buffer);
        self.is_sending = true;
        Body::new(self)
    }
}

impl Clone for BodyCursor {
    fn clone(&self) -> Self {
        self.buffer.lock().add_cursor(self.position);
        Self {
            buffer: self.buffer.clone(),
            is_sending: false,
            ..*self
        }
    }
}

impl Drop for BodyCursor {
    fn drop(&mut self) {
        let mut buffer = self.buffer.lock();
        buffer.remove_cursor(self.position);
        buffer.wake();
        drop(buffer);
        // If this is the last reference, dropping it also drops the source.
        if self.is_sending && Arc::strong_count(&self.buffer) > 1 {
            self.buffer.clone().release();
        }
    }
}

impl http_body::Body for BodyCursor {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        let this = self.get_mut();
        let mut buffer = this.buffer.lock();
        if this.position == buffer.first_frame + buffer.frames.len() && !buffer.has_ended() {
            buffer.enforce_budget(this.is_sending)?;
            std::task::ready!(buffer.poll_source(cx, false))?;
        }
        let Some(index) = this.position.checked_sub(buffer.first_frame) else {
            if let Input::Cancelled(reason) = buffer.input {
                return Poll::Ready(Some(Err(reason.into_error())));
            }
            let cause = "the unread part of a cloned body exceeded `limits.memory`";
            let error = Error::new(ErrorKind::ModuleLimit).with_cause(cause);
            return Poll::Ready(Some(Err(error.into())));
        };
        let frame = match buffer.frames.get(index).map(|entry| entry.frame.clone()) {
            None => return Poll::Ready(None),
            Some(Ok(data)) => {
                this.offset += data.len() as u64;
                Frame::data(data)
            }
            Some(Err(trailers)) => Frame::trailers(*trailers),
        };
        buffer.add_cursor(this.position + 1);
        buffer.remove_cursor(this.position);
        this.position += 1;
        Poll::Ready(Some(Ok(frame)))
    }

    fn is_end_stream(&self) -> bool {
        let buffer = self.buffer.lock();
        buffer.has_ended() && self.position == buffer.first_frame + buffer.frames.len()
    }

    fn size_hint(&self) -> SizeHint {
        let buffer = self.buffer.lock();
        let rest = match &buffer.input {
            Input::Open(body) => body.size_hint().exact(),
            // HTTP/1.1 can send trailers only without a length.
            Input::Ended if buffer.frames.back().is_none_or(|s| s.frame.is_ok()) => Some(0),
            _ => None,
        };
        let remaining_bytes = rest.and_then(|rest| rest.checked_add(buffer.length - self.offset));
        remaining_bytes.map_or_else(SizeHint::default, SizeHint::with_exact)
    }
}

/// A weak handle for rewinding a body, so that a request stored in a global does not keep its body
/// alive after the hook.
#[derive(Clone, Default)]
pub(crate) struct BodyStart(Weak<SharedBody>);

impl BodyStart {
    /// Returns a handle to the body if it is still being received.
    pub(super) fn receiver_if_incomplete(&self) -> Option<BodyReceiver> {
        let buffer = self.0.upgrade()?;
        let is_open = buffer.lock().is_open();
        is_open.then(|| BodyReceiver(buffer))
    }

    /// Like [`BodyCursor::lease`].
    pub(super) fn lease(&self) -> Option<BodyLease> {
        self.0.upgrade()?.lease()
    }

    /// Returns a handle with which a lease can be taken later.
    pub(super) fn leasable(&self) -> Weak<dyn LeasedBody> {
        self.0.clone()
    }

    /// Lets the body finish after its last owner has ended.
    pub(super) fn set_grace(&self, grace: impl FnOnce() -> GracePeriod) {
        if let Some(shared) = self.0.upgrade() {
            let grace = grace();
            shared.lock().grace = Some(grace);
        }
    }

    /// Fails the rest of an upload with 408 if the client pauses for longer than `limit`.
    pub(super) fn limit_pauses(&self, limit: Option<Duration>) {
        if let Some(shared) = self.0.upgrade()
            && let Input::Open(body) = &mut shared.lock().input
        {
            *body = with_read_timeout(std::mem::take(body), limit);
        }
    }

    /// Returns the body's trailers. Call this before the body is read.
    pub(super) fn trailers(&self) -> Option<Arc<BodyTrailers>> {
        let shared = self.0.upgrade()?;
        let mut buffer = shared.lock();
        if buffer.source.is_upload() {
            return None;
        }
        Some(buffer.trailers.get_or_insert_default().clone())
    }

    /// Creates a cursor at the start of the body, if a [`BodyBackup`] still retains all frames.
    pub(super) fn rewind(&self) -> Option<BodyCursor> {
        let shared = self.0.upgrade()?;
        let mut buffer = shared.lock();
        if !buffer.retains_all {
            return None;
        }
        buffer.add_cursor(0);
        let source = buffer.source;
        drop(buffer);
        Some(BodyCursor::start(shared, source))
    }
}

/// Receives a body on behalf of its readers. It keeps the buffer alive, so a failure stays visible
/// after the reader that encountered it is dropped.
#[derive(Clone)]
pub(super) struct BodyReceiver(Arc<SharedBody>);

impl BodyReceiver {
    /// Receives the rest of the body for its readers, if any remain. While `limit` bytes are
    /// stored or the budget is tight, this returns `Pending` without arranging a wakeup.
    pub(super) fn poll_receive(
        &self,
        cx: &mut Context<'_>,
        budget: &BufferBudget,
        limit: u64,
    ) -> Poll<Result<(), BoxError>> {
        let mut buffer = self.0.lock();
        while buffer.is_open() && buffer.has_readers() {
            let reservation = buffer
                .reservation
                .get_or_insert_with(|| budget.new_reservation());
            if reservation.size() as u64 > limit || reservation.is_under_pressure() {
                buffer.wake();
                return Poll::Pending;
            }
            std::task::ready!(buffer.poll_source(cx, true))?;
        }
        Poll::Ready(Ok(()))
    }

    /// Returns the error that interrupted the body, if any.
    pub(super) fn failure(&self) -> Option<Error> {
        match &self.0.lock().input {
            Input::Failed(error) => Some(error.duplicate()),
            Input::Open(_) | Input::Ended | Input::Taken | Input::Cancelled(_) => None,
        }
    }
}

impl Drop for BodyReceiver {
    /// Wakes the readers so that they poll the body again, because it may hold only this handle's
    /// waker.
    fn drop(&mut self) {
        self.0.lock().wake();
    }
}

/// Owns a proxied body until its hook ends, and retains the data that the hook reads.
pub(crate) struct BodyBackup<'a> {
    buffer: Option<Arc<SharedBody>>,
    exchange: &'a Exchange,
    module: &'a ModuleInfo,
}

impl<'a> BodyBackup<'a> {
    /// Returns a cursor for JavaScript, or `None` for an empty body, together with the backup.
    pub(crate) fn split(
        exchange: &'a Exchange,
        module: &'a ModuleInfo,
        body: Body,
        source: BodySource,
    ) -> (Option<BodyCursor>, Self) {
        let cursor = (!body.is_end_stream()).then(|| BodyCursor::new(Input::Open(body), source));
        let buffer = cursor.as_ref().map(|cursor| cursor.buffer.clone());
        (
            cursor,
            Self {
                buffer,
                exchange,
                module,
            },
        )
    }

    /// Whether anything has been read from the body.
    pub(crate) fn was_read(&self) -> bool {
        self.buffer
            .as_ref()
            .is_some_and(|buffer| buffer.lock().length > 0)
    }

    /// The whole body, if it is still available.
    pub(crate) fn take(self) -> Option<Body> {
        let Some(buffer) = &self.buffer else {
            return Some(Body::empty());
        };
        if !matches!(buffer.lock().input, Input::Open(_) | Input::Ended) {
            return None;
        }
        let cursor = BodyStart(Arc::downgrade(buffer)).rewind()?;
        Some(cursor.into_body())
    }
}

/// Returns the grace period of an upload. The server receives a small one anyway, in order to reuse
/// the connection.
fn upload_grace(length: Option<u64>, wall: Duration) -> Option<GracePeriod> {
    let duration = match length {
        Some(..=MAX_DRAINED_BYTES) => wall,
        Some(_) => return None,
        None => wall.min(UNSIZED_UPLOAD_GRACE),
    };
    Some(GracePeriod {
        duration,
        budget: None,
    })
}

impl Drop for BodyBackup<'_> {
    fn drop(&mut self) {
        let Some(shared) = &self.buffer else {
            return;
        };
        let mut buffer = shared.lock();
        buffer.release_backup();
        // Without readers, the body is dropped together with the buffer.
        if buffer.is_open() && buffer.has_readers() {
            if buffer.source.is_upload() {
                buffer.grace = upload_grace(buffer.declared_length(), self.module.limits.wall);
            }
            drop(buffer);
            let lease = BodyLease::new(Arc::<SharedBody>::downgrade(shared));
            RequestBodies::adopt(self.exchange, self.module, lease);
        }
    }
}
