//! The calls that start a gateway on its own thread, and the handle that controls it.

use super::overrides::Call;
use super::signals::{Signals, Trigger};
use super::{Builder, run_on_detached_thread};
use crate::control::Control;
use dgate_core::internal::gateway::GatewayContext;
use dgate_model::StartError;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

/// How long shutdown waits for blocked threads, for example in a DNS lookup.
pub(super) const BLOCKING_THREADS_TIMEOUT: Duration = Duration::from_millis(500);

/// How a gateway has ended: with the deadline for the process to exit, if there is one.
pub(super) type Ended = Result<Option<Instant>, StartError>;

/// The channels between a gateway and the code that has started it.
pub(super) struct Caller {
    /// Closes when the caller drops its future.
    pub(super) future_dropped: oneshot::Receiver<()>,
    pub(super) started: Option<oneshot::Sender<StartReport>>,
}

impl Builder {
    /// Starts what [`Self::start`] starts, and serves until SIGTERM or SIGINT, or until the future
    /// is dropped. Requests in flight then finish, unless a further SIGINT ends them.
    /// [`Self::with_graceful_shutdown`] replaces the signals.
    ///
    /// It listens on `address` and on the builder's other addresses. Those of the configuration's
    /// `proxy` and `admin` sections are logged but not opened. Use `run` to open them.
    ///
    /// # Errors
    /// Fails as [`Self::start`] does, and if the configuration contains `proxy.tls.acme`.
    pub async fn serve(mut self, address: impl AsRef<str>) -> Result<(), StartError> {
        self.call = Call::Serve;
        self.listen(address).run_in_thread(None).await
    }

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
    /// Fails as [`Self::start`] does, and if the configuration sets `log.level` or `log.format`,
    /// which need DGate's own subscriber.
    pub async fn start_embedded(mut self) -> Result<RunningGateway, StartError> {
        self.call = Call::StartEmbedded;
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
    /// Without that feature, logging is left to your application, and a setting that needs the
    /// feature is an error.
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
    /// Fails if the configuration or a route is invalid, a listener cannot be opened, or the
    /// shutdown begins first.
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
        let task = tokio::spawn(builder.run_in_thread(Some(started)));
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

    /// Runs the gateway until it has shut down. It has its own thread and runtime, because a reload
    /// blocks its thread, and the shutdown may outlast the application's runtime.
    pub(super) async fn run_in_thread(
        self,
        started: Option<oneshot::Sender<StartReport>>,
    ) -> Result<(), StartError> {
        // Nothing is sent. The channel closes when the caller drops this future.
        let (_held_by_future, future_dropped) = oneshot::channel();
        let caller = Caller {
            future_dropped,
            started,
        };
        let run = move || {
            GatewayContext::for_new_gateway().enter_thread();
            self.run_blocking(caller)
        };
        run_on_detached_thread("dgate-run", run).await?
    }

    /// Installs the signal handlers of the final call, unless a future replaces them.
    pub(super) fn take_signals(&mut self) -> Result<Signals, StartError> {
        if let Some(future) = self.shutdown.take() {
            return Ok(Signals::from_future(future));
        }
        #[cfg(feature = "cli")]
        if self.call == Call::Run {
            super::orphans::reap().map_err(StartError::io("signal handlers"))?;
            return Signals::new().map_err(StartError::io("signal handlers"));
        }
        Signals::without_reload().map_err(StartError::io("signal handlers"))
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
