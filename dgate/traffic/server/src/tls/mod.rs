//! TLS for listeners, using rustls with aws-lc-rs. It supports TLS 1.2 and 1.3, and HTTP/2 through
//! ALPN. Each handshake uses the matching domain's certificate from the current snapshot, or the
//! default certificate.

mod subject;

use super::acceptor::{Accepted, handshake_until};
use super::conn::{first_byte, serve};
use super::handler::Handler;
use super::info::{ConnInfo, ConnLimits, TlsInfo};
use super::report::{Details, Reason};
use super::{Host, proxy_protocol, refusal};
use arc_swap::ArcSwapOption;
use dgate_core::BoxError;
use dgate_core::exchange::{ClientCert, ClientTls};
use dgate_core::internal::write_batching::BatchedStream;
use dgate_model::config::KeyFileError;
use dgate_model::tls::{ClientAuth, Handshake, ServerCertificate, TlsError};
use dgate_model::worker::pacing::{self, Lane};
use rustls::ProtocolVersion;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::{Acceptor, ClientHello};
use std::net::SocketAddr;
use std::path::Path;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::AsyncWriteExt;
use tokio::time::{Instant, timeout_at};
use tokio_rustls::LazyConfigAcceptor;
use tokio_rustls::server::TlsStream;

/// The same as nginx's `client_header_timeout`, which also applies to handshakes. At 1 KB/s, the
/// certificate chain alone takes 5 s.
pub(super) const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(60);

/// The fatal alert `unrecognized_name` (RFC 6066 §3) as an unencrypted record. If there is no
/// certificate for a name, rustls sends `access_denied`, which does not explain the problem.
const UNRECOGNIZED_NAME: [u8; 7] = [21, 3, 3, 0, 2, 2, 112];

/// The fatal alert `protocol_version` (RFC 8446 §6.2) as an unencrypted record.
const PROTOCOL_VERSION: [u8; 7] = [21, 3, 3, 0, 2, 2, 70];

const OLD_VERSION: &str =
    "the client does not offer TLS 1.3, which `proxy.tls.min_version` requires";

/// A TLS certificate chain and its private key.
#[derive(Clone)]
pub struct TlsKeys(ServerCertificate);

impl TlsKeys {
    /// Reads a certificate chain and its private key from PEM files.
    ///
    /// # Errors
    /// A file cannot be read, has invalid content, or the key does not match the certificate. The
    /// message names the file.
    pub fn read(cert_file: &Path, key_file: &Path) -> Result<Self, BoxError> {
        let with_path =
            |path: &Path, error: &dyn std::fmt::Display| format!("{}: {error}", path.display());
        let cert = dgate_model::config::text::read_bytes(cert_file)
            .map_err(|e| with_path(cert_file, &e))?;
        let key = dgate_model::config::text::read_bytes(key_file)
            .map_err(|e| KeyFileError(with_path(key_file, &e)))?;
        let served = ServerCertificate::from_pem(&cert, &key);
        served.map(Self).map_err(|error| match error {
            error @ TlsError::Key(_) => {
                let detail = format!("{error} (certificate: {})", cert_file.display());
                KeyFileError(with_path(key_file, &detail)).into()
            }
            error => with_path(cert_file, &error).into(),
        })
    }

    /// Generates an in-memory, self-signed certificate for `localhost` and the loopback addresses.
    /// Intended for tests and local development.
    ///
    /// # Errors
    /// The key cannot be created.
    pub fn self_signed() -> Result<Self, BoxError> {
        let names = ["localhost", "127.0.0.1", "::1"].map(str::to_owned);
        let pair = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
        let certificate = rcgen::CertificateParams::new(names)?.self_signed(&pair)?;
        let key = PrivateKeyDer::try_from(pair.serialize_der())?;
        Ok(Self(ServerCertificate::from_der(
            vec![certificate.into()],
            key,
        )?))
    }

    /// Returns the rustls configuration. Used by `dgate-admin`.
    pub fn config(self) -> Arc<rustls::ServerConfig> {
        self.0.config
    }

    /// Returns the certificate's dates. Used by `dgate-admin`.
    pub fn info(&self) -> Option<&dgate_model::tls::CertificateInfo> {
        self.0.facts.as_deref()
    }

    /// Returns the certificate chain. Used by `dgate-admin`.
    pub fn chain(&self) -> &[CertificateDer<'static>] {
        &self.0.cert.cert
    }
}

/// The optional fallback certificate, shared by all TLS listeners.
#[derive(Clone, Default)]
pub struct DefaultCertificate(Arc<ArcSwapOption<TlsKeys>>);

impl DefaultCertificate {
    pub fn new(keys: Option<TlsKeys>) -> Self {
        Self(Arc::new(ArcSwapOption::new(keys.map(Arc::new))))
    }

    pub fn get(&self) -> Option<ServerCertificate> {
        self.0.load().as_ref().map(|keys| keys.0.clone())
    }

    /// Selects the TLS configuration for a server name. Returns `None` if there is no certificate.
    pub(super) fn choose(
        &self,
        host: &impl Host,
        name: &str,
        local: SocketAddr,
    ) -> Option<Handshake> {
        host.handshake(name, local, self.0.load().as_deref().map(|keys| &keys.0))
    }

    /// Replaces the certificate for new handshakes. An unchanged certificate keeps its sessions.
    pub(crate) fn set(&self, keys: Option<TlsKeys>) {
        let current = self.0.load();
        let same = match (&*current, &keys) {
            (Some(current), Some(new)) => current.chain() == new.chain(),
            (None, None) => true,
            _ => false,
        };
        if !same {
            self.0.store(keys.map(Arc::new));
        }
    }
}

/// The secret for QUIC stateless resets, which must persist across restarts.
pub type ResetSecret = [u8; 32];

/// The source of a listener's certificates.
#[derive(Clone)]
pub enum Tls {
    /// Per-domain certificates, with a fallback.
    Domains {
        default: DefaultCertificate,
        /// The UDP port with the same number serves HTTP/3.
        http3: bool,
        /// Required for HTTP/3 stateless resets to work after a restart.
        reset_secret: Option<ResetSecret>,
    },
    /// A rustls configuration supplied by the application.
    Fixed(Arc<rustls::ServerConfig>),
}

/// Runs the handshake in a separate task and serves the connection.
pub(super) fn accept<H: Host>(
    tls: &Tls,
    accepted: Accepted,
    limits: ConnLimits,
    host: H,
    handler: H::Handler,
) {
    let tls = tls.clone();
    tokio::spawn(async move {
        let peer = accepted.peer;
        let local = accepted.local;
        let port = accepted.listener_port;
        let balancer_tls = accepted.balancer_tls;
        let permit = accepted.permit;
        let stream = accepted.stream;
        let guard = accepted.guard;
        let deadline = Instant::now() + HANDSHAKE_TIMEOUT;
        let first = first_byte(&stream, &guard, &permit, peer.socket_addr());
        let Ok(Some(first)) = timeout_at(deadline, first).await else {
            return;
        };
        if proxy_protocol::precedes_tls(&stream, first, &peer) {
            return;
        }
        // A method begins with a letter, and a TLS record does not.
        if first.is_ascii_alphabetic() {
            Reason::TlsHandshake.report_error(peer.socket_addr(), &"plain HTTP on a TLS listener");
            let info = ConnInfo::from_addresses(&peer, &local, port, None, balancer_tls, permit);
            let response = refusal::needs_tls(handler.header_case(), &handler.refusal_headers());
            let connection = serve(BatchedStream::new(stream), info, limits, handler, guard);
            tokio::spawn(connection.reject_with(response));
            return;
        }
        let stream = BatchedStream::new(stream);
        let mut name = None;
        let (stream, tls) = match handshake_until(
            deadline,
            handshake(
                stream,
                SocketAddr::new(local.socket_addr().ip(), port),
                &tls,
                &host,
                &mut name,
                ApplicationProtocol::Http,
            ),
        )
        .await
        {
            Ok(Some(done)) => done,
            Ok(None) => return,
            Err(error) => {
                return Reason::TlsHandshake.report(Details {
                    client: Some(peer.socket_addr()),
                    listen: Some(&local),
                    server_name: name.as_deref(),
                    error: Some(&error),
                    ..Details::default()
                });
            }
        };
        drop(name);
        let info = ConnInfo::from_addresses(&peer, &local, port, Some(tls), balancer_tls, permit);
        serve(stream, info, limits, handler, guard).await;
    });
}

/// Terminates TLS for a TCP stream, using `default_name` if the client omits SNI. Returns `None` if
/// the connection was an ACME challenge. `local` has the connection's local IP address and the
/// listener's port.
///
/// # Errors
/// The handshake fails, or takes too long.
pub async fn terminate(
    stream: BatchedStream,
    local: SocketAddr,
    tls: &Tls,
    host: &impl Host,
    default_name: &str,
) -> Result<Option<TlsStream<BatchedStream>>, BoxError> {
    let deadline = Instant::now() + HANDSHAKE_TIMEOUT;
    let mut name = Some(default_name.to_owned());
    let done = handshake_until(
        deadline,
        handshake(
            stream,
            local,
            tls,
            host,
            &mut name,
            ApplicationProtocol::AnyProtocol,
        ),
    )
    .await?;
    Ok(done.map(|(stream, _)| stream))
}

/// The protocol that runs over a TLS connection.
#[derive(Clone, Copy, PartialEq)]
enum ApplicationProtocol {
    Http,
    AnyProtocol,
}

/// Selects the ALPN protocol for a TCP stream. Clients such as `psql` require their protocol to be
/// confirmed, and the upstream's protocols are unknown. HTTP/1.1 is preferred because every HTTP
/// server supports it, followed by `h2` because gRPC clients list another protocol first.
fn select_stream_alpn<'a>(offered: impl Iterator<Item = &'a [u8]>) -> Option<Vec<u8>> {
    let rank = |protocol: &&[u8]| match *protocol {
        b"http/1.1" => 0,
        b"h2" => 1,
        _ => 2,
    };
    offered.min_by_key(rank).map(<[u8]>::to_vec)
}

/// Returns whether the client offers a TLS 1.3 cipher suite (`0x13xx`), because rustls does not
/// expose the offered versions.
fn offers_tls13_suite(hello: &ClientHello<'_>) -> bool {
    let mut suites = hello.cipher_suites().iter();
    suites.any(|suite| u16::from(*suite) >> 8 == 0x13)
}

/// Runs [`negotiate`] within the worker's time budget. A handshake costs as much as dozens of
/// requests, so a burst would otherwise delay the open connections.
async fn handshake(
    stream: BatchedStream,
    local: SocketAddr,
    tls: &Tls,
    host: &impl Host,
    requested_name: &mut Option<String>,
    protocol: ApplicationProtocol,
) -> Result<Option<(TlsStream<BatchedStream>, TlsInfo)>, BoxError> {
    pacing::wait(Lane::NewHandshakes).await;
    let negotiation = pin!(negotiate(
        stream,
        local,
        tls,
        host,
        requested_name,
        protocol
    ));
    pacing::paced(Lane::StartedHandshakes, negotiation).await
}

/// Performs the handshake, and stores the client's server name in `requested_name`. Returns `None`
/// if the connection was an ACME challenge.
async fn negotiate(
    stream: BatchedStream,
    local: SocketAddr,
    tls: &Tls,
    host: &impl Host,
    requested_name: &mut Option<String>,
    application_protocol: ApplicationProtocol,
) -> Result<Option<(TlsStream<BatchedStream>, TlsInfo)>, BoxError> {
    let mut started = LazyConfigAcceptor::new(Acceptor::default(), stream).await?;
    let hello = started.client_hello();
    if let Some(name) = hello.server_name() {
        *requested_name = Some(name.to_owned());
    }
    let name = requested_name.as_deref().unwrap_or_default();
    let protocol = hello.alpn().and_then(|mut all| all.next());
    let challenge = protocol.and_then(|protocol| host.challenge(name, protocol));
    let is_challenge = challenge.is_some();
    let is_for_domain = !is_challenge && matches!(tls, Tls::Domains { .. });
    let requires_tls13 = is_for_domain && host.requires_tls13();
    if requires_tls13 && !offers_tls13_suite(&started.client_hello()) {
        started.io.write_all(&PROTOCOL_VERSION).await?;
        started.io.shutdown().await?;
        return Err(OLD_VERSION.into());
    }
    if is_for_domain && let Some(certificate_ready) = host.wait_for_certificate(name) {
        certificate_ready.await;
    }
    let chosen = match tls {
        _ if let Some(config) = challenge => Some(Handshake {
            config,
            client_auth: None,
        }),
        Tls::Domains { default, .. } => default.choose(host, name, local),
        Tls::Fixed(config) => Some(Handshake {
            config: config.clone(),
            client_auth: None,
        }),
    };
    let Some(mut chosen) = chosen else {
        let error = if name.is_empty() {
            "no certificate for a client without a server name: add the IP address to a domain, or set a default certificate".to_owned()
        } else {
            format!("no certificate for `{name}`")
        };
        started.io.write_all(&UNRECOGNIZED_NAME).await?;
        started.io.shutdown().await?;
        return Err(error.into());
    };
    if application_protocol == ApplicationProtocol::AnyProtocol && !is_challenge {
        let protocol = started.client_hello().alpn().and_then(select_stream_alpn);
        Arc::make_mut(&mut chosen.config).alpn_protocols = protocol.into_iter().collect();
    }
    let mut stream = started.into_stream(chosen.config).await?;
    // A challenge handshake skips client authentication, so it must not serve requests.
    if is_challenge {
        let _ = stream.shutdown().await;
        return Ok(None);
    }
    let session = stream.get_ref().1;
    let is_tls12 = session.protocol_version() == Some(ProtocolVersion::TLSv1_2);
    // A client can offer TLS 1.3 cipher suites without offering TLS 1.3.
    if requires_tls13 && is_tls12 {
        return Err(OLD_VERSION.into());
    }
    let version = version_name(session);
    let alpn = match session.alpn_protocol() {
        Some(b"h2") => Some("h2"),
        Some(b"http/1.1") => Some("http/1.1"),
        _ => None,
    };
    let mut info = TlsInfo::new(session.server_name().map(Into::into), version, alpn);
    info.http3 = matches!(tls, Tls::Domains { http3: true, .. });
    if let Some(suite) = session.negotiated_cipher_suite() {
        Arc::make_mut(&mut info.client).cipher = openssl_name(suite.suite());
    }
    let chain = session.peer_certificates().unwrap_or_default();
    let info = with_client_certificate(info, host, local.port(), chosen.client_auth, chain);
    Ok(Some((stream, info)))
}

/// Adds the mutual TLS settings to `info`, along with the client's certificate if it is valid.
pub(super) fn with_client_certificate(
    info: TlsInfo,
    host: &impl Host,
    port: u16,
    client_auth: Option<Arc<ClientAuth>>,
    chain: &[CertificateDer<'_>],
) -> TlsInfo {
    if client_auth.is_none() && chain.is_empty() {
        return info;
    }
    let name = info.client.sni.as_deref().unwrap_or_default();
    let is_valid = client_auth
        .as_ref()
        .is_none_or(|auth| host.trusts_client(name, port, auth, chain));
    let certificate = chain.first().filter(|_| is_valid);
    info.with_client_auth(client_auth, certificate.map(client_cert))
}

/// Describes a connection whose TLS handshake your application has completed: the version, the
/// cipher suite, the server name and the client certificate.
///
/// Insert the result into the extensions of each request on that connection. The gateway then treats
/// the requests as HTTPS. It does not verify the certificate again, so your
/// [`rustls::ServerConfig`] must do that.
pub fn client_tls(connection: &rustls::ServerConnection) -> ClientTls {
    let server_name = connection.server_name().map(Into::into);
    let mut tls = ClientTls::new(version_name(connection), server_name);
    if let Some(suite) = connection.negotiated_cipher_suite() {
        tls.cipher = openssl_name(suite.suite());
    }
    let chain = connection.peer_certificates().unwrap_or_default();
    tls.cert = chain.first().map(client_cert);
    tls
}

fn version_name(connection: &rustls::ServerConnection) -> &'static str {
    match connection.protocol_version() {
        Some(ProtocolVersion::TLSv1_2) => "TLSv1.2",
        _ => "TLSv1.3",
    }
}

/// Extracts the details of a verified client certificate that are exposed to hooks.
fn client_cert(der: &CertificateDer<'_>) -> ClientCert {
    let digest = aws_lc_rs::digest::digest(&aws_lc_rs::digest::SHA256, der);
    let mut cert = ClientCert::default();
    cert.sha256 = data_encoding::HEXLOWER.encode(digest.as_ref());
    let digest = aws_lc_rs::digest::digest(&aws_lc_rs::digest::SHA1_FOR_LEGACY_USE_ONLY, der);
    cert.sha1 = data_encoding::HEXLOWER.encode(digest.as_ref());
    cert.der = der.to_vec();
    if let Ok((_, parsed)) = x509_parser::parse_x509_certificate(der) {
        cert.subject = subject::format_name(parsed.subject());
        cert.issuer = subject::format_name(parsed.issuer());
        cert.serial = data_encoding::HEXUPPER.encode(&parsed.serial.to_bytes_be());
    }
    cert
}

/// Returns a cipher suite's OpenSSL name, which is the name that other proxies report.
fn openssl_name(suite: rustls::CipherSuite) -> &'static str {
    use rustls::CipherSuite as Suite;
    match suite {
        Suite::TLS13_AES_128_GCM_SHA256 => "TLS_AES_128_GCM_SHA256",
        Suite::TLS13_AES_256_GCM_SHA384 => "TLS_AES_256_GCM_SHA384",
        Suite::TLS13_CHACHA20_POLY1305_SHA256 => "TLS_CHACHA20_POLY1305_SHA256",
        Suite::TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256 => "ECDHE-ECDSA-AES128-GCM-SHA256",
        Suite::TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384 => "ECDHE-ECDSA-AES256-GCM-SHA384",
        Suite::TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256 => "ECDHE-ECDSA-CHACHA20-POLY1305",
        Suite::TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256 => "ECDHE-RSA-AES128-GCM-SHA256",
        Suite::TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384 => "ECDHE-RSA-AES256-GCM-SHA384",
        Suite::TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256 => "ECDHE-RSA-CHACHA20-POLY1305",
        other => other.as_str().unwrap_or_default(),
    }
}
