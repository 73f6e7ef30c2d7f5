//! A differential fuzz target for HTTP/1 request parsing. The input is everything that a client
//! sends on one connection.
//!
//! The connection layer serves the input from memory, and its handler must receive the same
//! requests as a plain hyper server's handler. The connection is polled manually, so timers never
//! fire.

use super::conn::serve;
use super::drain::Drain;
use super::handler::Handler;
use super::info::{ConnInfo, ConnLimits};
use super::upload::Upload;
use super::wire::Transport;
use axum_core::body::Body;
use bytes::Bytes;
use dgate_core::fuzz::{FuzzTarget, cuts, find};
use http::{HeaderMap, Method, Request, Response, StatusCode, Version};
use http_body_util::BodyExt;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::convert::Infallible;
use std::io;
use std::mem::take;
use std::net::{Ipv4Addr, SocketAddr};
use std::pin::{Pin, pin};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, LazyLock};
use std::task::{Context, Poll, Wake, Waker};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::runtime::{Builder, Runtime};

pub const TARGET: FuzzTarget = FuzzTarget {
    name: "requests",
    check,
    seeds: &[
        b"GET /a?b HTTP/1.1\r\nHost: h\r\nA:\r\nA: 2\r\n\r\nHEAD / HTTP/1.1\nConnection: close\n\n",
        b"PUT / HTTP/1.1\r\nContent-Length: 2\r\nExpect: 100-continue\r\n\r\nhi\r\nGET / HTTP/1.1\r\n\r\n",
        b"POST / HTTP/1.1\r\nTransfer-Encoding: chunked\r\n\r\n2;a\r\nhi\r\n0\r\nA: 1\r\n\r\nGET / HTTP/1.1\r\nLink: <a>\r\n\r\n",
        b"DELETE / HTTP/1.1\r\nContent-Length: 19\r\n\r\nGET /a HTTP/1.1\r\n\r\nGET /b HTTP/1.1\r\n\r\n",
        b"GET http://h/ HTTP/1.0\r\nConnection: keep-alive\r\n\r\n",
        b"GET /<\xc3\xbc>?\"\xe9\" HTTP/1.1\r\nETag: \"a\"\r\n\r\n",
        b"OPTIONS * HTTP/1.1\r\nUpgrade: a\r\nTE: trailers\r\n\r\n",
    ],
    words: &[
        b"\r\n",
        b"\n",
        b" ",
        b"<",
        b"\xf0\x9f\x98\x80",
        b"0\r\n\r\n",
        b"\r\nContent-Length: 3",
        b"\r\nTransfer-Encoding: chunked",
        b"\r\nConnection: close",
        b"\r\nConnection: keep-alive",
        b"\r\nExpect: 100-continue",
        b"DELETE",
        b"CONNECT",
    ],
};

/// Limits that fuzzer inputs never reach.
const LIMITS: ConnLimits = ConnLimits {
    max_header_bytes: 64 * 1024,
    max_headers: 100,
    max_uri: 64 * 1024,
    header_timeout: None,
    idle_timeout: None,
    extended_connect: false,
};

/// Connections need a runtime to create their timers.
static RUNTIME: LazyLock<Runtime> = LazyLock::new(|| {
    let runtime = Builder::new_current_thread().enable_time().build();
    runtime.expect("a runtime without I/O")
});

fn check(input: &[u8]) {
    // h2 parses HTTP/2.
    if find(input, b"PRI * HTTP/2").is_some() {
        return;
    }
    let expected = serve_with_hyper(input);
    // Skip inputs that hit a known limitation of `TargetEncoder`: in a pipelined request, it can
    // mistake a header value such as `GET /a` for a request line.
    let mut values = expected
        .iter()
        .skip(1)
        .flat_map(|recorded| recorded.headers.values());
    let is_method_end = |pair: &[u8]| pair[0].is_ascii_uppercase() && pair[1] == b' ';
    if values.any(|value| value.as_bytes().windows(2).any(is_method_end)) {
        return;
    }
    let needs_escape = |b: &u8| matches!(b, b'"' | b'<' | b'>' | b'`' | 0x80..);
    let all = cuts(input).map(|reads| serve_with_dgate(&reads, input.len().is_multiple_of(2)));
    for actual in &all {
        assert_eq!(actual.first(), all[0].first());
        let common_len = actual.len().min(expected.len());
        assert_eq!(actual[..common_len], expected[..common_len]);
        // Whether a connection survives an unread body depends on how much of it has arrived.
        if actual
            .iter()
            .all(|recorded| recorded.method != Method::DELETE)
        {
            // hyper stops at a target that DGate encodes.
            let has_extra_requests = actual.len() > common_len && input.iter().any(needs_escape);
            assert!(
                actual.len() == expected.len() || has_extra_requests,
                "{actual:?}\n{expected:?}"
            );
        }
    }
}

fn serve_with_dgate(reads: &[&[u8]], yields_between_reads: bool) -> Vec<RecordedRequest> {
    let _entered = RUNTIME.enter();
    let client = Client::new(reads, yields_between_reads);
    let recorder = Recorder::default();
    let drain = Drain::new();
    let received = client.received.clone();
    let address = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
    let info = Arc::new(ConnInfo::new(address, address, None, None));
    run(serve(client, info, LIMITS, recorder.clone(), drain.guard()));
    let recorded = take(&mut *recorder.0.lock());
    let complete = recorded
        .iter()
        .filter(|recorded| recorded.body.is_some())
        .count();
    let responses = received.lock().windows(5).filter(|w| w == b" 418 ").count();
    assert!((complete..=recorded.len()).contains(&responses));
    recorded
}

fn serve_with_hyper(input: &[u8]) -> Vec<RecordedRequest> {
    let recorder = Recorder::default();
    let service = hyper::service::service_fn(|request| {
        let response = recorder.clone().record(request);
        async { Ok::<_, Infallible>(response.await) }
    });
    let client = TokioIo::new(Client::new(&[input], false));
    let mut builder = hyper::server::conn::http1::Builder::new();
    run(builder.half_close(true).serve_connection(client, service));
    take(&mut *recorder.0.lock())
}

/// Polls a connection to completion. The client never stalls, so a connection that stays pending
/// has lost a wake-up.
fn run(connection: impl Future) {
    struct Woken(AtomicBool);
    impl Wake for Woken {
        fn wake(self: Arc<Self>) {
            self.0.store(true, Relaxed);
        }
    }
    let woken = Arc::new(Woken(AtomicBool::new(false)));
    let waker = Waker::from(woken.clone());
    let mut connection = pin!(connection);
    for _ in 0..100_000 {
        if connection
            .as_mut()
            .poll(&mut Context::from_waker(&waker))
            .is_ready()
        {
            return;
        }
        assert!(woken.0.swap(false, Relaxed), "the connection hangs");
    }
    panic!("the connection does not end");
}

/// A request as the handler received it.
#[derive(Debug, PartialEq)]
struct RecordedRequest {
    method: Method,
    target: String,
    version: Version,
    headers: HeaderMap,
    /// The data and the trailers. `None` if the body is broken, or was not read.
    body: Option<(Bytes, Option<HeaderMap>)>,
}

/// A handler that records requests. It does not read the body of `DELETE`.
#[derive(Clone, Default)]
struct Recorder(Arc<Mutex<Vec<RecordedRequest>>>);

impl Recorder {
    async fn record<B: http_body::Body<Data = Bytes>>(self, request: Request<B>) -> Response<Body> {
        let (head, body) = request.into_parts();
        let body = match head.method {
            Method::DELETE => None,
            _ => body.collect().await.ok(),
        };
        self.0.lock().push(RecordedRequest {
            method: head.method,
            target: head.uri.to_string(),
            version: head.version,
            headers: head.headers,
            body: body.map(|body| {
                let trailers = body.trailers().cloned();
                (body.to_bytes(), trailers)
            }),
        });
        // The server itself never sends this status, and it opens no tunnel.
        let mut response = Response::new(Body::empty());
        *response.status_mut() = StatusCode::IM_A_TEAPOT;
        response
    }
}

impl Handler for Recorder {
    type Body = Body;
    type Future = Pin<Box<dyn Future<Output = Response<Body>> + Send>>;

    fn call(&self, _: &Arc<ConnInfo>, request: Request<Upload>) -> Self::Future {
        Box::pin(self.clone().record(request))
    }

    fn refusal(&self, _: StatusCode) -> Bytes {
        Bytes::new()
    }
}

/// An in-memory client that half-closes after the last read.
struct Client {
    /// The results of successive reads. An empty entry makes the read return `Pending`.
    reads: VecDeque<Bytes>,
    received: Arc<Mutex<Vec<u8>>>,
}

impl Client {
    fn new(reads: &[&[u8]], yields_between_reads: bool) -> Self {
        let reads = reads
            .iter()
            .flat_map(|read| [Bytes::copy_from_slice(read), Bytes::new()]);
        Self {
            reads: reads
                .filter(|read| yields_between_reads || !read.is_empty())
                .collect(),
            received: Arc::default(),
        }
    }
}

impl Transport for Client {
    fn tcp(&self) -> Option<&TcpStream> {
        None
    }
}

impl AsyncRead for Client {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if let Some(mut read) = self.reads.pop_front() {
            if read.is_empty() {
                cx.waker().wake_by_ref();
                return Poll::Pending;
            }
            buf.put_slice(&read.split_to(read.len().min(buf.remaining())));
            if !read.is_empty() {
                self.reads.push_front(read);
            }
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Client {
    fn poll_write(
        self: Pin<&mut Self>,
        _: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.received.lock().extend_from_slice(buf);
        Poll::Ready(Ok(buf.len()))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}

#[test]
fn properties_hold_for_mutations() {
    TARGET.check_mutations(1500);
}

#[test]
fn encodes_targets_larger_than_hypers_buffer() {
    for padding in 0..8 {
        let start = "a".repeat(padding);
        let rest = "<\"\u{1f600}".repeat(3000);
        let input = format!("GET /{start}{rest}?a HTTP/1.1\r\n\r\n");
        assert_eq!(
            serve_with_dgate(&[input.as_bytes()], false)[0].target,
            format!("/{start}{}?a", rest.replace('<', "%3C"))
        );
    }
}
