//! A route with its own stack: hooks as functions, a plugin, traffic layers and an upstream.
//!
//! ```text
//! cargo run -p example-custom-stack                                         # with two echo upstreams
//! cargo run -p example-custom-stack http://10.0.0.1:80 http://10.0.0.2:80   # or with your upstreams
//! curl -i http://127.0.0.1:8080/orders/7                            # round-robin balancing
//! curl -i -H 'X-Region: eu' http://127.0.0.1:8080/orders/7          # always the first upstream
//! curl -i --data-binary @Cargo.lock http://127.0.0.1:8080/orders/   # too large: the error handler responds
//! ```

use axum::extract::Request as AxumRequest;
use dgate::hook::{ErrorHandlerLayer, FetchUpstreamLayer};
use dgate::layer::{BodyLimitLayer, RetryConfig, RetryLayer, TimeoutLayer};
use dgate::{
    Body, BoxError, DGate, Error, Exchange, Flow, Pipeline, Response, Target, Upstream, plugin,
};
use dgate_plugin_request_id::{RequestId, RequestIdConfig};
use http::request::Parts;
use std::time::Duration;
use tokio::net::TcpListener;

const LISTEN: &str = "127.0.0.1:8080";

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    let mut args = std::env::args().skip(1);
    let (first, second) = match (args.next(), args.next()) {
        (Some(first), Some(second)) => (first, second),
        _ => (echo("first").await?, echo("second").await?),
    };
    let orders = orders(&first, &second)?;
    println!("try: curl -i http://{LISTEN}/orders/7");
    DGate::builder()
        .layer(tower_http::compression::CompressionLayer::new())
        .route("/orders/**", orders)
        .serve(LISTEN)
        .await?;
    Ok(())
}

/// The stack for orders, outermost layer first.
fn orders(first: &str, second: &str) -> Result<Pipeline, BoxError> {
    let eu: Target = first.parse()?;
    let nearest = move |_ctx: Exchange, head: Parts| {
        let region = head.headers.get("x-region").is_some_and(|r| r == "eu");
        let target = region.then(|| eu.clone());
        async move { Flow::Ok(target) }
    };
    let request_id = plugin::new::<RequestId>(RequestIdConfig::default())?;
    Ok(Pipeline::builder()
        // Outermost, so that it handles all errors below.
        .layer(ErrorHandlerLayer::from_fn(error_response))
        // Before all layers that may read a body.
        .layer(BodyLimitLayer::new(16 * 1024))
        // One deadline covers all attempts.
        .layer(TimeoutLayer::deadline(Duration::from_secs(3)))
        .layer(request_id)
        // The following layers run again for each attempt.
        .layer(RetryLayer::new(RetryConfig::default().attempts(3)))
        .layer(FetchUpstreamLayer::from_fn(nearest))
        .service(
            Upstream::builder()
                .endpoint(first)
                .endpoint(second)
                .build()?,
        ))
}

/// A custom error response with the original status.
async fn error_response(ctx: Exchange, error: Error) -> Result<Response, Error> {
    let text = format!("sorry ({}), request ID {}\n", error.code(), ctx.id());
    let mut response = Response::new(Body::from(text));
    *response.status_mut() = error.status();
    // Keeps `Retry-After` and `WWW-Authenticate`.
    response
        .headers_mut()
        .extend(error.headers().iter().cloned());
    Ok(response)
}

/// Starts an upstream that responds with its name and the received request, and returns its URL.
async fn echo(name: &'static str) -> std::io::Result<String> {
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let url = format!("http://{}", listener.local_addr()?);
    let app = axum::Router::new().fallback(async move |req: AxumRequest| {
        format!(
            "{name}: {} {}\n{:#?}\n",
            req.method(),
            req.uri(),
            req.headers()
        )
    });
    tokio::spawn(async move { axum::serve(listener, app).await });
    Ok(url)
}
