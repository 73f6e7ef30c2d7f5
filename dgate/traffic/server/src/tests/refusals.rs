//! Tests of rejected requests and their responses.

use super::*;

#[tokio::test]
async fn responds_with_a_problem_document_when_hyper_rejects() {
    let server = Server::start(|_| ());
    let long = "u".repeat(100_000);
    let many: String = (0..150).map(|n| format!("x-{n}: v\r\n")).collect();
    let cases = [
        (
            "GET / HTTP/1.1\r\nhost: a\r\nbad header\r\n\r\n".to_owned(),
            400,
        ),
        (
            "GET / HTTP/1.1\r\ncontent-length: 1, 2\r\n\r\n".to_owned(),
            400,
        ),
        (
            "GET / HTTP/1.1\r\ntransfer-encoding: gzip\r\n\r\n".to_owned(),
            400,
        ),
        ("\x16\x03\x01 this is TLS\r\n\r\n".to_owned(), 400),
        (format!("GET /{long} HTTP/1.1\r\nhost: a\r\n\r\n"), 414),
        (format!("GET / HTTP/1.1\r\nx-a: {long}\r\n\r\n"), 431),
        (format!("GET / HTTP/1.1\r\n{many}\r\n"), 431),
    ];
    for (request, status) in &cases {
        // As the only request, and after another one on the same connection.
        for path in [None, Some("/first")] {
            let mut c = server.connect().await;
            if let Some(path) = path {
                assert!(c.get(path).await.contains(" 200 "));
            }
            c.send(request).await;
            assert_rejected(&c.read_to_end().await, *status);
        }
        // Directly behind another request.
        let mut c = server.connect().await;
        c.send(format!("GET /first HTTP/1.1\r\nhost: a\r\n\r\n{request}"))
            .await;
        assert!(c.response().await.contains(" 200 "));
        assert_rejected(&c.read_to_end().await, *status);
    }
    let mut c = server.connect().await;
    c.send("HEAD / HTTP/1.1\r\nbad header\r\n\r\n").await;
    assert!(
        c.read_to_end().await.ends_with("\r\n\r\n"),
        "no body for HEAD"
    );
}

#[tokio::test]
async fn handler_enforces_limits_stricter_than_hypers() {
    let server = Server::start(|l| l.max_headers = 30);
    let many: String = (0..40).map(|n| format!("x-{n}: v\r\n")).collect();
    for (request, status) in [
        (
            format!("GET /{} HTTP/1.1\r\nhost: a\r\n\r\n", "u".repeat(1100)),
            414,
        ),
        (
            format!(
                "GET / HTTP/1.1\r\nhost: a\r\nx: {}\r\n\r\n",
                "v".repeat(9000)
            ),
            431,
        ),
        (format!("GET / HTTP/1.1\r\n{many}\r\n"), 431),
    ] {
        let mut c = server.connect().await;
        c.send(request).await;
        assert!(
            c.response()
                .await
                .starts_with(&format!("HTTP/1.1 {status} "))
        );
        // The handler has responded, so the connection stays open.
        assert!(c.get("/next").await.contains(" 200 "));
    }
    let server = Server::start(|l| l.max_headers = 200);
    let mut c = server.connect().await;
    let many: String = (0..150).map(|n| format!("x-{n}: v\r\n")).collect();
    c.send(format!("GET / HTTP/1.1\r\n{many}\r\n")).await;
    assert!(c.response().await.contains(" 200 "));
}

#[tokio::test]
async fn keeps_error_responses_of_the_handler() {
    let server = Server::start(|_| ());
    let mut c = server.connect().await;
    let response = c.get("/refuse").await;
    assert!(
        response.starts_with("HTTP/1.1 413 ") && !response.contains("problem+json"),
        "{response}"
    );
    assert!(c.get("/after").await.contains(" 200 "));
}

#[tokio::test]
async fn clients_can_read_responses_during_an_upload() {
    let server = Server::start(|_| ());
    let mut c = server.connect().await;
    let size = 1024 * 1024;
    c.send(format!(
        "POST /refuse HTTP/1.1\r\nhost: a\r\ncontent-length: {size}\r\n\r\n"
    ))
    .await;
    c.send(vec![b'x'; 100 * 1024]).await;
    server.in_flight(1).await;
    // If the connection were closed immediately, these writes would cause a reset, and the response
    // would be lost.
    for _ in 0..9 {
        c.send(vec![b'x'; 100 * 1024]).await;
    }
    let response = c.response().await;
    assert!(response.starts_with("HTTP/1.1 413 "), "{response}");
    assert_eq!(c.read_to_end().await, "");
}

#[tokio::test]
async fn lingering_ends() {
    let server = Server::start(|_| ());
    let mut c = server.connect().await;
    c.send("POST /refuse HTTP/1.1\r\nhost: a\r\ncontent-length: 9000000\r\n\r\nx")
        .await;
    assert!(c.response().await.starts_with("HTTP/1.1 413 "));
    // The client neither sends nor closes.
    server.app.drain.start();
    timeout(TEST_TIMEOUT, server.app.drain.wait_idle())
        .await
        .expect("closed in time");
}
