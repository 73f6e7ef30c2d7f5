//! The expiry sweep, which deletes a bounded number of expired documents in each commit.
//!
//! All cluster nodes must delete the same documents. A later entry can have an earlier timestamp,
//! so a document that remained on only some nodes would become live again there.

use super::record::{DocumentRecord, millis};
use super::removal::{self, RemovalBatch};
use super::writes::DocumentChanges;
use super::{Ledger, LedgerError, layout};
use dgate_core::internal::clock::SETTLE_TIME;
use dgate_store::Batch;
use std::time::{Duration, Instant};
use time::OffsetDateTime;

/// Maximum number of expired documents that each commit deletes.
const MAX_DELETIONS: usize = 256;

/// The maximum lag of the sweep cutoff. Without this limit, a gateway that only ever runs briefly
/// would never catch up.
const MAX_DELAY_MILLIS: u64 = 25 * 60 * 60 * 1000;

/// Protects documents from a wrong clock at startup. A gateway cannot distinguish an hour of
/// downtime from a clock that is an hour fast, which would delete documents early. Until
/// `SETTLE_TIME` has passed, the sweep therefore uses the last stored cutoff plus the uptime
/// instead of the wall clock.
pub(super) struct SweepDelay {
    /// The cutoff of the last sweep before startup.
    last_cutoff: Option<u64>,
    started: Instant,
}

impl SweepDelay {
    pub(super) fn new(last_cutoff: Option<u64>) -> Self {
        Self {
            last_cutoff,
            started: Instant::now(),
        }
    }

    /// Returns the cutoff as a Unix timestamp in milliseconds. Only documents that expired earlier
    /// may be deleted.
    pub(super) fn limit(&self, now: OffsetDateTime) -> u64 {
        self.limit_after(self.started.elapsed(), millis(now))
    }

    fn limit_after(&self, uptime: Duration, now: u64) -> u64 {
        match self.last_cutoff {
            Some(last_cutoff) if uptime < SETTLE_TIME => {
                let earliest_possible_now = last_cutoff.saturating_add(uptime.as_millis() as u64);
                earliest_possible_now.clamp(now.saturating_sub(MAX_DELAY_MILLIS), now)
            }
            _ => now,
        }
    }
}

impl Ledger {
    /// Adds deletions to `batch` for documents that expired before `limit`. Returns the keys that
    /// do not fit in the batch. The caller hides them with tombstones until a background thread
    /// deletes them.
    pub(super) fn sweep(
        &self,
        batch: &mut Batch,
        writes: &DocumentChanges,
        limit: u64,
    ) -> Result<Vec<Vec<u8>>, LedgerError> {
        let mut expired_keys = self.expired_keys(limit)?;
        while self.remove_tombstoned(&expired_keys)? {
            expired_keys = self.expired_keys(limit)?;
        }
        let mut batch_size = RemovalBatch::default();
        let mut tombstoned = Vec::new();
        for store_key in expired_keys {
            if let Some(key) = layout::document_key_from_expiry(&store_key) {
                // A document's write already removes its old expiry index entry.
                if writes.contains(&key) {
                    continue;
                }
                let document = layout::document(&key);
                if batch_size.is_full() {
                    tombstoned.push(document);
                } else {
                    batch_size.add(&self.store.get(&document)?.unwrap_or_default());
                    batch.delete(document);
                }
            }
            batch.delete(store_key);
        }
        Ok(tombstoned)
    }

    /// Returns the first expiry index keys before `limit`.
    fn expired_keys(&self, limit: u64) -> Result<Vec<Vec<u8>>, LedgerError> {
        let (from, end) = layout::expiries_until(limit.saturating_sub(1));
        let mut expired_keys = Vec::new();
        self.store.scan(&from, Some(&end), &mut |store_key, _| {
            expired_keys.push(store_key.to_vec());
            expired_keys.len() < MAX_DELETIONS
        })?;
        Ok(expired_keys)
    }

    /// Removes one batch of tombstoned documents from `expired_keys`, and returns whether there
    /// were any. They must not count towards the sweep's limit, because other nodes may have
    /// already removed them.
    fn remove_tombstoned(&self, expired_keys: &[Vec<u8>]) -> Result<bool, LedgerError> {
        let tombstones = self.removal.tombstones();
        let mut batch = Batch::new();
        let mut batch_size = RemovalBatch::default();
        for (expiry, key) in expired_keys
            .iter()
            .filter_map(|store_key| Some((store_key, layout::document_key_from_expiry(store_key)?)))
        {
            let store_key = layout::document(&key);
            if !batch_size.is_full()
                && tombstones.deleted_by(&store_key).is_some()
                && let Some(bytes) = self.store.get(&store_key)?
            {
                let head = DocumentRecord::read_head(&key, &bytes)?.head;
                if tombstones.is_tombstoned(&store_key, &head) {
                    batch_size.add(&bytes);
                    removal::delete(&mut batch, &key, &head);
                    batch.delete(expiry.as_slice());
                }
            }
        }
        drop(tombstones);
        if batch.is_empty() {
            return Ok(false);
        }
        self.store.write(batch)?;
        self.store.sync()?;
        Ok(true)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sweeps_are_delayed_only_after_a_restart_and_within_limits() {
        const HOUR: u64 = 3_600_000;
        let now = 1000 * HOUR;
        let second = Duration::from_secs(1);
        for (last_cutoff, uptime, expected) in [
            (None, second, now),
            (Some(now - HOUR), second, now - HOUR + 1000),
            (Some(now - HOUR), SETTLE_TIME, now),
            (Some(now - 100 * HOUR), second, now - 25 * HOUR),
            (Some(now + HOUR), second, now),
        ] {
            assert_eq!(
                SweepDelay::new(last_cutoff).limit_after(uptime, now),
                expected
            );
        }
    }
}
