//! Compares a backup's consumers and secrets with the live ones, on the node that receives the
//! restore. The planner then rejects the restore if one of them has changed in the meantime.

use super::inventory::WITHDRAWAL_RECORDS;
use super::newer_documents::{OnNewer, refusal};
use super::rejection::names;
use super::withdrawals::{
    Withdrawal, credential_records, credential_warning, credentials_in, leave_out,
};
use super::{Ledger, LedgerError, Rejection, clock};
use dgate_model::problem::Warning;
use dgate_model::resource::{
    Bundle, Consumer, Identity, Key, Kind, Ownership, Spec, State, Stored, is_plugin_record,
};
use std::collections::{BTreeMap, BTreeSet};
use time::OffsetDateTime;

/// The result of comparing a backup's consumers and secrets with the live ones.
#[derive(Default)]
pub struct ComparedResources {
    pub warnings: Vec<Warning>,
    /// The revisions that were compared, by the `Display` form of [`Key`].
    pub revisions: BTreeMap<String, u64>,
}

impl Ledger {
    /// Removes revoked credentials from a backup, and applies `on_newer` to the consumers and
    /// secrets that have changed since. If the restore `prunes`, that includes new consumers. Blocks
    /// the thread.
    ///
    /// # Errors
    /// [`Rejection::Precondition`] if there are such changes, and `on_newer` refuses them.
    pub fn compare_with_backup(
        &self,
        bundle: &mut Bundle,
        mut identity: Option<&mut Identity>,
        on_newer: OnNewer,
        prunes: bool,
        may_read: &dyn Fn(&Key) -> bool,
    ) -> Result<ComparedResources, Rejection> {
        let state = self.committed();
        let unrecorded = self.changes_without_records(&state);
        let revocations = self.unrecorded_revocations(&state).into_values();
        let revocations: BTreeSet<String> = revocations.flatten().collect();
        let mut compared = ComparedResources::default();
        let mut newer = BTreeSet::new();
        if on_newer != OnNewer::Overwrite {
            remove_outdated_withdrawals(&state, bundle, identity.as_deref());
        }
        let mut created = Vec::new();
        if prunes {
            created = pruned_newer_consumers(&state, bundle, identity.as_deref());
            created.retain(|spec| may_read(&spec.key()));
            newer.extend(created.iter().map(|spec| spec.key()));
        }
        for (spec, _) in bundle.iter_mut() {
            let key = spec.key();
            if !matches!(key.kind, Kind::Consumer | Kind::Secret) || !may_read(&key) {
                continue;
            }
            let mut is_withdrawn = false;
            if let Spec::Consumer(consumer) = spec {
                is_withdrawn = self.leave_out_revoked(
                    &state,
                    &key,
                    consumer,
                    &revocations,
                    &mut compared.warnings,
                )?;
            }
            let backed_up = written_at(identity.as_deref(), &key);
            let Some(live) = state.get(&key) else {
                let deleted_at = self.withdrawn_at(&state, Withdrawal::Deleted(&key))?;
                let is_deleted = deleted_at.is_some_and(|deleted_at| {
                    backed_up.is_none_or(|time| time <= deleted_at || time > clock::now())
                });
                if is_deleted || is_withdrawn || unrecorded.contains_key(&key) {
                    newer.insert(key);
                }
                continue;
            };
            compared.revisions.insert(key.to_string(), live.revision);
            if !is_withdrawn && !is_written_after(live, backed_up) {
                continue;
            }
            spec.retain_omitted_sensitive(&live.spec);
            let differs = spec.to_json_with_sensitive() != live.spec.to_json_with_sensitive();
            if !differs || on_newer == OnNewer::Keep {
                // The resource stays in the bundle, so that it is not pruned.
                spec.clone_from(&live.spec);
                if let Some(identity) = identity.as_deref_mut() {
                    let name = key.to_string();
                    identity.credentials.remove(&name);
                    identity.past.authors.remove(&name);
                    if differs {
                        identity.resources.remove(&name);
                    }
                }
            }
            if differs {
                newer.insert(key);
            }
        }
        let outcome = match on_newer {
            _ if newer.is_empty() => return Ok(compared),
            OnNewer::Refuse => {
                let changes = names(&Vec::from_iter(newer));
                return Err(Rejection::Precondition(refusal(&changes)));
            }
            OnNewer::Keep => {
                let is_deleted = |key: &Key| newer.contains(key) && state.get(key).is_none();
                bundle.retain(|(spec, _)| !is_deleted(&spec.key()));
                bundle.extend(created.iter().map(|&spec| (spec.clone(), String::new())));
                "a restore keeps that change"
            }
            OnNewer::Overwrite => "a restore reverts that change only with `--overwrite`",
        };
        for key in newer {
            let verb = state.get(&key).map_or("deleted", |_| "changed");
            let detail = format!("{verb} after the backup: {outcome}");
            compared.warnings.push(Warning { key, detail });
        }
        Ok(compared)
    }

    /// Returns the resources that changed while the gateway ran a release without withdrawal
    /// records, as far as the history knows them.
    fn changes_without_records(&self, state: &State) -> BTreeMap<Key, u64> {
        let upgraded_at = state.listed_order_since().unwrap_or(u64::MAX);
        if upgraded_at == 0 {
            return BTreeMap::new();
        }
        // An unreadable history must not prevent a restore.
        let mut changes = self.last_changes(0).unwrap_or_default();
        changes.retain(|_, revision| *revision <= upgraded_at);
        changes
    }

    /// Removes the revoked credentials from a backup's consumer. Returns whether the consumer still
    /// has a credential that was withdrawn in another way.
    fn leave_out_revoked(
        &self,
        state: &State,
        key: &Key,
        consumer: &mut Consumer,
        unrecorded: &BTreeSet<String>,
        warnings: &mut Vec<Warning>,
    ) -> Result<bool, LedgerError> {
        let mut added = consumer.credentials.clone().unwrap_or_default();
        added.retain(|credential| !credentials_in(state, key).contains(credential));
        let mut has_withdrawn = false;
        for credential in added {
            let revocation = consumer.revocation(&credential, &|text| state.digest(text));
            let revoked_at = self.withdrawn_at(state, Withdrawal::Revoked(key, &credential))?;
            if revoked_at.is_none() && !unrecorded.contains(&revocation) {
                let removed_at = self.withdrawn_at(state, Withdrawal::Removed(key, &credential))?;
                has_withdrawn |= removed_at.is_some();
                continue;
            }
            leave_out(state, key, consumer, &credential);
            let outcome = "is not restored, because it was revoked: if the consumer needs a new one, use \
                 `dgate credential add`";
            warnings.push(credential_warning(key, &credential, outcome));
        }
        Ok(has_withdrawn)
    }
}

/// Removes from a backup the withdrawal records of what this gateway has added again since.
fn remove_outdated_withdrawals(state: &State, bundle: &mut Bundle, identity: Option<&Identity>) {
    let is_withdrawal = |key: Key| is_plugin_record(&key) && key.place().0 == WITHDRAWAL_RECORDS;
    if !bundle.iter().any(|(spec, _)| is_withdrawal(spec.key())) {
        return;
    }
    let mut outdated = BTreeSet::new();
    let resources = state.of_kind(Kind::Consumer);
    for (key, live) in resources.chain(state.of_kind(Kind::Secret)) {
        let mut records = Withdrawal::Deleted(key).possible_keys(state);
        for credential in credentials_in(state, key) {
            records.extend(credential_records(state, key, credential));
        }
        records.retain(|record| is_written_after(live, written_at(identity, record)));
        outdated.extend(records);
    }
    bundle.retain(|(spec, _)| !outdated.contains(&spec.key()));
}

/// When the backup's version of a resource or record was written.
fn written_at(identity: Option<&Identity>, key: &Key) -> Option<OffsetDateTime> {
    Some(identity?.authorship(key)?.updated_at)
}

/// Returns the consumers that `prune` would delete, although they may be newer than the backup.
fn pruned_newer_consumers<'a>(
    state: &'a State,
    bundle: &Bundle,
    identity: Option<&Identity>,
) -> Vec<&'a Spec> {
    let backed_up: BTreeSet<Key> = bundle.iter().map(|(spec, _)| spec.key()).collect();
    let namespaces: BTreeSet<_> = backed_up.iter().map(|key| &key.namespace).collect();
    let authors = identity.iter().flat_map(|all| all.past.authors.values());
    let last_write = authors.map(|authorship| authorship.updated_at).max();
    let mut pruned = Vec::new();
    for (key, live) in state.of_kind(Kind::Consumer) {
        let is_pruned = namespaces.contains(&key.namespace) && !backed_up.contains(key);
        if is_pruned && is_written_after(live, last_write) {
            pruned.push(&live.spec);
        }
    }
    pruned
}

/// Whether a resource may have been written after the backup's version. That is assumed if the
/// backup has no time, or one from a clock that was ahead.
fn is_written_after(live: &Stored, backed_up: Option<OffsetDateTime>) -> bool {
    // Every new gateway writes the values of its configuration file at startup.
    let is_initial_value =
        live.created_at == live.updated_at && live.updated_by.as_deref() == Some(Ownership::FILE);
    !is_initial_value && backed_up.is_none_or(|time| time < live.updated_at || time > clock::now())
}
