//! Backfills `updated_by` from the revision history, for resources written by releases that did not
//! store that field.

use super::{Ledger, layout};
use dgate_model::resource::{Key, State};
use serde::Deserialize;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The part of a stored revision that is needed here.
#[derive(Deserialize)]
struct RevisionAuthor {
    author: Arc<str>,
}

impl Ledger {
    /// Sets each missing author to the author of the resource's revision, if that revision is still
    /// stored.
    pub(super) fn backfill_authors(&self, state: &mut State) {
        let mut keys_by_revision = BTreeMap::<u64, Vec<Key>>::new();
        for (key, stored) in state.all().filter(|(_, s)| s.updated_by.is_none()) {
            keys_by_revision
                .entry(stored.revision)
                .or_default()
                .push(key.clone());
        }
        for (revision, keys) in keys_by_revision {
            if let Ok(Some(bytes)) = self.store.get(&layout::revision(revision))
                && let Ok(RevisionAuthor { author }) = serde_json::from_slice(&bytes)
                && !author.is_empty()
            {
                for key in keys {
                    state.set_author(&key, Some(author.clone()));
                }
            }
        }
    }
}
