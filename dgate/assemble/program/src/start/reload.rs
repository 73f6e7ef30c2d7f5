//! Applies a changed configuration file to a running gateway.

use super::warnings::bundling_hint;
use dgate_admin::Running;
use dgate_admin::Status;
use dgate_gateway::{DeclaredBundle, Gateway, Settings, apply_file_resources};
use dgate_model::StartError;
use dgate_model::config::settings::ServerSettings;
use dgate_model::config::{ConfigError, Diagnostic, ListenAddr, Loaded, Problem, Span};
use dgate_server::{Server, TlsKeys};
use dgate_telemetry::logging;

const LOG_TARGET: &str = "dgate::start::reload";

/// Applies the configuration file atomically and logs the result. `certificate` was read
/// from the files of `proxy.tls`.
pub(super) fn reload(
    loaded: &Loaded,
    certificate: Option<TlsKeys>,
    gateway: &Gateway,
    server: &Server,
    status: &Status,
    admin: Option<&Running>,
) -> Result<(), StartError> {
    let apply = || {
        let apply_resources = || {
            apply_loaded(gateway, server, status, loaded, certificate).map_err(with_bundling_hint)
        };
        match admin {
            Some(admin) => {
                let config = loaded.config.admin.clone();
                let source = loaded.source.as_deref();
                admin.change_policy(config, source, gateway.control(), apply_resources)?;
            }
            None => apply_resources()?,
        }
        let new = &loaded.config;
        logging::apply(&new.log);
        for warning in new.proxy.warnings() {
            tracing::warn!(target: LOG_TARGET, "{}", warning.detail);
        }
        for setting in &gateway.server_settings().pending_restart {
            // `apply_loaded` reports this one, because `dgate dev` needs the warning too.
            if setting != "proxy.listen" {
                tracing::warn!(target: LOG_TARGET, "{setting} has changed: restart to use the new one");
            }
        }
        Ok(())
    };
    let result = apply();
    match &result {
        Ok(()) => tracing::info!(
            target: LOG_TARGET,
            revision = gateway.control().state().revision(),
            "configuration file reloaded"
        ),
        Err(error @ StartError::Storage(_)) => {
            tracing::error!(target: LOG_TARGET, %error, "the configuration file was not applied: reload it again")
        }
        Err(error) => {
            tracing::error!(target: LOG_TARGET, %error, "the configuration file is invalid, so the old configuration stays active")
        }
    }
    result
}

/// Appends the hint to the error, because the log, the status and `dgate reload` show only that.
fn with_bundling_hint(mut error: StartError) -> StartError {
    if let Some(hint) = bundling_hint(&error)
        && let StartError::Config(ConfigError::Invalid { problems, .. }) = &mut error
    {
        problems.push(Problem {
            diagnostic: Diagnostic::new("", Span::NONE, hint),
            variable: None,
            file: None,
        });
    }
    error
}

/// Applies a loaded configuration atomically.
pub(crate) fn apply_loaded(
    gateway: &Gateway,
    server: &Server,
    #[cfg_attr(not(feature = "cluster"), expect(unused_variables))] status: &Status,
    loaded: &Loaded,
    certificate: Option<TlsKeys>,
) -> Result<(), StartError> {
    let mut loaded = loaded.clone();
    let plugins = gateway.control().registry();
    loaded
        .config
        .coerce_plugin_variables(loaded.resources.as_mut(), plugins);
    let source = loaded.source.as_deref();
    loaded.config.log_variable_warnings(source);
    let settings = Settings::read(&loaded.config, &loaded.base_dir, source)?;
    let declared = loaded.resources.as_ref().map(|bundle| DeclaredBundle {
        bundle,
        files: &loaded.files,
        source,
        json_pointer: "/resources",
    });
    // Global plugins and `Via` are compiled into routes together with the declared resources,
    // because each may need the other.
    let globals = Settings::globals(&loaded.config);
    let control = gateway.control();
    #[cfg(feature = "cluster")]
    if let Some(cluster) = status.cluster()
        && let Some(config) = &loaded.config.cluster
    {
        cluster
            .reload(config, &loaded.base_dir)
            .map_err(StartError::io("cluster"))?;
    }
    // Trace export starts only after the resources are applied, but their warnings must already
    // treat it as enabled.
    #[cfg(feature = "telemetry")]
    if let Some(telemetry) = &loaded.config.telemetry
        && telemetry.has_traces()
    {
        control.set_exports_traces(true);
    }
    apply_file_resources(control, declared.as_ref(), Some(globals.clone()))?;
    // If the declared resources are unchanged, the global settings are applied alone.
    control
        .set_globals(globals)
        .map_err(|e| e.into_start_error(source))?;
    control.resolvers().set(&loaded.config.proxy.resolvers);
    #[cfg(feature = "js")]
    control.set_fetch_proxy(loaded.config.proxy.build_fetch_proxy());
    gateway.set_settings(settings);
    let reloaded = ServerSettings::new(&loaded.config, plugins);
    gateway.set_server_settings(gateway.server_settings().after_reload(reloaded));
    server.reload(gateway);
    // Keep a self-signed certificate generated at startup.
    let tls = loaded.config.proxy.tls.as_ref();
    if certificate.is_some() || tls.is_some_and(|tls| !tls.self_signed) {
        server.set_default_certificate(certificate);
    }
    let is_open = |address: &ListenAddr| match address.path() {
        Some(path) => server
            .bound()
            .iter()
            .any(|bound| bound.path() == Some(&loaded.base_dir.join(path))),
        None => address.port() == 0 || server.addresses().contains(address),
    };
    if !loaded.config.proxy.listen.iter().all(is_open) {
        tracing::warn!(
            target: LOG_TARGET,
            "proxy.listen has changed: listeners are opened at start only, restart to use the new ones"
        );
    }
    Ok(())
}
