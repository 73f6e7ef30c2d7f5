//! Converts transport errors to failures that suggest what to check and state whether a change may
//! have been applied.

use std::io;

use super::failure::{Failure, UNCONFIRMED, UNCONFIRMED_HINT};
use dgate_api::line::RequestLine;

/// Builds the failure for a request to the Admin API at `base` that received no response.
pub(super) fn unreachable(base: &str, line: &RequestLine, error: &ureq::Error) -> Failure {
    let hint = match (tls_error(error), error) {
        (Some(tls), _) => tls_hint(tls),
        (None, ureq::Error::Timeout(_)) => {
            "the server accepts connections but does not respond: is it the Admin API?"
        }
        // A TLS server closes a connection that starts with plain HTTP.
        (None, ureq::Error::Protocol(_)) if base.starts_with("http:") => {
            "does it speak HTTPS? try https://"
        }
        (None, ureq::Error::Io(io)) if base.starts_with("http:") && is_disconnect(io.kind()) => {
            "does it speak HTTPS? try https://"
        }
        _ => {
            "is `dgate serve` running there? --admin or DGATE_ADMIN_API sets the address of its Admin API"
        }
    };
    let (code, hint) = if line.is_write() && may_have_arrived(error) {
        (UNCONFIRMED, format!("{hint}; {UNCONFIRMED_HINT}"))
    } else {
        ("unreachable", hint.to_owned())
    };
    let cause = match error {
        ureq::Error::Io(io) => io.to_string(),
        other => other.to_string(),
    };
    Failure::new(
        format_args!("{} {base}{}", line.method, line.path),
        cause,
        hint,
    )
    .with_code(code)
}

/// Whether a failed request may have reached the server.
fn may_have_arrived(error: &ureq::Error) -> bool {
    use ureq::Timeout::{Connect, Resolve};
    match error {
        ureq::Error::Io(io) => tls_error(error).is_none() && is_disconnect(io.kind()),
        ureq::Error::Timeout(step) => !matches!(step, Connect | Resolve),
        ureq::Error::Protocol(_) | ureq::Error::BodyStalled => true,
        _ => false,
    }
}

fn is_disconnect(kind: io::ErrorKind) -> bool {
    use io::ErrorKind::{BrokenPipe, ConnectionAborted, ConnectionReset, UnexpectedEof};
    matches!(
        kind,
        BrokenPipe | ConnectionAborted | ConnectionReset | UnexpectedEof
    )
}

fn tls_error(error: &ureq::Error) -> Option<&rustls::Error> {
    match error {
        ureq::Error::Rustls(error) => Some(error),
        ureq::Error::Io(io) => io.get_ref()?.downcast_ref(),
        _ => None,
    }
}

/// The hint for a failed TLS handshake.
fn tls_hint(error: &rustls::Error) -> &'static str {
    use rustls::{CertificateError, Error};
    match error {
        // rustls has no variant for this webpki error.
        Error::InvalidCertificate(CertificateError::Other(other))
            if format!("{other:?}").contains("CaUsedAsEndEntity") =>
        {
            "the Admin API's certificate belongs to an authority (CA:TRUE), not to a server: create one with \
             `openssl req -x509 … -addext basicConstraints=critical,CA:FALSE`, see docs/reference/admin-api.md"
        }
        Error::InvalidCertificate(
            CertificateError::UnknownIssuer | CertificateError::BadSignature,
        ) => "--ca-cert FILE trusts a private authority or a self-signed certificate",
        Error::InvalidCertificate(
            CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. },
        ) => {
            "the Admin API's certificate is for other names: use one of them in --admin, or make one whose \
             subjectAltName has this one"
        }
        Error::InvalidCertificate(
            CertificateError::Expired | CertificateError::ExpiredContext { .. },
        ) => "the Admin API's certificate has expired: renew it and start the gateway again",
        Error::InvalidMessage(_) => "does it speak HTTPS? try http://",
        _ => "does it speak HTTPS? --ca-cert FILE trusts a private certificate authority",
    }
}
