//! Filters the ACME records in a backup, so that a restore does not overwrite a newer certificate,
//! the local root that clients trust, or an account referenced by CAA records.

use super::local::ROOT_ID;
use super::records::{ACCOUNTS, CERTIFICATES, Certificate};
use dgate_control::{Ledger, LedgerError};
use dgate_model::config::AcmeConfig;
use dgate_model::resource::{Bundle, Document, PLUGIN_RECORDS, Spec};
use serde::Deserialize;

/// How the gateway being restored relates to the backup.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum RestoreTarget {
    /// The gateway that created the backup.
    Same,
    /// A fresh replacement gateway. It generates a root at startup, but clients trust the root in
    /// the backup.
    New,
    /// A different gateway that already has its own clients.
    InUse,
}

impl RestoreTarget {
    /// Removes the records from `bundle` that must not overwrite the gateway's records.
    ///
    /// # Errors
    /// The store cannot be read.
    pub fn remove_protected_records(
        self,
        ledger: &Ledger,
        bundle: Bundle,
    ) -> Result<Bundle, LedgerError> {
        let mut restored = Bundle::with_capacity(bundle.len());
        for (spec, pointer) in bundle {
            let is_protected = if let Some(account) = record(&spec, ACCOUNTS) {
                self == Self::InUse && ledger.plugin_record(ACCOUNTS, &account.id)?.is_some()
            } else if let Some(certificate) = record(&spec, CERTIFICATES) {
                self.skips_certificate(ledger, certificate)?
            } else {
                false
            };
            if !is_protected {
                restored.push((spec, pointer));
            }
        }
        Ok(restored)
    }

    /// Returns a warning that states which local root is kept, if another gateway's backup contains
    /// a different root.
    ///
    /// # Errors
    /// The store cannot be read.
    pub fn root_warning(
        self,
        ledger: &Ledger,
        bundle: &Bundle,
    ) -> Result<Option<&'static str>, LedgerError> {
        let mut certificates = bundle
            .iter()
            .filter_map(|(spec, _)| record(spec, CERTIFICATES));
        let Some(restored) = certificates.find(|document| document.id == ROOT_ID) else {
            return Ok(None);
        };
        let stored = ledger.plugin_record(CERTIFICATES, ROOT_ID)?;
        if stored.is_none_or(|stored| stored.data == restored.data) {
            return Ok(None);
        }
        Ok(match self {
            Self::Same => None,
            Self::New => Some(
                "it replaces the root that this new gateway generated: clients that trust the backed-up gateway need no change",
            ),
            Self::InUse => Some(
                "not restored, because this gateway is in use and keeps its own: clients of the backed-up gateway must trust this one",
            ),
        })
    }

    fn skips_certificate(self, ledger: &Ledger, document: &Document) -> Result<bool, LedgerError> {
        let Ok(restored) = Certificate::deserialize(&document.data) else {
            return Ok(false);
        };
        let stored = ledger.plugin_record(CERTIFICATES, &document.id)?;
        if self == Self::InUse && restored.is_local() {
            // The gateway reissues local certificates from its own root.
            return Ok(stored.is_some() || ledger.plugin_record(CERTIFICATES, ROOT_ID)?.is_some());
        }
        let Some(Ok(stored)) = stored.map(|record| Certificate::deserialize(&record.data)) else {
            return Ok(false);
        };
        if stored.is_local() && self != Self::Same {
            return Ok(false);
        }
        // A staging certificate never takes precedence over a production one.
        if AcmeConfig::is_staging(&stored.directory) && !AcmeConfig::is_staging(&restored.directory)
        {
            return Ok(false);
        }
        Ok(stored.obtained > restored.obtained)
    }
}

fn record<'a>(spec: &'a Spec, collection: &str) -> Option<&'a Document> {
    let Spec::Document(document) = spec else {
        return None;
    };
    (document.namespace == PLUGIN_RECORDS && document.collection == collection)
        .then_some(&**document)
}
