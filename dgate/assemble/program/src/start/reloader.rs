//! Reloads the configuration file after SIGHUP, `dgate reload`, or a change of the file. It updates
//! the gateway and the rest of the process, and reports the result.

use super::builder::ConfigFile;
use super::certificates::AutoCertificates;
#[cfg(feature = "cluster")]
use super::cluster::PendingFile;
use super::notify::ServiceManager;
use super::prepare::prepare;
use super::reload::reload;
#[cfg(feature = "telemetry")]
use super::telemetry::Telemetry;
use super::watch::Watch;
use dgate_admin::{ReloadOutcome, Running, ScheduledBackups, Status};
use dgate_gateway::Gateway;
use dgate_model::StartError;
use dgate_model::config::{Config, Environment, Loaded, Reload};
use dgate_server::Server;
use std::path::PathBuf;
use std::time::{Duration, SystemTime};

const LOG_TARGET: &str = "dgate::start::reloader";

/// Holds everything that a configuration reload reads or updates.
pub(super) struct Reloader<'a> {
    pub(super) file: Option<ConfigFile>,
    /// The configuration file found at startup.
    pub(super) source: Option<PathBuf>,
    pub(super) base_dir: PathBuf,
    /// The configuration as it was at startup.
    pub(super) startup_config: &'a Config,
    pub(super) gateway: &'a Gateway,
    pub(super) server: &'a Server,
    pub(super) admin: Option<&'a Running>,
    pub(super) status: &'a Status,
    pub(super) service_manager: &'a ServiceManager,
    pub(super) auto_certificates: AutoCertificates,
    /// `None` if storage is disabled.
    pub(super) backups: Option<ScheduledBackups>,
    #[cfg(feature = "telemetry")]
    pub(super) telemetry: &'a mut Telemetry,
    #[cfg(feature = "cluster")]
    pub(super) pending_file: PendingFile,
    /// The file watcher, if `reload: watch` is set.
    pub(super) watch: Option<Watch>,
    /// The current `proxy.drain_delay`.
    pub(super) drain_delay: Option<Duration>,
}

/// Tolerance for the coarse clock behind file timestamps, which can make a write during a fast
/// reload appear to predate it.
const FILE_CLOCK_LAG: Duration = Duration::from_millis(20);

/// Starts watching the configuration's files if `reload: watch` is set. `load_started_at` is when
/// loading started.
pub(super) fn start_watch(loaded: &Loaded, load_started_at: SystemTime) -> Option<Watch> {
    if loaded.config.reload != Reload::Watch {
        return None;
    }
    let mut watch = Watch::new(loaded.source.as_deref(), &loaded.base_dir);
    watch.finish_load(loaded, load_started_at);
    Some(watch)
}

impl Reloader<'_> {
    /// Waits until the files need a reload.
    pub(super) async fn wait_for_change(&mut self) {
        let Some(watch) = &mut self.watch else {
            return std::future::pending().await;
        };
        if let Some(file) = watch.wait_for_change().await {
            tracing::info!(target: LOG_TARGET, file = %file.display(), "a configuration file has changed");
        }
    }

    /// Loads and applies the configuration file, and records the result in the gateway's status.
    pub(super) async fn reload(&mut self) -> ReloadOutcome {
        let Some(mut file) = self.file.clone() else {
            tracing::warn!(target: LOG_TARGET, "SIGHUP is ignored, because the configuration is not from a file");
            return ReloadOutcome::Failed("the configuration is not from a file".to_owned());
        };
        if let Some(watch) = &mut self.watch {
            watch.begin_load(self.source.as_deref(), &self.base_dir);
            // While the file is missing, a search would find another one or none, and remove all
            // resources.
            file = file.pinned_to(self.source.clone());
        }
        let load_started_at = SystemTime::now();
        let result = match file.load() {
            Ok(loaded) => self.apply(loaded, load_started_at).await,
            Err(error) => Err(self.report_invalid(error.into())),
        };
        // Retry after a storage error, which may only mean that the cluster is electing a leader.
        if let Some(watch) = &mut self.watch
            && let Err(StartError::Storage(_)) = &result
        {
            watch.schedule_retry();
        }
        let outcome = match &result {
            Ok(()) => {
                ReloadOutcome::Applied(self.gateway.server_settings().pending_restart.clone())
            }
            Err(error @ StartError::Config(_)) => ReloadOutcome::Invalid(error.to_string()),
            Err(error) => ReloadOutcome::Failed(error.to_string()),
        };
        let result = result.map_err(|error| error.to_string());
        self.status.set_reload(result);
        outcome
    }

    /// Applies a loaded configuration to the gateway, and then to telemetry, backups, the file
    /// watcher and ACME.
    async fn apply(
        &mut self,
        mut loaded: Loaded,
        load_started_at: SystemTime,
    ) -> Result<(), StartError> {
        if let Some(watch) = &mut self.watch {
            watch.finish_load(&loaded, load_started_at);
        }
        if loaded.config.reload != Reload::Watch || self.watch.is_some() {
            // `config.resources` duplicates `loaded.resources` and is only needed to start a file
            // watcher. None will be started, so free the memory.
            loaded.config.resources = None;
        }
        let new = &loaded.config;
        let old = self.startup_config;
        let admin_certificate = match self.admin {
            Some(admin) if new.admin.tls == old.admin.tls => Some(
                admin
                    .read_certificate()
                    .map_err(|error| self.report_invalid(error))?,
            ),
            _ => None,
        };
        let prepared = prepare(&loaded, &Environment::from_env())
            .map_err(|error| self.report_invalid(error))?;
        {
            #[cfg(feature = "cluster")]
            let mut pending = self.pending_file.lock();
            let gateway = self.gateway;
            let server = self.server;
            let certificate = prepared.certificate;
            let result = self.service_manager.while_reloading(|| {
                reload(
                    &loaded,
                    certificate,
                    gateway,
                    server,
                    self.status,
                    self.admin,
                )
            });
            // A successful reload supersedes the startup configuration that may still be waiting
            // for the cluster.
            #[cfg(feature = "cluster")]
            pending.take_if(|_| result.is_ok());
            result?;
        }
        if let Some(install) = admin_certificate {
            install();
        }
        #[cfg(feature = "telemetry")]
        if let Some(section) = self.telemetry.configure(prepared.telemetry) {
            let mut settings = self.gateway.server_settings().as_ref().clone();
            settings.pending_restart.push(section.to_owned());
            self.gateway.set_server_settings(settings);
        }
        if let Some(backups) = &self.backups {
            backups.configure(new, &loaded.base_dir);
        }
        self.drain_delay = new.proxy.drain_delay.map(Into::into);
        if self.watch.is_some() != (new.reload == Reload::Watch) {
            self.watch = start_watch(&loaded, load_started_at - FILE_CLOCK_LAG);
        }
        // ACME needs storage and a TLS listener, which are opened only at startup.
        let can_order = old.storage.is_some() && old.proxy.tls.is_some();
        let acme_settings = prepared.acme.filter(|_| can_order);
        self.auto_certificates
            .configure(self.gateway, acme_settings)
            .await
    }

    /// Logs a rejected configuration and notifies the service manager. Returns the error unchanged.
    fn report_invalid(&self, error: StartError) -> StartError {
        // A service manager that sent SIGHUP waits for the reload notifications, even on failure.
        self.service_manager.while_reloading(|| {
        tracing::error!(target: LOG_TARGET, %error, "the configuration file is invalid, so the old configuration stays active");
    });
        error
    }
}
