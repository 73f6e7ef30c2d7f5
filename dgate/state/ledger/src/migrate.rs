//! Migrates a store from an older format.
//!
//! Format 1 embeds a module's source in every record of that module, including the history. The
//! migration first updates the format number, so that older releases reject a partially converted
//! store. It then converts the history page by page, and the modules in one batch. An interrupted
//! migration resumes at the next startup.

use super::layout::FORMAT;
use super::record::Record;
use super::revisions::ChangeRecord;
use super::sources::Sources;
use super::{Ledger, LedgerError, layout, to_bytes};
use dgate_store::Batch;

const LOG_TARGET: &str = "dgate::ledger::migrate";

/// How many bytes of records to convert per batch, because the history may not fit in memory.
const PAGE: usize = 16 << 20;

impl Ledger {
    pub(super) fn migrate(&self) -> Result<(), LedgerError> {
        let mut meta = self.inner.lock().meta.clone();
        if meta.format == FORMAT && !meta.migrating {
            return Ok(());
        }
        // Verify the encryption key first. After migrating with the wrong key, neither this nor an
        // older release could read the store.
        self.keys(&meta)?;
        tracing::info!(
            target: LOG_TARGET,
            from = meta.format,
            to = FORMAT,
            "migrating the storage to the format of this release"
        );
        meta.format = FORMAT;
        meta.migrating = true;
        let mut batch = Batch::new();
        batch.put(layout::META, to_bytes(&meta));
        self.store.write(batch)?;
        // Records whose source is already stored separately are left unchanged.
        let mut from = layout::change(0, 0);
        let end = layout::changes_end();
        loop {
            let mut sources = Sources::new(&*self.store);
            let mut batch = Batch::new();
            let mut bytes = 0;
            let mut next = None;
            self.store.scan(&from, Some(&end), &mut |key, record| {
                if bytes > PAGE {
                    next = Some(key.to_vec());
                    return false;
                }
                bytes += record.len();
                if let Some(migrated) = migrated_change(record, &mut sources) {
                    batch.put(key, migrated);
                }
                true
            })?;
            sources.write(&mut batch)?;
            if !batch.is_empty() {
                self.store.write(batch)?;
            }
            match next {
                Some(next) => from = next,
                None => break,
            }
        }
        let mut sources = Sources::new(&*self.store);
        let mut batch = Batch::new();
        let modules = layout::modules();
        self.scan(&modules, &mut |key, record| {
            if let Some(migrated) = migrated_module(record, &mut sources) {
                batch.put(key, migrated);
            }
            Ok(())
        })?;
        sources.write(&mut batch)?;
        meta.migrating = false;
        batch.put(layout::META, to_bytes(&meta));
        self.store.write(batch)?;
        self.store.sync()?;
        self.inner.lock().meta = meta;
        Ok(())
    }
}

/// Converts a module record. A corrupt record is skipped here and reported when it is loaded.
fn migrated_module(bytes: &[u8], sources: &mut Sources<'_>) -> Option<Vec<u8>> {
    let mut record: Record = serde_json::from_slice(bytes).ok()?;
    sources.extract(&mut record);
    record.source.is_some().then(|| to_bytes(&record))
}

fn migrated_change(bytes: &[u8], sources: &mut Sources<'_>) -> Option<Vec<u8>> {
    let mut change: ChangeRecord = serde_json::from_slice(bytes).ok()?;
    let mut any = false;
    for record in change.records_mut() {
        sources.extract(record);
        any |= record.source.is_some();
    }
    any.then(|| to_bytes(&change))
}
