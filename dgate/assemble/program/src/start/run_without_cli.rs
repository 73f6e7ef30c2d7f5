//! Runs a gateway in a build without the `cli` feature, in place of `run.rs`.
//!
//! It opens the same listeners and has the same shutdown. Logging, reloads, automatic certificates,
//! backups and clustering need crates that only `cli` includes, so `overrides.rs` rejects them.
//!
//! Unit tests compile this file in every build, so that they need no second set of dependencies.

use super::builder::warn_developer;
use super::listeners::listeners;
use super::optional_parts::OptionalParts;
use super::running::{BLOCKING_THREADS_TIMEOUT, Caller, StartReport};
use super::shutdown::Shutdown;
use super::{Builder, control_runtime};
use dgate_model::StartError;
use dgate_model::config::Config;
use dgate_model::config::settings::ServerSettings;
use dgate_server::InheritedListeners;

const LOG_TARGET: &str = "dgate::start::run";

impl Builder {
    /// Runs the gateway on the current thread until it has shut down.
    pub(super) fn run_without_cli(self, caller: Caller) -> Result<(), StartError> {
        let runtime = control_runtime()?;
        let result = runtime.block_on(self.serve_until_stopped(caller));
        runtime.shutdown_timeout(BLOCKING_THREADS_TIMEOUT);
        result
    }

    async fn serve_until_stopped(mut self, caller: Caller) -> Result<(), StartError> {
        let mut future_dropped = caller.future_dropped;
        let mut signals = self.take_signals()?;
        let custom_listeners = self.custom_listeners()?;
        let overrides = self.take_overrides()?;
        let mut loaded = self.take_config()?.unwrap_or_else(|| self.default_config());
        overrides.apply_at_start(&mut loaded, &custom_listeners)?;
        let config = loaded.config.clone();
        let base_dir = loaded.base_dir.clone();
        #[cfg(any(feature = "admin", feature = "tls"))]
        let source = loaded.source.clone();
        let ignored = ignored_addresses(&config);
        for (setting, feature) in &ignored {
            warn_developer(
                "an address is ignored",
                &format!("`{setting}` has no effect: enable the cargo feature `{feature}`"),
            );
        }
        #[cfg(feature = "admin")]
        let admin_logs = self.admin.take().and_then(|admin| admin.logs);
        #[cfg(feature = "admin")]
        let admin = super::listeners::configured_admin(&config, &base_dir, source.as_deref())
            .map(|admin| admin.with_default_log_ring(admin_logs.unwrap_or_default()));
        #[cfg(feature = "tls")]
        let certificate =
            super::listeners::default_certificate(&config, &base_dir, source.as_deref())?;
        #[cfg(feature = "admin")]
        {
            self.open_admin = config.admin.unauthenticated_address();
        }
        self.is_started_by_run = true;
        // Opening the storage may wait for another process.
        let gateway = tokio::select! {
            built = self.loaded(loaded).in_thread(Self::build_now) => built?,
            _ = &mut future_dropped => return Ok(()),
            _ = signals.term.recv() => return Ok(()),
            _ = signals.int.recv() => return Ok(()),
        };
        let mut settings = ServerSettings::clone(&gateway.server_settings());
        for (setting, _) in ignored {
            settings.exclude(setting);
        }
        overrides.exclude_from(&mut settings);
        gateway.set_server_settings(settings);

        // Everything that can fail runs before the first connection is accepted.
        let state = gateway.control().state();
        let mut listen = listeners(
            &config,
            &base_dir,
            #[cfg(feature = "tls")]
            certificate,
            &state,
        )?;
        drop(state);
        listen.extend(custom_listeners);
        let mut inherited = InheritedListeners::none();
        let server = gateway.bind_without_serving(listen, config.proxy.workers, &mut inherited)?;
        #[cfg(feature = "admin")]
        let status = dgate_admin::Status::for_server(&server);
        #[cfg(feature = "admin")]
        let admin = match admin {
            Some(admin) => Some(admin.start_on(&gateway, None, status.clone()).await?),
            None => None,
        };
        server.release();
        #[cfg(feature = "js")]
        gateway.control().run_schedules();
        // The task ends with the runtime.
        tokio::spawn(dgate_core::internal::clock::watch());
        tracing::info!(target: LOG_TARGET, addresses = ?server.addresses(), "proxy listens");

        let streams = server.stream_listeners();
        let report = StartReport {
            control: gateway.control().clone(),
            addresses: server.addresses().to_vec(),
            stream_addresses: streams.map(|address| address.socket_addr()).collect(),
            #[cfg(feature = "admin")]
            admin_address: admin.as_ref().map(dgate_admin::Running::address),
            #[cfg(not(feature = "admin"))]
            admin_address: None,
        };
        if let Some(started) = caller.started {
            // If the caller has stopped waiting, the shutdown follows immediately.
            let _ = started.send(report);
        }
        tokio::select! {
            _ = future_dropped => {}
            _ = signals.term.recv() => {}
            _ = signals.int.recv() => {}
        }
        let shutdown = Shutdown {
            gateway,
            server,
            delay: config.proxy.drain_delay.map(Into::into),
            parts: OptionalParts {
                #[cfg(feature = "admin")]
                status: Some(status),
                #[cfg(feature = "admin")]
                admin,
                ..OptionalParts::default()
            },
        };
        shutdown.run(&mut signals.int).await;
        Ok(())
    }
}

/// Returns the listen addresses that this build cannot open, each with the feature that it needs.
fn ignored_addresses(config: &Config) -> Vec<(&'static str, &'static str)> {
    let default = Config::default();
    let has_admin_address =
        config.admin.listen.get().is_some() && config.admin.listen != default.admin.listen;
    let mut ignored = Vec::new();
    if has_admin_address && !cfg!(feature = "admin") {
        ignored.push(("admin.listen", "admin"));
    }
    if config.admin.status_listen.is_some() {
        ignored.push(("admin.status_listen", "cli"));
    }
    ignored
}

#[cfg(test)]
mod tests {
    use super::*;
    use dgate_core::{Exchange, Pipeline};
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpStream;
    use tokio::sync::oneshot;

    #[tokio::test]
    async fn serves_on_configured_and_added_listeners_until_the_shutdown() {
        let (stop, stopped) = oneshot::channel::<()>();
        let yaml =
            "{ version: 1, proxy: { listen: '127.0.0.1:0', workers: 1 }, admin: { listen: none } }";
        let builder = Builder::default()
            .config_yaml(yaml, &[])
            .listen("127.0.0.1:0")
            .route("/", Pipeline::handler(async |_: Exchange| "hello"))
            .with_graceful_shutdown(async { drop(stopped.await) });
        let (started, report) = oneshot::channel();
        let (_held, future_dropped) = oneshot::channel();
        let caller = Caller {
            future_dropped,
            started: Some(started),
        };
        let running = tokio::task::spawn_blocking(move || builder.run_without_cli(caller));
        let addresses = report.await.unwrap().addresses;

        assert_eq!(addresses.len(), 2);
        for address in &addresses {
            let mut client = TcpStream::connect(address).await.unwrap();
            let request = b"GET / HTTP/1.1\r\nhost: a\r\nconnection: close\r\n\r\n";
            client.write_all(request).await.unwrap();
            let mut response = String::new();
            client.read_to_string(&mut response).await.unwrap();
            assert!(response.ends_with("hello"), "{response}");
        }
        drop(stop);
        running.await.unwrap().unwrap();
    }
}
