//! One client request can pass through a stack several times, and each call has its own state.

mod admission;
mod axum_paths;
mod cached_selection;
mod copies;
mod handlers;
mod invariants;
mod layers;
mod order;
mod outcomes;
mod positions;
mod routing;
mod selection;
mod services;
mod streams;

use super::request;
use axum::response::IntoResponse;
use dgate::{Body, Builder, DGate, Request, Response};
use http::StatusCode;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use tower::ServiceExt;

/// The header with the API key of the consumer `ann`.
const ANN: (&str, &str) = ("apikey", "the-key-of-ann-0123456789");
const BOB: (&str, &str) = ("apikey", "the-key-of-bob-0123456789");

/// A request as a backend has received it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct ReceivedRequest {
    path: String,
    headers: BTreeMap<String, String>,
}

/// Serves a cacheable JSON document with its own name, the path, the consumer and a password.
struct Backend {
    url: String,
    seen: Arc<Mutex<Vec<ReceivedRequest>>>,
}

impl Backend {
    async fn start(name: &'static str) -> Self {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let seen = Arc::<Mutex<Vec<ReceivedRequest>>>::default();
        let log = seen.clone();
        let app = axum::Router::new().fallback(move |req: Request| {
            let request = ReceivedRequest {
                path: req.uri().path().to_owned(),
                headers: stable_headers(req.headers()),
            };
            let response = respond(name, &request);
            log.lock().unwrap().push(request);
            std::future::ready(response)
        });
        tokio::spawn(async { axum::serve(listener, app).await });
        Self { url, seen }
    }

    fn take_requests(&self) -> Vec<ReceivedRequest> {
        std::mem::take(&mut self.seen.lock().unwrap())
    }

    /// The value of a header in each request, or an empty string.
    fn take_values(&self, header: &str) -> Vec<String> {
        let requests = self.take_requests().into_iter();
        requests
            .map(|mut request| request.headers.remove(header).unwrap_or_default())
            .collect()
    }
}

/// The response of a [`Backend`]. Any `Range` gets the first ten bytes.
fn respond(backend: &str, request: &ReceivedRequest) -> Response {
    let consumer = request.headers.get("x-consumer-username");
    let body = json!({"backend": backend, "path": request.path, "consumer": consumer, "password": "hunter2"}).to_string();
    let headers = [
        ("content-type", "application/json"),
        ("cache-control", "max-age=60"),
    ];
    if request.headers.contains_key("range") {
        let range = [("content-range", format!("bytes 0-9/{}", body.len()))];
        return (
            StatusCode::PARTIAL_CONTENT,
            headers,
            range,
            body[..10].to_owned(),
        )
            .into_response();
    }
    (headers, body).into_response()
}

/// Returns the headers, except the ones that vary between otherwise equal messages.
fn stable_headers(headers: &http::HeaderMap) -> BTreeMap<String, String> {
    let unstable = [
        "content-length",
        "date",
        "traceparent",
        "x-forwarded-host",
        "x-request-id",
    ];
    let stable = headers
        .iter()
        .filter(|(name, _)| !unstable.contains(&name.as_str()));
    stable
        .map(|(name, value)| (name.to_string(), value.to_str().unwrap().to_owned()))
        .collect()
}

/// A gateway with these resources, and the consumers Ann and Bob unless they list others.
fn configured(mut resources: Value) -> Builder {
    if resources["consumers"].is_null() {
        resources["consumers"] = json!([
            {"name": "ann", "credentials": [{"key": ANN.1}]},
            {"name": "bob", "credentials": [{"key": BOB.1}]},
        ]);
    }
    DGate::builder().config_yaml(
        json!({"version": 1, "resources": resources}).to_string(),
        &[],
    )
}

/// Sends a GET request. A body that is not JSON is returned as a string.
async fn get(
    gateway: &DGate,
    url: &str,
    headers: &[(&'static str, &str)],
) -> http::Response<Value> {
    let mut req = request("GET", url, Body::empty());
    let host = req.uri().host().unwrap_or("a.test").parse().unwrap();
    req.headers_mut().insert("host", host);
    for (name, value) in headers {
        req.headers_mut().insert(*name, value.parse().unwrap());
    }
    let Ok(response) = gateway.clone().oneshot(req).await;
    let (head, body) = response.into_parts();
    let body = axum::body::to_bytes(body, usize::MAX).await.unwrap();
    let body =
        serde_json::from_slice(&body).unwrap_or_else(|_| String::from_utf8_lossy(&body).into());
    http::Response::from_parts(head, body)
}
