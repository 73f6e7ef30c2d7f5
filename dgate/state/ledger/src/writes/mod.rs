//! Validates a changeset's document operations and converts them to store writes.

mod declarations;
mod deletions;
mod messages;
mod owners;
mod relay_events;
#[cfg(test)]
mod tests;
mod withdrawals;

use super::change::MAX_LISTED;
use super::collection_schema::{CollectionSchema, SchemaCache};
use super::documents::{MAX_DATA, Retention, StoredDocument};
use super::newer_documents::{NewerByCollection, is_initial_value, keeps_newer};
use super::plan::{DeletedContainer, DocumentOp, WriteMode, check_preconditions};
use super::record::{DocumentHead, DocumentRecord, Versions};
use super::rejection::OwnershipConflict;
use super::removal::RemovalBatch;
use super::{Change, Command, Entry, Ledger, Rejection, layout};
use dgate_model::config::{Diagnostic, Span, shortened};
use dgate_model::problem::Warning;
use dgate_model::resource::PLUGIN_RECORDS;
use dgate_model::resource::{
    Authorship, Document, Increment, Key, Kind, MissingResource, Spec, State,
};
use dgate_store::Batch;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use time::OffsetDateTime;

/// Concurrent entries can be committed in another order than their times, by less than this.
const REORDERING: Duration = Duration::from_secs(1);

/// The precision of times in backups.
const TIME_STEP: time::Duration = time::Duration::MILLISECOND;

/// The pending document changes of a changeset.
#[derive(Default)]
pub(super) struct DocumentChanges {
    documents: BTreeMap<Key, Versions>,
    /// The records of [`deletions`] and [`withdrawals`]. They are stored with the documents, but not
    /// listed as changes.
    deletion_records: BTreeMap<Key, Versions>,
    /// Documents whose only change is their [`declarations`]. They are not listed either.
    redeclared: BTreeMap<Key, Versions>,
    /// The key prefixes that need a tombstone: the deletion records of deleted namespaces and
    /// collections, and their documents if those are too large for one batch.
    pub(super) tombstoned: Vec<Vec<u8>>,
    /// Whether a tombstone deletes documents.
    pub(super) has_unlisted_deletions: bool,
    /// For a restore, the changes that were made after the backup.
    pub(super) newer_changes: NewerByCollection,
    /// The last document that the operations wrote.
    pub(super) last_written: Option<StoredDocument>,
    /// The value of the counter after an increment.
    pub(super) counter: Option<i64>,
    /// The warnings for documents that their owner no longer declares.
    pub(super) retention_warnings: Vec<Warning>,
    /// Stale owner index entries to delete.
    stale_index_keys: Vec<Vec<u8>>,
}

/// Applies the operations of a changeset to documents.
pub(super) struct Writes<'a> {
    ledger: &'a Ledger,
    validators: &'a mut SchemaCache,
    /// The state after the changeset.
    state: &'a State,
    entry: &'a Entry,
    index: u64,
    written: DocumentChanges,
    errors: Vec<Diagnostic>,
    author: Option<Arc<str>>,
    /// Documents in the input that belong to other owners.
    ownership_conflicts: Vec<OwnershipConflict>,
}

impl<'a> Writes<'a> {
    pub(super) fn new(
        ledger: &'a Ledger,
        validators: &'a mut SchemaCache,
        state: &'a State,
        entry: &'a Entry,
        index: u64,
    ) -> Self {
        Self {
            ledger,
            validators,
            state,
            entry,
            index,
            written: DocumentChanges::default(),
            errors: Vec::new(),
            author: entry.change.updated_by(),
            ownership_conflicts: Vec::new(),
        }
    }

    /// Checks all operations, and returns their result. Nothing is stored yet.
    pub(super) fn apply(
        mut self,
        ops: Vec<DocumentOp>,
        emptied: &[DeletedContainer],
    ) -> Result<DocumentChanges, Rejection> {
        self.release_undeclared(&ops)?;
        for op in ops {
            match op {
                DocumentOp::Put {
                    document,
                    pointer,
                    mode,
                } => {
                    let key =
                        Key::document(&document.namespace, &document.collection, &document.id);
                    if self.keep_newer_change(&key, &document)? {
                        continue;
                    }
                    self.put_document(*document, &pointer, mode)?;
                    self.restore_ownership(key)?;
                }
                DocumentOp::Delete(key) => self.delete(key)?,
            }
        }
        if let Command::Increment(counter) = &self.entry.command {
            let (key, increment) = &**counter;
            self.increment(key, increment)?;
        }
        self.written.last_written = self.written.last_document();
        if let Command::Queue(command) = &self.entry.command {
            self.apply_queue_command(command)?;
        }
        if let Command::Migrate(migration) = &self.entry.command {
            self.migrate_relay_documents(migration)?;
        }
        if !self.ownership_conflicts.is_empty() {
            return Err(Rejection::owned(&self.ownership_conflicts));
        }
        if !self.errors.is_empty() {
            return Err(Rejection::Invalid(self.errors));
        }
        if let Some(rules) = &self.entry.options.restore_rules
            && let Some(reason) = rules.refusal(&self.written.newer_changes)
        {
            return Err(Rejection::Precondition(reason));
        }
        let mut batch_size = RemovalBatch::default();
        for emptied in emptied {
            self.delete_contents(emptied, &mut batch_size)?;
            self.delete_records_of(&emptied.key)?;
        }
        Ok(self.written)
    }

    /// The stored document, and the current one after earlier operations.
    fn versions(&self, key: &Key) -> Result<Versions, Rejection> {
        if let Some(versions) = self.written.documents.get(key) {
            return Ok(versions.clone());
        }
        let Some((stored, is_live)) = self.ledger.document_record(key, self.entry.at)? else {
            return Ok(Versions::default());
        };
        let stored = Box::new(stored);
        let current = is_live.then(|| stored.clone());
        Ok(Versions {
            stored: Some(stored),
            current,
        })
    }

    /// Like [`Self::versions`], but also checks the changeset's preconditions.
    fn checked_versions(&self, key: &Key) -> Result<Versions, Rejection> {
        let versions = self.versions(key)?;
        let version = versions
            .current
            .as_ref()
            .map(|existing| existing.head.version);
        check_preconditions(key, version, &self.entry.options)?;
        if let Some(expected) = self.entry.options.if_document_revision {
            let current = versions.current.as_ref();
            let found = current.map_or(0, |existing| existing.head.revision);
            if found != expected {
                let reason = format!("{key} is at revision {found}, not {expected}");
                return Err(Rejection::Precondition(reason));
            }
        }
        Ok(versions)
    }

    /// Returns whether a restore must leave out this document of its backup.
    fn keep_newer_change(&mut self, key: &Key, document: &Document) -> Result<bool, Rejection> {
        let Some(rules) = &self.entry.options.restore_rules else {
            return Ok(false);
        };
        if self.is_message(key) {
            let counts = &mut self.written.newer_changes;
            return Ok(rules.skips_message(self.ledger, key, self.entry.at, counts)?);
        }
        let is_protected = keeps_newer(self.state, key);
        let counts = &mut self.written.newer_changes;
        let kept = rules.kept_change(self.ledger, document, is_protected, self.entry.at, counts)?;
        let Some(kept) = kept else {
            return Ok(false);
        };
        // A replacement gateway learns only here how long the backup's version is valid.
        self.record_earlier_expiry(key, &kept, document.expires_at)?;
        Ok(true)
    }

    fn put_document(
        &mut self,
        document: Document,
        pointer: &str,
        mode: WriteMode,
    ) -> Result<(), Rejection> {
        let key = Key::document(&document.namespace, &document.collection, &document.id);
        if mode == WriteMode::IfChanged && document.expires_at.is_some_and(|at| at <= self.entry.at)
        {
            // An export that is applied later may contain documents that have expired since then.
            return Ok(());
        }
        let versions = self.checked_versions(&key)?;
        let head = versions.current.as_ref().map(|existing| &existing.head);
        if self.entry.command.file().is_some() && head.is_some_and(|head| head.owner.is_some()) {
            return Ok(());
        }
        let claim = self.claim(&key, &document, head, pointer);
        let mut is_repeated = claim.as_ref().is_some_and(|claim| claim.is_unchanged);
        let mut redeclaration = None;
        if !is_repeated {
            redeclaration = self.redeclare(&document, head, pointer);
            is_repeated = redeclaration
                .as_ref()
                .is_some_and(|found| found.is_unchanged);
        }
        let data = document.data.to_string();
        #[cfg(feature = "seal")]
        let data = super::sealed_records::seal(self.state, &key, data);
        let is_unchanged = versions.current.as_ref().is_some_and(|existing| {
            let expires = document.expires_at;
            existing.data == data
                && existing.head.delivery == document.delivery
                && (expires.is_none() || expires == existing.head.expires_at)
                && !self.restores_later_version(&key, &existing.head)
        });
        // Unchanged documents are not validated: the schema may have changed after they were
        // written.
        if mode == WriteMode::IfChanged && (is_unchanged || is_repeated) {
            if let Some(claim) = claim {
                self.set_ownership(key.clone(), versions.clone(), Some(claim.owner))?;
            }
            if let Some(redeclaration) = redeclaration {
                self.set_declarations(&key, versions, redeclaration.records);
            }
            return Ok(());
        }
        let Some(ttl) = self.validate(&document, &data, pointer) else {
            return Ok(());
        };
        if !self.check_delivery(&key, &document, pointer) {
            return Ok(());
        }
        // A restored document may have been written before its collection had a `ttl`.
        let ttl = ttl.filter(|_| self.restored_authorship(&key).is_none());
        let expires_at = self.expiry_of(&document, ttl);
        self.forget_legacy_deletion(&key)?;
        let head = self.store(key, versions, data, expires_at)?;
        head.delivery = document.delivery;
        if let Some(redeclaration) = redeclaration {
            head.declarations = redeclaration.records;
        }
        if let Some(claim) = claim {
            head.owner = Some(claim.owner);
            head.file = None;
        }
        Ok(())
    }

    /// Adds to a counter. Only a new document gets an expiry, so that steady increments do not
    /// extend a time window.
    fn increment(&mut self, key: &Key, increment: &Increment) -> Result<(), Rejection> {
        let versions = self.checked_versions(key)?;
        let (data, value) = increment
            .apply(versions.current.as_ref().map(|existing| &*existing.data))
            .map_err(|error| Rejection::Invalid(vec![error]))?;
        let (collection, id) = key.place();
        let document = Document::new(&*key.namespace, collection, id, data);
        let data = document.data.to_string();
        let Some(ttl) = self.validate(&document, &data, "") else {
            return Ok(());
        };
        let expires_at = match &versions.current {
            Some(existing) => existing.head.expires_at,
            None => increment
                .ttl
                .map(Into::into)
                .or(ttl)
                .and_then(|ttl| self.expiry_after(ttl)),
        };
        self.store(key.clone(), versions, data, expires_at)?;
        self.written.counter = Some(value);
        Ok(())
    }

    fn restored_authorship(&self, key: &Key) -> Option<&Authorship> {
        self.entry.options.identity.as_ref()?.authorship(key)
    }

    /// Whether a restore brings a later version of a protected document. Its time counts even if
    /// the data is the same, because a backup from between the two versions may have other data.
    fn restores_later_version(&self, key: &Key, existing: &DocumentHead) -> bool {
        let restored = self.restored_authorship(key);
        restored.is_some_and(|restored| restored.updated_at > existing.updated_at)
            && self.writes_records_for(key)
    }

    fn expiry_after(&self, ttl: Duration) -> Option<OffsetDateTime> {
        self.entry.at.checked_add(ttl.try_into().ok()?)
    }

    /// Returns the time of a document's next version. It never precedes `previous`, because a restore
    /// would then mistake the version for an older one.
    fn time_after(&self, previous: Option<OffsetDateTime>) -> OffsetDateTime {
        let now = self.entry.at;
        let Some(previous) = previous.filter(|_| !self.entry.has_3_4_replicas) else {
            return now;
        };
        // A step for each reordered write would let a busy counter run ahead of the clock.
        if previous - now < REORDERING {
            return previous.max(now);
        }
        // The clock was set back. The step keeps the versions in different backups in order.
        previous.checked_add(TIME_STEP).unwrap_or(previous)
    }

    /// Stages the next version of a document, preserving its owner. Returns the new metadata.
    fn store(
        &mut self,
        key: Key,
        Versions { stored, current }: Versions,
        data: String,
        expires_at: Option<OffsetDateTime>,
    ) -> Result<&mut DocumentHead, Rejection> {
        let previous_time = match &current {
            Some(existing) => Some(existing.head.updated_at),
            None => self.recorded_time(&key)?,
        };
        let declared = self.entry.command.file().and_then(|d| d.declares.get(&key));
        let file = declared
            .or_else(|| current.as_ref()?.head.file.as_ref())
            .cloned();
        let mut head = DocumentHead {
            version: current.as_ref().map_or(0, |existing| existing.head.version) + 1,
            revision: self.index,
            owner: current
                .as_ref()
                .and_then(|existing| existing.head.owner.clone()),
            updated_by: self.author.clone(),
            declarations: current
                .as_ref()
                .and_then(|existing| existing.head.declarations.clone()),
            created_at: current
                .as_ref()
                .map_or(self.entry.at, |existing| existing.head.created_at),
            updated_at: self.time_after(previous_time),
            expires_at,
            delivery: current
                .as_ref()
                .and_then(|existing| existing.head.delivery.clone()),
            is_restored_message: current
                .as_ref()
                .is_some_and(|existing| existing.head.is_restored_message)
                || self.entry.is_restore() && self.is_message(&key),
            file,
        };
        if let Some(authorship) = self.restored_authorship(&key) {
            head.created_at = authorship.created_at;
            // Going back to an older version is a new change, which the next restore must keep.
            let is_initial = current
                .as_ref()
                .is_some_and(|existing| is_initial_value(&existing.head));
            let goes_back = !is_initial
                && previous_time.is_some_and(|previous| previous > authorship.updated_at)
                && self.writes_records_for(&key);
            if !goes_back {
                head.updated_at = authorship.updated_at;
            }
            head.updated_by.clone_from(&authorship.updated_by);
            if authorship.declarations.is_some() && !self.entry.has_3_5_replicas {
                head.declarations.clone_from(&authorship.declarations);
            }
        }
        if let Some(existing) = &current {
            self.record_earlier_expiry(&key, &head, existing.head.expires_at)?;
        }
        let versions = self.written.documents.entry(key).or_default();
        versions.stored = stored;
        let record = Box::new(DocumentRecord { head, data });
        Ok(&mut versions.current.insert(record).head)
    }

    /// Validates a document. Returns `Some` with its collection's optional TTL if it is valid.
    /// Otherwise records the errors and returns `None`.
    fn validate(
        &mut self,
        document: &Document,
        data: &str,
        pointer: &str,
    ) -> Option<Option<Duration>> {
        let namespace = &document.namespace;
        let name = &document.collection;
        let key = Key::new(Kind::Collection, &**namespace, &**name);
        let stored = self.state.get(&key);
        if stored.is_none() && namespace != PLUGIN_RECORDS {
            let error = match self.state.get(&Key::namespace(namespace)) {
                None => MissingResource(Key::namespace(namespace)).at("/namespace"),
                Some(_) => MissingResource(key).at("/collection"),
            };
            self.errors.push(error.below(pointer));
            return None;
        }
        let mut report = |path: &str, detail: String| {
            // Truncate the message, because each of many errors may quote the whole document.
            let error = Diagnostic::new(format!("{pointer}{path}"), Span::NONE, shortened(detail));
            self.errors.push(error);
        };
        if data.len() > MAX_DATA {
            let detail = format!("data has {} bytes, more than {MAX_DATA}", data.len());
            report("/data", detail);
            return None;
        }
        if let Some(detail) = document.too_deep() {
            report("/data", detail);
            return None;
        }
        // Plugin records have no collection resource.
        let Some(stored) = stored else {
            return Some(None);
        };
        let Spec::Collection(collection) = &stored.spec else {
            return None;
        };
        let ttl = collection.ttl.map(|ttl| ttl.get());
        if self.entry.options.bypass_document_validation {
            return Some(ttl);
        }
        let cached = self
            .validators
            .get(&key)
            .filter(|(compiled_from, _)| Arc::ptr_eq(compiled_from, stored))
            .map(|(_, validator)| validator.clone());
        let validator = cached.unwrap_or_else(|| {
            let compiled = CollectionSchema::compile(collection).map(Arc::new);
            self.validators
                .insert(key, (stored.clone(), compiled.clone()));
            compiled
        });
        let Some(validator) = validator else {
            return Some(ttl);
        };
        let violations = validator.violations(document);
        if violations.is_empty() {
            return Some(ttl);
        }
        // All replicas must reach the same verdict.
        if self.entry.is_valid_without_limit(collection, document) {
            return Some(ttl);
        }
        for violation in violations {
            report(&violation.pointer, violation.detail);
        }
        None
    }

    fn delete(&mut self, key: Key) -> Result<(), Rejection> {
        let versions = self.checked_versions(&key)?;
        let Some(existing) = &versions.current else {
            // A restore deletes documents that the configuration file may or may not have created.
            // For a module, deleting a missing document succeeds, so its messages must be sent.
            if self.entry.options.identity.is_some()
                || matches!(self.entry.command, Command::Queue(_))
            {
                return Ok(());
            }
            return Err(Rejection::NotFound(key));
        };
        // A deletion that a restore repeats is older than any write to this gateway.
        let rules = self.entry.options.restore_rules.as_ref();
        if rules.is_some_and(|rules| !rules.overwrites(&key))
            && keeps_newer(self.state, &key)
            && !is_initial_value(&existing.head)
        {
            return Ok(());
        }
        self.record_deletion(&key, &existing.head)?;
        self.written
            .documents
            .insert(key, Versions::deleted(versions.stored));
        Ok(())
    }

    /// Deletes the documents of a deleted namespace or collection. Without `cascade`, they prevent
    /// the deletion.
    fn delete_contents(
        &mut self,
        emptied: &DeletedContainer,
        batch_size: &mut RemovalBatch,
    ) -> Result<(), Rejection> {
        let container = &emptied.key;
        let collection = (container.kind == Kind::Collection).then_some(&*container.name);
        let prefix = layout::documents(Some(&container.namespace), collection);
        let mut deleted = Vec::new();
        let mut live_keys = Vec::new();
        let mut has_more = false;
        let retention = Retention::new(self.entry.at, self.entry.has_3_5_replicas);
        let end = layout::prefix_end(&prefix);
        self.ledger
            .scan_documents(&prefix, &end, &mut |key, record, bytes| {
                if self.written.documents.contains_key(&key) {
                    return Ok(true);
                }
                if !emptied.cascade && retention.keeps(&key, &record) {
                    live_keys.push(key);
                } else if batch_size.is_full() {
                    has_more = true;
                } else {
                    batch_size.add(bytes);
                    // A dry run shows the data.
                    let record = if self.entry.options.dry_run {
                        DocumentRecord::read(&key, bytes)?
                    } else {
                        record
                    };
                    deleted.push((key, Versions::deleted(Some(Box::new(record)))));
                }
                Ok(if emptied.cascade {
                    !has_more
                } else {
                    live_keys.len() <= MAX_LISTED
                })
            })?;
        if !live_keys.is_empty() {
            return Err(Rejection::Referenced {
                key: container.clone(),
                by: live_keys,
            });
        }
        self.written.documents.extend(deleted);
        if has_more {
            self.written.tombstoned.push(prefix);
            self.written.has_unlisted_deletions = true;
        }
        Ok(())
    }
}

impl DocumentChanges {
    pub(super) fn contains(&self, key: &Key) -> bool {
        self.documents.contains_key(key)
            || self.deletion_records.contains_key(key)
            || self.redeclared.contains_key(key)
    }

    pub(super) fn has_new_declarations(&self) -> bool {
        !self.redeclared.is_empty()
    }

    pub(super) fn has_deletion_records(&self) -> bool {
        !self.deletion_records.is_empty()
    }

    /// The documents for a dry run, without the data of encrypted records.
    pub(super) fn into_dry_run_documents(self) -> BTreeMap<Key, Versions> {
        #[cfg_attr(
            not(feature = "seal"),
            allow(unused_mut, reason = "nothing is encrypted")
        )]
        let mut documents = self.documents;
        #[cfg(feature = "seal")]
        for (key, Versions { stored, current }) in &mut documents {
            if dgate_model::resource::is_sealed_record(key) {
                stored
                    .iter_mut()
                    .chain(current)
                    .for_each(|record| record.data.clear());
            }
        }
        documents
    }

    /// The changes in key order.
    pub(super) fn changes(&self) -> impl Iterator<Item = Change> {
        self.documents
            .iter()
            .filter_map(|(key, Versions { stored, current })| {
                let op = match (stored, current) {
                    (None, Some(_)) => "create",
                    // An expired document counts as missing.
                    (Some(_), Some(new)) if new.head.version == 1 => "create",
                    (Some(_), Some(_)) => "update",
                    (Some(_), None) => "delete",
                    (None, None) => return None,
                };
                let key = key.clone();
                Some(Change { op, key })
            })
    }

    /// The documents whose records change.
    pub(super) fn documents(&self) -> impl Iterator<Item = (&Key, &Versions)> {
        self.redeclared.iter().chain(&self.documents)
    }

    fn last_document(&self) -> Option<StoredDocument> {
        let (key, versions) = self.documents.last_key_value()?;
        let record = versions.current.clone()?;
        Some(StoredDocument::from_record(key.clone(), *record))
    }

    pub(super) fn write(&self, batch: &mut Batch) {
        for index_key in &self.stale_index_keys {
            batch.delete(index_key.as_slice());
        }
        let records = self.documents().chain(&self.deletion_records);
        for (key, Versions { stored, current }) in records {
            for index_key in stored.iter().flat_map(|record| record.head.indexes(key)) {
                batch.delete(index_key);
            }
            match current {
                Some(record) => batch.put(layout::document(key), record.write()),
                None => batch.delete(layout::document(key)),
            };
            for index_key in current.iter().flat_map(|record| record.head.indexes(key)) {
                batch.put(index_key, "");
            }
        }
    }
}
