//! Document and secret stores for sandboxed test runs. The module can read stored documents, but
//! its writes go to an in-memory overlay. Secrets are replaced with placeholders, because the log
//! or response could reveal their values.

use super::record::SandboxLog;
use async_trait::async_trait;
use dgate_control::ModuleStores;
use dgate_core::exchange::Identity;
use dgate_js::{
    DocumentPath, DocumentStore, DocumentWrite, NewMessage, Precondition, Query, QueueMetrics,
    QuotaUsage, RecordPage, SecretStore, StateFailure, StateRecord, StoreError,
};
use dgate_model::resource::{Increment, Key, Kind, State};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;
use tokio::sync::Mutex;

/// Maximum number of documents that a test run can change. Each is at most 1 MiB.
const MAX_CHANGED_DOCUMENTS: usize = 100;

/// The revision of a test run's first write, which is higher than any stored revision.
const FIRST_REVISION: u64 = 1 << 52;

/// A secret store that returns a placeholder for each existing secret.
pub(super) struct PlaceholderSecrets(pub(super) Arc<State>);

impl PlaceholderSecrets {
    pub(super) fn text(&self, namespace: &str, name: &str) -> Option<String> {
        let stored = self.0.get(&Key::new(Kind::Secret, namespace, name));
        stored.map(|_| format!("placeholder-for-secret-{name}"))
    }
}

#[async_trait]
impl SecretStore for PlaceholderSecrets {
    async fn get(&self, namespace: &str, name: &str) -> Result<Option<String>, StoreError> {
        Ok(self.text(namespace, name))
    }
}

/// The documents that a test run has written. `None` marks a deletion.
type Changes = BTreeMap<Key, Option<StateRecord>>;

/// A document store that overlays one test run's changes on the stored documents.
pub(super) struct SandboxDocuments {
    stored: ModuleStores,
    /// Locked for the duration of a write, so that concurrent increments are not lost.
    changes: Mutex<Changes>,
    next_revision: AtomicU64,
    record: Arc<SandboxLog>,
}

impl SandboxDocuments {
    pub(super) fn new(stored: ModuleStores, record: Arc<SandboxLog>) -> Self {
        Self {
            stored,
            changes: Mutex::default(),
            next_revision: AtomicU64::new(FIRST_REVISION),
            record,
        }
    }

    async fn current(
        &self,
        changes: &Changes,
        key: &Key,
    ) -> Result<Option<StateRecord>, StoreError> {
        let (collection, id) = key.place();
        let path = DocumentPath::new(&key.namespace, collection, id);
        let stored = self.stored.read(path).await?;
        Ok(changes.get(key).cloned().unwrap_or(stored))
    }

    fn record_change(
        &self,
        changes: &mut Changes,
        key: Key,
        document: Option<StateRecord>,
    ) -> Result<(), StoreError> {
        if changes.len() >= MAX_CHANGED_DOCUMENTS && !changes.contains_key(&key) {
            let message =
                format!("a test run can change at most {MAX_CHANGED_DOCUMENTS} documents");
            return Err(StoreError::new("too_large", message));
        }
        let message = match &document {
            Some(document) => format!("write {} = {}: not stored", key.name, document.data),
            None => format!("delete {}: not stored", key.name),
        };
        self.record.log_effect("document", message);
        changes.insert(key, document);
        Ok(())
    }

    /// Validates `data` as the ledger would, and records it as the successor of `existing`.
    async fn replace(
        &self,
        changes: &mut Changes,
        key: Key,
        existing: Option<StateRecord>,
        data: String,
    ) -> Result<StateRecord, StoreError> {
        self.stored.check(&key, &data).await?;
        let document = StateRecord {
            id: key.place().1.to_owned(),
            version: existing.map_or(0, |existing| existing.version) + 1,
            revision: self.next_revision.fetch_add(1, Relaxed),
            data,
        };
        self.record_change(changes, key, Some(document.clone()))?;
        Ok(document)
    }
}

#[async_trait]
impl DocumentStore for SandboxDocuments {
    async fn quotas(
        &self,
        namespace: &str,
        consumer: Identity,
    ) -> Result<Vec<QuotaUsage>, StoreError> {
        self.stored.quotas(namespace, consumer).await
    }

    async fn read(&self, path: DocumentPath<'_>) -> Result<Option<StateRecord>, StoreError> {
        let changes = self.changes.lock().await;
        self.current(&changes, &path.key()).await
    }

    async fn write(
        &self,
        path: DocumentPath<'_>,
        data: String,
        condition: Precondition,
        _: Option<Duration>,
    ) -> Result<StateRecord, StateFailure> {
        let key = path.key();
        let mut changes = self.changes.lock().await;
        let existing = self.current(&changes, &key).await?;
        condition.check(path, existing.as_ref())?;
        Ok(self.replace(&mut changes, key, existing, data).await?)
    }

    async fn add(
        &self,
        path: DocumentPath<'_>,
        increment: &Increment,
    ) -> Result<i64, StateFailure> {
        let key = path.key();
        let mut changes = self.changes.lock().await;
        let existing = self.current(&changes, &key).await?;
        let applied = increment.apply(existing.as_ref().map(|existing| &*existing.data));
        let (data, value) = applied.map_err(|error| StoreError::invalid(&[error]))?;
        self.replace(&mut changes, key, existing, data.to_string())
            .await?;
        Ok(value)
    }

    async fn remove(
        &self,
        path: DocumentPath<'_>,
        condition: Precondition,
    ) -> Result<(), StateFailure> {
        let key = path.key();
        let mut changes = self.changes.lock().await;
        let existing = self.current(&changes, &key).await?;
        condition.check(path, existing.as_ref())?;
        if existing.is_some() {
            self.record_change(&mut changes, key, None)?;
        }
        Ok(())
    }

    /// Discards the messages, because a consumer must not act on a trial.
    async fn send(
        &self,
        namespace: &str,
        messages: Vec<NewMessage>,
        write: Option<DocumentWrite<'_>>,
    ) -> Result<Option<StateRecord>, StateFailure> {
        self.stored.check_messages(namespace, messages).await?;
        let Some(DocumentWrite {
            path,
            data,
            condition,
            ttl,
        }) = write
        else {
            return Ok(None);
        };
        match data {
            Some(data) => self.write(path, data, condition, ttl).await.map(Some),
            None => self.remove(path, condition).await.map(|()| None),
        }
    }

    async fn queue_metrics(
        &self,
        namespace: &str,
        queue: &str,
    ) -> Result<QueueMetrics, StoreError> {
        self.stored.queue_metrics(namespace, queue).await
    }

    async fn page(
        &self,
        namespace: &str,
        collection: &str,
        query: Query,
    ) -> Result<RecordPage, StoreError> {
        let stored = self.stored.page(namespace, collection, query.clone());
        let RecordPage { items, mut next } = stored.await?;
        let mut all: BTreeMap<_, _> = items.into_iter().map(|d| (d.id.clone(), d)).collect();
        for (key, change) in self.changes.lock().await.iter() {
            let (key_collection, id) = key.place();
            let in_page = key.namespace == namespace
                && key_collection == collection
                && id.starts_with(&query.prefix)
                && query.cursor.as_deref().is_none_or(|after| id > after)
                && next.as_deref().is_none_or(|last| id <= last);
            match change {
                Some(document) if in_page => drop(all.insert(id.to_owned(), document.clone())),
                None if in_page => drop(all.remove(id)),
                _ => {}
            }
        }
        let mut items: Vec<_> = all.into_values().collect();
        if items.len() > query.limit {
            items.truncate(query.limit);
            next = items.last().map(|last| last.id.clone());
        }
        Ok(RecordPage { items, next })
    }

    async fn is_public(&self, namespace: &str, collection: &str) -> bool {
        self.stored.is_public(namespace, collection).await
    }

    fn is_persistent(&self) -> bool {
        self.stored.is_persistent()
    }

    async fn catch_up(&self) -> Result<(), StoreError> {
        self.stored.catch_up().await
    }
}
