//! Plugins, layers and upstreams in an axum router, without a gateway.
//!
//! axum accepts only services with the error type `Infallible`. [`layer()`] and [`service()`] turn
//! errors into the responses that a gateway would send.
//!
//! ```
//! use axum::{Router, routing::get};
//! use dgate::layer::TimeoutLayer;
//! use dgate::{Upstream, for_axum};
//! use std::time::Duration;
//!
//! # #[tokio::main] async fn main() -> Result<(), dgate::BoxError> {
//! let old_application = Upstream::builder().endpoint("http://127.0.0.1:9000").build()?;
//! let app: Router = Router::new()
//!     .route("/hello", get(async || "hello"))
//!     .fallback_service(for_axum::service(old_application))
//!     .layer(for_axum::layer(TimeoutLayer::deadline(Duration::from_secs(5))));
//! # Ok(()) }
//! ```
//!
//! Like a gateway, the outermost adapter removes headers that a client could use to spoof its IP
//! address or identity, sets `X-Forwarded-*` and the request ID, and writes the access log. To make
//! the client's IP address available, serve the router with
//! `into_make_service_with_connect_info::<SocketAddr>()`.

pub use dgate_gateway::for_axum::{Adapter, AdapterLayer, layer, service};
