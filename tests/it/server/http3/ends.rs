//! Tests of HTTP/3 requests and connections that end early: cancellations, failures, timeouts and
//! shutdowns.

use super::*;
use futures_util::future::join_all;
use tokio::sync::Notify;

/// A GOAWAY frame with the largest stream ID, which only announces the shutdown.
const FIRST_GOAWAY: &[u8] = b"\x07\x08\xff\xff\xff\xff\xff\xff\xff\xfc";
/// The frame type (RFC 9114 §7.2.6).
const GOAWAY: u8 = 7;

#[tokio::test]
async fn propagates_cancel_to_silent_upstream() {
    // The upstream falls silent before the head of its response, or after it.
    for response_start in ["", CHUNKED] {
        let (upstream, mut events) = stalling_upstream(response_start.to_owned());
        let gateway = Http3Gateway::to(upstream.url());
        let (quic, _socket) = gateway.connect_quic().await;
        let (mut send, mut recv) = open_raw_stream(&quic, &head("GET", &[])).await;
        send.finish().unwrap();
        assert_eq!(with_deadline(events.recv()).await, Some("request"));
        if !response_start.is_empty() {
            with_deadline(recv.read_chunk(1, true)).await.unwrap();
        }
        recv.stop(code(Code::H3_REQUEST_CANCELLED)).unwrap();
        assert_eq!(with_deadline(events.recv()).await, Some("closed"));
        assert!(quic.close_reason().is_none());
    }
}

#[tokio::test]
async fn aborts_upstream_request_on_reset_upload() {
    let (upstream, mut events) = stalling_upstream(String::new());
    let gateway = Http3Gateway::to(upstream.url());
    let (quic, _socket) = gateway.connect_quic().await;
    let (mut send, _recv) =
        open_raw_stream(&quic, &[head("POST", &[]), frame(DATA, b"ab")].concat()).await;
    assert_eq!(with_deadline(events.recv()).await, Some("request"));
    send.reset(code(Code::H3_REQUEST_CANCELLED)).unwrap();
    assert_eq!(with_deadline(events.recv()).await, Some("closed"));
    // Without the last chunk, the upstream cannot mistake the body for complete.
    assert!(!upstream.received(0).ends_with(b"0\r\n\r\n"));
    assert_eq!(access_record(&gateway)["error.kind"], "client_closed");
}

fn access_record(gateway: &Http3Gateway) -> Value {
    serde_json::from_str(&gateway.process.wait_for_line("latency_ms")).unwrap()
}

#[tokio::test]
async fn logs_shutdown_as_cause_of_cut_upload() {
    let (upstream, mut events) = stalling_upstream(String::new());
    let gateway = Http3Gateway::start(
        proxy_to(upstream.url()),
        json!({"shutdown_timeout": "100ms"}),
    );
    let (quic, _socket) = gateway.connect_quic().await;
    let _stream = open_raw_stream(&quic, &[head("POST", &[]), frame(DATA, b"ab")].concat()).await;
    assert_eq!(with_deadline(events.recv()).await, Some("request"));
    gateway.process.signal("TERM");
    assert_eq!(access_record(&gateway)["error.kind"], "shutdown");
}

#[tokio::test]
async fn resets_broken_response() {
    let upstream = RawUpstream::start(|mut conn| async move {
        conn.read_head().await?;
        conn.write([CHUNKED, "4\r\nhalf\r\n"].concat()).await?;
        conn.close().await
    });
    let gateway = Http3Gateway::to(upstream.url());
    let (quic, _socket) = gateway.connect_quic().await;
    let end = exchange(&quic, &head("POST", &[])).await;
    assert_eq!(end, End::Reset(Code::H3_INTERNAL_ERROR));
}

#[tokio::test]
async fn resets_unread_response_then_closes_idle_connection() {
    let large = "HTTP/1.1 200 OK\r\nContent-Length: 9000000\r\n\r\n".to_owned();
    let (upstream, mut events) = stalling_upstream(large + &"x".repeat(3_000_000));
    let gateway = Http3Gateway::with_limits(upstream.url(), json!({"idle_timeout": "500ms"}));
    let (quic, _socket) = gateway.connect_quic().await;
    let (mut send, recv) = open_raw_stream(&quic, &head("GET", &[])).await;
    send.finish().unwrap();
    assert_eq!(with_deadline(events.recv()).await, Some("request"));
    assert_eq!(with_deadline(events.recv()).await, Some("closed"));
    gateway
        .wait_for_report("http3_streams_reset", "unread")
        .await;

    // The connection is idle now, so the gateway closes it.
    assert_eq!(close_code(&quic).await, Code::H3_NO_ERROR);
    assert_eq!(end_of(recv).await, End::Reset(Code::H3_REQUEST_CANCELLED));
}

/// Reads the control stream of the gateway until it ends with these bytes.
async fn read_control_stream_until(control: &mut RecvStream, end: &[u8]) {
    let mut read = Vec::new();
    while !read.ends_with(end) {
        let chunk = with_deadline(control.read_chunk(1, true)).await.unwrap();
        read.extend_from_slice(&chunk.unwrap().bytes);
    }
}

#[tokio::test]
async fn shuts_down_gracefully_with_goaway() {
    let release = Arc::new(Notify::new());
    let released = release.clone();
    let upstream = TestUpstream::with(move |request| {
        let released = released.clone();
        async move {
            if request.method == "DELETE" {
                released.notified().await;
            }
            Response::new("x".repeat(900_000))
        }
    });

    let mut gateway = Http3Gateway::to(upstream.url());
    let (quic, _socket) = gateway.connect_quic().await;
    let mut control = with_deadline(quic.accept_uni()).await.unwrap();

    // The upstream holds back its response to DELETE, so this request is in flight at SIGTERM.
    let (mut send, slow) = open_raw_stream(&quic, &head("DELETE", &[])).await;
    send.finish().unwrap();
    let arrived = async || !upstream.requests().is_empty();
    poll_until(DEADLINE, "the request", arrived).await;
    gateway.process.signal("TERM");
    assert_rejects_requests_after_second_goaway(&quic, &mut control).await;

    // The request in flight completes, and then the process exits.
    release.notify_one();
    assert_eq!(end_of(slow).await, End::Status(200));
    assert_eq!(close_code(&quic).await, Code::H3_NO_ERROR);
    assert_eq!(gateway.process.wait(DEADLINE), Some(0));
}

async fn assert_rejects_requests_after_second_goaway(
    quic: &quinn::Connection,
    control: &mut RecvStream,
) {
    read_control_stream_until(control, FIRST_GOAWAY).await;
    // On a busy machine, this request may come too late. The second GOAWAY then says so.
    let rejected = End::Reset(Code::H3_REQUEST_REJECTED);
    let end = exchange(quic, &head("GET", &[])).await;
    assert!([End::Status(200), rejected].contains(&end));
    // Request streams have the IDs 0, 4, 8 and so on.
    let first_rejected_stream = if end == rejected { 4 } else { 8 };
    let payload_length = 1;
    read_control_stream_until(control, &[GOAWAY, payload_length, first_rejected_stream]).await;
    assert_eq!(exchange(quic, &head("GET", &[])).await, rejected);
}

#[tokio::test]
async fn closes_idle_connection_when_full() {
    let upstream = TestUpstream::echo();
    let gateway = Http3Gateway::with_limits(upstream.url(), json!({"max_connections": 1}));
    let mut client = gateway.client().await;
    client.get("/", &[]).await;

    // A TCP client needs the only connection slot.
    let other = dgate_tests::client::get(gateway.process.addr(), "/").await;
    assert_eq!(other.status, 200);
    assert_eq!(close_code(&client.quic).await, Code::H3_NO_ERROR);
}

#[tokio::test]
async fn closes_connection_cleanly_after_many_broken_streams() {
    let upstream = TestUpstream::echo();
    let limits = json!({"idle_timeout": "1h", "max_uri": 64});
    let gateway = Http3Gateway::with_limits(upstream.url(), limits);
    let (quic, _socket) = gateway.connect_quic().await;
    // Four rounds of 512 empty streams reach the limit of 2048 failed streams. Empty streams count
    // as a flood once they outnumber started requests by more than 1024, so the last two rounds
    // also start requests. Their path is too long, so they get a 414 without an upstream.
    let path = "/a".repeat(50);
    let too_long = fields(&[
        (":method", "GET"),
        (":scheme", "https"),
        (":authority", HOST),
        (":path", &path),
    ]);
    let send_on_512_streams =
        async |sent: &[u8]| join_all((0..512).map(|_| exchange(&quic, sent))).await;
    for round in 0..4 {
        if round > 1 {
            assert_eq!(
                send_on_512_streams(&too_long).await,
                [End::Status(414); 512]
            );
        }
        let incomplete = End::Reset(Code::H3_REQUEST_INCOMPLETE);
        assert_eq!(send_on_512_streams(&[]).await, [incomplete; 512]);
    }
    assert_eq!(close_code(&quic).await, Code::H3_NO_ERROR);
}
