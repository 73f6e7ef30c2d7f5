//! Request bodies as handlers read them.
//!
//! hyper wakes the connection whenever a frame of a body is taken, so that it can read the next one. The frame is
//! usually taken by the connection's own task, which would then run once more for nothing, handler included. An
//! [`Upload`] therefore suppresses the wake-up after the last frame.

pub(super) mod feed;
pub(super) mod window;

use super::ahead::Arriving;
use super::info::InFlight;
use super::state::{ConnState, Reading};
use bytes::Bytes;
use dgate_core::{BoxError, Error, ErrorKind};
use feed::Reader;
use h2::RecvStream;
use http_body::{Body, Frame, SizeHint};
use std::cell::Cell;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Wake, ready};
use window::Meter;

thread_local! {
    /// Set while a frame is taken on this thread. Records whether a connection was woken.
    static TAKING: Cell<Option<bool>> = const { Cell::new(None) };
}

/// The waker that hyper stores for an HTTP/1 connection.
impl Wake for ConnState {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        if TAKING.get().is_some() {
            TAKING.set(Some(true));
        } else {
            self.task().wake();
        }
    }
}

/// A request body from a connection.
pub struct Upload(ByProtocol);

enum ByProtocol {
    Direct(Reader),
    Http1(Http1Body),
    Http2(Http2Body),
    #[cfg(feature = "http3")]
    Http3(Http3Body),
}

#[cfg(feature = "http3")]
type Http3Body = Box<dyn Body<Data = Bytes, Error = BoxError> + Send + Sync + Unpin>;

/// An HTTP/1 body from hyper.
struct Http1Body {
    /// `None` after the unread part was returned to the connection.
    body: Option<Arriving>,
    /// `None` for a request without a body.
    conn: Option<Arc<ConnState>>,
    /// The number of the request on its connection.
    number: u32,
    /// Whether the client waits for `100 Continue`, which hyper sends when the body is read.
    expected: bool,
    begun: bool,
    ended: bool,
}

/// An HTTP/2 body.
struct Http2Body {
    body: RecvStream,
    /// The remaining part of a declared length.
    left: Option<u64>,
    /// `None` for a request without a body.
    meter: Option<Meter>,
    /// Set until the body has ended.
    running: Option<InFlight>,
}

impl Upload {
    /// An HTTP/1 body and its connection, if there is one. `expected`: the client waits for `100 Continue`.
    pub(super) fn new(body: Arriving, conn: Option<Arc<ConnState>>, expected: bool) -> Self {
        Self(ByProtocol::Http1(Http1Body {
            body: Some(body),
            number: conn.as_ref().map_or(0, |conn| conn.requests()),
            conn,
            expected,
            begun: false,
            ended: false,
        }))
    }

    /// The body of a usual HTTP/1.1 request.
    pub(super) fn of_reader(body: Reader) -> Self {
        Self(ByProtocol::Direct(body))
    }

    #[cfg(feature = "http3")]
    pub(super) fn of_http3(body: Http3Body) -> Self {
        Self(ByProtocol::Http3(body))
    }

    /// An HTTP/2 body with its declared length, if any.
    pub(super) fn of_stream(
        body: RecvStream,
        left: Option<u64>,
        meter: Option<Meter>,
        call: &InFlight,
    ) -> Self {
        let running = meter.is_some().then(|| call.upload());
        Self(ByProtocol::Http2(Http2Body {
            body,
            left,
            meter,
            running,
        }))
    }
}

impl Drop for Http1Body {
    fn drop(&mut self) {
        let Some(conn) = self.conn.take() else {
            return;
        };
        // The connection may already process another request.
        if self.ended || conn.requests() != self.number {
            return;
        }
        conn.set_reading(Reading::Left);
        let unwanted = self.expected && !self.begun;
        if let Some(body) = self.body.take()
            && !unwanted
            && conn.rest().leave(body)
        {
            conn.task().wake();
        }
    }
}

impl Http1Body {
    fn poll_frame(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, hyper::Error>>> {
        let Some(body) = &mut self.body else {
            return Poll::Ready(None);
        };
        let Some(conn) = &self.conn else {
            return Pin::new(body).poll_frame(cx);
        };
        TAKING.set(Some(false));
        let polled = Pin::new(&mut *body).poll_frame(cx);
        let woken = TAKING.replace(None) == Some(true);
        self.begun = true;
        if polled.is_ready() {
            conn.note_progress();
        }
        let last = matches!(polled, Poll::Ready(Some(Ok(_)))) && body.is_end_stream();
        if last || matches!(polled, Poll::Ready(None)) {
            self.ended = true;
            if conn.requests() == self.number {
                conn.set_reading(Reading::Whole);
            }
        }
        if woken && !last {
            conn.wake_by_ref();
        }
        polled
    }
}

impl Http2Body {
    fn poll_frame(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, h2::Error>>> {
        while let Some(data) = ready!(self.body.poll_data(cx)?) {
            // The data is forwarded immediately, so the client may send the same amount again.
            let _ = self.body.flow_control().release_capacity(data.len());
            if !data.is_empty() {
                if let Some(meter) = &mut self.meter {
                    meter.count(data.len());
                }
                let taken = data.len() as u64;
                self.left = self.left.map(|left| left.saturating_sub(taken));
                return Poll::Ready(Some(Ok(Frame::data(data))));
            }
        }
        let trailers = ready!(self.body.poll_trailers(cx)?);
        self.running = None;
        Poll::Ready(trailers.map(|trailers| Ok(Frame::trailers(trailers))))
    }
}

/// Classifies a failed request body as a client error, so that upstreams, modules and plugins all cause status 400.
#[cold]
fn incomplete(cause: impl Into<BoxError>) -> BoxError {
    let error = Error::new(ErrorKind::BadRequest);
    let error = error.with_detail("the request body ended early or is malformed");
    error.with_cause(cause).into()
}

impl Body for Upload {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        match &mut self.0 {
            ByProtocol::Direct(body) => body.poll(cx).map_ok(Frame::data).map_err(incomplete),
            ByProtocol::Http1(body) => body.poll_frame(cx).map_err(incomplete),
            ByProtocol::Http2(body) => body.poll_frame(cx).map_err(incomplete),
            #[cfg(feature = "http3")]
            ByProtocol::Http3(body) => Pin::new(body).poll_frame(cx).map_err(incomplete),
        }
    }

    fn is_end_stream(&self) -> bool {
        match &self.0 {
            ByProtocol::Direct(body) => body.left() == 0,
            ByProtocol::Http1(body) => body.body.as_ref().is_none_or(Body::is_end_stream),
            ByProtocol::Http2(body) => body.meter.is_none() || body.body.is_end_stream(),
            #[cfg(feature = "http3")]
            ByProtocol::Http3(body) => body.is_end_stream(),
        }
    }

    fn size_hint(&self) -> SizeHint {
        match &self.0 {
            ByProtocol::Direct(body) => SizeHint::with_exact(body.left()),
            ByProtocol::Http1(Http1Body {
                body: Some(body), ..
            }) => body.size_hint(),
            ByProtocol::Http1(_) => SizeHint::with_exact(0),
            ByProtocol::Http2(body) => {
                let left = body.left.or(self.is_end_stream().then_some(0));
                left.map_or_else(SizeHint::default, SizeHint::with_exact)
            }
            #[cfg(feature = "http3")]
            ByProtocol::Http3(body) => body.size_hint(),
        }
    }
}
