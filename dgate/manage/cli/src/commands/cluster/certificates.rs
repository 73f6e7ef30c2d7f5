//! Generates a CA and node certificates for a cluster's mutual TLS, without requiring OpenSSL.

use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose,
};
use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

/// The validity period of CA and node certificates.
const VALIDITY_YEARS: i32 = 10;

/// Creates `ca.pem` and `ca.key` in a folder, and returns their paths, one per line.
pub(super) fn create_ca(dir: &Path) -> io::Result<String> {
    fs::create_dir_all(dir)?;
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).map_err(io::Error::other)?;
    let mut params = params(Vec::new(), "dgate cluster")?;
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    let cert = params.self_signed(&key).map_err(io::Error::other)?;
    write_pair(dir, "ca", &cert.pem(), &key)
}

/// Creates a node certificate for `addresses`, signed by the CA in `dir`.
pub(super) fn node(dir: &Path, addresses: &[String]) -> io::Result<String> {
    let has_port = |name: &&String| name.parse::<std::net::IpAddr>().is_err() && name.contains(':');
    if let Some(name) = addresses.iter().find(has_port) {
        return Err(io::Error::other(format!(
            "{name}: expected an address without a port"
        )));
    }
    let read = |name: &str| {
        let path = dir.join(name);
        dgate_model::config::text::read(&path)
            .map_err(|e| io::Error::new(e.kind(), format!("{}: {e}", path.display())))
    };
    let ca_key = KeyPair::from_pem(&read("ca.key")?).map_err(io::Error::other)?;
    let issuer = Issuer::from_ca_cert_pem(&read("ca.pem")?, ca_key).map_err(io::Error::other)?;
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).map_err(io::Error::other)?;
    let mut params = params(addresses.to_vec(), &addresses[0])?;
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages = vec![
        ExtendedKeyUsagePurpose::ServerAuth,
        ExtendedKeyUsagePurpose::ClientAuth,
    ];
    let cert = params.signed_by(&key, &issuer).map_err(io::Error::other)?;
    let name = format!("node-{}", addresses[0].replace([':', '/'], "-"));
    write_pair(dir, &name, &cert.pem(), &key)
}

fn params(names: Vec<String>, common: &str) -> io::Result<CertificateParams> {
    let mut params = CertificateParams::new(names).map_err(io::Error::other)?;
    params.distinguished_name.push(DnType::CommonName, common);
    let now = time::OffsetDateTime::now_utc();
    // Allow for clock skew between nodes.
    params.not_before = now - time::Duration::days(1);
    params.not_after = now
        .replace_year(now.year() + VALIDITY_YEARS)
        .unwrap_or(now + time::Duration::days(3650));
    Ok(params)
}

/// Writes a certificate and its key. Existing files are never overwritten, because other nodes may
/// rely on them.
fn write_pair(dir: &Path, name: &str, cert: &str, key: &KeyPair) -> io::Result<String> {
    let mut names = String::new();
    for (kind, text, mode) in [
        ("key", key.serialize_pem(), 0o600),
        ("pem", cert.to_owned(), 0o644),
    ] {
        let path = dir.join(format!("{name}.{kind}"));
        let file = OpenOptions::new()
            .write(true)
            .create_new(true)
            .mode(mode)
            .open(&path);
        let mut file =
            file.map_err(|e| io::Error::new(e.kind(), format!("{}: {e}", path.display())))?;
        file.write_all(text.as_bytes())?;
        names += &format!("{}\n", path.display());
    }
    Ok(names)
}
