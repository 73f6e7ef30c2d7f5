//! What the extractors of an axum handler receive on a route.

use super::{fetch, gateway_with_stack};
use axum::extract::{ConnectInfo, MatchedPath, OriginalUri, Path};
use axum::{Router, routing::get};
use dgate::{DGate, Pipeline, Request};
use dgate_tests::client::{self, Conn};
use dgate_tests::gateway::TestGateway;
use std::net::SocketAddr;
use tokio::io::AsyncWriteExt;

fn add_note_header(mut req: Request) -> Request {
    req.headers_mut().insert("x-note", 1.into());
    req
}

#[tokio::test]
async fn axum_handler_gets_parameters_of_every_pattern() {
    async fn describe_match(
        matched: MatchedPath,
        Path(values): Path<Vec<String>>,
        OriginalUri(uri): OriginalUri,
    ) -> String {
        format!("{} {} {uri}", matched.as_str(), values.join("|"))
    }
    // `expected` is the matched pattern, a space, and the parameters separated by `|`.
    for (pattern, path, expected) in [
        ("/", "/", "/ "),
        ("/u/{id}/", "/u/caf%C3%A9/?q", "/u/{id}/ café"),
        ("/f/{*rest}", "/f/a/b%2520", "/f/{*rest} a/b%20"),
        ("/:v/*/{id}/**", "/:v/x/7", "/:v/*/{id}/** 7"),
        // `MatchedPath` shows each parameter of a mixed segment as its own segment.
        ("/{a}-{b}.png", "/1-2.png", "/{a}/{b} 1|2"),
    ] {
        // The extractors must also work behind a tower layer. The note itself is not used.
        let stack = Pipeline::new(get(describe_match))
            .layer(tower::util::MapRequestLayer::new(add_note_header));
        let response = fetch(DGate::builder().route(pattern, stack), path).await;
        assert_eq!(*response.body(), format!("{expected} {path}"));
    }
}

#[tokio::test]
async fn axum_router_gets_parameters_once() {
    let app = Router::new().route("/{id}", get(async |Path(id): Path<String>| id));
    assert_eq!(
        fetch(DGate::builder().route("/{id}", app), "/7")
            .await
            .body(),
        "7"
    );
}

#[tokio::test]
async fn axum_handler_gets_peer_address() {
    let peer = async |ConnectInfo(peer): ConnectInfo<SocketAddr>| peer.ip().to_string();
    let gateway = TestGateway::serving(DGate::builder().route("/peer", get(peer)));
    assert_eq!(
        client::get(gateway.addr(), "/peer").await.text(),
        "127.0.0.1"
    );
}

#[tokio::test]
async fn axum_handler_accepts_upgrade() {
    let accept_upgrade = async |req: Request| {
        tokio::spawn(async move {
            let mut io = hyper_util::rt::TokioIo::new(hyper::upgrade::on(req).await.unwrap());
            io.write_all(b"hello").await.unwrap();
            io.flush().await.unwrap();
        });
        (
            http::StatusCode::SWITCHING_PROTOCOLS,
            [("connection", "upgrade"), ("upgrade", "chat")],
        )
    };
    let gateway = TestGateway::serving(gateway_with_stack(get(accept_upgrade)));
    let mut conn = Conn::open(gateway.addr()).await;
    conn.send("GET / HTTP/1.1\r\nHost: h\r\nConnection: upgrade\r\nUpgrade: chat\r\n\r\n")
        .await;
    assert_eq!(conn.read_head().await.status, 101);
    assert_eq!(conn.read_exact(5).await, b"hello");
}
