//! Tests a gateway without sockets. A `DGate` is a tower service, and a layer stands in for the
//! upstreams.

use dgate::{Body, BoxError, DGate, Request};
use std::convert::Infallible;
use tower::{ServiceExt, layer::layer_fn, service_fn};

/// Builds the gateway from `dgate.yaml`, with mock upstreams that echo the request URL.
async fn gateway() -> dgate::Result<DGate> {
    let upstream = service_fn(async |req: Request| Ok::<_, Infallible>(req.uri().to_string()));
    DGate::builder()
        .config_file(concat!(env!("CARGO_MANIFEST_DIR"), "/dgate.yaml"))
        .upstream_layer(layer_fn(move |_client| upstream))
        .build()
        .await
}

#[tokio::test]
async fn requests_reach_the_application() -> Result<(), BoxError> {
    let request = http::Request::get("/app/orders?page=2").body(Body::empty())?;
    let Ok(response) = gateway().await?.oneshot(request).await;
    let body = axum::body::to_bytes(response.into_body(), 1024).await?;
    assert_eq!(body, "http://127.0.0.1:9000/app/orders?page=2");
    Ok(())
}

#[tokio::test]
async fn other_paths_are_not_found() -> Result<(), BoxError> {
    let request = http::Request::get("/admin").body(Body::empty())?;
    let Ok(response) = gateway().await?.oneshot(request).await;
    assert_eq!(response.status(), 404);
    Ok(())
}
