//! Wraps a complete gateway, equivalent to `dgate serve`, in tower and tower-http layers.
//!
//! ```text
//! cd examples/recipes && cargo run --bin middleware
//! curl -i --compressed -H 'Origin: https://shop.example' http://127.0.0.1:8080/nowhere
//! ```

use dgate::DGate;
use http::HeaderValue;
use std::time::Duration;
use tower::ServiceBuilder;
use tower_http::compression::CompressionLayer;
use tower_http::cors::CorsLayer;

#[tokio::main]
async fn main() -> dgate::Result<()> {
    // A limit and its load shedding must be in one `ServiceBuilder`. Clients get 503 or 504.
    let limits = ServiceBuilder::new()
        .load_shed()
        .concurrency_limit(1000)
        .timeout(Duration::from_secs(30));
    DGate::builder()
        // Outermost, so that browsers can also read errors.
        .layer(CorsLayer::new().allow_origin(HeaderValue::from_static("https://shop.example")))
        .layer(CompressionLayer::new())
        .layer(limits)
        .config_file("dgate.yaml")
        .run()
        .await
}
