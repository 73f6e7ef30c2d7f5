//! Builds the listener definitions and the default TLS certificate from the configuration.

#[cfg(feature = "tls")]
use super::reset_secret;
#[cfg(feature = "admin")]
use dgate_admin::Admin;
use dgate_core::BoxError;
use dgate_model::StartError;
use dgate_model::config::{Config, ConfigError, ListenAddr};
use dgate_model::resource::State;
use dgate_server::Listen;
use dgate_server::acceptor::Address;
#[cfg(feature = "tls")]
use dgate_server::{DefaultCertificate, Tls, TlsKeys};
use std::path::Path;

/// The listeners of `proxy.listen`, `proxy.tls.listen` and `proxy.streams.listen`. `certificate` is
/// the result of `default_certificate`.
#[cfg_attr(not(feature = "tls"), expect(unused_variables))]
pub(crate) fn listeners(
    config: &Config,
    base_dir: &Path,
    #[cfg(feature = "tls")] certificate: Option<TlsKeys>,
    state: &State,
) -> Result<Vec<Listen>, StartError> {
    let mode = config
        .proxy
        .socket_mode
        .as_ref()
        .and_then(|mode| u32::from_str_radix(mode, 8).ok());
    let plain = |address: &ListenAddr| Listen {
        address: Address::from_config(*address, base_dir, mode),
        #[cfg(feature = "tls")]
        tls: None,
        is_for_streams: false,
    };
    let mut all: Vec<_> = config.proxy.listen.iter().map(plain).collect();
    #[cfg(not(feature = "tls"))]
    if config.proxy.tls.is_some() {
        return Err(missing_feature("proxy.tls", "TLS", "tls"));
    }
    #[cfg(feature = "tls")]
    if let Some(tls) = &config.proxy.tls {
        if tls.http3 && !cfg!(feature = "http3") {
            return Err(missing_feature("proxy.tls.http3", "HTTP/3", "http3"));
        }
        let keys = match certificate {
            None if tls.self_signed => Some(self_signed()?),
            keys => keys,
        };
        let default = DefaultCertificate::new(keys);
        let reset_secret = reset_secret::find(config, base_dir, state);
        let tls_listener = |address: &ListenAddr| Listen {
            tls: Some(Tls::Domains {
                default: default.clone(),
                http3: tls.http3 && address.path().is_none(),
                reset_secret,
            }),
            ..plain(address)
        };
        all.extend(tls.listen.iter().map(tls_listener));
    }
    let stream_listener = |address| Listen {
        is_for_streams: true,
        ..plain(address)
    };
    all.extend(config.proxy.streams.listen.iter().map(stream_listener));
    Ok(all)
}

/// Returns the configured Admin API, unless it is disabled.
#[cfg(feature = "admin")]
pub(super) fn configured_admin(
    config: &Config,
    base_dir: &Path,
    config_path: Option<&Path>,
) -> Option<Admin> {
    let address = config.admin.listen.get()?;
    Some(Admin::configured(
        address,
        config.admin.clone(),
        base_dir,
        config_path,
        crate::built_in_plugins,
    ))
}

/// The error for a `setting` that needs a cargo feature which this build lacks.
pub(super) fn missing_feature(setting: &str, capability: &str, feature: &str) -> StartError {
    let message = format!(
        "this build has no {capability}: enable the cargo feature `{feature}`, or remove the setting"
    );
    StartError::io(setting)(std::io::Error::new(
        std::io::ErrorKind::Unsupported,
        message,
    ))
}

/// Reads the certificate and key files set in `proxy.tls`. `source` is the configuration file's
/// path, for error messages.
#[cfg(feature = "tls")]
pub(crate) fn default_certificate(
    config: &Config,
    base_dir: &Path,
    source: Option<&Path>,
) -> Result<Option<TlsKeys>, StartError> {
    let files = config.proxy.tls.as_ref();
    let files = files.and_then(|tls| tls.cert_file.as_ref().zip(tls.key_file.as_ref()));
    let Some((cert, key)) = files else {
        return Ok(None);
    };
    let cert = base_dir.join(cert);
    let key = base_dir.join(key);
    Ok(Some(TlsKeys::read(&cert, &key).map_err(|error| {
        ConfigError::invalid_certificate(source, "/proxy/tls", &error)
    })?))
}

#[cfg(feature = "tls")]
fn self_signed() -> Result<TlsKeys, StartError> {
    TlsKeys::self_signed().map_err(|error: BoxError| StartError::Io {
        what: "proxy.tls".to_owned(),
        source: std::io::Error::new(std::io::ErrorKind::InvalidInput, error.to_string()),
    })
}
