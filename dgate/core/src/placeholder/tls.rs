//! Resolves the `client.tls.*` and `client.cert.*` placeholders.

use super::escape::RESERVED;
use crate::exchange::ClientTls;
use percent_encoding::utf8_percent_encode;

/// The number of bytes encoded by one 64-character PEM line.
const BYTES_PER_LINE: usize = 48;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum TlsField {
    Version,
    Cipher,
    ServerName,
    /// `SUCCESS` if the client sent a certificate, otherwise `NONE`. An invalid certificate fails
    /// the handshake, so it needs no status.
    Status,
    Subject,
    Issuer,
    Serial,
    Sha1,
    /// The PEM certificate, percent-encoded so that it is a valid header value.
    Pem,
}

impl TlsField {
    pub(super) fn is_about_certificate(self) -> bool {
        !matches!(self, Self::Version | Self::Cipher | Self::ServerName)
    }

    pub(super) fn value(self, tls: &ClientTls) -> Option<String> {
        let cert = tls.cert.as_ref();
        Some(match self {
            Self::Version => tls.version.to_owned(),
            Self::Cipher => tls.cipher.to_owned(),
            Self::ServerName => tls.sni.as_deref()?.to_owned(),
            Self::Status if cert.is_some() => "SUCCESS".to_owned(),
            Self::Status => "NONE".to_owned(),
            Self::Subject => cert?.subject.clone(),
            Self::Issuer => cert?.issuer.clone(),
            Self::Serial => cert?.serial.clone(),
            Self::Sha1 => cert?.sha1.clone(),
            Self::Pem => utf8_percent_encode(&pem(&cert?.der), RESERVED).to_string(),
        })
    }
}

fn pem(der: &[u8]) -> String {
    let mut text = String::from("-----BEGIN CERTIFICATE-----\n");
    for line in der.chunks(BYTES_PER_LINE) {
        data_encoding::BASE64.encode_append(line, &mut text);
        text.push('\n');
    }
    text + "-----END CERTIFICATE-----\n"
}
