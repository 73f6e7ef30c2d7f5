//! The `counters` section, which configures the Redis or Valkey server that gateways use for shared
//! limits.

use super::{Duration, SecretText};
use crate::input::diagnostic::Diagnostic;
use crate::input::{Node, join};
use http::uri::Authority;
use percent_encoding::percent_decode_str;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::path::PathBuf;

const DEFAULT_PORT: u16 = 6379;

/// A Redis or Valkey server that shares limit counters between gateways.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct CountersConfig {
    /// URL of the server: `redis://USER:PASSWORD@HOST:PORT/DATABASE`, or `rediss://…` for TLS. Only
    /// the host is required.
    pub redis: SecretText,
    /// Prefix for all Redis keys. Gateways with the same server and prefix share their limits.
    #[serde(default = "default_prefix")]
    pub prefix: String,
    /// Maximum time to wait for a reply. After a timeout, the gateway counts locally until the
    /// server replies in time again.
    #[serde(default = "default_timeout")]
    pub timeout: Duration,
    /// PEM file with the CA certificates to trust, relative to the configuration file. By default,
    /// the system trust store is used.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ca_cert_file: Option<PathBuf>,
    /// PEM file with the client certificate chain.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cert_file: Option<PathBuf>,
    /// File with the private key of `cert_file`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key_file: Option<PathBuf>,
}

fn default_prefix() -> String {
    "dgate:".to_owned()
}

fn default_timeout() -> Duration {
    std::time::Duration::from_millis(500).into()
}

impl CountersConfig {
    /// Parses the `redis` URL.
    ///
    /// # Errors
    /// Returns a message that never quotes the URL, because any part of a malformed URL could be
    /// the password.
    pub fn url(&self) -> Result<RedisUrl, &'static str> {
        // A secret from a file often ends with a line break.
        RedisUrl::parse(self.redis.reveal().trim())
    }

    /// Validates the section. `node` is the syntax tree of the whole file.
    pub(super) fn check(&self, node: &Node, errors: &mut Vec<Diagnostic>) {
        let mut report = |field: &str, detail: &str| {
            errors.push(node.diagnose(&join("/counters", field), detail));
        };
        let has_certificates = self.ca_cert_file.is_some() || self.cert_file.is_some();
        match self.url() {
            Err(detail) => report("redis", detail),
            Ok(url) if has_certificates && !url.is_tls => {
                report(
                    "redis",
                    "certificates need TLS: start the URL with `rediss://`, or remove their files",
                );
            }
            Ok(_) => {}
        }
        if self.timeout.is_zero() {
            report(
                "timeout",
                "the timeout is 0: set a duration such as `500ms`",
            );
        }
        match (&self.cert_file, &self.key_file) {
            (Some(_), None) => report("cert_file", "`cert_file` needs a `key_file`"),
            (None, Some(_)) => report("key_file", "`key_file` needs a `cert_file`"),
            _ => {}
        }
    }
}

/// The parsed `counters.redis` URL.
#[derive(Debug)]
pub struct RedisUrl {
    /// Whether the scheme requires TLS.
    pub is_tls: bool,
    /// The username, which is empty for the default user.
    pub username: String,
    /// The password, which may be empty.
    pub password: SecretText,
    /// The host, with brackets if it is an IPv6 address.
    pub host: String,
    /// The port.
    pub port: u16,
    /// The database number.
    pub database: u32,
}

impl RedisUrl {
    /// Parses a Redis URL. The password may contain unescaped `/`, `#`, `?` and `@`, because
    /// variable substitution does not encode them.
    fn parse(text: &str) -> Result<Self, &'static str> {
        let (is_tls, rest) = match text.split_once("://") {
            Some(("redis" | "valkey", rest)) => (false, rest),
            Some(("rediss" | "valkeys", rest)) => (true, rest),
            Some(("sentinel" | "redis+sentinel" | "rediss+sentinel" | "redis-sentinel", _)) => {
                return Err(
                    "the gateway does not support Sentinel: use `redis://` with the address of the primary",
                );
            }
            _ => {
                return Err(
                    "expected a URL such as `redis://:PASSWORD@HOST:6379/0`, or `rediss://…` for TLS",
                );
            }
        };
        let (userinfo, location) = rest.rsplit_once('@').unwrap_or((":", rest));
        // As in redis-cli, user info without a colon is the password.
        let (username, password) = userinfo.split_once(':').unwrap_or(("", userinfo));
        if location.contains(['?', '#']) {
            return Err(
                "the URL takes no options: remove them, and use the other fields of `counters`",
            );
        }
        let (address, database) = location.split_once('/').unwrap_or((location, ""));
        let authority = address.parse::<Authority>().ok();
        let host = authority.as_ref().map_or("", Authority::host);
        if host.is_empty() || host.contains(',') {
            return Err("the URL needs one valid host, as in `redis://valkey.internal:6379`");
        }
        let port = match address.strip_prefix(host) {
            Some("") => Some(DEFAULT_PORT),
            _ => authority.as_ref().and_then(Authority::port_u16),
        };
        let Some(port @ 1..) = port else {
            return Err("the port of the URL must be a number from 1 to 65535");
        };
        let database = match database {
            "" => 0,
            number => number.parse().map_err(
                |_| "the path of the URL must be the number of a database, such as `/0`",
            )?,
        };
        Ok(Self {
            is_tls,
            username: decoded(username),
            password: SecretText::new(decoded(password)),
            host: host.to_owned(),
            port,
            database,
        })
    }
}

/// Percent-decodes a string. If the result is not UTF-8, the input is assumed to be unencoded.
fn decoded(text: &str) -> String {
    let decoded = percent_decode_str(text).decode_utf8();
    decoded.as_deref().unwrap_or(text).to_owned()
}
