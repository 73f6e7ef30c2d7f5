//! Loads the `proxy.tls.acme` configuration and the files that it references.

use super::dns::{self, Provider};
use dgate_core::internal::upstream::TlsFields;
use dgate_core::upstream::{Fetcher, TlsConfig};
use dgate_model::config::{AcmeConfig, Config, ConfigError, DnsHook, DnsProviderConfig, text};
use dgate_model::resource::{Key, Kind};
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The timeout for one request to the certificate authority (CA). Some CAs take this long to
/// finalize an order.
const TIMEOUT: Duration = Duration::from_secs(60);
/// The maximum size of a CA response. Certificate chains are smaller than 10 KiB.
const MAX_RESPONSE: usize = 1024 * 1024;

/// The settings of automatic certificates.
pub struct Settings {
    pub(super) config: AcmeConfig,
    pub(super) client: Fetcher,
    pub(super) hook: Option<DnsRecordHook>,
    /// The content of `ca_cert_file`.
    pub(super) ca_certificates: Option<String>,
}

/// The hook that creates and removes DNS-01 records.
#[derive(Debug)]
pub(super) enum DnsRecordHook {
    Program(PathBuf),
    Module(Key),
    Provider(Provider),
}

impl DnsRecordHook {
    #[deny(clippy::wildcard_enum_match_arm)]
    fn read(hook: &DnsHook, base: &Path) -> Result<Self, String> {
        match hook {
            DnsHook::Program(path) => {
                // The `./` prefix prevents a lookup in `PATH`.
                let program = Path::new(".").join(base).join(path);
                match path.to_str().and_then(dns::provider_named) {
                    Some(provider) if !program.is_file() => {
                        Provider::read(&DnsProviderConfig::new(provider)).map(Self::Provider)
                    }
                    _ => Ok(Self::Program(program)),
                }
            }
            DnsHook::Module { module } => {
                let (namespace, name) = module.split_once('/').unwrap_or(("default", module));
                Ok(Self::Module(Key::new(Kind::Module, namespace, name)))
            }
            DnsHook::Provider(config) => Provider::read(config).map(Self::Provider),
            _ => unreachable!("the inner crates have the same variants"),
        }
    }
}

impl Settings {
    /// Loads the settings, or returns `None` if `proxy.tls.acme` is not set. Errors refer to the
    /// configuration file `source`.
    pub fn read(
        config: &Config,
        base: &Path,
        source: Option<&Path>,
    ) -> Result<Option<Self>, ConfigError> {
        let Some(config) = config.proxy.acme() else {
            return Ok(None);
        };
        let file = config.ca_cert_file.as_ref().map(|file| base.join(file));
        let invalid = |error: &dyn std::fmt::Display| {
            let name = file.as_deref().unwrap_or(base).display();
            ConfigError::at(
                source,
                "/proxy/tls/acme/ca_cert_file",
                format!("{name}: {error}"),
            )
        };
        let trusted = file
            .as_deref()
            .map(text::read)
            .transpose()
            .map_err(|e| invalid(&e))?;
        let mut tls = TlsConfig::default();
        tls.ca_cert.clone_from(&trusted);
        let hook = config
            .dns_hook
            .as_ref()
            .map(|hook| DnsRecordHook::read(hook, base));
        let hook = hook
            .transpose()
            .map_err(|detail| ConfigError::at(source, "/proxy/tls/acme/dns_hook", detail))?;
        Ok(Some(Self {
            client: Fetcher::with_tls_from(tls, TlsFields::Acme, TIMEOUT, MAX_RESPONSE)
                .map_err(|e| invalid(&e))?,
            config: config.clone(),
            hook,
            ca_certificates: trusted,
        }))
    }

    /// Returns whether a running instance already uses these settings.
    pub fn matches_running(&self, acme: &super::Acme) -> bool {
        self.config == acme.settings.config
            && self.ca_certificates == acme.settings.ca_certificates
            && self.dns_credentials() == acme.settings.dns_credentials()
    }

    /// Returns the built-in DNS provider's credentials. They may come from files, which can change
    /// independently of the configuration.
    pub(super) fn dns_credentials(&self) -> Vec<&str> {
        match &self.hook {
            Some(DnsRecordHook::Provider(provider)) => provider.credentials(),
            _ => Vec::new(),
        }
    }
}
