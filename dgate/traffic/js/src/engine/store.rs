//! The stores behind `dgate/state` and `dgate/secrets`.
//!
//! The engine uses a [`DocumentStore`]. Applications implement the simpler [`StateStore`], which
//! `application_store` adapts. `memory_state` keeps documents in memory.
//!
//! The traits are separate because the released types of `StateStore` cannot carry a revision or an
//! unknown outcome. A single trait would need each operation twice, and every built-in store would
//! have to implement the released half without ever calling it.

use async_trait::async_trait;
use dgate_core::exchange::Identity;
use dgate_model::config::{Diagnostic, Node};
use dgate_model::resource::{Increment, Key, document_id_error};
use parking_lot::RwLock;
use serde_json::Value as Json;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

/// A versioned JSON document in a state store.
#[derive(Clone, Debug, PartialEq)]
pub struct Document {
    /// The document's ID within its collection.
    pub id: String,
    /// The content as JSON.
    pub data: String,
    /// The document's version, which starts at 1 and increases with each write.
    pub version: u64,
}

/// A page of documents.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Page {
    /// The documents on this page, sorted by ID.
    pub items: Vec<Document>,
    /// The cursor of the next page. `None` at the end.
    pub next: Option<String>,
}

/// Selects the documents for `list`.
#[derive(Clone, Debug)]
pub struct Query {
    /// Restricts the results to IDs with this prefix.
    pub prefix: String,
    /// Maximum number of documents.
    pub limit: usize,
    /// The pagination cursor, taken from the previous page's `next` field.
    pub cursor: Option<String>,
}

/// An error returned by a state or secret store.
#[derive(Debug, thiserror::Error)]
#[error("{message}")]
pub struct StoreError {
    /// `conflict`, `invalid`, `not_found`, `forbidden`, `too_large` or `unavailable`. This is the
    /// `code` property of the JavaScript error.
    pub code: &'static str,
    /// A human-readable error message.
    pub message: String,
}

impl StoreError {
    /// Creates an error.
    pub fn new(code: &'static str, message: impl Into<String>) -> Self {
        Self {
            code,
            message: message.into(),
        }
    }

    /// Creates an `invalid` error from diagnostics. Needed by `dgate-admin`.
    pub fn invalid(errors: &[Diagnostic]) -> Self {
        let lines: Vec<_> = errors.iter().map(ToString::to_string).collect();
        Self::new("invalid", lines.join("\n"))
    }
}

/// Validates a document ID before a write.
pub fn check_id(id: &str) -> Result<(), StoreError> {
    match document_id_error(id) {
        Some(problem) => Err(StoreError::new("invalid", format!("the id {problem}"))),
        None => Ok(()),
    }
}

/// Reads the options of `increment`.
pub(crate) fn read_increment(options: &Json) -> Result<Increment, StoreError> {
    Increment::read(&Node::from_json(options)).map_err(|errors| StoreError::invalid(&errors))
}

/// A backend that stores documents by namespace, collection and ID. The engine checks permissions
/// before calling it.
#[async_trait]
pub trait StateStore: Send + Sync + 'static {
    /// Reads a document.
    async fn get(
        &self,
        namespace: &str,
        collection: &str,
        id: &str,
    ) -> Result<Option<Document>, StoreError>;
    /// Writes a document. If `if_version` is set, the stored version must match it, where 0 means
    /// that the document must not exist.
    async fn put(
        &self,
        namespace: &str,
        collection: &str,
        id: &str,
        data: String,
        if_version: Option<u64>,
        ttl: Option<Duration>,
    ) -> Result<Document, StoreError>;
    /// Atomically increments a counter and returns its new value. A missing document is created,
    /// and an existing one keeps its expiry. The default implementation fails with `unavailable`.
    async fn increment(
        &self,
        _namespace: &str,
        _collection: &str,
        _id: &str,
        _increment: &Increment,
    ) -> Result<i64, StoreError> {
        let message = "this application's store does not implement `increment`";
        Err(StoreError::new("unavailable", message))
    }
    /// Deletes a document, if it exists.
    async fn delete(&self, namespace: &str, collection: &str, id: &str) -> Result<(), StoreError>;
    /// Deletes a document if its version matches, and fails with `conflict` otherwise. A missing
    /// document has version 0.
    ///
    /// The default implementation calls `get` and then `delete`, so it can delete a concurrent
    /// write. Override it with an atomic operation if modules use documents as locks.
    async fn delete_if_version(
        &self,
        namespace: &str,
        collection: &str,
        id: &str,
        version: u64,
    ) -> Result<(), StoreError> {
        self.catch_up().await?;
        let stored = self
            .get(namespace, collection, id)
            .await?
            .map(StateRecord::from);
        let path = DocumentPath::new(namespace, collection, id);
        Precondition::from_version(version).check(path, stored.as_ref())?;
        if stored.is_some() {
            self.delete(namespace, collection, id).await?;
        }
        Ok(())
    }
    /// Returns a page of documents.
    async fn list(
        &self,
        namespace: &str,
        collection: &str,
        query: Query,
    ) -> Result<Page, StoreError>;
    /// Whether modules of other namespaces may read the collection.
    async fn is_public(&self, namespace: &str, collection: &str) -> bool;
    /// Waits until reads reflect every write that any cluster node has already acknowledged.
    async fn catch_up(&self) -> Result<(), StoreError> {
        Ok(())
    }
    /// Returns the full interface of a built-in store. Used only inside `dgate-js`.
    fn into_document_store(self: Arc<Self>) -> Option<Arc<dyn DocumentStore>> {
        None
    }
}

/// The location of a document.
#[derive(Clone, Copy)]
pub struct DocumentPath<'a> {
    pub namespace: &'a str,
    pub collection: &'a str,
    pub id: &'a str,
}

impl<'a> DocumentPath<'a> {
    pub fn new(namespace: &'a str, collection: &'a str, id: &'a str) -> Self {
        Self {
            namespace,
            collection,
            id,
        }
    }

    pub fn key(self) -> Key {
        Key::document(self.namespace, self.collection, self.id)
    }
}

/// A [`Document`] with its revision.
#[derive(Clone)]
pub struct StateRecord {
    pub id: String,
    /// The content as JSON.
    pub data: String,
    pub version: u64,
    /// The number of the last write. Unlike the version, it does not restart when the document is
    /// recreated. `None` in an application's store.
    pub revision: Option<u64>,
}

impl From<Document> for StateRecord {
    fn from(Document { id, data, version }: Document) -> Self {
        Self {
            id,
            data,
            version,
            revision: None,
        }
    }
}

impl StateRecord {
    pub(crate) fn into_document(self) -> Document {
        Document {
            id: self.id,
            data: self.data,
            version: self.version,
        }
    }
}

/// A [`Page`] with revisions.
pub struct RecordPage {
    pub items: Vec<StateRecord>,
    pub next: Option<String>,
}

/// What a write requires of the stored document. A missing document has version and revision 0.
#[derive(Clone, Copy, Default)]
pub struct Precondition {
    pub version: Option<u64>,
    pub revision: Option<u64>,
}

impl Precondition {
    pub(crate) fn from_version(version: u64) -> Self {
        Self {
            version: Some(version),
            revision: None,
        }
    }

    /// Fails with `conflict` unless the stored document matches.
    pub fn check(
        self,
        path: DocumentPath<'_>,
        stored: Option<&StateRecord>,
    ) -> Result<(), StoreError> {
        let version = stored.map_or(0, |stored| stored.version);
        let revision = stored.and_then(|stored| stored.revision).unwrap_or(0);
        for (name, expected, found) in [
            ("version", self.version, version),
            ("revision", self.revision, revision),
        ] {
            if let Some(expected) = expected
                && expected != found
            {
                let DocumentPath { collection, id, .. } = path;
                let message = format!("{collection}/{id} is at {name} {found}, not {expected}");
                return Err(StoreError::new("conflict", message));
            }
        }
        Ok(())
    }
}

/// A failed operation of a [`DocumentStore`].
pub struct StateFailure {
    pub error: StoreError,
    /// Whether the write may have taken effect, or may still do so.
    pub is_outcome_unknown: bool,
}

impl From<StoreError> for StateFailure {
    fn from(error: StoreError) -> Self {
        Self {
            error,
            is_outcome_unknown: false,
        }
    }
}

/// A [`StateStore`] that also supports revisions and unknown outcomes.
#[async_trait]
pub trait DocumentStore: Send + Sync + 'static {
    async fn read(&self, path: DocumentPath<'_>) -> Result<Option<StateRecord>, StoreError>;

    async fn write(
        &self,
        path: DocumentPath<'_>,
        data: String,
        condition: Precondition,
        ttl: Option<Duration>,
    ) -> Result<StateRecord, StateFailure>;

    /// Adds to a counter and returns its new value.
    async fn add(&self, path: DocumentPath<'_>, increment: &Increment)
    -> Result<i64, StateFailure>;

    async fn remove(
        &self,
        path: DocumentPath<'_>,
        condition: Precondition,
    ) -> Result<(), StateFailure>;

    async fn page(
        &self,
        namespace: &str,
        collection: &str,
        query: Query,
    ) -> Result<RecordPage, StoreError>;

    /// See [`StateStore::is_public`].
    async fn is_public(&self, _namespace: &str, _collection: &str) -> bool {
        false
    }

    /// See [`StateStore::catch_up`].
    async fn catch_up(&self) -> Result<(), StoreError> {
        Ok(())
    }

    /// Whether a collection can be used. Only a gateway's store requires a declaration.
    fn has_collection(&self, _namespace: &str, _collection: &str) -> bool {
        true
    }

    /// Whether this store holds documents of a collection only in the process's memory.
    fn has_documents_in_memory(&self, _namespace: &str, _collection: &str) -> bool {
        false
    }

    /// Whether documents survive a restart.
    fn is_persistent(&self) -> bool {
        false
    }

    /// Returns a consumer's usage of the calendar quotas in a namespace.
    async fn quotas(
        &self,
        _namespace: &str,
        _consumer: Identity,
    ) -> Result<Vec<QuotaUsage>, StoreError> {
        Ok(Vec::new())
    }
}

/// A consumer's usage of one quota in the current period. `dgate.d.ts` describes the fields.
#[derive(serde::Serialize)]
#[serde(rename_all = "camelCase")]
pub struct QuotaUsage {
    pub budget: String,
    pub count: &'static str,
    pub period: &'static str,
    pub used: f64,
    pub limit: f64,
    pub limit_from: Option<String>,
    pub enforced: bool,
    pub resets_at: u64,
}

/// Provides secrets by namespace and name.
#[async_trait]
pub trait SecretStore: Send + Sync + 'static {
    /// The value of a secret.
    async fn get(&self, namespace: &str, name: &str) -> Result<Option<String>, StoreError>;
}

/// Stores secrets in memory.
#[derive(Default)]
pub struct MemorySecrets(RwLock<HashMap<(String, String), String>>);

impl MemorySecrets {
    /// Sets a secret.
    pub fn set(&self, namespace: &str, name: &str, value: impl Into<String>) {
        let key = (namespace.to_owned(), name.to_owned());
        self.0.write().insert(key, value.into());
    }
}

#[async_trait]
impl SecretStore for MemorySecrets {
    async fn get(&self, namespace: &str, name: &str) -> Result<Option<String>, StoreError> {
        let key = (namespace.to_owned(), name.to_owned());
        Ok(self.0.read().get(&key).cloned())
    }
}
