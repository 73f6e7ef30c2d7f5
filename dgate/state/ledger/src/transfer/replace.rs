//! Installs a state snapshot from another cluster node with bounded memory.
//!
//! The snapshot and the store are both sorted by key, so documents and history are merged in small
//! batches that keep, overwrite or delete each record. A document that exists in both states stays
//! readable throughout. The old configuration remains intact until the final batch writes the new
//! one with the metadata and log position.

use super::check::{LineParser, index_keys, parse_spec, unreadable};
use super::{Line, Section, convert_sensitive};
use crate::pages::{PAGE, Pages, Record};
use crate::record::{self, Meta};
use crate::sources::{self, Extracted};
use crate::sweep::Cutoff;
use crate::{Ledger, LedgerError, layout, to_bytes};
use dgate_model::resource::State;
use dgate_store::{Batch, Store};
use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::sync::Arc;

/// The store is synced after this many batches, because sled reuses space only then.
const SYNC_EVERY: u64 = 8;

impl Ledger {
    /// Replaces the state and history with a snapshot. `lines` must start after the log position.
    ///
    /// # Errors
    /// After an error or a crash, the store may contain documents and revisions from both states.
    /// The caller must retry before applying any entry.
    pub fn replace(
        &self,
        lines: &mut dyn Iterator<Item = io::Result<String>>,
        position: Vec<u8>,
    ) -> Result<Arc<State>, LedgerError> {
        let mut inner = self.inner.lock();
        self.viewable.readers.interrupt();
        self.finish_removal(&mut inner)?;
        let mut parser = LineParser::default();
        let mut lines = lines.map(|text| parser.read(&text.map_err(unreadable)?));
        let Some(Line::State {
            revision,
            applied,
            oldest,
            digest_key,
            swept_until,
            listed_order_since,
            entry_positions_since,
            ..
        }) = lines.next().transpose()?
        else {
            return Err(unreadable("it is empty").into());
        };
        let mut meta = Meta {
            revision,
            applied,
            oldest,
            digest_key: self.codec.seal("meta/digest_key", &digest_key),
            swept_until,
            listed_order_since,
            entry_positions_since,
            unconfirmed_time: None,
            former_file: None,
            // The large settings in an older sender's history are sealed at the next startup.
            has_sealed_plugins: false,
            ..inner.meta.clone()
        };
        meta.update_format();
        let mut state = State::with_keys(self.keys(&meta)?);
        let mut merge = Merge::new(&self.store);
        for prefix in layout::replicated() {
            if !Merge::covers(prefix) {
                self.scan(prefix, &mut |key, _| {
                    merge.final_batch.delete(key);
                    Ok(())
                })?;
            }
        }
        for line in lines {
            self.install(line?, &mut state, &mut merge)?;
        }
        if !parser.complete {
            return Err(unreadable("it is incomplete").into());
        }
        let mut batch = merge.finish()?;
        state.set_revision(revision);
        state.set_listed_order_since(listed_order_since);
        state.set_entry_positions_since(entry_positions_since);
        self.write_rollouts(&mut batch, &State::default(), &state);
        let summaries = self.rewrite_summaries(&mut batch, &state, applied)?;
        batch.put(layout::META, to_bytes(&meta));
        batch.put(layout::POSITION, position);
        self.store.write(batch)?;
        self.store.sync()?;
        self.backfill_authors(&mut state);
        *self.cutoff.lock() = Cutoff::from_meta(&meta);
        self.queues.reset(applied, summaries);
        inner.meta = meta;
        inner.validators.clear();
        let state = Arc::new(state);
        self.committed.store(state.clone());
        Ok(state)
    }

    fn install(
        &self,
        line: Line,
        state: &mut State,
        merge: &mut Merge<'_>,
    ) -> Result<(), LedgerError> {
        let key = line.key();
        let value = match line {
            Line::State { .. } | Line::End { .. } => None,
            Line::Resource {
                kind,
                spec,
                revision,
                created_at,
                updated_at,
                file,
                owner,
                updated_by,
                manual_changes,
                declarations,
            } => {
                let spec = parse_spec(&kind, &spec)?;
                let key = spec.key();
                state.insert(spec, revision, created_at, updated_at);
                state.set_file(&key, file);
                state.set_owner(&key, owner);
                state.set_author(&key, updated_by);
                state.set_manual_changes(&key, manual_changes);
                state.set_declarations(&key, declarations);
                if let Some(stored) = state.get(&key) {
                    let mut record = self.codec.record(stored);
                    // Discard the source, which arrives on its own line with a reference count that
                    // includes this record.
                    sources::take_source(&mut record);
                    merge.extract_values(&mut record)?;
                    merge
                        .final_batch
                        .put(layout::resource(&key), to_bytes(&record));
                }
                None
            }
            Line::Rollout(rollout) => {
                state.put_rollout(*rollout);
                None
            }
            Line::Document { record, .. } => Some(record.into_bytes()),
            Line::Revision(revision) => Some(to_bytes(&revision)),
            Line::Change { mut record, .. } => {
                convert_sensitive(&mut record, |context, text| {
                    Ok(self.codec.seal(context, text))
                })?;
                let resource = record.change.key.clone();
                for record in record.records_mut() {
                    // The sender may run a release that does not seal them.
                    self.codec.seal_plugins(&resource, record);
                    merge.extract_values(record)?;
                }
                Some(to_bytes(&record))
            }
            Line::Source { hash, text, .. } if sources::is_value(&hash) => {
                let is_used = merge.value_references.contains_key(&hash);
                is_used.then(|| text.into_bytes())
            }
            Line::Source {
                hash,
                text,
                records,
            } => {
                let count = layout::source_ref_count(&hash);
                merge.final_batch.put(count, records.to_be_bytes());
                Some(text.into_bytes())
            }
        };
        if let Some((section, key)) = key
            && let Some(value) = value
        {
            merge.put(section, key, value)?;
        }
        Ok(())
    }
}

/// Merges sorted records into the store, deleting stored records that the input does not contain.
struct Merge<'a> {
    store: &'a dyn Store,
    /// Cursors over the stored records that have not been compared yet.
    old: VecDeque<(Section, Pages<'a>)>,
    batch: Batch,
    /// The bytes that `batch` deletes.
    deleted: usize,
    batches: u64,
    /// The final batch, which is committed together with the new configuration.
    final_batch: Batch,
    /// The reference counts of the new state's large values, by storage name.
    value_references: BTreeMap<String, u64>,
}

impl<'a> Merge<'a> {
    fn new(store: &'a Arc<dyn Store>) -> Self {
        Self {
            store: &**store,
            old: Section::ALL
                .map(|section| (section, Pages::new(store, section.prefix())))
                .into(),
            batch: Batch::new(),
            deleted: 0,
            batches: 0,
            final_batch: Batch::new(),
            value_references: BTreeMap::new(),
        }
    }

    /// Stores the large values that a record embeds, and counts all its references to values.
    fn extract_values(&mut self, record: &mut record::Record) -> Result<(), LedgerError> {
        for Extracted { name, text } in sources::take_large_values(record) {
            if !self.value_references.contains_key(&name) {
                self.batch.put(layout::source(&name), text);
            }
        }
        for name in record.values.values() {
            *self.value_references.entry(name.clone()).or_default() += 1;
        }
        self.write_if_full()
    }

    /// Returns whether the merge handles keys with this prefix. The expiry index is updated along
    /// with the documents.
    fn covers(prefix: &[u8]) -> bool {
        let mut sections = Section::ALL.into_iter();
        prefix == layout::expiries_until(0).0 || sections.any(|section| section.prefix() == prefix)
    }

    fn put(&mut self, section: Section, key: Vec<u8>, value: Vec<u8>) -> Result<(), LedgerError> {
        self.delete_before(Some((section, &key)))?;
        let old = match self.old.front_mut() {
            Some((_, pages)) => pages.next_if(|old| old == key)?,
            None => None,
        };
        match old {
            Some((_, old)) if old == value => return Ok(()),
            Some(old) => self.delete_indexes(section, &old)?,
            None => {}
        }
        if section == Section::Documents {
            for at in index_keys(&key, &value)? {
                self.batch.put(at, "");
            }
        }
        self.batch.put(key, value);
        self.write_if_full()
    }

    /// Deletes the unmatched stored records before `end`, or all of them if `end` is `None`.
    fn delete_before(&mut self, end: Option<(Section, &[u8])>) -> Result<(), LedgerError> {
        while let Some((section, pages)) = self.old.front_mut() {
            let section = *section;
            match pages.next_if(|old| end.is_none_or(|end| (section, old) < end))? {
                // Defer deleting sources, because the old configuration may still need them.
                Some((key, _)) if section == Section::Sources => {
                    let name = String::from_utf8_lossy(&key[layout::SOURCES.len()..]);
                    if !self.value_references.contains_key(&*name) {
                        self.final_batch.delete(key);
                    }
                }
                Some(old) => {
                    self.delete_indexes(section, &old)?;
                    self.deleted += old.1.len();
                    self.batch.delete(old.0);
                    self.write_if_full()?;
                }
                None if end.is_some_and(|(last, _)| last == section) => break,
                None => drop(self.old.pop_front()),
            }
        }
        Ok(())
    }

    fn delete_indexes(&mut self, section: Section, old: &Record) -> Result<(), LedgerError> {
        if section == Section::Documents {
            for at in index_keys(&old.0, &old.1)? {
                self.batch.delete(at);
            }
        }
        Ok(())
    }

    fn write_if_full(&mut self) -> Result<(), LedgerError> {
        if self.batch.bytes() + self.deleted >= PAGE {
            self.store.write(std::mem::take(&mut self.batch))?;
            self.deleted = 0;
            self.batches += 1;
            if self.batches.is_multiple_of(SYNC_EVERY) {
                self.store.sync()?;
            }
        }
        Ok(())
    }

    /// Flushes pending writes and returns the final batch.
    fn finish(mut self) -> Result<Batch, LedgerError> {
        self.delete_before(None)?;
        self.store.write(self.batch)?;
        for (name, count) in self.value_references {
            self.final_batch
                .put(layout::source_ref_count(&name), count.to_be_bytes());
        }
        Ok(self.final_batch)
    }
}
