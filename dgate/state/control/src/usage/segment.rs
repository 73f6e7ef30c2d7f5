//! The storage format for quota usage. A *segment* is an immutable record with a list of rows, each
//! containing one account's running total.
//!
//! Its ID is `END.UNIT.PARTITION.WRITER.PROCESS.NUMBER`: the end time and unit of the quota period,
//! the shard of the accounts, the writing gateway's ID, that process's start time, and a sequence
//! number. IDs sort by the end of their period, so current periods come last.
//!
//! Release 3.3 stores its node ID as `WRITER`. Each release treats the other's segments as coming
//! from additional writers, so stored usage needs no migration.

use dgate_core::internal::quota::{CalendarPeriod, PARTITIONS, UsageRow};
use dgate_ledger::inventory::USAGE_RECORDS;
use dgate_ledger::{DocumentQuery, Ledger, LedgerError, Op};
use dgate_model::resource::{Document, Key, PLUGIN_RECORDS};
use serde_json::json;
use std::fmt;
use time::OffsetDateTime;

const LOG_TARGET: &str = "dgate::usage";

/// The maximum number of rows per segment, which keeps it below the record size limit even with the
/// longest names.
pub(super) const MAX_ROWS: usize = 128;

/// The segments that are compacted together.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Series {
    pub(super) period: CalendarPeriod,
    pub(super) partition: usize,
    pub(super) writer: u64,
}

impl Series {
    pub(super) fn prefix(self) -> String {
        format!(
            "{}{}.",
            partition_prefix(self.period, self.partition),
            self.writer
        )
    }
}

pub(super) fn partition_prefix(period: CalendarPeriod, partition: usize) -> String {
    format!(
        "{:012}.{}.{partition:02}.",
        period.end,
        period.unit.as_str()
    )
}

/// A segment's record ID. Newer segments of a series sort later, so a scan that overlaps a
/// compaction still finds the replacements.
#[derive(Clone, Copy)]
pub(super) struct SegmentId {
    pub(super) series: Series,
    /// When the process started, in microseconds since 1970.
    pub(super) process: u64,
    pub(super) number: u64,
}

impl SegmentId {
    pub(super) fn parse(id: &str) -> Option<Self> {
        let parts: Vec<_> = id.split('.').collect();
        let [end, unit, partition, writer, process, number] = parts[..] else {
            return None;
        };
        let unit = serde_json::from_value(unit.into()).ok()?;
        let last_second = end.parse::<u64>().ok()?.checked_sub(1)?;
        let series = Series {
            period: CalendarPeriod::containing(unit, last_second),
            partition: partition
                .parse::<usize>()
                .ok()
                .filter(|index| *index < PARTITIONS)?,
            writer: writer.parse().ok()?,
        };
        Some(Self {
            series,
            process: process.parse().ok()?,
            number: number.parse().ok()?,
        })
    }

    pub(super) fn write(self, rows: &[UsageRow]) -> Op {
        let mut document =
            Document::new(PLUGIN_RECORDS, USAGE_RECORDS, self.to_string(), json!(rows));
        document.expires_at =
            OffsetDateTime::from_unix_timestamp(self.series.period.expiry() as i64).ok();
        Op::Write(Box::new(document))
    }

    pub(super) fn delete(self) -> Op {
        Op::Delete(record_key(&self.to_string()))
    }
}

impl fmt::Display for SegmentId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{}{:016}.{:012}",
            self.series.prefix(),
            self.process,
            self.number
        )
    }
}

fn record_key(id: &str) -> Key {
    Key::document(PLUGIN_RECORDS, USAGE_RECORDS, id)
}

/// Visits the segments whose ids start with `prefix`, and whose periods end at `min_end` or later.
pub(super) fn scan(
    ledger: &Ledger,
    prefix: &str,
    min_end: Option<u64>,
    mut visit: impl FnMut(SegmentId, Vec<UsageRow>),
) -> Result<(), LedgerError> {
    let mut after = min_end.map(|end| record_key(&format!("{end:012}")));
    loop {
        let page = ledger.documents(&DocumentQuery {
            namespace: Some(PLUGIN_RECORDS),
            collection: Some(USAGE_RECORDS),
            prefix,
            after,
            limit: usize::MAX,
            ..DocumentQuery::default()
        })?;
        for document in page.items {
            let (_, id) = document.key.place();
            match (
                SegmentId::parse(id),
                serde_json::from_str::<Vec<UsageRow>>(&document.data),
            ) {
                (Some(id), Ok(rows)) => visit(id, rows),
                _ => tracing::warn!(target: LOG_TARGET, id, "skipping an invalid usage record"),
            }
        }
        after = page.next;
        if after.is_none() {
            return Ok(());
        }
    }
}
