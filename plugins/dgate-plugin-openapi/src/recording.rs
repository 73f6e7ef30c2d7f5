//! Records a request body at the plugin's position, without reading it there.
//!
//! The body must not be buffered before authentication, but by then a later plugin may have
//! transformed it. The request therefore continues with a body that keeps a copy of what is read
//! from it. The validator reads the remainder ahead, and those frames are forwarded unchanged.

use bytes::Bytes;
use dgate_core::body::patient;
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
    copy: Result<Vec<Bytes>, ErrorKind>,
    remaining_limit: u64,
    /// The frames that have been read, but not yet forwarded.
    queue: VecDeque<Result<Frame<Bytes>, Error>>,
    queued_bytes: u64,
    /// The source wakes only its latest reader, which wakes the others.
    readers: Vec<Waker>,
}

impl Recording {
    /// Replaces `body` with one that records up to `limit` bytes.
    pub(crate) fn start(ctx: &Exchange, body: &mut Body, limit: u64) -> Self {
        let fits = body.size_hint().lower() <= limit;
        let timeout = ctx.route().and_then(|route| route.body_timeout);
        let recorder = Arc::new(Mutex::new(Recorder {
            source: patient(std::mem::take(body), timeout),
            has_ended: false,
            copy: if fits {
                Ok(Vec::new())
            } else {
                Err(ErrorKind::BodyTooLarge)
            },
            remaining_limit: limit,
            queue: VecDeque::new(),
            queued_bytes: 0,
            readers: Vec::new(),
        }));
        *body = Body::new(RecordedBody(recorder.clone()));
        Self(recorder)
    }

    /// Waits for the whole body.
    pub(crate) async fn finish(&self) -> Result<Bytes, ErrorKind> {
        let chunks = std::future::poll_fn(|cx| {
            let mut recorder = self.0.lock();
            while !recorder.has_ended && recorder.copy.is_ok() {
                ready!(recorder.poll_source(cx));
            }
            Poll::Ready(recorder.copy.clone())
        });
        Ok(match &chunks.await?[..] {
            [only] => only.clone(),
            several => several.concat().into(),
        })
    }
}

impl Recorder {
    fn poll_source(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        self.readers.retain(|reader| !reader.will_wake(cx.waker()));
        let Poll::Ready(next) = Pin::new(&mut self.source).poll_frame(cx) else {
            self.readers.push(cx.waker().clone());
            return Poll::Pending;
        };
        self.readers.drain(..).for_each(Waker::wake);
        self.has_ended = !matches!(next, Some(Ok(_))) || self.source.is_end_stream();
        match next {
            Some(Ok(frame)) => {
                if let Some(data) = frame.data_ref() {
                    self.record(data);
                }
                self.queue.push_back(Ok(frame));
            }
            Some(Err(error)) => {
                let error = Error::classify(error.into());
                self.copy = Err(error.kind());
                self.queue.push_back(Err(error));
            }
            None => {}
        }
        Poll::Ready(())
    }

    fn record(&mut self, data: &Bytes) {
        let size = data.len() as u64;
        self.queued_bytes += size;
        if size > self.remaining_limit {
            self.copy = Err(ErrorKind::BodyTooLarge);
        } else if let Ok(chunks) = &mut self.copy {
            self.remaining_limit -= size;
            chunks.push(data.clone());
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
        if recorder.queue.is_empty() && !recorder.has_ended {
            ready!(recorder.poll_source(cx));
        }
        let next = recorder.queue.pop_front();
        if let Some(Ok(frame)) = &next {
            recorder.queued_bytes -= frame.data_ref().map_or(0, |data| data.len() as u64);
        }
        Poll::Ready(next)
    }

    fn is_end_stream(&self) -> bool {
        let recorder = self.0.lock();
        recorder.has_ended && recorder.queue.is_empty()
    }

    fn size_hint(&self) -> SizeHint {
        let recorder = self.0.lock();
        match recorder.source.size_hint().exact() {
            Some(unread) => SizeHint::with_exact(unread.saturating_add(recorder.queued_bytes)),
            None => SizeHint::default(),
        }
    }
}
