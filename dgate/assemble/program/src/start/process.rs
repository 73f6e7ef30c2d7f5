//! The steps that the `cli` feature adds to the startup in `run.rs`: logging, the file watcher, the
//! predecessor's report, `--domain` and `--demo`.

use super::builder::ConfigFile;
use super::overrides::Overrides;
use super::reloader::start_watch;
use super::serving::StartConfig;
use super::site::{self, Site};
use super::successor_report::ReportChannel;
use super::watch::Watch;
use super::{Builder, demo, warnings};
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

    /// The process that has started this one for `dgate reload --replace`.
    pub(super) fn predecessor(&self) -> Option<u32> {
        dgate_server::predecessor().filter(|_| !self.is_embedded())
    }

    /// Opens the channel on which a failed startup is reported to the predecessor.
    pub(super) fn connect_to_predecessor(&self, runtime: &Runtime) -> Option<ReportChannel> {
        let pid = self.predecessor()?;
        let _entered = runtime.enter();
        ReportChannel::connect(pid).ok()
    }
}

/// What these steps keep during startup.
pub(super) struct Process {
    site: Option<Site>,
    is_demo: bool,
    load_began: SystemTime,
    /// The binary that `--replace` starts.
    pub(super) executable: Option<PathBuf>,
    /// What a reload reads.
    pub(super) file: Option<ConfigFile>,
    pub(super) watch: Option<Watch>,
    pub(super) log_ring: LogRing,
}

impl Process {
    /// Adds the command line's defaults to the builder's file, so it must precede the first load.
    pub(super) fn new(builder: &mut Builder, overrides: &Overrides) -> Result<Self, StartError> {
        let site = builder.check_site()?;
        if builder.stores_by_default {
            builder.file = builder.file.take().map(ConfigFile::with_default_storage);
        }
        let file = builder.file.clone().filter(ConfigFile::is_on_disk);
        Ok(Self {
            site,
            is_demo: builder.demo,
            load_began: SystemTime::now(),
            executable: super::replace::executable(),
            file: file.map(|file| ConfigFile::WithOverrides(file.into(), overrides.clone().into())),
            watch: None,
            log_ring: LogRing::default(),
        })
    }

    /// Starts logging and raises the open file limit, unless the process is the application's.
    pub(super) fn set_up(
        &mut self,
        builder: &Builder,
        config: &Config,
    ) -> Result<Option<logging::Guard>, StartError> {
        if builder.is_embedded() {
            return Ok(None);
        }
        let (log, log_ring) = logging::init(&config.log)?;
        self.log_ring = log_ring;
        dgate_server::raise_descriptor_limit();
        Ok(Some(log))
    }

    /// Starts the watcher for `reload: watch`.
    pub(super) fn watch(&mut self, loaded: &Loaded) {
        if self.file.is_some() {
            self.watch = start_watch(loaded, self.load_began);
        }
    }

    /// Removes the storage for `--demo`, and rejects `--domain` in a cluster.
    pub(super) fn adjust(&self, loaded: &mut Loaded) -> Result<(), StartError> {
        if self.is_demo {
            remove_storage_for_demo(loaded);
        }
        if self.site.is_some() && loaded.config.cluster.is_some() {
            let detail = "--domain is for a single gateway: in a cluster, declare the domain and its route under `resources`";
            return Err(site::invalid(detail.to_owned()));
        }
        Ok(())
    }

    /// Warns of a storage that the file does not use. Returns whether the status checks that too.
    pub(super) fn report_unused_storage(&self, start: &StartConfig) -> bool {
        let applies = !self.is_demo && start.path.is_some();
        if applies && let Some(warning) = warnings::unused_storage(&start.config, &start.base_dir) {
            tracing::warn!(target: LOG_TARGET, "{warning}");
        }
        applies
    }

    /// Adds the flags to the settings that the Admin API shows.
    pub(super) fn describe(&self, settings: &mut ServerSettings) {
        settings
            .flags
            .extend(self.site.iter().flat_map(Site::flags));
        if self.is_demo {
            settings.flags.insert("--demo".to_owned(), String::new());
            settings.exclude("storage");
        }
    }

    /// Adds the resources of `--demo` and `--domain`.
    pub(super) async fn add_resources(&self, gateway: &Gateway) -> Result<(), StartError> {
        if self.is_demo {
            start_demo(gateway).await?;
        }
        if let Some(site) = &self.site {
            site.apply(gateway.control())?;
        }
        Ok(())
    }
}

/// Flushes the log, giving up at `deadline` if the log's reader is too slow.
pub(super) fn flush_until(log: logging::Guard, deadline: Instant) {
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
