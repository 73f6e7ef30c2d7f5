//! Responds to HTTP-01 (RFC 8555 §8.3) and TLS-ALPN-01 (RFC 8737) challenges on every node.

use super::Acme;
use dgate_core::BoxError;
use dgate_model::tls::PROVIDER;
use rcgen::{CertificateParams, CustomExtension, KeyPair};
use rustls::ServerConfig;
use rustls::pki_types::PrivateKeyDer;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use sha2::{Digest, Sha256};
use std::net::IpAddr;
use std::sync::Arc;

const LOG_TARGET: &str = "dgate::acme::challenges";

/// The path prefix of HTTP-01 challenges.
pub const PATH: &str = "/.well-known/acme-challenge/";
/// The ALPN protocol ID of TLS-ALPN-01 challenges.
pub const ALPN: &[u8] = b"acme-tls/1";

impl Acme {
    /// Returns the response body for an HTTP-01 token, or `None` if the token is unknown.
    pub fn http_challenge(&self, token: &str) -> Option<String> {
        let has_token = |text: &str| {
            text.split_once('.')
                .is_some_and(|(known, _)| known == token)
        };
        let found = self
            .records
            .challenges
            .find(|challenge| has_token(&challenge.key_authorization))?;
        Some(found.key_authorization.clone())
    }

    /// Returns the TLS configuration for a TLS-ALPN-01 handshake, or `None` if the name has no
    /// pending challenge.
    pub fn tls_challenge(&self, server_name: &str) -> Option<Arc<ServerConfig>> {
        let address = self.challenged_address(server_name);
        let name = address.as_deref().unwrap_or(server_name);
        let challenge = self.records.challenges.get(name)?;
        let build_config = || {
            let result = config(name, &challenge.key_authorization);
            result.inspect_err(|error| tracing::error!(target: LOG_TARGET, name, %error, "cannot respond to a challenge"))
                .ok()
        };
        challenge.tls.get_or_init(build_config).clone()
    }

    /// Returns the IP address with a pending challenge that a server name stands for. SNI cannot
    /// contain an address, so the authority sends its reverse DNS name (RFC 8738 §6).
    fn challenged_address(&self, server_name: &str) -> Option<String> {
        if !server_name.ends_with(".arpa") {
            return None;
        }
        self.records.challenges.ids().into_iter().find(|name| {
            name.parse::<IpAddr>()
                .is_ok_and(|address| reverse_name(address) == server_name)
        })
    }
}

fn reverse_name(address: IpAddr) -> String {
    match address {
        IpAddr::V4(address) => {
            let [a, b, c, d] = address.octets();
            format!("{d}.{c}.{b}.{a}.in-addr.arpa")
        }
        IpAddr::V6(address) => {
            let digits = format!("{:032x}", address.to_bits());
            let labels: String = digits.chars().rev().flat_map(|c| [c, '.']).collect();
            format!("{labels}ip6.arpa")
        }
    }
}

fn config(name: &str, key_authorization: &str) -> Result<Arc<ServerConfig>, BoxError> {
    let mut params = CertificateParams::new([name.to_owned()])?;
    params.custom_extensions = vec![CustomExtension::new_acme_identifier(&Sha256::digest(
        key_authorization,
    ))];
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
    let chain = vec![params.self_signed(&key)?.into()];
    // `CertifiedKey::from_der` rejects the certificate, because the extension is critical.
    let key = PROVIDER
        .key_provider
        .load_private_key(PrivateKeyDer::try_from(key.serialize_der())?)?;
    let mut config = ServerConfig::builder_with_provider(PROVIDER.clone())
        .with_safe_default_protocol_versions()?
        .with_no_client_auth()
        .with_cert_resolver(Arc::new(SingleCertAndKey::from(CertifiedKey::new(
            chain, key,
        ))));
    config.alpn_protocols = vec![ALPN.to_vec()];
    Ok(Arc::new(config))
}
