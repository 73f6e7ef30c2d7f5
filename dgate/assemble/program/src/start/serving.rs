//! What the `cli` feature runs around the servers: the cluster, certificates, telemetry, backups,
//! reloads and the replacement of the process.

use super::certificates::AutoCertificates;
#[cfg(feature = "cluster")]
use super::cluster::{PendingFile, spawn_resource_apply, start_cluster};
use super::notify::ServiceManager;
use super::optional_parts::OptionalParts;
use super::process::Process;
use super::rehearsal::{rehearse, try_addresses};
use super::reload_socket::{Action, ReloadSocket};
use super::reloader::Reloader;
use super::replace::{ReplaceOutcome, Replacer};
use super::running::{Caller, Ended};
use super::servers::{Listeners, Servers, Startup};
use super::signals::Signals;
use super::status_endpoints::StatusEndpoints;
#[cfg(feature = "telemetry")]
use super::telemetry::Telemetry;
use super::{Builder, warnings};
use dgate_admin::{ListenerRole, ReloadRequest, ScheduledBackups, Status};
use dgate_gateway::Gateway;
use dgate_model::StartError;
use dgate_model::config::Loaded;
use dgate_server::InheritedListeners;
use sd_notify::NotifyState;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};

const LOG_TARGET: &str = "dgate::start::run";

/// What is decided and opened before the gateway is built.
pub(super) struct StartPlan<'a> {
    process: &'a mut Process,
    status_endpoints: Option<StatusEndpoints>,
    reports_unused_storage: bool,
    #[cfg(feature = "cluster")]
    pending_file: PendingFile,
}

/// A gateway that serves, with the background work that a reload can change.
struct Started {
    servers: Servers,
    status: Arc<Status>,
    /// Whether all listeners of the proxy are inherited.
    is_socket_activated: bool,
    auto_certificates: AutoCertificates,
    /// The reloads that are requested through the Admin API.
    reload_requests: mpsc::Receiver<ReloadRequest>,
    #[cfg(feature = "telemetry")]
    telemetry: Telemetry,
}

impl<'a> StartPlan<'a> {
    pub(super) fn new(
        process: &'a mut Process,
        loaded: &Loaded,
        startup: &mut Startup,
    ) -> Result<Self, StartError> {
        startup
            .admin_logs
            .get_or_insert_with(|| process.log_ring.clone());
        let config = &startup.config;
        if config.storage.is_none() && startup.prepared.acme.take().is_some() {
            tracing::warn!(target: LOG_TARGET, "no certificates are ordered, because storage is disabled");
        }
        let reports_unused_storage = !process.is_demo && startup.path.is_some();
        if reports_unused_storage
            && let Some(warning) = warnings::unused_storage(config, &startup.base_dir)
        {
            tracing::warn!(target: LOG_TARGET, "{warning}");
        }
        if let Some(pid) = process.predecessor {
            let listeners = &startup.custom_listeners;
            try_addresses(
                loaded,
                &startup.prepared,
                listeners,
                &startup.inherited,
                pid,
            )?;
        }
        Ok(Self {
            process,
            status_endpoints: StatusEndpoints::open_if_free(config, &startup.inherited),
            reports_unused_storage,
            #[cfg(feature = "cluster")]
            pending_file: PendingFile::new(config.cluster.is_some().then(|| loaded.clone()).into()),
        })
    }

    /// Builds the gateway, after a rehearsal if it replaces a process.
    pub(super) async fn build(&self, mut builder: Builder) -> Result<Gateway, StartError> {
        if self.process.predecessor.is_some() {
            builder = builder.in_thread(rehearse).await?;
        }
        builder.in_thread(Builder::build_now).await
    }

    /// Opens the listeners, and starts the cluster, the certificates, the telemetry and the Admin
    /// API. Everything that can fail runs before the first connection is accepted.
    async fn start(
        &mut self,
        gateway: &Gateway,
        startup: &mut Startup,
    ) -> Result<Started, StartError> {
        if let Some(endpoints) = &mut self.status_endpoints {
            endpoints.require_socket(&mut startup.inherited)?;
            dgate_telemetry::metrics::Metrics::install();
        }
        let listeners = Listeners::new(gateway, startup)?;
        // The cluster must be running before the first request, which may write documents.
        #[cfg(feature = "cluster")]
        let cluster = start_cluster(gateway, &startup.config, &startup.base_dir).await?;
        let inherited_count = startup.inherited.unused().count();
        let bound = listeners.bind(gateway, startup)?;
        let used_inherited_count = inherited_count - startup.inherited.unused().count();
        let listener_count = bound.server.bound().len() + bound.server.stream_listeners().count();
        // Start ACME after the ports are open, because the certificate authority connects to them,
        // but before the first handshake.
        let mut auto_certificates = AutoCertificates::default();
        auto_certificates
            .configure(gateway, startup.prepared.acme.take())
            .await?;

        let (reloader, reload_requests) = mpsc::channel(1);
        let mut status = Status::new(&bound.server).with_reloader(reloader);
        if self.reports_unused_storage {
            let config = startup.config.clone();
            let base_dir = startup.base_dir.clone();
            status = status.with_unused_storage_check(Box::new(move || {
                warnings::unused_storage(&config, &base_dir)
            }));
        }
        if let Some(endpoints) = &self.status_endpoints {
            status.add_listener(ListenerRole::Status, endpoints.address(), false);
        }
        #[cfg(feature = "cluster")]
        if let (Some(cluster), Some(settings)) = (&cluster, &startup.config.cluster) {
            status = status.with_node(cluster.node().clone());
            status.add_listener(
                ListenerRole::Cluster,
                settings.listen,
                settings.tls.is_some(),
            );
        }
        let status = Arc::new(status);
        let log_ring = &self.process.log_ring;
        #[cfg(feature = "telemetry")]
        let telemetry = Telemetry::start(
            startup.prepared.telemetry.take(),
            gateway,
            &status,
            log_ring,
        );

        let parts = OptionalParts {
            status: Some(status.clone()),
            #[cfg(feature = "cluster")]
            cluster,
            ..OptionalParts::default()
        };
        let mut servers = bound.release(gateway.clone(), parts).await?;
        if let Some(endpoints) = self.status_endpoints.take() {
            let listener = endpoints.complete_start(gateway, status.clone(), log_ring.clone())?;
            servers.parts.status_listener = Some(listener);
        }
        warnings::warn_if_no_certificate(&startup.config, &gateway.control().state());
        Ok(Started {
            servers,
            status,
            is_socket_activated: used_inherited_count == listener_count,
            auto_certificates,
            reload_requests,
            #[cfg(feature = "telemetry")]
            telemetry,
        })
    }

    /// Starts, reports readiness, handles reloads until a signal arrives or the caller drops its
    /// future, and shuts down.
    pub(super) async fn serve(
        mut self,
        gateway: Gateway,
        mut startup: Startup,
        signals: &mut Signals,
        caller: Caller,
    ) -> Ended {
        self.process.apply_flags(&gateway).await?;
        let started = self.start(&gateway, &mut startup).await?;
        drop(gateway);
        let (servers, status) = (started.servers, started.status);
        #[cfg(feature = "telemetry")]
        let mut telemetry = started.telemetry;
        let gateway = &servers.gateway;
        let process = self.process;
        let expiry_task = super::expiry::watch(gateway.clone(), status.clone());
        let executable = process.executable.take();
        let requests =
            ProcessRequests::open(process.is_embedded, executable, &mut startup.inherited);
        let service_manager = if process.is_embedded {
            ServiceManager::none()
        } else {
            ServiceManager::from_environment()
        };
        servers.report(&startup, caller.started);
        service_manager.send_state(&[NotifyState::Ready]);
        #[cfg(feature = "cluster")]
        if let Some(cluster) = &servers.parts.cluster {
            spawn_resource_apply(
                cluster.node(),
                gateway.clone(),
                process.file.clone(),
                self.pending_file.clone(),
                status.clone(),
            );
        }
        let config = &startup.config;
        let backups = config.storage.as_ref().map(|storage| {
            let storage = startup.base_dir.join(&storage.path);
            let backups = ScheduledBackups::start(gateway.clone(), status.clone(), storage);
            backups.configure(config, &startup.base_dir);
            backups
        });
        let mut reloader = Reloader {
            file: process.file.take(),
            source: startup.path.clone(),
            base_dir: startup.base_dir.clone(),
            startup_config: config,
            gateway,
            server: &servers.server,
            admin: servers.parts.admin.as_ref(),
            status: &status,
            service_manager: &service_manager,
            auto_certificates: started.auto_certificates,
            backups,
            #[cfg(feature = "telemetry")]
            telemetry: &mut telemetry,
            #[cfg(feature = "cluster")]
            pending_file: self.pending_file,
            watch: process.watch.take(),
            drain_delay: config.proxy.drain_delay.map(Into::into),
        };
        let stop = reload_until_stopped(
            &mut reloader,
            &requests,
            started.reload_requests,
            signals,
            caller.future_dropped,
        )
        .await;
        let drain_delay = match stop {
            // With socket activation, the service manager keeps the listeners open and queues
            // connections for the next process. Waiting for load balancers would only delay its start.
            Stop::Signal if started.is_socket_activated => {
                reloader.drain_delay.or(Some(Duration::ZERO))
            }
            Stop::Signal => reloader.drain_delay,
            Stop::FutureDropped | Stop::Replaced => Some(Duration::ZERO),
        };
        drop((requests, reloader));
        drop(status);
        // After a replacement, the service continues with another main process.
        if !matches!(stop, Stop::Replaced) {
            service_manager.send_state(&[NotifyState::Stopping]);
        }
        let deadline = servers.shut_down(drain_delay, signals).await;
        #[cfg(feature = "telemetry")]
        telemetry.end(deadline).await;
        drop(expiry_task);
        Ok(deadline)
    }
}

/// Serves `dgate reload PID`, with and without `--replace`.
struct ProcessRequests {
    reload_socket: ReloadSocket,
    replace_socket: ReloadSocket,
    replacer: Replacer,
}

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
enum Stop {
    Signal,
    FutureDropped,
    Replaced,
}

/// Handles reload requests until shutdown begins.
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
