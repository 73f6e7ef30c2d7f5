//! Tests of connections to `tcp://` endpoints, and of the relay that copies bytes between such a
//! connection and a client.

use super::*;
use dgate_core::exchange::Client;
use dgate_core::internal::upstream::{RelayEnd, RelaySummary, TcpUpstream};
use dgate_core::internal::write_batching::{self, BatchedStream};
use dgate_core::layer::retry::RetryConfig;
use dgate_core::upstream::{ProxyProtocol, UpstreamBuilder};
use dgate_core::{Exchange, Target};
use dgate_tests::upstream::ClosedPort;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::io::ErrorKind::ConnectionReset;
use std::net::SocketAddr;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

async fn listen() -> (TcpListener, SocketAddr) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    (listener, address)
}

async fn accept(listener: &TcpListener) -> TcpStream {
    within("a connection", listener.accept()).await.unwrap().0
}

fn url(address: SocketAddr) -> String {
    format!("tcp://{address}")
}

/// A builder with these `tcp://` endpoints and the default retries.
fn tcp_builder(addresses: &[SocketAddr]) -> UpstreamBuilder {
    let builder = Upstream::builder()
        .allow_tcp()
        .retry(RetryConfig::default());
    addresses
        .iter()
        .fold(builder, |builder, address| builder.endpoint(url(*address)))
}

fn config<T: DeserializeOwned>(json: Value) -> T {
    serde_json::from_value(json).unwrap()
}

/// Connects on behalf of a client with the address `peer`.
async fn connect_from(upstream: &Upstream, peer: &str) -> Result<TcpUpstream, Error> {
    let mut client = Client::default();
    client.peer = peer.parse().ok();
    client.ip = client.peer.map(|peer| peer.ip());
    within("a connect", upstream.connect_tcp(&Exchange::new(client))).await
}

async fn connect(upstream: &Upstream) -> Result<TcpUpstream, Error> {
    connect_from(upstream, "192.0.2.7:40000").await
}

/// Bytes that repeat with the prime period 251, so that a lost block shows.
fn sample_bytes(length: usize) -> Vec<u8> {
    (0..=250).cycle().take(length).collect()
}

/// Reads to the end. Returns the bytes, and the error if the connection did not close cleanly.
async fn read_until_end(
    from: &mut (impl AsyncRead + Unpin),
) -> (Vec<u8>, Option<std::io::ErrorKind>) {
    let mut bytes = Vec::new();
    let result = within("the end", from.read_to_end(&mut bytes)).await;
    (bytes, result.err().map(|error| error.kind()))
}

/// Closes a socket with a reset.
fn reset(socket: TcpStream) {
    socket.set_zero_linger().unwrap();
}

/// The client's and the server's sockets around a relay.
struct RelayEnds {
    client: TcpStream,
    server: TcpStream,
    abort: oneshot::Sender<()>,
    relay_task: JoinHandle<RelaySummary>,
}

/// Connects a client and a server through a relay. When the relay ends, the client's connection is
/// closed or reset as in the gateway.
async fn start_relay(idle_timeout: Option<Duration>) -> RelayEnds {
    let (gateway_listener, gateway_address) = listen().await;
    let (server_listener, server_address) = listen().await;
    let client = TcpStream::connect(gateway_address).await.unwrap();
    let mut accepted = BatchedStream::new(accept(&gateway_listener).await);
    let upstream = connect(&tcp_builder(&[server_address]).build().unwrap())
        .await
        .unwrap();
    let server = accept(&server_listener).await;
    let (abort, aborted) = oneshot::channel();
    let relay_task = tokio::spawn(async move {
        let aborted = async {
            // Dropping the sender does not abort the relay.
            if aborted.await.is_err() {
                std::future::pending().await
            }
        };
        let summary = upstream.relay(&mut accepted, idle_timeout, aborted).await;
        if summary.end == RelayEnd::UpstreamReset {
            dgate_core::internal::peer_liveness::delivered(accepted.as_ref()).await;
        }
        if summary.needs_reset {
            accepted.as_ref().set_zero_linger().unwrap();
        }
        summary
    });
    RelayEnds {
        client,
        server,
        abort,
        relay_task,
    }
}

/// Starts a relay, for tests that run in both directions. Returns the sockets in the order (client,
/// server) if `is_client_first`, and (server, client) otherwise.
async fn start_relay_sides(
    is_client_first: bool,
    idle_timeout: Option<Duration>,
) -> (TcpStream, TcpStream, JoinHandle<RelaySummary>) {
    let RelayEnds {
        client,
        server,
        relay_task,
        ..
    } = start_relay(idle_timeout).await;
    if is_client_first {
        (client, server, relay_task)
    } else {
        (server, client, relay_task)
    }
}

/// Waits for a relay, and returns why it has ended.
async fn end_of(relay_task: JoinHandle<RelaySummary>) -> RelayEnd {
    within("the relay", relay_task).await.unwrap().end
}

#[tokio::test]
async fn relays_and_counts_bytes_in_both_directions() {
    write_batching::start();
    let mut ends = start_relay(None).await;
    ends.client.write_all(b"some bytes").await.unwrap();
    ends.client.shutdown().await.unwrap();
    assert_eq!(
        read_until_end(&mut ends.server).await,
        (b"some bytes".to_vec(), None)
    );
    ends.server.write_all(b"bye").await.unwrap();
    drop(ends.server);
    assert_eq!(
        read_until_end(&mut ends.client).await,
        (b"bye".to_vec(), None)
    );

    // The summary counts the bytes received from the client and sent to it.
    let summary = ends.relay_task.await.unwrap();
    assert_eq!((summary.received, summary.sent), (10, 3));
}

#[tokio::test]
async fn delivers_large_response_after_half_close() {
    const LENGTH: usize = 5 * 1024 * 1024;
    write_batching::start();
    for (is_client_first, end) in [
        (true, RelayEnd::ClientClosed),
        (false, RelayEnd::UpstreamClosed),
    ] {
        let (mut first, mut second, relay_task) = start_relay_sides(is_client_first, None).await;
        first.shutdown().await.unwrap();
        assert_eq!(read_until_end(&mut second).await, (vec![], None));
        // A half-closed connection has no additional timeout.
        tokio::time::pause();
        tokio::time::advance(Duration::from_secs(3600)).await;
        tokio::time::resume();

        tokio::spawn(async move { second.write_all(&sample_bytes(LENGTH)).await });
        assert!(read_until_end(&mut first).await == (sample_bytes(LENGTH), None));
        assert_eq!(end_of(relay_task).await, end);
    }
}

/// Writes small pieces until all buffers on the way are full. Returns what it has written.
async fn fill_buffers(socket: &mut TcpStream) -> Vec<u8> {
    let piece = sample_bytes(251 * 16);
    let mut written = Vec::new();
    while let Ok(length) = tokio::time::timeout(SHORT, socket.write(&piece)).await {
        written.extend_from_slice(&piece[..length.unwrap()]);
        tokio::task::yield_now().await;
    }
    written
}

#[tokio::test]
async fn delivers_all_bytes_to_late_reader() {
    write_batching::start();
    for is_client_first in [true, false] {
        let (mut reader, mut writer, _relay_task) = start_relay_sides(is_client_first, None).await;
        reader.shutdown().await.unwrap();
        let written = fill_buffers(&mut writer).await;
        // The writer stays open, so the relay must flush the last bytes without seeing EOF.
        let mut read = vec![0; written.len()];
        within("all bytes", reader.read_exact(&mut read))
            .await
            .unwrap();
        assert!(read == written);
        drop(writer);
        assert_eq!(read_until_end(&mut reader).await, (vec![], None));
    }
}

#[tokio::test]
async fn delivers_pending_bytes_before_reset() {
    write_batching::start();
    for (is_client_first, end) in [
        (true, RelayEnd::ClientReset),
        (false, RelayEnd::UpstreamReset),
    ] {
        // The largest size exceeds the receiver's socket buffers.
        for length in [0, 10, 300_000] {
            let (mut first, mut second, relay_task) =
                start_relay_sides(is_client_first, None).await;
            first.write_all(&sample_bytes(length)).await.unwrap();
            dgate_core::internal::peer_liveness::delivered(&first).await;
            reset(first);
            let (bytes, error) = read_until_end(&mut second).await;
            assert_eq!((bytes.len(), error), (length, Some(ConnectionReset)));
            assert_eq!(end_of(relay_task).await, end);
        }
    }
}

#[tokio::test]
async fn reports_reset_detected_by_write() {
    write_batching::start();
    for (is_client_first, end) in [
        (true, RelayEnd::ClientReset),
        (false, RelayEnd::UpstreamReset),
    ] {
        let (first, mut second, relay_task) = start_relay_sides(is_client_first, None).await;
        // `first` does not read, so the relay is blocked writing to it when the reset arrives.
        fill_buffers(&mut second).await;
        first.try_write(b"last words").unwrap();
        reset(first);
        assert_eq!(
            read_until_end(&mut second).await,
            (b"last words".to_vec(), Some(ConnectionReset))
        );
        assert_eq!(end_of(relay_task).await, end);
    }
}

#[tokio::test]
async fn resets_upstream_when_relay_is_aborted() {
    let mut ends = start_relay(None).await;
    ends.abort.send(()).unwrap();
    assert_eq!(
        read_until_end(&mut ends.server).await,
        (vec![], Some(ConnectionReset))
    );
    assert_eq!(end_of(ends.relay_task).await, RelayEnd::Aborted);
}

#[tokio::test]
async fn times_out_only_if_both_directions_are_silent() {
    const IDLE_TIMEOUT: Duration = Duration::from_secs(800);
    /// Advances the clock in steps, so that the relay's periodic idle checks run.
    async fn advance_clock(time: Duration) {
        tokio::time::pause();
        for _ in 0..time.as_secs() / 10 {
            tokio::time::advance(Duration::from_secs(10)).await;
        }
        tokio::time::resume();
    }
    for (is_client_sending, is_half_closed) in
        [(true, false), (true, true), (false, false), (false, true)]
    {
        let (mut sender, mut receiver, relay_task) =
            start_relay_sides(is_client_sending, Some(IDLE_TIMEOUT)).await;
        if is_half_closed {
            receiver.shutdown().await.unwrap();
        }

        // Traffic in one direction keeps the relay open for several times the timeout.
        for _ in 0..5 {
            sender.write_u8(7).await.unwrap();
            assert_eq!(receiver.read_u8().await.unwrap(), 7);
            advance_clock(IDLE_TIMEOUT * 9 / 10).await;
        }

        // Now both directions have been silent for 1.4 times the timeout.
        advance_clock(IDLE_TIMEOUT / 2).await;
        assert_eq!(end_of(relay_task).await, RelayEnd::Idle);
        assert_eq!(read_until_end(&mut receiver).await, (vec![], None));
        assert_eq!(read_until_end(&mut sender).await, (vec![], None));
    }
}

#[tokio::test]
async fn relay_future_is_at_most_1_kib() {
    let (_listener, address) = listen().await;
    let upstream = connect(&tcp_builder(&[address]).build().unwrap())
        .await
        .unwrap();
    let (mut client, _) = tokio::io::duplex(1);
    let relay = upstream.relay(&mut client, None, std::future::pending());
    assert!(size_of_val(&relay) <= 1024, "{}", size_of_val(&relay));
}

#[tokio::test]
async fn sends_one_proxy_header_after_failover() {
    let closed = ClosedPort::new();
    let (listener, address) = listen().await;
    let builder = tcp_builder(&[closed.addr(), address]).proxy_protocol(ProxyProtocol::V1);
    let upstream = builder.build().unwrap();
    // The test client has no destination address, so the header contains zeros for it.
    for (peer, header) in [
        (
            "192.0.2.7:40000",
            "PROXY TCP4 192.0.2.7 0.0.0.0 40000 0\r\n",
        ),
        (
            "[2001:db8::7]:40000",
            "PROXY TCP6 2001:db8::7 ::ffff:0.0.0.0 40000 0\r\n",
        ),
    ] {
        let connection = connect_from(&upstream, peer).await.unwrap();
        assert_eq!(connection.endpoint(), url(address));
        drop(connection);
        let (bytes, _) = read_until_end(&mut accept(&listener).await).await;
        assert_eq!(String::from_utf8_lossy(&bytes), header);
    }
}

#[tokio::test]
async fn health_check_sends_proxy_header_without_addresses() {
    for (version, header) in [
        (ProxyProtocol::None, &b""[..]),
        (ProxyProtocol::V1, b"PROXY UNKNOWN\r\n"),
        // The signature, the `LOCAL` command, no address family and a length of 0.
        (ProxyProtocol::V2, b"\r\n\r\n\0\r\nQUIT\n\x20\0\0\0"),
    ] {
        let (listener, address) = listen().await;
        let health = config(json!({"active": {"interval": "10ms"}}));
        let builder = tcp_builder(&[address])
            .health_check(health)
            .proxy_protocol(version);
        let _upstream = builder.build().unwrap();
        assert_eq!(
            read_until_end(&mut accept(&listener).await).await,
            (header.to_vec(), None)
        );
    }
}

#[tokio::test]
async fn opens_circuit_after_failed_connect() {
    for scope in ["endpoint", "service"] {
        let closed = ClosedPort::new();
        let breaker = config(json!({"consecutive_failures": 1, "scope": scope, "open_for": "1m"}));
        let builder = tcp_builder(&[closed.addr()]).retry(RetryConfig::default().attempts(0));
        let upstream = builder.breaker(breaker).build().unwrap();
        let error = connect(&upstream).await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::UpstreamConnect);
        assert_eq!(error.upstream(), Some(&*url(closed.addr())));
        assert_eq!(
            connect(&upstream).await.unwrap_err().kind(),
            ErrorKind::CircuitOpen
        );
    }
}

#[tokio::test]
async fn least_request_avoids_endpoint_with_open_connection() {
    let (_listener_a, a) = listen().await;
    let (_listener_b, b) = listen().await;
    let builder = tcp_builder(&[a, b]).load_balancer(config(json!({"policy": "least_request"})));
    let upstream = builder.build().unwrap();
    let open = connect(&upstream).await.unwrap();
    for _ in 0..20 {
        let other = connect(&upstream).await.unwrap();
        assert_ne!(other.endpoint(), open.endpoint());
    }
}

#[tokio::test]
async fn counts_open_connections_for_max_inflight() {
    let (_listener, address) = listen().await;
    let builder = tcp_builder(&[address]).max_inflight(config(json!({"limit": 2, "queue": 0})));
    let upstream = builder.build().unwrap();
    let _first = connect(&upstream).await.unwrap();
    for _ in 0..20 {
        // Dropping `_second` frees its slot for the next round.
        let _second = connect(&upstream).await.unwrap();
        let third = connect(&upstream).await;
        assert_eq!(third.unwrap_err().kind(), ErrorKind::Overloaded);
    }
}

#[tokio::test]
async fn hashes_each_client_to_one_endpoint() {
    let (_listener_a, a) = listen().await;
    let (_listener_b, b) = listen().await;
    let builder = tcp_builder(&[a, b]).load_balancer(config(json!({"policy": "hash"})));
    let upstream = builder.build().unwrap();
    let mut used_endpoints = BTreeSet::new();
    // Each client IP address connects from two ports.
    for host in 1..=40 {
        let first = connect_from(&upstream, &format!("192.0.2.{host}:1"))
            .await
            .unwrap();
        let second = connect_from(&upstream, &format!("192.0.2.{host}:2"))
            .await
            .unwrap();
        assert_eq!(first.endpoint(), second.endpoint());
        used_endpoints.insert(first.endpoint());
    }
    assert_eq!(used_endpoints.len(), 2);
}

#[tokio::test]
async fn rejects_tcp_url_for_http() {
    let (_listener, address) = listen().await;
    assert!(url(address).parse::<Target>().is_err());
    assert!(Target::endpoint(&url(address)).is_err());
    assert!(Upstream::builder().endpoint(url(address)).build().is_err());

    // An upstream that allows TCP can be built, but cannot send HTTP requests.
    let error = call_upstream(&tcp_builder(&[address]).build().unwrap(), get("/"))
        .await
        .unwrap_err();
    assert!(
        error.error_chain().unwrap().contains("only a stream"),
        "{error:?}"
    );
}

#[tokio::test]
async fn rejects_http_url_for_tcp_connection() {
    let (_listener, address) = listen().await;
    let http_upstream = plain_client(format!("http://{address}"));
    assert_eq!(
        connect(&http_upstream).await.unwrap_err().kind(),
        ErrorKind::NoEndpoint
    );
}
