//! Combines a loaded configuration with what the application has set in code, and rejects the
//! settings that the builder's final call or this build cannot apply.
//!
//! Startup and every reload use the same [`Overrides`], so the code after them sees only an ordinary
//! configuration.

use super::streams::{self, CustomStream};
use super::warn_developer;
#[cfg(feature = "admin")]
use crate::admin::Admin;
use dgate_core::layer::trace::policy;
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
        self.check_with(Features::OF_THIS_BUILD, config, source)
    }

    fn check_with(
        self,
        features: Features,
        config: &Config,
        source: Option<&Path>,
    ) -> Result<(), ConfigError> {
        for setting in optional_settings(config, features) {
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

/// The cargo features that settings need.
#[derive(Clone, Copy)]
struct Features {
    cli: bool,
    cluster: bool,
    telemetry: bool,
}

impl Features {
    const OF_THIS_BUILD: Self = Self {
        cli: cfg!(feature = "cli"),
        cluster: cfg!(feature = "cluster"),
        telemetry: cfg!(feature = "telemetry"),
    };
}

/// A setting that only some calls or builds can apply.
struct OptionalSetting {
    name: &'static str,
    is_set: bool,
    unsupported_by: &'static [Call],
    missing_feature: Option<&'static str>,
}

fn optional_settings(config: &Config, features: Features) -> [OptionalSetting; 7] {
    let cli = (!features.cli).then_some("cli");
    let log = Config::default().log;
    let of_subscriber = |name, is_set| OptionalSetting {
        name,
        is_set,
        unsupported_by: &[Call::Build, Call::StartEmbedded],
        missing_feature: cli,
    };
    [
        OptionalSetting {
            name: "cluster",
            is_set: config.cluster.is_some(),
            unsupported_by: &[Call::Build],
            missing_feature: (!features.cluster).then_some("cluster").or(cli),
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
            missing_feature: (!features.telemetry).then_some("telemetry"),
        },
        OptionalSetting {
            name: "proxy.tls.acme",
            is_set: config.proxy.acme().is_some(),
            // Only the listeners of `proxy.tls.listen` present automatic certificates.
            unsupported_by: &[Call::Build, Call::Serve],
            missing_feature: cli,
        },
        of_subscriber("log.level", config.log.level != log.level),
        of_subscriber("log.format", config.log.format != log.format),
        OptionalSetting {
            name: "reload",
            is_set: config.reload == Reload::Watch,
            unsupported_by: &[Call::Build],
            missing_feature: cli,
        },
    ]
}

/// Applies `log.access` and `log.client` where DGate does not set up the log. Both belong to the
/// process, so a gateway without these settings leaves them unchanged.
pub(super) fn apply_access_log(config: &Config) {
    policy::restrict_addresses(config.log.client.into());
    let rate = config.log.access.then_some(config.log.sample.0);
    if rate != Some(policy::ALL) {
        policy::set_sample_rate(rate);
    }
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
        for (setting, feature) in unavailable_listeners(&loaded.config) {
            warn_developer(
                "an address is ignored",
                &format!("`{setting}` has no effect: enable the cargo feature `{feature}`"),
            );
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
        if cfg!(not(feature = "admin")) {
            settings.exclude("admin.listen");
        }
        if cfg!(not(feature = "cli")) {
            settings.exclude("admin.status_listen");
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

/// Returns the listen addresses that this build cannot open, each with the feature that it needs.
fn unavailable_listeners(config: &Config) -> Vec<(&'static str, &'static str)> {
    let default = Config::default();
    let has_admin_address =
        config.admin.listen.get().is_some() && config.admin.listen != default.admin.listen;
    let mut ignored = Vec::new();
    if has_admin_address && !cfg!(feature = "admin") {
        ignored.push(("admin.listen", "admin"));
    }
    if config.admin.status_listen.is_some() && !cfg!(feature = "cli") {
        ignored.push(("admin.status_listen", "cli"));
    }
    ignored
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    fn error(features: Features, mut config: Value) -> Option<String> {
        config["version"] = 1.into();
        let config: Config = serde_json::from_value(config).unwrap();
        let result = Call::Run.check_with(features, &config, None);
        result.err().map(|error| error.to_string())
    }

    #[test]
    fn setting_without_its_cargo_feature_is_an_error_that_names_both() {
        let none = Features {
            cli: false,
            cluster: false,
            telemetry: false,
        };
        let all = Features {
            cli: true,
            cluster: true,
            telemetry: true,
        };
        let backups = json!({"path": "backups", "passphrase": "correct horse"});
        for (name, value, feature) in [
            ("backups", backups, "cli"),
            ("log.level", json!({"level": "debug"}), "cli"),
            ("reload", json!("watch"), "cli"),
            ("telemetry", json!({}), "telemetry"),
        ] {
            let section = name.split('.').next().unwrap();
            let config = json!({section: value});
            let message = error(none, config.clone()).unwrap();
            let expected = format!("`{name}` needs the cargo feature `{feature}`");
            assert!(message.contains(&expected), "{message}");
            assert_eq!(error(all, config), None);
        }
        assert_eq!(error(none, json!({"log": {"access": false}})), None);
    }
}
