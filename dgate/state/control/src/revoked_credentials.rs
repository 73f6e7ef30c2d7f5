//! Prevents backups, bundles and rollbacks from silently reactivating credentials. Diffs cannot show that,
//! because credentials are write-only.
//!
//! Like a rollback, a restore omits credentials that were revoked individually. Any other
//! reactivated credential produces a warning. Only the node that receives the request searches its
//! history, so all cluster nodes apply the same entry.

use super::{Applied, Ledger, Op, Rejection, log};
use dgate_core::consumer::CredentialId;
use dgate_ledger::{AddedCredential, AddedCredentials, CredentialRemoval, Entry};
use dgate_model::problem::Warning;
use dgate_model::resource::{Consumer, Key, Spec, State};
use std::collections::BTreeMap;
use std::sync::Arc;

const LOG_TARGET: &str = "dgate::control::revoked_credentials";

/// How much of the history is searched for an ordinary bundle. A restore searches all of it.
const MAX_SEARCHED_BYTES: usize = 4 << 20;

/// Maximum number of warnings that one change logs. The response contains all of them.
const MAX_LOGGED: usize = 100;

/// Checks the credentials of one change.
pub(super) struct CredentialCheck<'a> {
    ledger: &'a Ledger,
    before: Arc<State>,
    is_restore: bool,
    /// Whether the history contains every removal.
    has_full_history: bool,
    warnings: Vec<Warning>,
}

impl<'a> CredentialCheck<'a> {
    /// Removes revoked credentials from a restore. Returns `None` unless the entry is a bundle or a
    /// rollback with consumers.
    pub(super) fn begin(ledger: &'a Ledger, entry: &mut Entry) -> Result<Option<Self>, Rejection> {
        let may_reactivate = |op: &Op| match op {
            Op::Restore(spec) => matches!(**spec, Spec::Consumer(_)),
            _ => bundled_consumer(op).is_some(),
        };
        if !entry.change.ops.iter().any(may_reactivate) {
            return Ok(None);
        }
        let is_restore = entry.is_restore();
        let must_be_current = is_restore && !entry.options.dry_run;
        if must_be_current && let Some(log) = ledger.log() {
            log.catch_up()?;
        }
        let mut check = Self {
            ledger,
            before: ledger.committed(),
            is_restore,
            has_full_history: ledger.has_history_after(0),
            warnings: Vec::new(),
        };
        if check.is_restore {
            check.leave_out_revoked(&mut entry.change.ops);
        }
        if must_be_current {
            check.require_unchanged_consumers(entry);
        }
        Ok(Some(check))
    }

    /// Makes the restore fail if a consumer changes between this check and the commit.
    fn require_unchanged_consumers(&self, entry: &mut Entry) {
        let consumers = entry.change.ops.iter().filter_map(bundled_consumer);
        entry.options.findings.checked_consumers = consumers
            .filter_map(|(key, _)| Some((key.to_string(), self.before.get(&key)?.revision)))
            .collect();
    }

    /// Adds the warnings. They are based on the result, because an owner's unchanged credentials
    /// are not written again.
    pub(super) fn finish(mut self, applied: &mut Applied, dry_run: bool) {
        let after = applied.resulting_state();
        let keys = applied.changes.iter().map(|change| &change.key);
        let changed = keys.filter_map(|key| Some((key.clone(), consumer_in(after, key)?)));
        for (key, credentials) in self.find_added(changed.clone()) {
            for added in credentials {
                self.warn_of_added(&key, &added);
            }
        }
        if self.is_restore {
            for (key, consumer) in changed {
                self.warn_of_extended_expiries(&key, consumer);
            }
        }
        if !dry_run {
            log::possible_errors(self.warnings.iter().take(MAX_LOGGED));
        }
        applied.warnings.append(&mut self.warnings);
    }

    /// Finds the credentials that these consumers did not have before the change.
    fn find_added<'c>(
        &mut self,
        consumers: impl Iterator<Item = (Key, &'c Consumer)>,
    ) -> AddedCredentials {
        let mut added = AddedCredentials::new();
        for (key, consumer) in consumers {
            let current =
                consumer_in(&self.before, &key).and_then(|current| current.credentials.as_deref());
            for credential in consumer.credentials.iter().flatten() {
                if !current.unwrap_or_default().contains(credential) {
                    added.entry(key.clone()).or_default().push(AddedCredential {
                        credential: credential.clone(),
                        removal: None,
                    });
                }
            }
        }
        if added.is_empty() {
            return added;
        }
        let max_bytes = if self.is_restore {
            usize::MAX
        } else {
            MAX_SEARCHED_BYTES
        };
        // An unreadable history must not prevent a restore.
        if let Err(error) = self.ledger.find_credential_removals(&mut added, max_bytes) {
            tracing::warn!(target: LOG_TARGET, %error, "cannot search the history for revoked credentials");
            self.has_full_history = false;
        }
        added
    }

    fn leave_out_revoked(&mut self, ops: &mut [Op]) {
        let mut added = self.find_added(ops.iter().filter_map(bundled_consumer));
        for op in ops {
            let Op::Put(spec, _) = op else { continue };
            let key = spec.key();
            let Spec::Consumer(consumer) = &mut **spec else {
                continue;
            };
            for AddedCredential {
                credential,
                removal,
            } in added.remove(&key).unwrap_or_default()
            {
                let Some(CredentialRemoval {
                    revision,
                    is_revocation: true,
                }) = removal
                else {
                    continue;
                };
                let id = credential.id();
                // If the same username or ID has since been given a new secret, keep that secret.
                let current = consumer_in(&self.before, &key)
                    .into_iter()
                    .flat_map(Consumer::entries);
                let successor = current.filter(|entry| entry.credential.id() == id);
                consumer.remove_credential(&id);
                let entries: Vec<_> = consumer.entries().chain(successor).collect();
                consumer.set_entries(entries);
                let outcome = format!(
                    "is not restored, because it was revoked in revision {revision}: if the consumer needs a new one, use `dgate credential add`"
                );
                self.warnings.push(warning(&key, &id, &outcome));
            }
        }
    }

    fn warn_of_added(&mut self, key: &Key, added: &AddedCredential) {
        // An existing consumer may come from a newer backup, whose removals are not in this
        // history.
        let may_be_revoked = !self.has_full_history || self.before.get(key).is_some();
        let cause = match added.removal {
            Some(CredentialRemoval { revision, .. }) => {
                format!("was removed in revision {revision}, and this change adds it again")
            }
            None if self.is_restore && may_be_revoked => {
                "is added by the backup, and may have been revoked since".to_owned()
            }
            None => return,
        };
        self.warnings
            .push(reactivation_warning(key, &added.credential.id(), &cause));
    }

    /// Setting an expiry time is the graceful way to revoke a credential.
    fn warn_of_extended_expiries(&mut self, key: &Key, restored: &Consumer) {
        let Some(current) = consumer_in(&self.before, key) else {
            return;
        };
        let expiries: BTreeMap<_, _> = current.expiries().collect();
        for entry in restored.entries() {
            let id = entry.credential.id();
            if let Some(expiry) = expiries.get(&id)
                && entry
                    .times
                    .expires_at
                    .is_none_or(|restored| restored > *expiry)
            {
                let cause = "is valid for longer in the backup, which replaces its `expires_at`";
                self.warnings.push(reactivation_warning(key, &id, cause));
            }
        }
    }
}

/// Returns the consumer that an operation writes, if it comes from a bundle. Single-resource writes
/// have an empty pointer.
fn bundled_consumer(op: &Op) -> Option<(Key, &Consumer)> {
    if let Op::Put(spec, pointer) = op
        && let Spec::Consumer(consumer) = &**spec
        && !pointer.is_empty()
    {
        return Some((spec.key(), &**consumer));
    }
    None
}

fn consumer_in<'a>(state: &'a State, key: &Key) -> Option<&'a Consumer> {
    let Spec::Consumer(consumer) = &state.get(key)?.spec else {
        return None;
    };
    Some(consumer)
}

fn reactivation_warning(key: &Key, id: &CredentialId, cause: &str) -> Warning {
    let outcome =
        format!("{cause}: if that is unintended, revoke it with `dgate credential remove`");
    warning(key, id, &outcome)
}

fn warning(key: &Key, id: &CredentialId, outcome: &str) -> Warning {
    Warning {
        key: key.clone(),
        detail: format!("credential `{}` ({}) {outcome}", id.text, id.kind),
    }
}
