//! A request body from hyper, which the connection can read ahead of its handler.
//!
//! hyper starts the next request only after the current body has been read. A handler may hold an
//! unread body after responding, as a module with background work does. The connection then buffers
//! a short body, which the handler can still read later. After a long body, the connection closes
//! anyway.

use bytes::Bytes;
use http_body::{Body, Frame, SizeHint};
use hyper::body::Incoming;
use parking_lot::Mutex;
use std::mem::take;
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, Waker};

/// The request body that the handler reads.
#[derive(Debug)]
pub(super) enum HyperBody {
    Plain(Incoming),
    Buffered(Arc<Mutex<Buffered>>),
}

/// A body with a small declared length.
#[derive(Debug)]
pub(super) struct Buffered {
    body: Incoming,
    /// Data that was read ahead and that the handler has not consumed yet.
    data: Vec<u8>,
    failed: Option<hyper::Error>,
    reader: Option<Waker>,
}

/// The connection's handle for reading a body ahead.
#[derive(Debug)]
pub(super) struct ReadAhead(Weak<Mutex<Buffered>>);

impl ReadAhead {
    /// Shares a body whose declared length is small.
    pub(super) fn new(body: Incoming) -> (Self, HyperBody) {
        let buffered = Arc::new(Mutex::new(Buffered {
            body,
            data: Vec::new(),
            failed: None,
            reader: None,
        }));
        (
            Self(Arc::downgrade(&buffered)),
            HyperBody::Buffered(buffered),
        )
    }

    /// Buffers the next frame and returns whether it was the last. Returns `None` if no data is
    /// available.
    pub(super) fn read(&self) -> Option<bool> {
        let buffered = self.0.upgrade()?;
        let buffered = &mut *buffered.lock();
        // hyper keeps one waker for a body. The connection needs none, because it polls hyper
        // itself.
        let mut cx = Context::from_waker(buffered.reader.as_ref().unwrap_or(Waker::noop()));
        match Pin::new(&mut buffered.body).poll_frame(&mut cx) {
            Poll::Ready(Some(Ok(frame))) => {
                buffered.data.extend_from_slice(frame.data_ref()?);
                Some(buffered.body.is_end_stream())
            }
            Poll::Ready(Some(Err(error))) => {
                buffered.failed = Some(error);
                None
            }
            Poll::Ready(None) | Poll::Pending => None,
        }
    }
}

impl Body for HyperBody {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, hyper::Error>>> {
        let mut buffered = match self.get_mut() {
            Self::Plain(body) => return Pin::new(body).poll_frame(cx),
            Self::Buffered(buffered) => buffered.lock(),
        };
        if !buffered.data.is_empty() {
            return Poll::Ready(Some(Ok(Frame::data(take(&mut buffered.data).into()))));
        }
        if let Some(error) = buffered.failed.take() {
            return Poll::Ready(Some(Err(error)));
        }
        let polled = Pin::new(&mut buffered.body).poll_frame(cx);
        buffered.reader = polled.is_pending().then(|| cx.waker().clone());
        polled
    }

    fn is_end_stream(&self) -> bool {
        match self {
            Self::Plain(body) => body.is_end_stream(),
            Self::Buffered(_) => self.size_hint().exact() == Some(0),
        }
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            Self::Plain(body) => body.size_hint(),
            Self::Buffered(buffered) => {
                let buffered = buffered.lock();
                SizeHint::with_exact(buffered.body.size_hint().lower() + buffered.data.len() as u64)
            }
        }
    }
}
