//! Persists the usage counters of calendar quotas (such as requests per month) in the ledger, which
//! replicates them and includes them in backups.
//!
//! The counters are grow-only. Each gateway process has a [writer ID](writer_id), under which it
//! appends its running total for each changed account to immutable records called
//! [segments](segment). An account's usage is the sum of every writer's highest total. Restoring a
//! backup only adds segments, so it neither lowers a total nor counts a request twice.

mod segment;
mod writer;
mod writer_id;

use dgate_core::internal::quota::{CalendarPeriod, Metering, UsageRow};
use dgate_ledger::{Ledger, LedgerError};
use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::sync::Arc;

/// Registers the ledger as the storage for quota usage. Nothing is read or started until a quota is
/// configured.
pub(crate) fn connect(metering: &Metering, ledger: &Arc<Ledger>) {
    let ledger = Arc::downgrade(ledger);
    metering.set_storage(move |metering| writer::start(metering, &ledger));
}

/// Reads the usage in `period` for one partition (a shard of the accounts), with one row per
/// account and writer. Blocks the thread.
///
/// # Errors
/// Fails if the store cannot be read.
pub fn stored_usage(
    ledger: &Ledger,
    period: CalendarPeriod,
    partition: usize,
) -> Result<Vec<UsageRow>, LedgerError> {
    let mut highest = HashMap::<(u128, u64), UsageRow>::new();
    let prefix = segment::partition_prefix(period, partition);
    segment::scan(ledger, &prefix, None, |id, rows| {
        for row in rows {
            match highest.entry((row.key, id.series.writer)) {
                Entry::Occupied(known) if known.get().used > row.used => {}
                entry => {
                    entry.insert_entry(row);
                }
            }
        }
    })?;
    Ok(highest.into_values().collect())
}
