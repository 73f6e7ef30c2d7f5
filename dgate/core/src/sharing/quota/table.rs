//! The in-memory table of quota accounts for the current calendar periods.
//!
//! An account is a grow-only counter (a G-Counter CRDT) with one total per *writer*, which is a
//! gateway process. Merging keeps each writer's highest total, so stored rows can arrive twice, late
//! or from a backup without changing the sum.
//!
//! Accounts keyed by IP address or header can be evicted. All others are *pinned* until their
//! period ends.

use super::calendar::CalendarPeriod;
use super::usage::{AccountOwner, Accounts, PARTITIONS, UsageCharge, UsageRow, key_partition};
use parking_lot::Mutex;
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};

/// Maximum number of [`AccountOwner::Client`] accounts in one partition of a period.
const MAX_CLIENTS: usize = 114_688 / PARTITIONS;

/// Stands for all writers whose totals the storage has summed.
const FOLDED_WRITERS: u64 = u64::MAX;

struct Account {
    /// The totals that are stored, or that this process is storing.
    totals: Vec<WriterTotal>,
    /// The usage that this process has charged since [`AccountTable::take_changes`].
    unsaved: f64,
    limit: f64,
    plan: Option<Arc<str>>,
    at: u64,
    owner: AccountOwner,
}

struct WriterTotal {
    writer: u64,
    used: f64,
}

/// A new total of this process, which has yet to be stored.
#[derive(Clone)]
pub struct UsageChange {
    /// The row to store.
    pub row: UsageRow,
    /// The difference from the previous total.
    added: f64,
}

impl Account {
    fn used(&self) -> f64 {
        self.unsaved + self.totals.iter().map(|total| total.used).sum::<f64>()
    }

    fn total(&self, writer: u64) -> f64 {
        let total = self.totals.iter().find(|total| total.writer == writer);
        total.map_or(0.0, |total| total.used)
    }

    fn set_total(&mut self, writer: u64, used: f64) {
        self.totals.retain(|total| total.writer != writer);
        if used > 0.0 {
            self.totals.reserve_exact(1);
            self.totals.push(WriterTotal { writer, used });
        }
    }

    fn row(&self, key: u128, writer: u64) -> UsageRow {
        UsageRow {
            key,
            used: self.total(writer),
            limit: self.limit,
            plan: self.plan.clone(),
            at: self.at,
            owner: self.owner.clone(),
        }
    }
}

/// The accounts of one period in one partition.
#[derive(Default)]
struct PeriodAccounts {
    accounts: HashMap<u128, Account>,
    client_count: usize,
    /// This period's contribution to [`AccountTable::pinned`], the number of accounts that cannot
    /// be evicted.
    pinned: usize,
    /// The keys of the accounts with `unsaved` usage.
    dirty_keys: Vec<u128>,
    /// The keys of the accounts whose changes were taken, but are not durable yet.
    unconfirmed_keys: Vec<u128>,
}

impl PeriodAccounts {
    fn get_or_create(
        &mut self,
        key: u128,
        owner: &dyn Fn() -> AccountOwner,
        pinned: &AtomicUsize,
    ) -> &mut Account {
        if self.client_count >= MAX_CLIENTS {
            self.evict_clients();
        }
        self.accounts.entry(key).or_insert_with(|| {
            let owner = owner();
            if owner == AccountOwner::Client {
                self.client_count += 1;
            } else {
                self.pinned += 1;
                pinned.fetch_add(1, SeqCst);
            }
            Account {
                totals: Vec::new(),
                unsaved: 0.0,
                limit: 0.0,
                plan: None,
                at: 0,
                owner,
            }
        })
    }

    fn add(&mut self, charge: UsageCharge<'_>, pinned: &AtomicUsize) {
        let account = self.get_or_create(charge.key, charge.owner, pinned);
        let was_saved = account.unsaved == 0.0;
        account.unsaved += charge.amount;
        account.limit = charge.limit;
        // All workers share the name's reference count, so it is changed only for a new plan.
        if account.plan.as_ref() != charge.plan {
            account.plan = charge.plan.cloned();
        }
        account.at = account.at.max(charge.at);
        if was_saved {
            self.dirty_keys.push(charge.key);
        }
    }

    /// Evicts the quarter of the clients that have used the smallest share of their limit.
    fn evict_clients(&mut self) {
        let mut ranked = Vec::with_capacity(self.client_count);
        for (key, account) in &self.accounts {
            if account.owner == AccountOwner::Client {
                ranked.push((account.used() / account.limit, *key));
            }
        }
        ranked.select_nth_unstable_by(MAX_CLIENTS / 4, |a, b| a.0.total_cmp(&b.0));
        for (_, key) in ranked.iter().take(MAX_CLIENTS / 4) {
            self.accounts.remove(key);
            self.client_count -= 1;
        }
        self.dirty_keys
            .retain(|key| self.accounts.contains_key(key));
    }
}

type Partition = BTreeMap<CalendarPeriod, PeriodAccounts>;

/// The accounts of a gateway's calendar quotas.
pub struct AccountTable {
    partitions: Box<[Mutex<Partition>]>,
    pinned: AtomicUsize,
    has_storage_thread: AtomicBool,
    is_writing: AtomicBool,
}

impl Default for AccountTable {
    fn default() -> Self {
        Self {
            partitions: (0..PARTITIONS).map(|_| Mutex::default()).collect(),
            pinned: AtomicUsize::new(0),
            has_storage_thread: AtomicBool::new(false),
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
        if !self.has_storage_thread.load(SeqCst) {
            partition.retain(|period, period_accounts| {
                let is_closed = period.is_closed(charge.at / 1000);
                if is_closed {
                    self.pinned.fetch_sub(period_accounts.pinned, SeqCst);
                }
                !is_closed
            });
        }
        let period_accounts = partition.entry(period).or_default();
        period_accounts.add(charge, &self.pinned);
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
    /// Merges a row that `writer` has stored.
    pub fn merge(&self, period: CalendarPeriod, row: &UsageRow, writer: u64) {
        let mut partition = self.partitions[key_partition(row.key)].lock();
        let period_accounts = partition.entry(period).or_default();
        let account = period_accounts.get_or_create(row.key, &|| row.owner.clone(), &self.pinned);
        if row.at > account.at {
            account.at = row.at;
            account.limit = row.limit;
            account.plan.clone_from(&row.plan);
        }
        if row.used > account.total(writer) {
            account.set_total(writer, row.used);
        }
    }

    /// Replaces the totals of all folded writers in a partition with `rows`, which contain their
    /// sums. No account's usage decreases.
    pub fn merge_folded(
        &self,
        period: CalendarPeriod,
        partition: usize,
        rows: &[UsageRow],
        is_folded: &dyn Fn(u64) -> bool,
    ) {
        if let Some(period_accounts) = self.partitions[partition].lock().get_mut(&period) {
            for account in period_accounts.accounts.values_mut() {
                let folded = account.totals.extract_if(.., |total| {
                    total.writer == FOLDED_WRITERS || is_folded(total.writer)
                });
                let used = folded.map(|total| total.used).sum();
                account.set_total(FOLDED_WRITERS, used);
            }
        }
        for row in rows {
            self.merge(period, row, FOLDED_WRITERS);
        }
    }

    /// Takes this writer's totals that have changed in a partition. The totals count as unsaved
    /// until [`Self::confirm_saved`].
    pub fn take_changes(
        &self,
        partition: usize,
        local_writer: u64,
    ) -> Vec<(CalendarPeriod, Vec<UsageChange>)> {
        let mut partition = self.partitions[partition].lock();
        let mut by_period = Vec::new();
        for (period, period_accounts) in partition.iter_mut() {
            let mut changes = Vec::new();
            for key in std::mem::take(&mut period_accounts.dirty_keys) {
                if let Some(account) = period_accounts.accounts.get_mut(&key) {
                    let added = std::mem::take(&mut account.unsaved);
                    account.set_total(local_writer, account.total(local_writer) + added);
                    let row = account.row(key, local_writer);
                    changes.push(UsageChange { row, added });
                    period_accounts.unconfirmed_keys.push(key);
                }
            }
            if !changes.is_empty() {
                self.is_writing.store(true, SeqCst);
                by_period.push((*period, changes));
            }
        }
        by_period
    }

    /// Takes back a change that `writer` can no longer store, so that the next writer stores it.
    pub fn return_change(&self, period: CalendarPeriod, change: &UsageChange, writer: u64) {
        let UsageChange { row, added } = change;
        let mut partition = self.partitions[key_partition(row.key)].lock();
        let period_accounts = partition.entry(period).or_default();
        let mut limit = row.limit;
        let mut plan = row.plan.clone();
        if let Some(account) = period_accounts.accounts.get_mut(&row.key) {
            account.set_total(writer, account.total(writer) - added);
            limit = account.limit;
            plan.clone_from(&account.plan);
        }
        let charge = UsageCharge {
            key: row.key,
            amount: *added,
            limit,
            plan: plan.as_ref(),
            at: row.at,
            owner: &|| row.owner.clone(),
        };
        period_accounts.add(charge, &self.pinned);
    }

    /// Records that all changes taken so far are durable.
    pub fn confirm_saved(&self) {
        if !self.is_writing.swap(false, SeqCst) {
            return;
        }
        for partition in &self.partitions {
            for period_accounts in partition.lock().values_mut() {
                period_accounts.unconfirmed_keys = Vec::new();
            }
        }
    }

    /// Returns this writer's totals in a partition that are not durable yet, including the changes
    /// that were not taken.
    pub fn unsaved_totals(
        &self,
        partition: usize,
        local_writer: u64,
    ) -> Vec<(CalendarPeriod, Vec<UsageRow>)> {
        let partition = self.partitions[partition].lock();
        let mut by_period = Vec::new();
        for (period, period_accounts) in partition.iter() {
            let mut keys = [
                &period_accounts.dirty_keys[..],
                &period_accounts.unconfirmed_keys,
            ]
            .concat();
            keys.sort_unstable();
            keys.dedup();
            let mut rows = Vec::new();
            for key in keys {
                if let Some(account) = period_accounts.accounts.get(&key) {
                    let mut row = account.row(key, local_writer);
                    row.used += account.unsaved;
                    rows.push(row);
                }
            }
            if !rows.is_empty() {
                by_period.push((*period, rows));
            }
        }
        by_period
    }

    /// Whether a shutdown should wait for the writer.
    pub fn has_unsaved_changes(&self) -> bool {
        for partition in &self.partitions {
            if partition
                .lock()
                .values()
                .any(|period_accounts| !period_accounts.dirty_keys.is_empty())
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
        local_writer: u64,
    ) -> Vec<UsageRow> {
        let partition = self.partitions[partition].lock();
        let accounts = partition
            .get(&period)
            .into_iter()
            .flat_map(|period_accounts| &period_accounts.accounts);
        let rows = accounts.map(|(key, account)| account.row(*key, local_writer));
        rows.filter(|row| row.used > 0.0).collect()
    }

    /// Drops closed periods. Totals not yet saved for the usage report stay until they expire, but
    /// no longer count towards the account limit.
    pub fn drop_closed(&self, now: u64) {
        self.has_storage_thread.store(true, SeqCst);
        for partition in &self.partitions {
            partition.lock().retain(|period, period_accounts| {
                if !period.is_closed(now) {
                    return true;
                }
                self.pinned
                    .fetch_sub(std::mem::take(&mut period_accounts.pinned), SeqCst);
                let is_saved = period_accounts.dirty_keys.is_empty()
                    && period_accounts.unconfirmed_keys.is_empty();
                period.is_reported() && !is_saved && now < period.expiry()
            });
        }
    }
}
