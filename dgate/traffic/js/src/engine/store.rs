//! The stores behind `dgate/state` and `dgate/secrets`.
//!
//! A gateway implements [`DocumentStore`] on its ledger. `memory_state` keeps documents in memory.

use async_trait::async_trait;
use dgate_core::exchange::Identity;
use dgate_model::config::{Diagnostic, Node};
use dgate_model::resource::queue::MAX_DELAY;
use dgate_model::resource::{Increment, Key, document_id_error};
use parking_lot::RwLock;
use serde_json::Value as Json;
use std::collections::HashMap;
use std::time::Duration;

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

    /// Creates an `invalid` error from diagnostics.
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

/// A versioned JSON document.
#[derive(Clone)]
pub struct StateRecord {
    pub id: String,
    /// The content as JSON.
    pub data: String,
    pub version: u64,
    /// The number of the last write. Unlike the version, it does not restart when the document is
    /// recreated.
    pub revision: u64,
}

/// A page of documents, sorted by ID, and the cursor of the next page.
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
    /// Fails with `conflict` unless the stored document matches.
    pub fn check(
        self,
        path: DocumentPath<'_>,
        stored: Option<&StateRecord>,
    ) -> Result<(), StoreError> {
        let version = stored.map_or(0, |stored| stored.version);
        let revision = stored.map_or(0, |stored| stored.revision);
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

/// A message to send.
#[derive(Clone)]
pub struct NewMessage {
    pub queue: String,
    /// The document as JSON.
    pub data: String,
    pub delay: Duration,
}

/// Reads the `delaySeconds` of a message or a retry.
pub(crate) fn read_delay(seconds: Option<f64>) -> Result<Duration, StoreError> {
    let delay = seconds.and_then(|seconds| Duration::try_from_secs_f64(seconds).ok());
    delay
        .filter(|delay| *delay <= MAX_DELAY.get())
        .ok_or_else(|| {
            let message = format!(
                "delaySeconds must be a number from 0 to {}",
                MAX_DELAY.as_secs()
            );
            StoreError::new("invalid", message)
        })
}

/// A write that commits together with messages.
pub struct DocumentWrite<'a> {
    pub path: DocumentPath<'a>,
    /// `None` deletes the document.
    pub data: Option<String>,
    pub condition: Precondition,
    pub ttl: Option<Duration>,
}

/// The messages of a queue, except for dead letters. `dgate.d.ts` describes the fields.
#[derive(Default, serde::Serialize)]
#[serde(rename_all = "camelCase")]
pub struct QueueMetrics {
    pub backlog_count: u64,
    pub backlog_bytes: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub oldest_message_timestamp: Option<u64>,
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

/// Stores documents by namespace, collection and ID. The engine checks permissions before calling
/// the store.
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

    /// Commits messages, and perhaps a write, together or not at all. Returns the written document.
    async fn send(
        &self,
        _namespace: &str,
        _messages: Vec<NewMessage>,
        _write: Option<DocumentWrite<'_>>,
    ) -> Result<Option<StateRecord>, StateFailure> {
        Err(no_queues().into())
    }

    async fn queue_metrics(
        &self,
        _namespace: &str,
        _queue: &str,
    ) -> Result<QueueMetrics, StoreError> {
        Err(no_queues())
    }

    /// Whether modules of other namespaces may read the collection.
    async fn is_public(&self, _namespace: &str, _collection: &str) -> bool {
        false
    }

    /// Waits until reads reflect every write that any cluster node has already acknowledged.
    async fn catch_up(&self) -> Result<(), StoreError> {
        Ok(())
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

fn no_queues() -> StoreError {
    StoreError::new(
        "not_found",
        "there are no queues here: run the module in a gateway that declares the queue",
    )
}

/// A consumer's usage of one quota in the current period. `dgate.d.ts` describes the fields.
#[derive(serde::Serialize)]
#[serde(rename_all = "camelCase")]
pub struct QuotaUsage {
    pub budget: String,
    pub count: &'static str,
    pub period: &'static str,
    pub used: f64,
    /// `None` for an unlimited plan.
    pub limit: Option<f64>,
    pub limit_from: Option<String>,
    pub has_plans: bool,
    pub plan: Option<String>,
    pub enforced: bool,
    pub resets_at: u64,
}

/// Provides secrets by namespace and name.
#[async_trait]
pub trait SecretStore: Send + Sync + 'static {
    /// The value of a secret.
    async fn get(&self, namespace: &str, name: &str) -> Result<Option<String>, StoreError>;

    /// Whether these are the secrets of the gateway's configuration. A module then reads the values
    /// that it was compiled with, which belong to the version that serves the request.
    // Internal API, implemented by `dgate-control`.
    #[doc(hidden)]
    fn is_configuration(&self) -> bool {
        false
    }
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
