//! Revalidates a stream's open TLS connection when its domain's `mtls` settings change.

use crate::Snapshot;
use dgate_model::tls::ClientAuth;
use rustls::ServerConnection;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::danger::ClientCertVerifier;
use std::sync::Arc;

/// The server name and certificates that a client presented in its handshake.
pub struct Session {
    name: String,
    /// The listener's port.
    port: u16,
    chain: Vec<CertificateDer<'static>>,
    /// The time of the handshake. Verification uses it so that certificate expiry does not close
    /// the connection.
    time: UnixTime,
    /// The settings that last accepted this session. Signatures are not verified again until they
    /// change.
    accepted_by: Option<Arc<ClientAuth>>,
}

impl Session {
    /// Captures a completed handshake. `default_name` applies if the client sent no server name.
    pub fn new(connection: &ServerConnection, port: u16, default_name: &str) -> Self {
        Self {
            port,
            name: connection.server_name().unwrap_or(default_name).to_owned(),
            chain: connection.peer_certificates().unwrap_or_default().to_vec(),
            time: UnixTime::now(),
            accepted_by: None,
        }
    }
}

impl Snapshot {
    /// Returns whether this snapshot would accept the session's client certificate.
    pub fn still_accepts(&self, session: &mut Session) -> bool {
        let tls = self.client_auth_config(&session.name, session.port);
        let Some(mutual) = tls.and_then(|tls| tls.mutual.as_ref()) else {
            return true;
        };
        let is_current = |auth: &Arc<ClientAuth>| Arc::ptr_eq(auth, &mutual.auth);
        if session.accepted_by.as_ref().is_some_and(is_current) {
            return true;
        }
        let Some((leaf, issuers)) = session.chain.split_first() else {
            return !mutual.auth.required;
        };
        let verified = mutual
            .verifier
            .verify_client_cert(leaf, issuers, session.time);
        session.accepted_by = verified.ok().map(|_| mutual.auth.clone());
        session.accepted_by.is_some()
    }
}
