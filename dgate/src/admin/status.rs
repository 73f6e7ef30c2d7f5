//! What the process knows about itself beyond the gateway. The Admin API and the status listener report the same.

use super::listener::Certificate;
use super::pollers::Pollers;
use axum::extract::Request;
use http::StatusCode;
use parking_lot::Mutex;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Instant;

#[derive(Default)]
pub(crate) struct Status {
    pub(super) draining: AtomicBool,
    /// The proxy holds all requests, because it has nothing to serve yet.
    pub(super) held: AtomicBool,
    /// The error of the last reload.
    pub(super) reload: Mutex<Option<String>>,
    /// The certificate of the Admin API.
    pub(super) certificate: Arc<Certificate>,
    pollers: Pollers,
}

impl Status {
    /// Makes `/readyz` report that the gateway is shutting down.
    pub(crate) fn set_draining(&self) {
        self.draining.store(true, Relaxed);
    }

    /// Sets the result of the last reload of the configuration file.
    pub(crate) fn set_reload(&self, result: Result<(), String>) {
        *self.reload.lock() = result.err();
    }

    /// The number of addresses that polled `/readyz` at the time `at`, and still think that the gateway is ready.
    pub(crate) fn unaware_pollers(&self, at: Instant) -> usize {
        self.pollers.unaware(at)
    }

    /// A function that takes the status of the response, and notes it if the request is for `/readyz`.
    pub(super) fn poll_in(
        self: &Arc<Self>,
        req: &Request,
        peer: SocketAddr,
    ) -> impl FnOnce(StatusCode) + Send + use<> {
        let polled = (req.uri().path() == "/readyz").then(|| self.clone());
        move |code| {
            if let Some(status) = polled
                && matches!(code, StatusCode::OK | StatusCode::SERVICE_UNAVAILABLE)
            {
                let is_ready = code == StatusCode::OK;
                status.pollers.note(peer.ip(), is_ready, Instant::now());
            }
        }
    }
}
