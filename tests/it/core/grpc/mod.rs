//! Tests of gRPC and gRPC-Web. Each test drives both the client and the server of a call, frame by
//! frame.

mod errors;
mod streams;
mod web;

use bytes::Bytes;
use data_encoding::BASE64;
use dgate_core::Body;
use dgate_tests::client::DEADLINE;
use dgate_tests::fixtures::proxy_with;
use dgate_tests::gateway::{TestGateway, proxy_to};
use h2::server::SendResponse;
use h2::{RecvStream, SendStream};
use http::{HeaderMap, Request, Response, Version, request, response};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use hyper::client::conn::{http1, http2};
use hyper_util::rt::{TokioExecutor, TokioIo};
use serde_json::{Value, json};
use std::net::SocketAddr;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use tokio::task::{AbortHandle, JoinHandle};

const GRPC: &str = "application/grpc";
const WEB: &str = "application/grpc-web";
const TEXT: &str = "application/grpc-web-text";

/// Marks the gRPC-Web frame that carries the trailers.
const TRAILER_FLAG: u8 = 0x80;

// gRPC status codes.
const OK: u16 = 0;
const INVALID_ARGUMENT: u16 = 3;
const DEADLINE_EXCEEDED: u16 = 4;
const PERMISSION_DENIED: u16 = 7;
const RESOURCE_EXHAUSTED: u16 = 8;
const ABORTED: u16 = 10;
const UNIMPLEMENTED: u16 = 12;
const INTERNAL: u16 = 13;
const UNAVAILABLE: u16 = 14;
const UNAUTHENTICATED: u16 = 16;

/// A kind of client: its `Content-Type` and its version of HTTP.
type Client = (&'static str, Version);
const NATIVE: Client = (GRPC, Version::HTTP_2);
const BINARY_HTTP1: Client = (WEB, Version::HTTP_11);
const BINARY_HTTP2: Client = (WEB, Version::HTTP_2);
const TEXT_HTTP1: Client = (TEXT, Version::HTTP_11);
const TEXT_HTTP2: Client = (TEXT, Version::HTTP_2);
/// The kinds of gRPC-Web clients.
const BROWSERS: [Client; 4] = [BINARY_HTTP1, BINARY_HTTP2, TEXT_HTTP1, TEXT_HTTP2];

/// The native client and all browsers.
fn clients() -> impl Iterator<Item = Client> {
    [NATIVE].into_iter().chain(BROWSERS)
}

async fn with_deadline<T>(future: impl Future<Output = T>) -> T {
    let result = tokio::time::timeout(DEADLINE, future).await;
    result.expect("the call makes progress")
}

/// A gRPC frame: a flags byte of 0, the length, and the payload.
fn message(payload: impl AsRef<[u8]>) -> Vec<u8> {
    let payload = payload.as_ref();
    let length = u32::try_from(payload.len()).unwrap();
    [&[0][..], &length.to_be_bytes(), payload].concat()
}

fn headers(pairs: &[(&str, &str)]) -> HeaderMap {
    let pair = |(name, value): &(&str, &str)| (name.parse().unwrap(), value.parse().unwrap());
    pairs.iter().map(pair).collect::<HeaderMap>()
}

/// An HTTP/2 server that hands its requests to the test.
struct Server {
    addr: SocketAddr,
    calls: mpsc::UnboundedReceiver<ServerCall>,
}

/// The server's side of a call.
struct ServerCall {
    head: request::Parts,
    upload: RecvStream,
    reply: SendResponse<Bytes>,
    stream: Option<SendStream<Bytes>>,
    connection: AbortHandle,
}

impl Server {
    async fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let addr = listener.local_addr().unwrap();
        let (sender, calls) = mpsc::unbounded_channel();
        tokio::spawn(async move {
            while let Ok((socket, _)) = listener.accept().await {
                socket.set_nodelay(true).unwrap();
                let (abort_sender, abort_receiver) = tokio::sync::oneshot::channel();
                let task = tokio::spawn(Self::serve(socket, sender.clone(), abort_receiver));
                let _ = abort_sender.send(task.abort_handle());
            }
        });
        Self { addr, calls }
    }

    async fn serve(
        socket: TcpStream,
        calls: mpsc::UnboundedSender<ServerCall>,
        abort_handle: tokio::sync::oneshot::Receiver<AbortHandle>,
    ) {
        let Ok(abort_handle) = abort_handle.await else {
            return;
        };
        let Ok(mut connection) = h2::server::handshake(socket).await else {
            return;
        };
        while let Some(Ok((request, reply))) = connection.accept().await {
            let (head, upload) = request.into_parts();
            let _ = calls.send(ServerCall {
                head,
                upload,
                reply,
                stream: None,
                connection: abort_handle.clone(),
            });
        }
    }

    /// A bundle with one route to this server, with `grpc_web`.
    fn bundle(&self) -> Value {
        grpc_web_proxy(self.addr)
    }

    /// Waits for the next call.
    async fn next(&mut self) -> ServerCall {
        with_deadline(self.calls.recv()).await.unwrap()
    }
}

/// A bundle with one route to `server`, with `grpc_web` and without retries.
fn grpc_web_proxy(server: SocketAddr) -> Value {
    let service = json!({"grpc_web": true, "retry": {"attempts": 0}});
    proxy_with(format!("h2c://{server}"), service, json!({}))
}

impl ServerCall {
    /// Reads the request body to its end.
    async fn read_all(&mut self) -> Vec<u8> {
        let mut all = Vec::new();
        while let Some(data) = with_deadline(self.upload.data()).await {
            let data = data.unwrap();
            let _ = self.upload.flow_control().release_capacity(data.len());
            all.extend(data);
        }
        all
    }

    /// Sends the response head. With `ends`, it also ends the stream.
    fn respond(&mut self, status: u16, pairs: &[(&str, &str)], ends: bool) {
        let mut head = Response::builder().status(status).body(()).unwrap();
        *head.headers_mut() = headers(pairs);
        self.stream = Some(self.reply.send_response(head, ends).unwrap());
    }

    /// The response stream. Sends a default head first, if there is none yet.
    fn stream(&mut self) -> &mut SendStream<Bytes> {
        if self.stream.is_none() {
            self.respond(200, &[("content-type", GRPC)], false);
        }
        self.stream.as_mut().unwrap()
    }

    fn send(&mut self, data: impl AsRef<[u8]>) {
        let data = Bytes::copy_from_slice(data.as_ref());
        self.stream().send_data(data, false).unwrap();
    }

    fn end(&mut self, trailers: &[(&str, &str)]) {
        self.stream().send_trailers(headers(trailers)).unwrap();
    }

    /// Waits until the gateway has reset the stream.
    async fn assert_cancelled(&mut self) {
        let reset = std::future::poll_fn(|cx| match &mut self.stream {
            Some(stream) => stream.poll_reset(cx),
            None => self.reply.poll_reset(cx),
        });
        assert_eq!(with_deadline(reset).await.unwrap(), h2::Reason::CANCEL);
    }
}

/// Sends a request with this body.
fn start_call(
    gateway: SocketAddr,
    (media_type, version): Client,
    pairs: &[(&str, &str)],
    body: Body,
) -> Call {
    let mut request = Request::post("/shop.Orders/List").body(body).unwrap();
    *request.headers_mut() = headers(&[("content-type", media_type)]);
    request.headers_mut().extend(headers(pairs));
    Call(tokio::spawn(async move {
        let socket = TcpStream::connect(gateway).await.unwrap();
        socket.set_nodelay(true).unwrap();
        let socket = TokioIo::new(socket);
        if version == Version::HTTP_2 {
            *request.uri_mut() = "http://shop.test/shop.Orders/List".parse().unwrap();
            let handshake = http2::handshake(TokioExecutor::new(), socket);
            let (mut sender, connection) = handshake.await.unwrap();
            tokio::spawn(connection);
            sender.send_request(request).await.unwrap()
        } else {
            let host = headers(&[("host", "shop.test")]);
            request.headers_mut().extend(host);
            let (mut sender, connection) = http1::handshake(socket).await.unwrap();
            tokio::spawn(connection);
            sender.send_request(request).await.unwrap()
        }
    }))
}

/// Starts a call with the message `ping`.
fn call(gateway: &TestGateway, client: Client, pairs: &[(&str, &str)]) -> Call {
    let body = if client.0.starts_with(TEXT) {
        Body::from(BASE64.encode(&message("ping")))
    } else {
        Body::from(message("ping"))
    };
    start_call(gateway.addr(), client, pairs, body)
}

/// Returns a streaming request body and the sender that feeds it.
fn upload() -> (mpsc::UnboundedSender<Vec<u8>>, Body) {
    let (sender, mut parts) = mpsc::unbounded_channel::<Vec<u8>>();
    let parts = futures_util::stream::poll_fn(move |cx| {
        let part = parts.poll_recv(cx);
        part.map(|part| part.map(Ok::<_, std::io::Error>))
    });
    (sender, Body::from_stream(parts))
}

/// A call that waits for its response.
struct Call(JoinHandle<Response<Incoming>>);

impl Call {
    async fn reply(self) -> Reply {
        let (head, body) = with_deadline(self.0).await.unwrap().into_parts();
        Reply {
            head,
            body,
            raw: Vec::new(),
            read: 0,
            trailers: None,
        }
    }
}

/// The client's side of a response.
struct Reply {
    head: response::Parts,
    body: Incoming,
    /// The body so far, as it was sent.
    raw: Vec<u8>,
    /// How many bytes of the decoded body the test has taken.
    read: usize,
    /// The HTTP trailers.
    trailers: Option<HeaderMap>,
}

impl Reply {
    fn header(&self, name: &str) -> &str {
        let value = self.head.headers.get(name);
        value.map_or("", |value| value.to_str().unwrap())
    }

    /// Reads an HTTP body frame. Returns false at the end of the body.
    async fn read_more(&mut self) -> Result<bool, hyper::Error> {
        let Some(frame) = with_deadline(self.body.frame()).await else {
            return Ok(false);
        };
        match frame?.into_data() {
            Ok(data) => self.raw.extend(data),
            Err(frame) => self.trailers = frame.into_trailers().ok(),
        }
        Ok(true)
    }

    /// The decoded body bytes that the test has not taken yet.
    fn unread(&self) -> Vec<u8> {
        let mut all = self.raw.clone();
        if self.header("content-type").starts_with(TEXT) {
            let groups = self.raw.as_chunks::<4>().0.iter();
            let groups = groups.flat_map(|group| BASE64.decode(group).unwrap());
            all = groups.collect();
        }
        all.split_off(self.read)
    }

    /// Reads the flags and the payload of the next gRPC frame.
    async fn frame(&mut self) -> Option<(u8, Vec<u8>)> {
        loop {
            let unread = self.unread();
            // A frame starts with its flags and four bytes of length.
            if let [flags, a, b, c, d, ref rest @ ..] = unread[..]
                && let Some(payload) = rest.get(..u32::from_be_bytes([a, b, c, d]) as usize)
            {
                self.read += 5 + payload.len();
                return Some((flags, payload.to_vec()));
            }
            if !self.read_more().await.unwrap() {
                assert_eq!(unread, b"", "the body ends inside a message");
                return None;
            }
        }
    }

    /// Asserts that the next frame is a message with this payload.
    async fn assert_next_message(&mut self, payload: impl AsRef<[u8]>) {
        assert_eq!(self.frame().await, Some((0, payload.as_ref().to_vec())));
    }

    /// Asserts that no messages remain, and returns the trailers from the head, the HTTP trailers
    /// or the gRPC-Web trailer frame.
    async fn end(&mut self) -> HeaderMap {
        assert_eq!(self.head.status, 200);
        let frame = self.frame().await;
        if self.head.headers.contains_key("grpc-status") {
            assert_eq!((&self.raw[..], &self.trailers), (&b""[..], &None));
            return self.head.headers.clone();
        }
        if !self.header("content-type").starts_with(WEB) {
            assert_eq!(frame, None);
            return self.trailers.clone().expect("trailers");
        }
        let (flags, lines) = frame.expect("a frame with trailers");
        assert_eq!((flags, self.frame().await), (TRAILER_FLAG, None));
        assert_eq!(self.trailers, None);
        let lines = String::from_utf8(lines).unwrap();
        let pairs = lines.split_terminator("\r\n");
        let pairs: Vec<_> = pairs.map(|line| line.split_once(':').unwrap()).collect();
        headers(&pairs)
    }

    /// Reads to the end, and returns `grpc-status`.
    async fn status(&mut self) -> u16 {
        let trailers = self.end().await;
        trailers["grpc-status"].to_str().unwrap().parse().unwrap()
    }
}
