//! Looks up the *withdrawal records* of deleted consumers and removed credentials. Without them, a
//! restore could not tell these from ones that the gateway has never had.
//! A credential that was withdrawn manually also gets a *ban*, so that files cannot add it again.
//! [`writes`](super::writes) creates both.
//!
//! Each record is a plugin record that does not expire. Its ID is a keyed digest, so it reveals
//! neither the consumer nor the credential.

use super::inventory::WITHDRAWAL_RECORDS;
use super::{Ledger, LedgerError, clock};
use dgate_core::consumer::Credential;
use dgate_model::problem::Warning;
use dgate_model::resource::{Consumer, Key, PLUGIN_RECORDS, Spec, State};
use serde::{Deserialize, Serialize};
use serde_json::json;

/// How a consumer or credential was withdrawn. This is the data of its record.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Withdrawal {
    /// The credential was revoked individually, so no restore brings it back.
    Revoked,
    /// The consumer was deleted, or its `credentials` were replaced.
    Removed,
}

/// The key of a credential's record. Without a credential, it is the consumer's record.
pub(super) fn record_key(state: &State, consumer: &Key, credential: Option<&Credential>) -> Key {
    let text = format!("withdrawn\n{}\n{}", consumer.path(), json!(credential));
    Key::document(PLUGIN_RECORDS, WITHDRAWAL_RECORDS, &state.digest(&text))
}

/// The key of the record that prevents files from adding the credential with this declared digest.
pub(super) fn ban_key(state: &State, consumer: &Key, digest: &str) -> Key {
    let text = format!("banned\n{}\n{digest}", consumer.path());
    Key::document(PLUGIN_RECORDS, WITHDRAWAL_RECORDS, &state.digest(&text))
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
    /// Returns how a credential was withdrawn, or without a credential, whether its consumer was
    /// ever deleted.
    pub(super) fn withdrawal(
        &self,
        state: &State,
        consumer: &Key,
        credential: Option<&Credential>,
    ) -> Result<Option<Withdrawal>, LedgerError> {
        let record = self.live_record(&record_key(state, consumer, credential), clock::now())?;
        Ok(record.map(|record| serde_json::from_str(&record.data).unwrap_or(Withdrawal::Revoked)))
    }
}
