//! The handle for controlling a gateway that runs in the background.

use dgate_control::Control;
use dgate_model::StartError;
use std::net::SocketAddr;
use std::sync::Arc;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

/// Sent by the gateway once its listeners are open.
pub(super) struct StartReport {
    pub(super) control: Arc<Control>,
    pub(super) addresses: Vec<SocketAddr>,
    pub(super) stream_addresses: Vec<SocketAddr>,
    pub(super) admin_address: Option<SocketAddr>,
}

/// A gateway that runs in the background, returned by [`Builder::start`](crate::Builder::start).
///
/// Dropping the handle starts a graceful shutdown without waiting for it.
#[must_use = "dropping the handle shuts the gateway down"]
pub struct RunningGateway {
    pub(super) report: StartReport,
    /// Nothing is sent. The gateway shuts down when the channel closes.
    pub(super) keep_running: oneshot::Sender<()>,
    pub(super) task: JoinHandle<Result<(), StartError>>,
}

impl RunningGateway {
    /// Returns the bound HTTP and HTTPS addresses: those of `proxy.listen`, of `proxy.tls.listen`,
    /// and then the builder's, in the order in which they were added. A Unix socket is reported as
    /// `127.0.0.1:0`.
    pub fn addresses(&self) -> &[SocketAddr] {
        &self.report.addresses
    }

    /// Returns the bound addresses for TCP streams.
    pub fn stream_addresses(&self) -> &[SocketAddr] {
        &self.report.stream_addresses
    }

    /// Returns the Admin API's bound address, if the API is enabled.
    pub fn admin_address(&self) -> Option<SocketAddr> {
        self.report.admin_address
    }

    /// Returns the control plane, which changes routes, services and other resources. The module
    /// `dgate::control` has an example.
    pub fn control(&self) -> &Arc<Control> {
        &self.report.control
    }

    /// Shuts down gracefully, and returns when the listeners and the storage are closed. Requests
    /// in flight get `proxy.shutdown_timeout` to finish.
    ///
    /// # Errors
    /// Fails if the gateway's control thread has panicked.
    pub async fn shutdown(self) -> Result<(), StartError> {
        drop(self.keep_running);
        join(self.task).await
    }

    /// Serves until the future passed to
    /// [`with_graceful_shutdown`](crate::Builder::with_graceful_shutdown) has shut the gateway
    /// down. Without such a future, this never returns.
    ///
    /// # Errors
    /// Fails if the gateway's control thread has panicked.
    pub async fn wait(self) -> Result<(), StartError> {
        let _keep_running = self.keep_running;
        join(self.task).await
    }
}

pub(super) async fn join(task: JoinHandle<Result<(), StartError>>) -> Result<(), StartError> {
    task.await
        .map_err(|error| StartError::io("gateway")(error.into()))?
}

impl std::fmt::Debug for RunningGateway {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("RunningGateway")
            .field("addresses", &self.addresses())
            .field("admin_address", &self.admin_address())
            .finish_non_exhaustive()
    }
}
