//! The built-in local certificate authority (CA). It signs certificates for names that the
//! configured CA cannot certify, such as `localhost`.

use super::Acme;
use super::failure::Failure;
use super::records::{Certificate, LOCAL};
use data_encoding::HEXLOWER;
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa,
    Issuer, KeyPair, KeyUsagePurpose, SerialNumber,
};
use sha2::{Digest, Sha256};
use std::sync::Arc;
use time::Duration;
use tokio::sync::Mutex;

/// Apple's systems reject server certificates that are valid for more than 825 days.
const LIFETIME: Duration = Duration::days(820);
const ROOT_LIFETIME: Duration = Duration::days(20 * 365);
/// The record ID of the root certificate. The space prevents a collision with host names.
pub(super) const ROOT_ID: &str = "local authority";

/// Ensures that concurrent issuances create only one root, even across a reload.
static ROOT_LOCK: Mutex<()> = Mutex::const_new(());

impl Acme {
    /// Returns the local root certificate as PEM, or `None` before the first local certificate is
    /// issued.
    pub fn local_root(&self) -> Option<String> {
        Some(self.records.certificates.get(ROOT_ID)?.chain.clone())
    }

    /// Issues a local certificate. The certificate for `localhost` also covers the loopback
    /// addresses.
    pub(super) async fn issue_local(&self, name: &str) -> Result<Certificate, Failure> {
        let root = self.root().await?;
        sign(name, &root).map_err(failure)
    }

    /// Returns whether a local certificate must be replaced, because it or its root was made while
    /// the clock was ahead, or because a restore or rotation has replaced the root.
    /// Self-signed certificates from earlier releases have no root and are kept, because clients
    /// already trust them.
    pub(super) fn needs_local_replacement(&self, certificate: &Certificate) -> bool {
        if !certificate.is_local() || certificate.chain.matches("BEGIN CERTIFICATE").count() < 2 {
            return false;
        }
        let root = self.records.certificates.get(ROOT_ID);
        is_not_yet_valid(certificate)
            || root.is_some_and(|root| {
                is_not_yet_valid(&root) || !certificate.chain.ends_with(&root.chain)
            })
    }

    /// Returns the stored root, creating a new one if it is missing or would expire before a newly
    /// issued certificate. A root that is not yet valid is issued again with the same key, so that
    /// clients keep trusting it if the current time is the wrong one.
    async fn root(&self) -> Result<Arc<Certificate>, Failure> {
        let _lock = ROOT_LOCK.lock().await;
        let certificates = &self.records.certificates;
        let needed_until = dgate_control::clock::now() + LIFETIME;
        let stored = certificates.get(ROOT_ID).filter(|root| {
            root.cert_info()
                .is_some_and(|cert_info| cert_info.not_after > needed_until)
        });
        let key = match stored {
            Some(root) if is_not_yet_valid(&root) => KeyPair::from_pem(&root.key),
            Some(root) => return Ok(root),
            None => KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256),
        };
        let root = make_root(&key.map_err(failure)?).map_err(failure)?;
        let write_result = certificates
            .put_hidden_until_durable(ROOT_ID, &root, None)
            .await;
        write_result.map_err(Failure::from_storage_error)?;
        Ok(Arc::new(root))
    }
}

fn failure(error: rcgen::Error) -> Failure {
    Failure::rejected(format!("cannot issue a local certificate: {error}"))
}

fn is_not_yet_valid(certificate: &Certificate) -> bool {
    let cert_info = certificate.cert_info();
    cert_info.is_some_and(|cert_info| cert_info.not_before > dgate_control::clock::now())
}

fn make_root(key: &KeyPair) -> Result<Certificate, rcgen::Error> {
    // Trust stores look up roots by subject, so each gateway needs a unique subject.
    let key_fingerprint = HEXLOWER.encode(&Sha256::digest(key.public_key_raw())[..4]);
    let mut params = parameters(
        Vec::new(),
        &format!("DGate local authority {key_fingerprint}"),
        ROOT_LIFETIME,
    )?;
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    // The default serial number depends only on the key, and Firefox rejects a repeated one.
    let serial = params.not_before.unix_timestamp().unsigned_abs();
    params.serial_number = Some(SerialNumber::from(serial));
    let pem = params.self_signed(key)?.pem();
    Ok(Certificate::new(pem, key.serialize_pem(), LOCAL))
}

fn sign(name: &str, root: &Certificate) -> Result<Certificate, rcgen::Error> {
    let mut names = vec![name.to_owned()];
    if name == "localhost" {
        names.extend(["127.0.0.1", "::1"].map(str::to_owned));
    }
    let mut params = parameters(names, &format!("DGate local {name}"), LIFETIME)?;
    params.is_ca = IsCa::ExplicitNoCa;
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    params.use_authority_key_identifier_extension = true;
    let issuer = Issuer::from_ca_cert_pem(&root.chain, KeyPair::from_pem(&root.key)?)?;
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
    // Including the root lets clients use any printed chain as a CA file.
    let chain = params.signed_by(&key, &issuer)?.pem() + &root.chain;
    Ok(Certificate::new(chain, key.serialize_pem(), LOCAL))
}

fn parameters(
    names: Vec<String>,
    subject: &str,
    lifetime: Duration,
) -> Result<CertificateParams, rcgen::Error> {
    let mut params = CertificateParams::new(names)?;
    params.distinguished_name = DistinguishedName::new();
    // Common names are limited to 64 characters.
    let subject: String = subject.chars().take(64).collect();
    params.distinguished_name.push(DnType::CommonName, subject);
    params.not_before = dgate_control::clock::now() - Duration::HOUR;
    params.not_after = params.not_before + lifetime;
    Ok(params)
}
