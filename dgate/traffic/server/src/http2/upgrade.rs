//! Creates hyper's `OnUpgrade` for an HTTP/2 stream, so that tunnels and application handlers can
//! treat the stream as an upgraded connection.
//!
//! `OnUpgrade` has no public constructor. hyper is therefore given a [`SimulatedConnection`], which
//! simulates an HTTP/1.1 upgrade in memory and then delegates to the stream.

use super::socket::Socket;
use http::{Request, Response, StatusCode};
use http_body_util::Empty;
use hyper::body::{Bytes, Incoming};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use std::convert::Infallible;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::oneshot;

const LOG_TARGET: &str = "dgate::server::http2::upgrade";

const REQUEST: &[u8] = b"GET / HTTP/1.1\r\nConnection: upgrade\r\nUpgrade: websocket\r\n\r\n";

/// An upgrade that waits for its socket. If this is dropped, the upgrade fails.
pub(super) struct PendingUpgrade {
    hyper: Pin<Box<dyn Future<Output = hyper::Result<()>> + Send>>,
    socket: oneshot::Sender<Socket>,
}

impl PendingUpgrade {
    /// Returns the pending upgrade and the `OnUpgrade` to pass to the handler.
    pub(super) fn new() -> (Self, Option<OnUpgrade>) {
        let (socket, socket_receiver) = oneshot::channel();
        let upgrade_slot = Arc::new(Mutex::new(None));
        let slot = upgrade_slot.clone();
        let service = service_fn(move |request: Request<Incoming>| {
            *slot.lock() = Some(hyper::upgrade::on(request));
            let mut response = Response::new(Empty::<Bytes>::new());
            *response.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
            std::future::ready(Ok::<_, Infallible>(response))
        });
        let connection = SimulatedConnection::Handshake(REQUEST, socket_receiver);
        let hyper = http1::Builder::new()
            .header_read_timeout(None)
            .half_close(true)
            .serve_connection(TokioIo::new(connection), service)
            .with_upgrades();
        let mut hyper = Box::pin(hyper);
        // This poll reads the request, and blocks on writing the response.
        let _ = hyper.as_mut().poll(&mut Context::from_waker(Waker::noop()));
        let upgrade = upgrade_slot.lock().take();
        (Self { hyper, socket }, upgrade)
    }

    /// Resolves the `OnUpgrade` future with `socket`.
    pub(super) async fn complete(self, socket: Socket) {
        let _ = self.socket.send(socket);
        if let Err(error) = self.hyper.await {
            tracing::debug!(target: LOG_TARGET, %error, "cannot upgrade an HTTP/2 stream");
        }
    }
}

enum SimulatedConnection {
    /// Holds the part of the simulated request that hyper has not read yet.
    Handshake(&'static [u8], oneshot::Receiver<Socket>),
    Open(Socket),
}

impl AsyncRead for SimulatedConnection {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Open(socket) => socket.poll_read(cx, buf),
            // No waker is needed, because the pending response write wakes hyper.
            Self::Handshake([], _) => Poll::Pending,
            Self::Handshake(request, _) => Pin::new(request).poll_read(cx, buf),
        }
    }
}

impl AsyncWrite for SimulatedConnection {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        data: &[u8],
    ) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        match this {
            Self::Open(socket) => socket.poll_write(cx, data),
            // Discard the simulated response, which hyper sends in a single write.
            Self::Handshake(_, socket_receiver) => {
                let socket =
                    ready!(Pin::new(socket_receiver).poll(cx)).map_err(io::Error::other)?;
                *this = Self::Open(socket);
                Poll::Ready(Ok(data.len()))
            }
        }
    }

    /// Does nothing, because the connection's task sends the frames.
    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        if let Self::Open(socket) = self.get_mut() {
            socket.finish();
        }
        Poll::Ready(Ok(()))
    }
}
