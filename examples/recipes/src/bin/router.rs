//! Uses DGate components directly in an axum application. A plugin rate-limits each client, and
//! unmatched paths are proxied to an upstream.
//!
//! ```text
//! cd examples/recipes && cargo run --bin router
//! curl -i http://127.0.0.1:8080/hello     # axum; 429 after five requests in a second
//! curl -i http://127.0.0.1:8080/other     # the server on port 9000, or 502 without one
//! ```

use axum::Router;
use axum::routing::get;
use dgate::{BoxError, Key, Upstream, for_axum, plugin};
use dgate_plugin_rate_limit::{RateLimitConfig, RateLimitLayer};
use std::net::SocketAddr;
use tokio::net::TcpListener;

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    let upstream = Upstream::builder()
        .endpoint("http://127.0.0.1:9000")
        .build()?;
    let limit = RateLimitConfig::per_second(5).by(Key::ClientIp);
    let app = Router::new()
        .route("/hello", get(async || "hello\n"))
        .fallback_service(for_axum::service(upstream))
        .layer(for_axum::layer(plugin::new::<RateLimitLayer>(limit)?))
        // The rate limit and `X-Forwarded-For` need the client's IP address.
        .into_make_service_with_connect_info::<SocketAddr>();
    axum::serve(TcpListener::bind("127.0.0.1:8080").await?, app).await?;
    Ok(())
}
