//! The `log` section of the configuration file.

use crate::resource::AccessLog;
use crate::resource::rollout::Percent;
use dgate_core::layer::trace::policy::Addresses;
use schemars::{JsonSchema, Schema, SchemaGenerator};
use serde::{Deserialize, Serialize};
use std::borrow::Cow;

/// The logging configuration.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(from = "Section", into = "Section")]
#[non_exhaustive]
pub struct LogConfig {
    /// Minimum log level.
    pub level: LogLevel,
    /// Log format.
    pub format: LogFormat,
    /// Enables the access log. Every request is logged unless the configuration file enables
    /// sampling.
    pub access: bool,
    pub client: LogClient,
    /// The percentage of successful requests to include in the access log.
    pub sample: Percent,
}

impl Default for LogConfig {
    fn default() -> Self {
        Section::default().into()
    }
}

/// Logging settings.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
struct Section {
    /// Minimum log level.
    level: LogLevel,
    /// Log format.
    format: LogFormat,
    /// Which requests appear in the access log: all (`true`), none (`false`), failed requests
    /// (`errors`), or failed requests plus a sample of the rest (`{sample: 1%}`).
    access: AccessLog,
    /// How much of the client's IP address is logged.
    client: LogClient,
}

impl From<Section> for LogConfig {
    fn from(section: Section) -> Self {
        let sample = section.access.sample();
        Self {
            level: section.level,
            format: section.format,
            access: sample.is_some(),
            client: section.client,
            sample: sample.unwrap_or(Percent::ALL),
        }
    }
}

impl From<LogConfig> for Section {
    fn from(config: LogConfig) -> Self {
        let access = AccessLog::new(config.access.then_some(config.sample));
        Self {
            level: config.level,
            format: config.format,
            access,
            client: config.client,
        }
    }
}

impl JsonSchema for LogConfig {
    fn inline_schema() -> bool {
        false
    }

    fn schema_name() -> Cow<'static, str> {
        "LogConfig".into()
    }

    fn schema_id() -> Cow<'static, str> {
        concat!(module_path!(), "::LogConfig").into()
    }

    fn json_schema(generator: &mut SchemaGenerator) -> Schema {
        Section::json_schema(generator)
    }
}

/// How much of the client's IP address is logged.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(inline)]
pub enum LogClient {
    /// Logs the full IP address.
    #[default]
    Full,
    /// Anonymizes the IP address to its network: /24 for IPv4, /48 for IPv6.
    Network,
    /// Omits the IP address.
    None,
}

impl From<LogClient> for Addresses {
    fn from(client: LogClient) -> Self {
        match client {
            LogClient::Full => Self::Full,
            LogClient::Network => Self::Network,
            LogClient::None => Self::Hidden,
        }
    }
}

/// Log level.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
#[schemars(inline)]
pub enum LogLevel {
    /// Every processing step.
    Trace,
    /// Decisions that the gateway makes, for troubleshooting.
    Debug,
    /// Startup, shutdown and configuration changes.
    #[default]
    Info,
    /// Problems that the gateway handles.
    Warn,
    /// Problems that require an operator's attention.
    Error,
}

impl LogLevel {
    /// Returns the level's name as used in `tracing` filters.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Trace => "trace",
            Self::Debug => "debug",
            Self::Info => "info",
            Self::Warn => "warn",
            Self::Error => "error",
        }
    }
}

/// Log format.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
#[schemars(inline)]
pub enum LogFormat {
    /// Human-readable text.
    #[default]
    Text,
    /// One JSON object per line.
    Json,
    /// JSON with the nested fields of the Elastic Common Schema.
    Ecs,
    /// The Apache and nginx combined log format for access records, and text for other records.
    Combined,
}
