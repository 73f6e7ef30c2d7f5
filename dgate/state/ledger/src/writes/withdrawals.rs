//! Writes the [withdrawal records](crate::withdrawals) of consumers and credentials.

use super::Writes;
use crate::record::Versions;
use crate::withdrawals::{Withdrawal, ban_key, credential_warning, credentials_in, record_key};
use crate::{Change, Rejection};
use dgate_model::problem::Warning;
use dgate_model::resource::{Key, Kind, State};
use serde_json::json;

impl Writes<'_> {
    /// Records the consumers and credentials that a changeset removes from the state `before`.
    /// Returns a warning for each withdrawn credential that it adds again.
    pub(crate) fn record_withdrawals(
        &mut self,
        before: &State,
        changes: &[Change],
    ) -> Result<Vec<Warning>, Rejection> {
        let mut warnings = Vec::new();
        // Until the state is migrated, a replica may run release 3.5, which writes no records.
        if before.listed_order_since().is_none() {
            return Ok(warnings);
        }
        let after = self.state;
        let withdrawal = if self.entry.options.revoked.is_empty() {
            Withdrawal::Removed
        } else {
            Withdrawal::Revoked
        };
        let is_manual =
            self.entry.options.is_manual_consumer_write || withdrawal == Withdrawal::Revoked;
        let keys = changes.iter().map(|change| &change.key);
        for key in keys.filter(|key| key.kind == Kind::Consumer) {
            if after.get(key).is_none() {
                self.put_withdrawal(record_key(after, key, None), Withdrawal::Removed)?;
            }
            let old = credentials_in(before, key);
            let new = credentials_in(after, key);
            for removed in old.iter().filter(|credential| !new.contains(credential)) {
                self.put_withdrawal(record_key(after, key, Some(removed)), withdrawal)?;
                if is_manual {
                    for digest in before.possible_digests(key, removed) {
                        self.put_withdrawal(ban_key(after, key, &digest), withdrawal)?;
                    }
                }
            }
            for added in new.iter().filter(|credential| !old.contains(credential)) {
                let digest = after.declaration(&json!(added), None);
                self.delete_withdrawal(ban_key(after, key, &digest))?;
                if self.delete_withdrawal(record_key(after, key, Some(added)))? {
                    let outcome = "was withdrawn, and this change adds it again: if that is unintended, revoke it \
                         with `dgate credential remove`";
                    warnings.push(credential_warning(key, added, outcome));
                }
            }
        }
        Ok(warnings)
    }

    fn put_withdrawal(&mut self, key: Key, withdrawal: Withdrawal) -> Result<(), Rejection> {
        self.put_record(key, json!(withdrawal).to_string(), self.entry.at, None)
    }

    /// Returns whether the record existed.
    fn delete_withdrawal(&mut self, key: Key) -> Result<bool, Rejection> {
        let stored = self.versions(&key)?.stored;
        if stored.is_none() {
            return Ok(false);
        }
        let records = &mut self.written.deletion_records;
        records.insert(key, Versions::deleted(stored));
        Ok(true)
    }
}
