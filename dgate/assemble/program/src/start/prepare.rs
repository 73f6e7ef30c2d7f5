//! The first step from a loaded configuration to a serving gateway: checks the settings of the
//! process, and reads the files that they name.
//!
//! `dgate check`, startup, a reload and `--replace` all call [`prepare`] before they change
//! anything, so a setting that one of them accepts cannot fail in another. The resources and the
//! proxy's settings follow, in the gateway's control plane.

#[cfg(feature = "admin")]
use super::listeners::configured_admin;
#[cfg(feature = "tls")]
use super::listeners::default_certificate;
#[cfg(feature = "cli")]
use dgate_acme as acme;
use dgate_model::StartError;
use dgate_model::config::{Environment, Loaded};
#[cfg(feature = "tls")]
use dgate_server::TlsKeys;

/// What [`prepare`] has read.
pub(crate) struct Prepared {
    /// The files of `proxy.tls`.
    #[cfg(feature = "tls")]
    pub(super) certificate: Option<TlsKeys>,
    #[cfg(feature = "cli")]
    pub(super) acme: Option<acme::Settings>,
    #[cfg(feature = "telemetry")]
    pub(super) telemetry: Option<dgate_telemetry::otlp::Settings>,
}

/// Has no side effects. `environment` supplies the `OTEL_*` variables.
pub(crate) fn prepare(
    loaded: &Loaded,
    #[cfg_attr(not(feature = "telemetry"), expect(unused_variables))] environment: &Environment,
) -> Result<Prepared, StartError> {
    let config = &loaded.config;
    let base_dir = &loaded.base_dir;
    let source = loaded.source.as_deref();
    #[cfg(feature = "admin")]
    if let Some(admin) = configured_admin(config, base_dir, source) {
        admin.check()?;
    }
    if let Some(counters) = &config.counters {
        super::counters::set_up(counters, base_dir, source, None)?;
    }
    #[cfg(feature = "cluster")]
    if let Some(cluster) = &config.cluster {
        dgate_cluster::check_settings(cluster, base_dir).map_err(|error| {
            dgate_model::config::ConfigError::at(source, "/cluster", error.to_string())
        })?;
    }
    Ok(Prepared {
        #[cfg(feature = "tls")]
        certificate: default_certificate(config, base_dir, source)?,
        #[cfg(feature = "cli")]
        acme: acme::Settings::read(config, base_dir, source)?,
        #[cfg(feature = "telemetry")]
        telemetry: dgate_telemetry::otlp::Settings::read(config, base_dir, source, environment)?,
    })
}
