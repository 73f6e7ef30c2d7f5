//! Stores the counts of calendar quotas in the ledger, which replicates them and includes them in
//! backups.
//!
//! Each [writer](writer_id) appends its own changed totals as immutable [segments](segment), and
//! compacts them when most rows are superseded. A reader adds up the highest total of each writer.
//! A restore can only add segments, so it neither lowers a count nor includes a request twice.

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

/// Reads one partition of a period, with one row per account and writer. Blocks.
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
