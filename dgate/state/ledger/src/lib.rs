//! The state machine of the control plane. Applying an [`Entry`] to a state always gives the same
//! new state, on every machine.
//!
//! This is an inner crate of `dgate`, and no public API guarantees apply to it. It may depend on
//! `dgate-core`, `dgate-model` and `dgate-store`. It does not compile snapshots or use the network.
//!
//! [`Ledger::plan`] computes the changes of an entry. [`Ledger::commit`] writes them and the number
//! of the entry as one batch, so a crash leaves all of them or none. [`Ledger::sync`] makes them
//! durable. The whole configuration is in memory ([`State`]). Documents and the history are read
//! from the store.
//!
//! An entry carries its own timestamps, author, hashes and generated keys, and applying it again
//! has no effect. Module sources, assets and large values are content-addressed, so resources and
//! revisions refer to them by hash (`sources.rs`). When a commit deletes too many documents for one
//! small batch, it writes a tombstone instead. Readers skip tombstoned documents, and a background
//! thread removes them (`removal.rs`).
//!
//! - **Plugin records** are documents in the `plugins.dgate.internal` namespace, which is not
//!   itself a resource. Each commit notifies their watchers (`plugin_records.rs`). Automatic
//!   certificates use the same mechanism, and records that contain keys are encrypted
//!   (`sealed_records.rs`).
//! - **Expired documents** are hidden from readers, and deleted by entries that a timer commits
//!   (`sweep`).
//! - **A queue** is a collection whose messages are indexed by due time (`queues`).
//! - **A rollout** is part of the state, and each action on it is an entry (`rollouts`). A state
//!   transition adds an event to an outbox in the rollout's record (`notifications.rs`). A thread
//!   on the leader posts the event and removes it with another entry.
//! - **A backup** reads a [`BackupSnapshot`] and contains everything in the [`inventory`]. A
//!   restore is a change that carries the backup's identity (`plan/restore.rs`). Its commit
//!   decides which live documents are newer than the backup (`newer_documents.rs`). Consumers and
//!   secrets are compared before it (`newer_resources.rs`).
//! - **A change carries its author's `Scope`** (`scope.rs`). The planner checks every planned
//!   change against it, including deletions by an owner.

#![allow(
    missing_docs,
    reason = "the API check requires them for what `dgate` exports"
)]

mod admission;
mod authors;
mod backup_readers;
mod backup_snapshot;
mod change;
pub mod clock;
mod collection_schema;
mod command;
mod commit;
mod deletion_records;
mod documents;
mod dry_run;
mod entry;
mod error;
mod file;
pub mod inventory;
mod layout;
mod migrate;
mod migration;
mod migration_plan;
mod newer_documents;
mod newer_resources;
mod notifications;
mod pages;
pub mod pieces;
mod plan;
mod plugin_records;
mod queue_admission;
mod queue_command;
pub mod queues;
mod record;
mod referrers;
mod rejection;
mod release_3_4;
mod removal;
mod revisions;
pub mod rollouts;
mod scope;
#[cfg(feature = "seal")]
pub(crate) mod sealed_records;
mod sources;
mod sweep;
mod transfer;
mod unsaved;
mod view;
mod withdrawals;
mod writes;

pub use backup_snapshot::{BackupDocument, BackupSnapshot};
pub use change::Part;
pub use change::{Applied, Change, ChangeSet, Op, Options};
pub use command::{Command, DeliveryReceipt, RolloutCommand};
pub use deletion_records::DeletionRecordSizes;
pub use documents::{DocumentPage, DocumentQuery, MAX_DATA, StoredDocument};
pub use entry::Entry;
pub use error::{BackupError, LedgerError, Unreadable};
pub use file::{DeclarationHistory, FileDeclarations, FormerFile, LastFileChange};
pub use layout::FORMAT;
pub use migration::{Amendments, Migration, MigrationStep};
pub use newer_documents::{NewerByCollection, NewerChanges, OnNewer, RestoreRules};
pub use newer_resources::ComparedResources;
pub use plan::{PlannedChange, is_in_use, is_reference};
pub use record::Codec;
pub use referrers::{references, references_with, secrets, secrets_used_by, secrets_used_in};
pub use rejection::Rejection;
pub use revisions::{Changed, Revision, RevisionPage};

pub use dgate_model::resource::Ownership;
pub use scope::Grant;
pub use scope::Scope;
pub use unsaved::UnsavedFiles;

use arc_swap::ArcSwap;
use collection_schema::SchemaCache;
use dgate_core::BoxFuture;
use dgate_model::code_store::CodeStore;
use dgate_model::resource::{FileDigest, Key, KeyRing, Kind, State};
use dgate_model::rollout_stats::RolloutStats;
use dgate_store::{Batch, MemoryStore, Store, StoreError};
use layout::{META, RESOURCES};
use parking_lot::Mutex;
use record::{Meta, Record};
use removal::Removal;
use std::collections::{BTreeMap, HashMap};
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock};
use std::thread::Thread;
use time::OffsetDateTime;
use view::ViewableStore;

const LOG_TARGET: &str = "dgate::ledger";

/// The maximum size in bytes of a page of resources, documents or revisions, regardless of the
/// requested item count. It roughly matches the maximum body size.
pub const PAGE_BYTES: usize = 8 << 20;

/// Default number of stored revisions.
const HISTORY: u64 = 1000;

/// The control plane's state machine, which persists resources, documents and revisions in a store.
pub struct Ledger {
    store: Arc<dyn Store>,
    /// The same store, with support for point-in-time reads.
    viewable: Arc<ViewableStore>,
    codec: Codec,
    /// Number of stored revisions.
    history: u64,
    revision_at_start: u64,
    applied_at_start: u64,
    /// The time up to which expired documents may be deleted.
    cutoff: Mutex<sweep::Cutoff>,
    /// The thread that deletes expired documents, once it has started.
    sweeper: Mutex<Option<Thread>>,
    /// Whether the last check found enough expired documents to fill a sweep.
    has_sweep_backlog: AtomicBool,
    deletion_record_sizes: ArcSwap<DeletionRecordSizes>,
    run_id: u32,
    needs_old_keys: bool,
    is_in_memory: bool,
    has_given_key: bool,
    unsaved_files: Option<Arc<UnsavedFiles>>,
    code_store: Option<Arc<dyn CodeStore>>,
    inner: Mutex<Inner>,
    removal: Removal,
    queues: queues::Queues,
    watchers: plugin_records::Watchers,
    /// The replicated log, which is set once if this node is part of a cluster.
    log: OnceLock<Arc<dyn Log>>,
    /// The committed state, which may not be durable yet. Only modified while `inner` is locked.
    committed: ArcSwap<State>,
    /// The durable state, which is served.
    published: ArcSwap<State>,
}

struct Inner {
    meta: Meta,
    /// The declarations of this node's configuration file when it was last applied.
    file: Arc<BTreeMap<Key, FileDigest>>,
    /// Cached schema validators by collection, compiled on first use.
    validators: SchemaCache,
    retention: revisions::Retention,
}

/// Called for each key and value. An error ends the scan.
type ScanAll<'a> = &'a mut dyn FnMut(&[u8], &[u8]) -> Result<(), LedgerError>;

/// Like [`ScanAll`], but returning `false` also ends the scan.
type ScanWhile<'a> = &'a mut dyn FnMut(&[u8], &[u8]) -> Result<bool, LedgerError>;

/// The key prefix of cluster log entries. It is followed by the entry's index.
pub const CLUSTER_LOG: &[u8] = b"raft/log/";

/// The key that holds a snapshot's file name while a cluster node installs it. During that time the
/// store contains a mix of two states.
pub const CLUSTER_INSTALLING: &[u8] = b"raft/installing";

/// Returns the encryption context for the command at `index` in the cluster log.
pub fn cluster_log_context(index: u64) -> String {
    format!("raft/log/{index}")
}

/// The cluster's replicated log, through which a node submits all changes.
pub trait Log: Send + Sync {
    /// Proposes an entry and blocks until this node has applied it.
    fn propose(&self, entry: Entry) -> Result<Applied, Rejection>;

    /// Blocks until this node has applied all changes that the cluster has acknowledged.
    fn catch_up(&self) -> Result<(), Rejection>;

    /// Like [`Self::propose`], but occupies no thread while it waits. The proposal continues if the
    /// future is dropped.
    fn start_proposal(&self, entry: Entry) -> BoxFuture<Result<Applied, Rejection>>;

    /// Like [`Self::catch_up`], but occupies no thread while it waits.
    fn start_catch_up(&self) -> BoxFuture<Result<(), Rejection>>;

    /// Catches up before a write that is prepared from local state, with a write's time limits and
    /// errors.
    fn catch_up_for_write(&self) -> BoxFuture<Result<(), Rejection>>;

    /// Blocks until all reachable nodes have caught up with this one, or for at most a few seconds.
    fn wait_until_members_applied(&self);

    /// Returns whether this node has received the cluster's state, even if it is stale.
    fn has_state(&self) -> bool;

    /// Returns why this node no longer receives changes, if it is not a member of the active
    /// cluster.
    fn exclusion_reason(&self) -> Option<String>;

    /// Returns whether this node is the leader, or `None` if it knows of no leader with a quorum.
    fn leadership(&self) -> Option<bool>;

    /// Whether a node is a voter or a learner of the cluster.
    fn is_member(&self, node: u64) -> bool;

    /// Checks that all members support the plugins and fields that an entry uses. This call blocks.
    fn check_fields(&self, entry: &Entry) -> Result<(), Rejection>;

    /// Checks that an entry is within the size limit, and that all members support its fields.
    /// This call blocks.
    fn accepts(&self, entry: &Entry) -> Result<(), Rejection>;

    /// Lets the other nodes compile an entry's `bytes` of new WebAssembly before it is proposed. This
    /// call blocks until they have, or for a limited time.
    fn precompile(&self, entry: &Entry, bytes: usize);

    /// Fetches the other nodes' rollout statistics, keyed by rollout ID and round. This call
    /// blocks.
    fn rollout_stats(&self) -> Vec<((u64, u64), RolloutStats)>;
}

impl Ledger {
    /// Creates an empty ledger that is kept only in memory.
    ///
    /// # Errors
    /// Fails if the operating system's random number generator fails.
    pub fn in_memory() -> Result<Self, LedgerError> {
        let mut ledger = Self::open(Arc::new(MemoryStore::new()), Codec::default(), HISTORY)?;
        ledger.is_in_memory = true;
        Ok(ledger)
    }

    /// Loads the state from a store, starting at revision 0 if the store is empty. `history` is the
    /// number of revisions to retain, with a minimum of one.
    ///
    /// # Errors
    /// Fails without modifying the store if the stored state cannot be read.
    pub fn open(store: Arc<dyn Store>, codec: Codec, history: u64) -> Result<Self, LedgerError> {
        let mut key = [0; 32];
        getrandom::fill(&mut key).map_err(|e| LedgerError::Random(e.to_string()))?;
        Self::open_with_key(store, codec, history, key)
    }

    /// `initial_key` becomes the state key if the store is empty.
    fn open_with_key(
        store: Arc<dyn Store>,
        codec: Codec,
        history: u64,
        initial_key: [u8; 32],
    ) -> Result<Self, LedgerError> {
        let meta = match store.get(META)? {
            Some(bytes) => serde_json::from_slice(&bytes)
                .map_err(|e| Unreadable::new("list of counters", e))?,
            None => {
                let text = data_encoding::HEXLOWER.encode(&initial_key);
                Meta {
                    format: FORMAT,
                    listed_order_since: Some(0),
                    entry_positions_since: Some(0),
                    digest_key: codec.seal("meta/digest_key", &text),
                    ..Meta::default()
                }
            }
        };
        if !(1..=FORMAT).contains(&meta.format) {
            return Err(LedgerError::Format { found: meta.format });
        }
        let viewable = Arc::new(ViewableStore::new(store));
        let store: Arc<dyn Store> = viewable.clone();
        let mut ledger = Self {
            removal: Removal::load(viewable.clone())?,
            queues: queues::Queues::new(meta.applied),
            store,
            viewable,
            codec,
            history: history.max(1),
            revision_at_start: meta.revision,
            applied_at_start: meta.applied,
            cutoff: Mutex::new(sweep::Cutoff::from_meta(&meta)),
            sweeper: Mutex::new(None),
            has_sweep_backlog: AtomicBool::new(false),
            deletion_record_sizes: ArcSwap::default(),
            run_id: getrandom::u32().map_err(|e| LedgerError::Random(e.to_string()))?,
            needs_old_keys: false,
            is_in_memory: false,
            has_given_key: false,
            unsaved_files: None,
            code_store: None,
            inner: Mutex::new(Inner {
                meta,
                file: Arc::default(),
                validators: HashMap::new(),
                retention: revisions::Retention::default(),
            }),
            watchers: plugin_records::Watchers::default(),
            log: OnceLock::new(),
            committed: ArcSwap::default(),
            published: ArcSwap::default(),
        };
        ledger.migrate()?;
        match ledger.reseal() {
            Err(LedgerError::Store(error)) if error.is_write_rejection() => {
                // Administrators search the log for the success message, so this message must not
                // contain it.
                tracing::warn!(target: LOG_TARGET, %error, "the key rotation is incomplete: keep the old key, and restart when the disk is writable");
                ledger.needs_old_keys = true;
            }
            other => other?,
        }
        ledger.load_file()?;
        let state = Arc::new(ledger.load()?);
        ledger.published.store(state.clone());
        ledger.committed.store(state);
        ledger.removal.wake();
        Ok(ledger)
    }

    fn load(&self) -> Result<State, LedgerError> {
        let meta = self.inner.lock().meta.clone();
        let mut state = State::with_keys(self.keys(&meta)?);
        // Defer records with separately stored parts, because the store cannot be read during a
        // scan.
        let mut deferred = Vec::new();
        self.scan(RESOURCES.as_bytes(), &mut |key, bytes| {
            let key = layout::resource_key(key)
                .ok_or_else(|| Unreadable::new("resource", "its key has an unknown format"))?;
            let record: Record =
                serde_json::from_slice(bytes).map_err(|e| Unreadable::new(&key, e))?;
            if key.kind == Kind::Module || !record.values.is_empty() {
                deferred.push((key, record));
                return Ok(());
            }
            self.load_resource(&mut state, &key, record)
        })?;
        for (key, record) in deferred {
            self.load_resource(&mut state, &key, record)?;
        }
        self.backfill_authors(&mut state);
        self.load_rollouts(&mut state)?;
        state.set_revision(meta.revision);
        state.set_listed_order_since(meta.listed_order_since);
        state.set_entry_positions_since(meta.entry_positions_since);
        Ok(state)
    }

    fn load_resource(
        &self,
        state: &mut State,
        key: &Key,
        mut record: Record,
    ) -> Result<(), LedgerError> {
        let Record {
            revision,
            created_at,
            updated_at,
            ..
        } = record;
        let file = record.file.take();
        let owner = record.owner.take();
        let author = record.updated_by.take();
        let manual_changes = std::mem::take(&mut record.manual_changes);
        let declarations = record.declarations.take();
        let spec = self.spec_with_assets(key, record)?;
        let mut stored = state.new_stored(spec, revision, created_at, updated_at);
        stored.file = file;
        stored.owner = owner;
        stored.updated_by = author;
        stored.manual_changes = manual_changes.into();
        stored.declarations = declarations;
        state.insert_stored(Arc::new(stored));
        Ok(())
    }

    /// Decodes a resource including its asset contents, so that it can be served or rewritten.
    fn spec_with_assets(
        &self,
        key: &Key,
        record: Record,
    ) -> Result<dgate_model::resource::Spec, LedgerError> {
        let mut spec = self.spec(key, record)?;
        sources::load_assets(&*self.store, &mut spec)?;
        Ok(spec)
    }

    /// Decodes a resource without its asset contents.
    fn spec(
        &self,
        key: &Key,
        mut record: Record,
    ) -> Result<dgate_model::resource::Spec, LedgerError> {
        sources::load_source(&self.store, &mut record)?;
        sources::load_values(&self.store, &mut record)?;
        Ok(self.codec.spec(key, record)?)
    }

    fn keys(&self, meta: &Meta) -> Result<KeyRing, Unreadable> {
        let text = self.codec.open("meta/digest_key", &meta.digest_key)?;
        KeyRing::try_from(text).map_err(|why| Unreadable::new("digest key", why))
    }

    fn seal_keys(&self, keys: KeyRing) -> String {
        self.codec.seal("meta/digest_key", &String::from(keys))
    }

    /// Re-encrypts all values that were sealed with an older key, so that the old key can be
    /// removed.
    fn reseal(&self) -> Result<(), LedgerError> {
        // Skip the scan if possible, because it reads the whole history. If a key is missing, scan
        // anyway so that the error names the first affected resource.
        let lacks_key = self.codec.is_old(&self.inner.lock().meta.digest_key);
        if !self.codec.has_old_keys() && !lacks_key {
            return Ok(());
        }
        let mut batch = Batch::new();
        self.scan(RESOURCES.as_bytes(), &mut |store_key, bytes| {
            if let Some(key) = layout::resource_key(store_key)
                && let Ok(record) = serde_json::from_slice::<Record>(bytes)
                && let Some(resealed) = self.codec.resealed(&key, &record)?
            {
                batch.put(store_key, to_bytes(&resealed));
            }
            Ok(())
        })?;
        self.reseal_changes(&mut batch)?;
        self.reseal_rollouts(&mut batch)?;
        self.reseal_cluster_log(&mut batch)?;
        let mut inner = self.inner.lock();
        if self.codec.is_old(&inner.meta.digest_key) {
            let text = self.codec.open("meta/digest_key", &inner.meta.digest_key)?;
            inner.meta.digest_key = self.codec.seal("meta/digest_key", &text);
            batch.put(META, to_bytes(&inner.meta));
        }
        if !batch.is_empty() {
            let records = batch.len();
            self.store.write(batch)?;
            self.store.sync()?;
            tracing::info!(
                target: LOG_TARGET,
                records,
                "sealed with the new key; the old key is no longer needed"
            );
        }
        Ok(())
    }

    /// Re-encrypts the cluster log. Each entry consists of a header line followed by the encrypted
    /// command.
    fn reseal_cluster_log(&self, batch: &mut Batch) -> Result<(), LedgerError> {
        self.scan(CLUSTER_LOG, &mut |store_key, bytes| {
            let Some(index) = store_key.last_chunk::<8>() else {
                return Ok(());
            };
            let Some(newline) = bytes.iter().position(|byte| *byte == b'\n') else {
                return Ok(());
            };
            let (head, sealed) = bytes.split_at(newline + 1);
            let sealed = String::from_utf8_lossy(sealed);
            if self.codec.is_old(&sealed) {
                let context = cluster_log_context(u64::from_be_bytes(*index));
                let text = self.codec.open(&context, &sealed)?;
                let resealed = self.codec.seal(&context, &text);
                batch.put(store_key, [head, resealed.as_bytes()].concat());
            }
            Ok(())
        })
    }

    /// Returns the configuration state as of the last durable commit.
    pub fn published(&self) -> Arc<State> {
        self.published.load_full()
    }

    /// The number of the last applied changeset.
    pub fn last_applied(&self) -> u64 {
        self.inner.lock().meta.applied
    }

    /// Applies the changeset with sequence number `index` and timestamp `at`. Calls must be
    /// sequential and in order, and changes are durable only after [`Self::sync`].
    ///
    /// The result is deterministic, so replicas that apply the same changesets stay identical.
    /// Reapplying a changeset has no effect, and a rejected changeset counts as applied.
    ///
    /// Two replicas have equal state hashes if they share a digest key or contain no sensitive
    /// fields. The key is generated with the ledger, so a new replica must start from a copy of the
    /// store.
    ///
    /// # Errors
    /// Returns a [`Rejection`] and leaves the state unchanged. Apart from storage errors, all
    /// replicas reject the same changesets.
    pub fn apply(
        &self,
        index: u64,
        at: OffsetDateTime,
        change: ChangeSet,
        options: &Options,
    ) -> Result<Applied, Rejection> {
        if index <= self.last_applied() {
            return Ok(Applied::unchanged(self.committed()));
        }
        let entry = Entry {
            index: Some(index),
            at,
            command: Command::CHANGE,
            change,
            options: options.clone(),
            position: None,
            sweep_until: None,
            has_3_4_replicas: false,
            has_3_5_replicas: false,
        };
        match self.plan(entry).and_then(|planned| self.commit(planned)) {
            Ok(applied) => {
                self.publish(self.committed());
                Ok(applied)
            }
            Err(rejection) => Err(self.record_rejection(index, None, rejection)),
        }
    }

    /// Blocks until all previous commits are durable on disk.
    ///
    /// # Errors
    /// [`Rejection::Storage`]. Changes that were not acknowledged may be lost, and the store
    /// accepts no further writes.
    pub fn sync(&self) -> Result<(), Rejection> {
        Ok(self.queues.around_sync(|| self.store.sync())?)
    }

    /// Returns whether another process is waiting for the storage lock.
    pub fn is_lock_requested(&self) -> bool {
        self.store.is_lock_requested()
    }

    /// Closes the storage so that another process can open it.
    ///
    /// # Errors
    /// As for [`Self::sync`].
    pub fn close(&self) -> Result<(), StoreError> {
        self.store.close()
    }

    /// Visits all keys with a prefix.
    fn scan(&self, prefix: &[u8], visit: ScanAll<'_>) -> Result<(), LedgerError> {
        let end = layout::prefix_end(prefix);
        scan(&*self.store, prefix, &end, &mut |key, value| {
            visit(key, value).map(|()| true)
        })
    }
}

impl Ledger {
    /// Like [`Self::in_memory`], with this state key instead of a random one. Gateways with the
    /// same key accept each other's cookies and tokens.
    ///
    /// # Errors
    /// Fails if the system has no random number generator.
    pub fn in_memory_with_key(key: [u8; 32]) -> Result<Self, LedgerError> {
        let store = Arc::new(MemoryStore::new());
        let mut ledger = Self::open_with_key(store, Codec::default(), HISTORY, key)?;
        ledger.is_in_memory = true;
        ledger.has_given_key = true;
        Ok(ledger)
    }

    /// Sets the directory for data that cannot reach the store.
    pub fn with_unsaved_files(mut self, directory: std::path::PathBuf) -> Self {
        self.unsaved_files = Some(Arc::new(UnsavedFiles::new(directory)));
        self
    }

    pub fn unsaved_files(&self) -> Option<&Arc<UnsavedFiles>> {
        self.unsaved_files.as_ref()
    }

    /// Sets the node's cache of compiled code, which is no part of the state.
    pub fn with_code_store(mut self, store: Arc<dyn CodeStore>) -> Self {
        self.code_store = Some(store);
        self
    }

    pub fn code_store(&self) -> Option<Arc<dyn CodeStore>> {
        self.code_store.clone()
    }

    /// Whether this is a cluster node's storage that was opened without the cluster, and has not
    /// changed since. Only then can the node rejoin.
    pub fn is_unchanged_outside_cluster(&self) -> bool {
        self.log().is_none()
            && self.last_applied() == self.applied_at_start
            && !matches!(self.store.get(layout::POSITION), Ok(None))
    }

    /// Returns whether the ledger is not persisted, in which case revision numbers reset on
    /// restart.
    pub fn is_in_memory(&self) -> bool {
        self.is_in_memory
    }

    /// Whether the next process gets another state key, which invalidates cookies and tokens.
    pub fn has_temporary_key(&self) -> bool {
        self.is_in_memory && !self.has_given_key
    }

    /// Returns a random ID that is generated each time the ledger is opened.
    pub fn run_id(&self) -> u32 {
        self.run_id
    }

    /// Whether all revisions after this one are still stored.
    pub fn has_history_after(&self, revision: u64) -> bool {
        self.inner.lock().meta.oldest <= revision.saturating_add(1)
    }

    /// Whether a store contains a ledger.
    ///
    /// # Errors
    /// The store cannot be read.
    #[cfg(feature = "sled")]
    pub fn exists_in(store: &dyn Store) -> Result<bool, StoreError> {
        Ok(store.get(META)?.is_some())
    }

    /// Passes the newest stored time to the gateway clock, and adds the initial resources of a new
    /// gateway if nothing was committed yet. The first change stores them.
    pub fn begin(&self, now: OffsetDateTime) {
        clock::resume(&self.inner.lock().meta);
        let mut state = (*self.committed()).clone();
        if state.revision() == 0 {
            state.begin(now);
            let state = Arc::new(state);
            self.publish(state.clone());
            self.committed.store(state);
        }
    }

    /// Returns whether values are still encrypted with an older key, because writing the
    /// re-encrypted values failed.
    pub fn needs_old_keys(&self) -> bool {
        self.needs_old_keys
    }

    /// The revision that the store had when it was opened.
    pub fn revision_at_start(&self) -> u64 {
        self.revision_at_start
    }

    pub fn publish(&self, state: Arc<State>) {
        self.published.store(state);
    }

    /// The state after the last commit, which may not be durable yet. The next change starts from
    /// it.
    pub fn committed(&self) -> Arc<State> {
        self.committed.load_full()
    }

    /// The log of the cluster, if this node is part of one.
    pub fn log(&self) -> Option<&Arc<dyn Log>> {
        self.log.get()
    }

    /// Routes all subsequent changes through a cluster log.
    pub fn set_log(&self, log: Arc<dyn Log>) {
        let _ = self.log.set(log);
    }

    /// Returns the store, which also holds the cluster log, and the codec for sensitive values.
    pub fn storage(&self) -> (&Arc<dyn Store>, &Codec) {
        (&self.store, &self.codec)
    }

    /// Counts a rejected changeset as applied, unless the store has failed.
    pub fn record_rejection(
        &self,
        index: u64,
        position: Option<Vec<u8>>,
        rejection: Rejection,
    ) -> Rejection {
        match rejection {
            Rejection::Storage(_) | Rejection::Unreadable(_) => rejection,
            _ => self
                .mark_applied(index, position)
                .err()
                .unwrap_or(rejection),
        }
    }

    /// Computes the changes of an entry to the committed state, without applying them.
    ///
    /// # Errors
    /// The changeset is invalid.
    pub fn plan(&self, entry: Entry) -> Result<PlannedChange, Rejection> {
        self.plan_on(&self.committed(), entry)
    }

    /// Like [`Self::plan`], but for any state.
    pub fn plan_on(&self, current: &State, entry: Entry) -> Result<PlannedChange, Rejection> {
        let at = entry.at;
        let retention = documents::Retention::new(at, entry.has_3_5_replicas);
        let has_documents = |key: &Key| {
            if key.kind == Kind::Document {
                self.live_record(key, at).map(|record| record.is_some())
            } else {
                self.holds_documents(key, retention)
            }
        };
        let is_urgent = entry.is_urgent();
        let mut planned = match &entry.command {
            Command::Migrate(migration) => {
                let migration = migration.clone();
                migration_plan::plan(current, entry, &migration, &has_documents)?
            }
            _ => rollouts::plan(current, entry, &has_documents)?,
        };
        planned.is_urgent = is_urgent;
        notifications::queue_events(current, planned)
    }
}

/// Visits the keys from `from` to `end` (exclusive).
fn scan(
    store: &dyn Store,
    from: &[u8],
    end: &[u8],
    visit: ScanWhile<'_>,
) -> Result<(), LedgerError> {
    let mut proceed = Ok(true);
    store.scan(from, Some(end), &mut |key, value| {
        proceed = visit(key, value);
        matches!(proceed, Ok(true))
    })?;
    proceed.map(drop)
}

fn to_bytes<T: serde::Serialize>(value: &T) -> Vec<u8> {
    let bytes =
        serde_json::to_vec(value).expect("strings, numbers, lists and maps with string keys");
    // Copy to drop the spare capacity: an in-memory store retains the vector, and shrinking in
    // place may not free memory.
    bytes.as_slice().to_vec()
}
