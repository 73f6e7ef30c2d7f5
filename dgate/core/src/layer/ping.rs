//! Implements `timeouts.ping`, which sends comments on an idle server-sent event stream so that
//! intermediate load balancers keep it open.
//!
//! A ping is one comment line. A blank line after it would make some client libraries report an
//! empty event.
//!
//! ```
//! use dgate_core::layer::PingLayer;
//! use dgate_core::{Body, Exchange, Pipeline, Request};
//! use http_body_util::BodyExt;
//! use std::{convert::Infallible, time::Duration};
//! # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), dgate_core::BoxError> {
//! let silent = Pipeline::handler(|_: Exchange| async {
//!     let events = futures_util::stream::pending::<Result<String, Infallible>>();
//!     ([("content-type", "text/event-stream")], Body::from_stream(events))
//! });
//! let stack = silent.layer(PingLayer::new(Duration::from_millis(10)));
//! let mut body = stack.answer(Request::new(Body::empty())).await?.into_body();
//! assert_eq!(body.frame().await.unwrap()?.into_data().unwrap(), ":\n");
//! # Ok(()) }
//! ```

use crate::body::{Body, BoxError, BoxFuture, Request, Response};
use crate::content::{ContentType, is_signed};
use crate::exchange::CallRecord;
use crate::exchange::Exchange;
use crate::pipeline::{Answer, CompatibleService, Pipeline};
use bytes::{Buf, Bytes};
use http::{HeaderValue, Method, StatusCode, header};
use http_body::{Body as _, Frame};
use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::time::{Sleep, sleep};
use tower_layer::Layer;

const PING: Bytes = Bytes::from_static(b":\n");

const BYTE_ORDER_MARK: &[u8] = "\u{feff}".as_bytes();

/// An interval of 0 would flood the client.
const MIN_INTERVAL: Duration = Duration::from_millis(10);

/// Keeps an idle `text/event-stream` response alive by sending comments between events. Compressed
/// streams and those of Gemini's `:streamGenerateContent` are left unchanged. If a stack contains
/// several ping layers, only the outermost one sends pings.
#[derive(Clone, Debug)]
pub struct PingLayer {
    intervals: Intervals,
    /// Whether to send `Accept-Encoding: identity` for requests that may return an event stream.
    asks_for_plain_streams: bool,
}

#[derive(Clone, Debug)]
enum Intervals {
    Fixed(Duration),
    ByService(Arc<BTreeMap<Arc<str>, Duration>>),
}

impl PingLayer {
    /// Creates the layer. The interval is at least 10 ms.
    pub fn new(interval: Duration) -> Self {
        Self {
            intervals: Intervals::Fixed(interval),
            asks_for_plain_streams: false,
        }
    }

    /// Creates a route's ping layer, which uses the interval of whichever service handles the
    /// request. Used by `dgate-snapshot`.
    #[doc(hidden)]
    pub fn by_service(intervals: BTreeMap<Arc<str>, Duration>) -> Self {
        Self {
            intervals: Intervals::ByService(Arc::new(intervals)),
            asks_for_plain_streams: false,
        }
    }

    /// Creates the layer for an upstream's stack. It can safely change `Accept-Encoding`, because
    /// authentication plugins have already verified any request signature.
    pub(crate) fn for_upstream(interval: Duration) -> Self {
        Self {
            asks_for_plain_streams: true,
            ..Self::new(interval)
        }
    }
}

impl Intervals {
    fn get(&self, ctx: &Exchange) -> Option<Duration> {
        let intervals = match self {
            Self::Fixed(interval) => return Some(*interval),
            Self::ByService(intervals) => intervals,
        };
        let by_handler = CallRecord::selected_name(ctx);
        let chosen = by_handler.or_else(|| ctx.chosen_service());
        let service = chosen.or_else(|| ctx.route()?.service.clone())?;
        intervals.get(&service).copied()
    }
}

impl<S: CompatibleService> Layer<S> for PingLayer {
    type Service = Pipeline;
    fn layer(&self, inner: S) -> Pipeline {
        Pipeline::of(Ping {
            layer: self.clone(),
            inner: Pipeline::new(inner),
        })
    }
}

struct Ping {
    layer: PingLayer,
    inner: Pipeline,
}

/// Marks an exchange whose pings are sent by an outer layer, so that hooks do not see them.
#[derive(Clone)]
struct HasOuterLayer;

impl Answer for Ping {
    fn answer(&self, mut req: Request) -> BoxFuture<Result<Response, BoxError>> {
        self.answer_in(Exchange::ensure(&mut req), req)
    }

    fn answer_in(&self, ctx: Exchange, mut req: Request) -> BoxFuture<Result<Response, BoxError>> {
        if self.layer.asks_for_plain_streams && may_return_event_stream(&req) && !is_signed(&req) {
            let identity = HeaderValue::from_static("identity");
            req.headers_mut().insert(header::ACCEPT_ENCODING, identity);
        }
        if req.method() == Method::HEAD || ctx.locals().get::<HasOuterLayer>().is_some() {
            return self.inner.answer_in(ctx, req);
        }
        // An upstream's layer sets no marker, because it is the innermost one and an outer retry
        // may call it again.
        if !self.layer.asks_for_plain_streams {
            ctx.locals().insert(HasOuterLayer);
        }
        if is_gemini_stream(req.uri().path()) {
            return self.inner.answer_in(ctx, req);
        }
        let future = self.inner.answer_in(ctx.clone(), req);
        let intervals = self.layer.intervals.clone();
        Box::pin(async move {
            let response = future.await?;
            if is_plain_event_stream(&response)
                && let Some(interval) = intervals.get(&ctx)
            {
                return Ok(with_pings(response, interval.max(MIN_INTERVAL)));
            }
            Ok(response)
        })
    }
}

/// Returns whether the response may be an event stream. Any `POST` qualifies, because LLM clients
/// request streaming in the body rather than in `Accept`.
fn may_return_event_stream(req: &Request) -> bool {
    let lists = req.headers().get_all(header::ACCEPT).iter();
    let mut accepted = lists.flat_map(|list| list.as_bytes().split(|byte| *byte == b','));
    req.method() == Method::POST || accepted.any(is_event_stream_type)
}

/// Google's client libraries do not skip comments in these streams: the one for Python raises an
/// error, and the one for JavaScript drops the next event.
fn is_gemini_stream(path: &str) -> bool {
    let Some(model) = path.strip_suffix("streamGenerateContent") else {
        return false;
    };
    [":", "%3A", "%3a"]
        .iter()
        .any(|colon| model.ends_with(colon))
}

fn is_event_stream_type(media_type: &[u8]) -> bool {
    let name = ContentType(media_type).name();
    name.eq_ignore_ascii_case(b"text/event-stream")
}

fn is_plain_event_stream(response: &Response) -> bool {
    let headers = response.headers();
    let media_type = headers.get(header::CONTENT_TYPE);
    let mut encodings = headers.get_all(header::CONTENT_ENCODING).iter();
    media_type.is_some_and(|value| is_event_stream_type(value.as_bytes()))
        && encodings.all(|encoding| encoding == "identity")
        && response.status() != StatusCode::PARTIAL_CONTENT
        && !response.body().is_end_stream()
}

fn with_pings(mut response: Response, interval: Duration) -> Response {
    response.headers_mut().remove(header::CONTENT_LENGTH);
    response.map(|body| {
        Body::new(BodyWithPings {
            body,
            interval,
            timer: Box::pin(sleep(interval)),
            is_timer_running: false,
            position: EventStreamPosition::default(),
            began_with_ping: false,
        })
    })
}

struct BodyWithPings {
    body: Body,
    interval: Duration,
    timer: Pin<Box<Sleep>>,
    /// Whether the timer has started after the last frame.
    is_timer_running: bool,
    position: EventStreamPosition,
    began_with_ping: bool,
}

impl BodyWithPings {
    fn forward_data(&mut self, mut data: Bytes) -> Bytes {
        // Clients skip a byte order mark only at the start of the stream, so remove it if a ping
        // came first.
        if self.position.last_byte.is_none() && data.starts_with(BYTE_ORDER_MARK) {
            if self.began_with_ping {
                data.advance(BYTE_ORDER_MARK.len());
            } else {
                self.position.advance(&data[BYTE_ORDER_MARK.len()..]);
                return data;
            }
        }
        self.position.advance(&data);
        data
    }
}

impl http_body::Body for BodyWithPings {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        let this = self.get_mut();
        match Pin::new(&mut this.body).poll_frame(cx) {
            Poll::Ready(Some(Ok(frame))) => {
                this.is_timer_running = false;
                return Poll::Ready(Some(Ok(frame.map_data(|data| this.forward_data(data)))));
            }
            Poll::Ready(Some(Err(error))) => return Poll::Ready(Some(Err(error.into_inner()))),
            Poll::Ready(None) => return Poll::Ready(None),
            Poll::Pending => {}
        }
        if !this.position.is_between_events() {
            return Poll::Pending;
        }
        if !this.is_timer_running {
            this.timer.set(sleep(this.interval));
            this.is_timer_running = true;
        }
        ready!(this.timer.as_mut().poll(cx));
        this.is_timer_running = false;
        this.began_with_ping |= this.position.last_byte.is_none();
        Poll::Ready(Some(Ok(Frame::data(PING))))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }
}

/// Tracks line and event boundaries in an event stream.
#[derive(Default)]
struct EventStreamPosition {
    last_byte: Option<u8>,
    is_in_line: bool,
    /// Whether a field has been received since the last blank line.
    is_in_event: bool,
    has_crlf: bool,
}

impl EventStreamPosition {
    fn advance(&mut self, data: &[u8]) {
        for &byte in data {
            match byte {
                b'\n' if self.last_byte == Some(b'\r') => self.has_crlf = true,
                b'\n' | b'\r' if self.is_in_line => self.is_in_line = false,
                b'\n' | b'\r' => self.is_in_event = false,
                _ if self.is_in_line => {}
                _ => {
                    self.is_in_line = true;
                    self.is_in_event |= byte != b':';
                }
            }
            self.last_byte = Some(byte);
        }
    }

    fn is_between_events(&self) -> bool {
        let is_in_line_end = self.has_crlf && self.last_byte == Some(b'\r');
        !self.is_in_line && !self.is_in_event && !is_in_line_end
    }
}
