//! Persists this node's Raft log and vote in the same store as its state. Acknowledged data
//! survives `kill -9` and power failures. Commands are encrypted because they contain secrets.

use super::disk::{self, Disk};
use super::machine::StateMachine;
use super::records::{self, CommandLoading, entry_key};
use super::tasks;
use super::types::{Ballot, EntryHead, LogEntry, LogPosition, StorageError, Types};
use dgate_ledger::{Ledger, cluster_log_context as encryption_context};
use dgate_store::{Batch, Priority, Store, StoreError};
use openraft::storage::{LogFlushed, LogState, RaftLogStorage};
use openraft::{EntryPayload, LogId, OptionalSend, RaftLogReader, StorageIOError, Vote};
use serde::de::DeserializeOwned;
use std::fmt::Debug;
use std::ops::{Bound, RangeBounds};
use std::sync::Arc;

pub(super) const VOTE: &[u8] = b"raft/vote";
pub(super) const PURGED: &[u8] = b"raft/purged";

/// The approximate size limit for the commands in one replication message. A larger command is sent
/// alone.
const MAX_MESSAGE_BYTES: usize = 256 << 10;

/// The maximum size of the unapplied commands held in memory. Further commands are read from disk
/// when they are applied.
const MAX_BACKLOG_BYTES: u64 = 4 << 20;

/// The approximate size of the entries deleted per batch. A larger batch might not fit into a full
/// disk's reserved space.
const DELETE_BATCH_BYTES: usize = 512 << 10;

/// Writes up to this size run inline, because they are faster than a thread switch.
const INLINE_WRITE_BYTES: usize = 8 << 10;

/// This node's Raft log. The commit index is not persisted, because the leader sends it after a
/// restart.
#[derive(Clone)]
pub(super) struct LogStore {
    pub(super) ledger: Arc<Ledger>,
    pub(super) machine: StateMachine,
    /// The id of this node.
    pub(super) id: u64,
    /// Whether only applied entries may be purged and gaps are errors. openraft's test suite
    /// violates both rules.
    pub(super) strict: bool,
    /// The last vote saved since startup.
    vote: Vote<u64>,
    /// The index of the last appended entry that starts a term or changes the membership.
    last_term_or_membership_index: u64,
}

type Result<T> = std::result::Result<T, StorageError>;

fn read_error(error: impl std::error::Error + 'static) -> StorageError {
    StorageIOError::read_logs(openraft::AnyError::new(&error)).into()
}

fn write_error(error: impl std::error::Error + 'static) -> StorageError {
    StorageIOError::write_logs(openraft::AnyError::new(&error)).into()
}

impl LogStore {
    pub(super) fn new(id: u64, ledger: Arc<Ledger>, machine: StateMachine) -> Self {
        Self {
            ledger,
            machine,
            id,
            strict: true,
            vote: Vote::default(),
            last_term_or_membership_index: u64::MAX,
        }
    }

    /// Returns whether this node is the leader and needs another node's acknowledgement to commit
    /// an entry.
    fn is_leader_with_other_voters(&self) -> bool {
        self.vote.is_committed()
            && self.vote.leader_id().node_id == self.id
            && self.machine.read_applied_state(|applied_state| {
                // The applied membership is current only once the last term or membership change
                // has been applied.
                applied_state
                    .applied
                    .is_some_and(|at| at.index >= self.last_term_or_membership_index)
                    && applied_state
                        .roster
                        .voter_groups()
                        .iter()
                        .any(|voters| voters.len() > 1)
            })
    }

    fn get<T: DeserializeOwned>(&self, key: &[u8]) -> Result<Option<T>> {
        let bytes = self.ledger.storage().0.get(key).map_err(read_error)?;
        let read = bytes.map(|bytes| serde_json::from_slice(&bytes));
        read.transpose().map_err(read_error)
    }

    /// Runs a store mutation on a blocking thread.
    async fn mutate_store(
        &self,
        work: impl FnOnce(&Disk, &dyn Store) -> std::result::Result<(), StoreError> + Send + 'static,
    ) -> Result<()> {
        let this = self.clone();
        let done = tasks::blocking(move || work(this.machine.disk(), &**this.ledger.storage().0));
        done.await.map_err(write_error)?.map_err(write_error)
    }

    /// Writes a batch, waiting while the disk is full or read-only. A waiting leader sends no
    /// heartbeats, so another node takes over.
    async fn write(&self, batch: Batch) -> Result<()> {
        self.mutate_store(move |disk, store| disk.write(store, &batch))
            .await
    }

    /// Like [`Self::write`], but waits until this write and all earlier writes are durable.
    async fn write_durably(&self, batch: Batch) -> Result<()> {
        self.mutate_store(move |disk, store| disk.write(store, &batch).and_then(|()| store.sync()))
            .await
    }

    /// Reads the entries in `from..to`. A large read does not block the runtime.
    async fn entries(
        &self,
        from: u64,
        to: u64,
        command_loading: CommandLoading,
    ) -> Result<Vec<LogEntry>> {
        let first = self
            .machine
            .entry_sizes()
            .bytes(from, from.saturating_add(1));
        let ledger = self.ledger.clone();
        let read = move || records::read(&ledger, from, to, command_loading);
        let entries = if command_loading == CommandLoading::Omitted || first > MAX_BACKLOG_BYTES {
            tasks::blocking(read).await.map_err(read_error)?
        } else {
            read()
        };
        let entries = entries.map_err(read_error)?;
        let gap = entries
            .windows(2)
            .find(|pair| pair[0].log_id.index + 1 != pair[1].log_id.index);
        if self.strict
            && let Some(pair) = gap
        {
            return Err(read_error(records::missing_entry_error(
                pair[0].log_id.index + 1,
            )));
        }
        Ok(entries)
    }

    /// Removes the entries in `from..to`, using several batches if needed. `first` is written with
    /// the first batch. Entries are deleted from the end, so that a crash leaves no gap.
    async fn remove(&self, from: u64, to: u64, first: Batch) -> Result<()> {
        self.mutate_store(move |disk, store| {
            let mut batch = first;
            let mut end = entry_key(to);
            loop {
                let mut bytes = 0;
                let mut next = Vec::new();
                store.scan_back(&entry_key(from), Some(&end), &mut |key, value| {
                    batch.delete(key);
                    bytes += value.len();
                    next = key.to_vec();
                    bytes < DELETE_BATCH_BYTES
                })?;
                disk.write(store, &batch)?;
                if bytes < DELETE_BATCH_BYTES {
                    return Ok(());
                }
                batch = Batch::new();
                end = next;
            }
        })
        .await
    }
}

impl RaftLogReader<Types> for LogStore {
    /// openraft reads all committed entries in one call and queues them for the state machine. To
    /// bound memory use, a large backlog is returned without its commands (see
    /// `is_command_omitted`).
    async fn try_get_log_entries<R: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: R,
    ) -> Result<Vec<LogEntry>> {
        let from = match range.start_bound() {
            Bound::Included(from) => *from,
            Bound::Excluded(from) => from + 1,
            Bound::Unbounded => 0,
        };
        let to = match range.end_bound() {
            Bound::Included(to) => to.saturating_add(1),
            Bound::Excluded(to) => *to,
            Bound::Unbounded => u64::MAX,
        };
        let applied = self
            .machine
            .read_applied_state(|applied_state| applied_state.applied);
        let oldest = from.min(applied.map_or(0, |position| position.index + 1));
        let backlog = self.machine.entry_sizes().bytes(oldest, to);
        let command_loading = if backlog > MAX_BACKLOG_BYTES {
            CommandLoading::Omitted
        } else {
            CommandLoading::UpTo(usize::MAX)
        };
        self.entries(from, to, command_loading).await
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> Result<Vec<LogEntry>> {
        let entries = self
            .entries(start, end, CommandLoading::UpTo(MAX_MESSAGE_BYTES))
            .await?;
        let first = entries.first().map(|entry| entry.log_id.index);
        if !self.strict || first.is_none_or(|first| first == start) {
            return Ok(entries);
        }
        // A replication stream that is shutting down can request entries that were just purged.
        match self.get::<LogPosition>(PURGED)? {
            Some(purged) if purged.index >= start => Ok(Vec::new()),
            _ => Err(read_error(records::missing_entry_error(start))),
        }
    }
}

impl RaftLogStorage<Types> for LogStore {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> Result<LogState<Types>> {
        let purged: Option<LogPosition> = self.get(PURGED)?;
        // Ignore entries left over from an interrupted purge.
        let from = purged.map_or(0, |position| position.index + 1);
        let last = records::last(&self.ledger, from).map_err(read_error)?;
        let last = last.or(purged);
        Ok(LogState {
            last_purged_log_id: purged.map(Into::into),
            last_log_id: last.map(Into::into),
        })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote<u64>) -> Result<()> {
        let mut batch = Batch::new();
        batch.put(
            VOTE,
            serde_json::to_vec(&Ballot::from(*vote)).map_err(write_error)?,
        );
        batch.set_urgent();
        self.vote = *vote;
        self.write_durably(batch).await
    }

    async fn read_vote(&mut self) -> Result<Option<Vote<u64>>> {
        let vote = self.get::<Ballot>(VOTE)?.map(Vote::from);
        // A restarted leader must be re-elected. It does not know its commit index, and if its
        // storage was reset to an older copy, it would reuse log IDs for different entries.
        Ok(vote.map(|vote| {
            if vote.leader_id().node_id == self.id {
                Vote::new(vote.leader_id().term, self.id)
            } else {
                vote
            }
        }))
    }

    async fn append<I>(&mut self, entries: I, done: LogFlushed<Types>) -> Result<()>
    where
        I: IntoIterator<Item = LogEntry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let mut batch = Batch::new();
        let mut first = u64::MAX;
        let entries = Vec::from_iter(entries);
        for entry in &entries {
            first = first.min(entry.log_id.index);
            if !matches!(entry.payload, EntryPayload::Normal(_)) {
                self.last_term_or_membership_index = entry.log_id.index;
            }
            let (head, command) = EntryHead::from_entry(entry);
            let mut value = serde_json::to_vec(&head).map_err(write_error)?;
            if let Some(command) = command {
                let ledger = self.ledger.clone();
                let context = encryption_context(head.place.index);
                let bytes = command.len();
                let encrypted = tasks::blocking_if_large(bytes, move || {
                    ledger.storage().1.seal(&context, &command)
                })
                .await
                .map_err(write_error)?;
                value.push(b'\n');
                value.extend(encrypted.into_bytes());
            }
            self.machine
                .entry_sizes()
                .push(head.place.index, value.len());
            batch.put(entry_key(head.place.index), value);
        }
        // The commands are only parsed when the disk is almost full.
        let store = self.ledger.storage().0;
        let space_check = store.check_free_space(batch.bytes() as u64, Priority::Low);
        if space_check.is_err() && entries.iter().all(disk::is_urgent) {
            batch.set_urgent();
        }
        // A leader can sync while it replicates, because `LogSyncer` delays the followers'
        // acknowledgements until the entries are durable. Any other node must sync first.
        if self.is_leader_with_other_voters() {
            // When space is low, a write may be slow because the store reclaims space first.
            let can_write_inline = space_check.is_ok() && batch.bytes() <= INLINE_WRITE_BYTES;
            if !can_write_inline || store.write(batch.clone()).is_err() {
                self.write(batch).await?;
            }
            self.machine.log_syncer().defer(first);
        } else {
            self.write_durably(batch).await?;
        }
        done.log_io_completed(Ok(()));
        Ok(())
    }

    async fn truncate(&mut self, log_id: LogId<u64>) -> Result<()> {
        self.remove(log_id.index, u64::MAX, Batch::new()).await?;
        self.machine.entry_sizes().truncate(log_id.index);
        Ok(())
    }

    async fn purge(&mut self, log_id: LogId<u64>) -> Result<()> {
        // openraft purges while it installs a snapshot. A crash between the two would leave neither
        // the log nor the state.
        if self.strict {
            self.machine
                .wait_until_applied(log_id.index)
                .await
                .map_err(write_error)?;
        }
        let mut batch = Batch::new();
        let position = serde_json::to_vec(&LogPosition::from(log_id)).map_err(write_error)?;
        batch.put(PURGED, position).set_urgent();
        self.remove(0, log_id.index + 1, batch).await?;
        self.machine.entry_sizes().purge(log_id.index);
        Ok(())
    }
}
