//! Combines a loaded configuration with what the application has set in code, and rejects the
//! settings that the builder's final call or this build cannot apply.
//!
//! Startup and every reload use the same [`Overrides`], so the code after them sees only an ordinary
//! configuration.

use super::streams::{self, CustomStream};
#[cfg(feature = "admin")]
use crate::admin::Admin;
use dgate_model::config::settings::ServerSettings;
use dgate_model::config::{Config, ConfigError, Limit, ListenAddr, Loaded, Reload};
use dgate_server::Listen;
use std::path::Path;

const LOG_TARGET: &str = "dgate::start::serve";

/// The addresses that `serve` leaves closed.
const LISTEN_SETTINGS: [&str; 5] = [
    "admin.listen",
    "admin.status_listen",
    "proxy.listen",
    "proxy.streams.listen",
    "proxy.tls.listen",
];

/// The builder's final call.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Call {
    /// `run`, `start` and `cli`, which apply every setting.
    #[default]
    Run,
    /// Opens only the addresses that are given in code.
    Serve,
    /// Leaves the process to the application.
    StartEmbedded,
    /// Starts no listeners, and none of the tasks of a process.
    Build,
}

impl Call {
    fn name(self) -> &'static str {
        match self {
            Self::Run => "run()",
            Self::Serve => "serve(…)",
            Self::StartEmbedded => "start_embedded()",
            Self::Build => "build()",
        }
    }

    /// Fails at the first setting that would have no effect with this call, or in this build.
    pub(super) fn check(self, config: &Config, source: Option<&Path>) -> Result<(), ConfigError> {
        for setting in optional_settings(config) {
            if !setting.is_set {
                continue;
            }
            let name = setting.name;
            let detail = if setting.unsupported_by.contains(&self) {
                let call = self.name();
                format!(
                    "`{call}` cannot apply `{name}`: use `run()` or `start()`, or remove the setting"
                )
            } else if let Some(feature) = setting.missing_feature {
                format!(
                    "`{name}` needs the cargo feature `{feature}` of dgate: add it, or remove the setting"
                )
            } else {
                continue;
            };
            let pointer = format!("/{}", name.replace('.', "/"));
            return Err(ConfigError::at(source, &pointer, detail));
        }
        Ok(())
    }
}

/// A setting that only some calls or builds can apply.
struct OptionalSetting {
    name: &'static str,
    is_set: bool,
    unsupported_by: &'static [Call],
    missing_feature: Option<&'static str>,
}

fn optional_settings(config: &Config) -> [OptionalSetting; 6] {
    let cli = cfg!(not(feature = "cli")).then_some("cli");
    [
        OptionalSetting {
            name: "cluster",
            is_set: config.cluster.is_some(),
            unsupported_by: &[Call::Build],
            missing_feature: cfg!(not(feature = "cluster")).then_some("cluster").or(cli),
        },
        OptionalSetting {
            name: "backups",
            is_set: config.backups.is_some(),
            unsupported_by: &[Call::Build],
            missing_feature: cli,
        },
        OptionalSetting {
            name: "telemetry",
            is_set: config.telemetry.is_some(),
            unsupported_by: &[Call::Build],
            missing_feature: cfg!(not(feature = "telemetry")).then_some("telemetry"),
        },
        OptionalSetting {
            name: "proxy.tls.acme",
            is_set: config.proxy.acme().is_some(),
            // Only the listeners of `proxy.tls.listen` present automatic certificates.
            unsupported_by: &[Call::Build, Call::Serve],
            missing_feature: cli,
        },
        OptionalSetting {
            name: "log",
            is_set: config.log != Config::default().log,
            unsupported_by: &[Call::Build, Call::StartEmbedded],
            missing_feature: cli,
        },
        OptionalSetting {
            name: "reload",
            is_set: config.reload == Reload::Watch,
            unsupported_by: &[Call::Build],
            missing_feature: cli,
        },
    ]
}

/// The parts of a builder that change its configuration.
#[derive(Clone)]
pub(super) struct Overrides {
    pub(super) call: Call,
    pub(super) streams: Vec<CustomStream>,
    #[cfg(feature = "admin")]
    pub(super) admin: Option<Admin>,
}

impl Overrides {
    /// Returns the configured addresses that `serve` has removed, with the names of their settings.
    pub(super) fn apply(
        &self,
        loaded: &mut Loaded,
    ) -> Result<Vec<(&'static str, ListenAddr)>, ConfigError> {
        self.call.check(&loaded.config, loaded.source.as_deref())?;
        streams::declare(&self.streams, &mut loaded.resources);
        let mut removed = if self.call == Call::Serve {
            remove_listeners(loaded)
        } else {
            Vec::new()
        };
        #[cfg(feature = "admin")]
        if let Some(admin) = &self.admin {
            admin.apply_to(&mut loaded.config.admin);
            loaded.config.admin.listen = Limit::Of(admin.address()?);
            removed.retain(|(field, _)| *field != "admin.listen");
        }
        Ok(removed)
    }

    /// Like [`Self::apply`], but logs the removed addresses that are not in `custom_listeners`.
    pub(super) fn apply_at_start(
        &self,
        loaded: &mut Loaded,
        custom_listeners: &[Listen],
    ) -> Result<(), ConfigError> {
        for (field, address) in self.apply(loaded)? {
            let is_opened = custom_listeners.iter().any(|open| {
                open.address.socket_addr() == *address && open.address.path() == address.path()
            });
            if !is_opened {
                tracing::warn!(target: LOG_TARGET, field, %address, "`serve` does not open this configured listener: use `run`");
            }
        }
        Ok(())
    }

    /// Hides the settings whose values do not come from the configuration.
    pub(super) fn exclude_from(&self, settings: &mut ServerSettings) {
        if self.call == Call::Serve {
            for name in LISTEN_SETTINGS {
                settings.exclude(name);
            }
        }
        if self.call == Call::StartEmbedded || cfg!(not(feature = "cli")) {
            settings.exclude("log");
        }
        #[cfg(feature = "admin")]
        for name in self.admin.iter().flat_map(Admin::overridden_settings) {
            settings.exclude(name);
        }
    }
}

/// Removes the [`LISTEN_SETTINGS`]. The result includes default addresses only for a file.
fn remove_listeners(loaded: &mut Loaded) -> Vec<(&'static str, ListenAddr)> {
    let is_file = loaded.source.is_some();
    let default = Config::default();
    let proxy = &mut loaded.config.proxy;
    let admin = &mut loaded.config.admin;
    let mut all = Vec::new();
    let plain = std::mem::take(&mut proxy.listen);
    if is_file || plain != default.proxy.listen {
        all.extend(plain.into_iter().map(|a| ("proxy.listen", a)));
    }
    if let Some(tls) = &mut proxy.tls {
        all.extend(tls.listen.drain(..).map(|a| ("proxy.tls.listen", a)));
    }
    let streams = proxy.streams.listen.drain(..);
    all.extend(streams.map(|a| ("proxy.streams.listen", a)));
    let api = std::mem::replace(&mut admin.listen, Limit::None);
    if is_file || api != default.admin.listen {
        all.extend(api.get().map(|a| ("admin.listen", a)));
    }
    let status = admin.status_listen.take();
    all.extend(status.map(|a| ("admin.status_listen", a)));
    all
}
