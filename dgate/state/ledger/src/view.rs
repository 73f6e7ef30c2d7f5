//! A point-in-time view of the documents and history that allows concurrent writes.
//!
//! While a [`View`] is open, each write first saves the records that it replaces. The view reads
//! the store and overlays the saved records. If they exceed a memory limit, writers block until the
//! view is closed.

use super::backup_readers::Readers;
use super::pages::{Page, Record, Records};
use crate::{BackupError, layout};
use dgate_store::{Batch, DiskStatus, Store, StoreError, Visit};
use parking_lot::{Condvar, Mutex};
use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

/// The approximate memory limit for saved records, in bytes.
const LIMIT: usize = 64 << 20;

/// A record's memory overhead in addition to its key and value.
const OVERHEAD: usize = 96;

/// A store wrapper that supports one open view at a time.
pub(super) struct ViewableStore {
    store: Arc<dyn Store>,
    /// Set while a view is open.
    replaced: Mutex<Option<Replaced>>,
    closed: Condvar,
    /// The backup readers. Backups cannot use a view, because a slow one would block writers.
    pub(super) readers: Readers,
}

#[derive(Default)]
struct Replaced {
    /// The original value of each modified key, or `None` if the key did not exist.
    records: BTreeMap<Vec<u8>, Option<Vec<u8>>>,
    bytes: usize,
}

impl ViewableStore {
    pub(super) fn new(store: Arc<dyn Store>) -> Self {
        Self {
            store,
            replaced: Mutex::default(),
            closed: Condvar::new(),
            readers: Readers::default(),
        }
    }

    /// Opens a view, waiting for any other view to close. The caller must hold the ledger lock, so
    /// that no write is in progress.
    pub(super) fn view(&self) -> View<'_> {
        let mut replaced = self.replaced.lock();
        self.closed
            .wait_while(&mut replaced, |replaced| replaced.is_some());
        *replaced = Some(Replaced::default());
        View(self)
    }

    /// Returns whether deleted documents would accumulate in memory for a view or a lagging backup.
    pub(super) fn is_buffering_old_values(&self) -> bool {
        self.readers.are_busy() || self.replaced.lock().is_some()
    }

    /// Returns the next page for a [backup reader](Readers::page).
    pub(super) fn backup_page(&self, reader: u64) -> Result<Option<Vec<Record>>, BackupError> {
        self.readers.page(reader, &self.store)
    }

    /// Blocks while an open view exceeds its memory limit.
    pub(super) fn wait_for_view_capacity(&self) {
        self.closed
            .wait_while(&mut self.replaced.lock(), |replaced| {
                replaced
                    .as_ref()
                    .is_some_and(|replaced| replaced.bytes > LIMIT)
            });
    }

    fn save_old_value(&self, key: &[u8]) -> Result<(), StoreError> {
        let mut replaced = self.replaced.lock();
        if let Some(replaced) = &mut *replaced
            && !replaced.records.contains_key(key)
        {
            let old = self.store.get(key)?;
            replaced.bytes += OVERHEAD + key.len() + old.as_ref().map_or(0, Vec::len);
            replaced.records.insert(key.to_vec(), old);
        }
        Ok(())
    }
}

impl Store for ViewableStore {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
        self.store.get(key)
    }

    fn scan(&self, from: &[u8], to: Option<&[u8]>, visit: Visit<'_>) -> Result<(), StoreError> {
        self.store.scan(from, to, visit)
    }

    fn scan_back(
        &self,
        from: &[u8],
        to: Option<&[u8]>,
        visit: Visit<'_>,
    ) -> Result<(), StoreError> {
        self.store.scan_back(from, to, visit)
    }

    fn write(&self, batch: Batch) -> Result<(), StoreError> {
        let prefixes = layout::replicated();
        let is_replicated = |key: &&[u8]| prefixes.iter().any(|prefix| key.starts_with(prefix));
        let keys = batch.iter().map(|(key, _)| key).filter(is_replicated);
        for (at, key) in keys.enumerate() {
            if at == 0 {
                self.wait_for_view_capacity();
            }
            self.save_old_value(key)?;
        }
        self.readers
            .around_write(&*self.store, batch, |batch| self.store.write(batch))
    }

    fn sync(&self) -> Result<(), StoreError> {
        self.store.sync()
    }

    fn disk(&self) -> Option<DiskStatus> {
        self.store.disk()
    }

    fn check_free_space(
        &self,
        bytes: u64,
        priority: dgate_store::Priority,
    ) -> Result<(), StoreError> {
        self.store.check_free_space(bytes, priority)
    }

    fn reclaim(&self) -> bool {
        self.store.reclaim()
    }

    fn report_rejected_write(&self, error: &StoreError) {
        self.store.report_rejected_write(error);
    }

    fn is_lock_requested(&self) -> bool {
        self.store.is_lock_requested()
    }

    fn close(&self) -> Result<(), StoreError> {
        self.store.close()
    }
}

/// The replicated records at the time of [`ViewableStore::view`].
pub(super) struct View<'a>(&'a ViewableStore);

impl Records for View<'_> {
    fn page(&self, from: &[u8], end: &[u8]) -> Result<Page, StoreError> {
        // Read the store first. Writers save old values before writing, so the overlay then covers
        // every change in the page.
        let Page { records, next } = self.0.store.page(from, end)?;
        let mut records: BTreeMap<_, _> = records.into_iter().collect();
        let until = next.as_deref().unwrap_or(end);
        let range = (Bound::Included(from), Bound::Excluded(until));
        if let Some(replaced) = &*self.0.replaced.lock() {
            for (key, old) in replaced.records.range::<[u8], _>(range) {
                match old {
                    Some(old) => records.insert(key.clone(), old.clone()),
                    None => records.remove(key),
                };
            }
        }
        let records = records.into_iter().collect();
        Ok(Page { records, next })
    }
}

impl Drop for View<'_> {
    fn drop(&mut self) {
        *self.0.replaced.lock() = None;
        self.0.closed.notify_all();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{ChangeSet, Codec, Ledger, Options};
    use dgate_model::config::Node;
    use dgate_model::resource::{Document, Key, Kind, Spec};
    use dgate_store::MemoryStore;
    use serde_json::json;

    #[test]
    fn a_snapshot_ignores_concurrent_writes() {
        let ledger = Ledger::open(Arc::new(MemoryStore::new()), Codec::default(), 2).unwrap();
        let apply = |change| {
            let index = ledger.last_applied() + 1;
            let now = time::OffsetDateTime::now_utc();
            ledger
                .apply(index, now, change, &Options::default())
                .unwrap();
        };
        let put = |kind, spec| {
            apply(ChangeSet::put(
                Spec::stored(kind, &Node::from_json(&spec)).unwrap(),
            ));
        };
        let write = |id: &str, bytes| {
            let document = Document::new("n", "c", id, "x".repeat(bytes).into());
            apply(ChangeSet::put(Spec::Document(Box::new(document))));
        };
        put(Kind::Namespace, json!({"name": "n"}));
        put(Kind::Collection, json!({"namespace": "n", "name": "c"}));
        (0..10).for_each(|id| write(&id.to_string(), 400_000));
        let copy = |meanwhile: &dyn Fn(usize)| {
            let mut lines = Vec::new();
            let mut line = |line: &str| {
                meanwhile(lines.len());
                lines.push(line.to_owned());
                true
            };
            ledger.copy(&mut line).unwrap();
            lines
        };
        let quiet = copy(&|_| ());
        let busy = copy(&|count| {
            let id = (count * 7 % 10).to_string();
            write(&id, count);
            write(&format!("{id}-new"), count);
            if count % 2 == 0 {
                apply(ChangeSet::delete(Key::document("n", "c", &id)));
            }
            put(Kind::Namespace, json!({"name": format!("n{count}")}));
        });
        assert!(busy == quiet);
        assert!(copy(&|_| ()) != quiet);
    }

    #[test]
    fn writers_wait_when_the_replaced_records_reach_the_limit() {
        let store = ViewableStore::new(Arc::new(MemoryStore::new()));
        let write = |key: &str, bytes| {
            let mut batch = Batch::new();
            batch.put(key, vec![0; bytes]);
            store.write(batch).unwrap();
        };
        write("document/a", LIMIT);
        let view = store.view();
        write("document/a", 1);
        write("raft/vote", 1);
        std::thread::scope(|scope| {
            let waiting = scope.spawn(|| write("document/b", 1));
            let page = view.page(b"document/", b"document0").unwrap();
            assert_eq!(page.records.len(), 1);
            assert_eq!(page.records[0].1.len(), LIMIT);
            assert!(!waiting.is_finished());
            drop(view);
        });
        assert_eq!(store.get(b"document/b").unwrap(), Some(vec![0]));
    }
}
