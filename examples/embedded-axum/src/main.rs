//! A gateway inside an axum application: axum handles its own routes, and the gateway all others.
//! The gateway is a tower `Service`, without a listener or threads of its own.
//!
//! ```text
//! cargo run -p example-embedded-axum                                   # with its own echo upstream on port 9000
//! UPSTREAM=http://example.org cargo run -p example-embedded-axum       # or with your upstream
//! curl http://127.0.0.1:8080/healthz        # axum
//! curl http://127.0.0.1:8080/api/users      # the gateway, with a route from dgate.yaml
//! curl http://127.0.0.1:8080/elsewhere      # the gateway without a matching route: 404
//! ```

use axum::Router;
use axum::extract::Request;
use axum::routing::get;
use dgate::{BoxError, DGate};
use std::net::SocketAddr;
use tokio::net::TcpListener;

const LISTEN: &str = "127.0.0.1:8080";
const CONFIG: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/dgate.yaml");

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    if std::env::var_os("UPSTREAM").is_none() {
        echo().await?;
    }
    // If the file has errors, `build` returns all of them, one per line, and nothing is started.
    let gateway = DGate::builder().config_file(CONFIG).build().await?;
    let app = Router::new()
        .route("/healthz", get(async || "ok\n"))
        .fallback_service(gateway)
        // The gateway needs the client's IP address for `X-Forwarded-For`.
        .into_make_service_with_connect_info::<SocketAddr>();
    println!("try: curl http://{LISTEN}/healthz http://{LISTEN}/api/users");
    axum::serve(TcpListener::bind(LISTEN).await?, app).await?;
    Ok(())
}

/// Starts an echo upstream at the address in `dgate.yaml`.
async fn echo() -> std::io::Result<()> {
    let listener = TcpListener::bind("127.0.0.1:9000").await?;
    let app = Router::new().fallback(async |req: Request| {
        format!("{} {}\n{:#?}\n", req.method(), req.uri(), req.headers())
    });
    tokio::spawn(async move { axum::serve(listener, app).await });
    Ok(())
}
