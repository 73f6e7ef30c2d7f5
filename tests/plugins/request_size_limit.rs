//! Tests of `request-size-limit` in a pipeline.

use dgate_core::{Body, BoxError, Error, Pipeline, Registry, Request, Response, Setup};
use dgate_plugin_request_size_limit::RequestSizeLimit;
use http::header;
use http_body_util::BodyExt;
use serde_json::{Value, json};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use tower::{Layer, service_fn};

use crate::stack::send;

/// Sends a body through the plugin. Returns the number of bytes that the service has read, and
/// whether it was called.
async fn upload_through_limit(config: Value, request: Request) -> (Result<usize, Error>, bool) {
    let mut registry = Registry::default();
    registry.add::<RequestSizeLimit>();
    let entry = registry.get("request-size-limit").unwrap();
    let plugged = entry.plug(config, &Setup::default()).unwrap();
    let called = Arc::new(AtomicBool::new(false));
    let seen = called.clone();
    let reading = Pipeline::new(service_fn(move |req: Request| {
        seen.store(true, Relaxed);
        async {
            let body = req.into_body().collect().await.map_err(BoxError::from)?;
            let mut response = Response::new(Body::empty());
            response.extensions_mut().insert(body.to_bytes().len());
            Ok::<_, BoxError>(response)
        }
    }));
    let reply = send(plugged.layer(reading), request).await;
    let read = reply.map(|res| *res.extensions().get::<usize>().unwrap());
    (read, called.load(Relaxed))
}

fn declared(bytes: usize) -> Request {
    let request = http::Request::post("/").header(header::CONTENT_LENGTH, bytes);
    request.body(Body::from(vec![b'x'; bytes])).unwrap()
}

fn streamed(pieces: &'static [&'static str]) -> Request {
    let pieces = pieces.iter().map(|p| Ok::<_, std::io::Error>(*p));
    http::Request::new(Body::from_stream(futures_util::stream::iter(pieces)))
}

#[tokio::test]
async fn passes_bodies_up_to_the_limit() {
    let (read, _) = upload_through_limit(json!({"max_body_bytes": "1KiB"}), declared(1024)).await;
    assert_eq!(read.unwrap(), 1024);
    let (read, _) =
        upload_through_limit(json!({"max_body_bytes": 4}), streamed(&["ab", "cd"])).await;
    assert_eq!(read.unwrap(), 4);
}

#[tokio::test]
async fn rejects_a_large_declared_body_before_the_service() {
    let (read, called) =
        upload_through_limit(json!({"max_body_bytes": "1KiB"}), declared(1025)).await;
    let error = read.unwrap_err();
    assert_eq!(
        (error.status().as_u16(), error.code()),
        (413, "body_too_large")
    );
    assert!(!called);
}

#[tokio::test]
async fn aborts_an_undeclared_body_above_the_limit() {
    let (read, called) =
        upload_through_limit(json!({"max_body_bytes": 3}), streamed(&["ab", "cd"])).await;
    assert_eq!(read.unwrap_err().status(), 413);
    assert!(called);
}

#[tokio::test]
async fn can_require_a_declared_length() {
    let config = json!({"max_body_bytes": 100, "require_content_length": true});
    let (read, called) = upload_through_limit(config.clone(), streamed(&["ab"])).await;
    let error = read.unwrap_err();
    assert_eq!(
        (error.status().as_u16(), error.code()),
        (411, "length_required")
    );
    assert!(!called);
    // A request without a body has no declared length.
    let (read, _) = upload_through_limit(config.clone(), Request::new(Body::empty())).await;
    assert_eq!(read.unwrap(), 0);
    let (read, _) = upload_through_limit(config, declared(10)).await;
    assert_eq!(read.unwrap(), 10);
}

#[test]
fn rejects_invalid_configurations() {
    let mut registry = Registry::default();
    registry.add::<RequestSizeLimit>();
    let entry = registry.get("request-size-limit").unwrap();
    for config in [
        json!({}),
        json!({"max_body_bytes": "much"}),
        json!({"max_body_bytes": 1, "limit": 1}),
    ] {
        assert!(entry.plug(config, &Setup::default()).is_err());
    }
}
