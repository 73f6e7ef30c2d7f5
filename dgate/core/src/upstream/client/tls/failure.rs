//! Turns TLS errors into actionable `cause: remedy` messages. rustls's own messages are mostly enum
//! variant names and cannot refer to DGate's settings.
//!
//! A remedy mentions only settings that are available to the caller. For example, `fetch` in a
//! module has no `skip_verify`.

use super::verify::InvalidHandshakeSignature;
use crate::upstream::config::{TlsConfig, TlsFields};
use rustls::pki_types::UnixTime;
use rustls::{AlertDescription, CertificateError, Error, InvalidMessage, PeerIncompatible};
use std::io;
use std::time::{Duration, UNIX_EPOCH};

/// The maximum number of a certificate's names to list in a message.
const MAX_NAMES: usize = 5;
/// The length of the longest host name.
const MAX_NAME_LENGTH: usize = 253;
/// The end of the year 9999, after which `httpdate` panics.
const MAX_TIMESTAMP: u64 = 253_402_300_799;

const NEEDS_MODERN_TLS: &str =
    "it must offer TLS 1.2 with ECDHE and AES-GCM or ChaCha20, or TLS 1.3";

/// Builds error messages tailored to a client's TLS settings.
#[derive(Clone, Copy)]
pub(super) struct TlsErrorExplainer {
    fields: TlsFields,
    has_client_cert: bool,
    requires_tls13: bool,
}

/// Returns the rustls error wrapped in an I/O error, if any.
pub(super) fn tls_error(error: &io::Error) -> Option<&Error> {
    error.get_ref()?.downcast_ref()
}

impl TlsErrorExplainer {
    pub(super) fn new(settings: &TlsConfig, fields: TlsFields) -> Self {
        Self {
            fields,
            has_client_cert: settings.client_cert.is_some(),
            requires_tls13: settings.min_version == "1.3",
        }
    }

    /// Rewrites a handshake error's message, preserving its kind. Errors unrelated to TLS are
    /// returned unchanged.
    #[cold]
    pub(super) fn explain_handshake_error(self, error: io::Error) -> io::Error {
        use io::ErrorKind::{BrokenPipe, ConnectionReset, UnexpectedEof};
        let message = match tls_error(&error) {
            Some(Error::InvalidMessage(
                InvalidMessage::InvalidContentType | InvalidMessage::UnknownProtocolVersion,
            )) => self.plaintext_port_message().to_owned(),
            Some(cause) => self.explain(cause),
            None if matches!(error.kind(), BrokenPipe | ConnectionReset | UnexpectedEof) => {
                format!(
                    "the upstream closed the connection during the TLS handshake: check that this port speaks TLS; {}",
                    self.handshake_remedies()
                )
            }
            None => return error,
        };
        io::Error::new(error.kind(), message)
    }

    fn plaintext_port_message(self) -> &'static str {
        match self.fields {
            TlsFields::Socket | TlsFields::Counters => {
                "the upstream does not speak TLS on this port: connect without TLS, or use its port for TLS"
            }
            _ => {
                "the upstream does not speak TLS on this port: use an http:// URL, or its port for HTTPS"
            }
        }
    }

    /// Rewrites the message of an error on an established connection.
    #[cold]
    pub(super) fn explain_stream_error(self, error: io::Error) -> io::Error {
        let message = match tls_error(&error) {
            Some(cause) => self.explain(cause),
            None if error.kind() == io::ErrorKind::UnexpectedEof => {
                "the upstream closed the connection".to_owned()
            }
            None => return error,
        };
        io::Error::new(error.kind(), message)
    }

    pub(super) fn invalid_name_message(self, name: &str) -> String {
        let remedy = match self.fields {
            TlsFields::Service => {
                "set `tls.server_name` to a host name without a scheme, port or wildcard"
            }
            TlsFields::Socket => "set `servername` to a host name",
            _ => "use another host in the URL",
        };
        format!("`{name}` is not a valid name for TLS: {remedy}")
    }

    pub(super) fn empty_trust_store_message(self) -> String {
        let remedy = match self.fields.ca_cert() {
            Some(field) => format!("set `{field}`"),
            None => "set the variable SSL_CERT_FILE".to_owned(),
        };
        format!(
            "the system has no trusted certificates: install the package ca-certificates and restart the gateway, or {remedy}"
        )
    }

    fn explain(self, error: &Error) -> String {
        match error {
            Error::InvalidCertificate(error) => self.certificate(error),
            Error::AlertReceived(alert) => self.alert(*alert),
            Error::NoCertificatesPresented => {
                "the upstream sent no certificate: configure one for this port".to_owned()
            }
            Error::NoApplicationProtocol => self.alpn_mismatch_message(),
            Error::PeerIncompatible(
                PeerIncompatible::ServerDoesNotSupportTls12Or13
                | PeerIncompatible::ServerTlsVersionIsDisabledByOurConfig,
            ) => self.tls_version_message(),
            Error::PeerIncompatible(_) => {
                format!("the upstream lacks a TLS feature that the gateway needs: {NEEDS_MODERN_TLS}")
            }
            Error::DecryptError => {
                "data from the upstream cannot be decrypted: check the devices between it and the gateway".to_owned()
            }
            Error::FailedToGetCurrentTime | Error::FailedToGetRandomBytes => {
                "TLS cannot get the time or random numbers from the system: check the gateway's machine".to_owned()
            }
            _ => "the upstream sent an invalid or unexpected TLS message: check that this port speaks TLS, or update the upstream".to_owned(),
        }
    }

    pub(super) fn certificate(self, error: &CertificateError) -> String {
        let problem = match error {
            CertificateError::UnknownIssuer => format!(
                "is not trusted, because it is self-signed, its authority is unknown, or its chain is incomplete: {}",
                self.trust_remedy()
            ),
            CertificateError::BadSignature => format!(
                "is not trusted, because its authority's key differs from that of the trusted CA with the same name, or is an RSA key below 2048 bits: {}",
                self.trust_remedy()
            ),
            CertificateError::NotValidForNameContext { presented, .. } if presented.is_empty() => {
                "names no host in its subjectAltName, and the common name is ignored: issue one with that extension".to_owned()
            }
            CertificateError::NotValidForNameContext { expected, presented } => format!(
                "is for {}, and not for `{}`: {}",
                list_names(presented),
                expected.to_str(),
                self.name_remedy()
            ),
            CertificateError::ApplicationVerificationFailure => {
                "has none of the names in `tls.subject_alt_names`: add one of its names there".to_owned()
            }
            CertificateError::ExpiredContext { not_after, .. } => {
                format!("expired on {}: renew it", date(*not_after))
            }
            CertificateError::NotValidYetContext { not_before, .. } => format!(
                "is not valid before {}: check the clocks of both machines",
                date(*not_before)
            ),
            CertificateError::InvalidPurpose | CertificateError::InvalidPurposeContext { .. } => {
                "is not meant for servers: issue one with the extended key usage serverAuth".to_owned()
            }
            CertificateError::UnsupportedSignatureAlgorithmContext { .. }
            | CertificateError::UnsupportedSignatureAlgorithmForPublicKeyContext { .. } => {
                "is signed with an unsupported algorithm, such as SHA-1: issue one with SHA-256".to_owned()
            }
            // The next two cases return early because `skip_verify` would not help.
            CertificateError::BadEncoding => {
                return "the certificate of the upstream is malformed: issue a new one".to_owned();
            }
            CertificateError::Other(other) if other.0.is::<InvalidHandshakeSignature>() => {
                return "the signature of the upstream's TLS handshake is invalid: it needs the key of its certificate, \
                        which must be RSA with at least 2048 bits, ECDSA or Ed25519"
                    .to_owned();
            }
            CertificateError::Other(other) => self.webpki_problem(other.0.downcast_ref()),
            _ => self.webpki_problem(None),
        };
        let last_resort = match self.fields {
            TlsFields::Service => ", or accept every certificate with `tls.skip_verify`",
            _ => "",
        };
        format!("the certificate of the upstream {problem}{last_resort}")
    }

    /// Describes certificate errors that webpki distinguishes but rustls does not.
    fn webpki_problem(self, error: Option<&webpki::Error>) -> String {
        let problem = match error {
            Some(webpki::Error::CaUsedAsEndEntity) => {
                return format!(
                    "is self-signed or a CA certificate, and is not trusted: {}",
                    self.trust_remedy()
                );
            }
            Some(webpki::Error::UnsupportedCertVersion) => {
                "or its chain has X.509 version 1, which cannot be verified: issue one of version 3 with a subjectAltName"
            }
            Some(webpki::Error::UnsupportedCriticalExtension) => {
                "has an unknown critical extension: issue one without it"
            }
            Some(webpki::Error::EndEntityUsedAsCa) => {
                "is signed by a certificate that is not an authority: issue one from an authority with CA:TRUE"
            }
            Some(webpki::Error::NameConstraintViolation) => {
                "has a name that its authority may not certify: issue one within the name constraints"
            }
            _ => {
                "or its chain violates an X.509 rule: find it with `openssl verify -x509_strict` and issue a new one"
            }
        };
        problem.to_owned()
    }

    fn alert(self, alert: AlertDescription) -> String {
        use AlertDescription as Alert;
        match alert {
            Alert::CertificateExpired if self.has_client_cert => format!(
                "the upstream reports that the client certificate has expired: {}",
                self.client_cert_remedy()
            ),
            Alert::CertificateRequired
            | Alert::NoCertificate
            | Alert::BadCertificate
            | Alert::UnsupportedCertificate
            | Alert::CertificateRevoked
            | Alert::CertificateUnknown
            | Alert::UnknownCA
            | Alert::AccessDenied => self.client_rejected_message(),
            Alert::DecryptError if self.has_client_cert => self.client_rejected_message(),
            Alert::ProtocolVersion => self.tls_version_message(),
            Alert::NoApplicationProtocol => self.alpn_mismatch_message(),
            Alert::UnrecognisedName => format!(
                "the upstream has no certificate for the requested name: {}",
                self.name_remedy()
            ),
            _ => format!(
                "the upstream refused the TLS connection with alert {}: {}",
                u8::from(alert),
                self.handshake_remedies()
            ),
        }
    }

    fn client_rejected_message(self) -> String {
        let cause = if self.has_client_cert {
            "does not accept the client certificate"
        } else {
            "requires a client certificate"
        };
        format!("the upstream {cause}: {}", self.client_cert_remedy())
    }

    fn tls_version_message(self) -> String {
        let message = if self.requires_tls13 {
            "the upstream does not offer TLS 1.3: set `tls.min_version` to `1.2`"
        } else {
            "the upstream offers only TLS versions before 1.2, which are not supported: enable TLS 1.2 on the upstream"
        };
        message.to_owned()
    }

    fn alpn_mismatch_message(self) -> String {
        let remedy = match self.fields {
            TlsFields::Socket => {
                return "the upstream offers none of the protocols in `ALPNProtocols`: check them and the port".to_owned();
            }
            TlsFields::Service => "set `protocol: auto`, and check that this port speaks HTTP",
            _ => "check the port",
        };
        format!("the upstream does not offer the requested version of HTTP: {remedy}")
    }

    /// Lists the likely fixes when an upstream aborts a handshake without a specific reason.
    fn handshake_remedies(self) -> String {
        let ciphers = if self.requires_tls13 {
            "it must offer TLS 1.3, because of `tls.min_version`"
        } else {
            NEEDS_MODERN_TLS
        };
        let others = match (self.fields, self.fields.client_cert()) {
            (TlsFields::Service, _) => {
                "another name in `tls.server_name`, or a certificate in `tls.client_cert`"
                    .to_owned()
            }
            (_, Some(field)) => format!("another host in the URL, or a certificate in `{field}`"),
            (_, None) => "another host in the URL, or a client certificate".to_owned(),
        };
        format!("{ciphers}, and it may need {others}")
    }

    fn trust_remedy(self) -> String {
        match self.fields.ca_cert() {
            // Also suggest SSL_CERT_FILE, because some database drivers do not forward TLS options.
            Some(field) if matches!(self.fields, TlsFields::Socket) => format!(
                "put it or its authority into the option `{field}`, or into the gateway's SSL_CERT_FILE"
            ),
            Some(field) => format!("put it or its authority into `{field}`"),
            None => "add it or its authority to the certificates of the system (or of SSL_CERT_FILE), and restart the gateway".to_owned(),
        }
    }

    fn name_remedy(self) -> &'static str {
        match self.fields {
            TlsFields::Service => "set `tls.server_name` to a name in the certificate",
            TlsFields::Socket => "connect to a name in the certificate, or set `servername` to one",
            _ => "use one of the certificate's names in the URL",
        }
    }

    fn client_cert_remedy(self) -> String {
        match self.fields.client_cert() {
            Some(field) => format!("set `{field}` and its key to one that the upstream trusts"),
            None => "this client cannot send one, so reach the upstream through a service with `tls.client_cert`".to_owned(),
        }
    }
}

/// Formats up to `MAX_NAMES` of a certificate's names, which webpki reports as
/// `DnsName("shop.test")` or `IpAddress(10.0.0.7)`.
fn list_names(presented: &[String]) -> String {
    let mut names = Vec::new();
    for written in presented.iter().take(MAX_NAMES) {
        let Some((_, name)) = written.split_once('(') else {
            names.push("a name that is not a host".to_owned());
            continue;
        };
        let name = name.trim_end_matches(')').trim_matches('"');
        let printable = name.chars().filter(char::is_ascii_graphic);
        let name: String = printable.take(MAX_NAME_LENGTH).collect();
        names.push(format!("`{name}`"));
    }
    if presented.len() > MAX_NAMES {
        names.push(format!("{} more", presented.len() - MAX_NAMES));
    }
    names.join(", ")
}

fn date(time: UnixTime) -> String {
    let seconds = time.as_secs().min(MAX_TIMESTAMP);
    httpdate::fmt_http_date(UNIX_EPOCH + Duration::from_secs(seconds))
}
