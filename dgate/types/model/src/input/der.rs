//! Detects binary certificate and key formats from their first bytes, so that errors can explain
//! how to convert them to PEM.

const SEQUENCE: u8 = 0x30;
const INTEGER: u8 = 0x02;
const OBJECT_ID: u8 = 0x06;
/// The OID prefix of the PKCS standards. PKCS #5 and #12 OIDs identify a key's encryption scheme.
const PKCS: [u8; 7] = [0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 0x01];

const PKCS12: &str = "the file is PKCS #12 (.pfx, .p12): convert it to PEM with \
    `openssl pkcs12 -in FILE -nokeys -out cert.pem` and `openssl pkcs12 -in FILE -nocerts -nodes -out key.pem`, \
    and add `-legacy` for an old file";
const PKCS7: &str = "the file is PKCS #7 (.p7b): convert it to PEM with \
    `openssl pkcs7 -inform der -in FILE -print_certs -out cert.pem`";
const CERTIFICATE: &str = "the file is a certificate in DER: convert it to PEM with \
    `openssl x509 -inform der -in FILE -out cert.pem`";
const PRIVATE_KEY: &str = "the file is a private key in DER: convert it to PEM with \
    `openssl pkey -inform der -in FILE -out key.pem`";
const PUBLIC_KEY: &str = "the file is a public key in DER: convert it to PEM with \
    `openssl pkey -pubin -inform der -in FILE -out key.pem`";

/// Returns a message with the detected format and its conversion command, or `None` for
/// unrecognized data.
pub(super) fn conversion_advice(bytes: &[u8]) -> Option<&'static str> {
    let content = sequence_content(bytes)?;
    match content {
        // The first field is a version number: 3 for PKCS #12, and 0 or 1 for private keys.
        [INTEGER, 1, 3, ..] => return Some(PKCS12),
        [INTEGER, 1, 0 | 1, ..] => return Some(PRIVATE_KEY),
        [OBJECT_ID, 9, id @ ..] if id.starts_with(&PKCS) => return Some(PKCS7),
        _ => {}
    }
    match sequence_content(content)? {
        [OBJECT_ID, _, id @ ..] => match id.strip_prefix(&PKCS) {
            Some([5 | 12, ..]) => Some(PRIVATE_KEY),
            _ => Some(PUBLIC_KEY),
        },
        // A certificate starts with its version (tag `0xa0`) or, in X.509 v1, with its serial
        // number.
        [0xa0, 3, INTEGER, ..] | [INTEGER, ..] => Some(CERTIFICATE),
        _ => None,
    }
}

/// The bytes after the tag and the length of a sequence (X.690 §8.1).
fn sequence_content(bytes: &[u8]) -> Option<&[u8]> {
    match bytes {
        [SEQUENCE, 0..=0x7f, content @ ..] => Some(content),
        [SEQUENCE, first @ 0x80..=0x84, rest @ ..] => rest.get(usize::from(first - 0x80)..),
        _ => None,
    }
}
