//! Loads and stores certificates by host name.
//!
//! When a different certificate authority (CA) issues a replacement, the old certificate is kept as
//! a spare. Switching back from a staging CA therefore needs no new order.

use super::Acme;
use super::names::ManagedName;
use super::records::{Certificate, LOCAL};
use data_encoding::HEXLOWER;
use dgate_core::BoxError;
use dgate_model::resource::rfc3339;
use sha2::{Digest, Sha256};
use std::sync::Arc;

const LOG_TARGET: &str = "dgate::acme::supervisor";

/// How long obsolete records are retained, in case their name is configured again.
pub(super) const RETENTION: time::Duration = time::Duration::days(30);

impl Acme {
    /// Returns the directory URL of the CA that should issue a name's certificate, or `LOCAL`.
    pub(super) fn directory_for(&self, managed_name: &ManagedName) -> &str {
        if managed_name.local {
            LOCAL
        } else {
            self.settings.config.url()
        }
    }

    /// Returns a name's certificate. Another CA's certificate is used until the configured CA has
    /// issued one.
    pub(super) fn certificate(
        &self,
        name: &str,
        managed_name: &ManagedName,
    ) -> Option<Arc<Certificate>> {
        let directory = self.directory_for(managed_name);
        let latest = self.records.certificates.get(name);
        if latest
            .as_ref()
            .is_some_and(|latest| latest.directory == directory)
        {
            return latest;
        }
        self.records
            .certificates
            .get(&spare_id(name, directory))
            .or(latest)
    }

    /// Stores a new certificate and clears the name's failure record.
    pub(super) async fn store(
        &self,
        name: &str,
        certificate: &Certificate,
    ) -> Result<(), BoxError> {
        let certificates = &self.records.certificates;
        let cert_info = certificate
            .cert_info()
            .ok_or("the certificate is invalid")?;
        if let Some(old) = certificates.get(name)
            && old.directory != certificate.directory
            && let Some(old_cert_info) = old.cert_info().filter(|cert_info| cert_info.is_current())
        {
            let id = spare_id(name, &old.directory);
            certificates
                .put(&id, &old, Some(old_cert_info.not_after))
                .await?;
        }
        // Do not serve the certificate until it is durable.
        certificates
            .put_hidden_until_durable(
                name,
                certificate,
                cert_info.not_after.checked_add(RETENTION),
            )
            .await?;
        self.records.changed.notify_one();
        let issuer = &cert_info.issuer;
        let not_after = rfc3339(cert_info.not_after);
        if certificate.is_local() {
            tracing::info!(target: LOG_TARGET, name, not_after, "made a local certificate");
        } else {
            tracing::info!(target: LOG_TARGET, name, issuer, not_after, "got a certificate");
        }
        self.records.failures.delete(name).await
    }
}

/// Returns the record ID of a spare certificate. The space prevents a collision with host names.
fn spare_id(name: &str, directory: &str) -> String {
    let digest = Sha256::digest(format!("{name} {directory}"));
    format!("spare {}", HEXLOWER.encode(&digest[..16]))
}
