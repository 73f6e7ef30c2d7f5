//! Keeps unsaved usage in a local [file](UnsavedFiles) while the ledger accepts no writes, and
//! submits the files that earlier processes have left.
//!
//! A file contains the writer's running totals as segments, so submitting it twice, or after a late
//! commit of the same usage, changes nothing. Each file replaces the previous one. If a file cannot
//! be written either, an empty one marks each period whose totals are incomplete.
//!
//! Changes that Redis lacks at shutdown get a file of another kind, and go to Redis later. In the
//! ledger they would not add up, because Redis imports only the highest stored total of all gateways.

use super::LOG_TARGET;
use super::batches::{self, Batches};
use super::fold::Fold;
use super::registration::Registration;
use super::segment::{self, MAX_ROWS, Position, SEGMENT_OVERHEAD, SegmentId, Series};
use dgate_core::BoxError;
use dgate_core::internal::quota::{
    BacklogError, CalendarPeriod, Metering, PARTITIONS, UsageRow, unix_seconds,
};
use dgate_core::quota::Period;
use dgate_ledger::{Ledger, UnsavedFiles};
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::io;
use std::sync::{Arc, Weak};
use std::thread;
use std::time::{Duration, Instant};

/// The kinds of files.
pub(crate) const USAGE: &str = "usage";
pub(crate) const LOST: &str = "lost";
const BACKLOG: &str = "redis";

const CHECK_INTERVAL: Duration = Duration::from_millis(200);
/// Usage goes to a file when the ledger is this far behind.
const MAX_LAG: Duration = Duration::from_millis(500);
/// The report warns when the ledger is this far behind.
const MAX_REPORTED_LAG: Duration = Duration::from_secs(5);
/// With many accounts, the pause after a file is this many times as long as its write.
const PAUSE_FACTOR: u32 = 4;

/// The contents of a file: the ID and the rows of each segment.
type Segments = Vec<(String, Vec<UsageRow>)>;

type Segment = (SegmentId, Vec<UsageRow>);

/// The unsaved usage of this process.
pub(crate) struct Spool {
    metering: Arc<Metering>,
    /// `None` if the ledger is in memory.
    files: Option<Arc<UnsavedFiles>>,
    /// The ledger contains everything that was charged before this time. `None` until a quota is
    /// configured.
    saved_until: Mutex<Option<Instant>>,
    state: Mutex<State>,
}

struct State {
    /// The ID of the current writer, which may not be registered yet.
    writer: u64,
    position: Position,
    /// The name of the latest file.
    file: Option<String>,
    /// A hash of the totals in `file`.
    checksum: Option<u64>,
    /// The names of the files that mark a period as incomplete.
    markers: BTreeSet<String>,
    /// When the rows were last taken from the table.
    copied_at: Instant,
    has_finished: bool,
}

impl Spool {
    pub(crate) fn new(metering: Arc<Metering>, files: Option<Arc<UnsavedFiles>>) -> Self {
        let state = State {
            writer: segment::random_id(),
            position: Position::SPOOL_START,
            file: None,
            checksum: None,
            markers: BTreeSet::new(),
            copied_at: Instant::now(),
            has_finished: false,
        };
        Self {
            metering,
            files,
            saved_until: Mutex::default(),
            state: Mutex::new(state),
        }
    }

    /// Starts a thread that exits when the ledger is dropped. The thread that saves usage cannot do
    /// this work, because it waits for seconds when a quorum is lost.
    pub(super) fn start(self: &Arc<Self>, ledger: Weak<Ledger>) -> io::Result<()> {
        self.confirm_saved(Instant::now());
        if self.files.is_none() {
            return Ok(());
        }
        let spool = self.clone();
        let run = move || {
            let mut is_failing = false;
            while ledger.strong_count() > 0 {
                let started = Instant::now();
                let result = spool.update(MAX_LAG);
                if !is_failing && let Err(error) = &result {
                    tracing::warn!(target: LOG_TARGET, %error, "cannot keep unsaved usage in a file: a restart loses it");
                }
                is_failing = result.is_err();
                thread::sleep(CHECK_INTERVAL.max(started.elapsed() * PAUSE_FACTOR));
            }
        };
        let builder = thread::Builder::new().name("dgate-spool".to_owned());
        builder.spawn(run).map(drop)
    }

    pub(super) fn writer(&self) -> u64 {
        self.state.lock().writer
    }

    /// Records that the ledger contains everything that was charged before `time`.
    pub(super) fn confirm_saved(&self, time: Instant) {
        *self.saved_until.lock() = Some(time);
    }

    /// Changes to a new writer, to which `move_usage` gives the usage that was not stored. The old
    /// writer's file is deleted first, because that usage would otherwise count twice.
    pub(super) fn replace_writer(&self, move_usage: impl FnOnce()) {
        let mut state = self.state.lock();
        if let Some(files) = &self.files
            && let Err(error) = state.remove_files(files)
        {
            tracing::error!(target: LOG_TARGET, %error, "cannot delete a file with unsaved usage: it may count twice");
        }
        move_usage();
        state.writer = segment::random_id();
    }

    /// Writes a file if the ledger is at least `max_lag` behind, and deletes the files once the
    /// ledger has caught up.
    pub(super) fn update(&self, max_lag: Duration) -> io::Result<()> {
        let (Some(files), Some(saved_until)) = (&self.files, *self.saved_until.lock()) else {
            return Ok(());
        };
        let mut state = self.state.lock();
        if state.has_finished {
            Ok(())
        } else if saved_until.elapsed() >= max_lag && self.metering.table.has_unsaved_changes() {
            state.write_file(files, &self.metering)
        } else if saved_until > state.copied_at {
            state.remove_files(files)
        } else {
            Ok(())
        }
    }

    /// Writes the last files of this process.
    pub(crate) fn finish(&self) {
        if let Err(error) = self.update(Duration::ZERO) {
            tracing::error!(target: LOG_TARGET, %error, "recent quota usage is lost, because the disk rejects it");
        }
        let mut state = self.state.lock();
        state.has_finished = true;
        let Some(files) = &self.files else {
            return;
        };
        if let Err(error) = self.write_backlog(files, state.writer) {
            tracing::error!(target: LOG_TARGET, %error, "the counts that Redis lacks are lost, because they cannot be kept in a file");
            if self.saved_until.lock().is_some() {
                state.mark_incomplete(files, current_periods());
            }
        }
    }

    fn write_backlog(&self, files: &UnsavedFiles, writer: u64) -> Result<(), BoxError> {
        if let Some(remote) = self.metering.remote.get()
            && let Some(backlog) = remote.take_backlog()?
        {
            files.write(&files.new_name(writer), BACKLOG, &backlog)?;
            tracing::info!(target: LOG_TARGET, "left the counts that Redis lacks to the next process");
        }
        Ok(())
    }

    /// Whether this process or an earlier one has charged usage that should be stored by now.
    pub(crate) fn is_overdue(&self) -> bool {
        let saved_until = *self.saved_until.lock();
        if saved_until.is_some_and(|time| time.elapsed() >= MAX_REPORTED_LAG)
            && self.metering.table.has_unsaved_changes()
        {
            return true;
        }
        self.has_inherited().unwrap_or(false)
    }

    /// Whether earlier processes have left files that this one can submit. Without `counters`, a
    /// backlog waits for a process that uses Redis.
    pub(crate) fn has_inherited(&self) -> io::Result<bool> {
        let has_files = |kind| self.inherited(kind).map(|names| !names.is_empty());
        let has_redis = self.metering.remote.get().is_some();
        Ok(has_files(USAGE)? || has_files(LOST)? || has_redis && has_files(BACKLOG)?)
    }

    /// Lists the files of earlier processes.
    pub(crate) fn inherited(&self, kind: &str) -> io::Result<Vec<String>> {
        let Some(files) = &self.files else {
            return Ok(Vec::new());
        };
        // The lock keeps the writer from changing while the directory is read.
        let state = self.state.lock();
        let own = format!("{}.", state.writer);
        let mut names = files.list(kind)?;
        names.retain(|name| !name.starts_with(&own));
        Ok(names)
    }

    /// Makes quotas enforce the usage in the files of earlier processes, even without a quorum.
    pub(crate) fn load_inherited(&self, files: &UnsavedFiles) -> io::Result<()> {
        let now = unix_seconds();
        for name in self.inherited(USAGE)? {
            for (id, rows) in read(files, &name)?.unwrap_or_default() {
                let Series { period, writer, .. } = id.series;
                if !period.is_closed(now) {
                    for row in &rows {
                        self.metering.table.merge(period, row, writer);
                    }
                }
            }
        }
        Ok(())
    }

    /// Stores and deletes the files of earlier processes.
    pub(crate) fn submit_inherited(
        &self,
        ledger: &Ledger,
        files: &UnsavedFiles,
    ) -> Result<(), BoxError> {
        for name in self.inherited(USAGE)? {
            match read(files, &name)? {
                Some(segments) => self.submit(ledger, &segments)?,
                None => report_damage(ledger, &name)?,
            }
            files.remove(&name, USAGE)?;
        }
        // A running process may still replace its markers with a file.
        if !files.has_predecessor() {
            for name in self.inherited(LOST)? {
                let period = name.split_once('.').map(|(_writer, period)| period);
                if let Some(period) = period.and_then(segment::parse_period) {
                    store_loss(ledger, period)?;
                }
                files.remove(&name, LOST)?;
            }
        }
        Ok(())
    }

    /// Sends the backlogs of earlier processes to Redis, and deletes them.
    pub(crate) fn submit_backlogs(
        &self,
        ledger: &Ledger,
        files: &UnsavedFiles,
    ) -> Result<(), BoxError> {
        let Some(remote) = self.metering.remote.get() else {
            return Ok(());
        };
        for name in self.inherited(BACKLOG)? {
            let Some(backlog) = files.read(&name, BACKLOG)? else {
                continue;
            };
            match remote.submit_backlog(&backlog) {
                Ok(()) => {}
                Err(BacklogError::Damaged) => report_damage(ledger, &name)?,
                Err(BacklogError::Unavailable(error)) => return Err(error),
            }
            files.remove(&name, BACKLOG)?;
        }
        Ok(())
    }

    /// The writer is registered again, so that it is folded later. If it has been folded already,
    /// its segments are [late](super::fold::is_late), and the totals say so.
    fn submit(&self, ledger: &Ledger, segments: &[Segment]) -> Result<(), BoxError> {
        let Some((first, _)) = segments.first() else {
            return Ok(());
        };
        let node = self.metering.node.get().copied().unwrap_or_default();
        let registration = Registration::create(ledger, first.series.writer, node)?;
        let mut batches = Batches::default();
        for (id, rows) in segments {
            if id.series.period.expiry() > unix_seconds() {
                batches.push(id.write(rows), rows.len() + SEGMENT_OVERHEAD);
            }
        }
        Ok(batches.commit(ledger, &registration.guard())?)
    }
}

impl State {
    fn write_file(&mut self, files: &UnsavedFiles, metering: &Metering) -> io::Result<()> {
        self.copied_at = Instant::now();
        let mut segments = Segments::new();
        let mut periods = BTreeSet::new();
        let mut hasher = DefaultHasher::new();
        for partition in 0..PARTITIONS {
            for (period, rows) in metering.table.unsaved_totals(partition, self.writer) {
                let series = Series {
                    period,
                    partition,
                    writer: self.writer,
                };
                periods.insert(period);
                for row in &rows {
                    (period.start, period.end, row.key, row.used.to_bits()).hash(&mut hasher);
                }
                for rows in rows.chunks(MAX_ROWS) {
                    segments.push((self.position.advance(series).to_string(), rows.to_vec()));
                }
            }
        }
        let checksum = Some(hasher.finish());
        if segments.is_empty() || checksum == self.checksum {
            return Ok(());
        }
        let name = files.new_name(self.writer);
        if let Err(error) = files.write(&name, USAGE, &serde_json::to_vec(&segments)?) {
            self.mark_incomplete(files, periods);
            return Err(error);
        }
        let removed = self.remove_files(files);
        self.file = Some(name);
        self.checksum = checksum;
        removed
    }

    fn mark_incomplete(
        &mut self,
        files: &UnsavedFiles,
        periods: impl IntoIterator<Item = CalendarPeriod>,
    ) {
        for period in periods.into_iter().filter(|period| period.is_reported()) {
            let name = format!("{}.{}.{}", self.writer, period.end, period.unit.as_str());
            // On a read-only disk, only the log can tell of the loss.
            if !self.markers.contains(&name) && files.write(&name, LOST, &[]).is_ok() {
                self.markers.insert(name);
            }
        }
    }

    fn remove_files(&mut self, files: &UnsavedFiles) -> io::Result<()> {
        self.checksum = None;
        if let Some(name) = &self.file {
            files.remove(name, USAGE)?;
        }
        self.file = None;
        for name in &self.markers {
            files.remove(name, LOST)?;
        }
        self.markers.clear();
        Ok(())
    }
}

/// Returns `None` if the file is damaged, and no segments if its writer has just replaced it.
fn read(files: &UnsavedFiles, name: &str) -> io::Result<Option<Vec<Segment>>> {
    let Some(contents) = files.read(name, USAGE)? else {
        return Ok(Some(Vec::new()));
    };
    let Ok(segments) = serde_json::from_slice::<Segments>(&contents) else {
        return Ok(None);
    };
    let parse = |(id, rows): (String, _)| Some((SegmentId::parse(&id)?, rows));
    Ok(segments.into_iter().map(parse).collect())
}

fn current_periods() -> [CalendarPeriod; 2] {
    let now = unix_seconds();
    [Period::Day, Period::Month].map(|unit| CalendarPeriod::containing(unit, now))
}

fn report_damage(ledger: &Ledger, name: &str) -> Result<(), BoxError> {
    tracing::error!(target: LOG_TARGET, name, "a file with unsaved usage is damaged");
    for period in current_periods() {
        store_loss(ledger, period)?;
    }
    Ok(())
}

fn store_loss(ledger: &Ledger, period: CalendarPeriod) -> Result<(), BoxError> {
    Ok(batches::commit(
        ledger,
        vec![Fold::for_lost_usage(period).write()],
    )?)
}
