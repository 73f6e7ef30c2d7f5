//! Migrates a store from an older format.
//!
//! Format 1 embeds a module's source in every record of that module, including the history, and
//! formats 1 and 2 do the same with large values. The migration first updates the format number, so
//! that older releases reject a partially converted store. It then converts the records page by
//! page, each in one batch with its reference counts. An interrupted migration resumes at the next
//! startup, and records that it has not reached remain readable.

use super::layout::{FORMAT, FORMAT_WITHOUT_POSITIONS};
use super::pages::Records;
use super::record::Record;
use super::revisions::ChangeRecord;
use super::sources::{Sources, load_values};
use super::{Ledger, LedgerError, layout, to_bytes};
use dgate_core::Registry;
use dgate_model::resource::Key;
use dgate_store::Batch;
use std::sync::Arc;

const LOG_TARGET: &str = "dgate::ledger::migrate";

/// Converts a resource's record, and returns whether it has changed.
type Convert<'a> = &'a dyn Fn(&Key, &mut Record, &mut Sources<'_>) -> bool;

impl Ledger {
    pub(super) fn migrate(&self) -> Result<(), LedgerError> {
        let meta = self.inner.lock().meta.clone();
        if meta.format >= FORMAT_WITHOUT_POSITIONS && !meta.migrating {
            return Ok(());
        }
        // Verify the encryption key first. After migrating with the wrong key, neither this nor an
        // older release could read the store.
        self.keys(&meta)?;
        // Likewise, a store that this release cannot load must stay usable by the previous one.
        if meta.format == 2 {
            self.load()?;
        }
        tracing::info!(
            target: LOG_TARGET,
            from = meta.format,
            to = FORMAT,
            "migrating the storage to the format of this release"
        );
        match self.convert_store() {
            // A gateway must start on a full disk, because only then can data be deleted. Each
            // commit stores the new format number along with its own records.
            Err(LedgerError::Store(error)) if error.is_write_rejection() && meta.format > 1 => {
                tracing::warn!(target: LOG_TARGET, %error, "the migration of the storage is incomplete, and continues at the next startup");
                Ok(())
            }
            result => result,
        }
    }

    fn convert_store(&self) -> Result<(), LedgerError> {
        let mut inner = self.inner.lock();
        inner.meta.update_format();
        inner.meta.migrating = true;
        let mut batch = Batch::new();
        batch.put(layout::META, to_bytes(&inner.meta));
        self.store.write(batch)?;

        self.convert_all(&|_, record, sources| sources.extract_embedded(record))?;

        inner.meta.migrating = false;
        let mut batch = Batch::new();
        batch.put(layout::META, to_bytes(&inner.meta));
        self.store.write(batch)?;
        Ok(self.store.sync()?)
    }

    /// Encrypts the sensitive fields of these plugins from now on, and those that an earlier release
    /// has stored in plaintext. The format stays the same.
    pub fn seal_plugin_configs(&self, registry: Arc<Registry>) {
        let mut inner = self.inner.lock();
        if !self.codec.set_registry(registry) || inner.meta.has_sealed_plugins {
            return;
        }
        match self.convert_all(&|key, record, sources| self.seal_stored(key, record, sources)) {
            // The next commit stores the flag.
            Ok(()) => inner.meta.has_sealed_plugins = true,
            Err(error) => {
                tracing::warn!(target: LOG_TARGET, %error, "the encryption of stored plugin settings is incomplete, and continues at the next startup");
            }
        }
    }

    /// Seals the plugin configurations of a stored record, including its large settings, which are
    /// stored separately. Returns whether the record has changed.
    fn seal_stored(&self, key: &Key, record: &mut Record, sources: &mut Sources<'_>) -> bool {
        let mut whole = record.clone();
        if load_values(&self.store, &mut whole).is_err()
            || !self.codec.seal_plugins(key, &mut whole)
        {
            return false;
        }
        sources.release_values(record);
        sources.extract_embedded(&mut whole);
        *record = whole;
        true
    }

    fn convert_all(&self, convert: Convert<'_>) -> Result<(), LedgerError> {
        self.convert_records(layout::CHANGES, |_, bytes, sources| {
            migrated_change(bytes, sources, convert)
        })?;
        self.convert_records(layout::RESOURCES, |store_key, bytes, sources| {
            migrated_resource(&layout::resource_key(store_key)?, bytes, sources, convert)
        })
    }

    /// Converts the records with a prefix in pages, because the history may not fit in memory.
    /// `convert` gets a key and its record, and returns `None` to leave the record unchanged.
    fn convert_records(
        &self,
        prefix: &str,
        convert: impl Fn(&[u8], &[u8], &mut Sources<'_>) -> Option<Vec<u8>>,
    ) -> Result<(), LedgerError> {
        let end = layout::prefix_end(prefix.as_bytes());
        let mut next = Some(prefix.as_bytes().to_vec());
        while let Some(from) = next {
            let page = self.store.page(&from, &end)?;
            let mut sources = Sources::new(&*self.store);
            let mut batch = Batch::new();
            for (key, record) in page.records {
                if let Some(migrated) = convert(&key, &record, &mut sources) {
                    batch.put(key, migrated);
                }
            }
            sources.write(&mut batch)?;
            if !batch.is_empty() {
                self.store.write(batch)?;
                // The store reuses the space of the old records only after a sync.
                self.store.sync()?;
            }
            next = page.next;
        }
        Ok(())
    }
}

/// Converts a resource record. A corrupt record is skipped here and reported when it is loaded.
fn migrated_resource(
    key: &Key,
    bytes: &[u8],
    sources: &mut Sources<'_>,
    convert: Convert<'_>,
) -> Option<Vec<u8>> {
    let mut record: Record = serde_json::from_slice(bytes).ok()?;
    let has_changed = convert(key, &mut record, sources);
    has_changed.then(|| to_bytes(&record))
}

fn migrated_change(
    bytes: &[u8],
    sources: &mut Sources<'_>,
    convert: Convert<'_>,
) -> Option<Vec<u8>> {
    let mut change: ChangeRecord = serde_json::from_slice(bytes).ok()?;
    let key = change.change.key.clone();
    let mut has_changed = false;
    for record in change.records_mut() {
        has_changed |= convert(&key, record, sources);
    }
    has_changed.then(|| to_bytes(&change))
}
