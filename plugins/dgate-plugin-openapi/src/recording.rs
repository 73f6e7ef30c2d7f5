//! Records a request body at the plugin's position, without reading it there.
//!
//! Validation runs after authentication, so that unauthenticated clients cannot make the gateway
//! buffer a body. By then, another plugin may have transformed it. The body is therefore wrapped to
//! keep a copy of the original bytes as they are read. If the validator reads them first, they are
//! queued and forwarded unchanged.

use bytes::{Bytes, BytesMut};
use dgate_core::body::with_read_timeout;
use dgate_core::{Body, Error, ErrorKind, Exchange};
use http_body::{Body as _, Frame, SizeHint};
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};

pub(crate) struct Recording(Arc<Mutex<Recorder>>);

struct Recorder {
    source: Body,
    has_ended: bool,
    /// The data so far, or the reason why it is incomplete.
    copy: Result<BytesMut, ErrorKind>,
    /// Receives the data of `copy` when the body is complete.
    complete_body: Option<Bytes>,
    remaining_limit: u64,
    /// A body that arrived in one frame and has not been forwarded yet. It needs no copy.
    only_frame: Option<Bytes>,
    /// The data that has been read, but not yet forwarded. As a list of tiny frames, it could take
    /// a hundred times the memory.
    queued_data: BytesMut,
    /// The trailers and errors that follow the data.
    final_frames: VecDeque<Result<Frame<Bytes>, Error>>,
    /// The tasks waiting for data. The source stores only the most recent waker, so the task that
    /// receives a frame wakes the others.
    readers: Vec<Waker>,
}

impl Recording {
    /// Replaces `body` with one that records up to `limit` bytes.
    pub(crate) fn start(ctx: &Exchange, body: &mut Body, limit: u64) -> Self {
        let is_within_limit = body.size_hint().lower() <= limit;
        let timeout = ctx.route().and_then(|route| route.body_timeout);
        let recorder = Arc::new(Mutex::new(Recorder {
            source: with_read_timeout(std::mem::take(body), timeout),
            has_ended: false,
            copy: if is_within_limit {
                Ok(BytesMut::new())
            } else {
                Err(ErrorKind::BodyTooLarge)
            },
            complete_body: None,
            remaining_limit: limit,
            only_frame: None,
            queued_data: BytesMut::new(),
            final_frames: VecDeque::new(),
            readers: Vec::new(),
        }));
        *body = Body::new(RecordedBody(recorder.clone()));
        Self(recorder)
    }

    /// Waits for the whole body.
    pub(crate) async fn finish(&self) -> Result<Bytes, ErrorKind> {
        std::future::poll_fn(|cx| {
            let mut recorder = self.0.lock();
            while !recorder.has_ended && recorder.copy.is_ok() {
                ready!(recorder.poll_source(cx));
            }
            Poll::Ready(recorder.whole_body())
        })
        .await
    }
}

impl Recorder {
    fn whole_body(&mut self) -> Result<Bytes, ErrorKind> {
        let copy = self.copy.as_mut().map_err(|kind| *kind)?;
        let complete_body = self
            .complete_body
            .get_or_insert_with(|| std::mem::take(copy).freeze());
        Ok(complete_body.clone())
    }

    fn is_drained(&self) -> bool {
        self.only_frame.is_none() && self.queued_data.is_empty() && self.final_frames.is_empty()
    }

    fn poll_source(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        self.readers.retain(|reader| !reader.will_wake(cx.waker()));
        let Poll::Ready(next) = Pin::new(&mut self.source).poll_frame(cx) else {
            self.readers.push(cx.waker().clone());
            return Poll::Pending;
        };
        self.readers.drain(..).for_each(Waker::wake);
        self.has_ended = !matches!(next, Some(Ok(_))) || self.source.is_end_stream();
        match next {
            Some(Ok(frame)) => match frame.into_data() {
                Ok(data) => self.record(data),
                Err(trailers) => self.final_frames.push_back(Ok(trailers)),
            },
            Some(Err(error)) => {
                let error = Error::classify(error.into());
                self.copy = Err(error.kind());
                self.final_frames.push_back(Err(error));
            }
            None => {}
        }
        Poll::Ready(())
    }

    fn record(&mut self, data: Bytes) {
        let size = data.len() as u64;
        let is_first = self.copy.as_ref().is_ok_and(BytesMut::is_empty);
        if is_first && self.has_ended && (1..=self.remaining_limit).contains(&size) {
            self.complete_body = Some(data.clone());
            self.only_frame = Some(data);
            return;
        }
        self.queued_data.extend_from_slice(&data);
        if size > self.remaining_limit {
            self.copy = Err(ErrorKind::BodyTooLarge);
        } else if let Ok(copy) = &mut self.copy {
            self.remaining_limit -= size;
            copy.extend_from_slice(&data);
        }
    }
}

struct RecordedBody(Arc<Mutex<Recorder>>);

impl http_body::Body for RecordedBody {
    type Data = Bytes;
    type Error = Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Error>>> {
        let mut recorder = self.0.lock();
        while recorder.is_drained() && !recorder.has_ended {
            ready!(recorder.poll_source(cx));
        }
        if let Some(data) = recorder.only_frame.take() {
            return Poll::Ready(Some(Ok(Frame::data(data))));
        }
        if recorder.queued_data.is_empty() {
            return Poll::Ready(recorder.final_frames.pop_front());
        }
        let data = std::mem::take(&mut recorder.queued_data);
        Poll::Ready(Some(Ok(Frame::data(data.freeze()))))
    }

    fn is_end_stream(&self) -> bool {
        let recorder = self.0.lock();
        recorder.has_ended && recorder.is_drained()
    }

    fn size_hint(&self) -> SizeHint {
        let recorder = self.0.lock();
        let queued = recorder
            .only_frame
            .as_ref()
            .map_or(recorder.queued_data.len(), Bytes::len);
        match recorder.source.size_hint().exact() {
            Some(unread) => SizeHint::with_exact(unread.saturating_add(queued as u64)),
            None => SizeHint::default(),
        }
    }
}
