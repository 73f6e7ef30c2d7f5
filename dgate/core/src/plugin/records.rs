//! [`Records`], a persistent, replicated JSON key-value store for plugins. The gateway provides the
//! storage by implementing [`RecordStore`].

use crate::body::BoxError;
use serde::Serialize;
use serde_json::Value;
use std::fmt;
use std::sync::{Arc, Weak};
use std::time::{Duration, SystemTime};

const NO_GATEWAY: &str = "records need a gateway: use the plugin in a stack that a `DGate` serves";

/// A plugin's persistent key-value store, returned by [`Setup::records`](super::Setup::records).
/// Records are replicated to all cluster nodes and included in backups. They are not encrypted at
/// rest.
///
/// An ID must be 1 to 256 bytes long and contain no control characters. The data is limited to 1
/// MiB of JSON. Outside a gateway, the store is empty and writes fail.
#[derive(Clone)]
pub struct Records {
    plugin: &'static str,
    store: Option<Arc<dyn RecordStore>>,
}

/// An entry in a plugin's record store.
#[non_exhaustive]
#[derive(Clone, Debug, PartialEq)]
pub struct Record {
    /// The record's ID.
    pub id: String,
    /// The record's JSON data.
    pub data: Value,
    /// When the record expires. Expiry does not generate an event.
    pub expires_at: Option<SystemTime>,
}

/// A change to a plugin's records.
#[non_exhaustive]
#[derive(Clone, Debug, PartialEq)]
pub enum RecordEvent {
    /// The complete set of records, replacing any state from earlier events. Sent as the first
    /// event, and again whenever the node receives a full snapshot from its cluster, or the plugin's
    /// [layer](super::new) joins a gateway.
    All(Vec<Record>),
    /// A record was written.
    Put(Record),
    /// The record with this id was deleted.
    Deleted(String),
}

/// A guard that keeps a [`Records::watch`] callback subscribed until it is dropped.
#[must_use = "the events end when it is dropped"]
pub struct Subscription {
    _watcher: Arc<RecordWatcher>,
}

impl Records {
    pub(super) fn new(plugin: &'static str, store: Option<Arc<dyn RecordStore>>) -> Self {
        Self { plugin, store }
    }

    /// Reads a record from this node's storage. For per-request lookups, maintain an in-memory copy
    /// with [`Self::watch`] instead.
    ///
    /// # Errors
    /// The storage cannot be read.
    pub fn get(&self, id: &str) -> Result<Option<Record>, BoxError> {
        let store = self.store.as_ref();
        store.map_or(Ok(None), |store| store.get(self.plugin, id))
    }

    /// Writes a record that expires after `ttl`. Returns once the write is durable and this node's
    /// watchers have been notified.
    ///
    /// # Errors
    /// Fails if the ID or data is invalid, the storage fails, or the cluster has no quorum.
    pub async fn put(
        &self,
        id: &str,
        data: impl Serialize,
        ttl: Option<Duration>,
    ) -> Result<(), BoxError> {
        let record = Record::with_ttl(id, data, ttl)?;
        self.write(move |store, plugin| store.put(plugin, record))
            .await
    }

    /// A blocking version of [`Self::put`], for threads without an async runtime.
    pub fn put_blocking(
        &self,
        id: &str,
        data: impl Serialize,
        ttl: Duration,
    ) -> Result<(), BoxError> {
        let store = self.store.as_ref().ok_or(NO_GATEWAY)?;
        store.put(self.plugin, Record::with_ttl(id, data, Some(ttl))?)
    }

    /// Like [`Self::put`], but writes only if the record does not exist. Returns whether the record
    /// was created. If several nodes race, only one succeeds.
    pub async fn create(
        &self,
        id: &str,
        data: impl Serialize,
        ttl: Duration,
    ) -> Result<bool, BoxError> {
        let record = Record::with_ttl(id, data, Some(ttl))?;
        self.write(move |store, plugin| store.create(plugin, record))
            .await
    }

    /// Opens a separate collection of records, with its own IDs and events. Collection names can
    /// collide with plugin names, so prefix `collection` with your plugin's name.
    pub fn in_collection(&self, collection: &'static str) -> Self {
        Self::new(collection, self.store.clone())
    }

    /// Returns whether record storage is available, which requires running inside a gateway.
    pub fn are_stored(&self) -> bool {
        self.store.is_some()
    }

    /// Returns whether records are replicated, which is the case when the gateway is part of a
    /// cluster.
    pub fn are_replicated(&self) -> bool {
        self.store
            .as_ref()
            .is_some_and(|store| store.is_replicated())
    }

    /// Deletes a record, if it exists.
    ///
    /// # Errors
    /// As for [`Self::put`].
    pub async fn delete(&self, id: &str) -> Result<(), BoxError> {
        let id = id.to_owned();
        self.write(move |store, plugin| store.delete(plugin, &id))
            .await
    }

    /// Subscribes to record changes. `on_event` receives [`RecordEvent::All`] before this method
    /// returns, followed by every change made on any node.
    ///
    /// Events are delivered sequentially, and writes wait for delivery, so `on_event` must not
    /// block or call `watch`.
    ///
    /// # Errors
    /// The storage cannot be read.
    pub fn watch(
        &self,
        on_event: impl Fn(&RecordEvent) + Send + Sync + 'static,
    ) -> Result<Subscription, BoxError> {
        let watcher: Arc<RecordWatcher> = Arc::new(on_event);
        match &self.store {
            Some(store) => store.watch(self.plugin, Arc::downgrade(&watcher))?,
            None => watcher(&RecordEvent::All(Vec::new())),
        }
        Ok(Subscription { _watcher: watcher })
    }

    async fn write<T: Send + 'static>(
        &self,
        write: impl FnOnce(&dyn RecordStore, &str) -> Result<T, BoxError> + Send + 'static,
    ) -> Result<T, BoxError> {
        let store = self.store.clone().ok_or(NO_GATEWAY)?;
        let plugin = self.plugin;
        // Limit concurrency, so that writes waiting for a quorum cannot exhaust the blocking
        // threads that password checks and DNS need.
        static THREADS: tokio::sync::Semaphore = tokio::sync::Semaphore::const_new(128);
        let permit = THREADS.acquire().await?;
        let task = tokio::task::spawn_blocking(move || {
            let _permit = permit;
            write(&*store, plugin)
        });
        task.await?
    }
}

impl Record {
    /// Creates a record, for use by [`RecordStore`] implementations.
    // Used by `dgate-ledger`.
    #[doc(hidden)]
    pub fn new(id: &str, data: Value, expires_at: Option<SystemTime>) -> Self {
        Self {
            id: id.to_owned(),
            data,
            expires_at,
        }
    }

    fn with_ttl(id: &str, data: impl Serialize, ttl: Option<Duration>) -> Result<Self, BoxError> {
        let too_long = "the ttl of the record is too long";
        let expires_at = ttl.map(|ttl| crate::clock::now().checked_add(ttl).ok_or(too_long));
        Ok(Self::new(
            id,
            serde_json::to_value(data)?,
            expires_at.transpose()?,
        ))
    }
}

/// The callback type for [`Records::watch`].
pub type RecordWatcher = dyn Fn(&RecordEvent) + Send + Sync;

/// The storage backend for all plugins' records. Its methods are blocking versions of the
/// [`Records`] methods.
pub trait RecordStore: Send + Sync {
    /// Reads a record.
    fn get(&self, plugin: &str, id: &str) -> Result<Option<Record>, BoxError>;
    /// Writes a record.
    fn put(&self, plugin: &str, record: Record) -> Result<(), BoxError>;
    /// Writes a record unless it exists, and returns whether it was created.
    fn create(&self, plugin: &str, record: Record) -> Result<bool, BoxError>;
    /// Whether records are replicated to other nodes. Does not block.
    fn is_replicated(&self) -> bool;
    /// Deletes a record.
    fn delete(&self, plugin: &str, id: &str) -> Result<(), BoxError>;
    /// Sends events to a watcher until it is dropped.
    fn watch(&self, plugin: &'static str, watcher: Weak<RecordWatcher>) -> Result<(), BoxError>;
    /// See [`SecretKey::derive`](super::SecretKey::derive). It does not block.
    fn key(&self, plugin: &str, purpose: &[u8]) -> [u8; 32];
}

impl fmt::Debug for Records {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Records").field(&self.plugin).finish()
    }
}

impl fmt::Debug for Subscription {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Subscription").finish_non_exhaustive()
    }
}
