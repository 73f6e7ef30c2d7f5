//! Keeps the documents of `dgate/state` in memory, for engines outside a gateway.

use super::store::{
    DocumentPath, DocumentStore, Precondition, Query, RecordPage, StateFailure, StateRecord,
    StoreError,
};
use async_trait::async_trait;
use dgate_model::resource::Increment;
use parking_lot::RwLock;
use serde_json::Value as Json;
use std::collections::BTreeMap;
use std::time::Duration;
// The fake timers of tests can move this clock.
use tokio::time::Instant;

/// Maximum size of all documents, in bytes.
const CAPACITY: usize = 256 * 1024 * 1024;

/// Stores documents in memory. They are lost when the process ends.
#[derive(Default)]
pub struct MemoryState {
    documents: RwLock<Documents>,
}

#[derive(Default)]
struct Documents {
    entries: BTreeMap<DocumentKey, Entry>,
    bytes: usize,
    last_revision: u64,
}

type DocumentKey = [String; 3];

fn document_key(path: DocumentPath<'_>) -> DocumentKey {
    [path.namespace, path.collection, path.id].map(str::to_owned)
}

struct Entry {
    record: StateRecord,
    expires: Option<Instant>,
}

impl Entry {
    fn is_unexpired(&self) -> bool {
        self.expires.is_none_or(|at| at > Instant::now())
    }
}

impl Documents {
    fn entry(&self, path: DocumentPath<'_>) -> Option<&Entry> {
        let entry = self.entries.get(&document_key(path))?;
        entry.is_unexpired().then_some(entry)
    }

    fn record(&self, path: DocumentPath<'_>) -> Option<&StateRecord> {
        Some(&self.entry(path)?.record)
    }

    /// Stores the next version of a document.
    fn store(
        &mut self,
        path: DocumentPath<'_>,
        data: String,
        expires: Option<Instant>,
    ) -> Result<StateRecord, StoreError> {
        let key = document_key(path);
        let replaced = self
            .entries
            .get(&key)
            .map_or(0, |old| old.record.data.len());
        let bytes = self.bytes - replaced + data.len();
        if bytes > CAPACITY {
            return Err(StoreError::new(
                "unavailable",
                "the in-memory store is full",
            ));
        }
        self.bytes = bytes;
        self.last_revision += 1;
        let record = StateRecord {
            id: path.id.to_owned(),
            data,
            version: self.record(path).map_or(0, |old| old.version) + 1,
            revision: self.last_revision,
        };
        let entry = Entry {
            record: record.clone(),
            expires,
        };
        self.entries.insert(key, entry);
        Ok(record)
    }
}

impl MemoryState {
    /// Like [`DocumentStore::add`], if `check` accepts the new data.
    pub(crate) fn increment_if(
        &self,
        path: DocumentPath<'_>,
        increment: &Increment,
        check: impl FnOnce(&Json) -> Result<(), StoreError>,
    ) -> Result<i64, StoreError> {
        let mut documents = self.documents.write();
        let existing = documents.entry(path);
        let applied = increment.apply(existing.map(|entry| &*entry.record.data));
        let (data, value) = applied.map_err(|error| StoreError::invalid(&[error]))?;
        check(&data)?;
        let expires = match existing {
            Some(entry) => entry.expires,
            None => increment
                .ttl
                .and_then(|ttl| Instant::now().checked_add(*ttl)),
        };
        documents.store(path, data.to_string(), expires)?;
        Ok(value)
    }
}

#[async_trait]
impl DocumentStore for MemoryState {
    async fn read(&self, path: DocumentPath<'_>) -> Result<Option<StateRecord>, StoreError> {
        Ok(self.documents.read().record(path).cloned())
    }

    async fn write(
        &self,
        path: DocumentPath<'_>,
        data: String,
        condition: Precondition,
        ttl: Option<Duration>,
    ) -> Result<StateRecord, StateFailure> {
        let mut documents = self.documents.write();
        condition.check(path, documents.record(path))?;
        let expires = ttl.and_then(|ttl| Instant::now().checked_add(ttl));
        Ok(documents.store(path, data, expires)?)
    }

    async fn add(
        &self,
        path: DocumentPath<'_>,
        increment: &Increment,
    ) -> Result<i64, StateFailure> {
        Ok(self.increment_if(path, increment, |_| Ok(()))?)
    }

    async fn remove(
        &self,
        path: DocumentPath<'_>,
        condition: Precondition,
    ) -> Result<(), StateFailure> {
        let mut documents = self.documents.write();
        condition.check(path, documents.record(path))?;
        if let Some(entry) = documents.entries.remove(&document_key(path)) {
            documents.bytes -= entry.record.data.len();
        }
        Ok(())
    }

    async fn page(
        &self,
        namespace: &str,
        collection: &str,
        query: Query,
    ) -> Result<RecordPage, StoreError> {
        let documents = self.documents.read();
        let first = query.cursor.as_deref().unwrap_or(&query.prefix);
        let mut matching = documents
            .entries
            .range(document_key(DocumentPath::new(namespace, collection, first))..)
            .take_while(|([n, c, id], _)| {
                n == namespace && c == collection && id.starts_with(&query.prefix)
            })
            .filter(|(_, entry)| entry.is_unexpired())
            .map(|(_, entry)| &entry.record);
        let items = matching.by_ref().take(query.limit).cloned().collect();
        let next = matching.next().map(|record| record.id.clone());
        Ok(RecordPage { items, next })
    }
}
