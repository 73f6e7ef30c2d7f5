//! Searches the revision history for earlier removals of the credentials that a change would add.

use super::{ChangeRecord, Revision};
use crate::record::Record;
use crate::{Ledger, LedgerError, layout};
use dgate_core::consumer::Credential;
use dgate_model::resource::{Key, Spec};
use std::collections::BTreeMap;

/// Credentials that a change adds, by consumer.
pub type AddedCredentials = BTreeMap<Key, Vec<AddedCredential>>;

/// A credential that its consumer does not currently have.
pub struct AddedCredential {
    pub credential: Credential,
    /// The most recent removal, if the history contains one.
    pub removal: Option<CredentialRemoval>,
}

/// When and how a credential was removed.
#[derive(Clone, Copy)]
pub struct CredentialRemoval {
    pub revision: u64,
    /// Whether the credential was revoked individually, as opposed to its consumer being deleted or
    /// its list being replaced.
    pub is_revocation: bool,
}

/// The position of a change in the history.
struct ChangePosition {
    revision: u64,
    index: u32,
}

impl Ledger {
    /// Fills in each credential's `removal`. Reads at most about `max_bytes` of revisions, plus the
    /// same amount of change records.
    pub fn find_credential_removals(
        &self,
        added: &mut AddedCredentials,
        max_bytes: usize,
    ) -> Result<(), LedgerError> {
        let mut read_bytes = 0;
        for ChangePosition { revision, index } in self.consumer_changes(added, max_bytes)? {
            // A commit may have deleted the revision since it was read.
            let Some(bytes) = self.store.get(&layout::change(revision, index))? else {
                break;
            };
            let record = ChangeRecord::read(&bytes)?;
            let key = record.change.key;
            let is_revocation = !record.revoked.is_empty();
            let remaining = self.credentials_in(&key, record.after)?;
            let mut removed = self.credentials_in(&key, record.before)?;
            removed.retain(|credential| !remaining.contains(credential));
            for AddedCredential {
                credential,
                removal,
            } in added.get_mut(&key).into_iter().flatten()
            {
                // As in a rollback, a revocation also covers other secrets with the same username
                // or ID.
                let is_revoked =
                    is_revocation && removed.iter().any(|other| other.id() == credential.id());
                if is_revoked || removed.contains(credential) {
                    removal.get_or_insert(CredentialRemoval {
                        revision,
                        is_revocation,
                    });
                }
            }
            read_bytes += bytes.len();
            if read_bytes > max_bytes {
                break;
            }
        }
        Ok(())
    }

    /// The updates and deletions of these consumers, newest first.
    fn consumer_changes(
        &self,
        consumers: &AddedCredentials,
        max_bytes: usize,
    ) -> Result<Vec<ChangePosition>, LedgerError> {
        let mut positions = Vec::new();
        let mut read_bytes = 0;
        let mut visit = |_: &[u8], bytes: &[u8]| {
            if let Ok(Revision { id, changes, .. }) = serde_json::from_slice(bytes) {
                for (index, change) in (0..).zip(changes) {
                    if change.op != "create" && consumers.contains_key(&change.key) {
                        positions.push(ChangePosition {
                            revision: id,
                            index,
                        });
                    }
                }
            }
            read_bytes += bytes.len();
            read_bytes <= max_bytes
        };
        let end = layout::revisions_end();
        self.store
            .scan_back(&layout::revision(0), Some(&end), &mut visit)?;
        Ok(positions)
    }

    fn credentials_in(
        &self,
        key: &Key,
        record: Option<Record>,
    ) -> Result<Vec<Credential>, LedgerError> {
        let spec = record.map(|record| self.spec(key, record)).transpose()?;
        let Some(Spec::Consumer(consumer)) = spec else {
            return Ok(Vec::new());
        };
        Ok(consumer.credentials.unwrap_or_default())
    }
}
