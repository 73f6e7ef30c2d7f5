//! Tests of sequential and concurrent requests.

use super::*;

#[tokio::test]
async fn http1_and_http2_with_prior_knowledge_share_a_port() {
    let server = Server::start(|_| ());
    let mut h1 = server.connect().await;
    assert!(h1.get("/a").await.ends_with("HTTP/1.1 /a 1 0"));
    assert!(h1.get("/b").await.ends_with("HTTP/1.1 /b 2 0"));

    let io = TokioIo::new(server.connect().await.0);
    let (mut h2, conn) = hyper::client::conn::http2::handshake(TokioExecutor::new(), io)
        .await
        .unwrap();
    tokio::spawn(conn);
    for n in 1..=3 {
        let req = Request::post("http://a/c").body(Body::from("xyz")).unwrap();
        let body = h2
            .send_request(req)
            .await
            .unwrap()
            .collect()
            .await
            .unwrap()
            .to_bytes();
        assert_eq!(body, format!("HTTP/2.0 /c {n} 3"));
    }
}

#[tokio::test]
async fn accepts_request_heads_byte_by_byte() {
    let server = Server::start(|_| ());
    let mut c = server.connect().await;
    // `PROPFIND` shares its first letters with the HTTP/2 preface.
    for byte in b"PROPFIND /slow HTTP/1.1\r\nhost: a\r\ncontent-length: 3\r\n\r\nabc" {
        c.send([*byte]).await;
        tokio::task::yield_now().await;
    }
    assert!(c.response().await.ends_with("/slow 1 3"));

    let mut c = server.connect().await;
    for byte in b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" {
        c.send([*byte]).await;
        tokio::task::yield_now().await;
    }
    c.send(b"\0\0\0\x04\0\0\0\0\0").await; // an empty SETTINGS frame
    let mut settings = [0; 4];
    timeout(TEST_TIMEOUT, c.0.read_exact(&mut settings))
        .await
        .unwrap()
        .unwrap();
    assert_eq!(settings[3], 4, "the server's SETTINGS");
}

#[tokio::test]
async fn pipelined_requests_are_answered_in_order() {
    let server = Server::start(|_| ());
    let mut c = server.connect().await;
    let all: String = (0..20)
        .map(|n| format!("GET /{n} HTTP/1.1\r\nhost: a\r\n\r\n"))
        .collect();
    c.send(all).await;
    for n in 0..20 {
        assert!(c.response().await.ends_with(&format!("/{n} {} 0", n + 1)));
    }
}

#[tokio::test]
async fn early_hints_precede_the_response() {
    let server = Server::start(|_| ());
    let mut c = server.connect().await;
    for _ in 0..2 {
        c.send("GET /early HTTP/1.1\r\nhost: a\r\n\r\n").await;
        assert_eq!(
            c.head().await,
            "HTTP/1.1 103 Early Hints\r\nlink: </a.css>\r\n\r\n"
        );
        server.app.gate.add_permits(1);
        assert!(c.response().await.ends_with("late"));
    }
    // The early hints arrive together with the response.
    server.app.gate.add_permits(1);
    c.send("GET /early HTTP/1.1\r\nhost: a\r\n\r\n").await;
    assert!(c.head().await.starts_with("HTTP/1.1 103 "));
    assert!(c.response().await.ends_with("late"));
}

#[tokio::test]
async fn a_panic_ends_only_its_connection() {
    let server = Server::start(|_| ());
    let mut bad = server.connect().await;
    let mut good = server.connect().await;
    assert!(good.get("/a").await.contains(" 200 "));
    bad.send("GET /panic HTTP/1.1\r\nhost: a\r\n\r\n").await;
    assert_eq!(bad.read_to_end().await, "");
    assert!(good.get("/a").await.contains(" 200 "));
    server
        .wait_until("counted", |s| {
            s.app.drain.open() == 1 && s.limiter.open_connections() == 1
        })
        .await;
}

#[tokio::test]
async fn drops_the_handler_when_the_client_disconnects() {
    let server = Server::start(|_| ());
    let mut c = server.connect().await;
    c.send("GET /wait HTTP/1.1\r\nhost: a\r\n\r\n").await;
    server.in_flight(1).await;
    drop(c);
    server
        .wait_until("closed", |s| s.app.drain.open() == 0)
        .await;
}

#[tokio::test]
async fn http10_connections_close_by_default() {
    let server = Server::start(|_| ());
    let mut c = server.connect().await;
    c.send("GET /a HTTP/1.0\r\nconnection: keep-alive\r\n\r\n")
        .await;
    assert!(c.response().await.contains("connection: keep-alive\r\n"));
    c.send("GET /b HTTP/1.0\r\n\r\n").await;
    assert!(c.read_to_end().await.ends_with("/b 2 0"));
}

#[test]
fn addresses_are_valid_header_values() {
    let info = ConnInfo::new(
        "[::ffff:10.0.0.7]:1".parse().unwrap(),
        "127.0.0.1:8080".parse().unwrap(),
        None,
        None,
    );
    assert_eq!(info.forwarded_for(), "10.0.0.7");
    assert_eq!(info.forwarded_port(), "8080");
}

#[tokio::test]
async fn http2_clients_get_100_continue() {
    let server = Server::start(|_| ());
    let mut c = server.connect().await;
    let next_head = async |c: &mut Client| loop {
        let mut frame = [0; 9];
        timeout(TEST_TIMEOUT, c.0.read_exact(&mut frame))
            .await
            .expect("a frame in time")
            .unwrap();
        let length = u32::from_be_bytes([0, frame[0], frame[1], frame[2]]);
        let mut payload = vec![0; length as usize];
        c.0.read_exact(&mut payload).await.unwrap();
        if frame[3] == 1 {
            return payload;
        }
    };
    c.send(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0")
        .await;
    // POST http://a/b with `expect: 100-continue` on stream 1.
    let head = b"\x83\x86\x04\x02/b\x01\x01a\x0f\x14\x0c100-continue";
    let length = u8::try_from(head.len()).unwrap();
    c.send([&[0, 0, length, 1, 4, 0, 0, 0, 1], &head[..]].concat())
        .await;
    let interim = next_head(&mut c).await;
    c.send(b"\0\0\x03\0\x01\0\0\0\x01xyz").await;
    let last = next_head(&mut c).await;
    assert!(interim.len() < last.len(), "{interim:?} {last:?}");
}
