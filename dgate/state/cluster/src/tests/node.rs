//! A test fixture with one node's log and state machine, backed by a store with fault injection.

use crate::log::LogStore;
use crate::machine::StateMachine;
use crate::random_id;
use crate::types::{Command, LogEntry, LogPosition};
use dgate_control::{ChangeSet, Codec, Control, Ledger, Options};
use dgate_ledger::Entry;
use dgate_model::config;
use dgate_model::resource::{Document, Kind, Spec};
use dgate_snapshot::{Compiler, Globals};
use dgate_store::{Batch, MemoryStore, Store, StoreError, Visit};
use openraft::EntryPayload;
use openraft::storage::RaftStateMachine;
use parking_lot::Mutex;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use tempfile::TempDir;

#[derive(Default)]
pub(super) struct FaultyStore {
    store: MemoryStore,
    /// The number of reads and writes that succeed before all others fail.
    pub(super) fails_after: Mutex<Option<usize>>,
    /// The number of writes that succeed before one finds the disk full.
    pub(super) full_after: Mutex<Option<usize>>,
    /// The size of the largest batch, counting both written and deleted bytes.
    pub(super) largest: Mutex<usize>,
}

impl FaultyStore {
    fn inject_failure(&self) -> Result<(), StoreError> {
        if let Some(left) = &mut *self.fails_after.lock() {
            *left = left.checked_sub(1).ok_or(StoreError::Closed)?;
        }
        Ok(())
    }

    /// Returns all records whose key starts with `prefix`.
    pub(super) fn all(&self, prefix: &str) -> BTreeMap<Vec<u8>, Vec<u8>> {
        let mut all = BTreeMap::new();
        let prefix = prefix.as_bytes();
        let mut visit = |key: &[u8], value: &[u8]| {
            key.starts_with(prefix) && all.insert(key.to_vec(), value.to_vec()).is_none()
        };
        self.store.scan(prefix, None, &mut visit).unwrap();
        all
    }
}

impl Store for FaultyStore {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
        self.inject_failure()?;
        self.store.get(key)
    }

    fn scan(&self, from: &[u8], to: Option<&[u8]>, visit: Visit<'_>) -> Result<(), StoreError> {
        self.inject_failure()?;
        self.store.scan(from, to, visit)
    }

    fn scan_back(
        &self,
        from: &[u8],
        to: Option<&[u8]>,
        visit: Visit<'_>,
    ) -> Result<(), StoreError> {
        self.inject_failure()?;
        self.store.scan_back(from, to, visit)
    }

    fn write(&self, batch: Batch) -> Result<(), StoreError> {
        self.inject_failure()?;
        let mut left = self.full_after.lock();
        if left.take().inspect(|now| *left = now.checked_sub(1)) == Some(0) {
            let path = "disk".into();
            let free = 0;
            let needed = 1;
            return Err(StoreError::Full { path, free, needed });
        }
        let deleted = batch.iter().filter(|(_, value)| value.is_none());
        let deleted = deleted.filter_map(|(key, _)| self.store.get(key).unwrap());
        let bytes = batch.bytes() + deleted.map(|value| value.len()).sum::<usize>();
        let mut largest = self.largest.lock();
        *largest = bytes.max(*largest);
        self.store.write(batch)
    }

    fn sync(&self) -> Result<(), StoreError> {
        self.inject_failure()
    }

    fn close(&self) -> Result<(), StoreError> {
        Ok(())
    }
}

pub(super) struct Node {
    pub(super) dir: Arc<TempDir>,
    pub(super) store: Arc<FaultyStore>,
    pub(super) log: LogStore,
    pub(super) machine: StateMachine,
}

impl Node {
    pub(super) fn new() -> Self {
        Self::open(Arc::new(tempfile::tempdir().unwrap()), Arc::default()).unwrap()
    }

    /// A node with the collection `c` in the namespace `n`.
    pub(super) async fn with_collection() -> Self {
        let mut node = Self::new();
        node.apply(put(Kind::Namespace, json!({"name": "n"}))).await;
        let collection = json!({"namespace": "n", "name": "c"});
        node.apply(put(Kind::Collection, collection)).await;
        node
    }

    /// Clears `fails_after` and reopens the node.
    pub(super) fn restart(self) -> io::Result<Self> {
        *self.store.fails_after.lock() = None;
        Self::open(self.dir, self.store)
    }

    fn open(dir: Arc<TempDir>, store: Arc<FaultyStore>) -> io::Result<Self> {
        let ledger = Arc::new(Ledger::open(store.clone(), Codec::default(), 4).unwrap());
        let compiler = Compiler::new(Arc::default(), Globals::default());
        let control = Control::open(compiler, ledger.clone()).unwrap();
        let machine = StateMachine::new(Arc::new(control), dir.path())?;
        Ok(Self {
            log: LogStore::new(1, ledger, machine.clone()),
            dir,
            store,
            machine,
        })
    }

    /// The index of the next entry to apply.
    pub(super) fn next(&self) -> u64 {
        let applied = self.machine.current_applied_state().applied;
        applied.map_or(0, |place| place.index + 1)
    }

    /// Applies a change, which must be valid.
    pub(super) async fn apply(&mut self, change: ChangeSet) {
        let id = random_id();
        let change = Entry::now(change, Options::default());
        let result = self.machine.wait_for(&id);
        let entry = numbered(self.next(), Command::change(&id, &change));
        self.machine.apply([entry]).await.unwrap();
        result.await.unwrap().unwrap();
    }

    /// The number of files in the storage directory.
    pub(super) fn files(&self) -> usize {
        std::fs::read_dir(self.dir.path()).unwrap().count()
    }
}

fn numbered(index: u64, command: Command) -> LogEntry {
    let term = 1;
    let node = 1;
    LogEntry {
        log_id: LogPosition { term, node, index }.into(),
        payload: EntryPayload::Normal(command),
    }
}

pub(super) fn entry(index: u64, change: ChangeSet) -> LogEntry {
    let change = Entry::now(change, Options::default());
    numbered(index, Command::change(&random_id(), &change))
}

pub(super) fn put(kind: Kind, spec: Value) -> ChangeSet {
    ChangeSet::put(Spec::stored(kind, &config::Node::from_json(&spec)).unwrap())
}

/// Returns a change that writes a document of `bytes` bytes, expiring in the distant future.
pub(super) fn document(id: u64, bytes: usize) -> ChangeSet {
    let mut document = Document::new("n", "c", id.to_string(), "x".repeat(bytes).into());
    let expires = 4_000_000_000 + bytes as i64;
    document.expires_at = Some(time::OffsetDateTime::from_unix_timestamp(expires).unwrap());
    ChangeSet::put(Spec::Document(Box::new(document)))
}
