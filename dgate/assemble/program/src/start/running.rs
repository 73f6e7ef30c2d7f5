//! Starts a gateway in the background, and returns the handle that controls it.

use super::Builder;
use super::signals::Trigger;
use crate::control::Control;
use dgate_model::StartError;
use std::net::SocketAddr;
use std::sync::Arc;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

impl Builder {
    /// Starts the gateway as one part of your application, and returns a handle once the listeners
    /// accept connections.
    ///
    /// It starts what [`Self::start`] starts, but leaves the process to you. It installs no signal
    /// handlers and no `tracing` subscriber, does not notify systemd or take inherited sockets,
    /// does not raise the open file limit, and does not respond to `dgate reload PID`.
    ///
    /// The Admin API, the status listener and telemetry install a `metrics` recorder if there is
    /// none. To use your own, install it first.
    ///
    /// ```no_run
    /// # use dgate_program as dgate;
    /// # async fn run() -> Result<(), dgate_core::BoxError> {
    /// let gateway = dgate::DGate::builder()
    ///     .proxy("/**", "http://127.0.0.1:9000")
    ///     .listen("127.0.0.1:0")
    ///     .start_embedded()
    ///     .await?;
    /// println!("listening on {}", gateway.addresses()[0]);
    /// gateway.shutdown().await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// Fails as [`Self::start`] does.
    pub async fn start_embedded(mut self) -> Result<RunningGateway, StartError> {
        self.is_embedded = true;
        self.start().await
    }

    /// Starts the gateway in the background, and returns a handle once the listeners accept
    /// connections. It installs no signal handlers.
    ///
    /// It reports to systemd and takes inherited sockets as if the gateway were the whole process.
    /// If your application does more, use [`Self::start_embedded`].
    ///
    /// A configuration's listeners, including its default ones, are opened in addition to the
    /// builder's.
    ///
    /// With the `cli` feature, it starts everything that `run` starts. DGate then sets up logging,
    /// unless you have installed a `tracing` subscriber. All gateways in a process share one log,
    /// which starts with the first gateway's `log` settings.
    ///
    /// Without that feature, logging is left to your application. `cluster` and `proxy.tls.acme`
    /// are then errors, and other settings that need the feature cause a warning.
    ///
    /// ```no_run
    /// # use dgate_program as dgate;
    /// # async fn run() -> Result<(), dgate_core::BoxError> {
    /// let gateway = dgate::DGate::builder()
    ///     .proxy("/**", "http://127.0.0.1:9000")
    ///     .listen("127.0.0.1:0")
    ///     .start()
    ///     .await?;
    /// println!("listening on {}", gateway.addresses()[0]);
    /// tokio::signal::ctrl_c().await?;
    /// gateway.shutdown().await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// Fails if [`Self::build`] fails, a listener cannot be opened, or the shutdown begins first.
    pub async fn start(mut self) -> Result<RunningGateway, StartError> {
        let (keep_running, handle_dropped) = oneshot::channel();
        let mut signal = self.shutdown.take().map_or(Trigger::Never, Trigger::Future);
        let builder = self.with_graceful_shutdown(async move {
            tokio::select! {
                _ = handle_dropped => {}
                _ = signal.recv() => {}
            }
        });
        let (started, report) = oneshot::channel();
        #[cfg(feature = "cli")]
        let task = tokio::spawn(builder.run_in_thread(Some(started)));
        #[cfg(not(feature = "cli"))]
        let task = tokio::spawn(builder.run_without_cli(started));
        let Ok(report) = report.await else {
            join(task).await?;
            let cause = std::io::Error::other("the shutdown began before startup was complete");
            return Err(StartError::io("start")(cause));
        };
        Ok(RunningGateway {
            report,
            keep_running,
            task,
        })
    }
}

/// Sent by the gateway once its listeners are open.
pub(super) struct StartReport {
    pub(super) control: Arc<dgate_control::Control>,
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
    pub fn control(&self) -> Control {
        Control(self.report.control.clone())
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

async fn join(task: JoinHandle<Result<(), StartError>>) -> Result<(), StartError> {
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
