//! WebSockets in modules. The clients and servers here block, which is harmless because a gateway
//! has its own threads.

mod bindings;
mod endings;
mod layer;
mod limits;
mod outgoing;
mod pairs;
mod takeover;

use super::{gateway, loopback_permissions, modules_bundle};
use data_encoding::BASE64;
use dgate_tests::client::{DEADLINE, get, poll_until};
use dgate_tests::gateway::TestGateway;
use serde_json::{Value, json};
use sha1::{Digest as _, Sha1};
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::mpsc;
use tungstenite::protocol::{CloseFrame, Role};
use tungstenite::{Message, WebSocket};

const UPGRADE: &str = "Connection: Upgrade\r\nUpgrade: websocket\r\n";
const KEY_HEADERS: &str =
    "Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n";

const ECHO: &str = "server.onmessage = (event) => server.send(event.data);";

// Close codes of RFC 6455.
const NORMAL_CLOSURE: u16 = 1000;
const GOING_AWAY: u16 = 1001;
const PROTOCOL_ERROR: u16 = 1002;
const NO_STATUS: u16 = 1005;
const ABNORMAL_CLOSURE: u16 = 1006;
const INVALID_PAYLOAD: u16 = 1007;
const MESSAGE_TOO_BIG: u16 = 1009;
const INTERNAL_ERROR: u16 = 1011;
const SERVICE_RESTART: u16 = 1012;
const TRY_AGAIN_LATER: u16 = 1013;

/// A Worker that runs this code for each socket. Other requests return the array `events`, which
/// records the `close` events.
fn worker(code: &str) -> String {
    format!(
        "const events = [];
        export default {{ async fetch(request, env, ctx) {{
            if (!request.headers.has('upgrade')) return Response.json(events);
            const [client, server] = Object.values(new WebSocketPair());
            const headers = new Headers();
            server.accept();
            server.onclose = (event) => events.push([event.code, event.reason, event.wasClean]);
            {code}
            return new Response(null, {{ status: 101, headers, webSocket: client }});
        }} }};"
    )
}

/// Starts a gateway that serves `worker(code)` under `/app`.
fn start_worker(code: &str, fields: Value) -> TestGateway {
    gateway(&[("app", &worker(code), fields)], None)
}

/// Polls the worker until its `events` equal this value.
async fn wait_for_events(gateway: &TestGateway, expected: Value) {
    poll_until(DEADLINE, &expected.to_string(), async || {
        get(gateway.addr(), "/app/").await.json() == expected
    })
    .await;
}

fn read_head(stream: &mut TcpStream) -> String {
    stream.set_read_timeout(Some(DEADLINE)).unwrap();
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        let mut byte = [0];
        stream.read_exact(&mut byte).unwrap();
        head.extend(byte);
    }
    String::from_utf8(head).unwrap()
}

/// One side of a socket, with the head that it has received.
struct Peer {
    socket: WebSocket<TcpStream>,
    head: String,
}

impl Peer {
    /// Sends a handshake with these further headers.
    fn handshake(addr: SocketAddr, headers: &str) -> Self {
        let mut stream = TcpStream::connect(addr).unwrap();
        let request = format!("GET /app/ HTTP/1.1\r\nHost: h\r\n{UPGRADE}{headers}\r\n");
        stream.write_all(request.as_bytes()).unwrap();
        let head = read_head(&mut stream);
        let socket = WebSocket::from_raw_socket(stream, Role::Client, None);
        Self { socket, head }
    }

    /// Completes a handshake with the module `app`.
    fn open(gateway: &TestGateway) -> Self {
        let peer = Self::handshake(gateway.addr(), KEY_HEADERS);
        assert_eq!(peer.status(), "101", "{}", peer.head);
        assert!(peer.head.contains("s3pPLMBiTxaQ9kYGzzhZRbK+xOo="));
        peer
    }

    /// The status code in the received head.
    fn status(&self) -> &str {
        &self.head[9..12]
    }

    fn send(&mut self, message: impl Into<Message>) {
        self.socket.send(message.into()).unwrap();
    }

    fn read(&mut self) -> Message {
        self.socket.read().unwrap()
    }

    /// Sends a message, and asserts that it comes back.
    fn assert_echoes(&mut self) {
        self.send("café");
        assert_eq!(self.read(), "café".into());
    }

    fn close(&mut self, code: u16, reason: &str) {
        let frame = CloseFrame {
            code: code.into(),
            reason: reason.into(),
        };
        self.socket.close(Some(frame)).unwrap();
    }

    /// Skips all messages, responds to the close frame, and returns its code.
    fn read_close_code(&mut self) -> u16 {
        loop {
            if let Message::Close(frame) = self.read() {
                let _ = self.socket.flush();
                return frame.map_or(NO_STATUS, |frame| frame.code.into());
            }
        }
    }
}

/// A server that accepts each handshake.
struct Server {
    addr: SocketAddr,
    accepted: mpsc::Receiver<Peer>,
}

impl Server {
    /// `extra` follows the headers of the handshake, and includes the end of the head.
    fn responding(extra: &'static [u8]) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let addr = listener.local_addr().unwrap();
        let (sender, accepted) = mpsc::channel();
        std::thread::spawn(move || {
            for mut stream in listener.incoming().flatten() {
                let head = read_head(&mut stream);
                let response = [handshake_response(&head).as_bytes(), extra].concat();
                stream.write_all(&response).unwrap();
                let socket = WebSocket::from_raw_socket(stream, Role::Server, None);
                if sender.send(Peer { socket, head }).is_err() {
                    return;
                }
            }
        });
        Self { addr, accepted }
    }

    fn new() -> Self {
        Self::responding(b"\r\n")
    }

    fn accept(&self) -> Peer {
        self.accepted.recv_timeout(DEADLINE).unwrap()
    }
}

/// The `101` head for this request, without the final empty line.
fn handshake_response(head: &str) -> String {
    let mut headers = head.lines().filter_map(|line| line.split_once(": "));
    let key = headers.find(|(name, _)| name.eq_ignore_ascii_case("sec-websocket-key"));
    let text = format!("{}258EAFA5-E914-47DA-95CA-C5AB0DC85B11", key.unwrap().1);
    let accept = BASE64.encode(&Sha1::digest(text));
    format!("HTTP/1.1 101 Switching Protocols\r\n{UPGRADE}Sec-WebSocket-Accept: {accept}\r\n")
}
