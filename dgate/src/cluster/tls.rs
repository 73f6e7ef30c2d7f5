//! How nodes recognize each other: by certificates of one authority, or by a shared secret on loopback.

use crate::config::{ClusterConfig, ClusterTlsConfig};
use dgate_core::pem;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::server::WebPkiClientVerifier;
use rustls::{ClientConfig, RootCertStore, ServerConfig};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// What a connection to or from another node needs.
#[derive(Clone)]
pub(super) enum Trust {
    /// Mutual TLS.
    Certificates {
        server: Arc<ServerConfig>,
        client: Arc<ClientConfig>,
    },
    /// A secret in each request, on loopback only.
    Secret(Arc<str>),
}

fn read(path: &Path) -> io::Result<Vec<u8>> {
    std::fs::read(path).map_err(|e| io::Error::new(e.kind(), format!("{}: {e}", path.display())))
}

fn invalid(path: &Path, error: impl std::fmt::Display) -> io::Error {
    io::Error::new(
        io::ErrorKind::InvalidData,
        format!("{}: {error}", path.display()),
    )
}

impl Trust {
    /// Reads the files of a configuration, which are relative to `base`.
    pub(super) fn read(config: &ClusterConfig, base: &Path) -> io::Result<Self> {
        match (&config.tls, &config.secret) {
            (Some(tls), _) => Self::certificates(tls, base),
            (None, Some(secret)) => Ok(Self::Secret(secret.as_str().into())),
            (None, None) => Err(io::Error::other(
                "cluster.tls or cluster.secret is required",
            )),
        }
    }

    fn certificates(tls: &ClusterTlsConfig, base: &Path) -> io::Result<Self> {
        let path = |file: &PathBuf| base.join(file);
        let (ca, cert, key) = (
            path(&tls.ca_cert_file),
            path(&tls.cert_file),
            path(&tls.key_file),
        );
        let mut roots = RootCertStore::empty();
        for authority in pem::certificates(&read(&ca)?).map_err(|e| invalid(&ca, e))? {
            roots.add(authority).map_err(|e| invalid(&ca, e))?;
        }
        let roots = Arc::new(roots);
        let chain: Vec<CertificateDer<'static>> =
            pem::certificates(&read(&cert)?).map_err(|e| invalid(&cert, e))?;
        let private: PrivateKeyDer<'static> =
            pem::private_key(&read(&key)?).map_err(|e| invalid(&key, e))?;
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let clients = WebPkiClientVerifier::builder_with_provider(roots.clone(), provider.clone());
        let clients = clients.build().map_err(|e| invalid(&ca, e))?;
        let mut server = ServerConfig::builder_with_provider(provider.clone())
            .with_safe_default_protocol_versions()
            .map_err(io::Error::other)?
            .with_client_cert_verifier(clients)
            .with_single_cert(chain.clone(), private.clone_key())
            .map_err(|e| invalid(&cert, e))?;
        server.alpn_protocols = vec![b"h2".to_vec()];
        let mut client = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .map_err(io::Error::other)?
            .with_root_certificates(roots)
            .with_client_auth_cert(chain, private)
            .map_err(|e| invalid(&cert, e))?;
        client.alpn_protocols = vec![b"h2".to_vec()];
        Ok(Self::Certificates {
            server: Arc::new(server),
            client: Arc::new(client),
        })
    }
}

/// The name that the certificate at an address must have.
pub(super) fn name_of(address: &str) -> io::Result<ServerName<'static>> {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    let host = host.trim_matches(['[', ']']).to_owned();
    ServerName::try_from(host).map_err(io::Error::other)
}
