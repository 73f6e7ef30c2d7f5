//! The proxy's and the Admin API's servers, which every build has: from their addresses to their
//! sockets, and from there to serving.

#[cfg(feature = "admin")]
use super::listeners::configured_admin;
use super::listeners::listeners;
use super::optional_parts::OptionalParts;
use super::prepare::Prepared;
use super::running::StartReport;
use super::shutdown::Shutdown;
use super::signals::Signals;
use dgate_gateway::Gateway;
use dgate_model::StartError;
use dgate_model::config::Config;
use dgate_server::{InheritedListeners, Listen, Server};
use std::path::PathBuf;
use std::time::{Duration, Instant};
use tokio::sync::oneshot;
use tokio::task::JoinSet;

const LOG_TARGET: &str = "dgate::start::run";

/// The configuration as it was at startup, and the other inputs of the servers.
pub(super) struct Startup {
    pub(super) config: Config,
    /// The base directory for relative paths in the configuration.
    pub(super) base_dir: PathBuf,
    /// The configuration file, if there is one.
    #[cfg_attr(not(feature = "admin"), expect(dead_code))]
    pub(super) path: Option<PathBuf>,
    pub(super) custom_listeners: Vec<Listen>,
    #[cfg_attr(not(feature = "tls"), expect(dead_code))]
    pub(super) prepared: Prepared,
    pub(super) inherited: InheritedListeners,
    /// What `/api/v1/logs` serves.
    #[cfg(feature = "admin")]
    pub(super) admin_logs: Option<dgate_telemetry::ring::LogRing>,
}

/// An Admin API that is bound to its address but not yet serving.
#[cfg(feature = "admin")]
type BoundAdmin = (dgate_admin::Admin, dgate_server::acceptor::Listener);

/// The servers before clients can connect to the proxy.
pub(super) struct Listeners {
    proxy: Vec<Listen>,
    #[cfg(feature = "admin")]
    admin: Option<BoundAdmin>,
}

impl Listeners {
    pub(super) fn new(gateway: &Gateway, startup: &mut Startup) -> Result<Self, StartError> {
        let mut proxy = listeners(
            &startup.config,
            &startup.base_dir,
            #[cfg(feature = "tls")]
            startup.prepared.certificate.take(),
            &gateway.control().state(),
        )?;
        proxy.append(&mut startup.custom_listeners);
        Ok(Self {
            proxy,
            #[cfg(feature = "admin")]
            admin: bind_admin(startup)?,
        })
    }

    /// Lets clients connect. They wait until [`Bound::release`].
    pub(super) fn bind(
        self,
        gateway: &Gateway,
        startup: &mut Startup,
    ) -> Result<Bound, StartError> {
        let workers = startup.config.proxy.workers;
        Ok(Bound {
            server: gateway.bind_without_serving(self.proxy, workers, &mut startup.inherited)?,
            #[cfg(feature = "admin")]
            admin: self.admin,
        })
    }
}

#[cfg(feature = "admin")]
fn bind_admin(startup: &mut Startup) -> Result<Option<BoundAdmin>, StartError> {
    let path = startup.path.as_deref();
    let Some(admin) = configured_admin(&startup.config, &startup.base_dir, path) else {
        return Ok(None);
    };
    let admin = admin.with_default_log_ring(startup.admin_logs.take().unwrap_or_default());
    let listener = admin.bind(&mut startup.inherited)?;
    // Install the recorder now, because a route registers its metrics on its first request and
    // they would otherwise be no-ops.
    dgate_telemetry::metrics::Metrics::install();
    Ok(Some((admin, listener)))
}

/// The servers with open sockets, before the first request.
pub(super) struct Bound {
    pub(super) server: Server,
    #[cfg(feature = "admin")]
    admin: Option<BoundAdmin>,
}

impl Bound {
    /// Starts to serve. The Admin API reports the status in `parts`, and is added to them.
    #[cfg_attr(not(feature = "admin"), allow(unused_mut, clippy::unused_async))]
    pub(super) async fn release(
        self,
        gateway: Gateway,
        mut parts: OptionalParts,
    ) -> Result<Servers, StartError> {
        self.server.release();
        #[cfg(feature = "js")]
        gateway.control().run_schedules();
        #[cfg(feature = "admin")]
        if let Some(status) = &parts.status {
            if let Some(conflict) = gateway.control().file_conflict() {
                status.set_reload(Err(conflict.clone()));
            }
            if let Some((admin, listener)) = self.admin {
                let admin = admin
                    .start_on(&gateway, Some(listener), status.clone())
                    .await?;
                parts.admin = Some(admin);
            }
        }
        let mut clock_task = JoinSet::new();
        clock_task.spawn(dgate_core::internal::clock::watch());
        Ok(Servers {
            gateway,
            server: self.server,
            parts,
            clock_task,
        })
    }
}

/// The servers of a running gateway.
pub(super) struct Servers {
    pub(super) gateway: Gateway,
    pub(super) server: Server,
    pub(super) parts: OptionalParts,
    clock_task: JoinSet<()>,
}

impl Servers {
    /// Logs where the gateway listens, and tells a caller that waits for the start.
    pub(super) fn report(&self, startup: &Startup, started: Option<oneshot::Sender<StartReport>>) {
        log_listeners(&self.server, &startup.inherited);
        let admin_address = self.parts.admin_address();
        if let Some(address) = admin_address {
            tracing::info!(target: LOG_TARGET, %address, "Admin API listens");
        }
        let Some(started) = started else {
            return;
        };
        let streams = self.server.stream_listeners();
        // If the caller has stopped waiting, the shutdown follows immediately.
        let _ = started.send(StartReport {
            control: self.gateway.control().clone(),
            addresses: self.server.addresses().to_vec(),
            stream_addresses: streams.map(|address| address.socket_addr()).collect(),
            admin_address,
        });
    }

    /// Returns the deadline for the process to exit, if any. [`Shutdown`] explains `delay`.
    pub(super) async fn shut_down(
        self,
        delay: Option<Duration>,
        signals: &mut Signals,
    ) -> Option<Instant> {
        let shutdown = Shutdown {
            gateway: self.gateway,
            server: self.server,
            delay,
            parts: self.parts,
        };
        let deadline = shutdown.run(&mut signals.int).await;
        drop(self.clock_task);
        deadline
    }
}

/// Logs the open addresses, and warns of inherited sockets that nothing serves.
fn log_listeners(server: &Server, inherited: &InheritedListeners) {
    for (address, tls) in server.listeners() {
        let scheme = if tls { "https" } else { "http" };
        tracing::info!(target: LOG_TARGET, scheme, %address, "proxy listens");
    }
    for address in server.stream_listeners() {
        tracing::info!(target: LOG_TARGET, %address, "streams listen");
    }
    for address in inherited.unused() {
        tracing::warn!(
            target: LOG_TARGET,
            %address,
            "clients of an inherited listener get no response: its address is neither in proxy.listen, proxy.tls.listen or proxy.streams.listen nor in admin.listen"
        );
    }
    for address in inherited.unused_udp() {
        tracing::warn!(
            target: LOG_TARGET,
            %address,
            "clients of an inherited UDP socket get no response: it needs proxy.tls.http3, and its address in proxy.tls.listen"
        );
    }
}
