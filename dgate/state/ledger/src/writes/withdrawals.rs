//! Writes the [withdrawal records](crate::withdrawals) of consumers, secrets and credentials.

use super::Writes;
use crate::record::{Versions, millis};
use crate::withdrawals::{
    ALL_NAMESPACES, Withdrawal, ban_id, ban_key, credential_records, credential_warning,
    credentials_in,
};
use crate::{Change, Rejection};
use dgate_model::problem::Warning;
use dgate_model::resource::{Key, Kind, State};
use serde_json::json;
use time::OffsetDateTime;

impl Writes<'_> {
    /// Records what a changeset removes from the state `before`, and forgets what it adds again.
    /// Returns a warning for each withdrawn credential that it adds.
    pub(crate) fn record_withdrawals(
        &mut self,
        before: &State,
        changes: &[Change],
    ) -> Result<Vec<Warning>, Rejection> {
        let mut warnings = Vec::new();
        // A replica with release 3.5 writes no records.
        if self.entry.has_3_5_replicas {
            return Ok(warnings);
        }
        let entry = self.entry;
        // The history forgets these revocations after some time.
        for id in &entry.options.findings.older_revocations {
            if self.versions(&ban_key(id))?.stored.is_none() {
                self.put_withdrawal(ban_key(id), entry.at)?;
            }
        }
        let keys = changes.iter().map(|change| &change.key);
        let keys = keys.filter(|key| matches!(key.kind, Kind::Consumer | Kind::Secret));
        // A restore withdraws nothing itself, and its backup has the records of earlier withdrawals.
        if !self.entry.is_restore() {
            for key in keys.clone() {
                self.record_removals(before, key)?;
            }
        }
        // Additions come last, so that a credential can move to another consumer.
        for key in keys {
            self.forget_additions(before, key, &mut warnings)?;
        }
        Ok(warnings)
    }

    fn record_removals(&mut self, before: &State, key: &Key) -> Result<(), Rejection> {
        let after = self.state;
        let Some(stored) = before.get(key) else {
            return Ok(());
        };
        // The resource may have been written before a fast clock was corrected.
        let at = self.entry.at.max(stored.updated_at);
        if after.get(key).is_none() {
            self.put_withdrawal(Withdrawal::Deleted(key).record_key(after), at)?;
            if stored.is_customer() && self.is_manual_write(key) {
                self.put_withdrawal(Withdrawal::DeletedCustomer(key).record_key(after), at)?;
            }
        }
        let new = credentials_in(after, key);
        let old = credentials_in(before, key).iter();
        for removed in old.filter(|credential| !new.contains(credential)) {
            let withdrawal = if self.entry.options.revoked.is_empty() {
                Withdrawal::Removed(key, removed)
            } else {
                Withdrawal::Revoked(key, removed)
            };
            self.put_withdrawal(withdrawal.record_key(after), at)?;
            if self.is_manual_write(key) {
                for digest in before.possible_digests(key, removed) {
                    self.put_withdrawal(ban_key(&ban_id(&key.namespace, &digest)), at)?;
                    if matches!(withdrawal, Withdrawal::Revoked(..)) {
                        self.put_withdrawal(ban_key(&ban_id(ALL_NAMESPACES, &digest)), at)?;
                    }
                }
            }
        }
        Ok(())
    }

    /// Whether a consumer is changed by anything other than files or an undo.
    fn is_manual_write(&self, key: &Key) -> bool {
        let options = &self.entry.options;
        let is_from_files = self.entry.applying_owner().is_some()
            || options.prune
            || options.findings.declarations.contains_key(&key.to_string());
        !is_from_files && !options.is_undo
    }

    fn forget_additions(
        &mut self,
        before: &State,
        key: &Key,
        warnings: &mut Vec<Warning>,
    ) -> Result<(), Rejection> {
        let after = self.state;
        if before.get(key).is_none() {
            self.delete_withdrawals(Withdrawal::Deleted(key).possible_keys(after))?;
            self.delete_withdrawals(Withdrawal::DeletedCustomer(key).possible_keys(after))?;
        }
        let old = credentials_in(before, key);
        let new = credentials_in(after, key).iter();
        for added in new.filter(|credential| !old.contains(credential)) {
            if self.delete_withdrawals(credential_records(after, key, added))? {
                let outcome = "was withdrawn, and this change adds it again: if that is unintended, revoke it \
                     with `dgate credential remove`";
                warnings.push(credential_warning(key, added, outcome));
            }
        }
        Ok(())
    }

    /// The data is the time, because a restore skips a record whose data is unchanged.
    fn put_withdrawal(&mut self, key: Key, at: OffsetDateTime) -> Result<(), Rejection> {
        self.put_record(key, json!(millis(at)).to_string(), at, None)
    }

    /// Returns whether one of the records existed before the changeset.
    fn delete_withdrawals(&mut self, keys: Vec<Key>) -> Result<bool, Rejection> {
        let mut existed = false;
        for key in keys {
            let stored = self.versions(&key)?.stored;
            let records = &mut self.written.deletion_records;
            if stored.is_some() {
                existed = true;
                records.insert(key, Versions::deleted(stored));
            } else {
                records.remove(&key);
            }
        }
        Ok(existed)
    }
}
