//! Persists and replicates budget [accounts](super::accounts) as plugin records. Writes happen in
//! the background, and a partitioned node reports its usage once it reconnects.
//!
//! Each node writes a ring of pages, one per shard. A page contains the changes since the previous
//! page and a full snapshot of one shard, so every change is included in a snapshot before its page
//! is overwritten. A page that is too large for one record is split into parts.

use super::accounts::{AccountRef, Accounts, BalanceUpdate};
use crate::gcra::{KEYS_PER_SHARD, SHARDS};
use dgate_core::plugin::{Record, RecordEvent, Records, Subscription};
use dgate_core::quota::Quota;
use dgate_core::{BoxError, Setup};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use serde_json::json;
use std::collections::HashMap;
use std::mem::replace;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::sync::{Arc, OnceLock, Weak};
use std::thread::{self, Thread};
use std::time::{Duration, UNIX_EPOCH};

const LOG_TARGET: &str = "dgate::plugins::rate_limit";

/// The minimum interval between page writes.
const WRITE_INTERVAL: Duration = Duration::from_millis(200);

/// Extends the interval after large pages, so that a node writes less than 1 MB per second.
const DELAY_PER_UPDATE: Duration = Duration::from_micros(150);

const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Maximum number of balance updates per record.
const MAX_UPDATES: usize = 4096;

/// Maximum number of changes per page. Reserves space for the snapshot of a single-pool shard, so
/// that a [`JournalKind::Budgets`] page always fits in one record.
const MAX_CHANGES: usize = MAX_UPDATES - KEYS_PER_SHARD;

/// The range for the lifetime of a page, in seconds.
const MIN_TTL: f64 = 60.0;
const MAX_TTL: f64 = 10.0 * 366.0 * 86_400.0;

/// Request limits have a separate journal, so that they neither evict nor delay the accounts of
/// budgets.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum JournalKind {
    /// All budgets, in one pool.
    Budgets,
    /// Long per-consumer windows with a fixed limit, with one pool per entry.
    FixedWindows,
}

impl JournalKind {
    /// The number of pages in a node's ring.
    fn ring_size(self) -> u64 {
        match self {
            Self::Budgets => SHARDS as u64,
            // A multi-part page is not written atomically. The extra slot ensures that it never
            // overwrites the only complete snapshot of its shard.
            Self::FixedWindows => SHARDS as u64 + 1,
        }
    }

    fn parse(self, record: &Record) -> Option<Page> {
        let data = match self {
            Self::Budgets => &record.data,
            Self::FixedWindows => record.data.get("windows")?,
        };
        Page::deserialize(data).ok()
    }
}

/// The journals that are in use on this node. Only changes of the configuration take the lock.
#[derive(Debug, Default)]
pub(super) struct Journals(Mutex<HashMap<JournalKind, Weak<Journal>>>);

impl Journals {
    pub(super) fn open(&self, kind: JournalKind, setup: &Setup) -> Result<Arc<Journal>, BoxError> {
        let mut journals = self.0.lock();
        if let Some(known) = journals.get(&kind).and_then(Weak::upgrade) {
            return Ok(known);
        }
        let journal = Journal::start(kind, setup)?;
        journals.insert(kind, Arc::downgrade(&journal));
        Ok(journal)
    }
}

/// A page, or one part of it.
#[derive(Debug, Serialize, Deserialize)]
struct Page {
    node: u64,
    position: Position,
    /// The balance updates. The field name is part of the stored format.
    statements: Vec<BalanceUpdate>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
struct Position {
    /// Distinguishes successive processes on the same node.
    process: u64,
    /// The page's sequence number on its node.
    number: u64,
    #[serde(default)]
    part: usize,
}

/// A node's accounts and their persistence, shared by all plugin instances.
#[derive(Debug)]
pub(super) struct Journal {
    kind: JournalKind,
    accounts: Accounts,
    records: Records,
    quota: Quota,
    process: u64,
    /// The last page of each node.
    positions: Mutex<HashMap<u64, Position>>,
    /// The last page of each node's earlier processes, one of which may still be finishing requests.
    predecessors: Mutex<HashMap<u64, Position>>,
    /// The number of changes that are not durable yet.
    unsaved: Arc<AtomicU64>,
    writer: OnceLock<Thread>,
    subscription: OnceLock<Subscription>,
}

impl Journal {
    /// Reads the records, and starts the writer.
    fn start(kind: JournalKind, setup: &Setup) -> Result<Arc<Self>, BoxError> {
        let journal = Arc::new(Self {
            kind,
            accounts: Accounts::new(),
            records: setup.records(),
            quota: setup.quota.clone(),
            process: (now() * 1e6) as u64,
            positions: Mutex::default(),
            predecessors: Mutex::default(),
            unsaved: Arc::default(),
            writer: OnceLock::new(),
            subscription: OnceLock::new(),
        });
        if !journal.records.are_stored() {
            return Ok(journal);
        }
        let for_events = Arc::downgrade(&journal);
        let subscription = journal.records.watch(move |event| {
            if let Some(journal) = for_events.upgrade() {
                journal.read(event);
            }
        })?;
        let _ = journal.subscription.set(subscription);
        // Use a thread, because the worker runtimes shut down before the last charge is written.
        let for_writer = Arc::downgrade(&journal);
        let writer = thread::Builder::new()
            .name("dgate-budgets".to_owned())
            .spawn(move || write_until_dropped(&for_writer))?;
        let _ = journal.writer.set(writer.thread().clone());
        journal.wake_writer();
        setup.delay_shutdown(&journal.unsaved);
        Ok(journal)
    }

    /// The id of this node, in a cluster.
    pub(super) fn node(&self) -> Option<u64> {
        self.quota.node()
    }

    /// Charges `amount` and returns the amount spent before.
    pub(super) fn charge(&self, to: AccountRef, amount: f64) -> f64 {
        let charged = self.accounts.charge(to, amount, now());
        if charged.needs_write {
            self.note_change();
        }
        charged.spent_before
    }

    pub(super) fn spent(&self, key: u128) -> f64 {
        self.accounts
            .balance(key)
            .map_or(0.0, |balance| balance.spent_at(now()))
    }

    pub(super) fn rate(&self, key: u128) -> Option<f64> {
        Some(self.accounts.balance(key)?.rate)
    }

    /// See [`Accounts::balance_with_rate`].
    pub(super) fn spent_with_rate(&self, key: u128, rate: f64) -> Option<f64> {
        Some(self.accounts.balance_with_rate(key, rate)?.spent_at(now()))
    }

    /// See [`Accounts::raise`].
    pub(super) fn raise(&self, to: AccountRef, spent: f64) {
        self.accounts.raise(to, spent, now());
        self.note_change();
    }

    pub(super) fn has_pool(&self, pool: u32) -> bool {
        self.accounts.has_pool(pool)
    }

    fn note_change(&self) {
        if self.unsaved.fetch_add(1, SeqCst) == 0 {
            self.wake_writer();
        }
    }

    fn wake_writer(&self) {
        if let Some(writer) = self.writer.get() {
            writer.unpark();
        }
    }

    fn read(&self, event: &RecordEvent) {
        match event {
            RecordEvent::All(records) => self.read_all(records),
            RecordEvent::Put(record) => self.read_new(record),
            _ => {}
        }
    }

    /// Loads the newest balance of each key.
    fn read_all(&self, records: &[Record]) {
        let mut newest = HashMap::<u128, BalanceUpdate>::new();
        for page in records.iter().filter_map(|record| self.kind.parse(record)) {
            self.record_position(page.node, page.position);
            for update in page.statements {
                let rank = |reported: &BalanceUpdate| (reported.balance.at, reported.balance.spent);
                let known = newest.entry(update.key).or_insert(update);
                if rank(&update) > rank(known) {
                    *known = update;
                }
            }
        }
        let now = now();
        for mut update in newest.into_values() {
            update.added = 0.0;
            self.accounts.merge(update, now);
        }
    }

    fn read_new(&self, record: &Record) {
        let Some(page) = self.kind.parse(record) else {
            return;
        };
        // Pages can be duplicated by a retried write or by a restore.
        let is_repeated = !self.record_position(page.node, page.position);
        if page.position.process == self.process {
            if self.is_slot_reused(&page) && self.accounts.mark_all_dirty() {
                self.note_change();
            }
            return;
        }
        let now = now();
        for mut update in page.statements {
            if is_repeated {
                update.added = 0.0;
            }
            if self.accounts.merge(update, now) {
                self.note_change();
            }
        }
        // A restored page overwrote one of this process's pages at an unknown point in the ring, so
        // rewrite all balances.
        if page.node == self.node().unwrap_or_default() && self.accounts.mark_all_dirty() {
            self.note_change();
        }
    }

    /// Whether the page's ring slot was already reused, which means that a restore must have
    /// written it.
    fn is_slot_reused(&self, page: &Page) -> bool {
        let positions = self.positions.lock();
        let last = positions.get(&page.node).map_or(0, |last| last.number);
        last.saturating_sub(page.position.number) >= self.kind.ring_size()
    }

    /// Records a page's position. Returns false unless it is the newest page from its node's
    /// current process, or from the earlier ones.
    fn record_position(&self, node: u64, position: Position) -> bool {
        let mut positions = self.positions.lock();
        let last = positions.entry(node).or_default();
        if position > *last {
            self.note_process_change(node, replace(last, position), position);
            return true;
        }
        if position.process == last.process {
            return false;
        }
        let mut predecessors = self.predecessors.lock();
        let previous = predecessors.entry(node).or_default();
        // This node's previous process may have written no page before the handover. An unknown
        // process of another node comes from a backup instead.
        let is_predecessor =
            position.process == previous.process || node == self.node().unwrap_or_default();
        let is_later = is_predecessor && position > *previous;
        if is_later {
            *previous = position;
        }
        is_later
    }

    fn note_process_change(&self, node: u64, last: Position, next: Position) {
        if last.process != next.process {
            self.predecessors.lock().insert(node, last);
        }
    }

    fn next_page(&self, changes: u64) -> PendingPage {
        let node = self.node().unwrap_or_default();
        let last = self.positions.lock().get(&node).copied();
        let number = last.map_or(0, |last| last.number.wrapping_add(1));
        let position = Position {
            process: self.process,
            number,
            part: 0,
        };
        self.positions.lock().insert(node, position);
        self.note_process_change(node, last.unwrap_or_default(), position);
        let shard = number as usize % SHARDS;
        let (statements, has_more) = self.accounts.collect_updates(shard, MAX_CHANGES, now());
        let parts = statements
            .chunks(MAX_UPDATES)
            .enumerate()
            .map(|(part, statements)| Page {
                node,
                position: Position { part, ..position },
                statements: statements.to_vec(),
            });
        PendingPage {
            parts: parts.collect(),
            changes: if has_more { 0 } else { changes },
            has_failed: false,
        }
    }

    fn write(&self, page: &Page) -> Result<(), BoxError> {
        let ends = page
            .statements
            .iter()
            .map(|reported| reported.balance.drained_at());
        let ttl = (ends.fold(0.0, f64::max) - now()).clamp(MIN_TTL, MAX_TTL);
        let ttl = Duration::from_secs_f64(ttl);
        let id = format!(
            "{}-{}",
            page.node,
            page.position.number % self.kind.ring_size()
        );
        match self.kind {
            JournalKind::Budgets => self.records.put_blocking(&id, page, ttl),
            JournalKind::FixedWindows => {
                let id = format!("windows-{id}-{}", page.position.part);
                self.records
                    .put_blocking(&id, json!({"windows": page}), ttl)
            }
        }
    }
}

impl Drop for Journal {
    fn drop(&mut self) {
        self.wake_writer();
    }
}

/// A page that is being written.
struct PendingPage {
    parts: Vec<Page>,
    /// The number of unsaved changes that this page covers.
    changes: u64,
    has_failed: bool,
}

fn write_until_dropped(journal: &Weak<Journal>) {
    let mut failed = None;
    while let Some(journal) = journal.upgrade() {
        let delay = write_next(&journal, &mut failed);
        drop(journal);
        match delay {
            Some(delay) => thread::sleep(delay),
            None => thread::park(),
        }
    }
}

/// Retries the `failed` page or writes a new one. Returns the delay before the next write, or
/// `None` if everything is saved.
fn write_next(journal: &Journal, failed: &mut Option<PendingPage>) -> Option<Duration> {
    let changes = journal.unsaved.load(SeqCst);
    if changes == 0 {
        return None;
    }
    let mut pending = failed.take().unwrap_or_else(|| journal.next_page(changes));
    if let Err(error) = pending
        .parts
        .iter()
        .try_for_each(|part| journal.write(part))
    {
        if !pending.has_failed {
            tracing::warn!(target: LOG_TARGET, %error, "cannot save budgets: this node counts locally and will retry");
        }
        pending.has_failed = true;
        *failed = Some(pending);
        return Some(RETRY_DELAY);
    }
    let statements: usize = pending.parts.iter().map(|part| part.statements.len()).sum();
    journal.unsaved.fetch_sub(pending.changes, SeqCst);
    Some(WRITE_INTERVAL + DELAY_PER_UPDATE * statements as u32)
}

/// The current Unix time in seconds.
fn now() -> f64 {
    let elapsed = dgate_core::clock::now().duration_since(UNIX_EPOCH);
    elapsed.unwrap_or_default().as_secs_f64()
}
