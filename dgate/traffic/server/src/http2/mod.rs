//! Serves HTTP/2 client connections. All streams except WebSockets run in the connection's task
//! (`scheduler.rs`).
//!
//! This uses `h2` directly, because hyper's server cannot send `100 Continue` and does not expose
//! whether a client is reading the response.
//!
//! A stream is closed if the client does not read its response within `idle_timeout`, because it
//! would otherwise hold an upstream connection and a `max_inflight` slot.

mod handshake;
mod poll_cache;
mod scheduler;
mod send;
mod socket;
mod upgrade;
mod websocket;

pub use handshake::WebSocketHandshake;

use super::call::HandlerService;
use super::client_disconnect::finish_forwarding;
use super::handler::Handler;
use super::info::{ConnLimits, InFlight};
use super::report;
use super::resets::ResetReporter;
use super::streams::{MAX_LOCAL_RESETS, finish_headers, max_header_list};
use super::upload::Upload;
use super::upload::discard::BodyDiscarder;
use super::upload::window::{WINDOW_SIZES, WindowTuner};
use bytes::Bytes;
use dgate_core::body::pin_in_place;
use dgate_core::exchange::ClientConnection;
use dgate_core::grpc::is_grpc;
use dgate_core::internal::buffer::with_read_limit;
use dgate_core::internal::exchange::EarlyHints;
use dgate_core::internal::frames::{MAX_RESET_STREAMS, RESET_STREAM_DURATION, TolerantStream};
use h2::server::{Builder, Connection, SendResponse};
use h2::{Reason, RecvStream, SendStream};
use http::header::{CONTENT_LENGTH, EXPECT};
use http::response::Parts;
use http::{Method, Request, Response, StatusCode};
use http_body::Body;
use poll_cache::{CachedPollResults, PollCachingStream};
use scheduler::Scheduler;
use send::{SendTimeout, send_body};
use std::future::{Future, poll_fn};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::Semaphore;
use tokio::task::coop::has_budget_remaining;
use tokio::time::Instant;

const LOG_TARGET: &str = "dgate::server::http2";

/// The bounds on how many streams a client may reset before they are accepted. Exceeding the limit
/// is treated as a flood and triggers GOAWAY (CVE-2023-44487). Below it, a client may cancel all
/// its streams together, as browsers do.
const MIN_PENDING_RESETS: usize = 128;
const MAX_PENDING_RESETS: usize = 1024;
/// The maximum amount of data that h2 queues per stream, within the client's windows. It holds one
/// upstream read.
const SEND_BUFFER: usize = 128 * 1024;
/// Maximum size of a received frame. Some clients, such as httpx, copy the rest of an upload for
/// each frame.
const MAX_FRAME_SIZE: u32 = 1024 * 1024;
/// With [`MAX_FRAME_SIZE`], h2 accepts a head in at most 7 frames, and browsers send heads in
/// frames of 16 KiB. A higher limit for heads therefore needs the default frame size.
const HEAD_WITH_LARGE_FRAMES: usize = 7 * 16 * 1024;
/// The maximum amount of data to pass to h2 in one call. The stream must obtain new send capacity
/// after each chunk, which lets it detect a client that has stopped reading.
const MAX_WRITE_SIZE: usize = 16 * 1024;
/// The maximum number of rejected uploads that are drained after their responses. The limit keeps
/// streams available for a client that abandons such uploads.
const MAX_REJECTED_UPLOADS: usize = 16;

/// An HTTP/2 connection.
pub(super) struct Http2<S, H> {
    stage: Stage<S>,
    scheduler: Scheduler,
    /// The waker passed to h2 and the socket.
    waker: Waker,
    poll_cache: Arc<CachedPollResults>,
    service: HandlerService<H>,
    /// How long a client may leave a part of a response unread.
    idle_timeout: Option<Duration>,
    is_shutting_down: bool,
    windows: Option<WindowTuner>,
    /// Counts open WebSockets, each of which holds a clone.
    websockets: Option<Arc<()>>,
    /// Enforces [`MAX_REJECTED_UPLOADS`]. Created for the first upload.
    rejected_uploads: Option<Arc<Semaphore>>,
    /// The maximum number of streams that WebSockets or rejected uploads may hold, leaving the rest
    /// for other requests.
    max_long_lived_streams: u32,
}

type Io<S> = PollCachingStream<TolerantStream<ResetReporter<S>>>;

enum Stage<S> {
    Handshaking(h2::server::Handshake<Io<S>, Bytes>),
    Open(Connection<Io<S>, Bytes>),
}

impl<S, H> Http2<S, H>
where
    S: AsyncRead + AsyncWrite + Unpin,
    H: Handler,
{
    pub(super) fn new(stream: S, service: HandlerService<H>, limits: &ConnLimits) -> Self {
        let max_head = max_header_list(limits);
        let streams = service.handler.max_http2_streams();
        let max_pending_resets = (streams as usize).clamp(MIN_PENDING_RESETS, MAX_PENDING_RESETS);
        // Two settings keep h2's defaults. All clients expect a 4 KiB header table. Small unread
        // frames may use memory up to half the connection window before h2 treats them as a flood.
        let mut builder = Builder::new();
        builder
            .max_concurrent_streams(streams)
            .initial_window_size(WINDOW_SIZES[0].stream)
            .initial_connection_window_size(WINDOW_SIZES[0].connection)
            .max_header_list_size(u32::try_from(max_head).unwrap_or(u32::MAX))
            .max_send_buffer_size(SEND_BUFFER)
            .reset_stream_duration(RESET_STREAM_DURATION)
            .max_concurrent_reset_streams(MAX_RESET_STREAMS)
            .max_pending_accept_reset_streams(max_pending_resets)
            .max_local_error_reset_streams(Some(MAX_LOCAL_RESETS));
        if max_head <= HEAD_WITH_LARGE_FRAMES {
            builder.max_frame_size(MAX_FRAME_SIZE);
        }
        if limits.extended_connect {
            builder.enable_connect_protocol();
        }
        let stream = ResetReporter::new(stream, service.info.clone());
        let stream = TolerantStream::from_client(stream);
        let poll_cache = Arc::new(CachedPollResults::default());
        let stream = PollCachingStream::new(stream, poll_cache.clone());
        let scheduler = Scheduler::new(service.info.background_token());
        Self {
            stage: Stage::Handshaking(builder.handshake(stream)),
            waker: scheduler.connection_waker(),
            scheduler,
            poll_cache,
            service,
            idle_timeout: limits.idle_timeout,
            is_shutting_down: false,
            windows: None,
            websockets: None,
            rejected_uploads: None,
            max_long_lived_streams: streams - streams / 4,
        }
    }

    /// Sends GOAWAY and lets the streams finish.
    pub(super) fn shut_down_gracefully(&mut self) {
        self.is_shutting_down = true;
        if let Stage::Open(open) = &mut self.stage {
            open.graceful_shutdown();
            self.waker.wake_by_ref();
        }
    }

    /// Sends GOAWAY and closes without waiting. The client retries any requests in transit.
    pub(super) fn shut_down_now(&mut self) {
        self.is_shutting_down = true;
        if let Stage::Open(open) = &mut self.stage {
            open.abrupt_shutdown(Reason::NO_ERROR);
            self.waker.wake_by_ref();
        }
    }

    /// Ready when the connection has ended.
    pub(super) fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), h2::Error>> {
        let has_woken_streams = self.scheduler.resume();
        // Read the client's frames before the scheduler starts its next pass over the streams. If
        // neither h2 nor a stream woke the task, the connection timer did, and it needs the socket
        // polled to detect a disconnect.
        if !self.scheduler.is_in_round()
            && (self.scheduler.take_connection_wakeup() || !has_woken_streams)
            && self.poll_frames()?.is_ready()
        {
            return Poll::Ready(Ok(()));
        }
        self.run_streams();
        // A round's responses are flushed together.
        if has_budget_remaining()
            && self.scheduler.take_connection_wakeup()
            && self.poll_frames()?.is_ready()
        {
            return Poll::Ready(Ok(()));
        }
        self.scheduler.suspend(cx.waker());
        Poll::Pending
    }

    /// Runs the woken streams. While the socket is full, each stream reads only its next frame from
    /// the upstream.
    fn run_streams(&mut self) {
        let state = &self.service.info.state;
        let mut run = || self.scheduler.run_round(|| state.take_write_request());
        if state.is_blocked() {
            with_read_limit(MAX_WRITE_SIZE, run);
        } else {
            run();
        }
    }

    /// Sends and receives frames, and begins the new requests. Ready when the connection has ended.
    fn poll_frames(&mut self) -> Poll<Result<(), h2::Error>> {
        self.poll_cache.clear();
        loop {
            let cx = &mut Context::from_waker(&self.waker);
            match &mut self.stage {
                Stage::Handshaking(handshaking) => {
                    let mut open = ready!(Pin::new(handshaking).poll(cx))?;
                    if self.is_shutting_down {
                        open.graceful_shutdown();
                    }
                    self.stage = Stage::Open(open);
                }
                Stage::Open(open) => match open.poll_accept(cx) {
                    Poll::Ready(Some(Ok((request, reply)))) => self.begin(request, reply),
                    Poll::Ready(Some(Err(error))) => return Poll::Ready(Err(error)),
                    Poll::Ready(None) => return Poll::Ready(Ok(())),
                    Poll::Pending => {
                        let Some(windows) = &mut self.windows else {
                            return Poll::Pending;
                        };
                        if !windows.adjust(open, cx) {
                            return Poll::Pending;
                        }
                    }
                },
            }
        }
    }

    #[inline]
    fn begin(&mut self, request: Request<RecvStream>, mut reply: SendResponse<Bytes>) {
        let id = reply.stream_id().as_u32();
        self.service.info.state.set_last_stream(id);
        // A request that is cancelled before it is accepted starts no work.
        if let Poll::Ready(Ok(_)) = reply.poll_reset(&mut Context::from_waker(Waker::noop())) {
            return;
        }
        if websocket::is_handshake(&request) {
            return self.begin_websocket(request, reply);
        }
        let info = &self.service.info;
        // Create the guard before the handler runs, so that the stream is marked finished even if
        // the handler panics.
        let in_flight = InFlight::begin(info, false);
        let mut expects_continue = false;
        let mut length = None;
        let mut meter = None;
        if !request.body().is_end_stream() {
            expects_continue = request.headers().contains_key(EXPECT);
            let declared = request.headers().get(CONTENT_LENGTH);
            length = declared.and_then(|length| length.to_str().ok()?.parse().ok());
            meter = Some(self.windows.get_or_insert_default().meter());
        }
        // Do not drain a gRPC request body. The response ends the call, and the client expects its
        // stream to be reset.
        let (mut discarder, return_sender) = if meter.is_some() && !is_grpc(request.headers()) {
            let (discarder, return_sender) = BodyDiscarder::new();
            (discarder, Some(return_sender))
        } else {
            (BodyDiscarder::default(), None)
        };
        let rejected_uploads = return_sender.is_some().then(|| {
            self.rejected_uploads
                .get_or_insert_with(|| Arc::new(Semaphore::new(MAX_REJECTED_UPLOADS)))
                .clone()
        });
        let mut stream = Stream {
            hints: EarlyHints::new(id),
            reply,
            expects_continue,
            head_only: request.method() == Method::HEAD,
            send_timeout: SendTimeout::new(self.idle_timeout, info.clone()),
        };
        let call = || {
            let request = request
                .map(|body| Upload::from_http2(body, length, meter, return_sender, &in_flight));
            self.service.handler.call(info, request)
        };
        let call = stream.hints.during(info, call, drop);
        let max_long_lived_streams = self.max_long_lived_streams;
        self.scheduler.add(pin_in_place(|| async move {
            let responded = {
                let call = pin!(call);
                let respond = pin!(stream.run(call, H::abort_body, |_, _| Ok(false)));
                discarder.during(respond).await
            };
            match responded {
                // When few streams are free, reset the upload instead of draining it.
                Ok(()) if in_flight.0.state.streams() > max_long_lived_streams => {}
                Ok(()) => {
                    if let Some(permits) = &rejected_uploads
                        && let Ok(_permit) = permits.try_acquire()
                    {
                        discarder.finish().await;
                    }
                }
                Err(error) => {
                    tracing::debug!(target: LOG_TARGET, %error, "an HTTP/2 response ended early");
                }
            }
            drop(stream);
            drop(in_flight);
        }));
    }
}

/// A request with its response.
struct Stream {
    reply: SendResponse<Bytes>,
    hints: EarlyHints,
    /// Whether the client waits for `100 Continue` before it sends the body.
    expects_continue: bool,
    /// Whether the request method is HEAD.
    head_only: bool,
    send_timeout: SendTimeout,
}

impl Drop for Stream {
    fn drop(&mut self) {
        if std::thread::panicking() {
            report::Reason::StreamPanic.report_for(self.send_timeout.info.peer);
        }
    }
}

impl Stream {
    /// Runs the handler and sends its response. `take_over` receives the response head first, and
    /// returns whether it has taken over the stream.
    ///
    /// The arguments are borrowed, because the future would otherwise reserve space for each of
    /// them three times.
    async fn run<B>(
        &mut self,
        mut call: Pin<&mut impl Future<Output = Response<B>>>,
        abort_body: fn(&mut B),
        mut take_over: impl FnMut(&mut SendResponse<Bytes>, &mut Parts) -> Result<bool, h2::Error>,
    ) -> Result<(), h2::Error>
    where
        B: Body<Data = Bytes, Error = axum_core::Error> + Unpin,
    {
        // `Response` is a large type, so the head is sent immediately and the body is moved only
        // once.
        let mut body = None;
        let started_at = Instant::now();
        let head_sent = poll_fn(|cx| {
            let send_hint = |hint| drop(self.reply.send_informational(hint));
            let info = &self.send_timeout.info;
            let Poll::Ready(response) =
                self.hints
                    .during(info, || call.as_mut().poll(cx), send_hint)
            else {
                return self.poll_while_waiting(cx).map(Err);
            };
            let (mut head, response_body) = response.into_parts();
            let body = body.insert(response_body);
            Poll::Ready(Ok(match take_over(&mut self.reply, &mut head) {
                Ok(false) => self.send_head(head, body),
                Ok(true) => Ok(None),
                Err(error) => Err(error),
            }))
        });
        let open_stream = match head_sent.await {
            Ok(sent) => sent?,
            // The client has cancelled this request.
            Err(Ok(reason)) => return Err(reason.into()),
            Err(Err(closed)) => {
                Box::pin(finish_forwarding(
                    call,
                    started_at,
                    &self.send_timeout.info.state,
                ))
                .await;
                return Err(closed);
            }
        };
        match (open_stream, &mut body) {
            (Some(stream), Some(body)) => {
                send_body(stream, body, abort_body, &mut self.send_timeout).await
            }
            _ => Ok(()),
        }
    }

    /// Ready if the stream or its connection ends before the handler has responded.
    #[inline]
    fn poll_while_waiting(&mut self, cx: &mut Context<'_>) -> Poll<Result<Reason, h2::Error>> {
        // The handler has not rejected the request immediately, so it may need the body.
        if std::mem::take(&mut self.expects_continue) {
            let mut continue_response = Response::new(());
            *continue_response.status_mut() = StatusCode::CONTINUE;
            let _ = self.reply.send_informational(continue_response);
        }
        self.reply.poll_reset(cx)
    }

    /// Sends the response head, and returns the stream if a body follows.
    #[inline]
    fn send_head(
        &mut self,
        mut head: Parts,
        body: &impl Body,
    ) -> Result<Option<SendStream<Bytes>>, h2::Error> {
        finish_headers(&mut head.headers, body);
        let ended = self.head_only || body.is_end_stream();
        let head = Response::from_parts(head, ());
        let stream = self.reply.send_response(head, ended)?;
        Ok((!ended).then_some(stream))
    }
}
