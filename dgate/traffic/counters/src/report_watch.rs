//! Repairs the quota usage report after Redis evicts part of it.
//!
//! The report is split into partitions. Each partition is a Redis hash with one entry (*row*) per
//! consumer account, and a row is rewritten whenever the account's counter is sent to Redis. After
//! an eviction, active consumers therefore restore their own rows, but the counters of idle
//! consumers must be sent again explicitly.
//!
//! Redis returns the partition's creation time with each update, so a changed time reveals an
//! eviction.

use crate::batch::{Update, UpdateResult};
use crate::counts::Counts;
use dgate_core::internal::quota::{CalendarPeriod, key_partition};
use std::collections::BTreeMap;

/// Tracks the report partitions that this gateway has written to, by period and partition number.
#[derive(Default)]
pub(crate) struct ReportWatch(BTreeMap<(CalendarPeriod, usize), ReportPartition>);

struct ReportPartition {
    /// The creation time that Redis last reported for the partition.
    created_at: u64,
    /// The key of any counter in the partition. Sending that counter reveals the current creation
    /// time.
    probe_key: u128,
}

impl ReportWatch {
    /// Checks the result of a counter update. If the partition was recreated, schedules all of its
    /// counters to be sent again.
    pub(crate) fn observe(&mut self, update: &Update, result: UpdateResult, counts: &Counts) {
        let Some(quota) = update.quota.as_ref().filter(|quota| quota.has_report_row()) else {
            return;
        };
        let partition = key_partition(update.key);
        let created_at = result.report_created_at;
        let tracked = self
            .0
            .entry((quota.period, partition))
            .or_insert(ReportPartition {
                created_at,
                probe_key: update.key,
            });
        // Zero means that the creation time is unknown.
        if created_at != 0 && created_at != tracked.created_at {
            tracked.created_at = created_at;
            counts.resend_report(quota.period, partition);
        }
    }

    /// Schedules one counter from each partition to be sent, so that evictions are detected even
    /// without traffic. Stops tracking closed periods.
    pub(crate) fn probe(&mut self, counts: &Counts, now: u64) {
        self.0.retain(|(period, _), _| !period.is_closed(now));
        for tracked in self.0.values() {
            counts.resend(tracked.probe_key);
        }
    }
}
