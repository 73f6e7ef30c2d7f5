//! A test certificate authority and HTTPS client, with optional client certificates.

use super::fixture::Fixture;
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};
use std::io::{Read, Write};
use std::sync::Arc;

pub(super) struct Authority(CertifiedIssuer<'static, KeyPair>);

impl Authority {
    pub(super) fn new() -> Self {
        let mut parameters = CertificateParams::default();
        parameters.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        Self(CertifiedIssuer::self_signed(parameters, KeyPair::generate().unwrap()).unwrap())
    }

    pub(super) fn pem(&self) -> String {
        self.0.pem()
    }

    /// Issues a certificate and returns it with its key. The first name is also the common name.
    pub(super) fn issue(&self, names: &[&str]) -> [String; 2] {
        let key = KeyPair::generate().unwrap();
        let mut parameters =
            CertificateParams::new(Vec::from_iter(names.iter().map(ToString::to_string))).unwrap();
        parameters
            .distinguished_name
            .push(DnType::CommonName, names[0]);
        [
            parameters.signed_by(&key, &self.0).unwrap().pem(),
            key.serialize_pem(),
        ]
    }

    /// Requests `HOST/PATH`, trusting this CA. Returns the response starting at the status code, or
    /// an empty string if TLS fails.
    pub(super) async fn send(
        &self,
        fixture: &Fixture,
        target: &str,
        identity: Option<&[String; 2]>,
    ) -> String {
        let (host, _) = target.split_once('/').unwrap();
        self.send_with_sni(fixture, host, target, identity).await
    }

    /// Like [`Self::send`], but with an explicit TLS server name (SNI).
    pub(super) async fn send_with_sni(
        &self,
        fixture: &Fixture,
        server_name: &str,
        target: &str,
        identity: Option<&[String; 2]>,
    ) -> String {
        let mut roots = RootCertStore::empty();
        roots.add(self.0.der().clone()).unwrap();
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let builder = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_root_certificates(roots);
        let config = match identity {
            Some([cert, key]) => {
                let chain = vec![CertificateDer::from_pem_slice(cert.as_bytes()).unwrap()];
                let key = PrivateKeyDer::from_pem_slice(key.as_bytes()).unwrap();
                builder.with_client_auth_cert(chain, key).unwrap()
            }
            None => builder.with_no_client_auth(),
        };
        let (host, path) = target.split_once('/').unwrap();
        let request = format!("GET /{path} HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n\r\n");
        let connection =
            ClientConnection::new(Arc::new(config), server_name.to_owned().try_into().unwrap())
                .unwrap();
        let socket = std::net::TcpStream::connect(fixture.listener(443)).unwrap();
        let mut stream = StreamOwned::new(connection, socket);
        tokio::task::spawn_blocking(move || {
            let mut response = String::new();
            let _ = stream
                .write_all(request.as_bytes())
                .and_then(|()| stream.read_to_string(&mut response));
            response.trim_start_matches("HTTP/1.1 ").to_owned()
        })
        .await
        .unwrap()
    }
}
