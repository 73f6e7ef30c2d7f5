//! Sends one request over an HTTP/2 connection and reads the response body.
//!
//! The request's own task sends the request body until the response head arrives. The rest, for
//! example of a bidirectional stream, is sent by another task that ends with the response. A client
//! that does not read the response therefore does not block its own upload. After a 2xx response,
//! the task [finishes the upload](early_response).

use super::replay::ReplayBuffer;
use super::sharing::{ConnectionSharing, header_list_size};
use super::{ConnectionUsage, Slot};
use crate::body::{Body, BoxError, Request};
use crate::error::{Error, ErrorKind};
use crate::upstream::client::early_response::{
    self, HeldResponseEnd, PendingUpload, ResponseEndGuard,
};
use crate::upstream::client::transfer::{
    Failure, HeadReceived, IdleTimer, TransferContext, UnprocessedReason, UpstreamReply,
};
use bytes::Bytes;
use h2::{Reason, RecvStream, SendStream};
use http::header::CONTENT_LENGTH;
use http_body::{Body as _, Frame, SizeHint};
use std::future::{Future, poll_fn};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::Instant;

/// The amount of body data that may be queued together with the head. It is HTTP/2's default
/// window.
const MAX_BYTES_WITH_HEAD: usize = 65_535;

/// Sends a request and returns when the response head arrives.
pub(in crate::upstream::client) async fn send(
    mut slot: Slot,
    req: Request,
    is_grpc: bool,
    transfer: TransferContext<'_>,
) -> Result<UpstreamReply, Failure> {
    let (head, body) = req.into_parts();
    let ended = body.is_end_stream();
    // A complete gRPC response ends the call, even if the client is still sending.
    let may_outlast_response = !ended && !is_grpc;
    let head = http::Request::from_parts(head, ());
    let (mut response_future, stream) = match slot.connection.send.send_request(head, ended) {
        Ok(opened) => opened,
        // The connection has ended since the slot was taken.
        Err(error) => {
            let refusal = refusal(&error).unwrap_or(UnprocessedReason::GoAway);
            return Err(Failure::Refused(refusal, Some(body), unsent_error(error)));
        }
    };
    slot.is_unfinished = true;
    let mut upload = Upload {
        connection: slot.connection.usage.clone(),
        body,
        ended,
        stream,
        next: None,
        initial_send_budget: MAX_BYTES_WITH_HEAD,
        replay: ReplayBuffer::default(),
        has_written: false,
        _shutdown_guard: None,
        namespace: None,
    };
    let mut has_waited = false;
    let interim_receiver = transfer
        .client
        .filter(|client| !is_grpc && client.accepts_interim());
    let head_received = poll_fn(|cx| {
        if interim_receiver.is_some() {
            while let Poll::Ready(Some(Ok(interim))) = response_future.poll_informational(cx) {
                transfer.send_interim(interim);
            }
        }
        if let Poll::Ready(result) = Pin::new(&mut response_future).poll(cx) {
            return Poll::Ready(Ok(result));
        }
        match upload.poll(cx) {
            Poll::Ready(Err(error)) => Poll::Ready(Err(error)),
            Poll::Ready(Ok(())) => {
                transfer.mark_awaiting_response(&mut has_waited);
                Poll::Pending
            }
            Poll::Pending => Poll::Pending,
        }
    });
    let response = match head_received.await {
        Ok(Ok(response)) => response,
        Ok(Err(error)) => return Err(classify_stream_error(error, slot, upload)),
        // Dropping the stream resets it. Before the head is written, `send_reset` would wait behind
        // the queued data.
        Err(error) => return Err(Failure::Failed(Error::from_request_body(error))),
    };
    let now = Instant::now();
    slot.connection.usage.has_response.store(true, Relaxed);
    slot.is_unfinished = !response.body().is_end_stream();
    let max_head = slot.connection.max_head;
    if header_list_size(response.headers()) > max_head {
        let cause = format!("the response head is larger than {max_head} bytes");
        return Err(Failure::Failed(
            Error::new(ErrorKind::UpstreamProtocol).with_cause(cause),
        ));
    }
    let upload_continues = may_outlast_response && !upload.ended && response.status().is_success();
    if upload_continues {
        upload._shutdown_guard = transfer.client.and_then(|client| client.shutdown_guard());
        upload.namespace = transfer.namespace();
    }
    if response.body().is_end_stream() && !upload_continues {
        return Ok(UpstreamReply::Response(
            response.map(|_| Body::empty()),
            HeadReceived::with_whole_body(now),
        ));
    }
    let length = response.headers().get(CONTENT_LENGTH);
    let length = length.and_then(|length| length.to_str().ok()?.parse().ok());
    if upload_continues && (response.body().is_end_stream() || length == Some(0)) {
        let mut head = BackgroundUpload::start(upload, transfer.idle_timeout).finish(slot, None);
        poll_fn(|cx| head.poll(cx)).await;
        return Ok(UpstreamReply::Response(
            response.map(|_| Body::empty()),
            HeadReceived::with_whole_body(now),
        ));
    }
    let response = response.map(|stream| {
        let rest = (!upload.ended).then(|| BackgroundUpload::start(upload, transfer.idle_timeout));
        Body::new(ResponseBody {
            stream,
            resources: Some((rest, slot)),
            upload_continues,
            end: None,
            length,
            idle: transfer.idle_timer(),
        })
    });
    Ok(UpstreamReply::Response(
        response,
        HeadReceived::before_body(now),
    ))
}

/// Classifies the error of a stream that has no response.
#[cold]
fn classify_stream_error(mut error: h2::Error, mut slot: Slot, upload: Upload) -> Failure {
    // A stream at or below a GOAWAY's last stream ID sees only an I/O error, so get the reason from
    // the connection.
    let mut noop_cx = Context::from_waker(std::task::Waker::noop());
    let mut is_rejection = rejects_request(&error);
    if error.is_io()
        && let Poll::Ready(Err(connection_error)) = slot.connection.send.poll_ready(&mut noop_cx)
    {
        is_rejection = rejects_request(&connection_error);
        if connection_error.reason() == Some(Reason::HTTP_1_1_REQUIRED) {
            error = connection_error;
        }
    }
    if is_rejection && !error.is_reset() && slot.sharing == ConnectionSharing::Exclusive {
        // This request was alone on the connection, so it must have caused the close. Do not retry
        // it, because it would close the next connection too.
        let cause = format!(
            "the upstream closed its HTTP/2 connection, probably because this request has a long URL, long headers or trailers: {error}"
        );
        let error = Error::new(ErrorKind::UpstreamReset).with_cause(cause);
        return Failure::Failed(error.into_rejection().into_final());
    }
    match refusal(&error) {
        Some(refusal) => Failure::Refused(refusal, upload.into_replay(), unsent_error(error)),
        None if !error.is_reset() && slot.connection.usage.has_response.load(Relaxed) => {
            Failure::Ended(failure(error, is_rejection))
        }
        None => Failure::Failed(failure(error, is_rejection)),
    }
}

/// The reason why the upstream did not process a request at all ([RFC 9113
/// §8.7](https://www.rfc-editor.org/rfc/rfc9113#section-8.7)). `None` if it may have processed it.
fn refusal(error: &h2::Error) -> Option<UnprocessedReason> {
    match error.reason() {
        _ if !error.is_remote() => None,
        Some(Reason::HTTP_1_1_REQUIRED) => Some(UnprocessedReason::Http1Required),
        // The request came after the last one that the upstream accepted.
        _ if error.is_go_away() => Some(UnprocessedReason::GoAway),
        Some(Reason::REFUSED_STREAM) => Some(UnprocessedReason::StreamRefused),
        _ => None,
    }
}

fn unsent_error(error: h2::Error) -> Error {
    Error::new(ErrorKind::UpstreamConnect).with_cause(error)
}

/// Returns whether the error could be a healthy upstream's reaction to this particular request.
/// gRPC servers reset every non-gRPC stream, and nginx closes the connection on an oversized
/// header.
fn rejects_request(error: &h2::Error) -> bool {
    match error.reason() {
        _ if !error.is_remote() => false,
        Some(Reason::PROTOCOL_ERROR | Reason::ENHANCE_YOUR_CALM | Reason::COMPRESSION_ERROR) => {
            true
        }
        Some(Reason::INTERNAL_ERROR) => error.is_reset(),
        _ => false,
    }
}

fn failure(cause: h2::Error, is_rejection: bool) -> Error {
    let kind = if cause.is_library() && cause.is_reset() {
        ErrorKind::UpstreamProtocol
    } else {
        ErrorKind::UpstreamReset
    };
    let error = Error::new(kind).with_cause(cause);
    if is_rejection {
        error.into_rejection()
    } else {
        error
    }
}

/// A request body that is being sent.
struct Upload {
    connection: Arc<ConnectionUsage>,
    body: Body,
    ended: bool,
    stream: SendStream<Bytes>,
    /// Body data that is waiting for flow control capacity. Capacity is reserved only after the
    /// data is available, because other streams need it too.
    next: Option<Bytes>,
    /// The amount of data that the first poll queues without waiting for capacity. h2 assigns
    /// capacity only when it writes the head, so a body that has already arrived would otherwise
    /// need a second send.
    initial_send_budget: usize,
    /// A copy of the body data for resending, retained until the response arrives.
    replay: ReplayBuffer,
    has_written: bool,
    /// Delays a graceful shutdown while the upload continues after a 2xx response.
    _shutdown_guard: Option<Box<dyn Send>>,
    /// The namespace for logging a stalled upload. Set together with `_shutdown_guard`.
    namespace: Option<Arc<str>>,
}

impl PendingUpload for Upload {
    fn poll_send(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        if let Err(error) = ready!(self.poll(cx)) {
            tracing::debug!(%error, "a request body ended early");
            self.abort();
        }
        Poll::Ready(())
    }

    fn take_progress(&mut self) -> bool {
        std::mem::take(&mut self.has_written)
    }

    fn is_blocked(&self) -> bool {
        self.next.is_some()
    }

    fn namespace(&self) -> Option<&str> {
        self.namespace.as_deref()
    }
}

impl Upload {
    /// Resolves when the body is fully sent or the upstream stops accepting it. The response future
    /// reports which.
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), axum_core::Error>> {
        self.replay.poll_expiry(cx);
        let mut initial_send_budget = std::mem::take(&mut self.initial_send_budget);
        while !self.ended {
            if self.stream.poll_reset(cx).is_ready() {
                return Poll::Ready(Ok(()));
            }
            if let Some(next) = self.next.take() {
                let is_sent_with_head = next.len() <= initial_send_budget;
                initial_send_budget = initial_send_budget.saturating_sub(next.len());
                while !is_sent_with_head && self.stream.capacity() == 0 {
                    match self.stream.poll_capacity(cx) {
                        Poll::Ready(Some(Ok(_))) => {}
                        Poll::Ready(_) => return Poll::Ready(Ok(())),
                        Poll::Pending => {
                            self.next = Some(next);
                            return Poll::Pending;
                        }
                    }
                }
                self.replay.on_capacity_granted(cx);
                self.ended = self.body.is_end_stream();
                self.has_written = true;
                // Errors of the stream are reported by the response.
                let _ = self.stream.send_data(next, self.ended);
                continue;
            }
            match ready!(Pin::new(&mut self.body).poll_frame(cx)).transpose() {
                Ok(Some(frame)) => self.queue_frame(frame),
                Ok(None) => {
                    self.ended = true;
                    let _ = self.stream.send_data(Bytes::new(), true);
                }
                Err(error) => {
                    self.ended = true;
                    return Poll::Ready(Err(error));
                }
            }
        }
        Poll::Ready(Ok(()))
    }

    /// Resets the stream after the body has failed, because a normal end would look complete.
    fn abort(&mut self) {
        self.stream.send_reset(Reason::CANCEL);
    }

    fn queue_frame(&mut self, frame: Frame<Bytes>) {
        match frame.into_data() {
            Ok(data) if data.is_empty() => {}
            Ok(data) => {
                self.replay.push(&data);
                self.stream.reserve_capacity(1);
                self.next = Some(data);
            }
            // Drop undeclared trailers on a shared connection, because they could make the upstream
            // close it.
            Err(_) if !self.connection.reserve_for_trailers() => {}
            Err(frame) => {
                if let Ok(mut trailers) = frame.into_trailers() {
                    // A hook may have added connection-specific fields. h2 would reject them, and
                    // the stream would never end.
                    crate::trailers::remove_connection_fields(&mut trailers);
                    self.ended = true;
                    self.replay.discard();
                    self.stream.reserve_capacity(0);
                    let _ = self.stream.send_trailers(trailers);
                }
            }
        }
    }

    /// Rebuilds the full body for resending, if it is still buffered.
    fn into_replay(self) -> Option<Body> {
        let rest = (!self.ended).then_some(self.body);
        self.replay.into_body(rest)
    }
}

/// An upload that runs concurrently with the response. Dropping this value cancels it.
struct BackgroundUpload {
    finished: oneshot::Sender<(ResponseEndGuard, Slot)>,
    /// The error of the request body. The resulting reset also fails the response, which must not
    /// look like a failure of the upstream.
    failure: oneshot::Receiver<Error>,
}

impl BackgroundUpload {
    fn start(mut upload: Upload, idle: Option<Duration>) -> Self {
        upload.replay.discard();
        let (sender, receiver) = oneshot::channel::<(ResponseEndGuard, Slot)>();
        let (report_failure, failure) = oneshot::channel();
        tokio::spawn(async move {
            let finished = tokio::select! {
                biased;
                finished = receiver => finished,
                sent = poll_fn(|cx| upload.poll(cx)) => {
                    if let Err(error) = sent {
                        let _ = report_failure.send(Error::from_request_body(error));
                        upload.abort();
                    }
                    return;
                }
            };
            if let Ok((end_guard, _slot)) = finished {
                early_response::finish(&mut upload, &mut Some(end_guard), idle).await;
            }
        });
        Self {
            finished: sender,
            failure,
        }
    }

    /// Lets the upload outlive the response, and holds back the `last` response frame in the
    /// meantime.
    fn finish(self, slot: Slot, last: Option<Frame<Bytes>>) -> Box<HeldResponseEnd> {
        let (end_guard, delayed_end) = HeldResponseEnd::new(last);
        // If the upload has already ended, the send fails and drops `end_guard`, which releases the
        // frame.
        let _ = self.finished.send((end_guard, slot));
        delayed_end
    }
}

/// A response body.
struct ResponseBody {
    stream: RecvStream,
    /// The rest of the upload and the slot on the connection, until the response has ended.
    resources: Option<(Option<BackgroundUpload>, Slot)>,
    /// Whether the upload may outlive the response.
    upload_continues: bool,
    /// The last frame, held back until the upload ends.
    end: Option<Box<HeldResponseEnd>>,
    /// The remaining part of a declared length.
    length: Option<u64>,
    idle: IdleTimer,
}

impl ResponseBody {
    /// Returns the error of the request body if that has reset the stream.
    #[cold]
    fn classify(&mut self, error: h2::Error) -> Error {
        if let Some((Some(upload), _)) = &mut self.resources
            && let Ok(upload_error) = upload.failure.try_recv()
        {
            return upload_error;
        }
        Error::new(ErrorKind::UpstreamReset)
            .with_cause(error)
            .with_responsible("the endpoint")
    }

    fn poll_next(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, h2::Error>>> {
        while let Some(data) = ready!(self.stream.poll_data(cx)?) {
            // The data is forwarded immediately, so its flow control capacity can be released.
            let _ = self.stream.flow_control().release_capacity(data.len());
            if !data.is_empty() {
                if let Some(remaining) = &mut self.length {
                    *remaining = remaining.saturating_sub(data.len() as u64);
                }
                return Poll::Ready(Some(Ok(Frame::data(data))));
            }
        }
        let trailers = ready!(self.stream.poll_trailers(cx)?);
        Poll::Ready(trailers.map(|trailers| Ok(Frame::trailers(trailers))))
    }
}

impl http_body::Body for ResponseBody {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        if let Some(end) = &mut self.end {
            let last = ready!(end.poll(cx));
            self.end = None;
            return Poll::Ready(last.map(Ok));
        }
        let next = match self.poll_next(cx) {
            Poll::Pending => {
                let timeout_error = ready!(self.idle.poll_waiting(cx));
                return Poll::Ready(Some(Err(timeout_error.into())));
            }
            Poll::Ready(next) => next,
        };
        self.idle.record_progress();
        let ended = self.stream.is_end_stream() || !matches!(next, Some(Ok(_)));
        let is_complete = (ended || self.length == Some(0)) && !matches!(next, Some(Err(_)));
        if is_complete && let Some((_, slot)) = &mut self.resources {
            slot.is_unfinished = false;
        }
        if self.upload_continues
            && is_complete
            && let Some((Some(rest), slot)) = self.resources.take()
        {
            self.end = Some(rest.finish(slot, next.and_then(Result::ok)));
            return self.poll_frame(cx);
        }
        let next = next.map(|frame| frame.map_err(|error| self.classify(error).into()));
        if ended {
            self.resources = None;
        }
        Poll::Ready(next)
    }

    fn is_end_stream(&self) -> bool {
        self.end.is_none() && self.stream.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        let delayed_bytes = HeldResponseEnd::length(self.end.as_deref());
        self.length.map_or_else(SizeHint::default, |remaining| {
            SizeHint::with_exact(remaining + delayed_bytes)
        })
    }
}
