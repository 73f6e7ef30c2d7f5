//! Converts an X.509 certificate to the fields that Node's `getPeerCertificate` returns.

use aws_lc_rs::digest;
use data_encoding::{BASE64, HEXUPPER};
use serde_json::{Map, Value, json};
use std::net::IpAddr;
use x509_parser::objects::{oid_registry, oid2abbrev};
use x509_parser::prelude::{ASN1Time, FromDer, GeneralName, X509Certificate, X509Name};

/// Converts a DER certificate to JSON, with `pubkey` in base64. Returns only the fingerprints if
/// parsing fails.
pub(super) fn describe(der: &[u8]) -> Value {
    let mut fields = json!({
        "fingerprint": fingerprint(&digest::SHA1_FOR_LEGACY_USE_ONLY, der),
        "fingerprint256": fingerprint(&digest::SHA256, der),
        "fingerprint512": fingerprint(&digest::SHA512, der),
    });
    let Ok((_, certificate)) = X509Certificate::from_der(der) else {
        return fields;
    };
    fields["subject"] = attributes(certificate.subject());
    fields["issuer"] = attributes(certificate.issuer());
    fields["ca"] = certificate.is_ca().into();
    fields["valid_from"] = date(certificate.validity().not_before).into();
    fields["valid_to"] = date(certificate.validity().not_after).into();
    fields["serialNumber"] = HEXUPPER.encode(&certificate.serial.to_bytes_be()).into();
    fields["pubkey"] = BASE64.encode(public_key(&certificate)).into();
    if let Ok(Some(extension)) = certificate.subject_alternative_name() {
        let names = extension.value.general_names.iter();
        let names: Vec<_> = names.filter_map(alternative_name).collect();
        fields["subjectaltname"] = names.join(", ").into();
    }
    fields
}

/// Returns the public key as Node does: the point for an EC key, and the whole
/// `SubjectPublicKeyInfo` otherwise.
fn public_key<'a>(certificate: &'a X509Certificate<'_>) -> &'a [u8] {
    let info = certificate.public_key();
    match info.parsed() {
        Ok(x509_parser::public_key::PublicKey::EC(_)) => &info.subject_public_key.data,
        _ => info.raw,
    }
}

fn fingerprint(algorithm: &'static digest::Algorithm, der: &[u8]) -> String {
    let digest = digest::digest(algorithm, der);
    let bytes = digest.as_ref().iter().map(|byte| format!("{byte:02X}"));
    bytes.collect::<Vec<_>>().join(":")
}

/// Returns a distinguished name's attributes, such as `CN`. A repeated attribute becomes an array.
fn attributes(name: &X509Name<'_>) -> Value {
    let mut parts = Map::new();
    for attribute in name.iter_attributes() {
        let key = oid2abbrev(attribute.attr_type(), oid_registry());
        let (Ok(key), Ok(text)) = (key, attribute.as_str()) else {
            continue;
        };
        match parts.entry(key).or_insert(Value::Null) {
            Value::Array(values) => values.push(text.into()),
            first @ Value::String(_) => *first = json!([first.take(), text]),
            vacant => *vacant = text.into(),
        }
    }
    parts.into()
}

fn alternative_name(name: &GeneralName<'_>) -> Option<String> {
    let (kind, text) = match name {
        GeneralName::DNSName(text) => ("DNS", text),
        GeneralName::RFC822Name(text) => ("email", text),
        GeneralName::URI(text) => ("URI", text),
        GeneralName::IPAddress(bytes) => return Some(format!("IP Address:{}", address(bytes)?)),
        _ => return None,
    };
    // Escape special characters, so that a comma cannot be mistaken for a separator between names.
    if text.contains(|c: char| !c.is_ascii_graphic() || matches!(c, ',' | '"' | '\\')) {
        let quoted = Value::from(*text).to_string().replace(',', "\\u002c");
        return Some(format!("{kind}:{quoted}"));
    }
    Some(format!("{kind}:{text}"))
}

/// Formats an IP address like OpenSSL, which does not abbreviate IPv6.
fn address(bytes: &[u8]) -> Option<String> {
    if let Ok(v4) = <[u8; 4]>::try_from(bytes) {
        return Some(IpAddr::from(v4).to_string());
    }
    let v6 = std::net::Ipv6Addr::from(<[u8; 16]>::try_from(bytes).ok()?);
    Some(v6.segments().map(|group| format!("{group:X}")).join(":"))
}

/// Formats a time like OpenSSL: `Mar  5 10:00:00 2024 GMT`.
fn date(time: ASN1Time) -> String {
    let timestamp = jiff::Timestamp::from_second(time.timestamp());
    let timestamp = timestamp.unwrap_or(jiff::Timestamp::MAX);
    timestamp.strftime("%b %e %H:%M:%S %Y GMT").to_string()
}
