//! The state machine: applies the log to the control plane of this node, and makes and installs snapshots.
//!
//! The store has the state, so a snapshot is only a position until another node needs the file. Changes wait while the file
//! is written. It can be newer than that position, and the receiver uses the position in the file.

use super::disk::Disk;
use super::flush::Flush;
use super::types::{
    LogEntry, Member, Place, Position, Roster, SnapshotFile, StorageError, Types, Work,
};
use crate::control::{Applied, Control, Rejection};
use crate::store::StoreError;
use openraft::storage::RaftStateMachine;
use openraft::{
    EntryPayload, LogId, OptionalSend, RaftSnapshotBuilder, Snapshot, SnapshotMeta, StorageIOError,
    StoredMembership,
};
use parking_lot::Mutex;
use std::collections::HashMap;
use std::fs::File;
use std::io::{self, BufRead, BufReader, BufWriter, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tokio::sync::oneshot;

/// For what the lines of a snapshot are encrypted.
const SEALED_FOR: &str = "cluster/snapshot";

type Result<T> = std::result::Result<T, StorageError>;
type Waiting = HashMap<String, oneshot::Sender<std::result::Result<Applied, Rejection>>>;

/// The state machine of this node.
#[derive(Clone)]
pub(super) struct Machine(Arc<Inner>);

struct Inner {
    control: Arc<Control>,
    position: Mutex<Position>,
    /// Calls on this node that wait for their command to be applied, by its id.
    waiting: Mutex<Waiting>,
    folder: PathBuf,
    keeping: Mutex<()>,
    disk: Disk,
    flush: Flush,
    /// The position of the last snapshot that openraft knows.
    announced: Mutex<Option<Position>>,
    /// Held while a file is written for another node.
    preparing: Mutex<()>,
    /// Why the state machine has stopped.
    failed: std::sync::OnceLock<String>,
}

fn writing(error: impl std::error::Error + 'static) -> StorageError {
    StorageIOError::write_state_machine(openraft::AnyError::new(&error)).into()
}

fn is_full(error: &Rejection) -> bool {
    matches!(error, Rejection::Storage(StoreError::Full { .. }))
}

/// Does something that takes CPU time or waits for the disk.
async fn off_the_runtime<T: Send + 'static>(
    work: impl FnOnce() -> Result<T> + Send + 'static,
) -> Result<T> {
    super::host::blocking(work).await.map_err(writing)?
}

impl Machine {
    /// `folder` is the storage directory.
    pub(super) fn new(control: Arc<Control>, folder: &Path) -> io::Result<Self> {
        // The state is in the store. A snapshot of an earlier run may be older than the log, or have an old key, so
        // openraft makes a new one when another node needs it.
        for entry in std::fs::read_dir(folder)? {
            let path = entry?.path();
            let own = path
                .extension()
                .is_none_or(|id| id.len() == super::random_id().len());
            if own && path.file_stem().is_some_and(|name| name == "snapshot") {
                std::fs::remove_file(path)?;
            }
        }
        let position = control.ledger().position().map_err(io::Error::other)?;
        let position = position
            .map(|bytes| serde_json::from_slice(&bytes))
            .transpose()?;
        Ok(Self(Arc::new(Inner {
            flush: Flush::new(control.ledger().clone()),
            control,
            position: Mutex::new(position.unwrap_or_default()),
            waiting: Mutex::default(),
            folder: folder.to_owned(),
            keeping: Mutex::default(),
            disk: Disk::default(),
            announced: Mutex::default(),
            preparing: Mutex::default(),
            failed: std::sync::OnceLock::new(),
        })))
    }

    pub(super) fn position(&self) -> Position {
        self.0.position.lock().clone()
    }

    /// Whether this node has the state of the cluster, however old.
    pub(super) fn has_state(&self) -> bool {
        self.0.position.lock().applied.is_some()
    }

    /// The id of the cluster. It is empty until this node has the state.
    pub(super) fn cluster(&self) -> String {
        self.read(|position| position.cluster.clone())
    }

    /// Reads a part of the position.
    pub(super) fn read<T>(&self, part: impl FnOnce(&Position) -> T) -> T {
        part(&self.0.position.lock())
    }

    pub(super) fn flush(&self) -> &Flush {
        &self.0.flush
    }

    pub(super) fn disk(&self) -> &Disk {
        &self.0.disk
    }

    /// Waits until the stored state contains the log up to an index.
    pub(super) async fn reached(&self, index: u64) -> io::Result<()> {
        while self
            .position()
            .applied
            .is_none_or(|place| place.index < index)
        {
            if let Some(error) = self.0.failed.get() {
                return Err(io::Error::other(error.clone()));
            }
            tokio::time::sleep(std::time::Duration::from_millis(10)).await;
        }
        Ok(())
    }

    fn fail(&self, error: &StorageError) {
        let _ = self.0.failed.set(error.to_string());
    }

    /// Changes the position outside the log, while openraft applies nothing.
    pub(super) fn edit(&self, change: impl FnOnce(&mut Position)) -> io::Result<()> {
        let mut position = self.0.position.lock();
        change(&mut position);
        let ledger = self.0.control.ledger();
        ledger
            .set_position(position.to_bytes())
            .map_err(io::Error::other)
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

    pub(super) fn forget(&self, id: &str) {
        self.0.waiting.lock().remove(id);
    }

    fn apply_all(&self, entries: Vec<LogEntry>) -> Result<()> {
        let ledger = self.0.control.ledger();
        let mut results = Vec::new();
        let (count, mut documents) = (entries.len(), 0);
        for entry in entries {
            let mut position = self.0.position.lock().clone();
            let place = Place::from(entry.log_id);
            position.applied = Some(place);
            position.changesets = ledger.last_applied();
            match entry.payload {
                EntryPayload::Blank => self.pass(&position)?,
                EntryPayload::Membership(membership) => {
                    position.roster = Roster::new(Some(place), &membership);
                    self.pass(&position)?;
                }
                EntryPayload::Normal(command) => {
                    let (id, work) = command.read().map_err(|e| writing(io::Error::other(e)))?;
                    let result = match work {
                        Work::Id(change) => {
                            position.apply(change);
                            self.pass(&position)?;
                            Ok(Applied::unchanged(ledger.committed()))
                        }
                        Work::Change(mut entry) => {
                            documents += usize::from(entry.only_documents());
                            position.changesets += 1;
                            entry.position = Some(position.to_bytes());
                            self.0
                                .disk
                                .retry(is_full, || self.0.control.follow((*entry).clone()))
                        }
                    };
                    if let Err(error @ (Rejection::Storage(_) | Rejection::Unreadable(_))) = result
                    {
                        return Err(writing(io::Error::other(error)));
                    }
                    if let Some(waiting) = self.0.waiting.lock().remove(id) {
                        results.push((waiting, result));
                    }
                }
            }
            *self.0.position.lock() = position;
        }
        // A node that restarts without a majority must have its configuration.
        match documents == count {
            true => self.0.flush.soon(),
            false => ledger.sync().map_err(writing)?,
        }
        for (waiting, result) in results {
            let _ = waiting.send(result);
        }
        Ok(())
    }

    /// Stores a position at which the ledger has not changed.
    fn pass(&self, position: &Position) -> Result<()> {
        let write = || Ok(self.0.control.ledger().set_position(position.to_bytes())?);
        self.0.disk.retry(is_full, write).map_err(writing)
    }

    fn current(&self) -> PathBuf {
        self.0.folder.join("snapshot")
    }

    /// A file for a snapshot that is being written.
    pub(super) fn new_file(&self) -> SnapshotFile {
        let name = format!("snapshot.{}", super::random_id());
        SnapshotFile(self.0.folder.join(name))
    }

    /// Writes lines to a snapshot file, each encrypted.
    pub(super) fn writer(&self, file: &SnapshotFile) -> io::Result<Lines> {
        Ok(Lines {
            control: self.0.control.clone(),
            file: BufWriter::new(File::create(&file.0)?),
        })
    }

    /// Reads the lines of a snapshot file.
    pub(super) fn reader(
        &self,
        file: &SnapshotFile,
    ) -> io::Result<impl Iterator<Item = io::Result<String>> + Send + use<>> {
        let control = self.0.control.clone();
        let lines = BufReader::new(File::open(&file.0)?).lines();
        Ok(lines.map(move |line| {
            let codec = control.ledger().storage().1;
            codec.open(SEALED_FOR, &line?).map_err(io::Error::other)
        }))
    }

    /// Notes the current state as the last snapshot.
    fn announce(&self) -> Snapshot<Types> {
        let mut announced = self.0.announced.lock();
        self.snapshot_at(announced.insert(self.position()))
    }

    fn snapshot_at(&self, position: &Position) -> Snapshot<Types> {
        Snapshot {
            meta: position.meta(),
            snapshot: Box::new(SnapshotFile(self.current())),
        }
    }

    /// Writes the file of a snapshot, unless the current file contains the log up to `last`. Blocks.
    pub(super) fn prepare(&self, last: Option<LogId<u64>>) -> io::Result<()> {
        let _turn = self.0.preparing.lock();
        if self
            .kept()?
            .is_some_and(|kept| kept.meta.last_log_id >= last)
        {
            return Ok(());
        }
        let file = self.new_file();
        let mut lines = self.writer(&file)?;
        let mut failed = None;
        let copied = self
            .0
            .control
            .ledger()
            .copy(&mut |line| lines.write(line).map_err(|e| failed = Some(e)).is_ok());
        if let Some(error) = failed {
            return Err(error);
        }
        copied.map_err(io::Error::other)?;
        lines.finish()?;
        self.keep(&file)
    }

    /// Makes a complete file the current snapshot, unless that is newer.
    fn keep(&self, file: &SnapshotFile) -> io::Result<()> {
        let _turn = self.0.keeping.lock();
        let index = |position: Position| position.applied.map(|place| place.index);
        let new = index(position_in(&mut self.reader(file)?)?);
        let current = self
            .kept()?
            .and_then(|kept| Some(kept.meta.last_log_id?.index));
        if file.0 == self.current() {
            return Ok(());
        }
        if current > new {
            return std::fs::remove_file(&file.0);
        }
        std::fs::rename(&file.0, self.current())
    }

    fn kept(&self) -> io::Result<Option<Snapshot<Types>>> {
        let file = SnapshotFile(self.current());
        let mut lines = match self.reader(&file) {
            Ok(lines) => lines,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(error),
        };
        let position = position_in(&mut lines)?;
        Ok(Some(Snapshot {
            meta: position.meta(),
            snapshot: Box::new(file),
        }))
    }

    fn install(&self, file: &SnapshotFile) -> io::Result<()> {
        let position = position_in(&mut self.reader(file)?)?;
        let replaced = self.0.disk.retry(is_full, || match self.reader(file) {
            Ok(lines) => self
                .0
                .control
                .replace(&mut lines.skip(1), position.to_bytes()),
            Err(source) => Err(StoreError::Io {
                path: file.0.clone(),
                source,
            }
            .into()),
        });
        replaced.map_err(io::Error::other)?;
        *self.0.position.lock() = position;
        self.announce();
        self.keep(file)
    }
}

/// The position of a snapshot, which is its first line.
fn position_in(lines: &mut dyn Iterator<Item = io::Result<String>>) -> io::Result<Position> {
    let first = lines
        .next()
        .ok_or_else(|| io::Error::other("the snapshot is empty"))?;
    Ok(serde_json::from_str(&first?)?)
}

/// The lines of a snapshot on their way to the disk.
pub(super) struct Lines {
    control: Arc<Control>,
    file: BufWriter<File>,
}

impl Lines {
    pub(super) fn write(&mut self, line: &str) -> io::Result<()> {
        let codec = self.control.ledger().storage().1;
        self.file
            .write_all(codec.seal(SEALED_FOR, line).as_bytes())?;
        self.file.write_all(b"\n")
    }

    /// The file needs no sync, because the next start deletes it.
    pub(super) fn finish(mut self) -> io::Result<()> {
        self.file.flush()
    }
}

impl RaftSnapshotBuilder<Types> for Machine {
    async fn build_snapshot(&mut self) -> Result<Snapshot<Types>> {
        let snapshot = self.announce();
        // The test suite of openraft installs snapshots without the network, which prepares the file.
        #[cfg(test)]
        if !super::simulation::scheduler::is_running() {
            self.prepare(snapshot.meta.last_log_id).map_err(writing)?;
        }
        Ok(snapshot)
    }
}

impl RaftStateMachine<Types> for Machine {
    type SnapshotBuilder = Self;

    async fn applied_state(
        &mut self,
    ) -> Result<(Option<LogId<u64>>, StoredMembership<u64, Member>)> {
        let position = self.position();
        Ok((position.applied.map(Into::into), position.roster.stored()))
    }

    async fn apply<I>(&mut self, entries: I) -> Result<Vec<()>>
    where
        I: IntoIterator<Item = LogEntry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let entries: Vec<_> = entries.into_iter().collect();
        let (this, count) = (self.clone(), entries.len());
        off_the_runtime(move || this.apply_all(entries))
            .await
            .inspect_err(|e| self.fail(e))?;
        Ok(vec![(); count])
    }

    async fn get_snapshot_builder(&mut self) -> Self {
        self.clone()
    }

    async fn begin_receiving_snapshot(&mut self) -> Result<Box<SnapshotFile>> {
        Ok(Box::new(self.new_file()))
    }

    async fn install_snapshot(
        &mut self,
        _: &SnapshotMeta<u64, Member>,
        snapshot: Box<SnapshotFile>,
    ) -> Result<()> {
        let this = self.clone();
        off_the_runtime(move || this.install(&snapshot).map_err(writing))
            .await
            .inspect_err(|e| self.fail(e))
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<Snapshot<Types>>> {
        let announced = self.0.announced.lock().clone();
        Ok(announced.map(|position| self.snapshot_at(&position)))
    }
}
