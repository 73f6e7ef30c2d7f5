//! The public gateway type, which applications mount, call or serve. It wraps `dgate-gateway`'s
//! implementation so that this crate can add methods that depend on higher-level crates.

use crate::control::Control;
use bytes::Bytes;
use dgate_core::{BoxError, BoxFuture, Response};
use dgate_gateway::Gateway;
use std::convert::Infallible;
use std::task::{Context, Poll};
use tower_service::Service;

/// An API gateway. Cloning only increments a reference count.
///
/// The gateway is a tower `Service` whose error type is `Infallible`, so you can use it as an axum
/// `fallback_service` or call it in tests without a socket.
///
/// ```no_run
/// # use dgate_program as dgate;
/// # async fn run() -> dgate::Result<()> {
/// dgate::DGate::builder().global_plugins(true).proxy("/**", "http://127.0.0.1:9000").serve("0.0.0.0:8080").await
/// # }
/// ```
#[derive(Clone)]
pub struct DGate(pub(crate) Gateway);

impl DGate {
    /// Returns the control plane, which changes routes, services and other resources.
    pub fn control(&self) -> Control {
        Control(self.0.control().clone())
    }
}

/// Returns the implementation behind a gateway, for DGate's own tests. `dgate` does not export
/// this function.
pub fn inner_gateway(gateway: &DGate) -> &Gateway {
    &gateway.0
}

impl<B> Service<http::Request<B>> for DGate
where
    B: http_body::Body<Data = Bytes> + Send + 'static,
    B::Error: Into<BoxError>,
{
    type Response = Response;
    type Error = Infallible;
    type Future = BoxFuture<Result<Response, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, req: http::Request<B>) -> Self::Future {
        self.0.call(req)
    }
}

impl std::fmt::Debug for DGate {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.0.fmt(f)
    }
}
