//! The configuration file: its types and how it is loaded.
//!
//! [`Config`] and the structs below it define the structure of the file, and the documentation of
//! their fields appears in the manual. [`load()`] finds and reads a file. The text is parsed to a
//! tree with positions ([`parse`]), which one validator checks as a whole ([`validate()`]), so that
//! all errors are reported together. The Admin API and plugins use the same two functions.
//!
//! Validation does no I/O. Missing files and ports in use are reported when they are opened.

use std::path::{Path, PathBuf};

use dgate_core::Registry;
pub use dgate_core::units::{Duration, Limit, Size};
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Deserializer, Serialize};

mod acme;
mod admin;
mod assets;
mod backups;
mod checks;
mod cluster;
mod counters;
pub mod credentials;
mod dns_hook;
mod environment;
pub mod export_mark;
mod expression;
mod fetch_proxy;
mod files;
#[cfg(any(test, dgate_fuzz))]
pub mod fuzz;
mod grants;
pub mod joined;
mod legacy;
mod load;
mod log;
mod misspelt;
mod numbers;
pub mod openapi;
mod origins;
mod overrides;
mod preview;
mod private_files;
mod proxy;
mod redact;
pub mod schema;
pub mod settings;
mod telemetry;
mod variable_file;
mod warnings;
mod write_yaml;

pub use crate::input::address::{
    AddressError, LISTEN_FORMAT, ListenAddr, NETWORK_FORMAT, parse_network,
};
pub use crate::input::diagnostic::{reportable, shortened};
pub use crate::input::text;
pub use crate::input::validate::validate;
pub use crate::input::validate::{NAME, is_name, nearest, validate_hiding};
pub use crate::input::validate::{describe_format, unknown_field_in, with_own_formats};
pub use crate::input::validate::{items, schema_at, schema_at_with_items, types};
pub use crate::input::{
    Diagnostic, EntryPosition, Format, Key, MAX_DATA_DEPTH, MAX_DEPTH, Node, PluginUse, Span,
    Value, join, parse, schema_of, steps, typed, typed_at, validate_at,
};
pub use acme::{AcmeConfig, ExternalAccount, OnDemandConfig};
pub use admin::{
    AdminAuth, AdminConfig, AdminKey, AdminTlsConfig, AdminUser, Jwt, JwtAlgorithm, SecretText,
};
pub use assets::{has_assets, inline_assets};
pub use backups::BackupsConfig;
pub use cluster::{ClusterConfig, ClusterTlsConfig};
pub use counters::{CountersConfig, RedisUrl};
pub use dns_hook::{DnsHook, DnsProvider, DnsProviderConfig};
pub use environment::Environment;
pub use environment::escape_variables;
pub use fetch_proxy::FetchProxyConfig;
pub use files::Files;
pub use files::{InstalledPackage, position_in_file, read_source};
pub use grants::{AdminGrant, AdminRole};
pub use legacy::{is_legacy_config, legacy_file_warning};
pub use load::KeyFileError;
pub use load::load_environment;
pub use load::load_with_defaults;
pub use load::{BUNDLE_FILE, has_default_name, parse_file, read_file, resolve};
pub use load::{
    ConfigError, Loaded, Problem, bundle, check, find, load, load_file, looks_like_bundle, read,
};
pub use load::{check_for_application, load_for_application};
pub use log::{LogConfig, LogFormat, LogLevel};
use numbers::Variables;
use origins::Origins;
pub use preview::Preview;
pub use proxy::{LimitsConfig, ProxyConfig, ProxyStreamsConfig, ProxyTlsConfig, TraceContextFrom};
pub use telemetry::{Compression, OtlpConfig, OtlpProtocol, Signal, TelemetryConfig};
pub use variable_file::VariableFileError;
pub use write_yaml::to_yaml;

/// The configuration of one gateway process.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct Config {
    /// Version of the file format. Always 1.
    #[schemars(extend("const" = 1))]
    pub version: u32,
    /// Identity of this process.
    #[serde(default)]
    pub node: NodeConfig,
    /// Logging settings.
    #[serde(default)]
    pub log: LogConfig,
    /// Metrics settings.
    #[serde(default)]
    pub metrics: MetricsConfig,
    /// OpenTelemetry export of traces, metrics and logs. Without this section, `OTEL_*` variables
    /// have no effect.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub telemetry: Option<TelemetryConfig>,
    /// What triggers a hot reload of the configuration file.
    #[serde(default)]
    pub reload: Reload,
    /// Persistent storage, or `none` to keep all state in memory. It is on by default, except in a
    /// Rust application that does not use `cli()`.
    #[serde(default, deserialize_with = "storage_or_none")]
    #[schemars(with = "Limit<StorageConfig>")]
    pub storage: Option<StorageConfig>,
    /// Backups that the gateway makes on a schedule.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backups: Option<BackupsConfig>,
    /// The cluster that this node belongs to.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cluster: Option<ClusterConfig>,
    /// The Redis or Valkey server that stores the counters for limits with `scope: cluster`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub counters: Option<CountersConfig>,
    /// The proxy that clients connect to.
    #[serde(default)]
    pub proxy: ProxyConfig,
    /// Admin API settings.
    #[serde(default)]
    pub admin: AdminConfig,
    /// Resources grouped by kind, such as `routes` and `services`. They are applied atomically at
    /// startup and on SIGHUP.
    #[serde(default)]
    #[schemars(schema_with = "map_or_null")]
    pub resources: Option<serde_json::Value>,
    #[serde(skip)]
    pub variables: Variables,
    #[serde(skip)]
    pub origins: Origins,
}

fn storage_or_none<'de, D: Deserializer<'de>>(input: D) -> Result<Option<StorageConfig>, D::Error> {
    Limit::<StorageConfig>::deserialize(input).map(|storage| storage.as_option().cloned())
}

fn map_or_null(_: &mut SchemaGenerator) -> Schema {
    json_schema!({ "type": ["object", "null"] })
}

impl Default for Config {
    /// Returns the default settings, with all state in memory.
    fn default() -> Self {
        Self {
            version: 1,
            node: NodeConfig::default(),
            log: LogConfig::default(),
            metrics: MetricsConfig::default(),
            telemetry: None,
            reload: Reload::default(),
            storage: None,
            backups: None,
            cluster: None,
            counters: None,
            proxy: ProxyConfig::default(),
            admin: AdminConfig::default(),
            resources: None,
            variables: Variables::default(),
            origins: Origins::default(),
        }
    }
}

impl Config {
    /// Validates a tree and converts it to a configuration.
    ///
    /// # Errors
    /// Returns all schema errors or, if there are none, all invalid combinations of fields.
    pub fn from_node(node: &Node) -> Result<Self, Vec<Diagnostic>> {
        let mut known = node.clone();
        known.retain(|name, _| !crate::input::is_extension(name));
        let config = typed::<Self>(&known)?;
        let errors = config.check(node);
        if errors.is_empty() {
            Ok(config)
        } else {
            Err(errors)
        }
    }

    /// Converts substituted variables to the numbers and booleans that plugin schemas expect, in
    /// both global plugins and `resources`.
    pub fn coerce_plugin_variables(&mut self, resources: Option<&mut Node>, plugins: &Registry) {
        let variables = &self.variables;
        if variables.in_plugins.is_empty() {
            return;
        }
        let convert = |path: &[&str], part: &mut Node| {
            let mut file = Node::new(Value::Null);
            file.set(path, std::mem::replace(part, Node::new(Value::Null)));
            let schema_of = |name: &str| plugins.get(name).map(|plugin| plugin.schema());
            variables.convert_plugin_values(&mut file, &schema_of);
            if let Some(converted) = file.at_mut(&format!("/{}", path.join("/"))) {
                std::mem::swap(part, converted);
            }
        };
        let mut global = Node::from_json(&serde_json::json!(self.proxy.plugins));
        convert(&["proxy", "plugins"], &mut global);
        for (at, plugin) in self.proxy.plugins.iter_mut().enumerate() {
            if let Some(config) = global.at(&format!("/{at}/config")) {
                plugin.config = config.to_json();
            }
        }
        match (resources, &mut self.resources) {
            (Some(bundle), _) => convert(&["resources"], bundle),
            (None, Some(json)) => {
                let mut bundle = Node::from_json(json);
                convert(&["resources"], &mut bundle);
                *json = bundle.to_json();
            }
            (None, None) => {}
        }
    }

    /// Logs the warnings from loading the file `source`, such as unrecognized variable syntax.
    pub fn log_variable_warnings(&self, source: Option<&Path>) {
        let name = source.map(|path| path.display().to_string());
        for warning in reportable(&self.variables.warnings) {
            tracing::warn!(
                target: LOG_TARGET,
                "{}",
                warning.render(name.as_deref().unwrap_or("configuration"))
            );
        }
    }
}

/// Identity of this process.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
#[non_exhaustive]
pub struct NodeConfig {
    /// This node's ID, which must be at least 1 and unique within a cluster. Ignored with
    /// `cluster.expect`.
    #[schemars(range(min = 1))]
    pub id: u64,
    /// Labels of this node.
    pub tags: Vec<String>,
}

impl Default for NodeConfig {
    fn default() -> Self {
        Self {
            id: 1,
            tags: Vec::new(),
        }
    }
}

/// Metrics settings.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
#[non_exhaustive]
pub struct MetricsConfig {
    /// Counts the requests of each consumer, in `dgate_consumer_requests_total`.
    pub consumers: bool,
    /// Maximum number of routes with their own time series. Additional routes are aggregated under
    /// the `(other)` label. Unlimited by default.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_routes: Option<u32>,
}

/// What triggers a hot reload of the configuration file.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
#[schemars(inline)]
pub enum Reload {
    /// Reloads on SIGHUP and `dgate reload`.
    #[default]
    Signal,
    /// Reloads on request, and whenever the configuration file or a file that it references
    /// changes.
    Watch,
}

/// Persistent storage settings.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
#[non_exhaustive]
pub struct StorageConfig {
    /// The data directory, which is created if necessary.
    pub path: PathBuf,
    /// Number of revisions to retain. Changes of consumers are counted separately.
    #[schemars(range(min = 1))]
    pub history: u64,
    /// Maximum time to wait at startup for another process to unlock the data directory.
    pub lock_timeout: Duration,
    /// File with the key that encrypts sensitive fields, relative to the configuration file. It is
    /// created on first startup, by default as `secret.key` in `path`. A key in `DGATE_SECRET_KEY`
    /// takes precedence.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub secret_key_file: Option<PathBuf>,
    /// Storage usage above which new documents are rejected. Deletions and configuration changes
    /// still work. By default, only disk space limits the storage.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub quota: Option<Size>,
}

impl StorageConfig {
    /// Checks that the quota leaves room for overhead: an empty store uses a few segments, and the
    /// cluster log remains after documents are deleted.
    fn check(&self, config: &Config, node: &Node, errors: &mut Vec<Diagnostic>) {
        let Some(quota) = self.quota else {
            return;
        };
        if quota.bytes() < Size::mib(16).bytes() {
            let detail =
                "`storage.quota` must be at least 16MiB: raise it, or remove it for no quota";
            errors.push(node.diagnose("/storage/quota", detail));
        } else if let Some(cluster) = &config.cluster
            && quota.bytes() / 4 < cluster.max_log.bytes()
        {
            let detail = "`storage.quota` must be at least 4 times `cluster.max_log`, because the log counts too: \
                          raise the quota, or lower `max_log`";
            errors.push(node.diagnose("/storage/quota", detail));
        }
    }
}

impl Default for StorageConfig {
    fn default() -> Self {
        Self {
            path: PathBuf::from(".dgate"),
            history: 1000,
            // Longer than a shutdown with the defaults, so that an overlapping restart works.
            lock_timeout: Duration::from_secs(30),
            secret_key_file: None,
            quota: None,
        }
    }
}

#[cfg(test)]
mod tests;

const LOG_TARGET: &str = "dgate::config";
