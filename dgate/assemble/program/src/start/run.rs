//! The startup of every call that opens listeners: loads the configuration, starts everything in
//! order, and handles signals. The `cli` feature adds the steps of `process.rs`.

#![cfg_attr(
    not(feature = "cli"),
    allow(unused_variables, clippy::let_and_return, clippy::unused_async)
)]

#[cfg(all(feature = "cli", feature = "cluster"))]
use super::cluster::PendingFile;
use super::overrides::{Call, Overrides, apply_access_log};
use super::prepare::prepare;
#[cfg(feature = "cli")]
use super::process::{Process, flush_until};
use super::running::{BLOCKING_THREADS_TIMEOUT, Caller};
use super::serving::{StartConfig, StartPlan};
use super::{Builder, control_runtime, in_scoped_thread};
#[cfg(feature = "cli")]
use super::{
    rehearsal::{rehearse, try_addresses},
    serving::ReloadSettings,
    status_endpoints::StatusEndpoints,
};
use dgate_model::StartError;
use dgate_model::config::settings::ServerSettings;
use dgate_model::config::{Config, Environment, Loaded};
use dgate_server::InheritedListeners;
use std::time::Instant;
use tokio::runtime::Runtime;

const LOG_TARGET: &str = "dgate::start::run";

impl Builder {
    /// Runs the gateway on the current thread until it has shut down.
    pub(super) fn run_blocking(self, caller: Caller) -> Result<(), StartError> {
        let runtime = control_runtime()?;
        #[cfg(feature = "cli")]
        let report = self.connect_to_predecessor(&runtime);
        let result = self.load_and_run(runtime, caller);
        #[cfg(feature = "cli")]
        if let (Some(report), Err(error)) = (report, &result) {
            report.send(error);
        }
        result
    }

    /// Whether logging, systemd and inherited sockets are left to the application.
    pub(super) fn is_embedded(&self) -> bool {
        self.call == Call::StartEmbedded || cfg!(not(feature = "cli"))
    }

    fn load_and_run(mut self, runtime: Runtime, caller: Caller) -> Result<(), StartError> {
        // Startup, the cluster and every reload must see the same configuration.
        let overrides = self.take_overrides()?;
        #[cfg(feature = "cli")]
        let mut process = Process::new(&mut self, &overrides)?;
        // Parse the file on a temporary thread. Otherwise, the allocator would retain the freed
        // syntax tree's memory for this mostly idle thread.
        let loaded = in_scoped_thread("dgate-load", || self.take_config())??;
        let mut loaded = loaded.unwrap_or_else(|| self.default_config());
        #[cfg(feature = "cli")]
        let log = process.set_up(&self, &loaded.config)?;
        overrides.apply_at_start(&mut loaded, &self.custom_listeners()?)?;
        if self.is_embedded() {
            apply_access_log(&loaded.config);
        }
        #[cfg(feature = "cli")]
        process.watch(&loaded);
        // `config.resources` duplicates `loaded.resources` and was only needed to start the
        // file watcher, so free the memory.
        loaded.config.resources = None;
        let running = self.run_until_stopped(
            loaded,
            overrides,
            #[cfg(feature = "cli")]
            process,
            caller,
        );
        let result = runtime.block_on(running);
        runtime.shutdown_timeout(BLOCKING_THREADS_TIMEOUT);
        #[cfg(feature = "cli")]
        if let (Some(log), Ok(Some(deadline))) = (log, &result) {
            flush_until(log, *deadline);
        }
        result.map(drop)
    }

    /// Starts the gateway, serves until a signal arrives or `future_dropped` closes, and shuts
    /// down. Returns the process exit deadline, if any.
    async fn run_until_stopped(
        mut self,
        mut loaded: Loaded,
        overrides: Overrides,
        #[cfg(feature = "cli")] process: Process,
        caller: Caller,
    ) -> Result<Option<Instant>, StartError> {
        let mut future_dropped = caller.future_dropped;
        let custom_listeners = self.custom_listeners()?;
        #[cfg(feature = "admin")]
        let admin_logs = self.admin.take().and_then(|admin| admin.logs);
        #[cfg(feature = "cli")]
        let admin_logs = admin_logs.or_else(|| Some(process.log_ring.clone()));
        let mut signals = self.take_signals()?;
        #[cfg(feature = "cli")]
        process.adjust(&mut loaded)?;
        let start_config = StartConfig {
            config: loaded.config.clone(),
            base_dir: loaded.base_dir.clone(),
            path: loaded.source.clone(),
        };
        let config = &start_config.config;
        #[cfg(all(feature = "cli", feature = "cluster"))]
        let pending_file =
            PendingFile::new(config.cluster.is_some().then(|| loaded.clone()).into());
        self.is_started_by_run = true;
        let mut prepared = prepare(&loaded, &Environment::from_env())?;
        #[cfg(feature = "admin")]
        {
            self.open_admin = config.admin.unauthenticated_address();
        }
        #[cfg(feature = "cli")]
        if config.storage.is_none() && prepared.acme.take().is_some() {
            tracing::warn!(target: LOG_TARGET, "no certificates are ordered, because storage is disabled");
        }
        warn_if_lock_timeout_too_short(config);
        for warning in config.proxy.warnings() {
            tracing::warn!(target: LOG_TARGET, "{}", warning.detail);
        }
        #[cfg(feature = "cli")]
        let reports_unused_storage = process.report_unused_storage(&start_config);
        let is_embedded = self.is_embedded();
        let mut inherited = if is_embedded {
            InheritedListeners::none()
        } else {
            InheritedListeners::from_process()
        };
        #[cfg(feature = "cli")]
        let predecessor = self.predecessor();
        #[cfg(feature = "cli")]
        if let Some(pid) = predecessor {
            try_addresses(&loaded, &prepared, &custom_listeners, &inherited, pid)?;
        }
        #[cfg(feature = "cli")]
        let status_endpoints = StatusEndpoints::open_if_free(config, &inherited);
        let build = async {
            let mut builder = self.loaded(loaded);
            #[cfg(feature = "cli")]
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
        #[cfg(feature = "cli")]
        process.describe(&mut settings);
        overrides.exclude_from(&mut settings);
        gateway.set_server_settings(settings);
        #[cfg(feature = "cli")]
        process.add_resources(&gateway).await?;
        let plan = StartPlan {
            custom_listeners,
            prepared,
            #[cfg(feature = "admin")]
            admin_logs,
            #[cfg(feature = "cli")]
            is_embedded,
            #[cfg(feature = "cli")]
            status_endpoints,
            #[cfg(feature = "cli")]
            executable: process.executable,
            #[cfg(feature = "cli")]
            reports_unused_storage,
            #[cfg(feature = "cli")]
            log_ring: process.log_ring,
        };
        let serving = plan.start(&gateway, &start_config, &mut inherited).await?;
        if let Some(started) = caller.started {
            // If the caller has stopped waiting, the shutdown follows immediately.
            let _ = started.send(serving.report(&gateway));
        }
        #[cfg(feature = "cli")]
        let reload_settings = ReloadSettings {
            file: process.file,
            watch: process.watch,
            #[cfg(feature = "cluster")]
            pending_file,
        };
        let stopped = serving.until_stopped(
            gateway,
            &start_config,
            #[cfg(feature = "cli")]
            reload_settings,
            &mut signals,
            future_dropped,
        );
        Ok(stopped.await)
    }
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
