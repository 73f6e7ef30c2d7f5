//! `ip-restriction`: allows or denies clients by IP address.
//!
//! ```
//! use dgate_core::{Body, Error, Exchange, Pipeline, exchange::Client, plugin};
//! use dgate_plugin_ip_restriction::{IpRestriction, IpRestrictionConfig};
//! use tower::ServiceExt;
//! # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), dgate_core::BoxError> {
//! let internal = IpRestrictionConfig::default().allow(["10.0.0.0/8".parse()?]);
//! let stack = Pipeline::builder()
//!     .layer(plugin::new::<IpRestriction>(internal)?)
//!     .service(Pipeline::handler(|_: Exchange| async { "ok" }));
//! let mut request = http::Request::new(Body::empty());
//! let mut client = Client::default();
//! client.ip = Some("192.0.2.1".parse()?);
//! Exchange::new(client).attach(&mut request);
//! let error = stack.oneshot(request).await.unwrap_err();
//! assert_eq!(Error::classify(error).status(), 403);
//! # Ok(()) }
//! ```

mod network;

pub use network::{Network, NetworkError};

use dgate_core::networks::Networks;
use dgate_core::plugin::{Behavior, CacheRole, Placement};
use dgate_core::{
    BoxError, Error, ErrorKind, Exchange, FieldError, Flow, Guard, Plugin, Request, Setup, plugin,
};
use http::StatusCode;
use schemars::JsonSchema;
use serde::Deserialize;
use std::net::IpAddr;

/// Allows or denies requests based on the client's IP address.
#[non_exhaustive]
#[derive(Clone, Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct IpRestrictionConfig {
    /// Allowlist of IP addresses and CIDR ranges. An empty list allows every address that is not in
    /// `deny`.
    pub allow: Vec<Network>,
    /// Denylist of IP addresses and CIDR ranges. It takes precedence over `allow`.
    pub deny: Vec<Network>,
    /// Response status for denied requests. Default 403.
    #[schemars(range(min = 400, max = 599))]
    pub status: u16,
}

impl Default for IpRestrictionConfig {
    fn default() -> Self {
        Self {
            allow: Vec::new(),
            deny: Vec::new(),
            status: 403,
        }
    }
}

impl IpRestrictionConfig {
    /// Adds networks to the allowlist.
    pub fn allow(mut self, networks: impl IntoIterator<Item = Network>) -> Self {
        self.allow.extend(networks);
        self
    }

    /// Adds networks to the denylist.
    pub fn deny(mut self, networks: impl IntoIterator<Item = Network>) -> Self {
        self.deny.extend(networks);
        self
    }
}

/// The `ip-restriction` plugin, which allows or denies clients by IP address.
#[derive(Debug)]
pub struct IpRestriction {
    allow: Networks,
    deny: Networks,
    /// Whether `allow` keeps unknown clients out, and so satisfies `require_auth`.
    is_allowlist: bool,
    status: StatusCode,
}

impl IpRestriction {
    /// Creates the plugin.
    ///
    /// # Errors
    /// Both `allow` and `deny` are empty, or the status is not an error status.
    pub fn new(config: IpRestrictionConfig) -> Result<Self, FieldError> {
        if config.allow.is_empty() && config.deny.is_empty() {
            let text = "at least one network is required in `allow` or `deny`";
            return Err(FieldError::new("", text));
        }
        let status = StatusCode::from_u16(config.status)
            .ok()
            .filter(|status| status.is_client_error() || status.is_server_error())
            .ok_or_else(|| FieldError::new("/status", "expected a status from 400 to 599"))?;
        let allow = network_set(&config.allow);
        Ok(Self {
            is_allowlist: !allow.is_empty() && !allow.covers_address_family(),
            allow,
            deny: network_set(&config.deny),
            status,
        })
    }

    /// Requests without an address are rejected. This happens if the gateway is embedded without
    /// `ConnectInfo`.
    fn allows(&self, ip: Option<IpAddr>) -> bool {
        ip.is_some_and(|ip| {
            !self.deny.contains(ip) && (self.allow.is_empty() || self.allow.contains(ip))
        })
    }
}

#[plugin]
impl Plugin for IpRestriction {
    const NAME: &'static str = "ip-restriction";
    const CACHE_ROLE: CacheRole = CacheRole::Outside;
    const PLACEMENT: Placement = Placement::AccessControl;
    type Config = IpRestrictionConfig;

    fn new(config: IpRestrictionConfig, setup: &Setup) -> Result<Self, BoxError> {
        warn_about_ineffective_settings(&config, setup);
        setup.checks_addresses(
            config.allow.iter().map(|network| network.0),
            config.deny.iter().map(|network| network.0),
        );
        let plugin = Self::new(config)?;
        setup.declare("/status", Behavior::RejectsWith(plugin.status));
        Ok(plugin)
    }

    fn guard(&self, ctx: &Exchange, _: &mut Request) -> Flow<Guard> {
        if self.allows(ctx.client_ip()) {
            if self.is_allowlist {
                ctx.set_verified();
            }
            return Ok(Guard::Passed);
        }
        ctx.trace_note(|| match ctx.client_ip() {
            Some(ip) if self.deny.contains(ip) => format!("{ip} is in `deny`"),
            Some(ip) => format!("{ip} is not in `allow`"),
            None => "the client has no IP address".to_owned(),
        });
        Err(Error::new(ErrorKind::Forbidden)
            .with_status(self.status)
            .with_detail("requests from this address are not allowed")
            .into())
    }
}

fn network_set(networks: &[Network]) -> Networks {
    Networks::new(networks.iter().map(|network| network.0))
}

/// Warns about list entries that have no effect.
fn warn_about_ineffective_settings(config: &IpRestrictionConfig, setup: &Setup) {
    let denied = network_set(&config.deny);
    // A partial overlap is legitimate, for example to block an allowed network temporarily.
    if !config.allow.is_empty() && config.allow.iter().all(|network| denied.covers(network.0)) {
        let detail = "`deny` takes precedence and covers all of `allow`, so every request is rejected: remove `deny`, because `allow` alone rejects all other addresses";
        setup.warn("/deny", detail);
    }
    for (field, networks) in [("allow", &config.allow), ("deny", &config.deny)] {
        for (index, Network(network)) in networks.iter().enumerate() {
            let last = network.broadcast();
            if last.is_unspecified() {
                let detail = format!(
                    "no client has the address `{last}`: write `{last}/0` for all addresses"
                );
                let pointer = format!("/{field}/{index}");
                if field == "deny" {
                    setup.warn_outdated(&pointer, &detail);
                } else {
                    setup.warn(pointer, detail);
                }
            }
        }
    }
}
