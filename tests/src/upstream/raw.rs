//! [`RawUpstream`]: runs a TCP script instead of an HTTP server, to simulate misbehaviour.
//!
//! The script runs once per accepted connection. All bytes that it reads are recorded, so tests can
//! check the exact bytes on the wire.
//!
//! ```
//! # tokio::runtime::Runtime::new().expect("a runtime").block_on(async {
//! use dgate_tests::{client::Conn, upstream::RawUpstream};
//!
//! let truncating = RawUpstream::start(|mut conn| async move {
//!     conn.read_head().await?;
//!     conn.write("HTTP/1.1 200 OK\r\nContent-Length: 10\r\n\r\nhalf").await?;
//!     conn.close().await
//! });
//!
//! let mut conn = Conn::open(truncating.addr()).await;
//! conn.send("GET / HTTP/1.1\r\nHost: h\r\n\r\n").await;
//! assert!(conn.try_response().await.is_err());
//! assert!(truncating.received(0).starts_with(b"GET / HTTP/1.1\r\n"));
//! # });
//! ```

use std::future::Future;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::{FREE_PORT, ServerThread, locked};

/// Runs a script for each connection to a free loopback port. Dropping it closes all connections.
pub struct RawUpstream {
    origin: ServerThread,
    log: Arc<Mutex<Vec<Record>>>,
}

type RunningScript = Pin<Box<dyn Future<Output = io::Result<()>> + Send>>;

impl RawUpstream {
    /// Runs `script` for each connection. Afterwards, the connection is closed as if the process
    /// had ended: with a reset if there are unread bytes. Errors are stored in
    /// [`failures`](Self::failures) and not raised, because tests often expect the gateway to
    /// disconnect.
    pub fn start<F, Fut>(script: F) -> Self
    where
        F: Fn(RawConn) -> Fut + Send + 'static,
        Fut: Future<Output = io::Result<()>> + Send + 'static,
    {
        Self::start_boxed(Box::new(move |conn| Box::pin(script(conn))))
    }

    /// Not generic, so that the thread, runtime and task code is compiled once for all scripts.
    fn start_boxed(script: Box<dyn Fn(RawConn) -> RunningScript + Send>) -> Self {
        let log = Arc::new(Mutex::new(Vec::<Record>::new()));
        let origin = ServerThread::start(FREE_PORT, {
            let log = log.clone();
            async move |listener: tokio::net::TcpListener| {
                while let Ok((stream, _)) = listener.accept().await {
                    let _ = stream.set_nodelay(true);
                    let index = {
                        let mut log = locked(&log);
                        log.push(Record::default());
                        log.len() - 1
                    };
                    let running = script(RawConn {
                        stream,
                        index,
                        unread: Vec::new(),
                        log: log.clone(),
                    });
                    let log = log.clone();
                    tokio::spawn(async move {
                        if let Err(error) = running.await {
                            locked(&log)[index].failure = Some(error.to_string());
                        }
                    });
                }
            }
        });
        Self { origin, log }
    }

    /// Reads one request head, sends a fixed response, and closes the connection.
    pub fn with_response(response: impl Into<Vec<u8>>) -> Self {
        let response: Arc<[u8]> = response.into().into();
        Self::start(move |mut conn| {
            let response = response.clone();
            async move {
                conn.read_head().await?;
                conn.write(response).await?;
                conn.close().await
            }
        })
    }

    /// Accepts connections and reads everything, but never responds.
    pub fn silent() -> Self {
        Self::start(|mut conn| async move { conn.hold().await })
    }

    /// Returns the listening address.
    pub fn addr(&self) -> SocketAddr {
        self.origin.addr
    }

    /// Returns the base URL, `http://127.0.0.1:port`.
    pub fn url(&self) -> String {
        format!("http://{}", self.addr())
    }

    /// Number of accepted connections so far.
    pub fn connections(&self) -> usize {
        locked(&self.log).len()
    }

    /// The bytes that the script has read from connection `index` (from 0). Empty if the connection
    /// does not exist yet.
    pub fn received(&self, index: usize) -> Vec<u8> {
        locked(&self.log)
            .get(index)
            .map(|r| r.received.clone())
            .unwrap_or_default()
    }

    /// The scripts that failed, as (connection, error).
    pub fn failures(&self) -> Vec<(usize, String)> {
        let log = locked(&self.log);
        log.iter()
            .enumerate()
            .filter_map(|(i, r)| Some((i, r.failure.clone()?)))
            .collect()
    }
}

/// An accepted connection for a script.
pub struct RawConn {
    stream: TcpStream,
    index: usize,
    // Data that was read from the socket but not by the script yet.
    unread: Vec<u8>,
    log: Arc<Mutex<Vec<Record>>>,
}

impl RawConn {
    /// The number of this connection, starting at 0.
    pub fn index(&self) -> usize {
        self.index
    }

    /// Reads the next message head including its empty line, up to 1 MiB. Fails with
    /// `UnexpectedEof` if the peer closes before.
    pub async fn read_head(&mut self) -> io::Result<String> {
        loop {
            if let Some(at) = self.unread.windows(4).position(|w| w == b"\r\n\r\n") {
                let head: Vec<u8> = self.unread.drain(..at + 4).collect();
                return Ok(String::from_utf8_lossy(&head).into_owned());
            }
            if self.unread.len() > 1 << 20 {
                return Err(io::ErrorKind::InvalidData.into());
            }
            self.fill().await?;
        }
    }

    /// Reads exactly `n` bytes. Fails with `UnexpectedEof` if the peer closes before.
    pub async fn read_exact(&mut self, n: usize) -> io::Result<Vec<u8>> {
        while self.unread.len() < n {
            self.fill().await?;
        }
        Ok(self.unread.drain(..n).collect())
    }

    /// Reads everything until the peer closes.
    pub async fn read_to_end(&mut self) -> io::Result<Vec<u8>> {
        loop {
            match self.fill().await {
                Ok(()) => {}
                Err(e) if e.kind() == io::ErrorKind::UnexpectedEof => {
                    return Ok(std::mem::take(&mut self.unread));
                }
                Err(e) => return Err(e),
            }
        }
    }

    /// Writes all bytes.
    pub async fn write(&mut self, bytes: impl AsRef<[u8]>) -> io::Result<()> {
        self.stream.write_all(bytes.as_ref()).await
    }

    /// Writes `piece` bytes at a time with a `pause` in between, like a slow upstream.
    pub async fn trickle(
        &mut self,
        bytes: impl AsRef<[u8]>,
        piece: usize,
        pause: Duration,
    ) -> io::Result<()> {
        for part in bytes.as_ref().chunks(piece.max(1)) {
            self.write(part).await?;
            tokio::time::sleep(pause).await;
        }
        Ok(())
    }

    /// Neither reads nor writes while the upstream exists, so that the peer's writes fill the
    /// socket buffers.
    pub async fn stall(&mut self) -> io::Result<()> {
        std::future::pending().await
    }

    /// Reads until the peer closes, without writing.
    pub async fn hold(&mut self) -> io::Result<()> {
        self.read_to_end().await.map(drop)
    }

    /// Closes the sending side (FIN) and waits until the peer closes, so that unread bytes do not
    /// cause a reset. At most 10 s.
    pub async fn close(mut self) -> io::Result<()> {
        self.stream.shutdown().await?;
        match tokio::time::timeout(Duration::from_secs(10), self.hold()).await {
            Ok(ended) => ended,
            Err(_) => Err(io::ErrorKind::TimedOut.into()),
        }
    }

    /// Closes the connection with a reset (RST), like a peer that crashes.
    pub async fn reset(self) -> io::Result<()> {
        self.stream.set_zero_linger()
    }

    async fn fill(&mut self) -> io::Result<()> {
        let before = self.unread.len();
        if self.stream.read_buf(&mut self.unread).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        locked(&self.log)[self.index]
            .received
            .extend_from_slice(&self.unread[before..]);
        Ok(())
    }
}

#[derive(Default)]
struct Record {
    received: Vec<u8>,
    failure: Option<String>,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client::{self, Cause, Conn, ResponseError, poll_until};

    const GET: &str = "GET / HTTP/1.1\r\nHost: h\r\n\r\n";

    async fn cause_of(upstream: &RawUpstream) -> Cause {
        let mut conn = Conn::open(upstream.addr()).await;
        conn.send(GET).await;
        conn.try_response()
            .await
            .expect_err("an invalid response")
            .cause
    }

    #[tokio::test]
    async fn truncates_in_every_framing() {
        for framing in [
            "Content-Length: 9\r\n\r\nhalf",
            "Transfer-Encoding: chunked\r\n\r\n4\r\nhalf\r\n",
        ] {
            let upstream = RawUpstream::with_response(format!("HTTP/1.1 200 OK\r\n{framing}"));
            assert_eq!(cause_of(&upstream).await, Cause::Closed);
        }
    }

    #[tokio::test]
    async fn resets() {
        let upstream = RawUpstream::start(|mut conn| async move {
            conn.read_head().await?;
            conn.reset().await
        });
        assert_eq!(cause_of(&upstream).await, Cause::Reset);
    }

    #[tokio::test]
    async fn silent_upstreams_cause_a_timeout_and_see_the_disconnect() {
        let upstream = RawUpstream::silent();
        let mut conn = Conn::open(upstream.addr())
            .await
            .within(Duration::from_millis(50));
        conn.send(GET).await;
        let ResponseError { cause, raw, .. } = conn.try_response().await.expect_err("no answer");
        assert_eq!((cause, raw.len()), (Cause::Deadline, 0));
        poll_until(client::DEADLINE, "the request", async || {
            upstream.received(0) == GET.as_bytes()
        })
        .await;
    }

    #[tokio::test]
    async fn records_each_connection_and_its_failure() {
        let upstream = RawUpstream::start(|mut conn| async move {
            assert_eq!(conn.read_exact(3).await?, b"abc");
            let head = conn.read_head().await?;
            conn.write(format!(
                "HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n",
                head.len()
            ))
            .await?;
            conn.trickle(head, 2, Duration::from_millis(1)).await
        });
        let reply = client::send_raw(upstream.addr(), "abcdef\r\n\r\n").await;
        assert_eq!(reply.text(), "def\r\n\r\n");
        drop(
            tokio::net::TcpStream::connect(upstream.addr())
                .await
                .unwrap(),
        );
        poll_until(client::DEADLINE, "the failure", async || {
            !upstream.failures().is_empty()
        })
        .await;
        assert_eq!(upstream.failures()[0].0, 1);
        assert_eq!(upstream.connections(), 2);
        assert_eq!(upstream.received(1), b"");
    }
}
