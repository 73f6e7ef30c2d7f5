//! The HTTP/1.1 client. `httparse` parses the heads, and this module frames the messages.
//!
//! A connection has no task or permanent buffers of its own. The request's task drives it, first
//! through [`send`] until the response head arrives, and then through the response body. Both also
//! write any remaining request body.

mod body;
mod chunks;
#[cfg(any(test, dgate_fuzz))]
pub(crate) mod fuzz;
mod head;
mod request;

use super::absolute_form::ForwardProxy;
use super::connect::Stream;
use super::connection_auth::{Owner, is_connection_auth_challenge};
use super::early_response::{self, HeldResponseEnd, PendingUpload};
use super::outgoing::OutgoingRequest;
use super::pool::{self, PoolableConnection};
use super::transfer::{Failure, HeadReceived, TransferContext, UpstreamReply};
use crate::body::Body;
use crate::buffer::{self, ReadSize};
use crate::error::{Error, ErrorKind};
use crate::upstream::config::HeaderCase;
use crate::wire::peer_liveness::DeadPeerDetector;
use bytes::Bytes;
use head::HeadReader;
use http::StatusCode;
use http_body::Frame;
use request::{RequestWriter, SendError};
use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;
use tokio::io::AsyncWrite;
use tokio::time::Instant;

type Pools = pool::Pools<Http1Connection>;

/// An HTTP/1.1 connection.
pub(super) struct Http1Connection {
    stream: Stream,
    /// Set until the whole request is written.
    writer: Option<RequestWriter>,
    /// A deferred write error. Reading continues because the upstream may have responded before
    /// closing the connection.
    write_error: Option<io::Error>,
    /// Bytes that were read, but not used yet.
    unread: Bytes,
    pub(super) owner: Owner,
    /// Set if the connection ends at an outbound proxy, which expects requests in absolute form.
    pub(super) forward_proxy: Option<ForwardProxy>,
    idle_since: Instant,
    /// How long the connection may be idle, if the upstream has announced a limit.
    max_idle_time: Option<Duration>,
    /// Tracks TCP acknowledgements while an accepted upload is blocked on the upstream.
    ack_watch: Option<Box<DeadPeerDetector>>,
}

impl Http1Connection {
    pub(super) fn new(stream: Stream) -> Box<Self> {
        Box::new(Self {
            stream,
            writer: None,
            write_error: None,
            unread: Bytes::new(),
            owner: Owner::Anyone,
            forward_proxy: None,
            idle_since: Instant::now(),
            max_idle_time: None,
            ack_watch: None,
        })
    }

    /// Unless there are unread bytes, writes as much of the request as possible and reads. Returns
    /// false at the end of the stream.
    fn poll_fill(&mut self, cx: &mut Context<'_>) -> Poll<Result<bool, Error>> {
        let reset = |error| Error::new(ErrorKind::UpstreamReset).with_cause(error);
        if self.unread.is_empty()
            && self.write_error.is_none()
            && let Some(writer) = &mut self.writer
        {
            match writer.poll(&mut self.stream, cx) {
                Poll::Pending => {}
                Poll::Ready(Ok(())) => self.writer = None,
                Poll::Ready(Err(SendError::Body(error))) => return Poll::Ready(Err(error)),
                Poll::Ready(Err(SendError::Connection(error))) if is_disconnect(&error) => {
                    self.write_error = Some(error)
                }
                Poll::Ready(Err(SendError::Connection(error))) => {
                    return Poll::Ready(Err(reset(error)));
                }
            }
        }
        if self.unread.is_empty() {
            // An empty slice still holds its buffer.
            self.unread = Bytes::new();
            match ready!(buffer::poll_read(&mut self.stream, ReadSize::Large, cx)) {
                Ok(bytes) if !bytes.is_empty() => self.unread = bytes,
                end => {
                    let error = self.write_error.take().or(end.err());
                    return Poll::Ready(match error {
                        Some(error) => Err(reset(error)),
                        None => Ok(false),
                    });
                }
            }
        }
        Poll::Ready(Ok(true))
    }

    /// Whether more of the request can be written.
    fn is_sending(&self) -> bool {
        self.writer.is_some() && self.write_error.is_none()
    }

    /// [Finishes the upload](early_response) in the background and holds back the `last` response
    /// frame in the meantime.
    #[cold]
    fn finish(
        mut self: Box<Self>,
        pools: Arc<Pools>,
        idle: Option<Duration>,
        last: Option<Frame<Bytes>>,
    ) -> Box<HeldResponseEnd> {
        let (end_guard, delayed_end) = HeldResponseEnd::new(last);
        tokio::spawn(async move {
            // Release the frame only after pooling the connection, so that the client's next
            // request can reuse it.
            let mut end_guard = Some(end_guard);
            early_response::finish(&mut *self, &mut end_guard, idle).await;
            self.release(&pools, Instant::now());
        });
        delayed_end
    }

    /// Returns the connection to the pool if the request was fully written and no extra bytes
    /// followed the response.
    fn release(mut self: Box<Self>, pools: &Arc<Pools>, now: Instant) {
        if self.writer.is_some() || !std::mem::take(&mut self.unread).is_empty() {
            return;
        }
        if pools.limits.max_idle == 0 && matches!(self.owner, Owner::Anyone) {
            self.owner = Owner::Nobody;
        }
        match self.owner {
            // TLS servers log an error if a connection ends without `close_notify`.
            Owner::Nobody => drop(
                Pin::new(&mut self.stream).poll_shutdown(&mut Context::from_waker(Waker::noop())),
            ),
            _ => pools.put(self, now),
        }
    }
}

impl PoolableConnection for Http1Connection {
    fn is_usable(&mut self, checks_socket: bool) -> bool {
        let has_expired = self
            .max_idle_time
            .is_some_and(|limit| self.idle_since.elapsed() >= limit);
        !has_expired
            && self.stream.has_nothing_to_read()
            && !(checks_socket && self.stream.is_closed())
    }

    fn has_lost_runtime(&self) -> bool {
        self.stream.has_lost_runtime()
    }

    fn owner(&self) -> &Owner {
        &self.owner
    }

    fn idle_since(&mut self) -> &mut Instant {
        &mut self.idle_since
    }
}

impl PendingUpload for Http1Connection {
    fn poll_send(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        if let Some(writer) = &mut self.writer
            && ready!(writer.poll(&mut self.stream, cx)).is_ok()
        {
            self.writer = None;
        }
        Poll::Ready(())
    }

    fn take_progress(&mut self) -> bool {
        if self
            .writer
            .as_mut()
            .is_some_and(RequestWriter::take_progress)
        {
            return true;
        }
        // No write succeeded, but the upstream may still be reading: a socket becomes writable only
        // when a third of its buffer is free, which can take a slow reader a minute. New TCP
        // acknowledgements therefore count as progress too.
        if !self.is_blocked() {
            return false;
        }
        let watch = self
            .ack_watch
            .get_or_insert_with(|| Box::new(DeadPeerDetector::new(Duration::MAX)));
        watch.check(self.stream.tcp()).unwrap_or(false)
    }

    fn is_blocked(&self) -> bool {
        self.writer.as_ref().is_some_and(RequestWriter::is_blocked)
    }

    fn namespace(&self) -> Option<&str> {
        self.writer.as_ref()?.namespace.as_deref()
    }
}

/// Whether the connection has failed, so that reads end too.
fn is_disconnect(error: &io::Error) -> bool {
    use io::ErrorKind::*;
    matches!(
        error.kind(),
        BrokenPipe
            | ConnectionReset
            | ConnectionAborted
            | NotConnected
            | TimedOut
            | HostUnreachable
            | NetworkUnreachable
    )
}

/// Sends a request, and waits for the head of the final response.
pub(super) fn send<'a>(
    mut h1: Box<Http1Connection>,
    head: &OutgoingRequest,
    body: Body,
    case: HeaderCase,
    pools: &'a Arc<Pools>,
    transfer: TransferContext<'a>,
) -> impl Future<Output = Result<UpstreamReply, Failure>> + Send + use<'a> {
    let title_case = case == HeaderCase::Title;
    let has_body = !http_body::Body::is_end_stream(&body);
    let proxy = h1.forward_proxy.as_ref();
    h1.writer = Some(RequestWriter::new(head, body, title_case, proxy));
    let method = head.method.clone();
    let invalid = head::invalid_head;
    async move {
        let mut reader = HeadReader::new(pools.limits.max_head_bytes);
        let mut has_waited = false;
        let head = poll_fn(|cx| {
            loop {
                match h1.poll_fill(cx)? {
                    Poll::Ready(true) => {}
                    Poll::Ready(false) => break,
                    Poll::Pending => {
                        if h1.writer.is_none() {
                            transfer.mark_awaiting_response(&mut has_waited);
                        }
                        return Poll::Pending;
                    }
                }
                expect_http1(&h1.unread)?;
                match reader.read(&mut h1.unread).map_err(invalid)? {
                    Some(head) if is_final(head.status()) => return Poll::Ready(Ok(head)),
                    Some(interim) => transfer.send_interim(interim),
                    None => {}
                }
            }
            let closed = "the connection closed before the response";
            Poll::Ready(Err(Error::new(ErrorKind::UpstreamReset).with_cause(closed)))
        });
        let head = head.await.map_err(Failure::Failed)?;
        if head.status() == StatusCode::SWITCHING_PROTOCOLS {
            if h1.writer.is_some() {
                return Err(Failure::Failed(invalid(
                    "received status 101 before the end of the request".into(),
                )));
            }
            let connection = (h1.stream, Bytes::copy_from_slice(&h1.unread));
            return Ok(UpstreamReply::Switched(
                head.map(|()| Body::empty()),
                connection,
            ));
        }
        if let Some(proxy) = &h1.forward_proxy
            && let Some(error) = proxy.own_error(&head, &method)
        {
            return Err(Failure::Failed(error));
        }
        let (framing, reusable) =
            head::framing(&head, &method).map_err(|e| Failure::Failed(invalid(e)))?;
        if !reusable {
            h1.owner = Owner::Nobody;
        } else if is_connection_auth_challenge(head.status(), head.headers()) {
            h1.owner = Owner::client(transfer.client);
        }
        if let Some(limit) = head::max_idle_time(head.headers()) {
            h1.max_idle_time = Some(limit);
        }
        let now = Instant::now();
        let is_success = head.status().is_success();
        if is_success && let Some(writer) = &mut h1.writer {
            writer.shutdown_guard = transfer.client.and_then(|client| client.shutdown_guard());
            writer.namespace = transfer.namespace();
        }
        if is_success
            && h1.is_sending()
            && let head::Framing::Length(length) = framing
            && length <= h1.unread.len() as u64
        {
            let last = Frame::data(h1.unread.split_to(length as usize));
            let mut delayed_end = h1.finish(pools.clone(), transfer.idle_timeout, Some(last));
            let last = poll_fn(|cx| delayed_end.poll(cx)).await;
            let data = last.and_then(|last| last.into_data().ok());
            let body = data.map_or_else(Body::empty, Body::from);
            return Ok(UpstreamReply::Response(
                head.map(|()| body),
                HeadReceived::with_whole_body(now),
            ));
        }
        let upload_rejected = has_body && !is_success;
        let (body, received) = body::new(h1, framing, upload_rejected, pools, &transfer, now);
        Ok(UpstreamReply::Response(head.map(|()| body), received))
    }
}

/// Fails if an HTTP/1.1 response starts with a SETTINGS or GOAWAY frame of HTTP/2 (RFC 9113 §3.4).
fn expect_http1(start: &[u8]) -> Result<(), Error> {
    match start {
        [0, _, _, 4 | 7, 0, 0, 0, 0, 0, ..] => Err(Error::new(ErrorKind::UpstreamProtocol).with_detail(
            "the upstream speaks only HTTP/2: set `protocol: h2c` on the service, or `protocol: http2` with TLS",
        )),
        _ => Ok(()),
    }
}

fn is_final(status: StatusCode) -> bool {
    !status.is_informational() || status == StatusCode::SWITCHING_PROTOCOLS
}
