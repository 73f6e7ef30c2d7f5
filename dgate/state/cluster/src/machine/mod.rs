//! The Raft state machine, which applies committed log entries to this node's configuration and
//! documents.
//!
//! Each entry is stored together with an `AppliedState` (the last applied log position and the
//! membership), so a restarted node resumes at the correct entry. `snapshots` creates and installs
//! snapshots.

mod snapshots;

use super::disk::Disk;
use super::flush::LogSyncer;
use super::records::{self, EntrySizes};
use super::retention::LogHolds;
use super::spool::SnapshotFile;
use super::types::{
    AppliedState, CommandAction, LogEntry, LogPosition, Member, Roster, StorageError, Types,
};
use dgate_control::{Applied, Control, Rejection};
use dgate_store::StoreError;
use openraft::storage::RaftStateMachine;
use openraft::{
    EntryPayload, LogId, OptionalSend, RaftSnapshotBuilder, Snapshot, SnapshotMeta, StorageIOError,
    StoredMembership,
};
use parking_lot::{Mutex, MutexGuard};
use snapshots::Snapshots;
use std::collections::HashMap;
use std::io;
use std::path::Path;
use std::sync::Arc;
use tokio::sync::oneshot;

type Result<T> = std::result::Result<T, StorageError>;
type ResultWaiters = HashMap<String, oneshot::Sender<std::result::Result<Applied, Rejection>>>;

/// The state machine of this node.
#[derive(Clone)]
pub(crate) struct StateMachine(Arc<Inner>);

struct Inner {
    control: Arc<Control>,
    applied_state: Mutex<AppliedState>,
    /// Local callers waiting for their command to be applied, keyed by command ID.
    waiting: Mutex<ResultWaiters>,
    disk: Disk,
    flush: LogSyncer,
    sizes: Mutex<EntrySizes>,
    holds: LogHolds,
    snapshots: Snapshots,
    /// The error that stopped the state machine.
    failed: std::sync::OnceLock<String>,
    /// Whether the state machine is closed. The lock is held while the state changes.
    closed: Mutex<bool>,
}

fn write_error(error: impl std::error::Error + 'static) -> StorageError {
    StorageIOError::write_state_machine(openraft::AnyError::new(&error)).into()
}

fn as_store_error(error: &Rejection) -> Option<&StoreError> {
    match error {
        Rejection::Storage(error) => Some(error),
        _ => None,
    }
}

impl StateMachine {
    /// Opens the state machine in the storage directory `folder`, and completes any snapshot
    /// installation that a crash interrupted.
    pub(super) fn new(control: Arc<Control>, folder: &Path) -> io::Result<Self> {
        snapshots::recover(&control, folder)?;
        Self::load(control, folder)
    }

    /// Like [`Self::new`], but leaves the files in `folder` alone.
    pub(super) fn load(control: Arc<Control>, folder: &Path) -> io::Result<Self> {
        let applied_state = control.ledger().position().map_err(io::Error::other)?;
        let applied_state = applied_state
            .map(|bytes| serde_json::from_slice(&bytes))
            .transpose()?;
        Ok(Self(Arc::new(Inner {
            flush: LogSyncer::new(control.ledger().clone()),
            sizes: Mutex::new(EntrySizes::load(control.ledger()).map_err(io::Error::other)?),
            control,
            applied_state: Mutex::new(applied_state.unwrap_or_default()),
            waiting: Mutex::default(),
            disk: Disk::default(),
            holds: LogHolds::default(),
            snapshots: Snapshots::new(folder),
            failed: std::sync::OnceLock::new(),
            closed: Mutex::default(),
        })))
    }

    pub(super) fn current_applied_state(&self) -> AppliedState {
        self.0.applied_state.lock().clone()
    }

    /// Returns whether this node has any cluster state, even if it is outdated.
    pub(super) fn has_state(&self) -> bool {
        self.0.applied_state.lock().applied.is_some()
    }

    /// Returns the cluster ID, which is empty until this node has cluster state.
    pub(super) fn cluster_id(&self) -> String {
        self.read_applied_state(|applied_state| applied_state.cluster.clone())
    }

    /// Reads from the applied state without cloning it.
    pub(super) fn read_applied_state<T>(&self, part: impl FnOnce(&AppliedState) -> T) -> T {
        part(&self.0.applied_state.lock())
    }

    pub(super) fn log_syncer(&self) -> &LogSyncer {
        &self.0.flush
    }

    pub(super) fn disk(&self) -> &Disk {
        &self.0.disk
    }

    /// The sizes of the entries in the log.
    pub(super) fn entry_sizes(&self) -> MutexGuard<'_, EntrySizes> {
        self.0.sizes.lock()
    }

    /// The entries that other nodes still need.
    pub(super) fn log_holds(&self) -> &LogHolds {
        &self.0.holds
    }

    /// Waits until the stored state contains the log up to an index.
    pub(super) async fn wait_until_applied(&self, index: u64) -> io::Result<()> {
        while self
            .current_applied_state()
            .applied
            .is_none_or(|position| position.index < index)
        {
            if let Some(error) = self.0.failed.get() {
                return Err(io::Error::other(error.clone()));
            }
            tokio::time::sleep(std::time::Duration::from_millis(10)).await;
        }
        Ok(())
    }

    /// Blocks until the entries or snapshot in progress have been applied, and rejects further
    /// ones. openraft does not wait for them on shutdown.
    pub(super) fn close(&self) {
        *self.0.closed.lock() = true;
    }

    /// Runs a state mutation on a blocking thread. Fails if the state machine is closed.
    async fn change(&self, work: impl FnOnce(&Self) -> Result<()> + Send + 'static) -> Result<()> {
        let this = self.clone();
        let work = move || {
            // The lock is held during the work, so that `close` waits for it.
            let closed = this.0.closed.lock();
            if *closed {
                return Err(write_error(io::Error::other("this node has stopped")));
            }
            work(&this)
        };
        let result = super::tasks::blocking(work).await.map_err(write_error);
        result.flatten().inspect_err(|error| {
            let _ = self.0.failed.set(error.to_string());
        })
    }

    /// Modifies the applied state without a log entry. openraft must not be applying entries
    /// concurrently.
    pub(super) fn edit_applied_state(
        &self,
        change: impl FnOnce(&mut AppliedState),
    ) -> io::Result<()> {
        let mut applied_state = self.0.applied_state.lock();
        let mut changed = applied_state.clone();
        change(&mut changed);
        let ledger = self.0.control.ledger();
        ledger
            .set_position(changed.to_bytes())
            .map_err(io::Error::other)?;
        *applied_state = changed;
        Ok(())
    }

    /// Returns the result of a command as soon as this node has applied it.
    pub(super) fn wait_for(
        &self,
        id: &str,
    ) -> oneshot::Receiver<std::result::Result<Applied, Rejection>> {
        let (sender, receiver) = oneshot::channel();
        self.0.waiting.lock().insert(id.to_owned(), sender);
        receiver
    }

    pub(super) fn stop_waiting_for(&self, id: &str) {
        self.0.waiting.lock().remove(id);
    }

    /// Applies committed entries in order, and sends each result to the local caller waiting for
    /// it.
    fn apply_all(&self, entries: Vec<LogEntry>) -> Result<()> {
        let ledger = self.0.control.ledger();
        let mut results = Vec::new();
        let count = entries.len();
        let mut document_entries = 0;
        for mut entry in entries {
            if records::is_command_omitted(&entry) {
                entry = records::reread(ledger, entry.log_id).map_err(write_error)?;
            }
            let mut applied_state = self.0.applied_state.lock().clone();
            let position = LogPosition::from(entry.log_id);
            applied_state.applied = Some(position);
            applied_state.changesets = ledger.last_applied();
            match entry.payload {
                EntryPayload::Blank => self.store_applied_state(&applied_state)?,
                EntryPayload::Membership(membership) => {
                    applied_state.roster = Roster::new(Some(position), &membership);
                    self.store_applied_state(&applied_state)?;
                }
                EntryPayload::Normal(command) => {
                    let (id, work) = command
                        .read()
                        .map_err(|e| write_error(io::Error::other(e)))?;
                    let result = match work {
                        CommandAction::Id(change) => {
                            applied_state.apply(change);
                            self.store_applied_state(&applied_state)?;
                            Ok(Applied::unchanged(ledger.committed()))
                        }
                        CommandAction::Change(mut entry) => {
                            if entry.changes_only_documents() {
                                document_entries += 1;
                            }
                            if !command
                                .kind()
                                .starts_with(dgate_ledger::Entry::EXCLUSIVE_KINDS)
                            {
                                entry.select_rules(|kind| applied_state.roster.all_support(kind));
                            }
                            applied_state.changesets += 1;
                            // `unwritten` stays set while all changes come from configuration
                            // files.
                            applied_state.origin.unwritten &= entry.command.file().is_some();
                            entry.position = Some(applied_state.to_bytes());
                            self.0.disk.retry(as_store_error, || {
                                self.0.control.apply_log_entry((*entry).clone())
                            })
                        }
                    };
                    if let Err(error @ (Rejection::Storage(_) | Rejection::Unreadable(_))) = result
                    {
                        return Err(write_error(io::Error::other(error)));
                    }
                    if let Some(waiting) = self.0.waiting.lock().remove(id) {
                        results.push((waiting, result));
                    }
                }
            }
            *self.0.applied_state.lock() = applied_state;
        }
        // Sync configuration changes immediately, because a node that restarts without a quorum
        // must still have them.
        if document_entries == count {
            self.0.flush.schedule_sync();
        } else {
            ledger.sync().map_err(write_error)?;
        }
        for (waiting, result) in results {
            let _ = waiting.send(result);
        }
        Ok(())
    }

    /// Persists the applied state after an entry that did not change the ledger.
    fn store_applied_state(&self, applied_state: &AppliedState) -> Result<()> {
        self.0
            .disk
            .retry(as_store_error, || {
                Ok(self
                    .0
                    .control
                    .ledger()
                    .set_position(applied_state.to_bytes())?)
            })
            .map_err(write_error)
    }
}

impl RaftSnapshotBuilder<Types> for StateMachine {
    async fn build_snapshot(&mut self) -> Result<Snapshot<Types>> {
        Ok(self.mark_snapshot())
    }
}

impl RaftStateMachine<Types> for StateMachine {
    type SnapshotBuilder = Self;

    async fn applied_state(
        &mut self,
    ) -> Result<(Option<LogId<u64>>, StoredMembership<u64, Member>)> {
        let applied_state = self.current_applied_state();
        Ok((
            applied_state.applied.map(Into::into),
            applied_state.roster.stored(),
        ))
    }

    async fn apply<I>(&mut self, entries: I) -> Result<Vec<()>>
    where
        I: IntoIterator<Item = LogEntry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let entries: Vec<_> = entries.into_iter().collect();
        let count = entries.len();
        self.change(move |this| this.apply_all(entries)).await?;
        Ok(vec![(); count])
    }

    async fn get_snapshot_builder(&mut self) -> Self {
        self.clone()
    }

    async fn begin_receiving_snapshot(&mut self) -> Result<Box<SnapshotFile>> {
        Ok(Box::new(self.unwritten_snapshot()))
    }

    async fn install_snapshot(
        &mut self,
        _: &SnapshotMeta<u64, Member>,
        snapshot: Box<SnapshotFile>,
    ) -> Result<()> {
        self.change(move |this| this.install(*snapshot).map_err(write_error))
            .await
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<Snapshot<Types>>> {
        Ok(self.marked_snapshot())
    }
}
