//! Requests over HTTP/3. Valid ones use the client of h3, and the others are written to QUIC
//! streams byte by byte.

mod bad_input;
mod ends;
mod exchanges;
mod malformed;
#[cfg(target_os = "linux")]
mod restart;
mod streams;

use bytes::{Buf, Bytes};
use dgate_tests::client::{DEADLINE, poll_until};
use dgate_tests::gateway::proxy_to;
use dgate_tests::process::{Process, TestDir};
use dgate_tests::tls::Authority;
use dgate_tests::upstream::{RawUpstream, TestUpstream};
use h3::error::{Code, StreamError};
use http::{HeaderMap, Request, Response};
use quinn::crypto::rustls::QuicClientConfig;
use quinn::{ReadError, ReadToEndError, RecvStream, SendStream, VarInt};
use serde_json::{Value, json};
use std::net::SocketAddr;
use std::sync::Arc;

const HOST: &str = "shop.test";
const DATA: u8 = 0;
const HEADERS: u8 = 1;
/// A frame type that is reserved, so that receivers learn to ignore unknown ones.
const RESERVED: u8 = 0x21;
const OK: &str = "HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok";
const CHUNKED: &str = "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n";

type Stream = h3::client::RequestStream<h3_quinn::BidiStream<Bytes>, Bytes>;
type Fields<'a> = &'a [(&'a str, &'a str)];

async fn with_deadline<T>(work: impl IntoFuture<Output = T>) -> T {
    tokio::time::timeout(DEADLINE, work).await.unwrap()
}

fn code(code: Code) -> VarInt {
    VarInt::from_u64(code.value()).unwrap()
}

/// A gateway with HTTP/3.
struct Http3Gateway {
    process: Process,
    addr: SocketAddr,
    authority: Authority,
}

impl Http3Gateway {
    /// A gateway that proxies every request to `url`.
    fn to(url: String) -> Self {
        Self::start(proxy_to(url), json!({}))
    }

    /// The same as [`Self::to`], with these `proxy.limits`.
    fn with_limits(url: String, limits: Value) -> Self {
        Self::start(proxy_to(url), json!({"limits": limits}))
    }

    fn start(resources: Value, mut proxy: Value) -> Self {
        let authority = Authority::new("test");
        let issued = authority.issue(&[HOST]);
        proxy["listen"] = "127.0.0.1:0".into();
        proxy["workers"] = 1.into();
        proxy["tls"] =
            json!({"listen": "127.0.0.1:0", "cert_file": "cert", "key_file": "key", "http3": true});
        let config = json!({
            "version": 1, "proxy": proxy, "resources": resources,
            "admin": {"listen": "127.0.0.1:0"}, "log": {"format": "json"},
        });
        let dir = TestDir::new().file("dgate.yaml", &config.to_string());
        let dir = dir.file("cert", &issued.cert).file("key", &issued.key);
        Self::serve(dir, authority)
    }

    /// Starts the gateway of a directory whose certificate for [`HOST`] is from `authority`.
    fn serve(dir: TestDir, authority: Authority) -> Self {
        let process = dir.serve(&[]);
        let line = process.wait_for_line(r#""scheme":"https""#);
        let line: Value = serde_json::from_str(&line).unwrap();
        Self {
            addr: line["address"].as_str().unwrap().parse().unwrap(),
            process,
            authority,
        }
    }

    /// A connection without a control stream, and its socket.
    async fn connect_quic(&self) -> (quinn::Connection, quinn::Endpoint) {
        let mut tls = (*self.authority.config(None)).clone();
        tls.alpn_protocols = vec![b"h3".to_vec()];
        let config = quinn::ClientConfig::new(Arc::new(QuicClientConfig::try_from(tls).unwrap()));
        let endpoint = quinn::Endpoint::client("127.0.0.1:0".parse().unwrap()).unwrap();
        let connecting = endpoint.connect_with(config, self.addr, HOST).unwrap();
        (with_deadline(connecting).await.unwrap(), endpoint)
    }

    async fn client(&self) -> Client {
        let (quic, endpoint) = self.connect_quic().await;
        let transport = h3_quinn::Connection::new(quic.clone());
        let (mut driver, requests) = with_deadline(h3::client::new(transport)).await.unwrap();
        tokio::spawn(async move { driver.wait_idle().await });
        Client {
            quic,
            endpoint,
            requests,
        }
    }

    /// Waits until a reason is in its metric and in the log.
    async fn wait_for_report(&self, metric: &str, reason: &str) {
        let series = format!("dgate_{metric}_total{{reason=\"{reason}\"}} ");
        let counted = async || {
            let metrics = dgate_tests::client::get(self.process.admin_addr(), "/metrics").await;
            let text = metrics.text();
            let count = text.lines().find_map(|line| line.strip_prefix(&series));
            count.is_some_and(|count| count != "0")
        };
        poll_until(DEADLINE, reason, counted).await;
        self.process
            .wait_for_line(&format!(r#""reason":"{reason}""#));
    }
}

struct Client {
    quic: quinn::Connection,
    endpoint: quinn::Endpoint,
    requests: h3::client::SendRequest<h3_quinn::OpenStreams, Bytes>,
}

impl Client {
    /// Sends a head, and leaves the stream open.
    async fn open(&mut self, method: &str, path: &str, headers: Fields<'_>) -> Stream {
        let mut request = Request::builder().method(method);
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        let request = request.uri(format!("https://{HOST}{path}")).body(());
        let sent = self.requests.send_request(request.unwrap());
        with_deadline(sent).await.unwrap()
    }

    /// Sends a request without a body.
    async fn send(&mut self, method: &str, path: &str, headers: Fields<'_>) -> Stream {
        let mut stream = self.open(method, path, headers).await;
        let _ = stream.finish().await;
        stream
    }

    async fn get(&mut self, path: &str, headers: Fields<'_>) -> Response<Vec<u8>> {
        let mut stream = self.send("GET", path, headers).await;
        response(&mut stream).await.unwrap()
    }
}

async fn next_data(stream: &mut Stream) -> Result<Option<Bytes>, StreamError> {
    let data = with_deadline(stream.recv_data()).await?;
    Ok(data.map(|mut data| data.copy_to_bytes(data.remaining())))
}

/// Reads a response with its whole body.
async fn response(stream: &mut Stream) -> Result<Response<Vec<u8>>, StreamError> {
    let mut response = with_deadline(stream.recv_response())
        .await?
        .map(|()| Vec::new());
    while let Some(data) = next_data(stream).await? {
        response.body_mut().extend_from_slice(&data);
    }
    Ok(response)
}

/// The start of a frame with this length.
fn frame_header(kind: u8, length: u64) -> Vec<u8> {
    [&[kind][..], &(length | (3 << 62)).to_be_bytes()].concat()
}

fn frame(kind: u8, payload: &[u8]) -> Vec<u8> {
    [&frame_header(kind, payload.len() as u64)[..], payload].concat()
}

/// A HEADERS frame with short literals (RFC 9204 §4.5.6).
fn fields(fields: Fields<'_>) -> Vec<u8> {
    let mut block = vec![0, 0];
    for (name, value) in fields {
        match name.len() as u8 {
            short @ 0..7 => block.push(0x20 | short),
            long => block.extend([0x27, long - 7]),
        }
        block.extend(name.bytes().chain([value.len() as u8]).chain(value.bytes()));
    }
    frame(HEADERS, &block)
}

/// A HEADERS frame for `https://shop.test/` with this method and these further headers.
fn head(method: &str, headers: Fields<'_>) -> Vec<u8> {
    let target = [(":scheme", "https"), (":authority", HOST), (":path", "/")];
    fields(&[&[(":method", method)][..], &target, headers].concat())
}

/// Writes to a new stream, and leaves it open.
async fn open_raw_stream(quic: &quinn::Connection, bytes: &[u8]) -> (SendStream, RecvStream) {
    let (mut send, recv) = with_deadline(quic.open_bi()).await.unwrap();
    let _ = with_deadline(send.write_all(bytes)).await;
    (send, recv)
}

/// How the gateway ends a stream.
#[derive(Clone, Copy, Debug, PartialEq)]
enum End {
    Status(u16),
    Reset(Code),
}

/// Reads a stream to its end. It knows only the QPACK encodings of the statuses that tests expect.
async fn end_of(mut recv: RecvStream) -> End {
    let bytes = match with_deadline(recv.read_to_end(1 << 20)).await {
        Ok(bytes) => bytes,
        Err(ReadToEndError::Read(ReadError::Reset(code))) => {
            return End::Reset(code.into_inner().into());
        }
        Err(error) => panic!("{error:?}"),
    };
    // The first field follows the type, the length and the prefix of QPACK.
    End::Status(match bytes[3 + (1_usize << (bytes[1] >> 6))..] {
        [0xd9, ..] => 200,
        [0xff, 4, ..] => 400,
        [0x5f, 9, 0x83, 0x68, 0x2c, 0xff, ..] => 413,
        [0x5f, 9, 0x83, 0x68, 0x2d, 0x7f, ..] => 414,
        [0x5f, 9, 3, b'4', b'3', b'1', ..] | [0x5f, 9, 0x83, 0x69, 0x90, 0xff, ..] => 431,
        _ => panic!("unknown status in {bytes:x?}"),
    })
}

/// Sends a whole stream.
async fn exchange(quic: &quinn::Connection, bytes: &[u8]) -> End {
    let (mut send, recv) = open_raw_stream(quic, bytes).await;
    let _ = send.finish();
    end_of(recv).await
}

/// The code with which the gateway closes a connection.
async fn close_code(quic: &quinn::Connection) -> Code {
    match with_deadline(quic.closed()).await {
        quinn::ConnectionError::ApplicationClosed(close) => close.error_code.into_inner().into(),
        other => panic!("{other:?}"),
    }
}

/// An upstream that responds with `start` and then waits. The receiver reports each request and
/// each close.
fn stalling_upstream(
    start: String,
) -> (
    RawUpstream,
    tokio::sync::mpsc::UnboundedReceiver<&'static str>,
) {
    let (event_sender, events) = tokio::sync::mpsc::unbounded_channel();
    let upstream = RawUpstream::start(move |mut conn| {
        let event_sender = event_sender.clone();
        let start = start.clone();
        async move {
            conn.read_head().await?;
            let _ = event_sender.send("request");
            let _ = conn.write(start).await;
            let _ = conn.hold().await;
            let _ = event_sender.send("closed");
            Ok(())
        }
    });
    (upstream, events)
}
