//! Runs a gateway as `dgate serve` does: loads the configuration, starts everything in order, and
//! handles signals.

use super::builder::ConfigFile;
#[cfg(feature = "cluster")]
use super::cluster::PendingFile;
use super::overrides::{Call, Overrides};
use super::prepare::prepare;
use super::rehearsal::{rehearse, try_addresses};
use super::reloader::start_watch;
use super::running::{BLOCKING_THREADS_TIMEOUT, Caller};
use super::serving::{ReloadSettings, StartConfig, StartPlan};
use super::site::{self, Site};
use super::status_endpoints::StatusEndpoints;
use super::successor_report::ReportChannel;
use super::watch::Watch;
use super::{Builder, control_runtime, demo, in_scoped_thread, warnings};
use dgate_gateway::{DeclaredBundle, Gateway, apply_bundle};
use dgate_model::StartError;
use dgate_model::config::settings::ServerSettings;
use dgate_model::config::{Config, Environment, Files, Loaded, Node};
use dgate_server::InheritedListeners;
use dgate_telemetry::logging;
use dgate_telemetry::ring::LogRing;
use std::sync::mpsc;
use std::time::{Instant, SystemTime};
use tokio::runtime::Runtime;

const LOG_TARGET: &str = "dgate::start::run";

/// The configuration at startup, and what loads it again.
struct Sources {
    loaded: Loaded,
    overrides: Overrides,
    file: Option<ConfigFile>,
    watch: Option<Watch>,
}

impl Builder {
    /// Runs the full gateway as `dgate serve` does, including listeners, certificates, the Admin
    /// API, storage, clustering and logging.
    ///
    /// SIGHUP reloads the configuration file. SIGTERM, SIGINT or dropping the future starts a
    /// graceful shutdown, and another SIGINT stops the gateway immediately. When running as PID 1,
    /// it also reaps exited child processes. [`Self::with_graceful_shutdown`] disables all signal
    /// handling.
    ///
    /// Without a configuration, only the listeners and Admin API added to the builder are opened.
    /// The default listener is 127.0.0.1:8080. Unlike with `dgate serve`, a file without `storage`
    /// keeps all state in memory.
    ///
    /// ```no_run
    /// # use dgate_program as dgate;
    /// # async fn run() -> dgate::Result<()> {
    /// dgate::DGate::builder().config_file("dgate.yaml").run().await
    /// # }
    /// ```
    ///
    /// # Errors
    /// Fails if the configuration or a route is invalid, or a listener cannot be opened.
    pub async fn run(self) -> Result<(), StartError> {
        self.run_in_thread(None).await
    }

    /// Runs the gateway on the current thread until it has shut down.
    pub(super) fn run_with_cli(self, caller: Caller) -> Result<(), StartError> {
        let runtime = control_runtime()?;
        let report = self.predecessor().and_then(|pid| {
            let _entered = runtime.enter();
            ReportChannel::connect(pid).ok()
        });
        let result = self.run_blocking(runtime, caller);
        if let (Some(report), Err(error)) = (report, &result) {
            report.send(error);
        }
        result
    }

    fn is_embedded(&self) -> bool {
        self.call == Call::StartEmbedded
    }

    /// The process that has started this one for `dgate reload --replace`.
    fn predecessor(&self) -> Option<u32> {
        dgate_server::predecessor().filter(|_| !self.is_embedded())
    }

    fn run_blocking(mut self, runtime: Runtime, caller: Caller) -> Result<(), StartError> {
        let site = self.check_site()?;
        if self.stores_by_default {
            self.file = self.file.take().map(ConfigFile::with_default_storage);
        }
        // Startup, the cluster and every reload must see the same configuration.
        let overrides = self.take_overrides()?;
        let file = self.file.clone().filter(ConfigFile::is_on_disk);
        let file =
            file.map(|file| ConfigFile::WithOverrides(file.into(), overrides.clone().into()));
        let load_began = SystemTime::now();
        // Parse the file on a temporary thread. Otherwise, the allocator would retain the freed
        // syntax tree's memory for this mostly idle thread.
        let loaded = in_scoped_thread("dgate-load", || self.take_config())??;
        let mut loaded = loaded.unwrap_or_else(|| self.default_config());
        let (log, log_ring) = self.set_up_process(&loaded.config)?;
        overrides.apply_at_start(&mut loaded, &self.custom_listeners()?)?;
        let watch = if file.is_some() {
            start_watch(&loaded, load_began)
        } else {
            None
        };
        // `config.resources` duplicates `loaded.resources` and was only needed to start the
        // file watcher, so free the memory.
        loaded.config.resources = None;
        let sources = Sources {
            loaded,
            overrides,
            file,
            watch,
        };
        let running = self.run_until_stopped(sources, site, log_ring, caller);
        let result = runtime.block_on(running);
        runtime.shutdown_timeout(BLOCKING_THREADS_TIMEOUT);
        if let (Some(log), Ok(Some(deadline))) = (log, &result) {
            flush_until(log, *deadline);
        }
        result.map(drop)
    }

    /// Starts logging and raises the open file limit, unless the process is the application's.
    fn set_up_process(
        &self,
        config: &Config,
    ) -> Result<(Option<logging::Guard>, LogRing), StartError> {
        if self.is_embedded() {
            return Ok((None, LogRing::default()));
        }
        let (log, log_ring) = logging::init(&config.log)?;
        dgate_server::raise_descriptor_limit();
        Ok((Some(log), log_ring))
    }

    /// Makes [`Self::run`] add the example routes from `dgate serve --demo`. Nothing is persisted
    /// in demo mode.
    pub fn demo(mut self, demo: bool) -> Self {
        self.demo = demo;
        self
    }

    /// Makes [`Self::run`] serve an application over HTTPS, as
    /// `dgate serve --domain … --upstream …` does: with automatic certificates, a redirect on port
    /// 80, and storage. A configuration file and variables take precedence.
    pub fn site(
        mut self,
        domains: impl IntoIterator<Item = impl Into<String>>,
        upstream: impl Into<String>,
    ) -> Self {
        self.site = Some(site::Flags {
            domains: domains.into_iter().map(Into::into).collect(),
            upstream: upstream.into(),
            awaits_restore: false,
        });
        self
    }

    /// Makes a new [site](Self::site) reject requests until a backup is restored.
    pub(crate) fn await_restore(mut self, awaits_restore: bool) -> Self {
        if let Some(flags) = &mut self.site {
            flags.awaits_restore = awaits_restore;
        }
        self
    }

    /// Validates the arguments of [`Self::site`] and applies the site's configuration defaults.
    fn check_site(&mut self) -> Result<Option<Site>, StartError> {
        let Some(flags) = &self.site else {
            return Ok(None);
        };
        let site = flags.check()?;
        self.file = match self.file.take() {
            Some(ConfigFile::Named(path)) => {
                Some(ConfigFile::WithDefaults(Some(path), site.defaults()))
            }
            embedded @ Some(ConfigFile::Embedded { .. }) => embedded,
            None if self.config.is_some() => None,
            _ => Some(ConfigFile::WithDefaults(None, site.defaults())),
        };
        Ok(Some(site))
    }

    /// Starts the gateway, serves until a signal arrives or `future_dropped` closes, and shuts
    /// down. Returns the process exit deadline, if any.
    async fn run_until_stopped(
        mut self,
        sources: Sources,
        site: Option<Site>,
        log_ring: LogRing,
        caller: Caller,
    ) -> Result<Option<Instant>, StartError> {
        let Sources {
            mut loaded,
            overrides,
            file,
            watch,
        } = sources;
        let executable = super::replace::executable();
        let mut future_dropped = caller.future_dropped;
        let custom_listeners = self.custom_listeners()?;
        let admin_logs = self.admin.take().and_then(|admin| admin.logs);
        let is_demo = self.demo;
        let mut signals = self.take_signals()?;
        if is_demo {
            remove_storage_for_demo(&mut loaded);
        }
        let start_config = StartConfig {
            config: loaded.config.clone(),
            base_dir: loaded.base_dir.clone(),
            path: loaded.source.clone(),
        };
        let config = &start_config.config;
        #[cfg(feature = "cluster")]
        let pending_file =
            PendingFile::new(config.cluster.is_some().then(|| loaded.clone()).into());
        self.is_started_by_run = true;
        if site.is_some() && config.cluster.is_some() {
            let detail = "--domain is for a single gateway: in a cluster, declare the domain and its route under `resources`";
            return Err(site::invalid(detail.to_owned()));
        }
        let mut prepared = prepare(&loaded, &Environment::from_env())?;
        self.open_admin = config.admin.unauthenticated_address();
        if config.storage.is_none() && prepared.acme.take().is_some() {
            tracing::warn!(target: LOG_TARGET, "no certificates are ordered, because storage is disabled");
        }
        warn_if_lock_timeout_too_short(config);
        for warning in config.proxy.warnings() {
            tracing::warn!(target: LOG_TARGET, "{}", warning.detail);
        }
        let reports_unused_storage = !is_demo && start_config.path.is_some();
        if reports_unused_storage
            && let Some(warning) = warnings::unused_storage(config, &start_config.base_dir)
        {
            tracing::warn!(target: LOG_TARGET, "{warning}");
        }
        let is_embedded = self.is_embedded();
        let mut inherited = if is_embedded {
            InheritedListeners::none()
        } else {
            InheritedListeners::from_process()
        };
        let predecessor = self.predecessor();
        if let Some(pid) = predecessor {
            try_addresses(&loaded, &prepared, &custom_listeners, &inherited, pid)?;
        }
        let status_endpoints = StatusEndpoints::open_if_free(config, &inherited);
        let build = async {
            let mut builder = self.loaded(loaded);
            if predecessor.is_some() {
                builder = builder.in_thread(rehearse).await?;
            }
            builder.in_thread(Self::build_now).await
        };
        // Opening the storage may wait for another process. Signals still work in the meantime.
        let gateway = tokio::select! {
            built = build => built?,
            _ = &mut future_dropped => return stopped_during_start(),
            _ = signals.term.recv() => return stopped_during_start(),
            _ = signals.int.recv() => return stopped_during_start(),
        };
        let mut settings = ServerSettings::clone(&gateway.server_settings());
        settings.flags.extend(site.iter().flat_map(Site::flags));
        if is_demo {
            settings.flags.insert("--demo".to_owned(), String::new());
            settings.exclude("storage");
        }
        overrides.exclude_from(&mut settings);
        gateway.set_server_settings(settings);
        if is_demo {
            start_demo(&gateway).await?;
        }
        if let Some(site) = &site {
            site.apply(gateway.control())?;
        }
        let plan = StartPlan {
            is_embedded,
            custom_listeners,
            admin_logs,
            status_endpoints,
            prepared,
            executable,
            reports_unused_storage,
            log_ring,
        };
        let serving = plan.start(&gateway, &start_config, &mut inherited).await?;
        if let Some(started) = caller.started {
            // If the caller has stopped waiting, the shutdown follows immediately.
            let _ = started.send(serving.report(&gateway));
        }
        let reload_settings = ReloadSettings {
            file,
            watch,
            #[cfg(feature = "cluster")]
            pending_file,
        };
        let stopped = serving.until_stopped(
            gateway,
            &start_config,
            reload_settings,
            &mut signals,
            future_dropped,
        );
        Ok(stopped.await)
    }
}

/// Flushes the log, giving up at `deadline` if the log's reader is too slow.
fn flush_until(log: logging::Guard, deadline: Instant) {
    // Nothing is sent. The channel closes when the log is written.
    let (held_while_flushing, flushed) = mpsc::channel::<()>();
    let thread = std::thread::Builder::new().name("dgate-flush".to_owned());
    let _ = thread.spawn(move || {
        drop(log);
        drop(held_while_flushing);
    });
    let time_left = deadline.saturating_duration_since(Instant::now());
    let _ = flushed.recv_timeout(time_left);
}

fn stopped_during_start() -> Result<Option<Instant>, StartError> {
    tracing::info!(target: LOG_TARGET, "stopped before startup was complete");
    Ok(None)
}

/// Warns if a replacement process could time out waiting for the storage lock, which would leave no
/// gateway running.
fn warn_if_lock_timeout_too_short(config: &Config) {
    let Some(storage) = &config.storage else {
        return;
    };
    let lock = storage.lock_timeout.get();
    let shutdown = config.proxy.shutdown_timeout.get();
    if lock < shutdown {
        tracing::warn!(
            target: LOG_TARGET,
            "storage.lock_timeout ({lock:?}) is below proxy.shutdown_timeout ({shutdown:?}): a successor may give up \
             before this process has unlocked the storage"
        );
    }
}

/// The echo upstream of `--demo` ends with this process, so its resources are not stored.
fn remove_storage_for_demo(loaded: &mut Loaded) {
    let storage = loaded.config.storage.take();
    let has_config_file = loaded.source.is_some();
    if storage.is_some() && has_config_file {
        tracing::warn!(
            target: LOG_TARGET,
            "with --demo, the storage is not used: all changes are lost when this process ends"
        );
    }
}

/// Starts the echo upstream of `--demo`, and adds the example resources.
async fn start_demo(gateway: &Gateway) -> Result<(), StartError> {
    let upstream = demo::echo()
        .await
        .map_err(StartError::io("demo upstream"))?;
    let declared = DeclaredBundle {
        bundle: &Node::from_json(&demo::resources(upstream)),
        files: &Files::new(),
        source: None,
        json_pointer: "",
    };
    apply_bundle(gateway.control(), &declared)?;
    Ok(())
}
