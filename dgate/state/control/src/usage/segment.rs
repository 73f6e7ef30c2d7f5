//! The storage format for quota usage. A *segment* is an immutable record with a list of rows, each
//! containing one account's running total.
//!
//! Its ID is `END.UNIT.PARTITION.WRITER.PROCESS.NUMBER`: the end time and unit of the quota period,
//! the shard of the accounts, the writer's ID, and the segment's [`Position`]. IDs sort by the end
//! of their period, so current periods come last.
//!
//! Release 3.3 stores its node ID as `WRITER`, and release 3.4 keeps its writer ID across restarts.
//! Each release treats the others' segments as coming from additional writers, so stored usage
//! needs no migration.

use super::LOG_TARGET;
use dgate_core::internal::quota::{CalendarPeriod, PARTITIONS, UsageRow};
use dgate_ledger::inventory::USAGE_RECORDS;
use dgate_ledger::{DocumentQuery, Ledger, LedgerError, Op, StoredDocument};
use dgate_model::resource::{Document, Key, PLUGIN_RECORDS};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::fmt;
use std::hash::{BuildHasher, RandomState};
use time::OffsetDateTime;

/// The maximum number of rows per segment, which keeps it below the record size limit even with the
/// longest names.
pub(super) const MAX_ROWS: usize = 128;

/// The fixed cost of a segment, in rows.
pub(super) const SEGMENT_OVERHEAD: usize = 4;

/// Returns a new ID for a writer or a fold. It has 53 bits, which every JSON parser reads exactly.
pub(super) fn random_id() -> u64 {
    RandomState::new().hash_one(()) >> 11
}

/// The segments that are compacted together.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Series {
    pub(super) period: CalendarPeriod,
    pub(super) partition: usize,
    /// The ID of a writer or a fold.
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

pub(super) fn period_prefix(period: CalendarPeriod) -> String {
    format!("{:012}.{}.", period.end, period.unit.as_str())
}

pub(super) fn partition_prefix(period: CalendarPeriod, partition: usize) -> String {
    format!("{}{partition:02}.", period_prefix(period))
}

/// Parses the period at the start of a record ID.
pub(super) fn parse_period(id: &str) -> Option<CalendarPeriod> {
    let mut parts = id.split('.');
    let last_second = parts.next()?.parse::<u64>().ok()?.checked_sub(1)?;
    let unit = serde_json::from_value(parts.next()?.into()).ok()?;
    Some(CalendarPeriod::containing(unit, last_second))
}

/// Orders the segments of one writer, across all periods and partitions.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(from = "[u64; 2]", into = "[u64; 2]")]
pub(super) struct Position {
    /// Up to release 3.4, the start time of the process. Now it marks the segments of folds and of
    /// the spool.
    process: u64,
    number: u64,
}

impl Position {
    /// The position before a writer's first segment.
    pub(super) const WRITER_START: Self = Self {
        process: 1,
        number: 0,
    };

    /// The position before a writer's first segment in the [spool](super::spool). Those segments
    /// are stored after all of the writer's other ones.
    pub(super) const SPOOL_START: Self = Self {
        process: 2,
        number: 0,
    };

    /// The position before a fold's first segment.
    pub(super) const FOLD_START: Self = Self {
        process: 0,
        number: 0,
    };

    /// Moves to the next position, and returns the ID of the segment there.
    pub(super) fn advance(&mut self, series: Series) -> SegmentId {
        self.number += 1;
        SegmentId {
            series,
            position: *self,
        }
    }
}

impl From<[u64; 2]> for Position {
    fn from([process, number]: [u64; 2]) -> Self {
        Self { process, number }
    }
}

impl From<Position> for [u64; 2] {
    fn from(position: Position) -> Self {
        [position.process, position.number]
    }
}

/// A segment's record ID. Newer segments of a series sort later, so a scan that overlaps a
/// compaction still finds the replacements.
#[derive(Clone, Copy)]
pub(super) struct SegmentId {
    pub(super) series: Series,
    pub(super) position: Position,
}

impl SegmentId {
    pub(super) fn parse(id: &str) -> Option<Self> {
        let parts: Vec<_> = id.split('.').collect();
        let [_, _, partition, writer, process, number] = parts[..] else {
            return None;
        };
        let series = Series {
            period: parse_period(id)?,
            partition: partition
                .parse::<usize>()
                .ok()
                .filter(|index| *index < PARTITIONS)?,
            writer: writer.parse().ok()?,
        };
        let position = Position {
            process: process.parse().ok()?,
            number: number.parse().ok()?,
        };
        Some(Self { series, position })
    }

    pub(super) fn belongs_to_fold(self) -> bool {
        self.position.process == Position::FOLD_START.process
    }

    pub(super) fn key(self) -> Key {
        Key::document(PLUGIN_RECORDS, USAGE_RECORDS, &self.to_string())
    }

    pub(super) fn write<'a>(self, rows: impl IntoIterator<Item = &'a UsageRow>) -> Op {
        let rows = json!(Vec::from_iter(rows));
        write_for_period(USAGE_RECORDS, self.to_string(), rows, self.series.period)
    }

    /// Parses the segment's data. An invalid segment has no rows.
    pub(super) fn parse_rows(self, data: &str) -> Vec<UsageRow> {
        serde_json::from_str(data).unwrap_or_else(|_| {
            warn_of_invalid_record(&self.to_string());
            Vec::new()
        })
    }
}

impl fmt::Display for SegmentId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Position { process, number } = self.position;
        write!(f, "{}{process:016}.{number:012}", self.series.prefix())
    }
}

/// Writes a record that expires with the usage of `period`.
pub(super) fn write_for_period(
    collection: &str,
    id: String,
    data: Value,
    period: CalendarPeriod,
) -> Op {
    let mut document = Document::new(PLUGIN_RECORDS, collection, id, data);
    document.expires_at = OffsetDateTime::from_unix_timestamp(period.expiry() as i64).ok();
    Op::Write(Box::new(document))
}

pub(super) fn warn_of_invalid_record(id: &str) {
    tracing::warn!(target: LOG_TARGET, id, "skipping an invalid usage record");
}

/// Selects records by ID.
#[derive(Clone, Copy)]
pub(super) enum Selection<'a> {
    Prefix(&'a str),
    /// The records of the periods that end at this time or later.
    EndingFrom(u64),
}

/// Visits records of a collection in the order of their IDs.
pub(super) fn scan_records(
    ledger: &Ledger,
    collection: &str,
    selection: Selection<'_>,
    mut visit: impl FnMut(&StoredDocument),
) -> Result<(), LedgerError> {
    let mut query = DocumentQuery {
        namespace: Some(PLUGIN_RECORDS),
        collection: Some(collection),
        limit: usize::MAX,
        ..DocumentQuery::default()
    };
    match selection {
        Selection::Prefix(prefix) => query.prefix = prefix,
        Selection::EndingFrom(end) => {
            let id = format!("{end:012}");
            query.after = Some(Key::document(PLUGIN_RECORDS, collection, &id));
        }
    }
    loop {
        let page = ledger.documents(&query)?;
        page.items.iter().for_each(&mut visit);
        query.after = page.next;
        if query.after.is_none() {
            return Ok(());
        }
    }
}

/// Visits segments with their unparsed data.
pub(super) fn scan(
    ledger: &Ledger,
    selection: Selection<'_>,
    mut visit: impl FnMut(SegmentId, &str),
) -> Result<(), LedgerError> {
    scan_records(ledger, USAGE_RECORDS, selection, |document| {
        let (_, id) = document.key.place();
        match SegmentId::parse(id) {
            Some(id) => visit(id, &document.data),
            None => warn_of_invalid_record(id),
        }
    })
}

/// Returns the segment IDs that start with `prefix`.
pub(super) fn list(ledger: &Ledger, prefix: &str) -> Result<Vec<SegmentId>, LedgerError> {
    let mut ids = Vec::new();
    scan(ledger, Selection::Prefix(prefix), |id, _| ids.push(id))?;
    Ok(ids)
}

/// Returns the periods that have segments. Reads only one segment of each period.
pub(super) fn stored_periods(ledger: &Ledger) -> Result<Vec<CalendarPeriod>, LedgerError> {
    let mut query = DocumentQuery {
        namespace: Some(PLUGIN_RECORDS),
        collection: Some(USAGE_RECORDS),
        limit: 1,
        ..DocumentQuery::default()
    };
    let mut periods = Vec::new();
    while let Some(first) = ledger.documents(&query)?.items.pop() {
        let (_, id) = first.key.place();
        let mut last_skipped = id.to_owned();
        if let Some(period) = parse_period(id) {
            periods.push(period);
            last_skipped = last_skipped.max(partition_prefix(period, PARTITIONS));
        }
        query.after = Some(Key::document(PLUGIN_RECORDS, USAGE_RECORDS, &last_skipped));
    }
    Ok(periods)
}
