//! Tests of the connection pool, and of its settings in `connections`.

use dgate_core::upstream::UpstreamBuilder;
use dgate_tests::gateway::{TestGateway, proxy_to};
use serde_json::{Value, json};

use super::*;

fn builder_with_connections(url: String, connections: Value) -> UpstreamBuilder {
    let connections = serde_json::from_value(connections).unwrap();
    Upstream::builder().endpoint(url).connections(connections)
}

/// Responds to all requests of a connection, and reports its end.
fn keep_alive_upstream() -> (RawUpstream, mpsc::UnboundedReceiver<()>) {
    let (close_sender, closed) = mpsc::unbounded_channel();
    let origin = RawUpstream::start(move |mut conn| {
        let close_sender = close_sender.clone();
        async move {
            while conn.read_head().await.is_ok() {
                conn.write(OK).await?;
            }
            let _ = close_sender.send(());
            Ok(())
        }
    });
    (origin, closed)
}

#[tokio::test]
async fn closes_connections_after_idle_timeout() {
    let (origin, mut closed) = keep_alive_upstream();
    let upstream = builder_with_connections(origin.url(), json!({"idle_timeout": "50ms"}))
        .build()
        .unwrap();
    assert_eq!(
        body_text(call_upstream(&upstream, get("/")).await.unwrap()).await,
        "ok"
    );
    assert_eq!(within("the close", closed.recv()).await, Some(()));
}

#[tokio::test]
async fn stops_using_a_connection_before_its_keep_alive_timeout() {
    let origin = RawUpstream::start(|mut conn| async move {
        while conn.read_head().await.is_ok() {
            conn.write("HTTP/1.1 204 No Content\r\nKeep-Alive: timeout=30\r\n\r\n")
                .await?;
        }
        Ok(())
    });
    let upstream = plain_client(origin.url());
    for (idle_seconds, connections) in [(0, 1), (10, 1), (29, 2)] {
        tokio::time::pause();
        tokio::time::advance(Duration::from_secs(idle_seconds)).await;
        tokio::time::resume();
        let post = request(Method::POST, "/", Body::empty());
        assert_eq!(call_upstream(&upstream, post).await.unwrap().status(), 204);
        assert_eq!(origin.connections(), connections, "{idle_seconds}");
    }
}

#[tokio::test]
async fn keeps_pooled_connection_until_max_idle_changes() {
    let (origin, _closed) = keep_alive_upstream();
    let mut bundle = proxy_to(origin.url());
    // Each worker has its own pool, so one worker makes the counts predictable.
    let gateway = TestGateway::configured(bundle.clone(), json!({"proxy": {"workers": 1}}));

    // The changed field, and the total number of connections after three more requests.
    for (field, value, connections) in [
        ("tags", json!(["a"]), 1),
        // 55s is the default, so the effective settings of the pool are the same.
        ("connections", json!({"idle_timeout": "55s"}), 1),
        // Other settings need a new pool, which opens its own connection.
        ("connections", json!({"max_idle": 1}), 2),
        ("tags", json!(["b"]), 2),
        // Without pooling, each of the three requests opens a connection.
        ("connections", json!({"max_idle": 0}), 5),
    ] {
        bundle["services"][0][field] = value;
        gateway.apply(bundle.clone()).await;
        for _ in 0..3 {
            assert_eq!(
                dgate_tests::client::get(gateway.addr(), "/").await.status,
                200
            );
        }
        assert_eq!(origin.connections(), connections, "{bundle}");
    }
}

#[tokio::test]
async fn limits_size_of_response_headers() {
    let origin = TestUpstream::with(|_| async {
        let response = http::Response::builder().header("large", "x".repeat(300_000));
        response.body("ok").unwrap()
    });
    for protocol in [Protocol::Http1, Protocol::H2c] {
        // The header exceeds the default limit of 256 KiB, which `null` selects.
        for (limit, is_accepted) in [(json!(null), false), (json!("1MiB"), true)] {
            let upstream =
                builder_with_connections(origin.url(), json!({"max_response_header_bytes": limit}));
            let upstream = upstream.protocol(protocol).build().unwrap();
            let reply = within("the response", call_upstream(&upstream, get("/"))).await;
            assert_eq!(reply.is_ok(), is_accepted, "{protocol:?} with {limit}");
        }
    }
}

#[tokio::test]
async fn rejects_too_small_header_limit() {
    let origin = TestUpstream::echo();
    // The minimum is 1 KiB.
    let builder = builder_with_connections(origin.url(), json!({"max_response_header_bytes": 64}));
    assert!(builder.build().is_err());
}

#[tokio::test]
async fn keeps_all_connections_of_a_burst() {
    const BURST_SIZE: usize = 300;
    // The upstream responds only when a whole burst has arrived, so each request needs its own
    // connection.
    let barrier = std::sync::Arc::new(tokio::sync::Barrier::new(BURST_SIZE));
    let origin = RawUpstream::start(move |mut conn| {
        let barrier = barrier.clone();
        async move {
            loop {
                conn.read_head().await?;
                barrier.wait().await;
                conn.write(OK).await?;
            }
        }
    });
    let upstream = plain_client(origin.url());
    for _ in 0..3 {
        let send_request =
            |_| async { body_text(call_upstream(&upstream, get("/")).await.unwrap()).await };
        within(
            "a burst",
            futures_util::future::join_all((0..BURST_SIZE).map(send_request)),
        )
        .await;
    }
    // The later bursts have reused the connections of the first.
    assert_eq!(origin.connections(), BURST_SIZE);
}
