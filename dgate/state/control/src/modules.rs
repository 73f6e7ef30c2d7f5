//! Gives modules access to the control plane: documents for `dgate/state`, secrets for
//! `dgate/secrets`, and quotas for `dgate/usage`.

use super::deferred_reads::{Found, FoundDocument, Read};
use super::deferred_writes::{
    Receipt, WriteFailure, WriteOutcome, defer_and_wait, deferring_files,
};
use super::module_quotas;
use super::write_queue::WriteQueue;
use super::{ChangeSet, Ledger, Options};
use arc_swap::ArcSwap;
use async_trait::async_trait;
use dgate_core::BoxError;
use dgate_core::exchange::Identity;
use dgate_js::{
    self as js, DocumentPath, DocumentStore, DocumentWrite, NewMessage, Precondition, Query,
    QueueMetrics, QuotaUsage, RecordPage, SecretStore, StateFailure, StateRecord, StoreError,
};
use dgate_ledger::queues::{Backlog, QueueCommand, SentMessage};
use dgate_ledger::{Command, Entry, MAX_DATA, UnsavedFiles};
use dgate_model::resource::{self, Increment, Key, Kind, MissingResource, Spec, Visibility};
use dgate_snapshot::Snapshot;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::sync::Semaphore;

/// The capacity of the write queue: 16,384 small writes, or 256 MiB.
const QUEUE_UNITS: usize = 16_384;
const UNIT_BYTES: usize = 16 << 10;

/// The maximum number of concurrent reads that query the leader or the next process. Further reads
/// wait.
const MAX_REMOTE_READS: usize = 256;

/// Implements the modules' document and secret stores on top of a ledger.
#[derive(Clone)]
pub struct ModuleStores {
    ledger: Arc<Ledger>,
    writes: Arc<WriteQueue>,
    write_capacity: Arc<Semaphore>,
    remote_reads: Arc<Semaphore>,
    snapshot: OnceLock<LoadSnapshot>,
}

/// Returns the active snapshot, unless the gateway has stopped. The closure hides the snapshot's
/// type: proving that it is `Sync` for each async method of the stores takes the compiler minutes.
type LoadSnapshot = Arc<dyn Fn() -> Option<Arc<Snapshot>> + Send + Sync>;

impl ModuleStores {
    pub fn new(ledger: Arc<Ledger>) -> Self {
        let writes = Arc::new(WriteQueue::new(ledger.clone()));
        let remote_reads = Arc::new(Semaphore::new(MAX_REMOTE_READS));
        Self {
            ledger,
            writes,
            write_capacity: Arc::new(Semaphore::new(QUEUE_UNITS)),
            remote_reads,
            snapshot: OnceLock::new(),
        }
    }

    /// Lets modules read the quotas of the gateway's active snapshot.
    pub fn connect(&self, snapshot: &Arc<ArcSwap<Snapshot>>) {
        // The reference is weak, because the snapshot's modules own these stores.
        let snapshot = Arc::downgrade(snapshot);
        let load = move || Some(snapshot.upgrade()?.load_full());
        self.snapshot.get_or_init(|| Arc::new(load));
    }

    fn collection(&self, namespace: &str, name: &str) -> Option<Arc<resource::Stored>> {
        let key = Key::new(Kind::Collection, namespace, name);
        self.ledger.published().get(&key).cloned()
    }

    fn require_collection(&self, namespace: &str, name: &str) -> Result<(), StoreError> {
        if self.collection(namespace, name).is_some() {
            return Ok(());
        }
        let missing = MissingResource::new(Kind::Collection, namespace, name);
        let message = format!("{missing}: declare it");
        Err(StoreError::new("not_found", message))
    }

    /// Catches up before it rejects a write, because another node may have created the collection.
    async fn require_collection_for_write(&self, path: DocumentPath<'_>) -> Result<(), StoreError> {
        if self.collection(path.namespace, path.collection).is_some() {
            return Ok(());
        }
        self.catch_up().await?;
        self.require_collection(path.namespace, path.collection)
    }

    fn document(
        &self,
        namespace: &str,
        collection: &str,
        id: &str,
        data: &str,
    ) -> Result<resource::Document, StoreError> {
        self.require_collection(namespace, collection)?;
        if data.len() > MAX_DATA {
            let message = format!("data has {} bytes, more than {MAX_DATA}", data.len());
            return Err(StoreError::new("too_large", message));
        }
        js::check_id(id)?;
        let json = serde_json::from_str(data)
            .map_err(|e| StoreError::new("invalid", format!("data is not valid JSON: {e}")))?;
        Ok(resource::Document::new(namespace, collection, id, json))
    }

    async fn put(
        &self,
        path: DocumentPath<'_>,
        data: &str,
        ttl: Option<Duration>,
    ) -> Result<ChangeSet, StoreError> {
        self.require_collection_for_write(path).await?;
        let mut document = self.document(path.namespace, path.collection, path.id, data)?;
        document.expires_at = ttl.and_then(|ttl| {
            let ttl = time::Duration::try_from(ttl).ok()?;
            dgate_ledger::clock::now().checked_add(ttl)
        });
        Ok(ChangeSet::put(Spec::Document(Box::new(document))))
    }

    /// Returns the key of a queue. Catches up before it fails, because another node may have created
    /// the queue.
    async fn require_queue(&self, namespace: &str, name: &str) -> Result<Key, StoreError> {
        let key = Key::new(Kind::Collection, namespace, name);
        if self.ledger.published().queue(&key).is_none() {
            self.catch_up().await?;
            self.require_collection(namespace, name)?;
            if self.ledger.published().queue(&key).is_none() {
                let message = format!("collection `{name}` is not a queue: give it `queue: true`");
                return Err(StoreError::new("invalid", message));
            }
        }
        Ok(key)
    }

    /// Returns the command that sends messages, and the size of their data.
    async fn send_command(
        &self,
        namespace: &str,
        messages: Vec<NewMessage>,
    ) -> Result<(Command, usize), StoreError> {
        // IDs sort by time, and by position within one send.
        let time = dgate_ledger::clock::now().unix_timestamp_nanos() / 1_000_000;
        let prefix = format!("{time:012x}{:018x}", fastrand::u128(..1 << 72));
        let mut sent = Vec::with_capacity(messages.len());
        for (at, message) in messages.into_iter().enumerate() {
            self.require_queue(namespace, &message.queue).await?;
            sent.push(SentMessage {
                queue: message.queue,
                id: format!("{prefix}{at:02x}"),
                data: message.data,
                delay_ms: message.delay.as_millis() as u64,
            });
        }
        let bytes = sent.iter().map(|message| message.data.len()).sum();
        let command = QueueCommand::Send {
            namespace: namespace.to_owned(),
            messages: sent,
        };
        Ok((Command::Queue(Box::new(command)), bytes))
    }

    /// Validates messages without sending them.
    pub async fn check_messages(
        &self,
        namespace: &str,
        messages: Vec<NewMessage>,
    ) -> Result<(), StateFailure> {
        let (command, bytes) = self.send_command(namespace, messages).await?;
        let options = Options {
            dry_run: true,
            ..Options::default()
        };
        let entry = Entry::with_command(command, ChangeSet::default(), options);
        self.commit(entry, bytes).await.map(drop)
    }

    /// Validates a document write without applying it.
    pub async fn check(&self, key: &Key, data: &str) -> Result<(), StoreError> {
        let (collection, id) = key.place();
        let document = self.document(&key.namespace, collection, id, data)?;
        let options = Options {
            dry_run: true,
            ..Options::default()
        };
        let change = ChangeSet::put(Spec::Document(Box::new(document)));
        let checked = self.commit(Entry::now(change, options), data.len()).await;
        checked.map(drop).map_err(|failure| failure.error)
    }

    async fn commit(&self, entry: Entry, bytes: usize) -> Result<Receipt, StateFailure> {
        self.enqueue(entry, bytes).await.map_err(write_failure)
    }

    /// Writes an entry with `bytes` of data, unless too many writes are waiting.
    async fn enqueue(&self, entry: Entry, bytes: usize) -> WriteOutcome {
        let units = u32::try_from(bytes.div_ceil(UNIT_BYTES)).unwrap_or(u32::MAX);
        let Ok(_queued) = self.write_capacity.try_acquire_many(units.max(1)) else {
            let message = "too many writes are waiting for the disk or the cluster: retry later";
            return Err(WriteFailure::Unavailable(message.to_owned()));
        };
        if let Some(files) = deferring_files(&self.ledger) {
            return Box::pin(defer_and_wait(&self.ledger, files, entry)).await;
        }
        let result = self.writes.write(entry).await;
        Ok(result.ok_or_else(WriteFailure::unconfirmed)??.into())
    }

    /// Passes a read that has failed to the next process, if that process has the storage now.
    async fn recover(&self, read: Read, error: BoxError) -> Result<Found, StoreError> {
        let Some(files) = deferring_files(&self.ledger) else {
            return Err(StoreError::new("unavailable", error.to_string()));
        };
        self.defer_read(read, files).await
    }

    async fn defer_read(&self, read: Read, files: &Arc<UnsavedFiles>) -> Result<Found, StoreError> {
        let _permit = self.remote_reads.acquire().await;
        let outcome = Box::pin(read.defer(&self.ledger, files)).await;
        outcome.map_err(|message| StoreError::new("unavailable", message))
    }
}

#[async_trait]
impl DocumentStore for ModuleStores {
    async fn read(&self, path: DocumentPath<'_>) -> Result<Option<StateRecord>, StoreError> {
        self.require_collection(path.namespace, path.collection)?;
        let error = match self.ledger.document(&path.key()) {
            Ok(stored) => return Ok(stored.map(|stored| to_record(stored.into()))),
            Err(error) => error,
        };
        let read = Read::Document {
            namespace: path.namespace.to_owned(),
            collection: path.collection.to_owned(),
            id: path.id.to_owned(),
        };
        let mut found = self.recover(read, error.into()).await?;
        Ok(found.documents.pop().map(to_record))
    }

    async fn write(
        &self,
        path: DocumentPath<'_>,
        data: String,
        condition: Precondition,
        ttl: Option<Duration>,
    ) -> Result<StateRecord, StateFailure> {
        let change = self.put(path, &data, ttl).await?;
        let entry = Entry::now(change, options_for(condition));
        let written = self.commit(entry, data.len()).await?;
        Ok(written_record(path, data, &written))
    }

    async fn add(
        &self,
        path: DocumentPath<'_>,
        increment: &Increment,
    ) -> Result<i64, StateFailure> {
        self.require_collection_for_write(path).await?;
        let command = Command::Increment(Box::new((path.key(), increment.clone())));
        let entry = Entry::with_command(command, ChangeSet::default(), Options::default());
        let counter = self.commit(entry, 0).await?.counter;
        counter.ok_or_else(|| write_failure(WriteFailure::unconfirmed()))
    }

    async fn remove(
        &self,
        path: DocumentPath<'_>,
        condition: Precondition,
    ) -> Result<(), StateFailure> {
        self.require_collection_for_write(path).await?;
        let entry = Entry::now(ChangeSet::delete(path.key()), options_for(condition));
        match self.enqueue(entry, 0).await {
            Ok(_) | Err(WriteFailure::NotFound(_)) => Ok(()),
            Err(error) => Err(write_failure(error)),
        }
    }

    async fn send(
        &self,
        namespace: &str,
        messages: Vec<NewMessage>,
        write: Option<DocumentWrite<'_>>,
    ) -> Result<Option<StateRecord>, StateFailure> {
        let (command, bytes) = self.send_command(namespace, messages).await?;
        let Some(DocumentWrite {
            path,
            data,
            condition,
            ttl,
        }) = write
        else {
            let entry = Entry::with_command(command, ChangeSet::default(), Options::default());
            return self.commit(entry, bytes).await.map(|_| None);
        };
        let change = match &data {
            Some(data) => self.put(path, data, ttl).await?,
            None => {
                self.require_collection_for_write(path).await?;
                ChangeSet::delete(path.key())
            }
        };
        let entry = Entry::with_command(command, change, options_for(condition));
        let written = self
            .commit(entry, bytes + data.as_ref().map_or(0, String::len))
            .await?;
        Ok(data.map(|data| written_record(path, data, &written)))
    }

    async fn queue_metrics(
        &self,
        namespace: &str,
        queue: &str,
    ) -> Result<QueueMetrics, StoreError> {
        let key = self.require_queue(namespace, queue).await?;
        let now = dgate_ledger::clock::now();
        if let Some(backlog) = self.ledger.loaded_backlog(&key, now) {
            return Ok(queue_metrics(Some(backlog)));
        }
        let ledger = self.ledger.clone();
        match dgate_model::blocking::spawn_blocking(move || ledger.backlog(&key, now)).await {
            Ok(Ok(backlog)) => Ok(queue_metrics(Some(backlog))),
            Ok(Err(error)) => Err(StoreError::new("unavailable", error.to_string())),
            Err(_) => Err(StoreError::new("unavailable", "the read failed")),
        }
    }

    async fn page(
        &self,
        namespace: &str,
        collection: &str,
        query: Query,
    ) -> Result<RecordPage, StoreError> {
        self.require_collection(namespace, collection)?;
        let read = Read::Page {
            namespace: namespace.to_owned(),
            collection: collection.to_owned(),
            prefix: query.prefix,
            cursor: query.cursor,
            limit: query.limit,
        };
        let ledger = self.ledger.clone();
        // Runs on a blocking thread, because a large page takes time.
        let run = move || (read.run(&ledger), read);
        let found = match dgate_model::blocking::spawn_blocking(run).await {
            Ok((Ok(found), _)) => found,
            Ok((Err(error), read)) => self.recover(read, error).await?,
            Err(_) => return Err(StoreError::new("unavailable", "the read failed")),
        };
        Ok(RecordPage {
            items: found.documents.into_iter().map(to_record).collect(),
            next: found.next,
        })
    }

    async fn catch_up(&self) -> Result<(), StoreError> {
        let Some(log) = self.ledger.log() else {
            return Ok(());
        };
        if let Some(files) = deferring_files(&self.ledger) {
            return self.defer_read(Read::CatchUp, files).await.map(drop);
        }
        let permit = self.remote_reads.acquire().await;
        let Err(rejection) = log.start_catch_up().await else {
            return Ok(());
        };
        drop(permit);
        self.recover(Read::CatchUp, rejection.into())
            .await
            .map(drop)
    }

    fn is_persistent(&self) -> bool {
        !self.ledger.is_in_memory()
    }

    async fn quotas(
        &self,
        namespace: &str,
        consumer: Identity,
    ) -> Result<Vec<QuotaUsage>, StoreError> {
        let Some(snapshot) = self.snapshot.get().and_then(|load| load()) else {
            return Err(StoreError::new("unavailable", "the gateway is not running"));
        };
        module_quotas::read(&snapshot, namespace, consumer).await
    }

    async fn is_public(&self, namespace: &str, collection: &str) -> bool {
        let stored = self.collection(namespace, collection);
        stored.is_some_and(|stored| {
            matches!(&stored.spec, Spec::Collection(c) if c.visibility == Visibility::Public)
        })
    }
}

#[async_trait]
impl SecretStore for ModuleStores {
    async fn get(&self, namespace: &str, name: &str) -> Result<Option<String>, StoreError> {
        let state = self.ledger.published();
        let stored = state.get(&Key::new(Kind::Secret, namespace, name));
        Ok(stored.and_then(|stored| secret_data(&stored.spec)))
    }

    fn is_configuration(&self) -> bool {
        true
    }
}

fn secret_data(spec: &Spec) -> Option<String> {
    match spec {
        Spec::Secret(secret) => secret.data.clone(),
        _ => None,
    }
}

pub(super) fn queue_metrics(backlog: Option<Backlog>) -> QueueMetrics {
    let backlog = backlog.unwrap_or_default();
    QueueMetrics {
        backlog_count: backlog.ready + backlog.delayed,
        backlog_bytes: backlog.bytes,
        oldest_message_timestamp: backlog.oldest_due,
    }
}

fn written_record(path: DocumentPath<'_>, data: String, written: &Receipt) -> StateRecord {
    StateRecord {
        id: path.id.to_owned(),
        data,
        version: written.version.unwrap_or(1),
        revision: written.revision.unwrap_or_default(),
    }
}

fn to_record(found: FoundDocument) -> StateRecord {
    StateRecord {
        id: found.id,
        data: found.data,
        version: found.version,
        revision: found.revision,
    }
}

fn options_for(condition: Precondition) -> Options {
    Options {
        if_match: condition.version.filter(|version| *version > 0),
        if_none_match: condition.version == Some(0),
        if_document_revision: condition.revision,
        ..Options::default()
    }
}

fn write_failure(failure: WriteFailure) -> StateFailure {
    let is_outcome_unknown = matches!(failure, WriteFailure::OutcomeUnknown(_));
    let (code, message) = match failure {
        WriteFailure::Conflict(message) => ("conflict", message),
        WriteFailure::NotFound(message) => ("not_found", message),
        WriteFailure::Invalid(message) => ("invalid", message),
        WriteFailure::Unavailable(message) | WriteFailure::OutcomeUnknown(message) => {
            ("unavailable", message)
        }
    };
    StateFailure {
        error: StoreError::new(code, message),
        is_outcome_unknown,
    }
}
