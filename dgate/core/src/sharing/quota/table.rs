//! The in-memory table of quota accounts for the current calendar periods.
//!
//! An account is a grow-only counter with one total per writer, which is a gateway with its
//! storage. Merging keeps the higher total of each writer, so stored rows can arrive twice, late or
//! from a backup without changing the sum.

use super::calendar::CalendarPeriod;
use super::usage::{AccountOwner, Accounts, PARTITIONS, UsageCharge, UsageRow, key_partition};
use parking_lot::Mutex;
use std::collections::{BTreeMap, HashMap};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};

/// Maximum number of [`AccountOwner::Client`] accounts in one partition of a period.
const MAX_CLIENTS: usize = 114_688 / PARTITIONS;

struct Account {
    /// The totals persisted by other processes, including this writer's earlier processes.
    stored: Vec<WriterTotal>,
    /// The usage charged by this process.
    own: f64,
    limit: f64,
    at: u64,
    owner: AccountOwner,
    is_changed: bool,
}

struct WriterTotal {
    writer: u64,
    used: f64,
}

impl Account {
    fn used(&self) -> f64 {
        self.own + self.stored.iter().map(|total| total.used).sum::<f64>()
    }

    fn stored_by(&self, writer: u64) -> f64 {
        let total = self.stored.iter().find(|total| total.writer == writer);
        total.map_or(0.0, |total| total.used)
    }

    fn row(&self, key: u128, own_writer: u64) -> UsageRow {
        UsageRow {
            key,
            used: self.stored_by(own_writer) + self.own,
            limit: self.limit,
            at: self.at,
            owner: self.owner.clone(),
        }
    }
}

/// The accounts of one period in one partition.
#[derive(Default)]
struct PeriodAccounts {
    accounts: HashMap<u128, Account>,
    clients: usize,
    /// This period's contribution to [`AccountTable::pinned`], the number of accounts that cannot
    /// be evicted.
    pinned: usize,
    /// The keys of the accounts with `is_changed`.
    changed: Vec<u128>,
}

impl PeriodAccounts {
    fn get_or_create(
        &mut self,
        key: u128,
        owner: &dyn Fn() -> AccountOwner,
        pinned: &AtomicUsize,
    ) -> &mut Account {
        if self.clients >= MAX_CLIENTS {
            self.evict_clients();
        }
        self.accounts.entry(key).or_insert_with(|| {
            let owner = owner();
            if owner == AccountOwner::Client {
                self.clients += 1;
            } else {
                self.pinned += 1;
                pinned.fetch_add(1, SeqCst);
            }
            Account {
                stored: Vec::new(),
                own: 0.0,
                limit: 0.0,
                at: 0,
                owner,
                is_changed: false,
            }
        })
    }

    /// Evicts the quarter of the clients that have used the smallest share of their limit.
    fn evict_clients(&mut self) {
        let mut ranked = Vec::with_capacity(self.clients);
        for (key, account) in &self.accounts {
            if account.owner == AccountOwner::Client {
                ranked.push((account.used() / account.limit, *key));
            }
        }
        ranked.select_nth_unstable_by(MAX_CLIENTS / 4, |a, b| a.0.total_cmp(&b.0));
        for (_, key) in ranked.iter().take(MAX_CLIENTS / 4) {
            self.accounts.remove(key);
            self.clients -= 1;
        }
        self.changed.retain(|key| self.accounts.contains_key(key));
    }
}

type Partition = BTreeMap<CalendarPeriod, PeriodAccounts>;

/// The accounts of a gateway's calendar quotas.
pub struct AccountTable {
    partitions: Box<[Mutex<Partition>]>,
    pinned: AtomicUsize,
    has_writer: AtomicBool,
    is_writing: AtomicBool,
}

impl Default for AccountTable {
    fn default() -> Self {
        Self {
            partitions: (0..PARTITIONS).map(|_| Mutex::default()).collect(),
            pinned: AtomicUsize::new(0),
            has_writer: AtomicBool::new(false),
            is_writing: AtomicBool::new(false),
        }
    }
}

impl Accounts for AccountTable {
    fn used(&self, period: CalendarPeriod, key: u128) -> f64 {
        let partition = self.partitions[key_partition(key)].lock();
        let account = partition
            .get(&period)
            .and_then(|period_accounts| period_accounts.accounts.get(&key));
        account.map_or(0.0, Account::used)
    }

    fn add(&self, period: CalendarPeriod, charge: UsageCharge<'_>) {
        let mut partition = self.partitions[key_partition(charge.key)].lock();
        if !self.has_writer.load(SeqCst) {
            partition.retain(|period, period_accounts| {
                let is_closed = period.is_closed(charge.at / 1000);
                if is_closed {
                    self.pinned.fetch_sub(period_accounts.pinned, SeqCst);
                }
                !is_closed
            });
        }
        let period_accounts = partition.entry(period).or_default();
        let account = period_accounts.get_or_create(charge.key, charge.owner, &self.pinned);
        account.own += charge.amount;
        account.limit = charge.limit;
        account.at = account.at.max(charge.at);
        if !std::mem::replace(&mut account.is_changed, true) {
            period_accounts.changed.push(charge.key);
        }
    }

    fn pinned(&self) -> usize {
        self.pinned.load(SeqCst)
    }
}

impl AccountTable {
    /// Whether a period contains an account whose owner matches.
    pub(super) fn has_account(
        &self,
        period: CalendarPeriod,
        matches: &dyn Fn(&AccountOwner) -> bool,
    ) -> bool {
        self.partitions.iter().any(|partition| {
            let partition = partition.lock();
            partition.get(&period).is_some_and(|period_accounts| {
                period_accounts
                    .accounts
                    .values()
                    .any(|account| matches(&account.owner))
            })
        })
    }
}

/// Methods for the background thread that persists the table.
impl AccountTable {
    /// Merges a row that another process of `writer` has stored.
    pub fn merge(&self, period: CalendarPeriod, row: &UsageRow, writer: u64, own_writer: u64) {
        let mut partition = self.partitions[key_partition(row.key)].lock();
        let period_accounts = partition.entry(period).or_default();
        let account = period_accounts.get_or_create(row.key, &|| row.owner.clone(), &self.pinned);
        if row.at > account.at {
            account.at = row.at;
            account.limit = row.limit;
        }
        if row.used <= account.stored_by(writer) {
            return;
        }
        account.stored.retain(|total| total.writer != writer);
        account.stored.reserve_exact(1);
        account.stored.push(WriterTotal {
            writer,
            used: row.used,
        });
        // A cluster can deliver the last rows of an earlier process after this process has saved.
        if writer == own_writer && account.own > 0.0 && !account.is_changed {
            account.is_changed = true;
            period_accounts.changed.push(row.key);
        }
    }

    /// Takes this writer's totals that have changed in a partition. The totals count as unsaved
    /// until [`Self::confirm_saved`].
    pub fn take_changes(
        &self,
        partition: usize,
        own_writer: u64,
    ) -> Vec<(CalendarPeriod, Vec<UsageRow>)> {
        let mut partition = self.partitions[partition].lock();
        let mut changes = Vec::new();
        for (period, period_accounts) in partition.iter_mut() {
            let mut rows = Vec::new();
            for key in std::mem::take(&mut period_accounts.changed) {
                if let Some(account) = period_accounts.accounts.get_mut(&key) {
                    account.is_changed = false;
                    rows.push(account.row(key, own_writer));
                }
            }
            if !rows.is_empty() {
                self.is_writing.store(true, SeqCst);
                changes.push((*period, rows));
            }
        }
        changes
    }

    /// Records that all changes taken so far are durable.
    pub fn confirm_saved(&self) {
        self.is_writing.store(false, SeqCst);
    }

    /// Whether a shutdown should wait for the writer.
    pub fn has_unsaved_changes(&self) -> bool {
        for partition in &self.partitions {
            if partition
                .lock()
                .values()
                .any(|period_accounts| !period_accounts.changed.is_empty())
            {
                return true;
            }
        }
        self.is_writing.load(SeqCst)
    }

    /// The number of accounts in one partition of a period.
    pub fn size(&self, period: CalendarPeriod, partition: usize) -> usize {
        let partition = self.partitions[partition].lock();
        partition
            .get(&period)
            .map_or(0, |period_accounts| period_accounts.accounts.len())
    }

    /// All of this writer's totals in one partition of a period.
    pub fn totals(
        &self,
        period: CalendarPeriod,
        partition: usize,
        own_writer: u64,
    ) -> Vec<UsageRow> {
        let partition = self.partitions[partition].lock();
        let accounts = partition
            .get(&period)
            .into_iter()
            .flat_map(|period_accounts| &period_accounts.accounts);
        let rows = accounts.map(|(key, account)| account.row(*key, own_writer));
        rows.filter(|row| row.used > 0.0).collect()
    }

    /// Drops closed periods. Totals not yet saved for the usage report stay until they expire, but
    /// no longer count towards the account limit.
    pub fn drop_closed(&self, now: u64) {
        self.has_writer.store(true, SeqCst);
        for partition in &self.partitions {
            partition.lock().retain(|period, period_accounts| {
                if !period.is_closed(now) {
                    return true;
                }
                self.pinned
                    .fetch_sub(std::mem::take(&mut period_accounts.pinned), SeqCst);
                period.is_reported() && !period_accounts.changed.is_empty() && now < period.expiry()
            });
        }
    }
}
