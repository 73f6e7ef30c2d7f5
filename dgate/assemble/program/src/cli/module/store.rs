//! The documents of a module that runs without a project, in `dgate module run` and in a test's
//! gateway.
//!
//! Its collections are in the command's own store, which needs no valid resources. Only the queues are
//! in the gateway's ledger, where consumers find them.

use async_trait::async_trait;
use dgate_control::ModuleStores;
use dgate_gateway::Gateway;
use dgate_js::{
    DocumentPath, DocumentStore, DocumentWrite, NewMessage, Precondition, Query, QueueMetrics,
    RecordPage, StateFailure, StateRecord, StoreError,
};
use dgate_ledger::Ledger;
use dgate_model::resource::{Increment, Key, Kind};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::sync::Mutex;

pub(super) struct CommandStore {
    collections: Arc<dyn DocumentStore>,
    queues: OnceLock<Queues>,
    /// Held for each write, so that a queue that has accepted a dry run still has room for the send.
    writing: Mutex<()>,
}

struct Queues {
    ledger: Arc<Ledger>,
    store: ModuleStores,
}

impl CommandStore {
    pub(super) fn new(collections: Arc<dyn DocumentStore>) -> Arc<Self> {
        Arc::new(Self {
            collections,
            queues: OnceLock::new(),
            writing: Mutex::default(),
        })
    }

    /// Adds the queues of the gateway whose engine has this store.
    pub(super) fn connect(&self, gateway: &Gateway) {
        let ledger = gateway.control().ledger().clone();
        let store = ModuleStores::new(ledger.clone());
        self.queues.get_or_init(|| Queues { ledger, store });
    }

    fn find_queue(&self, namespace: &str, name: &str) -> Option<&ModuleStores> {
        let Queues { ledger, store } = self.queues.get()?;
        let key = Key::new(Kind::Collection, namespace, name);
        ledger.published().queue(&key).map(|_| store)
    }

    async fn queue(&self, namespace: &str, name: &str) -> Result<&ModuleStores, StoreError> {
        if let Some(store) = self.find_queue(namespace, name) {
            return Ok(store);
        }
        // Reports a missing collection.
        let path = DocumentPath::new(namespace, name, "");
        self.collections.read(path).await?;
        let message = format!("collection `{name}` is not a queue: give it `queue: true`");
        Err(StoreError::new("invalid", message))
    }

    fn store(&self, namespace: &str, collection: &str) -> &dyn DocumentStore {
        match self.find_queue(namespace, collection) {
            Some(store) => store,
            None => &*self.collections,
        }
    }

    async fn write_outside_queues(
        &self,
        write: DocumentWrite<'_>,
    ) -> Result<Option<StateRecord>, StateFailure> {
        let DocumentWrite {
            path,
            data,
            condition,
            ttl,
        } = write;
        let Some(data) = data else {
            return self
                .collections
                .remove(path, condition)
                .await
                .map(|()| None);
        };
        let written = self.collections.write(path, data, condition, ttl).await;
        written.map(Some)
    }
}

#[async_trait]
impl DocumentStore for CommandStore {
    async fn read(&self, path: DocumentPath<'_>) -> Result<Option<StateRecord>, StoreError> {
        self.store(path.namespace, path.collection).read(path).await
    }

    async fn write(
        &self,
        path: DocumentPath<'_>,
        data: String,
        condition: Precondition,
        ttl: Option<Duration>,
    ) -> Result<StateRecord, StateFailure> {
        let _writing = self.writing.lock().await;
        let store = self.store(path.namespace, path.collection);
        store.write(path, data, condition, ttl).await
    }

    async fn add(
        &self,
        path: DocumentPath<'_>,
        increment: &Increment,
    ) -> Result<i64, StateFailure> {
        let _writing = self.writing.lock().await;
        let store = self.store(path.namespace, path.collection);
        store.add(path, increment).await
    }

    async fn remove(
        &self,
        path: DocumentPath<'_>,
        condition: Precondition,
    ) -> Result<(), StateFailure> {
        let store = self.store(path.namespace, path.collection);
        store.remove(path, condition).await
    }

    async fn page(
        &self,
        namespace: &str,
        collection: &str,
        query: Query,
    ) -> Result<RecordPage, StoreError> {
        let store = self.store(namespace, collection);
        store.page(namespace, collection, query).await
    }

    async fn send(
        &self,
        namespace: &str,
        messages: Vec<NewMessage>,
        write: Option<DocumentWrite<'_>>,
    ) -> Result<Option<StateRecord>, StateFailure> {
        let mut queues = None;
        for message in &messages {
            queues = Some(self.queue(namespace, &message.queue).await?);
        }
        let queues = queues.ok_or_else(|| StoreError::new("invalid", "there is no message"))?;
        let _writing = self.writing.lock().await;
        match write {
            Some(write)
                if self
                    .find_queue(write.path.namespace, write.path.collection)
                    .is_none() =>
            {
                queues.check_messages(namespace, messages.clone()).await?;
                let written = self.write_outside_queues(write).await?;
                queues.send(namespace, messages, None).await?;
                Ok(written)
            }
            write => queues.send(namespace, messages, write).await,
        }
    }

    async fn queue_metrics(
        &self,
        namespace: &str,
        queue: &str,
    ) -> Result<QueueMetrics, StoreError> {
        let store = self.queue(namespace, queue).await?;
        store.queue_metrics(namespace, queue).await
    }
}
