//! The steps that the `cli` feature adds to the startup in `run.rs`: logging, the file watcher, the
//! predecessor's report, `--domain` and `--demo`. `serving.rs` has those around the servers.

use super::builder::ConfigFile;
use super::overrides::Overrides;
use super::reloader::start_watch;
use super::running::Ended;
use super::site::{self, Site};
use super::successor_report::ReportChannel;
use super::watch::Watch;
use super::{Builder, demo};
use dgate_gateway::{DeclaredBundle, Gateway, apply_bundle};
use dgate_model::StartError;
use dgate_model::config::settings::ServerSettings;
use dgate_model::config::{Config, Files, Loaded, Node};
use dgate_telemetry::logging;
use dgate_telemetry::ring::LogRing;
use std::path::PathBuf;
use std::sync::mpsc;
use std::time::{Instant, SystemTime};
use tokio::runtime::Runtime;

const LOG_TARGET: &str = "dgate::start::run";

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
}

/// What these steps keep from the start to the end.
pub(super) struct Process {
    /// Whether the process ID and the service manager belong to the application.
    pub(super) is_embedded: bool,
    pub(super) is_demo: bool,
    site: Option<Site>,
    load_began: SystemTime,
    /// The process that has started this one for `dgate reload --replace`.
    pub(super) predecessor: Option<u32>,
    /// Tells the predecessor why the startup has failed.
    report: Option<ReportChannel>,
    /// The binary that `--replace` starts.
    pub(super) executable: Option<PathBuf>,
    /// What a reload reads.
    pub(super) file: Option<ConfigFile>,
    pub(super) watch: Option<Watch>,
    log: Option<logging::Guard>,
    pub(super) log_ring: LogRing,
}

impl Process {
    pub(super) fn new(builder: &Builder, runtime: &Runtime) -> Self {
        let is_embedded = builder.is_embedded();
        let predecessor = dgate_server::predecessor().filter(|_| !is_embedded);
        let _entered = runtime.enter();
        Self {
            is_embedded,
            is_demo: builder.demo,
            site: None,
            load_began: SystemTime::now(),
            predecessor,
            report: predecessor.and_then(|pid| ReportChannel::connect(pid).ok()),
            executable: super::replace::executable(),
            file: None,
            watch: None,
            log: None,
            log_ring: LogRing::default(),
        }
    }

    /// Adds the command line's defaults to the builder's file, so it must precede the first load.
    pub(super) fn add_defaults(
        &mut self,
        builder: &mut Builder,
        overrides: &Overrides,
    ) -> Result<(), StartError> {
        self.site = builder.check_site()?;
        if builder.stores_by_default {
            builder.file = builder.file.take().map(ConfigFile::with_default_storage);
        }
        let file = builder.file.clone().filter(ConfigFile::is_on_disk);
        self.file =
            file.map(|file| ConfigFile::WithOverrides(file.into(), overrides.clone().into()));
        Ok(())
    }

    /// Starts logging and raises the open file limit.
    pub(super) fn set_up(&mut self, config: &Config) -> Result<(), StartError> {
        let (log, log_ring) = logging::init(&config.log)?;
        self.log = Some(log);
        self.log_ring = log_ring;
        dgate_server::raise_descriptor_limit();
        Ok(())
    }

    /// Starts the watcher for `reload: watch`, removes the storage for `--demo`, and rejects
    /// `--domain` in a cluster.
    pub(super) fn adjust(&mut self, loaded: &mut Loaded) -> Result<(), StartError> {
        if self.file.is_some() {
            self.watch = start_watch(loaded, self.load_began);
        }
        if self.is_demo {
            remove_storage_for_demo(loaded);
        }
        if self.site.is_some() && loaded.config.cluster.is_some() {
            let detail = "--domain is for a single gateway: in a cluster, declare the domain and its route under `resources`";
            return Err(site::invalid(detail.to_owned()));
        }
        Ok(())
    }

    /// Adds the resources of `--demo` and `--domain`, and lists the flags in the Admin API's settings.
    pub(super) async fn apply_flags(&self, gateway: &Gateway) -> Result<(), StartError> {
        let mut settings = ServerSettings::clone(&gateway.server_settings());
        settings
            .flags
            .extend(self.site.iter().flat_map(Site::flags));
        if self.is_demo {
            settings.flags.insert("--demo".to_owned(), String::new());
            settings.exclude("storage");
        }
        gateway.set_server_settings(settings);
        if self.is_demo {
            start_demo(gateway).await?;
        }
        if let Some(site) = &self.site {
            site.apply(gateway.control())?;
        }
        Ok(())
    }

    /// Flushes the log, and reports a failed startup to the predecessor.
    pub(super) fn end(self, ended: &Ended) {
        match (self.log, ended) {
            (Some(log), Ok(Some(deadline))) => flush_until(log, *deadline),
            (log, _) => drop(log),
        }
        if let (Some(report), Err(error)) = (self.report, ended) {
            report.send(error);
        }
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
