//! A connection pool with one HTTP/2 connection per peer address. Closed connections are reopened
//! on demand.

use crate::address;
use crate::tls::{PeerCredentials, server_name};
use crate::wire::Body;
use dgate_core::internal::frames::{MAX_RESET_STREAMS, RESET_STREAM_DURATION};
use futures_util::FutureExt;
use futures_util::future::{BoxFuture, Shared};
use hyper::client::conn::http2::{self, SendRequest};
use hyper_util::rt::{TokioExecutor, TokioIo};
use parking_lot::Mutex;
use std::collections::HashMap;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::runtime::Handle;
use tokio::time::{Instant, timeout};

/// The flow-control window per stream, in both directions. It allows 80 MB/s at a round-trip time
/// of 50 ms.
pub(crate) const STREAM_WINDOW: u32 = 4 << 20;
/// The flow-control window per connection. It exceeds the stream window, so that a snapshot stalled
/// on the receiver's disk does not block heartbeats.
pub(crate) const CONNECTION_WINDOW: u32 = 4 * STREAM_WINDOW;
/// The number of stream protocol errors after which a connection is closed. It exceeds h2's default
/// of 1,024, because late frames of rejected messages can count and connections last for months.
pub(crate) const MAX_ERROR_RESET_STREAMS: usize = 16 * 1024;

/// The timeout for idle connections, such as those opened between learners for a cluster-wide
/// report.
const IDLE_TIMEOUT: Duration = Duration::from_secs(15);

/// A pending or completed connection attempt, shared by all messages to an address.
type Attempt = Shared<BoxFuture<'static, Result<SendRequest<Body>, Arc<io::Error>>>>;

struct Connection {
    attempt: Attempt,
    used_at: Instant,
}

pub(super) struct Connections {
    open: Mutex<HashMap<String, Connection>>,
    /// The runtime that drives all connections.
    runtime: Handle,
    /// The timeout for connecting, including the handshake but excluding DNS resolution.
    connect_timeout: Duration,
}

fn is_usable(connection: &Connection) -> bool {
    connection
        .attempt
        .peek()
        .is_none_or(|result| result.as_ref().is_ok_and(|open| !open.is_closed()))
}

impl Connections {
    pub(super) fn new(runtime: Handle, connect_timeout: Duration) -> Self {
        Self {
            open: Mutex::default(),
            runtime,
            connect_timeout,
        }
    }

    /// Empties the pool, so that subsequent messages use new connections.
    pub(super) fn close_all(&self) {
        self.open.lock().clear();
    }

    /// Evicts idle connections. An in-flight message keeps its connection open.
    pub(super) fn close_idle(&self) {
        self.open
            .lock()
            .retain(|_, open| open.used_at.elapsed() < IDLE_TIMEOUT);
    }

    /// Evicts the connection to `address`, unless it is still being established.
    pub(super) fn close(&self, address: &str) {
        let mut open = self.open.lock();
        if open
            .get(address)
            .is_some_and(|open| open.attempt.peek().is_some())
        {
            open.remove(address);
        }
    }

    /// Returns the pooled connection or opens one. The attempt continues if the caller is
    /// cancelled, because DNS resolution and the handshake can exceed the heartbeat timeout.
    pub(super) async fn get_or_connect(
        &self,
        address: &str,
        credentials: Arc<PeerCredentials>,
    ) -> io::Result<SendRequest<Body>> {
        let attempt = {
            let mut open = self.open.lock();
            match open.get_mut(address).filter(|existing| is_usable(existing)) {
                Some(existing) => {
                    existing.used_at = Instant::now();
                    existing.attempt.clone()
                }
                None => {
                    open.retain(|_, existing| is_usable(existing));
                    let connecting = connect(address.to_owned(), credentials, self.connect_timeout);
                    let task = self.runtime.spawn(connecting);
                    let result =
                        async { task.await? }.map(|result: io::Result<_>| result.map_err(Arc::new));
                    let new = result.boxed().shared();
                    self.runtime.spawn(new.clone());
                    let connection = Connection {
                        attempt: new.clone(),
                        used_at: Instant::now(),
                    };
                    open.insert(address.to_owned(), connection);
                    new
                }
            }
        };
        attempt
            .await
            .map_err(|error| io::Error::new(error.kind(), error.to_string()))
    }
}

async fn connect(
    address: String,
    credentials: Arc<PeerCredentials>,
    connect_timeout: Duration,
) -> io::Result<SendRequest<Body>> {
    let addresses = address::resolve(&address).await?;
    if matches!(*credentials, PeerCredentials::Secret(_))
        && !addresses.iter().all(|resolved| resolved.ip().is_loopback())
    {
        return Err(io::Error::other(
            "non-loopback addresses require cluster.tls",
        ));
    }
    let mut result = Err(io::Error::other("the host name resolves to no address"));
    for resolved in addresses {
        let opened = timeout(connect_timeout, open(resolved, &address, &credentials)).await;
        result = opened.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()));
        // A certificate error is more informative than a refused connection at the next address.
        let should_try_next = result
            .as_ref()
            .is_err_and(|error| error.kind() != io::ErrorKind::InvalidData);
        if !should_try_next {
            break;
        }
    }
    result
}

async fn open(
    resolved: SocketAddr,
    address: &str,
    credentials: &PeerCredentials,
) -> io::Result<SendRequest<Body>> {
    let stream = TcpStream::connect(resolved).await?;
    stream.set_nodelay(true)?;
    match credentials {
        PeerCredentials::Secret(_) => handshake(stream).await,
        PeerCredentials::Certificates { client, .. } => {
            let connector = tokio_rustls::TlsConnector::from(client.clone());
            handshake(connector.connect(server_name(address)?, stream).await?).await
        }
    }
}

async fn handshake<S>(stream: S) -> io::Result<SendRequest<Body>>
where
    S: tokio::io::AsyncRead + tokio::io::AsyncWrite + Send + Unpin + 'static,
{
    // Pings are unnecessary, because every message has a timeout that evicts the connection.
    // hyper's initial limit of 100 streams, used until the peer's settings arrive, is below the
    // limit of every release.
    let handshake = http2::Builder::new(TokioExecutor::new())
        .initial_stream_window_size(STREAM_WINDOW)
        .initial_connection_window_size(CONNECTION_WINDOW)
        // A slow peer sends many responses on streams that were already cancelled.
        .reset_stream_duration(RESET_STREAM_DURATION)
        .max_concurrent_reset_streams(MAX_RESET_STREAMS)
        .max_local_error_reset_streams(MAX_ERROR_RESET_STREAMS)
        .handshake(TokioIo::new(stream));
    let (sender, connection) = handshake.await.map_err(io::Error::other)?;
    // The task exits when the last clone of `sender` is dropped.
    tokio::spawn(async move {
        let _ = connection.await;
    });
    Ok(sender)
}
