//! Commits a planned change by writing its resources, documents, revision and the ledger's metadata
//! in one atomic batch.
//!
//! Every changeset gets a sequence number, but only one that modifies configuration resources
//! creates a *revision* in the history.

use super::dry_run::DryRun;
use super::queues::QueueChanges;
use super::record::{Record, millis};
use super::revisions::NewRevision;
use super::sources::Sources;
use super::sweep::Swept;
use super::writes::Writes;
use super::{
    Applied, Ledger, LedgerError, PlannedChange, Rejection, Revision, Unreadable, clock, layout,
    to_bytes,
};
use dgate_model::resource::{Key, Kind, State};
use dgate_store::Batch;
use std::collections::BTreeSet;
use std::sync::Arc;

impl Ledger {
    /// Commits a change that was planned on [`Self::committed`]. A dry run only checks it.
    /// Configuration changes must be committed one at a time, but documents may be written at any
    /// time.
    ///
    /// # Errors
    /// Fails if a document is invalid or the store returns an error.
    pub fn commit(&self, planned: PlannedChange) -> Result<Applied, Rejection> {
        let mut inner = self.inner.lock();
        let write_guard = self.removal.pause()?;
        let entry = planned.entry;
        let sweep_cutoff = entry.sweep_cutoff();
        let mut warnings = planned.still_needed;
        let options = &entry.options;
        let is_manual = entry.applying_owner().is_none();
        let before = self.committed();
        let index = entry.index.unwrap_or(inner.meta.applied + 1);
        let after = planned.next_state.map_or_else(|| before.clone(), Arc::new);
        // Determine the new digests of the configuration file's declarations, if they change. Each
        // cluster node has its own file, so there `set_file` records them instead.
        let is_replicated = entry.position.is_some();
        let file = match entry.command.file() {
            Some(declaration) if !is_replicated => Some(declaration.declares.clone()),
            // A restore has replaced the digest key. Adopt the backup's deleted declarations.
            _ if after.keys().current() != before.keys().current() => {
                entry.with_deleted_declarations(&inner.file)
            }
            _ => None,
        };
        // Validate the document operations and build the result, without writing anything yet.
        let mut writes = Writes::new(self, &mut inner.validators, &after, &entry, index);
        writes.check_queue_changes(&before, &planned.changes)?;
        let revived = writes.record_withdrawals(&before, &planned.changes)?;
        writes.record_deleted_collections(&before, &planned.changes)?;
        let mut writes = writes.apply(planned.documents, &planned.deleted_containers)?;
        warnings.append(&mut writes.retention_warnings);
        let undeleted_count = warnings.len();
        warnings.extend(planned.warnings);
        warnings.extend(revived);
        let resource_count = planned.changes.len();
        let mut applied = Applied {
            revision: after.revision(),
            changes: planned.changes,
            state: after.clone(),
            document: writes.last_written.take(),
            counter: writes.counter,
            has_unlisted_deletions: writes.has_unlisted_deletions,
            warnings,
            openings: planned.openings,
            undeleted_count,
            owner_warnings: planned.drift.warnings,
            reverted: planned.drift.reverted,
            newer_changes: std::mem::take(&mut writes.newer_changes),
            dry_run: None,
        };
        applied.changes.extend(writes.changes());
        let file = file.filter(|new| *new != inner.file || inner.meta.former_file.is_some());
        let changes_nothing = applied.changes.is_empty()
            && !writes.has_deletion_records()
            && !writes.has_new_declarations()
            && file.is_none()
            && Arc::ptr_eq(&before, &after);
        let may_skip = entry.index.is_none() && sweep_cutoff.is_none();
        if options.dry_run || (changes_nothing && may_skip) {
            let dry_run = options.dry_run.then(|| DryRun {
                before: before.clone(),
                after,
                documents: writes.into_dry_run_documents(),
                plugins: Default::default(),
            });
            return Ok(Applied {
                revision: before.revision(),
                dry_run: dry_run.map(Arc::new),
                state: before,
                ..applied
            });
        }
        let mut batch = Batch::new();
        // A node must apply what its cluster has committed, so replicated entries may use the
        // reserved disk space.
        if is_replicated || planned.is_urgent {
            batch.set_urgent();
        }
        let mut sources = Sources::new(&*self.store);
        let mut meta = inner.meta.clone();
        meta.applied = index;
        meta.listed_order_since = after.listed_order_since();
        meta.entry_positions_since = after.entry_positions_since();
        meta.update_format();
        if after.keys() != before.keys() {
            meta.digest_key = self.seal_keys(after.keys().clone());
        }
        if let Some(file) = &file {
            // The stored list of declarations is read only at the next startup, so an in-memory
            // ledger does not need it.
            if !self.is_in_memory {
                super::file::write(&mut batch, &inner.file, file);
            }
            meta.former_file = None;
        }
        let resource_changes = &applied.changes[..resource_count];
        let changed = resource_changes.iter().map(|change| &change.key);
        let mut written_keys: BTreeSet<&Key> = changed.chain(&planned.redeclared).collect();
        let default_namespace = Key::namespace("default");
        if !resource_changes.is_empty()
            && before.revision() == 0
            && after.get(&default_namespace).is_some()
        {
            // The gateway itself created this namespace, so no changeset contains it.
            written_keys.insert(&default_namespace);
        }
        for key in written_keys {
            self.write_resource(&mut batch, &mut sources, key, &after)?;
        }
        if !resource_changes.is_empty() {
            let changes = resource_changes.to_vec();
            let revision = Revision {
                id: after.revision(),
                created_at: entry.at,
                author: entry.change.author,
                message: entry.change.message,
                state_hash: after.hash(),
                rollout: planned.rollout,
                change_count: changes.len(),
                changes,
            };
            let new_revision = NewRevision {
                revision: &revision,
                before: &before,
                after: &after,
                options,
                is_manual,
                delete_from: entry.has_3_5_replicas.then_some(meta.oldest),
            };
            meta.revision = revision.id;
            let retention = &mut inner.retention;
            let complete_from =
                self.write_revision(&mut batch, &mut sources, &new_revision, retention)?;
            meta.oldest = meta.oldest.max(complete_from);
        }
        self.write_rollouts(&mut batch, &before, &after);
        writes.write(&mut batch);
        let Swept {
            documents: expired,
            mut tombstoned,
        } = match sweep_cutoff {
            Some(cutoff) => self.sweep(&mut batch, &writes, cutoff)?,
            None => Swept::default(),
        };
        tombstoned.append(&mut writes.tombstoned);
        let queue_changes = QueueChanges {
            index,
            at: millis(entry.at),
            state: &after,
            resources: resource_changes,
            expired: &expired,
            is_replicated,
        };
        let summaries = self.write_summaries(&mut batch, &queue_changes, writes.documents())?;
        sources.write(&mut batch)?;
        // `Ledger::apply` reads no clock, because it promises identical stores.
        if entry.index.is_none() || is_replicated {
            let mut cutoff = self.cutoff.lock();
            cutoff.advance(millis(clock::now()));
            cutoff.save(&mut meta);
        }
        batch.put(layout::META, to_bytes(&meta));
        if let Some(position) = entry.position {
            batch.put(layout::POSITION, position);
        }
        write_guard.write(batch, tombstoned, index)?;
        // Removes the validators of deleted and changed collections.
        inner.validators.retain(|key, (compiled_from, _)| {
            after
                .get(key)
                .is_some_and(|stored| Arc::ptr_eq(stored, compiled_from))
        });
        self.queues
            .record(&queue_changes, summaries, writes.documents());
        self.committed.store(after);
        inner.meta = meta;
        if let Some(file) = file {
            inner.file = file;
        }
        let has_events = self.queue_record_events(&applied.changes);
        drop(inner);
        if has_events {
            self.send_record_events();
        }
        Ok(applied)
    }

    /// Records a rejected changeset as applied. It changed nothing.
    pub(super) fn mark_applied(
        &self,
        index: u64,
        position: Option<Vec<u8>>,
    ) -> Result<(), Rejection> {
        let mut inner = self.inner.lock();
        let mut meta = inner.meta.clone();
        meta.applied = index;
        let mut batch = Batch::new();
        batch.put(layout::META, to_bytes(&meta));
        if let Some(position) = position {
            batch.put(layout::POSITION, position).set_urgent();
        }
        self.store.write(batch)?;
        inner.meta = meta;
        Ok(())
    }

    fn write_resource(
        &self,
        batch: &mut Batch,
        sources: &mut Sources<'_>,
        key: &Key,
        after: &State,
    ) -> Result<(), LedgerError> {
        // Resource records are read only at the next startup, so an in-memory ledger skips them.
        // Module records are still needed, because only they provide the contents of assets.
        if self.is_in_memory && key.kind != Kind::Module {
            return Ok(());
        }
        let store_key = layout::resource(key);
        if let Some(bytes) = self.store.get(&store_key)? {
            let old: Record =
                serde_json::from_slice(&bytes).map_err(|e| Unreadable::new(key, e))?;
            sources.release(&old);
        }
        match after.get(key) {
            Some(stored) => {
                let mut record = self.codec.record(stored);
                sources.extract(&mut record);
                sources.provide_assets(&stored.spec);
                batch.put(store_key, to_bytes(&record))
            }
            None => batch.delete(store_key),
        };
        Ok(())
    }
}
