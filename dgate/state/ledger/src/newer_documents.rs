//! Compares a backup's documents with the live ones. A collection with `on_restore: keep_newer`
//! keeps the changes and deletions that were made after the backup. For other collections,
//! [`OnNewer`] decides about them.
//!
//! The comparison is part of the restore's commit, so no write can come between the two.

use super::deletion_records::DeletionSpan;
use super::record::{DocumentHead, DocumentRecord, millis};
use super::{Ledger, LedgerError};
use dgate_model::resource::{
    Bundle, Document, Identity, Key, Kind, OnRestore, Ownership, PLUGIN_RECORDS, Spec, State,
};
use dgate_model::shipped::has_working_data;
use serde::{Deserialize, Serialize};
use serde_json::Value as Json;
use std::collections::BTreeMap;
use time::OffsetDateTime;

/// What a restore does with documents, secrets and consumers that are newer than its backup.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum OnNewer {
    Refuse,
    Keep,
    /// The default, because log entries of release 3.5 have no such setting.
    #[default]
    Overwrite,
}

/// The message of a restore that is refused because of these changes.
pub(super) fn refusal(changes: &str) -> String {
    format!(
        "the gateway has data that is newer than the backup ({changes}): use `dgate restore` with `--keep-newer` \
         (`newer=keep`) to keep all newer data, or with `--overwrite` (`newer=overwrite`) to discard it"
    )
}

/// What a restore needs to know to find newer documents.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct RestoreRules {
    /// The path of a collection or document that is restored regardless.
    overwrite: Option<String>,
    /// When the backup's documents were written, as Unix timestamps in milliseconds by path. They
    /// are copied from the identity, because only an admin's restore includes that. `None` if the
    /// input has no identity, and so may be an ordinary file.
    written_at: Option<BTreeMap<String, u64>>,
    on_newer: OnNewer,
}

/// The changes to one collection that are newer than a backup.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct NewerChanges {
    pub documents: u64,
    pub deletions: u64,
    /// Whether the collection has `keep_newer`, or the restore keeps all newer data.
    pub are_kept: bool,
}

/// The newer changes of each collection whose documents were compared.
pub type NewerByCollection = BTreeMap<Key, NewerChanges>;

impl RestoreRules {
    pub fn new(bundle: &Bundle, identity: Option<&Identity>, overwrite: Option<String>) -> Self {
        let written_at = identity.map(|identity| {
            let keys = bundle.iter().map(|(spec, _)| spec.key());
            keys.filter(|key| key.kind == Kind::Document && key.namespace != PLUGIN_RECORDS)
                .filter_map(|key| Some((key.path(), millis(identity.authorship(&key)?.updated_at))))
                .collect()
        });
        Self {
            overwrite,
            written_at,
            on_newer: OnNewer::default(),
        }
    }

    #[must_use]
    pub fn on_newer(self, on_newer: OnNewer) -> Self {
        Self { on_newer, ..self }
    }

    /// Records that a document of the backup is restored under another key.
    pub fn rename(&mut self, from: &Key, to: &Key) {
        if let Some(times) = &mut self.written_at
            && let Some(time) = times.remove(&from.path())
        {
            times.insert(to.path(), time);
        }
    }

    /// Returns why the restore is refused, if it would overwrite newer documents unasked.
    pub(super) fn refusal(&self, newer: &NewerByCollection) -> Option<String> {
        let overwritten = newer
            .iter()
            .filter(|(_, changes)| !changes.are_kept && changes.documents + changes.deletions > 0);
        let collections: Vec<_> = overwritten.map(|(key, _)| key.path()).collect();
        (self.on_newer == OnNewer::Refuse && !collections.is_empty())
            .then(|| refusal(&format!("documents in {}", collections.join(", "))))
    }

    /// Compares one document of the backup, and counts a newer change in `newer`. Returns the live
    /// document or the deletion record if the restore must keep it.
    pub(super) fn kept_change(
        &self,
        ledger: &Ledger,
        document: &Document,
        is_protected: bool,
        now: OffsetDateTime,
        newer: &mut NewerByCollection,
    ) -> Result<Option<DocumentHead>, LedgerError> {
        let key = Key::document(&document.namespace, &document.collection, &document.id);
        let is_reported =
            is_protected || self.written_at.is_some() || self.on_newer != OnNewer::Overwrite;
        if !is_reported || key.namespace == PLUGIN_RECORDS || self.overwrites(&key) {
            return Ok(None);
        }
        let written_at = self.written_at(&key);
        let covering_span = |record_key: &Key| -> Result<Option<DocumentHead>, LedgerError> {
            let span = ledger.live_record(record_key, now)?;
            let span = span.filter(|record| DeletionSpan::from_record(record).contains(written_at));
            Ok(span.map(|record| record.head))
        };
        let collection = collection_of(&key);
        let collection_deletion =
            covering_span(&DeletionSpan::deleted_collection_key(&collection))?;
        // `keep_newer` ends with its collection, so that a mistaken deletion is not kept unasked.
        let is_protected =
            is_protected && (collection_deletion.is_none() || self.on_newer == OnNewer::Overwrite);
        let counts = newer.entry(collection).or_default();
        counts.are_kept = match self.on_newer {
            OnNewer::Keep => true,
            OnNewer::Refuse => is_protected || has_working_data(&document.collection),
            OnNewer::Overwrite => is_protected,
        };
        let is_newer = |head: &DocumentHead| millis(head.updated_at) >= written_at;
        if let Some(DocumentRecord { head, data }) = ledger.live_record(&key, now)? {
            if !is_newer(&head) || is_initial_value(&head) {
                return Ok(None);
            }
            let data: Json = serde_json::from_str(&data).unwrap_or_default();
            let has_new_expiry = millis(head.updated_at) > written_at
                && head.expires_at.map(millis) != document.expires_at.map(millis);
            counts.documents += u64::from(data != document.data || has_new_expiry && !is_protected);
            return Ok(counts.are_kept.then_some(head));
        }
        let deletion = if is_protected {
            ledger.deletion_record(&key, now)?.filter(is_newer)
        } else if document.expires_at.is_some_and(|expiry| expiry <= now) {
            None
        } else if collection_deletion.is_some() {
            collection_deletion
        } else {
            covering_span(&DeletionSpan::record_key(&key))?
        };
        counts.deletions += u64::from(deletion.is_some());
        Ok(deletion.filter(|_| counts.are_kept))
    }

    /// Whether a restore must leave out a message of its backup, because this gateway has it or may
    /// have consumed it. The second case counts as a kept deletion in `newer`.
    pub(super) fn skips_message(
        &self,
        ledger: &Ledger,
        key: &Key,
        now: OffsetDateTime,
        newer: &mut NewerByCollection,
    ) -> Result<bool, LedgerError> {
        if self.overwrites(key) {
            return Ok(false);
        }
        if ledger.live_record(key, now)?.is_some() {
            return Ok(true);
        }
        let span = ledger.live_record(&DeletionSpan::record_key(key), now)?;
        let is_consumed = ledger.deletion_record(key, now)?.is_some()
            || span.is_some_and(|span| {
                DeletionSpan::from_record(&span).contains(self.written_at(key))
            });
        if is_consumed {
            let counts = newer.entry(collection_of(key)).or_default();
            counts.are_kept = true;
            counts.deletions += 1;
        }
        Ok(is_consumed)
    }

    /// Whether `overwrite` names the document or its collection.
    pub(super) fn overwrites(&self, document: &Key) -> bool {
        let path = self.overwrite.as_deref();
        path.is_some_and(|path| path == document.path() || path == collection_of(document).path())
    }

    /// When the backup's document was written. Backups from early releases do not say, so every
    /// live document counts as newer.
    fn written_at(&self, document: &Key) -> u64 {
        let times = self.written_at.as_ref();
        let time = times.and_then(|times| times.get(&document.path()));
        time.copied().unwrap_or(0)
    }
}

/// Whether a document still has its first value from a configuration file. That value is never
/// newer than a backup, because every new gateway writes it at startup.
pub(super) fn is_initial_value(head: &DocumentHead) -> bool {
    head.version == 1 && head.updated_by.as_deref() == Some(Ownership::FILE)
}

/// Whether a document's collection has `keep_newer`.
pub(super) fn keeps_newer(state: &State, document: &Key) -> bool {
    let collection = state.get(&collection_of(document));
    collection.is_some_and(|stored| has_keep_newer(&stored.spec))
}

/// Gives a backup's collection `keep_newer` if the live one has it. An older backup would otherwise
/// remove the setting before the next batch of documents, or the next restore.
pub(super) fn retain_keep_newer(state: &State, restored: &mut Spec) {
    let live = state.get(&restored.key());
    if has_keep_newer(restored) || !live.is_some_and(|stored| has_keep_newer(&stored.spec)) {
        return;
    }
    if let Spec::Collection(collection) = restored
        && !collection.queue
    {
        collection.on_restore = OnRestore::KeepNewer;
    }
    // The declared form still has the old value. Read the collection again, or it would differ
    // between this node and one that has loaded it from its store.
    if let Ok(reread) = Spec::from_stored_json(Kind::Collection, restored.to_json()) {
        *restored = reread;
    }
}

fn has_keep_newer(spec: &Spec) -> bool {
    matches!(spec, Spec::Collection(collection) if collection.on_restore == OnRestore::KeepNewer)
}

pub(super) fn collection_of(document: &Key) -> Key {
    let (name, _) = document.place();
    Key::new(Kind::Collection, &*document.namespace, name)
}
