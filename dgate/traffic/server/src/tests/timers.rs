//! Tests of timeouts.

use super::*;
use std::sync::atomic::AtomicBool;
use std::task::{Context, Poll};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

#[tokio::test]
async fn responds_with_408_to_incomplete_heads() {
    let server = Server::start(|l| l.header_timeout = Some(Duration::from_millis(150)));
    let mut c = server.connect().await;
    c.send("GET / HTTP/1.1\r\nhost: a\r\nx-ha").await;
    assert_rejected(&c.read_to_end().await, 408);

    // The timeout also applies to later requests, even if bytes keep arriving.
    let mut c = server.connect().await;
    assert!(c.get("/a").await.contains(" 200 "));
    c.send("GET / HTTP/1.1\r\n").await;
    // Waits for readability instead of reading the response, because an aborted read would lose its
    // beginning.
    while timeout(Duration::from_millis(20), c.0.readable())
        .await
        .is_err()
    {
        c.send("x-a: b\r\n").await;
    }
    let response = c.head().await;
    assert!(response.starts_with("HTTP/1.1 408 "), "{response}");

    // An incomplete HTTP/2 preface gets no response.
    let mut c = server.connect().await;
    c.send("PRI *").await;
    assert_eq!(c.read_to_end().await, "");
}

#[tokio::test]
async fn header_timeout_ignores_idle_connections_and_slow_bodies() {
    let server = Server::start(|l| l.header_timeout = Some(Duration::from_millis(50)));
    let mut c = server.connect().await;
    for n in 1..=2 {
        assert!(
            timeout(Duration::from_millis(200), c.0.read_u8())
                .await
                .is_err(),
            "stays open"
        );
        assert!(c.get("/a").await.ends_with(&format!("/a {n} 0")));
    }
    c.send("POST /b HTTP/1.1\r\nhost: a\r\ncontent-length: 2\r\n\r\nx")
        .await;
    assert!(
        timeout(Duration::from_millis(200), c.0.read_u8())
            .await
            .is_err()
    );
    c.send("y").await;
    assert!(c.response().await.ends_with("/b 3 2"));
}

#[tokio::test]
async fn closes_idle_connections() {
    let idle = Duration::from_millis(200);
    let server = Server::start(|l| l.idle_timeout = Some(idle));
    let begun = Instant::now();
    let mut silent = server.connect().await;
    assert_eq!(silent.read_to_end().await, "");
    assert!(begun.elapsed() >= idle);

    for body in ["", "x"] {
        let mut c = server.connect().await;
        let begun = Instant::now();
        let n = body.len();
        c.send(format!(
            "POST / HTTP/1.1\r\nhost: a\r\ncontent-length: {n}\r\n\r\n{body}"
        ))
        .await;
        assert!(c.response().await.contains(" 200 "));
        assert_eq!(c.read_to_end().await, "");
        assert!(begun.elapsed() >= idle);
    }

    let io = TokioIo::new(server.connect().await.0);
    let (h2, conn) = hyper::client::conn::http2::handshake::<_, _, Body>(TokioExecutor::new(), io)
        .await
        .unwrap();
    timeout(TEST_TIMEOUT, conn)
        .await
        .expect("ended in time")
        .expect("by GOAWAY");
    drop(h2);
    server
        .wait_until("closed", |s| {
            s.app.drain.open() == 0 && s.limiter.open_connections() == 0
        })
        .await;
}

#[tokio::test]
async fn requests_keep_a_connection_open() {
    let server = Server::start(|l| l.idle_timeout = Some(Duration::from_millis(2000)));
    let mut c = server.connect().await;
    for n in 1..=4 {
        assert!(c.get("/a").await.ends_with(&format!("/a {n} 0")));
        // Longer than a tick, so that the timer sees an idle connection.
        assert!(
            timeout(Duration::from_millis(900), c.0.read_u8())
                .await
                .is_err()
        );
    }
    c.send("POST /b HTTP/1.1\r\nhost: a\r\ncontent-length: 1\r\n\r\nx")
        .await;
    assert!(c.response().await.ends_with("/b 5 1"));
}

/// Simulates TLS over a socket with a full send buffer: writes succeed, but flushes block while
/// `full` is set.
struct BlockedStream {
    io: tokio::io::DuplexStream,
    full: Arc<AtomicBool>,
}

impl AsyncRead for BlockedStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<std::io::Result<()>> {
        Pin::new(&mut self.io).poll_read(cx, buf)
    }
}

impl AsyncWrite for BlockedStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<std::io::Result<usize>> {
        Pin::new(&mut self.io).poll_write(cx, buf)
    }
    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<std::io::Result<()>> {
        if self.full.load(SeqCst) {
            Poll::Pending
        } else {
            Poll::Ready(Ok(()))
        }
    }
    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<std::io::Result<()>> {
        self.poll_flush(cx)
    }
}

impl Transport for BlockedStream {
    fn tcp(&self) -> Option<&TcpStream> {
        None
    }
}

#[tokio::test(start_paused = true)]
async fn disconnects_clients_that_leave_the_end_of_a_response_unread() {
    let idle = Duration::from_secs(10);
    for resumes_reading in [false, true] {
        let server = Server::start(|l| l.idle_timeout = Some(idle));
        let (mut client, io) = tokio::io::duplex(64 * 1024);
        let full = Arc::new(AtomicBool::new(true));
        let info = Arc::new(ConnInfo::new(server.addr, server.addr, None, None));
        let stream = BlockedStream {
            io,
            full: full.clone(),
        };
        let app = server.app.clone();
        let limits = server.app.limits;
        let served = tokio::spawn(serve(stream, info, limits, app, server.app.drain.guard()));
        let request = "GET /a HTTP/1.1\r\nhost: a\r\n\r\n";
        client.write_all(request.as_bytes()).await.unwrap();
        server.in_flight(1).await;
        if !resumes_reading {
            timeout(3 * idle, served).await.expect("dropped").unwrap();
            continue;
        }
        tokio::time::sleep(idle / 2).await;
        full.store(false, SeqCst);
        // The next request takes longer than the idle timeout.
        client
            .write_all(b"GET /wait HTTP/1.1\r\nhost: a\r\n\r\n")
            .await
            .unwrap();
        server.in_flight(2).await;
        tokio::time::sleep(3 * idle).await;
        assert!(!served.is_finished());
        server.app.gate.add_permits(1);
        let mut seen = Vec::new();
        while !seen.ends_with(b"waited") {
            let read = timeout(TEST_TIMEOUT, client.read_buf(&mut seen)).await;
            assert_ne!(read.expect("a response").unwrap(), 0);
        }
    }
}

#[tokio::test]
async fn disconnects_clients_that_do_not_read() {
    #[derive(Clone)]
    struct Flood;
    impl Handler for Flood {
        type Body = Body;
        type Future = std::future::Ready<Response<Body>>;
        fn call(&self, _: &Arc<ConnInfo>, _: Request<Upload>) -> Self::Future {
            std::future::ready(Response::new(Body::from(vec![0; 32 * 1024 * 1024])))
        }
        fn refusal(&self, _: StatusCode) -> Bytes {
            Bytes::new()
        }
    }
    let server = Server::start(|_| ());
    let limits = ConnLimits {
        idle_timeout: Some(Duration::from_millis(200)),
        ..server.app.limits
    };
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let mut c = Client(
        TcpStream::connect(listener.local_addr().unwrap())
            .await
            .unwrap(),
    );
    let (stream, peer) = listener.accept().await.unwrap();
    let info = Arc::new(ConnInfo::new(
        peer,
        stream.local_addr().unwrap(),
        None,
        None,
    ));
    tokio::spawn(serve(stream, info, limits, Flood, server.app.drain.guard()));
    c.send("GET / HTTP/1.1\r\nhost: a\r\n\r\n").await;
    server
        .wait_until("dropped", |s| s.app.drain.open() == 0)
        .await;
}
