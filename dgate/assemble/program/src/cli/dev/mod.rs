//! `dgate dev`: serves a folder and applies saved changes.
//!
//! Each save has the same effect as SIGHUP: the folder is loaded as a configuration, and either
//! applied completely or not at all. An error is reported once, and the last valid version keeps
//! running.

mod reloader;

use super::module::SourceFiles;
use super::module::inspect::InspectOptions;
use super::project::{self, Layout, LoadedProject, Project, Survey};
use super::watch::Watch;
use super::{print_error, report_start_error};
use crate::start::listeners::{default_certificate, listeners};
use crate::start::signals::Signals;
use crate::start::{Builder, control_runtime};
use arc_swap::ArcSwap;
use dgate_admin::Admin;
use dgate_admin::Status;
use dgate_cli::commands::service_urls::with_scheme;
use dgate_js::{Engine, Inspector, MemoryState};
use dgate_model::StartError;
use dgate_model::config::{Limit, ListenAddr, Loaded};
use dgate_server::InheritedListeners;
use dgate_telemetry::logging::{self, SourceExcerpt, SourceLines};
use dgate_telemetry::ring::LogRing;
use reloader::FolderReloader;
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

const LOG_TARGET: &str = "dgate::cli::dev";

/// How long new connections are queued if the first load fails, because a concurrent build may
/// still be writing to the folder.
const MAX_QUEUE_TIME: Duration = Duration::from_secs(5);

const OVERLAY_HINT: &str = "every bundle in the folder and its subfolders is read: pass an overlay with --overlay, or name a subfolder, as in `dgate dev gateway`";

/// Arguments of `dgate dev`.
#[derive(clap::Args)]
pub(super) struct Dev {
    /// Folder that contains bundles, dgate.yaml, a wrangler file, or only modules
    #[arg(value_name = "DIR", default_value = ".", value_hint = clap::ValueHint::DirPath)]
    dir: PathBuf,
    /// Upstream for requests that no requestHandler handles: a URL, HOST:PORT or a port. These
    /// requests run through the other modules' hooks
    #[arg(short, long, value_name = "URL", value_parser = upstream_url)]
    upstream: Option<String>,
    /// Proxy listen address [default: proxy.listen, or 127.0.0.1:8080]
    #[arg(short, long, value_name = "ADDR")]
    listen: Option<ListenAddr>,
    /// Admin API listen address, or `none` [default: admin.listen, or 127.0.0.1:9080]
    #[arg(short, long, value_name = "ADDR")]
    admin: Option<Limit<ListenAddr>>,
    /// File of merge patches to apply to the folder's resources, as for `dgate apply`; can be
    /// repeated
    #[arg(long = "overlay", value_name = "FILE", value_hint = clap::ValueHint::AnyPath)]
    overlays: Vec<PathBuf>,
    /// Environment to use from the wrangler file
    #[arg(short, long, value_name = "NAME")]
    env: Option<String>,
    /// Folder of another Worker, for service bindings; can be repeated
    #[arg(long = "with", value_name = "DIR", value_hint = clap::ValueHint::DirPath)]
    other_workers: Vec<PathBuf>,
    /// Installed npm package to serve like a module in the folder; can be repeated
    #[arg(long = "package", value_name = "NAME")]
    packages: Vec<String>,
    #[command(flatten)]
    inspect: InspectOptions,
}

/// Returns a callback that looks up an exception's source lines in the currently served files.
fn source_lines(source_files: Arc<ArcSwap<SourceFiles>>) -> SourceLines {
    Box::new(move |module, trace| {
        let source_files = source_files.load().for_module(module);
        let (position, lines) = source_files.locate(trace)?;
        Some(SourceExcerpt {
            position,
            lines,
            trace: source_files.with_paths(trace),
        })
    })
}

fn upstream_url(text: &str) -> Result<String, std::convert::Infallible> {
    Ok(with_scheme(text).unwrap_or_else(|| text.to_owned()))
}

impl Dev {
    pub(super) fn run(self, builder: Builder) -> ExitCode {
        dgate_js::detect_stuck_hooks();
        if !self.dir.is_dir() {
            let what = format!("{} is not a folder", self.dir.display());
            print_error(
                &what,
                Some("`dgate dev DIR` serves the bundles or modules in a folder"),
            );
            return ExitCode::FAILURE;
        }
        let options = project::Options {
            upstream: self.upstream.clone(),
            packages: self.packages.clone(),
            overlays: self.overlays.clone(),
            environment: self.env.clone(),
            other_workers: self.other_workers.clone(),
            ..project::Options::default()
        };
        let project = Project::new(&self.dir, options, builder.all_plugins());
        let layout = project.survey().layout;
        if let Some((what, hint)) = self.misplaced_option(&layout) {
            print_error(what, Some(hint));
            return ExitCode::FAILURE;
        }
        if let Err(error) = self.inspect.start("dgate dev") {
            print_error(&error, None);
            return ExitCode::FAILURE;
        }
        match control_runtime()
            .and_then(|runtime| runtime.block_on(self.start(builder, project, &layout)))
        {
            Ok(()) => ExitCode::SUCCESS,
            Err(error) => report_start_error(&error),
        }
    }

    /// Returns an error message and a hint if an option does not apply to the folder's layout.
    fn misplaced_option(&self, layout: &Layout) -> Option<(&'static str, &'static str)> {
        let is_worker = matches!(layout, Layout::Worker);
        if !is_worker && (self.env.is_some() || !self.other_workers.is_empty()) {
            let hint = "use them in a folder that has a wrangler file, and no dgate.yaml";
            return Some(("--env and --with are for Cloudflare Workers", hint));
        }
        if !matches!(layout, Layout::Modules) && !self.packages.is_empty() {
            let hint = "declare a module with `package: NAME` in dgate.yaml";
            return Some(("--package is for a folder without a configuration", hint));
        }
        if !matches!(layout, Layout::Bundles(_)) && !self.overlays.is_empty() {
            let hint = "use it in a folder that has bundles or a dgate.yaml, without --upstream and --package";
            return Some(("--overlay changes declared resources", hint));
        }
        None
    }

    /// Starts the development server. The settings must be valid because they contain the listen
    /// addresses, but errors in resources are only reported later.
    async fn start(
        self,
        builder: Builder,
        mut project: Project,
        layout: &Layout,
    ) -> Result<(), StartError> {
        let signals = Signals::new().map_err(StartError::io("signal handlers"))?;
        let watch = Watch::new(&self.dir).map_err(StartError::io("failed to watch the folder"))?;
        let loaded = project.load_settings(layout)?;
        default_certificate(&loaded.config, &loaded.base_dir, loaded.source.as_deref())?;
        let loaded = self.with_options(loaded);
        let folder = WatchedFolder {
            project,
            watch,
            uses_standalone_stores: matches!(layout, Layout::Modules),
        };
        let source_files = Arc::<ArcSwap<SourceFiles>>::default();
        let (_log, lines) =
            logging::init_for_development(&loaded.config.log, source_lines(source_files.clone()))?;
        self.serve(builder, loaded, signals, folder, lines, &source_files)
            .await
    }

    fn load(&self, project: &mut Project, layout: &Layout) -> Result<LoadedProject, StartError> {
        let mut version = project.load(layout)?;
        let loaded = version.loaded;
        default_certificate(&loaded.config, &loaded.base_dir, loaded.source.as_deref())?;
        version.loaded = self.with_options(loaded);
        Ok(version)
    }

    /// Applies the command-line options and the development-only overrides.
    fn with_options(&self, mut loaded: Loaded) -> Loaded {
        let config = &mut loaded.config;
        config.proxy.expose_module_errors = true;
        // Each run starts from a clean state and never modifies a real gateway's storage.
        config.storage = None;
        config.cluster = None;
        config.counters = None;
        // Each worker would have its own engines, and a pause must hold all of a module's requests.
        if Inspector::current().is_some() {
            config.proxy.workers = 1;
        }
        if let Some(address) = self.listen {
            config.proxy.listen = vec![address];
        }
        if let Some(address) = self.admin {
            config.admin.listen = address;
        }
        loaded
    }

    /// Loads the folder and watches every file it references, so that no change is missed.
    fn load_and_watch(
        &self,
        folder: &mut WatchedFolder,
    ) -> (Survey, Result<LoadedProject, StartError>) {
        let WatchedFolder { project, watch, .. } = folder;
        watch.recreate_watches();
        // After adding a watch, start again, because a file may have changed before it was watched.
        loop {
            let survey = project.survey();
            // A bundle can change when an optional package is installed.
            let packages = [self.dir.join("node_modules")];
            if watch.add_subfolders(&packages) || watch.add_subfolders(&survey.folders) {
                continue;
            }
            let version = self.load(project, &survey.layout);
            watch.needs_polling = !watch.is_watching_root()
                || version.is_err() && project.may_have_unknown_inputs(&survey.layout);
            match &version {
                Ok(found) if watch.add_files(found.loaded.files.values()) => {}
                _ => return (survey, version),
            }
        }
    }

    /// Applies the current version of the folder, and reports what is new.
    fn reload(&self, folder: &mut WatchedFolder, reloader: &mut FolderReloader<'_>) {
        let (survey, version) = self.load_and_watch(folder);
        let warnings = version.iter().flat_map(|version| &version.warnings);
        reloader.print_new_warnings(survey.skipped.iter().chain(warnings), version.is_ok());
        let is_declared = !matches!(survey.layout, Layout::Modules);
        if is_declared && version.is_ok() && std::mem::take(&mut folder.uses_standalone_stores) {
            print_error(
                "the folder has a configuration now, but modules cannot use its secrets and collections",
                Some("restart `dgate dev` if they need them"),
            );
        }
        let has_bundles = matches!(survey.layout, Layout::Bundles(_));
        let Err(error) = version.and_then(|version| reloader.apply(&version)) else {
            reloader.is_serving_bundles = has_bundles;
            return reloader.report_success();
        };
        // In production too, a gateway serves its configuration file until bundles are applied.
        if has_bundles
            && !reloader.is_serving_bundles
            && self.overlays.is_empty()
            && let Some(file) = survey.layout.configuration()
            && let Ok(version) =
                self.load(&mut folder.project, &Layout::Configuration(file.clone()))
            && reloader.apply(&version).is_ok()
        {
            folder.watch.needs_polling = folder.watch.add_files(version.loaded.files.values());
            let consequence = format!(
                "the bundles are left out: only {} is served",
                file.display()
            );
            return reloader.print_once(&error, &consequence, Some(OVERLAY_HINT));
        }
        let needs_hint = !reloader.is_serving && survey.layout.spans_folders();
        reloader.report_failure(&error, needs_hint.then_some(OVERLAY_HINT));
    }

    async fn serve(
        self,
        builder: Builder,
        loaded: Loaded,
        mut signals: Signals,
        mut folder: WatchedFolder,
        lines: LogRing,
        source_files: &ArcSwap<SourceFiles>,
    ) -> Result<(), StartError> {
        let config = loaded.config;
        // Start without the folder's resources, so that errors in them do not prevent watching.
        let mut settings = config.clone();
        settings.resources = None;
        settings.proxy.plugins.clear();
        let builder = builder.config(settings);
        let builder = if folder.uses_standalone_stores {
            // Without a file, there are no declared collections, so modules may use any name.
            builder.engine(Engine::with_stores(
                Some(Arc::new(MemoryState::default())),
                None,
            ))
        } else {
            builder
        };
        let gateway = builder.build_now()?;
        gateway.control().run_schedules();
        let mut inherited = InheritedListeners::from_process();
        let listen = listeners(
            &config,
            &loaded.base_dir,
            default_certificate(&config, &loaded.base_dir, loaded.source.as_deref())?,
            &gateway.control().state(),
        )?;
        // Bind the listeners, but queue connections until `server.release()`.
        let server = gateway.bind_without_serving(listen, config.proxy.workers, &mut inherited)?;
        let status = Arc::new(Status::new(&server).for_development());
        let admin = match config.admin.listen {
            Limit::Of(address) => {
                let admin = Admin::configured(
                    address,
                    config.admin.clone(),
                    &loaded.base_dir,
                    loaded.source.as_deref(),
                    crate::built_in_plugins,
                );
                Some(
                    admin
                        .with_default_log_ring(lines)
                        .not_ready_until_released()
                        .start_on(&gateway, None, status.clone())
                        .await?,
                )
            }
            Limit::None => None,
        };
        for address in server.bound() {
            tracing::info!(target: LOG_TARGET, %address, "proxy listens");
        }
        for address in server.stream_listeners() {
            tracing::info!(target: LOG_TARGET, %address, "streams listen");
        }
        if let Some(admin) = &admin {
            tracing::info!(target: LOG_TARGET, address = %admin.address(), "Admin API listens");
        }
        let mut reloader =
            FolderReloader::new(&gateway, &server, &status, admin.as_ref(), source_files);
        self.reload(&mut folder, &mut reloader);
        eprintln!("dgate: watching {}", self.dir.display());
        let watching = async {
            while wait_for_reload(&mut signals, &mut folder.watch).await {
                self.reload(&mut folder, &mut reloader);
            }
        };
        let release_after_timeout = async {
            tokio::time::sleep(MAX_QUEUE_TIME).await;
            server.release();
            std::future::pending().await
        };
        tokio::select! {
            () = watching => {}
            () = release_after_timeout => {}
        }
        if let Some(inspector) = Inspector::current() {
            inspector.disconnect();
        }
        gateway.control().broadcasts().announce_stop();
        server.shutdown(gateway.settings().shutdown_timeout).await;
        drop(admin);
        Ok(())
    }
}

/// The served folder.
struct WatchedFolder {
    project: Project,
    watch: Watch,
    /// Whether modules use standalone stores, which ignore a configuration added later. Cleared
    /// once the user has been warned.
    uses_standalone_stores: bool,
}

/// Waits for a file change or SIGHUP. Returns `false` on SIGTERM or SIGINT.
async fn wait_for_reload(signals: &mut Signals, watch: &mut Watch) -> bool {
    tokio::select! {
        _ = signals.term.recv() => false,
        _ = signals.int.recv() => false,
        _ = signals.hangup.recv() => true,
        () = watch.changed() => true,
    }
}
