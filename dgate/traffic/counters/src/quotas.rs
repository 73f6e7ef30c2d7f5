//! Stores calendar quotas (limits per day, month or similar period) in Redis. Each account, such as
//! a consumer, has one counter per period. For the usage report, `batch.lua` also copies each
//! consumer's total into a Redis hash that outlives the period.
//!
//! The gateway may have usage in local storage as well, recorded before Redis was enabled or
//! restored from a backup. That usage is imported into Redis and must not be counted twice.

use crate::RedisStore;
use crate::backlog::{Backlog, BacklogSender};
use crate::batch::{parse_imported_usage, parse_report_row, report_key};
use dgate_core::internal::quota::{
    Accounts, BacklogError, CalendarPeriod, Durability, RemoteAccounts, UsageCharge, UsageRow,
};
use dgate_core::quota::Store;
use dgate_core::{BoxError, BoxFuture};
use std::collections::HashMap;
use std::time::Duration;

const REPORT_TIMEOUT: Duration = Duration::from_secs(10);

/// Derives the key of an account's count for a period. The lowest bits are preserved, because they
/// select the partition.
fn count_key(period: CalendarPeriod, account: u128) -> u128 {
    let minutes = (period.end - period.start) / 60;
    account ^ (u128::from(period.start) << 24) ^ (u128::from(minutes) << 8)
}

impl Accounts for RedisStore {
    fn used(&self, period: CalendarPeriod, key: u128) -> f64 {
        self.shared.counts.quota_used(count_key(period, key))
    }

    fn add(&self, period: CalendarPeriod, charge: UsageCharge<'_>) {
        self.shared
            .counts
            .charge_quota(count_key(period, charge.key), period, charge);
    }

    fn pinned(&self) -> usize {
        self.shared.counts.pinned()
    }
}

impl RemoteAccounts for RedisStore {
    /// Returns a future that reloads the account's counter from Redis, or `None` if the cached
    /// value is still fresh.
    fn refresh(
        &self,
        period: CalendarPeriod,
        key: u128,
        local_accounts: &dyn Accounts,
    ) -> Option<BoxFuture<()>> {
        let counter_key = count_key(period, key);
        let is_current = self.is_current(counter_key);
        // Restoring a backup can increase the locally stored usage at any time.
        let stored_usage = local_accounts.used(period, key);
        if !is_current || stored_usage > 0.0 {
            self.shared
                .counts
                .open_quota(counter_key, period, stored_usage);
        }
        if is_current {
            return None;
        }
        Some(self.load(counter_key, 0.0, 0.0))
    }

    /// Reads one partition of the usage report. `stored` contains the rows from local storage.
    fn report(
        &self,
        period: CalendarPeriod,
        partition: usize,
        stored: &[UsageRow],
    ) -> BoxFuture<Result<Vec<UsageRow>, BoxError>> {
        let mut stored_usage = HashMap::<u128, f64>::new();
        for row in stored {
            *stored_usage.entry(row.key).or_default() += row.used;
        }
        let connection = self.shared.connection.lock().clone();
        let mut command = redis::cmd("HVALS");
        command.arg(report_key(&self.prefix, period, partition));
        Box::pin(async move {
            let mut connection = connection.ok_or("the gateway is not connected")?;
            let reply = command.query_async::<Vec<String>>(&mut connection);
            let values = tokio::time::timeout(REPORT_TIMEOUT, reply).await??;
            let imported_usage: HashMap<u128, f64> = values
                .iter()
                .filter_map(|value| parse_imported_usage(value))
                .collect();
            let mut rows: Vec<_> = values
                .iter()
                .filter_map(|value| parse_report_row(value))
                .collect();
            // The caller adds the locally stored rows to the report. Subtract the part of that
            // usage that was already imported into Redis, so that it is not counted twice.
            for row in &mut rows {
                let mut overlap = stored_usage.get(&row.key).copied().unwrap_or_default();
                if let Some(amount) = imported_usage.get(&count_key(period, row.key)) {
                    overlap = overlap.min(*amount);
                }
                row.used = (row.used - overlap).max(0.0);
            }
            Ok(rows)
        })
    }

    fn durability(&self) -> Durability {
        *self.shared.durability.lock()
    }

    fn report_failure(&self) -> Option<String> {
        self.shared.report_failure.lock().clone()
    }

    fn eviction_policy(&self) -> Option<String> {
        self.shared.eviction_policy.lock().clone()
    }

    fn take_backlog(&self) -> Result<Option<Vec<u8>>, BoxError> {
        let Some(thread) = self.thread.lock().take() else {
            return Ok(None);
        };
        self.shared.stop.notify_one();
        let backlog = thread
            .join()
            .map_err(|_| "the thread for Redis has panicked")?;
        if backlog.is_empty() {
            return Ok(None);
        }
        Ok(Some(serde_json::to_vec(&backlog)?))
    }

    fn submit_backlog(&self, backlog: &[u8]) -> Result<(), BacklogError> {
        let backlog: Backlog =
            serde_json::from_slice(backlog).map_err(|_| BacklogError::Damaged)?;
        let submit = || {
            let connection = self.shared.connection.lock().clone();
            let mut sender = BacklogSender {
                connection: connection.ok_or("the gateway is not connected to Redis")?,
                prefix: &self.prefix,
                timeout: self.timeout,
            };
            let runtime = tokio::runtime::Builder::new_current_thread()
                .enable_time()
                .build()?;
            runtime.block_on(backlog.submit(&mut sender))
        };
        submit().map_err(BacklogError::Unavailable)
    }
}
