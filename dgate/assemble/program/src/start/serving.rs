//! The part of startup after the gateway is built: opens the listeners, starts the background work,
//! and serves until the shutdown.

#![cfg_attr(
    not(feature = "cli"),
    allow(unused_variables, clippy::let_and_return, clippy::unused_async)
)]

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
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinSet;

#[cfg(all(feature = "cli", feature = "cluster"))]
use super::cluster::{PendingFile, spawn_resource_apply, start_cluster};
#[cfg(feature = "telemetry")]
use super::telemetry::Telemetry;
#[cfg(feature = "cli")]
use {
    super::builder::ConfigFile,
    super::certificates::AutoCertificates,
    super::notify::ServiceManager,
    super::reload_socket::{Action, ReloadSocket},
    super::reloader::Reloader,
    super::replace::{ReplaceOutcome, Replacer},
    super::status_endpoints::StatusEndpoints,
    super::warnings,
    super::watch::Watch,
    dgate_admin::{ListenerRole, ReloadRequest, ScheduledBackups, StatusListener},
    sd_notify::NotifyState,
};
#[cfg(feature = "admin")]
use {
    super::listeners::configured_admin,
    dgate_admin::{Admin, Running, Status},
    dgate_server::acceptor::Listener,
    dgate_telemetry::ring::LogRing,
};

const LOG_TARGET: &str = "dgate::start::run";

/// The configuration as it was at startup.
pub(super) struct StartConfig {
    pub(super) config: Config,
    /// The base directory for relative paths in the configuration.
    pub(super) base_dir: PathBuf,
    /// The configuration file, if there is one.
    pub(super) path: Option<PathBuf>,
}

/// The inputs to startup other than the configuration and the gateway.
pub(super) struct StartPlan {
    /// Whether the process ID and the service manager belong to the application.
    #[cfg(feature = "cli")]
    pub(super) is_embedded: bool,
    pub(super) custom_listeners: Vec<Listen>,
    /// What `/api/v1/logs` serves.
    #[cfg(feature = "admin")]
    pub(super) admin_logs: Option<LogRing>,
    #[cfg(feature = "cli")]
    pub(super) status_endpoints: Option<StatusEndpoints>,
    pub(super) prepared: Prepared,
    /// The binary that `--replace` starts.
    #[cfg(feature = "cli")]
    pub(super) executable: Option<PathBuf>,
    #[cfg(feature = "cli")]
    pub(super) reports_unused_storage: bool,
    #[cfg(feature = "cli")]
    pub(super) log_ring: LogRing,
}

impl StartPlan {
    /// Opens the listeners, and starts the cluster, the certificates, the telemetry and the Admin
    /// API.
    pub(super) async fn start(
        mut self,
        gateway: &Gateway,
        start_config: &StartConfig,
        inherited: &mut InheritedListeners,
    ) -> Result<RunningServers, StartError> {
        let StartConfig {
            config,
            base_dir,
            path,
        } = start_config;
        // Everything that can fail runs before the first connection is accepted.
        let mut listen = listeners(
            config,
            base_dir,
            #[cfg(feature = "tls")]
            self.prepared.certificate,
            &gateway.control().state(),
        )?;
        listen.extend(self.custom_listeners);
        #[cfg(feature = "cli")]
        if let Some(endpoints) = &mut self.status_endpoints {
            endpoints.require_socket(inherited)?;
        }
        #[cfg(feature = "admin")]
        let admin = match configured_admin(config, base_dir, path.as_deref()) {
            Some(admin) => Some(BoundAdmin::new(
                admin,
                self.admin_logs.unwrap_or_default(),
                inherited,
            )?),
            None => None,
        };
        // Install the recorder now, because a route registers its metrics on its first request and
        // they would otherwise be no-ops.
        #[cfg(feature = "admin")]
        let serves_metrics = admin.is_some();
        #[cfg(feature = "cli")]
        let serves_metrics = serves_metrics || self.status_endpoints.is_some();
        #[cfg(feature = "admin")]
        if serves_metrics {
            dgate_telemetry::metrics::Metrics::install();
        }
        // The cluster must be running before the first request, which may write documents.
        #[cfg(all(feature = "cli", feature = "cluster"))]
        let cluster = start_cluster(gateway, config, base_dir).await?;
        // Clients can connect from here on, and wait until `server.release()`.
        let inherited_count = inherited.unused().count();
        let server = gateway.bind_without_serving(listen, config.proxy.workers, inherited)?;
        let used_inherited_count = inherited_count - inherited.unused().count();
        let listener_count = server.bound().len() + server.stream_listeners().count();
        let is_socket_activated = used_inherited_count == listener_count;
        // Start ACME after the ports are open, because the certificate authority connects to them,
        // but before the first handshake.
        #[cfg(feature = "cli")]
        let mut auto_certificates = AutoCertificates::default();
        #[cfg(feature = "cli")]
        auto_certificates
            .configure(gateway, self.prepared.acme)
            .await?;
        #[cfg(feature = "cli")]
        let (reloader, reload_requests) = mpsc::channel(1);
        #[cfg(feature = "admin")]
        let status = Status::new(&server);
        #[cfg(feature = "cli")]
        let mut status = status.with_reloader(reloader);
        #[cfg(feature = "cli")]
        if self.reports_unused_storage {
            let config = config.clone();
            let base_dir = base_dir.clone();
            status = status.with_unused_storage_check(Box::new(move || {
                warnings::unused_storage(&config, &base_dir)
            }));
        }
        #[cfg(all(feature = "cli", feature = "cluster"))]
        if let Some(cluster) = &cluster {
            status = status.with_node(cluster.node().clone());
        }
        #[cfg(feature = "admin")]
        let status = Arc::new(status);
        #[cfg(feature = "telemetry")]
        let telemetry = Telemetry::start(self.prepared.telemetry, gateway, &status, &self.log_ring);
        server.release();
        #[cfg(feature = "js")]
        gateway.control().run_schedules();
        #[cfg(feature = "cli")]
        if let Some(endpoints) = &self.status_endpoints {
            status.add_listener(ListenerRole::Status, endpoints.address(), false);
        }
        #[cfg(all(feature = "cli", feature = "cluster"))]
        if cluster.is_some()
            && let Some(settings) = &config.cluster
        {
            status.add_listener(
                ListenerRole::Cluster,
                settings.listen,
                settings.tls.is_some(),
            );
        }
        #[cfg(feature = "admin")]
        if let Some(conflict) = gateway.control().file_conflict() {
            status.set_reload(Err(conflict.clone()));
        }
        #[cfg(feature = "admin")]
        let admin = match admin {
            Some(BoundAdmin { admin, listener }) => {
                let starting = admin.start_on(gateway, Some(listener), status.clone());
                Some(starting.await?)
            }
            None => None,
        };
        #[cfg(feature = "cli")]
        let status_listener = match self.status_endpoints {
            Some(endpoints) => {
                Some(endpoints.complete_start(gateway, status.clone(), self.log_ring)?)
            }
            None => None,
        };
        #[cfg(feature = "cli")]
        let certificate_expiry_task = super::expiry::watch(gateway.clone(), status.clone());
        let mut clock_task = JoinSet::new();
        clock_task.spawn(dgate_core::internal::clock::watch());
        #[cfg(feature = "cli")]
        let process_requests = ProcessRequests::open(self.is_embedded, self.executable, inherited);
        #[cfg(feature = "cli")]
        let service_manager = if self.is_embedded {
            ServiceManager::none()
        } else {
            ServiceManager::from_environment()
        };
        #[cfg(feature = "cli")]
        warnings::warn_if_no_certificate(config, &gateway.control().state());
        log_listeners(&server, inherited);
        #[cfg(feature = "admin")]
        if let Some(admin) = &admin {
            tracing::info!(target: LOG_TARGET, address = %admin.address(), "Admin API listens");
        }
        Ok(RunningServers {
            server,
            #[cfg(feature = "cli")]
            is_socket_activated,
            #[cfg(feature = "admin")]
            status,
            #[cfg(feature = "admin")]
            admin,
            #[cfg(feature = "cli")]
            status_listener,
            #[cfg(feature = "cli")]
            auto_certificates,
            #[cfg(feature = "cli")]
            certificate_expiry_task,
            clock_task,
            #[cfg(feature = "cli")]
            service_manager,
            #[cfg(feature = "cli")]
            process_requests,
            #[cfg(feature = "cli")]
            reload_requests,
            #[cfg(all(feature = "cli", feature = "cluster"))]
            cluster,
            #[cfg(feature = "telemetry")]
            telemetry,
        })
    }
}

/// The inputs for configuration reloads.
#[cfg(feature = "cli")]
pub(super) struct ReloadSettings {
    pub(super) file: Option<ConfigFile>,
    pub(super) watch: Option<Watch>,
    #[cfg(all(feature = "cli", feature = "cluster"))]
    pub(super) pending_file: PendingFile,
}

/// Serves `dgate reload PID`, with and without `--replace`.
#[cfg(feature = "cli")]
struct ProcessRequests {
    reload_socket: ReloadSocket,
    replace_socket: ReloadSocket,
    replacer: Replacer,
}

#[cfg(feature = "cli")]
impl ProcessRequests {
    fn open(
        is_embedded: bool,
        executable: Option<PathBuf>,
        inherited: &mut InheritedListeners,
    ) -> Self {
        let reload_socket = if is_embedded {
            ReloadSocket::closed()
        } else {
            ReloadSocket::open(Action::Reload)
        };
        let replace_socket = if reload_socket.is_open() {
            ReloadSocket::open(Action::Replace)
        } else {
            ReloadSocket::closed()
        };
        Self {
            reload_socket,
            replace_socket,
            replacer: Replacer::new(executable, inherited.take_originals()),
        }
    }
}

/// Why the shutdown begins.
#[cfg(feature = "cli")]
enum Stop {
    Signal,
    FutureDropped,
    Replaced,
}

/// The servers and background tasks of a running gateway.
pub(super) struct RunningServers {
    server: Server,
    /// Whether all listeners of the proxy are inherited.
    #[cfg(feature = "cli")]
    is_socket_activated: bool,
    #[cfg(feature = "admin")]
    status: Arc<Status>,
    #[cfg(feature = "admin")]
    admin: Option<Running>,
    #[cfg(feature = "cli")]
    status_listener: Option<StatusListener>,
    #[cfg(feature = "cli")]
    auto_certificates: AutoCertificates,
    #[cfg(feature = "cli")]
    certificate_expiry_task: JoinSet<()>,
    clock_task: JoinSet<()>,
    #[cfg(feature = "cli")]
    service_manager: ServiceManager,
    #[cfg(feature = "cli")]
    process_requests: ProcessRequests,
    /// The reloads that are requested through the Admin API.
    #[cfg(feature = "cli")]
    reload_requests: mpsc::Receiver<ReloadRequest>,
    #[cfg(all(feature = "cli", feature = "cluster"))]
    cluster: Option<dgate_cluster::Running>,
    #[cfg(feature = "telemetry")]
    telemetry: Telemetry,
}

impl RunningServers {
    pub(super) fn report(&self, gateway: &Gateway) -> StartReport {
        let streams = self.server.stream_listeners();
        StartReport {
            control: gateway.control().clone(),
            addresses: self.server.addresses().to_vec(),
            stream_addresses: streams.map(|address| address.socket_addr()).collect(),
            #[cfg(feature = "admin")]
            admin_address: self.admin.as_ref().map(Running::address),
            #[cfg(not(feature = "admin"))]
            admin_address: None,
        }
    }

    /// Reports readiness, handles reloads until a signal arrives or `future_dropped` closes, and
    /// shuts down. Returns the process exit deadline, if any.
    pub(super) async fn until_stopped(
        self,
        gateway: Gateway,
        start_config: &StartConfig,
        #[cfg(feature = "cli")] reload: ReloadSettings,
        signals: &mut Signals,
        future_dropped: oneshot::Receiver<()>,
    ) -> Option<Instant> {
        let config = &start_config.config;
        #[cfg(feature = "telemetry")]
        let mut telemetry = self.telemetry;
        #[cfg(not(feature = "cli"))]
        let drain_delay: Option<Duration> = tokio::select! {
            _ = signals.term.recv() => config.proxy.drain_delay.map(Into::into),
            _ = signals.int.recv() => config.proxy.drain_delay.map(Into::into),
            _ = future_dropped => Some(Duration::ZERO),
        };
        #[cfg(feature = "cli")]
        let drain_delay = {
            self.service_manager.send_state(&[NotifyState::Ready]);
            #[cfg(all(feature = "cli", feature = "cluster"))]
            if let Some(cluster) = &self.cluster {
                spawn_resource_apply(
                    cluster.node(),
                    gateway.clone(),
                    reload.file.clone(),
                    reload.pending_file.clone(),
                    self.status.clone(),
                );
            }
            let backups = config.storage.as_ref().map(|storage| {
                let base_dir = &start_config.base_dir;
                let storage = base_dir.join(&storage.path);
                let backups =
                    ScheduledBackups::start(gateway.clone(), self.status.clone(), storage);
                backups.configure(config, base_dir);
                backups
            });
            let mut reloader = Reloader {
                file: reload.file,
                source: start_config.path.clone(),
                base_dir: start_config.base_dir.clone(),
                startup_config: config,
                gateway: &gateway,
                server: &self.server,
                admin: self.admin.as_ref(),
                status: &self.status,
                service_manager: &self.service_manager,
                auto_certificates: self.auto_certificates,
                backups,
                #[cfg(feature = "telemetry")]
                telemetry: &mut telemetry,
                #[cfg(all(feature = "cli", feature = "cluster"))]
                pending_file: reload.pending_file,
                watch: reload.watch,
                drain_delay: config.proxy.drain_delay.map(Into::into),
            };
            let stop = reload_until_stopped(
                &mut reloader,
                &self.process_requests,
                self.reload_requests,
                signals,
                future_dropped,
            )
            .await;
            let mut drain_delay = match stop {
                Stop::Signal => reloader.drain_delay,
                Stop::FutureDropped | Stop::Replaced => Some(Duration::ZERO),
            };
            // With socket activation, the service manager keeps the listeners open and queues
            // connections for the next process. Waiting for load balancers would only delay its start.
            if self.is_socket_activated && drain_delay.is_none() {
                drain_delay = Some(Duration::ZERO);
            }
            drop((self.process_requests, reloader));
            // After a replacement, the service continues with another main process.
            if !matches!(stop, Stop::Replaced) {
                self.service_manager.send_state(&[NotifyState::Stopping]);
            }
            drain_delay
        };
        let shutdown = Shutdown {
            gateway,
            server: self.server,
            delay: drain_delay,
            parts: OptionalParts {
                #[cfg(feature = "admin")]
                status: Some(self.status),
                #[cfg(feature = "admin")]
                admin: self.admin,
                #[cfg(feature = "cli")]
                status_listener: self.status_listener,
                #[cfg(all(feature = "cli", feature = "cluster"))]
                cluster: self.cluster,
                #[cfg(not(feature = "admin"))]
                status: None,
                #[cfg(not(feature = "admin"))]
                admin: None,
                #[cfg(not(feature = "cli"))]
                status_listener: None,
                #[cfg(not(all(feature = "cli", feature = "cluster")))]
                cluster: None,
            },
        };
        let deadline = shutdown.run(&mut signals.int).await;
        #[cfg(feature = "telemetry")]
        telemetry.end(deadline).await;
        #[cfg(feature = "cli")]
        drop(self.certificate_expiry_task);
        drop(self.clock_task);
        deadline
    }
}

/// An Admin API that is bound to its address but not yet serving.
#[cfg(feature = "admin")]
struct BoundAdmin {
    admin: Admin,
    listener: Listener,
}

#[cfg(feature = "admin")]
impl BoundAdmin {
    fn new(
        admin: Admin,
        log_ring: LogRing,
        inherited: &mut InheritedListeners,
    ) -> Result<Self, StartError> {
        let admin = admin.with_default_log_ring(log_ring);
        let listener = admin.bind(inherited)?;
        Ok(Self { admin, listener })
    }
}

/// Handles reload requests until shutdown begins.
#[cfg(feature = "cli")]
async fn reload_until_stopped(
    reloader: &mut Reloader<'_>,
    requests: &ProcessRequests,
    mut reload_requests: mpsc::Receiver<ReloadRequest>,
    signals: &mut Signals,
    mut future_dropped: oneshot::Receiver<()>,
) -> Stop {
    loop {
        let waiting_client = tokio::select! {
            _ = signals.term.recv() => return Stop::Signal,
            _ = signals.int.recv() => return Stop::Signal,
            _ = &mut future_dropped => return Stop::FutureDropped,
            _ = signals.hangup.recv() => None,
            () = reloader.wait_for_change() => None,
            request = requests.reload_socket.next_request() => Some(request),
            mut client = requests.replace_socket.next_request() => {
                let control = reloader.gateway.control();
                let manager = reloader.service_manager;
                let outcome = requests.replacer.replace(control, manager, client.disconnected()).await;
                client.respond(&outcome).await;
                if matches!(outcome, ReplaceOutcome::Started(_)) {
                    return Stop::Replaced;
                }
                continue;
            }
            Some(request) = reload_requests.recv() => {
                // The client may have disconnected. The result is logged too.
                let _ = request.send(reloader.reload().await);
                continue;
            }
        };
        let outcome = reloader.reload().await;
        if let Some(client) = waiting_client {
            client.respond(&outcome).await;
        }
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
