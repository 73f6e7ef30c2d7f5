//! Tests of `request-id` through the public API.

#![allow(clippy::unwrap_used, reason = "in a test the panic is the report")]

use dgate_core::exchange::Client;
use dgate_core::{Body, Exchange, HookLayer, Pipeline, Plugin, Request, Response, Setup};
use dgate_plugin_request_id::{RequestId, RequestIdConfig};
use http::HeaderValue;
use serde_json::json;
use tower::ServiceExt;

/// Sends a request with these headers through the plugin. The response header `seen` contains the
/// value of `name` that the upstream got. The other response headers come from the plugin.
async fn send(config: serde_json::Value, name: &'static str, headers: &[(&str, &str)]) -> Response {
    let config: RequestIdConfig = serde_json::from_value(config).unwrap();
    let plugin = RequestId::new(config, &Setup::default()).unwrap();
    let upstream = tower::service_fn(move |req: Request| async move {
        let mut response = Response::new(Body::empty());
        if let Some(value) = req.headers().get(name) {
            response.headers_mut().insert("seen", value.clone());
        }
        Ok::<_, std::convert::Infallible>(response)
    });
    let stack = Pipeline::builder()
        .layer(HookLayer::plugin(plugin))
        .service(upstream);
    let mut request = Request::new(Body::empty());
    for (name, value) in headers {
        let name: http::HeaderName = name.parse().unwrap();
        request.headers_mut().insert(name, value.parse().unwrap());
    }
    Exchange::with_id(HeaderValue::from_static("exchange-1"), Client::default())
        .attach(&mut request);
    stack.oneshot(request).await.unwrap()
}

#[tokio::test]
async fn sends_the_id_to_the_upstream_and_the_client() {
    let response = send(json!({}), "x-request-id", &[]).await;
    assert_eq!(response.headers()["seen"], "exchange-1");
    assert_eq!(response.headers()["x-request-id"], "exchange-1");
}

#[tokio::test]
async fn keeps_ids_of_clients() {
    let response = send(json!({}), "x-request-id", &[("x-request-id", "theirs")]).await;
    assert_eq!(response.headers()["seen"], "theirs");
    assert_eq!(response.headers()["x-request-id"], "theirs");
}

#[tokio::test]
async fn uses_the_configured_header() {
    let config = json!({"header_name": "X-Correlation-Id"});
    let response = send(config, "x-correlation-id", &[("x-request-id", "other")]).await;
    assert_eq!(response.headers()["x-correlation-id"], "exchange-1");
    assert!(!response.headers().contains_key("x-request-id"));
}

#[tokio::test]
async fn replaces_untrusted_ids() {
    let config = json!({"trust_incoming": false});
    let response = send(config, "x-request-id", &[("x-request-id", "theirs")]).await;
    let seen = response.headers()["seen"].clone();
    assert_ne!(seen, "theirs");
    assert_eq!(seen, response.headers()["x-request-id"]);
}

#[tokio::test]
async fn sends_no_id_to_the_client_without_echo() {
    let response = send(json!({"echo": false}), "x-request-id", &[]).await;
    assert_eq!(response.headers()["seen"], "exchange-1");
    assert!(!response.headers().contains_key("x-request-id"));
}

#[test]
fn rejects_invalid_header_names() {
    let config = serde_json::from_value(json!({"header_name": "no header"})).unwrap();
    let wrong = RequestId::new(config, &Setup::default());
    assert!(wrong.err().unwrap().to_string().contains("no header"));
}

#[test]
fn rejects_unknown_fields() {
    assert!(serde_json::from_value::<RequestIdConfig>(json!({"header": "X-Id"})).is_err());
}
