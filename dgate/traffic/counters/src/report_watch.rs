//! Detects that Redis has evicted a hash of the usage report. An active consumer's next request
//! restores its own row, but the rows of idle consumers have to be sent again.

use crate::batch::{Update, UpdateResult};
use crate::counts::Counts;
use dgate_core::internal::quota::{CalendarPeriod, key_partition};
use std::collections::BTreeMap;

/// The hashes that this gateway has written to, by period and partition.
#[derive(Default)]
pub(crate) struct ReportWatch(BTreeMap<(CalendarPeriod, usize), ReportHash>);

struct ReportHash {
    created: u64,
    /// The key of any count with a row in the hash.
    sample: u128,
}

impl ReportWatch {
    /// Resends the rows in an updated count's hash if the hash's creation time has changed, which
    /// indicates an eviction.
    pub(crate) fn observe(&mut self, update: &Update, updated: UpdateResult, counts: &Counts) {
        let Some(quota) = update.quota.as_ref().filter(|quota| quota.has_report_row()) else {
            return;
        };
        let partition = key_partition(update.key);
        let created = updated.report_created;
        let hash = self
            .0
            .entry((quota.period, partition))
            .or_insert(ReportHash {
                created,
                sample: update.key,
            });
        if created != 0 && created != hash.created {
            hash.created = created;
            counts.resend_report(quota.period, partition);
        }
    }

    /// Requests one count of each hash, so that an eviction is noticed without traffic.
    pub(crate) fn probe(&mut self, counts: &Counts, now: u64) {
        self.0.retain(|(period, _), _| !period.is_closed(now));
        for hash in self.0.values() {
            counts.resend(hash.sample);
        }
    }
}
