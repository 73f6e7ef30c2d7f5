//! Writes the [accounts](super::accounts) to the records of the plugin, which brings them to the other nodes and over a
//! restart. No request waits for that, and a node that is cut off tells its amounts later.
//!
//! Each node has a ring of records, one for each shard. A page has the changes since the last one, and all balances of
//! its shard. So a change has been repeated by the time that its page is overwritten. A page that is too large for one
//! record is written in parts.

use super::accounts::{AccountRef, Accounts, Statement};
use crate::gcra::{KEYS_PER_SHARD, SHARDS};
use dgate_core::plugin::{Record, RecordEvent, Records, Subscription};
use dgate_core::quota::Quota;
use dgate_core::{BoxError, Setup};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use serde_json::json;
use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::sync::{Arc, OnceLock, Weak};
use std::thread::{self, Thread};
use std::time::{Duration, UNIX_EPOCH};

const LOG_TARGET: &str = "dgate::plugins::rate_limit";

/// The shortest time between two pages.
const PAUSE: Duration = Duration::from_millis(200);

/// A full page adds to the pause, so that a node writes less than 1 MB a second.
const PAUSE_PER_STATEMENT: Duration = Duration::from_micros(150);

const PAUSE_AFTER_FAILURE: Duration = Duration::from_secs(1);

/// This many statements fit into a record.
const MAX_STATEMENTS: usize = 4096;

/// Leaves room for a shard with one pool, so a page of [`JournalKind::Budgets`] never has several parts.
const MAX_CHANGES: usize = MAX_STATEMENTS - KEYS_PER_SHARD;

/// The range for the lifetime of a page, in seconds.
const MIN_TTL: f64 = 60.0;
const MAX_TTL: f64 = 10.0 * 366.0 * 86_400.0;

/// Request limits have a separate journal, so that they neither evict nor delay the accounts of budgets.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum JournalKind {
    /// All budgets, in one pool. Nodes before release 3.3 read only these records.
    Budgets,
    /// Long per-consumer windows with a fixed limit, with one pool per entry.
    FixedWindows,
}

impl JournalKind {
    /// The number of pages in a node's ring.
    fn ring_size(self) -> u64 {
        match self {
            Self::Budgets => SHARDS as u64,
            // The parts of a page are not written atomically, so they must not replace the only copy of their shard.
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
    statements: Vec<Statement>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
struct Position {
    /// Tells the processes of a node apart.
    process: u64,
    /// Counts the pages of the node.
    number: u64,
    #[serde(default)]
    part: usize,
}

/// The accounts of a node, with their records. All instances of the plugin share it.
#[derive(Debug)]
pub(super) struct Journal {
    kind: JournalKind,
    accounts: Accounts,
    records: Records,
    quota: Quota,
    process: u64,
    /// The last page of each node.
    positions: Mutex<HashMap<u64, Position>>,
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
        // Not a task, because the runtimes of the workers end before the last charge is written.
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

    /// Adds an amount. Returns what was spent before.
    pub(super) fn charge(&self, to: AccountRef, amount: f64) -> f64 {
        let charged = self.accounts.charge(to, amount, now());
        if charged.needs_record {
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

    /// Takes the newest balance of each key.
    fn read_all(&self, records: &[Record]) {
        let mut newest = HashMap::<u128, Statement>::new();
        for page in records.iter().filter_map(|record| self.kind.parse(record)) {
            self.advance(&page);
            for statement in page.statements {
                let rank = |told: &Statement| (told.balance.at, told.balance.spent);
                let known = newest.entry(statement.key).or_insert(statement);
                if rank(&statement) > rank(known) {
                    *known = statement;
                }
            }
        }
        let now = now();
        for mut statement in newest.into_values() {
            statement.added = 0.0;
            self.accounts.merge(statement, now);
        }
    }

    fn read_new(&self, record: &Record) {
        let Some(page) = self.kind.parse(record) else {
            return;
        };
        // A node repeats a page if it does not know whether that has arrived. So does a restore.
        let is_repeated = !self.advance(&page);
        if page.position.process == self.process {
            if self.is_from_earlier_round(&page) && self.accounts.record_again() {
                self.note_change();
            }
            return;
        }
        let now = now();
        for mut statement in page.statements {
            if is_repeated {
                statement.added = 0.0;
            }
            if self.accounts.merge(statement, now) {
                self.note_change();
            }
        }
        // A restored page has replaced one of this process, and its place in the ring says nothing about the next ones.
        if page.node == self.node().unwrap_or_default() && self.accounts.record_again() {
            self.note_change();
        }
    }

    /// Whether a newer page has had the place of this one in the ring, so that only a restore can have written it.
    fn is_from_earlier_round(&self, page: &Page) -> bool {
        let positions = self.positions.lock();
        let last = positions.get(&page.node).map_or(0, |last| last.number);
        last.saturating_sub(page.position.number) >= self.kind.ring_size()
    }

    /// Notes the position of a page. Returns false if it is not the newest one of its node.
    fn advance(&self, page: &Page) -> bool {
        let mut positions = self.positions.lock();
        let last = positions.entry(page.node).or_default();
        let is_later = page.position > *last;
        if is_later {
            *last = page.position;
        }
        is_later
    }

    fn next_page(&self, changes: u64) -> Draft {
        let node = self.node().unwrap_or_default();
        let last = self.positions.lock().get(&node).copied();
        let number = last.map_or(0, |last| last.number.wrapping_add(1));
        let position = Position {
            process: self.process,
            number,
            part: 0,
        };
        self.positions.lock().insert(node, position);
        let shard = number as usize % SHARDS;
        let (statements, has_more) = self.accounts.statements(shard, MAX_CHANGES, now());
        let parts = statements
            .chunks(MAX_STATEMENTS)
            .enumerate()
            .map(|(part, statements)| Page {
                node,
                position: Position { part, ..position },
                statements: statements.to_vec(),
            });
        Draft {
            parts: parts.collect(),
            changes: if has_more { 0 } else { changes },
            has_failed: false,
        }
    }

    fn write(&self, page: &Page) -> Result<(), BoxError> {
        let ends = page.statements.iter().map(|told| told.balance.end());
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
struct Draft {
    parts: Vec<Page>,
    /// How many of the unsaved changes it settles.
    changes: u64,
    has_failed: bool,
}

fn write_until_dropped(journal: &Weak<Journal>) {
    let mut failed = None;
    while let Some(journal) = journal.upgrade() {
        let pause = write_next(&journal, &mut failed);
        drop(journal);
        match pause {
            Some(pause) => thread::sleep(pause),
            None => thread::park(),
        }
    }
}

/// Writes the page that has `failed`, or a new one. Returns the time until the next one, or `None` if all is saved.
fn write_next(journal: &Journal, failed: &mut Option<Draft>) -> Option<Duration> {
    let changes = journal.unsaved.load(SeqCst);
    if changes == 0 {
        return None;
    }
    let mut draft = failed.take().unwrap_or_else(|| journal.next_page(changes));
    if let Err(error) = draft.parts.iter().try_for_each(|part| journal.write(part)) {
        if !draft.has_failed {
            tracing::warn!(target: LOG_TARGET, %error, "cannot save budgets: this node counts alone, and tries again");
        }
        draft.has_failed = true;
        *failed = Some(draft);
        return Some(PAUSE_AFTER_FAILURE);
    }
    let statements: usize = draft.parts.iter().map(|part| part.statements.len()).sum();
    journal.unsaved.fetch_sub(draft.changes, SeqCst);
    Some(PAUSE + PAUSE_PER_STATEMENT * statements as u32)
}

/// Seconds since 1970.
fn now() -> f64 {
    let elapsed = dgate_core::clock::now().duration_since(UNIX_EPOCH);
    elapsed.unwrap_or_default().as_secs_f64()
}
