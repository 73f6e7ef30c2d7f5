//! Runs the gateway of [`Builder::start`] in a build without the `cli` feature, in place of
//! `run.rs`.
//!
//! It opens the same listeners and has the same shutdown. Logging, reloads, automatic certificates,
//! backups and clustering need crates that only `cli` includes, so their settings are reported.
//!
//! Unit tests compile this file in every build, so that they need no second set of dependencies.

use super::builder::warn_developer;
use super::listeners::{listeners, missing_feature};
use super::optional_parts::OptionalParts;
use super::running::StartReport;
use super::shutdown::Shutdown;
use super::signals::Trigger;
use super::{Builder, control_runtime, run_on_detached_thread};
use dgate_core::internal::gateway::GatewayContext;
use dgate_model::StartError;
use dgate_model::config::settings::ServerSettings;
use dgate_model::config::{Config, Reload};
use dgate_server::InheritedListeners;
use std::time::Duration;
use tokio::sync::oneshot;

const LOG_TARGET: &str = "dgate::start::run";

/// How long shutdown waits for blocked threads, for example in a DNS lookup.
const BLOCKING_THREADS_TIMEOUT: Duration = Duration::from_millis(500);

impl Builder {
    /// Runs the gateway on its own runtime, so that it can shut down after the caller's has ended.
    pub(super) async fn run_without_cli(
        self,
        started: oneshot::Sender<StartReport>,
    ) -> Result<(), StartError> {
        let run = move || {
            GatewayContext::for_new_gateway().enter_thread();
            let runtime = control_runtime()?;
            let result = runtime.block_on(self.serve_until_stopped(started));
            runtime.shutdown_timeout(BLOCKING_THREADS_TIMEOUT);
            result
        };
        run_on_detached_thread("dgate-run", run).await?
    }

    async fn serve_until_stopped(
        mut self,
        started: oneshot::Sender<StartReport>,
    ) -> Result<(), StartError> {
        let mut stop = self.shutdown.take().map_or(Trigger::Never, Trigger::Future);
        let loaded = self.take_config()?.unwrap_or_else(|| self.default_config());
        let config = loaded.config.clone();
        let base_dir = loaded.base_dir.clone();
        #[cfg(any(feature = "admin", feature = "tls"))]
        let source = loaded.source.clone();
        reject_unsupported(&config)?;
        let ignored = ignored_settings(&config);
        for (setting, feature) in &ignored {
            warn_developer(
                "a setting is ignored",
                &format!("`{setting}` has no effect: enable the cargo feature `{feature}`"),
            );
        }
        let custom_listeners = self.custom_listeners()?;
        #[cfg(feature = "admin")]
        let has_custom_admin = self.admin.is_some();
        #[cfg(not(feature = "admin"))]
        let has_custom_admin = false;
        #[cfg(feature = "admin")]
        let admin = self
            .admin
            .take()
            .or_else(|| super::listeners::configured_admin(&config, &base_dir, source.as_deref()));
        #[cfg(feature = "tls")]
        let certificate =
            super::listeners::default_certificate(&config, &base_dir, source.as_deref())?;
        #[cfg(feature = "admin")]
        {
            self.open_admin = admin
                .as_ref()
                .and_then(dgate_admin::Admin::unauthenticated_address);
        }
        self.is_started_by_run = true;
        // Opening the storage may wait for another process.
        let gateway = tokio::select! {
            built = self.loaded(loaded).in_thread(Self::build_now) => built?,
            _ = stop.recv() => return Ok(()),
        };
        let mut settings = ServerSettings::clone(&gateway.server_settings());
        for (setting, _) in ignored {
            settings.exclude(setting);
        }
        if has_custom_admin {
            settings.exclude("admin");
        }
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
        if let Some(max) = config.metrics.max_routes {
            dgate_core::metrics::set_max_routes(max as usize);
        }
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
        // If the caller has stopped waiting, the shutdown follows immediately.
        let _ = started.send(StartReport {
            control: gateway.control().clone(),
            addresses: server.addresses().to_vec(),
            stream_addresses: streams.map(|address| address.socket_addr()).collect(),
            #[cfg(feature = "admin")]
            admin_address: admin.as_ref().map(dgate_admin::Running::address),
            #[cfg(not(feature = "admin"))]
            admin_address: None,
        });
        stop.recv().await;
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
        shutdown.run(&mut Trigger::Never).await;
        Ok(())
    }
}

/// Rejects the settings without which the gateway would serve the wrong state or certificate.
fn reject_unsupported(config: &Config) -> Result<(), StartError> {
    if config.cluster.is_some() {
        let feature = if cfg!(feature = "cluster") {
            "cli"
        } else {
            "server"
        };
        return Err(missing_feature("cluster", "clustering", feature));
    }
    if config.proxy.acme().is_some() {
        return Err(missing_feature("proxy.tls.acme", "ACME client", "cli"));
    }
    Ok(())
}

/// Returns the settings that have no effect in this build, each with the feature that it needs.
fn ignored_settings(config: &Config) -> Vec<(&'static str, &'static str)> {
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
    if config.backups != default.backups {
        ignored.push(("backups", "cli"));
    }
    if config.log != default.log {
        ignored.push(("log", "cli"));
    }
    if config.reload == Reload::Watch {
        ignored.push(("reload", "cli"));
    }
    ignored
}

#[cfg(test)]
mod tests {
    use super::*;
    use dgate_core::{Exchange, Pipeline};
    use dgate_model::config::{Format, parse};
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpStream;

    fn config(yaml: &str) -> Config {
        Config::from_node(&parse(yaml, Format::Yaml).unwrap()).unwrap()
    }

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
        let running = tokio::spawn(builder.run_without_cli(started));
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

    #[test]
    fn automatic_certificates_are_an_error_that_names_the_feature() {
        let config =
            config("{ version: 1, storage: {}, proxy: { tls: { listen: ':8443', acme: {} } } }");
        let error = reject_unsupported(&config).unwrap_err().to_string();
        assert!(error.contains("cargo feature `cli`"), "{error}");
    }

    #[test]
    fn only_changed_settings_are_reported_as_ignored() {
        assert_eq!(ignored_settings(&Config::default()), []);
        let config = config("{ version: 1, reload: watch, log: { level: debug } }");
        assert_eq!(
            ignored_settings(&config),
            [("log", "cli"), ("reload", "cli")]
        );
    }
}
