//! The `proxy.tls.acme` section, which configures automatic certificates from an ACME certificate
//! authority.

use super::{Config, DnsHook, SecretText};
use crate::input::{Diagnostic, Node};
use crate::resource::{Key, Kind};
use dgate_core::units::Duration;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::path::PathBuf;

/// The names that `directory` accepts, with their URLs.
const DIRECTORIES: [(&str, &str); 2] = [
    (
        "letsencrypt",
        "https://acme-v02.api.letsencrypt.org/directory",
    ),
    (
        "letsencrypt-staging",
        "https://acme-staging-v02.api.letsencrypt.org/directory",
    ),
];

/// The only profile in which Let's Encrypt certifies IP addresses.
const IP_ADDRESS_PROFILE: &str = "shortlived";

/// The maximum `on_demand.timeout`, which must stay below the 60 s handshake timeout.
const MAX_ON_DEMAND_TIMEOUT: Duration = Duration::from_secs(55);

/// Automatic TLS certificates from an ACME certificate authority.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
#[non_exhaustive]
pub struct AcmeConfig {
    /// The certificate authority (CA): `letsencrypt`, `letsencrypt-staging` for testing, or an ACME
    /// directory URL.
    #[schemars(extend(
        "pattern" = r"^(letsencrypt|letsencrypt-staging|https://[^\s/]\S*)$",
        "x-expect" = "`letsencrypt`, `letsencrypt-staging` or an https:// URL"
    ))]
    pub directory: String,
    /// Email address for notices from the certificate authority.
    #[schemars(extend("pattern" = r"^[^\s@,:]+@[^\s@,]+$", "x-expect" = "one e-mail address"))]
    pub email: Option<String>,
    /// External account binding, which ZeroSSL, Google and others require.
    pub eab: Option<ExternalAccount>,
    /// PEM file with the CA certificates to trust when connecting to `directory`, relative to the
    /// configuration file. By default, the system trust store is used.
    pub ca_cert_file: Option<PathBuf>,
    /// How to create the DNS-01 challenge record for wildcard certificates: a built-in provider,
    /// the path to an executable, or `{ module: NAMESPACE/NAME }`.
    pub dns_hook: Option<DnsHook>,
    /// The certificate profile, if the CA offers several, such as Let's Encrypt's `shortlived`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1))]
    pub profile: Option<String>,
    /// Whether to order certificates for IP addresses from the CA, instead of signing them locally.
    /// Default: true with the profile `shortlived`, and false otherwise.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ip_addresses: Option<bool>,
    /// On-demand TLS: orders a certificate during the first handshake for a hostname, if a
    /// collection or module allows that hostname.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub on_demand: Option<OnDemandConfig>,
}

/// On-demand certificates for hostnames that no domain lists. Requires either `collection` or
/// `module`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
#[non_exhaustive]
pub struct OnDemandConfig {
    /// The collection whose document IDs are the allowed hostnames, as `NAMESPACE/NAME`.
    #[schemars(extend("pattern" = "^([a-z0-9._-]+/)?[a-z0-9._-]+$", "x-expect" = "a collection as NAMESPACE/NAME"))]
    pub collection: Option<String>,
    /// The module that exports `allowCertificate`, as `NAMESPACE/NAME`.
    #[schemars(extend("pattern" = "^([a-z0-9._-]+/)?[a-z0-9._-]+$", "x-expect" = "a module as NAMESPACE/NAME"))]
    pub module: Option<String>,
    /// Maximum number of new hostnames per hour.
    #[schemars(range(min = 1))]
    pub names_per_hour: u32,
    /// How long a handshake waits for its certificate, at most `55s`. The order continues
    /// afterwards.
    pub timeout: Duration,
}

/// External account binding (EAB) credentials for an existing account with the certificate
/// authority.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct ExternalAccount {
    /// The key ID issued by the certificate authority.
    #[schemars(length(min = 1))]
    pub kid: String,
    /// The Base64-encoded HMAC key issued by the certificate authority.
    pub hmac_key: SecretText,
}

impl Default for AcmeConfig {
    fn default() -> Self {
        Self {
            directory: DIRECTORIES[0].0.to_owned(),
            email: None,
            eab: None,
            ca_cert_file: None,
            dns_hook: None,
            profile: None,
            ip_addresses: None,
            on_demand: None,
        }
    }
}

impl Default for OnDemandConfig {
    fn default() -> Self {
        Self {
            collection: None,
            module: None,
            // Let's Encrypt allows 100 orders per account per hour.
            names_per_hour: 50,
            timeout: Duration::from_secs(20),
        }
    }
}

impl OnDemandConfig {
    /// Returns the collection or module that decides which hostnames are allowed, if exactly one is
    /// set.
    pub fn source(&self) -> Option<Key> {
        match (&self.collection, &self.module) {
            (Some(path), None) => Some(key_at(Kind::Collection, path)),
            (None, Some(path)) => Some(key_at(Kind::Module, path)),
            _ => None,
        }
    }

    fn check(&self, node: &Node, errors: &mut Vec<Diagnostic>) {
        if self.source().is_none() {
            let detail = "`on_demand` needs either `collection` or `module` to decide which hostnames are allowed";
            errors.push(node.diagnose("/proxy/tls/acme/on_demand", detail));
        }
        if self.timeout.get() > MAX_ON_DEMAND_TIMEOUT.get() {
            let detail = format!(
                "`timeout` is longer than a handshake may take: use at most {MAX_ON_DEMAND_TIMEOUT}"
            );
            errors.push(node.diagnose("/proxy/tls/acme/on_demand/timeout", detail));
        }
    }
}

/// Returns the key for `NAMESPACE/NAME`, or for `NAME` in the namespace `default`.
fn key_at(kind: Kind, path: &str) -> Key {
    let (namespace, name) = path.split_once('/').unwrap_or(("default", path));
    Key::new(kind, namespace, name)
}

impl AcmeConfig {
    /// Returns the resources that these settings refer to, each with the setting's name.
    // Internal API, used by `dgate-program`.
    #[doc(hidden)]
    pub fn references(&self) -> Vec<(Key, &'static str)> {
        let mut references = Vec::new();
        if let Some(source) = self.on_demand.as_ref().and_then(OnDemandConfig::source) {
            references.push((source, "proxy.tls.acme.on_demand"));
        }
        if let Some(DnsHook::Module { module }) = &self.dns_hook {
            references.push((key_at(Kind::Module, module), "proxy.tls.acme.dns_hook"));
        }
        references
    }

    /// Returns the ACME directory URL.
    pub fn url(&self) -> &str {
        let known = DIRECTORIES.iter().find(|(name, _)| *name == self.directory);
        known.map_or(&self.directory, |(_, url)| url)
    }

    /// Returns whether the CA is known to issue certificates only for public DNS names.
    pub fn is_public(&self) -> bool {
        DIRECTORIES.iter().any(|(_, url)| *url == self.url())
    }

    /// Returns whether certificates for IP addresses are ordered from the CA. The operator must
    /// declare that, because an ACME directory does not list the identifier types that it accepts.
    pub fn orders_ip_addresses(&self) -> bool {
        self.ip_addresses.unwrap_or(self.has_ip_address_profile())
    }

    fn has_ip_address_profile(&self) -> bool {
        self.profile.as_deref() == Some(IP_ADDRESS_PROFILE)
    }

    /// Returns whether `url` is a known staging directory, whose certificates clients do not trust.
    pub fn is_staging(url: &str) -> bool {
        url == DIRECTORIES[1].1
    }

    pub(super) fn check(&self, config: &Config, node: &Node, errors: &mut Vec<Diagnostic>) {
        if config.storage.is_none() {
            let detail =
                "`proxy.tls.acme` needs `storage`: otherwise every restart orders new certificates";
            errors.push(node.diagnose("/proxy/tls/acme", detail));
        }
        if self.is_public() && self.orders_ip_addresses() && !self.has_ip_address_profile() {
            let detail = "Let's Encrypt certifies IP addresses only in one profile: set `profile: shortlived`";
            errors.push(node.diagnose("/proxy/tls/acme/ip_addresses", detail));
        }
        if let Some(on_demand) = &self.on_demand {
            on_demand.check(node, errors);
        }
        if self.eab.as_ref().is_some_and(|eab| eab.key().is_none()) {
            let detail = "`hmac_key` is not Base64: copy it exactly as the CA provides it";
            errors.push(node.diagnose("/proxy/tls/acme/eab/hmac_key", detail));
        }
    }
}

impl ExternalAccount {
    /// Decodes the HMAC key. CAs use both the standard and the URL-safe Base64 alphabet, with or
    /// without padding.
    pub fn key(&self) -> Option<Vec<u8>> {
        let text = self.hmac_key.reveal().trim().trim_end_matches('=');
        let text = text.replace('+', "-").replace('/', "_");
        let mut lenient = data_encoding::BASE64URL_NOPAD.specification();
        lenient.check_trailing_bits = false;
        let key = lenient.encoding().ok()?.decode(text.as_bytes()).ok()?;
        (!key.is_empty()).then_some(key)
    }
}
