//! The startup of every call that opens listeners: loads the configuration, builds the gateway, and
//! handles signals meanwhile. [`Process`] has the steps that depend on the `cli` feature.

use super::overrides::{Call, Overrides, apply_access_log};
use super::prepare::prepare;
use super::process::Process;
#[cfg(not(feature = "cli"))]
use super::process::StartPlan;
use super::running::{BLOCKING_THREADS_TIMEOUT, Caller, Ended};
use super::servers::Startup;
#[cfg(feature = "cli")]
use super::serving::StartPlan;
use super::{Builder, control_runtime, in_scoped_thread};
use dgate_model::StartError;
use dgate_model::config::settings::ServerSettings;
use dgate_model::config::{Config, Environment, Loaded};
use dgate_server::InheritedListeners;
use tokio::runtime::Runtime;

const LOG_TARGET: &str = "dgate::start::run";

impl Builder {
    /// Runs the gateway on the current thread until it has shut down.
    pub(super) fn run_blocking(self, caller: Caller) -> Result<(), StartError> {
        let runtime = control_runtime()?;
        let mut process = Process::new(&self, &runtime);
        let ended = self.load_and_run(&mut process, runtime, caller);
        process.end(&ended);
        ended.map(drop)
    }

    /// Whether logging, systemd and inherited sockets are left to the application.
    pub(super) fn is_embedded(&self) -> bool {
        self.call == Call::StartEmbedded || cfg!(not(feature = "cli"))
    }

    fn load_and_run(mut self, process: &mut Process, runtime: Runtime, caller: Caller) -> Ended {
        // Startup, the cluster and every reload must see the same configuration.
        let overrides = self.take_overrides()?;
        process.add_defaults(&mut self, &overrides)?;
        // Parse the file on a temporary thread. Otherwise, the allocator would retain the freed
        // syntax tree's memory for this mostly idle thread.
        let loaded = in_scoped_thread("dgate-load", || self.take_config())??;
        let mut loaded = loaded.unwrap_or_else(|| self.default_config());
        if !self.is_embedded() {
            process.set_up(&loaded.config)?;
        }
        overrides.apply_at_start(&mut loaded, &self.custom_listeners()?)?;
        if self.is_embedded() {
            apply_access_log(&loaded.config);
        }
        process.adjust(&mut loaded)?;
        // `config.resources` duplicates `loaded.resources` and was only needed to start the
        // file watcher, so free the memory.
        loaded.config.resources = None;
        let ended = runtime.block_on(self.run_until_stopped(loaded, &overrides, process, caller));
        runtime.shutdown_timeout(BLOCKING_THREADS_TIMEOUT);
        ended
    }

    /// Starts the gateway, serves until a signal arrives or the caller drops its future, and shuts
    /// down.
    async fn run_until_stopped(
        mut self,
        loaded: Loaded,
        overrides: &Overrides,
        process: &mut Process,
        mut caller: Caller,
    ) -> Ended {
        let mut signals = self.take_signals()?;
        let mut startup = Startup {
            config: loaded.config.clone(),
            base_dir: loaded.base_dir.clone(),
            path: loaded.source.clone(),
            custom_listeners: self.custom_listeners()?,
            prepared: prepare(&loaded, &Environment::from_env())?,
            inherited: if self.is_embedded() {
                InheritedListeners::none()
            } else {
                InheritedListeners::from_process()
            },
            #[cfg(feature = "admin")]
            admin_logs: self.admin.take().and_then(|admin| admin.logs),
        };
        self.is_started_by_run = true;
        #[cfg(feature = "admin")]
        {
            self.open_admin = startup.config.admin.unauthenticated_address();
        }
        warn_if_lock_timeout_too_short(&startup.config);
        for warning in startup.config.proxy.warnings() {
            tracing::warn!(target: LOG_TARGET, "{}", warning.detail);
        }
        let plan = StartPlan::new(process, &loaded, &mut startup)?;
        // Opening the storage may wait for another process. Signals still work in the meantime.
        let gateway = tokio::select! {
            built = plan.build(self.loaded(loaded)) => built?,
            _ = &mut caller.future_dropped => return stopped_during_start(),
            _ = signals.term.recv() => return stopped_during_start(),
            _ = signals.int.recv() => return stopped_during_start(),
        };
        let mut settings = ServerSettings::clone(&gateway.server_settings());
        overrides.exclude_from(&mut settings);
        gateway.set_server_settings(settings);
        plan.serve(gateway, startup, &mut signals, caller).await
    }
}

fn stopped_during_start() -> Ended {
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
