//! Looks up the *withdrawal records* of deleted consumers, deleted secrets and removed credentials.
//! Without them, a restore could not tell these from ones that the gateway has never had.
//! A credential that was withdrawn manually also gets a *ban*, so that files cannot add it again.
//! [`writes`](super::writes) creates both.
//!
//! The records of a credential apply to its whole namespace, because files can rename its consumer.
//!
//! Each record is a plugin record that does not expire. Its ID is a keyed digest, so it reveals
//! neither a name nor a credential. Backups contain the records, so lookups try every state key.

use super::inventory::WITHDRAWAL_RECORDS;
use super::{Ledger, LedgerError, clock};
use data_encoding::HEXLOWER;
use dgate_core::consumer::Credential;
use dgate_model::problem::Warning;
use dgate_model::resource::{Consumer, Key, PLUGIN_RECORDS, Spec, State, StateKey};
use serde_json::json;
use sha2::{Digest, Sha256};
use time::OffsetDateTime;

/// The fact that a record stands for. Each variant has the key of a consumer or secret.
#[derive(Clone, Copy)]
pub(super) enum Withdrawal<'a> {
    Deleted(&'a Key),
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

/// The key of the record that prevents files from adding the credential with this declared digest.
/// That digest is already keyed.
pub(super) fn ban_key(consumer: &Key, digest: &str) -> Key {
    let hash = Sha256::digest(format!("banned\n{}\n{digest}", consumer.namespace));
    Key::document(PLUGIN_RECORDS, WITHDRAWAL_RECORDS, &HEXLOWER.encode(&hash))
}

/// The keys of all records that a credential may have.
pub(super) fn credential_records(state: &State, key: &Key, credential: &Credential) -> Vec<Key> {
    let digests = state.credential_digests(credential);
    let mut records: Vec<_> = digests.iter().map(|digest| ban_key(key, digest)).collect();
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

pub(super) fn credential_warning(key: &Key, credential: &Credential, outcome: &str) -> Warning {
    let id = credential.id();
    Warning {
        key: key.clone(),
        detail: format!("credential `{}` ({}) {outcome}", id.text, id.kind),
    }
}

impl Ledger {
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
