//! Builds the listener definitions and the default TLS certificate from the configuration.

use super::reset_secret;
use dgate_core::BoxError;
use dgate_model::StartError;
use dgate_model::config::{Config, ConfigError, ListenAddr};
use dgate_model::resource::State;
use dgate_server::acceptor::Address;
use dgate_server::{DefaultCertificate, Listen, Tls, TlsKeys};
use std::path::Path;

/// The listeners of `proxy.listen`, `proxy.tls.listen` and `proxy.streams.listen`.
pub(crate) fn listeners(
    config: &Config,
    base_dir: &Path,
    source: Option<&Path>,
    state: &State,
) -> Result<Vec<Listen>, StartError> {
    let mode = config
        .proxy
        .socket_mode
        .as_ref()
        .and_then(|mode| u32::from_str_radix(mode, 8).ok());
    let listen = |address: &ListenAddr, tls| Listen {
        address: Address::from_config(*address, base_dir, mode),
        tls,
        is_for_streams: false,
    };
    let plain = config.proxy.listen.iter();
    let mut all: Vec<_> = plain.map(|address| listen(address, None)).collect();
    if let Some(tls) = &config.proxy.tls {
        if tls.http3 && !cfg!(feature = "http3") {
            return Err(StartError::Io {
                what: "proxy.tls.http3".to_owned(),
                source: std::io::Error::new(
                    std::io::ErrorKind::Unsupported,
                    "this build has no HTTP/3: enable the cargo feature `http3`, or remove the setting",
                ),
            });
        }
        let keys = match default_certificate(config, base_dir, source)? {
            None if tls.self_signed => Some(self_signed()?),
            keys => keys,
        };
        let default = DefaultCertificate::new(keys);
        let reset_secret = reset_secret::find(config, base_dir, state);
        let tls_listener = |address: &ListenAddr| {
            let default = default.clone();
            let http3 = tls.http3 && address.path().is_none();
            listen(
                address,
                Some(Tls::Domains {
                    default,
                    http3,
                    reset_secret,
                }),
            )
        };
        all.extend(tls.listen.iter().map(tls_listener));
    }
    let stream_listener = |address| Listen {
        is_for_streams: true,
        ..listen(address, None)
    };
    all.extend(config.proxy.streams.listen.iter().map(stream_listener));
    Ok(all)
}

/// Reads the certificate and key files set in `proxy.tls`. `source` is the configuration file's
/// path, for error messages.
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

fn self_signed() -> Result<TlsKeys, StartError> {
    TlsKeys::self_signed().map_err(|error: BoxError| StartError::Io {
        what: "proxy.tls".to_owned(),
        source: std::io::Error::new(std::io::ErrorKind::InvalidInput, error.to_string()),
    })
}
