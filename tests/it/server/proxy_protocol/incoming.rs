//! Tests of PROXY protocol headers received from load balancers.

use super::{GET, LOCAL, PROXY, TCP4, TCP6, connect_and_send, v1_header, v2_header};
use dgate_tests::client::{Conn, DEADLINE, get, poll_until, send_raw};
use dgate_tests::gateway::{TestGateway, proxy_to};
use dgate_tests::process::{Process, TestDir};
use dgate_tests::upstream::TestUpstream;
use serde_json::{Value, json};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpStream, UnixStream};

/// The address block of version 2, from 192.0.2.1:4000 to 198.51.100.1:443.
const IPV4: &[u8] = b"\xc0\0\x02\x01\xc6\x33\x64\x01\x0f\xa0\x01\xbb";

/// A configuration that accepts the PROXY protocol from loopback, unless `proxy` has its own list.
fn balancer_config(upstream: &TestUpstream, mut proxy: Value) -> Value {
    if proxy["proxy_protocol"].is_null() {
        proxy["proxy_protocol"] = json!(["127.0.0.1/32"]);
    }
    proxy["workers"] = 1.into();
    json!({"proxy": proxy, "resources": proxy_to(upstream.url())})
}

fn start_behind_balancer(proxy: Value) -> (TestUpstream, TestGateway) {
    let upstream = TestUpstream::echo();
    let gateway =
        TestGateway::configured(proxy_to(upstream.url()), balancer_config(&upstream, proxy));
    (upstream, gateway)
}

/// An HTTP header of the last request that the upstream received.
fn last_request_header(upstream: &TestUpstream, name: &str) -> String {
    let requests = upstream.requests();
    requests.last().unwrap().header(name).unwrap().to_owned()
}

/// The address block of version 2 for these IPv6 addresses, with the ports of [`IPV4`].
fn ipv6(source: &str, destination: &str) -> Vec<u8> {
    let octets = |ip: &str| ip.parse::<std::net::Ipv6Addr>().unwrap().octets();
    [&octets(source)[..], &octets(destination), &IPV4[8..]].concat()
}

/// A header of version 2 for [`IPV4`], followed by these type-length-value fields.
fn v2_with_fields(fields: &[u8]) -> Vec<u8> {
    v2_header(PROXY, TCP4, &[IPV4, fields].concat())
}

/// Sends the bytes so slowly that the gateway usually reads them one by one.
async fn trickle(conn: &mut Conn, bytes: &[u8]) {
    for byte in bytes {
        conn.send([*byte]).await;
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
}

#[tokio::test]
async fn reads_client_address_from_header() {
    let (upstream, gateway) = start_behind_balancer(json!({}));
    let v4 = "192.0.2.1";
    let v6 = "2001:db8::1";
    let v1_line = |line: &str| format!("PROXY {line} 4000 443\r\n").into_bytes();
    let longest = "ffff:ffff:ffff:ffff:ffff:ffff:ffff:ffff";

    // A no-op field (type 4) that fills the header to 4096 bytes.
    let padding = [&b"\x04\x0f\xe1"[..], &[0; 4065]].concat();

    // Each case has a name, the header, and the client's IP address that the upstream must see.
    for (case, header, client) in [
        ("v1", v1_line("TCP4 192.0.2.1 198.51.100.1"), v4),
        ("v1, IPv6", v1_line("TCP6 2001:db8::1 2001:db8::2"), v6),
        (
            "v1, long",
            v1_line(&format!("TCP6 {longest} {longest}")),
            longest,
        ),
        (
            "v1, mapped",
            v1_line("TCP6 ::ffff:192.0.2.1 ::ffff:10.0.0.1"),
            v4,
        ),
        (
            "nginx mixes families",
            v1_line("TCP6 2001:db8::1 10.0.0.1"),
            v6,
        ),
        (
            "IPv4 client of an IPv6 address",
            v1_line("TCP4 192.0.2.1 2001:db8::2"),
            v4,
        ),
        ("v2", v2_with_fields(b""), v4),
        ("v2, IPv6", v2_header(PROXY, TCP6, &ipv6(v6, "::1")), v6),
        (
            "v2, mapped",
            v2_header(PROXY, TCP6, &ipv6("::ffff:192.0.2.1", "::1")),
            v4,
        ),
        // Vendor-specific fields (types 0xea and 0xee) are skipped.
        (
            "AWS",
            v2_with_fields(b"\xea\0\x07\x01vpce-1\x04\0\x02\0\0"),
            v4,
        ),
        ("Azure", v2_with_fields(b"\xee\0\x05\x01\x33\0\0\x26"), v4),
        ("an empty field", v2_with_fields(b"\x04\0\0"), v4),
        ("4096 bytes", v2_with_fields(&padding), v4),
    ] {
        let reply = send_raw(gateway.addr(), [&header[..], GET].concat()).await;
        assert_eq!(reply.status, 200, "{case}");
        let forwarded = ["x-forwarded-for", "x-real-ip", "x-forwarded-port"]
            .map(|name| last_request_header(&upstream, name));
        assert_eq!(forwarded, [client, client, "443"], "{case}");
    }
}

#[tokio::test]
async fn takes_port_from_host_behind_a_port_mapping() {
    let (upstream, gateway) = start_behind_balancer(json!({"port_mapping": true}));
    send_raw(gateway.addr(), [&v2_with_fields(b"")[..], GET].concat()).await;
    assert_eq!(last_request_header(&upstream, "x-forwarded-port"), "80");
}

#[tokio::test]
async fn keeps_peer_address_unless_header_names_ip_client() {
    let (upstream, gateway) = start_behind_balancer(json!({}));
    for (case, header) in [
        ("no header", Vec::new()),
        ("an empty line", b"\r\n".to_vec()),
        ("UNKNOWN", b"PROXY UNKNOWN\r\n".to_vec()),
        (
            "UNKNOWN with addresses",
            b"PROXY UNKNOWN ::1 ::2 1 2\r\n".to_vec(),
        ),
        ("LOCAL", v2_header(LOCAL, 0, b"")),
        ("LOCAL with addresses", v2_header(LOCAL, TCP4, IPV4)),
        (
            "LOCAL with only a field",
            v2_header(LOCAL, TCP4, b"\x04\0\x01\0"),
        ),
        ("no family", v2_header(PROXY, 0, b"")),
        ("unix sockets", v2_header(PROXY, 0x31, &[b'a'; 216])),
    ] {
        let reply = send_raw(gateway.addr(), [&header[..], GET].concat()).await;
        assert_eq!(reply.status, 200, "{case}");
        assert_eq!(
            last_request_header(&upstream, "x-forwarded-for"),
            "127.0.0.1",
            "{case}"
        );
        assert_eq!(
            last_request_header(&upstream, "x-forwarded-port"),
            "80",
            "{case}"
        );
    }
}

#[tokio::test]
async fn detects_header_that_arrives_in_pieces() {
    let (upstream, gateway) = start_behind_balancer(json!({}));
    let after_method = &GET["GET".len()..];

    // The bytes that arrive one by one, the rest of the request, and the client's IP address.
    for (start, rest, client) in [
        (v1_header("192.0.2.1").into_bytes(), GET, "192.0.2.1"),
        (v2_with_fields(b"\x04\0\x02\0\0"), GET, "192.0.2.1"),
        // Requests without a header, whose first bytes are those of version 1 or 2.
        (b"PROPFIND".to_vec(), after_method, "127.0.0.1"),
        (b"PUT".to_vec(), after_method, "127.0.0.1"),
        (b"\r\n\r\nGET".to_vec(), after_method, "127.0.0.1"),
    ] {
        let mut conn = Conn::open(gateway.addr()).await;
        trickle(&mut conn, &start).await;
        conn.send(rest).await;
        assert_eq!(conn.read_response().await.status, 200, "{start:?}");
        assert_eq!(last_request_header(&upstream, "x-forwarded-for"), client);
    }
}

#[tokio::test]
async fn closes_connection_on_invalid_header() {
    let (upstream, gateway) = start_behind_balancer(json!({}));
    let v1_line = |line: &str| format!("PROXY {line}").into_bytes();
    for header in [
        // A missing field, and an extra one.
        v1_line("TCP4 192.0.2.1 198.51.100.1 4000\r\n"),
        v1_line("TCP4 192.0.2.1 198.51.100.1 4000 443 more\r\n"),
        // Invalid ports.
        v1_line("TCP4 192.0.2.1 198.51.100.1 65536 443\r\n"),
        v1_line("TCP4 192.0.2.1 198.51.100.1 +1 443\r\n"),
        // A name instead of an address.
        v1_line("TCP4 shop.test 198.51.100.1 4000 443\r\n"),
        // No carriage return.
        v1_line("TCP4 192.0.2.1 198.51.100.1 4000 443\n"),
        // An unknown protocol.
        v1_line("UDP4 192.0.2.1 198.51.100.1 4000 443\r\n"),
        // A line of 108 bytes, where 107 are allowed.
        v1_line(&format!("UNKNOWN {}\r\n", "a".repeat(92))),
        // An unknown version, command and address family.
        v2_header(0x11, TCP4, IPV4),
        v2_header(0x22, TCP4, IPV4),
        v2_header(PROXY, 0x41, IPV4),
        // Truncated addresses, a truncated field and a wrong checksum.
        v2_header(PROXY, TCP6, IPV4),
        v2_with_fields(b"\x04\0\x09\0"),
        v2_with_fields(b"\x03\0\x04\0\0\0\0"),
        // The declared length, 4097 bytes in total, is enough to reject this header.
        v2_with_fields(&[0; 4069])[..16].to_vec(),
    ] {
        let mut conn = connect_and_send(gateway.addr(), [&header[..], GET].concat()).await;
        assert_eq!(conn.read_to_close().await, b"", "{}", header.escape_ascii());
    }
    assert!(upstream.requests().is_empty());
}

#[tokio::test]
async fn rejects_second_header() {
    let (upstream, gateway) = start_behind_balancer(json!({}));
    let two_headers = v1_header("192.0.2.1") + &v1_header("10.0.0.1");
    let reply = send_raw(gateway.addr(), [two_headers.as_bytes(), GET].concat()).await;
    assert_eq!(reply.status, 400);
    assert_eq!(upstream.requests().len(), 0);
}

#[tokio::test]
async fn times_out_incomplete_header() {
    let limits = json!({"header_timeout": "100ms", "idle_timeout": "200ms"});
    let (_upstream, gateway) = start_behind_balancer(json!({"limits": limits}));
    let mut connections = Vec::new();
    for start in [
        // Nothing, two truncated headers of version 1, and one of version 2.
        &b""[..],
        b"PRO",
        b"PROXY TCP4 1",
        &v2_with_fields(b"")[..20],
    ] {
        connections.push(connect_and_send(gateway.addr(), start).await);
    }
    for mut conn in connections {
        assert_eq!(conn.read_to_close().await, b"");
    }
}

#[tokio::test]
async fn shuts_down_despite_silent_connection() {
    let (_upstream, mut gateway) = start_behind_balancer(json!({}));
    let mut silent = Conn::open(gateway.addr()).await;

    // A later connection is served, so the silent one has been accepted.
    assert_eq!(get(gateway.addr(), "/").await.status, 200);
    gateway.drain(Duration::from_secs(600));
    assert_eq!(silent.read_to_close().await, b"");
}

#[tokio::test]
async fn reports_only_truncated_headers() {
    let upstream = TestUpstream::echo();
    let gateway = Process::start(balancer_config(&upstream, json!({})));

    // A reset, an empty connection and a complete header are not reported. The last case is.
    Conn::open(gateway.addr()).await.reset();
    for start in [
        Vec::new(),
        v2_header(LOCAL, 0, b""),
        b"PROXY TCP4 192.0".to_vec(),
    ] {
        let mut conn = connect_and_send(gateway.addr(), start).await;
        conn.finish().await;
        assert_eq!(conn.read_to_close().await, b"");
    }
    let record = gateway.wait_for_line(r#""reason":"proxy_protocol""#);
    assert!(record.contains("ended within the header"), "{record}");
    let metrics = get(gateway.admin_addr(), "/metrics").await.text();
    assert!(
        metrics.contains("{reason=\"proxy_protocol\"} 1\n"),
        "{metrics}"
    );
}

#[tokio::test]
async fn rejects_unlisted_peer_until_reload() {
    let upstream = TestUpstream::echo();
    let gateway = Process::start(balancer_config(&upstream, json!({"proxy_protocol": []})));
    let requests = [v1_header("192.0.2.1").into_bytes(), v2_with_fields(b"")]
        .map(|header| [&header[..], GET].concat());
    for request in &requests {
        assert_eq!(send_raw(gateway.addr(), request).await.status, 400);
    }
    assert_reports_two_unlisted_peers(&gateway).await;
    assert!(upstream.requests().is_empty());

    gateway.reload(balancer_config(&upstream, json!({})));
    let served = async || send_raw(gateway.addr(), &requests[0]).await.status == 200;
    poll_until(DEADLINE, "the new list", served).await;
    assert_eq!(
        last_request_header(&upstream, "x-forwarded-for"),
        "192.0.2.1"
    );
}

async fn assert_reports_two_unlisted_peers(gateway: &Process) {
    let record = gateway.wait_for_line(r#""reason":"proxy_protocol_unlisted""#);
    assert!(record.contains("`proxy.proxy_protocol`") && record.contains("127.0.0.1"));
    let metrics = get(gateway.admin_addr(), "/metrics").await.text();
    assert!(metrics.contains("{reason=\"proxy_protocol_unlisted\"} 2\n"));
}

#[tokio::test]
async fn applies_per_ip_limit_to_header_address() {
    let (_upstream, gateway) =
        start_behind_balancer(json!({"limits": {"max_connections_per_ip": 1}}));
    let connect_from = async |client: &str| {
        connect_and_send(gateway.addr(), [v1_header(client).as_bytes(), GET].concat()).await
    };
    let mut open = Vec::new();
    for client in ["192.0.2.1", "192.0.2.2", "192.0.2.3"] {
        let mut conn = connect_from(client).await;
        assert_eq!(conn.read_response().await.status, 200);
        open.push(conn);
    }

    // A second connection of one client is closed. The load balancer itself still has its slot.
    assert_eq!(connect_from("192.0.2.1").await.read_to_close().await, b"");
    assert_eq!(get(gateway.addr(), "/").await.status, 200);

    open.clear();
    let served = async || connect_from("192.0.2.1").await.try_response().await.is_ok();
    poll_until(DEADLINE, "a free slot", served).await;
}

#[tokio::test]
async fn matches_trusted_proxies_against_header_address() {
    let (upstream, gateway) =
        start_behind_balancer(json!({"trusted_proxies": ["127.0.0.1/32", "10.0.0.0/8"]}));

    // The TCP peer is always trusted, but `X-Forwarded-For` counts only if the address in the PROXY
    // header is trusted.
    for (header_address, client) in [("192.0.2.1", "192.0.2.1"), ("10.0.0.1", "203.0.113.9")] {
        let head = "GET / HTTP/1.1\r\nHost: h\r\nX-Forwarded-For: 203.0.113.9\r\n\r\n";
        assert_eq!(
            send_raw(gateway.addr(), v1_header(header_address) + head)
                .await
                .status,
            200
        );
        assert_eq!(last_request_header(&upstream, "x-real-ip"), client);
    }
}

#[tokio::test]
async fn uses_header_address_in_ip_restriction_and_access_log() {
    let upstream = TestUpstream::echo();
    let rule = json!({"name": "ip-restriction", "config": {"deny": ["192.0.2.66"]}});
    let mut config = balancer_config(&upstream, json!({"plugins": [rule]}));
    config["log"] = json!({"format": "json", "access": true});
    let gateway = Process::start(config);
    for (client, status) in [("192.0.2.1", 200), ("192.0.2.66", 403)] {
        let reply = send_raw(gateway.addr(), [v1_header(client).as_bytes(), GET].concat()).await;
        assert_eq!(reply.status, status, "{client}");

        gateway.wait_for_line(&format!("\"{client}\""));
    }
}

#[tokio::test]
async fn accepts_http2_after_header() {
    let (upstream, gateway) = start_behind_balancer(json!({}));
    for (header, client) in [
        (v2_with_fields(b""), "192.0.2.1"),
        (Vec::new(), "127.0.0.1"),
    ] {
        let mut stream = TcpStream::connect(gateway.addr()).await.unwrap();
        stream.write_all(&header).await.unwrap();
        let (mut send, connection) = h2::client::handshake(stream).await.unwrap();
        tokio::spawn(connection);
        let request = http::Request::get("http://shop.test/").body(()).unwrap();
        let response = send.send_request(request, true).unwrap().0.await.unwrap();
        assert_eq!(response.status(), 200);
        assert_eq!(last_request_header(&upstream, "x-forwarded-for"), client);
    }
}

#[tokio::test]
async fn accepts_header_on_unix_socket_when_loopback_is_listed() {
    let (upstream, gateway) = start_behind_balancer(json!({}));
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("proxy.sock");
    let listen = [format!("unix:{}", path.display())];
    let _server = dgate::Server::start(gateway.gateway(), &listen, 1).unwrap();
    let mut stream = UnixStream::connect(&path).await.unwrap();
    for piece in [v1_header("192.0.2.1").as_bytes(), GET].concat().chunks(4) {
        stream.write_all(piece).await.unwrap();
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
    let mut status = [0; 12];
    stream.read_exact(&mut status).await.unwrap();
    assert_eq!(&status, b"HTTP/1.1 200");
    assert_eq!(
        last_request_header(&upstream, "x-forwarded-for"),
        "192.0.2.1"
    );
}

#[test]
fn check_warns_about_a_list_with_all_addresses() {
    let text = "version: 1\nproxy:\n  proxy_protocol: [0.0.0.0/0]\n";
    let dir = TestDir::new().file("open.yaml", text);
    let output = dir.run(&["check", "open.yaml"]);
    let warning = "`proxy_protocol` contains all addresses";
    assert!(output.stderr.contains(warning), "{output:?}");
}
