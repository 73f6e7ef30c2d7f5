//! [`Meter`], which counts usage for calendar quotas in the gateway's own table or in Redis.

use super::calendar::{CalendarPeriod, Period, clock};
use super::table::AccountTable;
use super::usage::{
    AccountOwner, Accounts, MAX_ACCOUNTS, PARTITIONS, UsageCharge, UsageRow, consumer_partition,
};
use crate::body::{BoxError, BoxFuture};
use parking_lot::Mutex;
use std::cell::Cell;
use std::fmt;
use std::panic::AssertUnwindSafe;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

/// How long a request waits for the accounts of a period that the clock has returned to.
const RELOAD_TIMEOUT: Duration = Duration::from_secs(1);
const RELOAD_POLL_INTERVAL: Duration = Duration::from_millis(10);

thread_local! {
    /// Caches the current period, because each request needs it three times and computing a month's
    /// bounds takes about 100 instructions.
    static LAST_PERIOD: Cell<Option<CalendarPeriod>> = const { Cell::new(None) };
}

/// Counts usage per account in the current calendar period. The gateway persists the counts in the
/// background, shares them with other nodes, and reports consumer usage at `/api/v1/usage`.
///
/// ```
/// use dgate_core::quota::{AccountOwner, Period, Quota};
/// let meter = Quota::default().meter(Period::Month, true)?;
/// meter.add(7, 3.0, 100.0, &|| AccountOwner::Shared);
/// assert_eq!(meter.used(7), 3.0);
/// # Ok::<(), dgate_core::BoxError>(())
/// ```
pub struct Meter {
    metering: AssertUnwindSafe<Arc<Metering>>,
    unit: Period,
    is_shared: bool,
}

impl Meter {
    pub(super) fn new(
        metering: Arc<Metering>,
        unit: Period,
        is_shared: bool,
    ) -> Result<Self, BoxError> {
        metering.open_storage()?;
        Ok(Self {
            metering: AssertUnwindSafe(metering),
            unit,
            is_shared,
        })
    }

    /// Turns a hash into a consumer's account key. The low bits are replaced with the partition for
    /// `name`, so that the usage report needs to search only one partition for that consumer.
    pub fn consumer_key(hash: u128, name: &str) -> u128 {
        hash - hash % PARTITIONS as u128 + consumer_partition(name) as u128
    }

    /// A future to await before [`Self::used`], if this gateway's copy of the account is out of
    /// date.
    pub fn refresh(&self, key: u128) -> Option<BoxFuture<()>> {
        let period = self.period_at(clock());
        if let Some(remote) = self.remote() {
            return remote.refresh(period, key, &self.metering.table);
        }
        if self.metering.has_loaded(period) {
            return None;
        }
        let metering = Arc::clone(&self.metering);
        let reloaded = async move {
            while !metering.has_loaded(period) {
                tokio::time::sleep(RELOAD_POLL_INTERVAL).await;
            }
        };
        Some(Box::pin(async move {
            let _ = tokio::time::timeout(RELOAD_TIMEOUT, reloaded).await;
        }))
    }

    /// The account's total in the current period.
    pub fn used(&self, key: u128) -> f64 {
        self.accounts().used(self.period_at(clock()), key)
    }

    /// Whether the account exists or can be created. Check this before serving a consumer, whose
    /// account is never evicted.
    pub fn has_capacity_for(&self, key: u128) -> bool {
        self.accounts().pinned() < MAX_ACCOUNTS || self.used(key) > 0.0
    }

    /// Adds a positive amount to an account's usage. `limit` and `owner` are recorded for the usage
    /// report.
    pub fn add(&self, key: u128, amount: f64, limit: f64, owner: &dyn Fn() -> AccountOwner) {
        self.add_with_plan(key, amount, limit, None, owner);
    }

    /// Like [`Self::add`], and also records the consumer's plan for the usage report.
    pub fn add_with_plan(
        &self,
        key: u128,
        amount: f64,
        limit: f64,
        plan: Option<&Arc<str>>,
        owner: &dyn Fn() -> AccountOwner,
    ) {
        if !amount.is_finite() || amount <= 0.0 {
            return;
        }
        let now = clock();
        let at = now.as_millis() as u64;
        let charge = UsageCharge {
            key,
            amount,
            limit,
            plan,
            at,
            owner,
        };
        self.accounts().add(self.period_at(now), charge);
    }

    /// Whether the current period may contain an account whose owner matches. This scans all
    /// accounts, so do not call it for each request. The result is always true with an external
    /// store.
    pub fn may_have_account(&self, matches: &dyn Fn(&AccountOwner) -> bool) -> bool {
        self.remote().is_some()
            || self
                .metering
                .table
                .has_account(self.period_at(clock()), matches)
    }

    /// The length of the current period, and the time until it ends.
    pub fn length_and_time_left(&self) -> (Duration, Duration) {
        let now = clock();
        let period = self.period_at(now);
        let time_left = Duration::from_secs(period.end).saturating_sub(now);
        (Duration::from_secs(period.end - period.start), time_left)
    }

    fn period_at(&self, now: Duration) -> CalendarPeriod {
        let time = now.as_secs();
        if let Some(last) = LAST_PERIOD.get()
            && last.unit == self.unit
            && (last.start..last.end).contains(&time)
        {
            return last;
        }
        let period = CalendarPeriod::containing(self.unit, time);
        LAST_PERIOD.set(Some(period));
        period
    }

    fn remote(&self) -> Option<&dyn RemoteAccounts> {
        if !self.is_shared {
            return None;
        }
        Some(&**self.metering.remote.get()?)
    }

    fn accounts(&self) -> &dyn Accounts {
        match self.remote() {
            Some(remote) => remote,
            None => &self.metering.table,
        }
    }
}

impl fmt::Debug for Meter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Meter").field(&self.unit).finish()
    }
}

/// The accounts in Redis.
pub trait RemoteAccounts: Accounts {
    /// See [`Meter::refresh`]. `earlier` contains the usage recorded locally before `counters` was
    /// configured.
    fn refresh(
        &self,
        period: CalendarPeriod,
        key: u128,
        earlier: &dyn Accounts,
    ) -> Option<BoxFuture<()>>;
    /// Reads one partition of the usage report. `stored` contains this gateway's locally persisted
    /// rows. Amounts that Redis imported from them are excluded, so that they are not counted
    /// twice.
    fn report(
        &self,
        period: CalendarPeriod,
        partition: usize,
        stored: &[UsageRow],
    ) -> BoxFuture<Result<Vec<UsageRow>, BoxError>>;
    /// Returns the error, if any, that keeps Redis from recording usage for the report although it
    /// still counts it.
    fn report_failure(&self) -> Option<String>;
    /// The server's `maxmemory-policy`, if it evicts keys.
    fn eviction_policy(&self) -> Option<String>;
    /// Returns any indications that the Redis server has lost data.
    fn durability(&self) -> Durability;
    /// Stops sending, and returns the *backlog*: the changes to all counts that Redis may lack,
    /// encoded for [`Self::submit_backlog`]. Blocks the thread.
    fn take_backlog(&self) -> Result<Option<Vec<u8>>, BoxError>;
    /// Sends the backlog of an earlier process. Repeating the call changes nothing. Blocks the
    /// thread.
    fn submit_backlog(&self, backlog: &[u8]) -> Result<(), BacklogError>;
}

/// Why a backlog was not submitted.
#[derive(Debug)]
pub enum BacklogError {
    /// The backlog cannot be decoded.
    Damaged,
    /// Redis has not confirmed the whole backlog, so it must be submitted again.
    Unavailable(BoxError),
}

/// The reasons why usage in Redis may be incomplete. Times are in seconds since 1970.
#[derive(Clone, Copy, Debug, Default)]
pub struct Durability {
    /// When the server started, if it has no append-only file.
    pub volatile_since: Option<u64>,
    /// When this gateway last noticed that the server had lost data.
    pub lost_at: Option<u64>,
    /// How many seconds gateway time is ahead of the server's clock, if known.
    pub clock_offset: Option<i64>,
}

type OpenStorage = Box<dyn Fn(&Arc<Metering>) -> Result<(), BoxError> + Send>;

/// The state that all meters of a gateway share.
#[derive(Default)]
pub struct Metering {
    /// The time, in seconds since 1970, for which the storage has loaded `table`. The periods that
    /// were closed at that time may be missing.
    pub loaded_for: AtomicU64,
    /// The accounts that are not in Redis.
    pub table: AccountTable,
    /// The Redis backend, if `counters` is configured.
    pub remote: OnceLock<Box<dyn RemoteAccounts>>,
    /// The id of this node, in a cluster.
    pub node: OnceLock<u64>,
    unopened_storage: Mutex<Option<OpenStorage>>,
}

impl Metering {
    /// Sets the function that loads the table and starts saving it. It runs when the first meter is
    /// created.
    pub fn set_storage(&self, open: impl Fn(&Arc<Self>) -> Result<(), BoxError> + Send + 'static) {
        *self.unopened_storage.lock() = Some(Box::new(open));
    }

    /// Whether `table` contains the stored accounts of a period. After the clock has gone back, this
    /// is false until the storage has loaded them again.
    pub fn has_loaded(&self, period: CalendarPeriod) -> bool {
        !period.is_closed(self.loaded_for.load(SeqCst))
    }

    fn open_storage(self: &Arc<Self>) -> Result<(), BoxError> {
        let mut unopened = self.unopened_storage.lock();
        if let Some(open) = &*unopened {
            open(self)?;
        }
        *unopened = None;
        Ok(())
    }
}
