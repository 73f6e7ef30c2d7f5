//! Persists each rollout as one encrypted record.

use crate::{Ledger, LedgerError, Unreadable, layout, to_bytes};
use dgate_model::resource::State;
use dgate_store::Batch;
use std::sync::Arc;

impl Ledger {
    /// Writes the rollouts that differ between two states. The whole record is encrypted, because a
    /// candidate service may contain a private key.
    pub(crate) fn write_rollouts(&self, batch: &mut Batch, before: &State, after: &State) {
        let before = before.rollouts();
        let after = after.rollouts();
        if std::ptr::eq(before, after) {
            return;
        }
        for id in before.keys().filter(|id| !after.contains_key(id)) {
            batch.delete(layout::rollout(*id));
        }
        for (id, rollout) in after {
            if !before.get(id).is_some_and(|old| Arc::ptr_eq(old, rollout)) {
                let store_key = layout::rollout(*id);
                let bytes = to_bytes(rollout);
                let sealed = self
                    .codec
                    .seal(&store_key, &String::from_utf8_lossy(&bytes));
                batch.put(store_key, sealed);
            }
        }
    }

    pub(crate) fn load_rollouts(&self, state: &mut State) -> Result<(), LedgerError> {
        self.scan(layout::ROLLOUTS.as_bytes(), &mut |store_key, sealed| {
            let store_key = String::from_utf8_lossy(store_key);
            let sealed = String::from_utf8_lossy(sealed);
            let rollout = serde_json::from_str(&self.codec.open(&store_key, &sealed)?);
            state.put_rollout(rollout.map_err(|e| Unreadable::new(&store_key, e))?);
            Ok(())
        })
    }

    /// Re-encrypts the records with the current key.
    pub(crate) fn reseal_rollouts(&self, batch: &mut Batch) -> Result<(), LedgerError> {
        self.scan(layout::ROLLOUTS.as_bytes(), &mut |at, sealed| {
            let store_key = String::from_utf8_lossy(at);
            let sealed = String::from_utf8_lossy(sealed);
            if self.codec.is_old(&sealed) {
                batch.put(
                    at,
                    self.codec
                        .seal(&store_key, &self.codec.open(&store_key, &sealed)?),
                );
            }
            Ok(())
        })
    }
}
