//! Tests of the HTTP/1.1 fast path. It must be indistinguishable from hyper, so most tests compare
//! the two.

use super::*;
use http_body::Frame;
use http_body_util::StreamBody;
use std::io;

/// A header that disables the fast path and has no other effect.
const FORCE_HYPER: &str = "te: deflate\r\n";

type HandlerFn =
    dyn Fn(Request<Upload>) -> Pin<Box<dyn Future<Output = Response<Body>> + Send>> + Send + Sync;

#[derive(Clone)]
struct FnHandler(Arc<HandlerFn>);

impl Handler for FnHandler {
    type Body = Body;
    type Future = Pin<Box<dyn Future<Output = Response<Body>> + Send>>;

    fn call(&self, _: &Arc<ConnInfo>, req: Request<Upload>) -> Self::Future {
        self.0(req)
    }

    fn refusal(&self, _: StatusCode) -> Bytes {
        Bytes::new()
    }
}

/// Starts a server that handles requests with `respond`.
fn start<F>(respond: impl Fn(Request<Upload>) -> F + Send + Sync + 'static) -> SocketAddr
where
    F: Future<Output = Response<Body>> + Send + 'static,
{
    let handler = FnHandler(Arc::new(move |req| Box::pin(respond(req))));
    let limits = Server::start(|_| ()).app.limits;
    let (listener, addr) = listen();
    let on_accept = move |a: Accepted| {
        let info =
            ConnInfo::from_addresses(&a.peer, &a.local, a.listener_port, None, None, a.permit);
        tokio::spawn(serve(a.stream, info, limits, handler.clone(), a.guard));
    };
    tokio::spawn(listener.accept(Drain::new(), Arc::default(), |_| false, on_accept));
    addr
}

async fn connect(addr: SocketAddr) -> Client {
    Client(TcpStream::connect(addr).await.unwrap())
}

/// Sends `requests` and returns the raw responses without their `Date` headers.
async fn received(addr: SocketAddr, requests: &str) -> String {
    let mut client = connect(addr).await;
    client.send(requests).await;
    let all = client.read_to_end().await;
    let lines = all.split_inclusive("\r\n");
    lines.filter(|line| !line.starts_with("date: ")).collect()
}

/// A body of unknown length.
fn streamed(frames: Vec<io::Result<&str>>) -> Body {
    let frame = |text: &str| Frame::data(Bytes::from(text.to_owned()));
    let frames: Vec<_> = frames.into_iter().map(|text| text.map(frame)).collect();
    Body::new(StreamBody::new(futures_util::stream::iter(frames)))
}

/// Builds a response from a path of the form `/status/header/body`.
async fn respond_from_path(req: Request<Upload>) -> Response<Body> {
    let parts: Vec<_> = req.uri().path().split('/').skip(1).collect();
    let mut response = Response::builder().status(parts[0]);
    if let Some((name, value)) = parts[1].split_once('=') {
        response = response.header(name, value);
    }
    let large = "x".repeat(100_000);
    let body = match parts[2] {
        "none" => Body::empty(),
        "known" => Body::from("12345"),
        "large" => streamed(vec![Ok("a"), Ok(&large), Ok(&large), Ok("b")]),
        "failing" => streamed(vec![Ok("123"), Err(io::Error::other("broken"))]),
        _ => streamed(vec![Ok("123"), Ok(""), Ok("45")]),
    };
    response.body(body).unwrap()
}

const LAST: &str = "GET /200//known HTTP/1.1\r\nhost: a\r\nconnection: close\r\n\r\n";

#[tokio::test]
async fn responses_match_hyper() {
    let addr = start(respond_from_path);
    let mut cases = Vec::new();
    for status in ["200", "204", "304", "404", "599"] {
        for body in ["none", "known", "streamed", "large", "failing"] {
            for header in ["", "connection=close", "trailer=a", "x=1"] {
                cases.push(format!("/{status}/{header}/{body}"));
            }
        }
    }
    cases.extend(
        [
            "/200/content-length=5/known",
            "/200/content-length=5/none",
            "/200/content-length=5/streamed",
            "/200/content-length=4/streamed",
            "/200/content-length=5/failing",
            "/304/content-length=5/none",
            "/200/transfer-encoding=chunked/known",
        ]
        .map(str::to_owned),
    );
    for case in &cases {
        for method in ["GET", "HEAD"] {
            let with = |more| format!("{method} {case} HTTP/1.1\r\nhost: a\r\n{more}\r\n{LAST}");
            let own = received(addr, &with("")).await;
            assert!(own.starts_with("HTTP/1.1 "), "{method} {case}");
            assert_eq!(
                own,
                received(addr, &with(FORCE_HYPER)).await,
                "{method} {case}"
            );
        }
    }
}

#[tokio::test]
async fn the_head_of_a_response_agrees_with_its_body() {
    let addr = start(respond_from_path);
    let last = received(addr, LAST).await;
    for (case, expected) in [
        (
            "/200/content-length=9/known",
            format!("200 OK\r\ncontent-length: 5\r\n\r\n12345{last}"),
        ),
        // The connection closes, so the client cannot mistake the next response for the missing
        // bytes.
        (
            "/200/content-length=9/streamed",
            "200 OK\r\ncontent-length: 9\r\n\r\n12345".to_owned(),
        ),
        (
            "/200/transfer-encoding=gzip/none",
            format!(
                "200 OK\r\ntransfer-encoding: gzip\r\ntransfer-encoding: chunked\r\n\r\n0\r\n\r\n{last}"
            ),
        ),
        (
            "/103//known",
            "500 Internal Server Error\r\ncontent-length: 0\r\nconnection: close\r\n\r\n"
                .to_owned(),
        ),
    ] {
        let requests = format!("GET {case} HTTP/1.1\r\nhost: a\r\n\r\n{LAST}");
        let expected = format!("HTTP/1.1 {expected}");
        assert_eq!(received(addr, &requests).await, expected, "{case}");
    }
}

/// Echoes the path and the body. `/task` reads the body in another task, and `/unread` ignores it.
async fn echo(req: Request<Upload>) -> Response<Body> {
    let path = req.uri().path().to_owned();
    let read = async { req.into_body().collect().await.map(|all| all.to_bytes()) };
    let body = match path.as_str() {
        "/unread" => Ok(Bytes::new()),
        "/task" => tokio::spawn(read).await.unwrap(),
        _ => read.await,
    };
    let body = body.unwrap_or(Bytes::from_static(b"incomplete"));
    Response::new(Body::from([b"<", path.as_bytes(), &body, b">"].concat()))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pipelined_request_framing_is_independent_of_read_sizes() {
    let addr = start(echo);
    let mut rng = fastrand::Rng::with_seed(21);
    for _ in 0..60 {
        let mut sent = String::new();
        let mut expected = Vec::new();
        for _ in 0..rng.usize(1..40) {
            let path = rng.choice(["/here", "/task", "/unread"]).unwrap();
            // The body looks like a request, and must never become one.
            let body = "GET /hidden HTTP/1.1\r\nhost: a\r\n\r\n".repeat(rng.usize(..3).pow(10));
            let size = body.len();
            let rest = match rng.usize(..4) {
                0 if size > 0 && path != "/unread" => {
                    format!("transfer-encoding: chunked\r\n\r\n{size:x}\r\n{body}\r\n0\r\n\r\n")
                }
                1 => format!("{FORCE_HYPER}content-length: {size}\r\n\r\n{body}"),
                2 => format!("content-length: {size}\r\n\r\n{body}\r\n"),
                _ => format!("content-length: {size}\r\n\r\n{body}"),
            };
            sent += &format!("POST {path} HTTP/1.1\r\nhost: a\r\n{rest}");
            expected.push([path, if path == "/unread" { "" } else { &body }].concat());
        }
        sent += "GET /last HTTP/1.1\r\nhost: a\r\nconnection: close\r\n\r\n";
        expected.push("/last".to_owned());
        let (mut reading, mut writing) = connect(addr).await.0.into_split();
        let mut all = String::new();
        let max_chunk = rng.choice([200, 5000, 200_000]).unwrap();
        let write = async {
            let mut rest = sent.as_bytes();
            while !rest.is_empty() {
                let piece = rest.split_off(..rng.usize(1..=max_chunk).min(rest.len()));
                writing.write_all(piece.unwrap()).await.unwrap();
                tokio::task::yield_now().await;
            }
        };
        let both = async { tokio::join!(write, reading.read_to_string(&mut all)).1 };
        timeout(TEST_TIMEOUT, both).await.unwrap().unwrap();
        let bodies = all.split('<').skip(1);
        let bodies: Vec<_> = bodies.map(|text| text.split('>').next().unwrap()).collect();
        assert!(bodies == expected, "{} of {}", bodies.len(), expected.len());
    }
}

#[tokio::test]
async fn sends_100_continue_only_if_the_handler_reads_the_body() {
    let addr = start(echo);
    let expects = "HTTP/1.1\r\nhost: a\r\nexpect: 100-continue\r\ncontent-length: 2\r\n\r\n";
    let mut client = connect(addr).await;
    for path in ["/here", "/task"] {
        client.send(format!("PUT {path} {expects}")).await;
        assert_eq!(client.head().await, "HTTP/1.1 100 Continue\r\n\r\n");
        client.send("ab").await;
        assert!(client.response().await.ends_with(&format!("<{path}ab>")));
    }
    client.send(format!("PUT /unread {expects}")).await;
    let response = client.read_to_end().await;
    assert!(response.starts_with("HTTP/1.1 200 OK\r\n"), "{response}");
    assert!(response.contains("connection: close\r\n"), "{response}");
}

#[tokio::test]
async fn an_incomplete_body_is_an_error_for_its_reader() {
    let addr = start(echo);
    for path in ["/here", "/task"] {
        let mut client = connect(addr).await;
        let request = format!("PUT {path} HTTP/1.1\r\nhost: a\r\ncontent-length: 9\r\n\r\nab");
        client.send(request).await;
        client.0.shutdown().await.unwrap();
        let response = client.read_to_end().await;
        assert!(
            response.ends_with(&format!("<{path}incomplete>")),
            "{response}"
        );
    }
}

#[tokio::test]
async fn both_bodies_stream_at_the_same_time() {
    let addr = start(async |req: Request<Upload>| Response::new(Body::new(req.into_body())));
    let mut client = connect(addr).await;
    let head = "PUT / HTTP/1.1\r\nhost: a\r\ncontent-length: 9\r\n\r\n";
    client.send(head).await;
    assert!(client.head().await.contains("content-length: 9\r\n"));
    for piece in [b"one", b"two", b"end"] {
        client.send(piece).await;
        assert_eq!(&client.read3().await.unwrap(), piece);
    }
    assert!(client.get("/").await.starts_with("HTTP/1.1 200 OK"));
}

#[tokio::test]
async fn a_short_body_that_is_kept_unread_does_not_block_the_next_request() {
    let kept = Arc::new(parking_lot::Mutex::new(Vec::new()));
    let addr = start(move |req| {
        kept.lock().push(req);
        async { Response::new(Body::from("kept")) }
    });
    let mut client = connect(addr).await;
    client
        .send("PUT / HTTP/1.1\r\nhost: a\r\ncontent-length: 2\r\n\r\n")
        .await;
    assert!(client.response().await.ends_with("kept"));
    client.send("ab").await;
    assert!(client.get("/").await.ends_with("kept"));
}

#[tokio::test]
async fn detects_a_disconnect_behind_pipelined_input() {
    let (called, mut calls) = tokio::sync::mpsc::unbounded_channel();
    let addr = start(move |_| {
        let (running, dropped) = tokio::sync::oneshot::channel::<()>();
        called.send(dropped).unwrap();
        async move {
            let _running = running;
            std::future::pending().await
        }
    });
    let mut client = connect(addr).await;
    client
        .send(["GET / HTTP/1.1\r\nhost: a\r\n\r\n"; 2].concat())
        .await;
    let dropped = calls.recv().await.unwrap();
    drop(client);
    assert!(timeout(TEST_TIMEOUT, dropped).await.unwrap().is_err());
}

#[tokio::test]
async fn a_line_break_after_a_body_does_not_start_a_request() {
    let server = Server::start(|limits| {
        limits.header_timeout = Some(Duration::from_millis(50));
        limits.idle_timeout = Some(Duration::from_millis(500));
    });
    for end in ["\r\n", "\n"] {
        let mut client = server.connect().await;
        client
            .send(format!(
                "PUT / HTTP/1.1\r\nhost: a\r\ncontent-length: 2\r\n\r\nab{end}"
            ))
            .await;
        assert!(client.response().await.starts_with("HTTP/1.1 200 OK"));
        assert_eq!(client.read_to_end().await, "");
    }
}
