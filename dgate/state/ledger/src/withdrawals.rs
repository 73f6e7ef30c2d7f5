//! Looks up the *withdrawal records* of deleted consumers, deleted secrets and removed credentials.
//! Without them, a restore could not tell these from ones that the gateway has never had.
//! A credential that was withdrawn manually also gets a *ban*, so that files cannot add it again.
//! [`writes`](super::writes) creates both.
//!
//! The records of a credential apply to its whole namespace, because files can rename its consumer.
//! Files can rename a namespace too, so a revoked credential gets a second ban for all namespaces.
//!
//! Each record is a plugin record that does not expire. Its ID is a keyed digest, so it reveals
//! neither a name nor a credential. Backups contain the records, so lookups try every state key.

use super::inventory::WITHDRAWAL_RECORDS;
use super::{Ledger, LedgerError, clock};
use data_encoding::HEXLOWER;
use dgate_core::consumer::Credential;
use dgate_model::problem::Warning;
use dgate_model::resource::{
    Consumer, Declaration, Key, Kind, PLUGIN_RECORDS, Spec, State, StateKey,
};
use serde_json::json;
use sha2::{Digest, Sha256};
use std::collections::{BTreeMap, BTreeSet};
use time::OffsetDateTime;

/// The fact that a record stands for. Each variant has the key of a consumer or secret.
#[derive(Clone, Copy)]
pub(super) enum Withdrawal<'a> {
    Deleted(&'a Key),
    /// The Admin API created and deleted the consumer, so an export does not create it again.
    DeletedCustomer(&'a Key),
    /// The credential's consumer was deleted, or its `credentials` were replaced.
    Removed(&'a Key, &'a Credential),
    /// The credential was revoked individually, so no restore or undo brings it back.
    Revoked(&'a Key, &'a Credential),
}

impl Withdrawal<'_> {
    /// The key under which this gateway writes the record.
    pub(super) fn record_key(self, state: &State) -> Key {
        self.record_key_with(state.keys().current())
    }

    /// The keys that the record may have, including in a restored backup of another gateway.
    pub(super) fn possible_keys(self, state: &State) -> Vec<Key> {
        let state_keys = state.keys().all();
        state_keys.map(|key| self.record_key_with(key)).collect()
    }

    fn record_key_with(self, state_key: &StateKey) -> Key {
        let text = match self {
            Self::Deleted(key) => format!("deleted\n{key}"),
            Self::DeletedCustomer(key) => format!("deleted customer\n{key}"),
            Self::Removed(key, credential) => {
                format!("removed\n{}\n{}", key.namespace, json!(credential))
            }
            Self::Revoked(key, credential) => {
                format!("revoked\n{}\n{}", key.namespace, json!(credential))
            }
        };
        Key::document(PLUGIN_RECORDS, WITHDRAWAL_RECORDS, &state_key.digest(&text))
    }
}

/// The namespace of a ban that applies to the whole gateway.
pub(super) const ALL_NAMESPACES: &str = "*";

/// The ID of the record that prevents files from adding the credential with this declared digest.
/// That digest is already keyed.
pub(super) fn ban_id(namespace: &str, digest: &str) -> String {
    HEXLOWER.encode(&Sha256::digest(format!("banned\n{namespace}\n{digest}")))
}

pub(super) fn ban_key(id: &str) -> Key {
    Key::document(PLUGIN_RECORDS, WITHDRAWAL_RECORDS, id)
}

/// The keys of the bans that apply to a consumer.
pub(super) fn ban_keys(consumer: &Key, digest: &str) -> [Key; 2] {
    [consumer.namespace.as_str(), ALL_NAMESPACES]
        .map(|namespace| ban_key(&ban_id(namespace, digest)))
}

/// The keys of all records that a credential may have.
pub(super) fn credential_records(state: &State, key: &Key, credential: &Credential) -> Vec<Key> {
    let digests = state.credential_digests(credential);
    let mut records: Vec<_> = digests
        .iter()
        .flat_map(|digest| ban_keys(key, digest))
        .collect();
    records.extend(Withdrawal::Removed(key, credential).possible_keys(state));
    records.extend(Withdrawal::Revoked(key, credential).possible_keys(state));
    records
}

/// Removes a withdrawn credential from a new version of a consumer. If the same username or ID has
/// since been given a new secret, that secret is kept.
pub(super) fn leave_out(
    state: &State,
    key: &Key,
    consumer: &mut Consumer,
    credential: &Credential,
) {
    let id = credential.id();
    let current = consumer_in(state, key)
        .into_iter()
        .flat_map(Consumer::entries);
    let successor = current.filter(|entry| entry.credential.id() == id);
    consumer.remove_credential(&id);
    let entries: Vec<_> = consumer.entries().chain(successor).collect();
    consumer.set_entries(entries);
}

pub(super) fn consumer_in<'a>(state: &'a State, key: &Key) -> Option<&'a Consumer> {
    let Spec::Consumer(consumer) = &state.get(key)?.spec else {
        return None;
    };
    Some(consumer)
}

/// Returns a consumer's credentials, or an empty list if the consumer does not exist.
pub(super) fn credentials_in<'a>(state: &'a State, key: &Key) -> &'a [Credential] {
    let credentials = consumer_in(state, key).and_then(|consumer| consumer.credentials.as_deref());
    credentials.unwrap_or_default()
}

/// Whether a consumer in the namespace has a credential with the same ID.
fn is_in_use(state: &State, namespace: &str, credential: &Credential) -> bool {
    let id = credential.id();
    let consumers = state.of_kind_in_namespace(Kind::Consumer, namespace);
    let mut stored = consumers.flat_map(|(key, _)| credentials_in(state, key));
    stored.any(|stored| stored.id() == id)
}

pub(super) fn credential_warning(key: &Key, credential: &Credential, outcome: &str) -> Warning {
    let id = credential.id();
    Warning {
        key: key.clone(),
        detail: format!("credential `{}` ({}) {outcome}", id.text, id.kind),
    }
}

impl Ledger {
    /// Returns the IDs of the bans that the declared credentials would have, if the release that
    /// revoked them had written any. Blocks the thread.
    pub fn missing_bans<'a>(
        &self,
        state: &State,
        specs: impl Iterator<Item = &'a Spec>,
        declarations: &BTreeMap<String, Declaration>,
    ) -> BTreeSet<String> {
        let mut bans = BTreeSet::new();
        let mut history = None;
        for spec in specs {
            let Spec::Consumer(consumer) = spec else {
                continue;
            };
            let key = spec.key();
            let Some(declared) = declarations.get(&key.to_string()) else {
                continue;
            };
            let stored = credentials_in(state, &key);
            let credentials = consumer.credentials.iter().flatten();
            for credential in credentials.filter(|credential| !stored.contains(credential)) {
                let history = history.get_or_insert_with(|| self.unrecorded_revocations(state));
                let is_revoked = history.iter().any(|(former, revoked)| {
                    // Any other revocation names only a user, who may have a new password by now.
                    let is_exact = matches!(credential, Credential::Key(_));
                    former.namespace == key.namespace
                        && (is_exact || state.is_undeclared_consumer(former))
                        && revoked.contains(&consumer.revocation_as(
                            &former.name,
                            credential,
                            &|text| state.digest(text),
                        ))
                });
                if is_revoked
                    && !is_in_use(state, &key.namespace, credential)
                    && let Some(digest) = state.declared_digest(declared, credential)
                {
                    bans.insert(ban_id(&key.namespace, digest));
                }
            }
        }
        bans
    }

    /// Returns the time of a withdrawal, if it has a record.
    pub(super) fn withdrawn_at(
        &self,
        state: &State,
        withdrawal: Withdrawal<'_>,
    ) -> Result<Option<OffsetDateTime>, LedgerError> {
        let mut latest = None;
        for key in withdrawal.possible_keys(state) {
            let record = self.live_record(&key, clock::now())?;
            latest = latest.max(record.map(|record| record.head.updated_at));
        }
        Ok(latest)
    }
}
