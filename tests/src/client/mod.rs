//! A strict HTTP/1.1 client that sends the given bytes unchanged, and rejects malformed responses
//! that a browser would accept.
//!
//! It uses real time, because its timeouts would fire immediately with a paused tokio clock.
//!
//! ```
//! # tokio::runtime::Runtime::new().expect("a runtime").block_on(async {
//! use dgate_tests::{client, upstream::TestUpstream};
//!
//! let upstream = TestUpstream::echo();
//! let raw = client::exchange(upstream.addr(), "GET / HTTP/1.1\r\nHost: h\r\n\r\n").await;
//! assert!(raw.starts_with(b"HTTP/1.1 200 OK\r\n"));
//!
//! let mut conn = client::Conn::open(upstream.addr()).await;
//! conn.send("HEAD / HTTP/1.1\r\nHost: h\r\n\r\n").await;
//! let reply = conn.read_response_to("HEAD").await;
//! assert_eq!(reply.header("content-type"), Some("application/json"));
//! # });
//! ```

mod reply;

use std::io;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

pub use reply::{Cause, Reply, ResponseError};
use reply::{Parsed, head, lossy, response};

/// The default timeout. It is much longer than a busy machine with two cores needs, and much
/// shorter than the limit of the test runner. It stays below the gateway's default timeouts of 60
/// s, which could hide a missing close.
pub const DEADLINE: Duration = Duration::from_secs(50);

/// Sends `request` on a new connection. Returns all bytes of the response: up to the end of the
/// complete response, including interim responses, or up to the close or reset if that comes first.
///
/// # Panics
/// If the connection is refused, or if neither the response nor the connection ends within
/// [`DEADLINE`].
pub async fn exchange(addr: SocketAddr, request: impl AsRef<[u8]>) -> Vec<u8> {
    let request = request.as_ref();
    let mut conn = Conn::open(addr).await;
    // A server may respond and close the connection before it has read everything. Only the
    // response matters.
    let _ = conn.try_send(request).await;
    match conn.try_response_to(method_of(request)).await {
        Ok(reply) => reply.raw,
        Err(ResponseError {
            cause: Cause::Deadline,
            raw,
            ..
        }) => {
            panic!(
                "no complete response from {addr} in {DEADLINE:?}, only {:?}",
                lossy(&raw)
            )
        }
        Err(broken) => broken.raw,
    }
}

/// Sends `request` on a new connection and returns the response.
///
/// # Panics
/// If there is no complete and well-formed response within [`DEADLINE`].
pub async fn send_raw(addr: SocketAddr, request: impl AsRef<[u8]>) -> Reply {
    let request = request.as_ref();
    let mut conn = Conn::open(addr).await;
    let _ = conn.try_send(request).await;
    conn.read_response_to(method_of(request)).await
}

/// Requests `path` with `Host: localhost`, like [`send_raw`].
pub async fn get(addr: SocketAddr, path: &str) -> Reply {
    send_raw(
        addr,
        format!("GET {path} HTTP/1.1\r\nHost: localhost\r\n\r\n"),
    )
    .await
}

/// Sends a request without a body. `headers` must include `Host`, and each line must end with CRLF.
pub async fn send_head(addr: SocketAddr, method: &str, target: &str, headers: &str) -> Reply {
    send_raw(addr, format!("{method} {target} HTTP/1.1\r\n{headers}\r\n")).await
}

/// Sends a request such as `POST a.test/x?y`. The default method is GET, and the default host is
/// `any.test`. Each line in `headers` must end with CRLF.
pub async fn send_to_url(addr: SocketAddr, request: &str, headers: &str) -> Reply {
    let (method, url) = request.split_once(' ').unwrap_or(("GET", request));
    let (host, target) = url.split_at(url.find('/').expect("the URL has a path"));
    let host = if host.is_empty() { "any.test" } else { host };
    send_head(addr, method, target, &format!("Host: {host}\r\n{headers}")).await
}

/// Sends a request such as `GET /a\nAccept: */*`, in which a body can follow an empty line.
/// `base_headers` precede the request's own headers, and each must end with CRLF.
pub async fn send_lines(addr: SocketAddr, base_headers: &str, request: &str) -> Reply {
    let (head, body) = request.split_once("\n\n").unwrap_or((request, ""));
    let mut lines = head.lines();
    let request_line = lines.next().expect("the request has a method and a target");
    let mut raw = format!("{request_line} HTTP/1.1\r\n{base_headers}");
    if !body.is_empty() {
        raw += &format!("Content-Length: {}\r\n", body.len());
    }
    raw.extend(lines.flat_map(|line| [line, "\r\n"]));
    send_raw(addr, raw + "\r\n" + body).await
}

/// Sends a GET request and returns its connection without waiting for the response.
pub async fn start_get(addr: SocketAddr, path: &str) -> Conn {
    let mut conn = Conn::open(addr).await;
    conn.send(format!("GET {path} HTTP/1.1\r\nHost: h\r\n\r\n"))
        .await;
    conn
}

/// Calls `done` until it returns true, at intervals that grow from 5 to 50 ms.
///
/// # Panics
/// With `what` if this takes longer than `within`.
pub async fn poll_until(within: Duration, what: &str, mut done: impl AsyncFnMut() -> bool) {
    let start = Instant::now();
    while !done().await {
        assert!(
            start.elapsed() < within,
            "timed out after {within:?} waiting for {what}"
        );
        // Most checks are requests to a debug build, so frequent ones would keep a core busy.
        let pause =
            (start.elapsed() / 8).clamp(Duration::from_millis(5), Duration::from_millis(50));
        tokio::time::sleep(pause).await;
    }
}

/// A client connection that can be reused for several requests.
pub struct Conn {
    stream: TcpStream,
    // Received data that is not part of a returned response yet.
    buffer: Vec<u8>,
    within: Duration,
}

impl Conn {
    /// Connects to `addr`.
    ///
    /// # Panics
    /// If the connection fails.
    pub async fn open(addr: SocketAddr) -> Self {
        let stream = match TcpStream::connect(addr).await {
            Ok(stream) => stream,
            Err(error) => panic!("cannot connect to {addr}: {error}"),
        };
        let _ = stream.set_nodelay(true);
        Self {
            stream,
            buffer: Vec::new(),
            within: DEADLINE,
        }
    }

    /// Sets the timeout for each response, instead of [`DEADLINE`].
    pub fn within(mut self, within: Duration) -> Self {
        self.within = within;
        self
    }

    /// The local address, which the server sees as its peer.
    pub fn local_addr(&self) -> SocketAddr {
        self.stream
            .local_addr()
            .expect("a connected socket has an address")
    }

    /// Sends the bytes unchanged.
    ///
    /// # Panics
    /// If the peer does not accept them. Use [`try_send`](Self::try_send) if that is expected.
    pub async fn send(&mut self, bytes: impl AsRef<[u8]>) {
        if let Err(error) = self.try_send(bytes).await {
            panic!("cannot send: {error}");
        }
    }

    /// Sends the bytes unchanged. Fails with `TimedOut` if the peer does not read them in time.
    pub async fn try_send(&mut self, bytes: impl AsRef<[u8]>) -> io::Result<()> {
        match tokio::time::timeout(self.within, self.stream.write_all(bytes.as_ref())).await {
            Ok(sent) => sent,
            Err(_) => Err(io::ErrorKind::TimedOut.into()),
        }
    }

    /// Closes the sending side (FIN) and continues to read.
    pub async fn finish(&mut self) {
        // If the peer has already gone, there is nothing to close.
        let _ = self.stream.shutdown().await;
    }

    /// Closes the connection with a reset (RST), like a client that crashes.
    pub fn reset(self) {
        let _ = self.stream.set_zero_linger();
    }

    /// Reads the response to a request whose method is not HEAD or CONNECT.
    ///
    /// # Panics
    /// If no complete and well-formed response arrives before the timeout.
    pub async fn read_response(&mut self) -> Reply {
        self.read_response_to("GET").await
    }

    /// Reads the response to a request with this method, which determines whether there is a body.
    ///
    /// # Panics
    /// If no complete and well-formed response arrives before the timeout.
    pub async fn read_response_to(&mut self, method: &str) -> Reply {
        match self.try_response_to(method).await {
            Ok(reply) => reply,
            Err(broken) => panic!("{broken}"),
        }
    }

    /// Like [`read_response`](Self::read_response), but returns errors.
    pub async fn try_response(&mut self) -> Result<Reply, ResponseError> {
        self.try_response_to("GET").await
    }

    /// Like [`read_response_to`](Self::read_response_to), but returns errors.
    pub async fn try_response_to(&mut self, method: &str) -> Result<Reply, ResponseError> {
        self.try_until(|bytes, ended| response(bytes, method, ended))
            .await
    }

    /// Reads only the next head, interim or final, without its body. Use it for `100 Continue`, or
    /// to check that a head arrives before its body.
    ///
    /// # Panics
    /// If it does not arrive in time.
    pub async fn read_head(&mut self) -> Reply {
        match self.try_until(|bytes, _| head(bytes)).await {
            Ok(reply) => reply,
            Err(broken) => panic!("{broken}"),
        }
    }

    /// Reads exactly `n` bytes: after a 101, or the body after [`read_head`](Self::read_head).
    ///
    /// # Panics
    /// If they do not arrive in time.
    pub async fn read_exact(&mut self, n: usize) -> Vec<u8> {
        let read = self.try_until(|bytes, _| {
            let taken = bytes.get(..n).map(|b| Reply {
                raw: b.to_vec(),
                ..Reply::default()
            });
            Ok(taken.map(|reply| (reply, n)))
        });
        match read.await {
            Ok(reply) => reply.raw,
            Err(broken) => panic!("waiting for {n} bytes: {broken}"),
        }
    }

    /// Reads everything up to the close or reset.
    ///
    /// # Panics
    /// If the peer does not close in time.
    pub async fn read_to_close(&mut self) -> Vec<u8> {
        match self.try_until(|_, _| Ok(None)).await {
            Err(ResponseError {
                cause: Cause::Closed | Cause::Reset,
                raw,
                ..
            }) => raw,
            Err(broken) => panic!("waiting for the close: {broken}"),
            Ok(_) => unreachable!("the closure never finds an end"),
        }
    }

    /// Reads until `parse` returns a result for the bytes. `parse` also gets whether the connection
    /// has ended.
    async fn try_until<P>(&mut self, mut parse: P) -> Result<Reply, ResponseError>
    where
        P: FnMut(&[u8], bool) -> Parsed<Reply>,
    {
        let deadline = tokio::time::Instant::now() + self.within;
        let mut ended = None;
        loop {
            match parse(&self.buffer, ended == Some(Cause::Closed)) {
                Ok(Some((reply, used))) => {
                    self.buffer.drain(..used);
                    return Ok(reply);
                }
                Ok(None) => {}
                Err(why) => ended = Some(Cause::Malformed(why)),
            }
            if let Some(cause) = ended {
                return Err(ResponseError {
                    cause,
                    raw: std::mem::take(&mut self.buffer),
                });
            }
            self.buffer.reserve(64 << 10);
            let reading = self.stream.read_buf(&mut self.buffer);
            ended = match tokio::time::timeout_at(deadline, reading).await {
                Ok(Ok(0)) => Some(Cause::Closed),
                Ok(Ok(_)) => None,
                Ok(Err(_)) => Some(Cause::Reset),
                Err(_) => Some(Cause::Deadline),
            };
        }
    }
}

fn method_of(request: &[u8]) -> &str {
    let end = request.iter().position(|b| *b == b' ').unwrap_or(0);
    std::str::from_utf8(&request[..end]).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::upstream::RawUpstream;

    const GET: &str = "GET / HTTP/1.1\r\nHost: h\r\n\r\n";

    #[tokio::test]
    async fn exchange_returns_data_before_a_close() {
        let half = "HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\nhalf";
        let upstream = RawUpstream::with_response(half);
        assert_eq!(exchange(upstream.addr(), GET).await, half.as_bytes());
    }

    #[tokio::test]
    async fn reads_responses_raw_bytes_and_the_close() {
        let upstream = RawUpstream::start(|mut conn| async move {
            conn.read_head().await?;
            conn.write("HTTP/1.1 100 Continue\r\n\r\n").await?;
            conn.read_exact(2).await?;
            conn.write("HTTP/1.1 200 OK\r\nContent-Length: 1\r\n\r\naHTTP/1.1 101 S\r\n\r\nraw")
                .await?;
            conn.write(" and the rest").await?;
            conn.close().await
        });
        let mut conn = Conn::open(upstream.addr()).await;
        conn.send(GET).await;
        assert_eq!(conn.read_head().await.status, 100);
        conn.send("hi").await;
        assert_eq!(conn.read_response().await.text(), "a");
        assert_eq!(conn.read_response().await.status, 101);
        assert_eq!(conn.read_exact(3).await, b"raw");
        assert_eq!(conn.read_to_close().await, b" and the rest");
        conn.finish().await;
    }

    #[tokio::test]
    #[should_panic(expected = "waiting for a miracle")]
    async fn poll_until_names_the_missing_event() {
        poll_until(Duration::from_millis(20), "a miracle", async || false).await;
    }
}
