//! A request body from hyper, which the connection can read ahead of its handler.
//!
//! hyper starts the next request only after the body of this one. A handler may keep a body unread after its response,
//! as a module with background work does. The connection then reads a short body into memory, where the handler still
//! finds it. After a long body, the connection closes anyway.

use bytes::Bytes;
use http_body::{Body, Frame, SizeHint};
use hyper::body::Incoming;
use parking_lot::Mutex;
use std::mem::take;
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, Waker};

/// The handler's side.
#[derive(Debug)]
pub(super) enum Arriving {
    Plain(Incoming),
    Short(Arc<Mutex<Short>>),
}

/// A body with a small declared length.
#[derive(Debug)]
pub(super) struct Short {
    body: Incoming,
    /// What the connection has read, and the handler has not.
    data: Vec<u8>,
    failed: Option<hyper::Error>,
    reader: Option<Waker>,
}

/// The connection's side.
#[derive(Debug)]
pub(super) struct Ahead(Weak<Mutex<Short>>);

impl Ahead {
    /// Shares a body whose declared length is small.
    pub(super) fn of(body: Incoming) -> (Self, Arriving) {
        let short = Arc::new(Mutex::new(Short {
            body,
            data: Vec::new(),
            failed: None,
            reader: None,
        }));
        (Self(Arc::downgrade(&short)), Arriving::Short(short))
    }

    /// Takes the next part from hyper, if there is one. Returns whether it was the last.
    pub(super) fn read(&self) -> Option<bool> {
        let short = self.0.upgrade()?;
        let short = &mut *short.lock();
        // hyper keeps one waker for a body. The connection needs none, because it polls hyper itself.
        let mut cx = Context::from_waker(short.reader.as_ref().unwrap_or(Waker::noop()));
        match Pin::new(&mut short.body).poll_frame(&mut cx) {
            Poll::Ready(Some(Ok(frame))) => {
                short.data.extend_from_slice(frame.data_ref()?);
                Some(short.body.is_end_stream())
            }
            Poll::Ready(Some(Err(error))) => {
                short.failed = Some(error);
                None
            }
            Poll::Ready(None) | Poll::Pending => None,
        }
    }
}

impl Body for Arriving {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, hyper::Error>>> {
        let mut short = match self.get_mut() {
            Self::Plain(body) => return Pin::new(body).poll_frame(cx),
            Self::Short(short) => short.lock(),
        };
        if !short.data.is_empty() {
            return Poll::Ready(Some(Ok(Frame::data(take(&mut short.data).into()))));
        }
        if let Some(error) = short.failed.take() {
            return Poll::Ready(Some(Err(error)));
        }
        let polled = Pin::new(&mut short.body).poll_frame(cx);
        short.reader = polled.is_pending().then(|| cx.waker().clone());
        polled
    }

    fn is_end_stream(&self) -> bool {
        match self {
            Self::Plain(body) => body.is_end_stream(),
            Self::Short(_) => self.size_hint().exact() == Some(0),
        }
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            Self::Plain(body) => body.size_hint(),
            Self::Short(short) => {
                let short = short.lock();
                SizeHint::with_exact(short.body.size_hint().lower() + short.data.len() as u64)
            }
        }
    }
}
