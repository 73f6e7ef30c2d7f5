//! Tests of HTTP/3 requests that are invalid or exceed a limit.

use super::*;

// Frame types (RFC 9114 §7.2).
const SETTINGS: u8 = 4;
const GOAWAY: u8 = 7;
/// The first byte of a control stream.
const CONTROL_STREAM: u8 = 0;

const MALFORMED: End = End::Reset(Code::H3_MESSAGE_ERROR);
const STREAMS_RESET_METRIC: &str = "http3_streams_reset";

#[tokio::test]
async fn ends_only_stream_of_invalid_request() {
    let upstream = TestUpstream::echo();
    let gateway = Http3Gateway::to(upstream.url());
    let (quic, _socket) = gateway.connect_quic().await;
    assert_resets_invalid_headers(&quic).await;
    assert_ends_invalid_streams(&quic).await;
    // No invalid request reached the upstream, and the connection still works.
    assert!(upstream.requests().is_empty());
    assert_eq!(exchange(&quic, &head("GET", &[])).await, End::Status(200));
}

#[tokio::test]
async fn reports_resets_without_header_values() {
    let upstream = TestUpstream::echo();
    let gateway = Http3Gateway::to(upstream.url());
    let (quic, _socket) = gateway.connect_quic().await;
    let invalid = head("POST", &[("authorization", "hidden\r\nx: 1")]);
    assert_eq!(exchange(&quic, &invalid).await, MALFORMED);

    gateway
        .wait_for_report(STREAMS_RESET_METRIC, "protocol")
        .await;
    assert!(!gateway.process.output().contains("hidden"));
}

async fn assert_resets_invalid_headers(quic: &quinn::Connection) {
    let heads: [Fields<'_>; 12] = [
        // Connection-specific headers. `te` may only be `trailers`.
        &[("connection", "close")],
        &[("transfer-encoding", "chunked")],
        &[("upgrade", "websocket")],
        &[("te", "gzip")],
        // A host that differs from `:authority`.
        &[("host", "other.test")],
        // Invalid names and values.
        &[("X-Upper", "1")],
        &[("authorization", "hidden\r\nx: 1")],
        &[(":unknown", "1")],
        // Invalid or conflicting lengths.
        &[("content-length", "+0")],
        &[("content-length", "none")],
        &[("content-length", "0"), ("content-length", "1")],
        // A length without a body.
        &[("content-length", "5")],
    ];
    for headers in heads {
        let end = exchange(quic, &head("POST", headers)).await;
        assert_eq!(end, MALFORMED, "{headers:?}");
    }
}

async fn assert_ends_invalid_streams(quic: &quinn::Connection) {
    let valid_get = head("GET", &[]);
    for (case, sent, expected) in [
        (
            "no path",
            fields(&[(":method", "GET"), (":authority", HOST)]),
            MALFORMED,
        ),
        (
            "no method",
            fields(&[(":path", "/"), (":authority", HOST)]),
            MALFORMED,
        ),
        (
            "empty stream",
            Vec::new(),
            End::Reset(Code::H3_REQUEST_INCOMPLETE),
        ),
        (
            "truncated frame",
            valid_get[..valid_get.len() - 1].to_vec(),
            End::Reset(Code::H3_FRAME_ERROR),
        ),
        (
            "control frame",
            frame(SETTINGS, b""),
            End::Reset(Code::H3_FRAME_UNEXPECTED),
        ),
        (
            "flood of unknown frames",
            frame(RESERVED, b"").repeat(2000),
            End::Reset(Code::H3_EXCESSIVE_LOAD),
        ),
        (
            "two hosts",
            head("GET", &[("host", HOST), ("host", "other.test")]),
            MALFORMED,
        ),
    ] {
        assert_eq!(exchange(quic, &sent).await, expected, "{case}");
    }
}

#[tokio::test]
async fn aborts_upstream_request_on_broken_body() {
    let upstream = TestUpstream::echo();
    let gateway = Http3Gateway::to(upstream.url());
    let (quic, _socket) = gateway.connect_quic().await;
    let two_bytes = frame(DATA, b"ab");
    let declares_four = [("content-length", "4")];

    // Each case has a name, the headers, and what follows the first two bytes of the body.
    let cases: [(&str, Fields<'_>, Vec<u8>); 6] = [
        ("shorter than declared", &declares_four, Vec::new()),
        ("longer than declared", &declares_four, two_bytes.repeat(2)),
        ("truncated frame", &[], frame_header(DATA, 2)),
        ("forbidden trailer", &[], fields(&[("connection", "close")])),
        ("huge trailers", &[], frame_header(HEADERS, 1 << 40)),
        ("flood of empty frames", &[], frame(DATA, b"").repeat(2000)),
    ];
    for (case, headers, rest) in cases {
        let sent = [head("POST", headers), two_bytes.clone(), rest].concat();
        assert_eq!(exchange(&quic, &sent).await, End::Status(400), "{case}");
    }
    assert!(upstream.requests().iter().all(|request| !request.complete));
}

#[tokio::test]
async fn limits_size_of_request_heads() {
    let upstream = TestUpstream::echo();
    let limits = json!({"max_header_bytes": "2KiB", "max_uri": "1KiB", "max_headers": 20});
    let gateway = Http3Gateway::with_limits(upstream.url(), limits);
    let mut client = gateway.client().await;
    let long = "a".repeat(3000);
    let cases: [(&str, &str, Fields<'_>, u16); 4] = [
        ("long path", &long, &[], 414),
        ("long header", "", &[("x-long", &long)], 431),
        ("many headers", "", &[("x-many", "1"); 21], 431),
        (
            "cookies count as one header",
            "",
            &[("cookie", "a=1"); 100],
            200,
        ),
    ];

    for (case, path, headers, status) in cases {
        let response = client.get(&format!("/{path}"), headers).await;
        assert_eq!(response.status(), status, "{case}");
    }

    // One frame only declares a huge length. The other is large once decoded: after the QPACK
    // prefix, each 0xdd is a whole `accept` header from the static table.
    let packed = frame(HEADERS, &[&[0, 0][..], &[0xdd; 5000]].concat());
    for sent in [frame_header(HEADERS, 1 << 40), packed] {
        let (_send, recv) = open_raw_stream(&client.quic, &sent).await;
        assert_eq!(end_of(recv).await, End::Status(431));
    }
    gateway
        .wait_for_report(STREAMS_RESET_METRIC, "headers_too_large")
        .await;
}

#[tokio::test]
async fn resets_unfinished_head_after_header_timeout() {
    let upstream = TestUpstream::echo();
    let gateway = Http3Gateway::with_limits(upstream.url(), json!({"header_timeout": "200ms"}));
    let (quic, _socket) = gateway.connect_quic().await;
    let (_send, recv) = open_raw_stream(&quic, &head("GET", &[])[..12]).await;
    assert_eq!(end_of(recv).await, End::Reset(Code::H3_REQUEST_INCOMPLETE));
    gateway
        .wait_for_report(STREAMS_RESET_METRIC, "header_timeout")
        .await;
}

#[tokio::test]
async fn delivers_413_after_client_sent_whole_upload() {
    let upstream = TestUpstream::echo();
    let gateway = Http3Gateway::with_limits(upstream.url(), json!({"max_body": "1KiB"}));
    let mut client = gateway.client().await;
    // An upload with a declared length, and one without.
    for headers in [&[("content-length", "3000000")][..], &[]] {
        let mut stream = client.open("POST", "/", headers).await;
        let sent = stream.send_data(vec![0; 3_000_000].into());
        with_deadline(sent).await.unwrap();
        stream.finish().await.unwrap();
        assert_eq!(response(&mut stream).await.unwrap().status(), 413);
    }
}

#[tokio::test]
async fn stops_rejected_upload_without_error() {
    let upstream = TestUpstream::echo();
    let gateway = Http3Gateway::with_limits(upstream.url(), json!({"max_body": "1KiB"}));
    let (quic, _socket) = gateway.connect_quic().await;
    let headers = [("content-length", "3000000"), ("expect", "100-continue")];
    let (send, recv) = open_raw_stream(&quic, &head("POST", &headers)).await;
    assert_eq!(end_of(recv).await, End::Status(413));
    let stopped = with_deadline(send.stopped()).await.unwrap();
    assert_eq!(stopped, Some(code(Code::H3_NO_ERROR)));
}

#[tokio::test]
async fn closes_connection_on_flood() {
    let upstream = TestUpstream::echo();
    let gateway = Http3Gateway::to(upstream.url());
    let invalid = head("GET", &[("connection", "close")]);

    for flood in ["cancelled", "malformed"] {
        let (quic, _socket) = gateway.connect_quic().await;
        for _ in 0..2000 {
            let Ok((mut send, mut recv)) = with_deadline(quic.open_bi()).await else {
                break;
            };
            if flood == "cancelled" {
                let _ = send.write_all(&head("GET", &[])).await;
                let _ = recv.stop(code(Code::H3_REQUEST_CANCELLED));
            } else {
                let _ = send.write_all(&invalid).await;
            }
        }
        assert_eq!(close_code(&quic).await, Code::H3_EXCESSIVE_LOAD, "{flood}");
    }
    gateway
        .wait_for_report("connections_closed", "http3_flood")
        .await;
    // New connections are still served.
    assert_eq!(gateway.client().await.get("/", &[]).await.status(), 200);
}

#[tokio::test]
async fn limits_size_of_known_control_frames_only() {
    let upstream = TestUpstream::echo();
    let gateway = Http3Gateway::to(upstream.url());
    let (quic, _socket) = gateway.connect_quic().await;
    let mut control = quic.open_uni().await.unwrap();

    // The connection survives 2 MB of unknown frames.
    let unknown = frame(RESERVED, &[0; 1000]).repeat(2000);
    let start = [vec![CONTROL_STREAM], frame(SETTINGS, b""), unknown].concat();
    with_deadline(control.write_all(&start)).await.unwrap();
    assert_eq!(exchange(&quic, &head("GET", &[])).await, End::Status(200));

    // A known frame with a huge length closes the connection.
    control
        .write_all(&frame_header(GOAWAY, 1 << 40))
        .await
        .unwrap();
    assert_ne!(close_code(&quic).await, Code::H3_NO_ERROR);
    gateway
        .wait_for_report("connections_closed", "http3_protocol")
        .await;
}
