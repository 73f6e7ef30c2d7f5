//! A gateway in an axum application, and axum handlers in that gateway.
//!
//! ```text
//! cd examples/recipes && cargo run --bin handlers
//! curl http://127.0.0.1:8080/healthz http://127.0.0.1:8080/users/7 http://127.0.0.1:8080/app
//! ```

use axum::extract::{ConnectInfo, Path, State};
use axum::{Router, routing::get};
use dgate::{BoxError, DGate};
use std::net::SocketAddr;
use tokio::net::TcpListener;

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    let gateway = DGate::builder()
        .route("/users/{id}", get(user).with_state("shop"))
        .config_file("dgate.yaml")
        .build()
        .await?;
    let app = Router::new()
        .route("/healthz", get(async || "ok\n"))
        .fallback_service(gateway);
    let address = std::env::var("LISTEN").unwrap_or_else(|_| "127.0.0.1:8080".to_owned());
    let listener = TcpListener::bind(address).await?;
    eprintln!("listening on {}", listener.local_addr()?);
    // The gateway reads the client's IP address from `ConnectInfo`.
    let app = app.into_make_service_with_connect_info::<SocketAddr>();
    Ok(axum::serve(listener, app).await?)
}

async fn user(
    State(site): State<&'static str>,
    Path(id): Path<u32>,
    ConnectInfo(peer): ConnectInfo<SocketAddr>,
) -> String {
    format!("user {id} of {site}, for {}\n", peer.ip())
}
