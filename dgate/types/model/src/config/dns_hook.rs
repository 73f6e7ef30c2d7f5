//! The `proxy.tls.acme.dns_hook` setting, which selects how DNS-01 challenge records are created.

use super::{Duration, SecretText};
use crate::input::address;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;

/// How DNS-01 challenge records are created.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(untagged, deny_unknown_fields)]
#[non_exhaustive]
#[schemars(inline)]
pub enum DnsHook {
    /// The path to an executable, relative to the configuration file. If no such file exists, the
    /// value names a built-in provider.
    Program(PathBuf),
    /// A module that creates and removes the records.
    Module {
        /// The module that exports `present` and `cleanup`, as `NAMESPACE/NAME`.
        #[schemars(extend("pattern" = "^([a-z0-9._-]+/)?[a-z0-9._-]+$", "x-expect" = "a module as NAMESPACE/NAME"))]
        module: String,
    },
    /// A built-in provider with settings.
    Provider(DnsProviderConfig),
}

/// The settings of a built-in DNS provider.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
#[schemars(inline)]
pub struct DnsProviderConfig {
    /// The DNS provider that hosts the zone.
    pub provider: DnsProvider,
    /// Values for the provider's variables, such as its API token. The process environment is read
    /// only if credentials are missing here.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(extend("writeOnly" = true))]
    pub env: BTreeMap<String, SecretText>,
    /// DNS resolvers for looking up the public zone, such as `1.1.1.1`. They replace the system
    /// resolvers.
    #[serde(
        default,
        deserialize_with = "address::name_servers",
        skip_serializing_if = "Vec::is_empty"
    )]
    #[schemars(schema_with = "address::name_servers_schema")]
    pub resolvers: Vec<SocketAddr>,
    /// Maximum time to wait for the record to propagate to the name servers, up to `30m`. Default
    /// `2m`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub wait: Option<Duration>,
}

impl DnsProviderConfig {
    /// Creates a configuration for a DNS provider with default settings.
    pub fn new(provider: DnsProvider) -> Self {
        Self {
            provider,
            env: BTreeMap::new(),
            resolvers: Vec::new(),
            wait: None,
        }
    }
}

/// A built-in DNS provider.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
#[schemars(inline)]
pub enum DnsProvider {
    /// Cloudflare.
    Cloudflare,
    /// DigitalOcean.
    DigitalOcean,
    /// Hetzner, with its Cloud API.
    Hetzner,
    /// Amazon Route 53.
    Route53,
}
