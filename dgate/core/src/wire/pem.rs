//! Reads certificates and keys in PEM format ([RFC 7468](https://www.rfc-editor.org/rfc/rfc7468)).
//!
//! Such files are often joined with `cat`, edited on Windows, or copied through environment
//! variables and YAML. The reader therefore accepts a byte order mark, blocks without a line break
//! between them, and missing or additional spaces. Anything unreadable is an error, because an
//! incomplete chain works in some browsers and not in others.
//!
//! ```
//! use dgate_core::pem;
//! let error = pem::certificates(b"-----BEGIN CERTIFICATE-----\nMII").unwrap_err();
//! assert_eq!(error.to_string(), "has an unterminated block: `-----END CERTIFICATE-----` is missing");
//! ```

use rustls::RootCertStore;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, SubjectPublicKeyInfoDer};
use rustls::server::ParsedCertificate;

/// The error returned when PEM data cannot be parsed. The message is worded to follow a field or
/// file name, and never contains key material.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum PemError {
    /// The input contains no certificate.
    #[error("contains no PEM certificate: expected `-----BEGIN CERTIFICATE-----`")]
    NoCertificate,
    /// The input contains no private key.
    #[error("contains no PEM private key: expected `-----BEGIN PRIVATE KEY-----`")]
    NoKey,
    /// The input does not contain exactly one public key.
    #[error("must contain exactly one PEM public key, starting with `-----BEGIN PUBLIC KEY-----`")]
    NoPublicKey,
    /// The input contains a private key where a public key was expected.
    #[error("holds a private key instead of a public key")]
    Private,
    /// The key is encrypted.
    #[error(
        "holds an encrypted private key: remove the password with `openssl pkey -in OLD -out NEW`"
    )]
    Encrypted,
    /// A PEM block is missing its `END` line.
    #[error("has an unterminated block: `-----END {0}-----` is missing")]
    NoEnd(String),
    /// A PEM block contains invalid base64.
    #[error("has a `{0}` block with invalid base64")]
    Damaged(String),
}

/// Parses all certificates in the PEM data, in order. The result is never empty.
///
/// # Errors
/// Fails if the input contains no certificate, or a malformed one.
pub fn certificates(text: &[u8]) -> Result<Vec<CertificateDer<'static>>, PemError> {
    let mut found = Vec::new();
    for block in blocks(text)? {
        match &*block.label {
            "CERTIFICATE" | "X509 CERTIFICATE" => found.push(block.read("CERTIFICATE")?),
            "TRUSTED CERTIFICATE" => {
                // OpenSSL appends trust settings to the certificate.
                let with_trust_settings: CertificateDer<'_> = block.read("CERTIFICATE")?;
                found.push(first_element(&with_trust_settings).to_vec().into());
            }
            _ => {}
        }
    }
    if found.is_empty() {
        Err(PemError::NoCertificate)
    } else {
        Ok(found)
    }
}

/// Parses the first private key in the PEM data, ignoring any certificates.
///
/// # Errors
/// Fails if the input contains no readable private key.
pub fn private_key(text: &[u8]) -> Result<PrivateKeyDer<'static>, PemError> {
    let mut error = PemError::NoKey;
    for block in blocks(text)? {
        match &*block.label {
            "PRIVATE KEY" | "RSA PRIVATE KEY" | "EC PRIVATE KEY" => {
                // The header of RFC 1421 §4.6.1.1, which OpenSSL writes.
                if !block.body.contains("ENCRYPTED") {
                    return block.read(&block.label);
                }
                error = PemError::Encrypted;
            }
            "ENCRYPTED PRIVATE KEY" => error = PemError::Encrypted,
            _ => {}
        }
    }
    Err(error)
}

/// Reads a public key: `PUBLIC KEY` (X.509), `RSA PUBLIC KEY` (PKCS #1), or the key of the first
/// certificate. Returns it in DER.
///
/// # Errors
/// Fails if the input contains no public key, several public keys, or a private key.
pub fn public_key(text: &[u8]) -> Result<Vec<u8>, PemError> {
    let blocks = blocks(text)?;
    if blocks.iter().any(|b| b.label.ends_with("PRIVATE KEY")) {
        return Err(PemError::Private);
    }
    let mut keys = blocks
        .iter()
        .filter(|b| matches!(&*b.label, "PUBLIC KEY" | "RSA PUBLIC KEY"));
    match (keys.next(), keys.next()) {
        (Some(one), None) => {
            let der: SubjectPublicKeyInfoDer<'_> = one.read("PUBLIC KEY")?;
            Ok(der.to_vec())
        }
        (None, _) => {
            let chain = certificates(text).map_err(|_| PemError::NoPublicKey)?;
            let leaf = ParsedCertificate::try_from(&chain[0]);
            let leaf = leaf.map_err(|_| PemError::NoPublicKey)?;
            Ok(leaf.subject_public_key_info().to_vec())
        }
        _ => Err(PemError::NoPublicKey),
    }
}

/// Returns whether a certificate matches one of the trusted roots by subject and public key.
pub fn is_root(certificate: &CertificateDer<'_>, roots: &RootCertStore) -> bool {
    let mut candidate = RootCertStore::empty();
    let is_valid = candidate.add(certificate.clone().into_owned()).is_ok();
    is_valid
        && roots
            .roots
            .iter()
            .any(|root| candidate.roots.contains(root))
}

/// The text from `BEGIN` to `END`.
struct Block {
    label: String,
    body: String,
}

impl Block {
    fn read<T: PemObject>(&self, label: &str) -> Result<T, PemError> {
        // Remove all whitespace, because line breaks and indentation are insignificant.
        let body: String = self.body.split_ascii_whitespace().collect();
        let text = format!("-----BEGIN {label}-----\n{body}\n-----END {label}-----\n");
        T::from_pem_slice(text.as_bytes()).map_err(|_| PemError::Damaged(self.label.clone()))
    }
}

fn blocks(text: &[u8]) -> Result<Vec<Block>, PemError> {
    const DASHES: &str = "-----";
    // A byte order mark selects UTF-16, which Windows PowerShell writes.
    let (text, _, _) = encoding_rs::UTF_8.decode(text);
    let mut rest = &*text;
    let mut blocks = Vec::new();
    while let Some((_, after_begin)) = rest.split_once("-----BEGIN ") {
        let has_valid_label = |(label, _): &(&str, &str)| {
            let label = label.as_bytes();
            label.len() < 64
                && label
                    .iter()
                    .all(|b| matches!(b, b' ' | b'A'..=b'Z' | b'0'..=b'9'))
        };
        // An invalid label could contain key material, so the error omits it.
        let Some((label, after)) = after_begin.split_once(DASHES).filter(has_valid_label) else {
            return Err(PemError::NoEnd("…".to_owned()));
        };
        let end = format!("-----END {label}-----");
        let Some((body, after)) = after.split_once(&end) else {
            return Err(PemError::NoEnd(label.to_owned()));
        };
        blocks.push(Block {
            label: label.trim().to_owned(),
            body: body.to_owned(),
        });
        rest = after;
    }
    Ok(blocks)
}

/// The first element of a DER value (X.690 §8.1), or the whole value if it has no such structure.
fn first_element(der: &[u8]) -> &[u8] {
    let length = match der {
        [_, short @ 0..=0x7f, ..] => 2 + usize::from(*short),
        [_, long, rest @ ..] => {
            let count = usize::from(*long & 0x7f);
            match rest.get(..count) {
                Some(digits) if count <= 4 => digits
                    .iter()
                    .fold(0, |n, d| n << 8 | usize::from(*d))
                    .saturating_add(2 + count),
                _ => der.len(),
            }
        }
        _ => der.len(),
    };
    der.get(..length).unwrap_or(der)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A block with this base64 content.
    fn block(label: &str, base64: &str) -> String {
        format!("-----BEGIN {label}-----\n{base64}\n-----END {label}-----")
    }

    fn read(text: &[u8]) -> Vec<Vec<u8>> {
        let found = certificates(text).expect("certificates");
        found.iter().map(|c| c.to_vec()).collect()
    }

    #[test]
    fn reads_chains_whatever_the_layout_of_their_blocks() {
        let one = block("CERTIFICATE", "b25l");
        let two = block("CERTIFICATE", "dHdv");
        let utf16 = |text: String| -> Vec<u8> {
            let units = std::iter::once(0xfeff).chain(text.encode_utf16());
            units.flat_map(u16::to_le_bytes).collect()
        };
        for text in [
            format!("{one}\n{two}\n").into_bytes(),
            format!("{one}{two}").into_bytes(),
            format!("\u{feff}{one}\r\n{two}").into_bytes(),
            format!("{one}\n{two}").replace('\n', "\n    ").into_bytes(),
            format!("{one} {two}").replace('\n', " ").into_bytes(),
            format!("subject=CN = one\n{one}\n# comment\n{two}").into_bytes(),
            utf16(format!("{one}\r\n{two}\r\n")),
        ] {
            let shown = String::from_utf8_lossy(&text).into_owned();
            assert_eq!(read(&text), [b"one", b"two"], "{shown}");
        }
    }

    #[test]
    fn rejects_incomplete_and_damaged_blocks() {
        let one = block("CERTIFICATE", "b25l");
        let error = |text: String| certificates(text.as_bytes()).expect_err("an error");
        let cut = format!("{one}\n-----BEGIN CERTIFICATE-----\ndHdv");
        assert_eq!(error(cut), PemError::NoEnd("CERTIFICATE".to_owned()));
        let damaged = format!("{one}\n{}", block("CERTIFICATE", "dH!v"));
        assert_eq!(error(damaged), PemError::Damaged("CERTIFICATE".to_owned()));
        assert_eq!(error("none".to_owned()), PemError::NoCertificate);
    }

    #[test]
    fn ignores_trust_settings_that_openssl_appends() {
        // Two sequences of one byte each.
        let text = block("TRUSTED CERTIFICATE", "MAEBMAEC");
        assert_eq!(read(text.as_bytes()), [[0x30, 1, 1]]);
    }

    #[test]
    fn finds_private_keys_and_reports_encrypted_ones() {
        let certificate = block("CERTIFICATE", "b25l");
        let key = block("EC PRIVATE KEY", "a2V5");
        let both = private_key(format!("\u{feff}{certificate}{key}").as_bytes());
        assert_eq!(both.expect("a key").secret_der(), b"key");
        let header = "Proc-Type: 4,ENCRYPTED\nDEK-Info: AES-256-CBC,00\n\na2V5";
        for text in [
            block("ENCRYPTED PRIVATE KEY", "a2V5"),
            block("RSA PRIVATE KEY", header),
        ] {
            assert_eq!(private_key(text.as_bytes()), Err(PemError::Encrypted));
        }
        assert_eq!(private_key(certificate.as_bytes()), Err(PemError::NoKey));
    }
}
