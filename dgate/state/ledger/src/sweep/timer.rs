//! The thread that commits a sweep whenever documents have expired, and the pauses with which
//! imports let it catch up. Between sweeps, the thread measures the deletion records.

use super::MAX_DELETIONS;
use crate::record::millis;
use crate::{ChangeSet, Entry, Ledger, Options, Rejection, layout, to_bytes};
use dgate_store::{Batch, StoreError};
use std::iter::repeat_n;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};
use std::thread;
use std::time::{Duration, Instant};

const LOG_TARGET: &str = "dgate::ledger::sweep";

/// The longest time between two checks for expired documents.
const INTERVAL: Duration = Duration::from_secs(1);

/// After it has measured the deletion records, the thread waits this many times as long as that
/// took before it measures them again.
const MEASUREMENT_SPACING: u32 = 50;

/// During a backlog, a change pauses for at most [`PAUSE`] per [`DOCUMENTS_PER_PAUSE`] documents
/// that it writes. The limit keeps imports going while the sweep cannot run.
const PAUSE: Duration = Duration::from_millis(10);
const DOCUMENTS_PER_PAUSE: usize = 100;

impl Ledger {
    /// Starts to delete expired documents, until the ledger is dropped or closed. A cluster node
    /// must attach its log first. Further calls have no effect.
    pub fn start_sweeping(self: &Arc<Self>) {
        let mut sweeper = self.sweeper.lock();
        if sweeper.is_some() {
            return;
        }
        let ledger = Arc::downgrade(self);
        let builder = thread::Builder::new().name("dgate-expiry".to_owned());
        match builder.spawn(move || run(&ledger)) {
            Ok(handle) => *sweeper = Some(handle.thread().clone()),
            Err(error) => {
                tracing::error!(target: LOG_TARGET, %error, "cannot start the thread that deletes expired documents");
            }
        }
    }

    /// Wakes the sweep if `change` is large, and returns the pauses that the caller must make
    /// before it applies the change. They end when the sweep has caught up. Without them, the
    /// thread gets only a few turns between two large changes, and a steady import fills the disk
    /// with expired documents.
    pub fn pauses_for_sweep<'a>(
        &'a self,
        change: &ChangeSet,
    ) -> impl Iterator<Item = Duration> + use<'a> {
        let max_pauses = change.document_writes() / DOCUMENTS_PER_PAUSE;
        // An import can write tens of thousands of documents before the next regular check.
        if max_pauses > 0
            && let Some(sweeper) = &*self.sweeper.lock()
        {
            sweeper.unpark();
        }
        repeat_n(PAUSE, max_pauses).take_while(|_| self.has_sweep_backlog.load(Relaxed))
    }

    /// Commits one sweep if one is due, and returns whether it has deleted anything.
    fn sweep_if_due(&self) -> Result<bool, Rejection> {
        let mut entry = Entry::now(ChangeSet::default(), Options::default());
        let cutoff = self.cutoff.lock().advance(millis(entry.at));
        let expired_keys = self.expired_keys(cutoff)?;
        // Followers check this too, because they also accept imports.
        let has_backlog = expired_keys.len() == MAX_DELETIONS;
        self.has_sweep_backlog.store(has_backlog, Relaxed);
        if !self.may_sweep()? {
            return Ok(false);
        }
        if expired_keys.is_empty() {
            // Without this, a gateway that runs briefly and commits nothing would never catch up.
            if cutoff < millis(entry.at) && !self.expired_keys(millis(entry.at))?.is_empty() {
                self.save_cutoff()?;
            }
            return Ok(false);
        }
        entry.sweep_until = Some(cutoff);
        if let Some(log) = self.log() {
            log.propose(entry)?;
        } else {
            self.commit(self.plan(entry)?)?;
            self.sync()?;
        }
        Ok(self.expired_keys(cutoff)? != expired_keys)
    }

    /// Stores the cutoff between commits, which store it too.
    fn save_cutoff(&self) -> Result<(), Rejection> {
        let mut inner = self.inner.lock();
        let mut meta = inner.meta.clone();
        self.cutoff.lock().save(&mut meta);
        let mut batch = Batch::new();
        batch.put(layout::META, to_bytes(&meta)).set_urgent();
        self.store.write(batch)?;
        inner.meta = meta;
        drop(inner);
        self.sync()
    }

    fn may_sweep(&self) -> Result<bool, Rejection> {
        // A snapshot or a backup would have to buffer every deleted document in memory.
        if self.viewable.is_buffering_old_values() {
            return Ok(false);
        }
        if let Some(log) = self.log() {
            return Ok(log.leadership() == Some(true));
        }
        // A node that was started without its `cluster` section by mistake can rejoin only while
        // its storage is unchanged.
        Ok(self.last_applied() != self.applied_at_start || self.position()?.is_none())
    }
}

fn run(ledger: &Weak<Ledger>) {
    let mut is_failing = false;
    let mut next_measurement = Instant::now();
    thread::park_timeout(INTERVAL);
    while let Some(ledger) = ledger.upgrade() {
        let mut result = ledger.sweep_if_due();
        let started = Instant::now();
        if started >= next_measurement {
            if let Err(error) = ledger.measure_deletion_records() {
                result = Err(error.into());
            }
            next_measurement = started + INTERVAL.max(started.elapsed() * MEASUREMENT_SPACING);
        }
        drop(ledger);
        match &result {
            Err(Rejection::Storage(StoreError::Closed)) => return,
            Err(error) if !is_failing => {
                tracing::warn!(target: LOG_TARGET, %error, "the deletion of expired documents is paused");
            }
            _ => {}
        }
        is_failing = result.is_err();
        if !matches!(result, Ok(true)) {
            thread::park_timeout(INTERVAL);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Op;
    use crate::record::Meta;
    use crate::sweep::Cutoff;
    use dgate_model::resource::{Document, PLUGIN_RECORDS};
    use std::sync::mpsc;
    use time::OffsetDateTime;

    /// A change that writes `count` documents, which expire at `expires_at`.
    fn import(count: usize, expires_at: Option<OffsetDateTime>) -> ChangeSet {
        let mut change = ChangeSet::default();
        for id in 0..count {
            let mut document = Document::new(PLUGIN_RECORDS, "sessions", id.to_string(), 1.into());
            document.expires_at = expires_at;
            change.ops.push(Op::Write(Box::new(document)));
        }
        change
    }

    /// A ledger that has found more expired documents than its first sweep could delete.
    fn ledger_with_backlog() -> Ledger {
        let ledger = Ledger::in_memory().unwrap();
        let yesterday = OffsetDateTime::now_utc() - time::Duration::DAY;
        let change = import(MAX_DELETIONS + 1, Some(yesterday + time::Duration::HOUR));
        let mut entry = Entry::now(change, Options::default());
        entry.at = yesterday;
        ledger.commit(ledger.plan(entry).unwrap()).unwrap();
        assert!(ledger.sweep_if_due().unwrap());
        ledger
    }

    #[test]
    fn pauses_during_a_backlog_are_proportional_to_the_import() {
        let ledger = ledger_with_backlog();
        let pauses = |documents| ledger.pauses_for_sweep(&import(documents, None)).count();
        assert_eq!(pauses(1), 0);
        assert_eq!(pauses(2000), 20);
    }

    #[test]
    fn pauses_end_when_the_sweep_has_caught_up() {
        let ledger = ledger_with_backlog();
        let mut pauses = ledger.pauses_for_sweep(&import(2000, None));
        assert_eq!(pauses.next(), Some(PAUSE));
        ledger.sweep_if_due().unwrap();
        assert_eq!(pauses.next(), None);
    }

    #[test]
    fn large_import_wakes_the_sweep() {
        let ledger = Ledger::in_memory().unwrap();
        // Unlike the real thread, this one has no timer, so only the import can wake it.
        let (report_wakeup, wakeup) = mpsc::channel();
        let sweeper = thread::spawn(move || {
            thread::park();
            report_wakeup.send(()).unwrap();
        });
        *ledger.sweeper.lock() = Some(sweeper.thread().clone());

        let _pauses = ledger.pauses_for_sweep(&import(DOCUMENTS_PER_PAUSE, None));
        assert_eq!(wakeup.recv_timeout(Duration::from_secs(60)), Ok(()));
    }

    #[test]
    fn the_wait_for_a_new_time_is_saved_without_a_commit() {
        let ledger = Ledger::in_memory().unwrap();
        let mut entry = Entry::now(ChangeSet::default(), Options::default());
        entry.at -= time::Duration::DAY;
        let mut document = Document::new(PLUGIN_RECORDS, "sessions", "a", 1.into());
        document.expires_at = Some(entry.at + time::Duration::HOUR);
        entry.change.ops.push(Op::Write(Box::new(document)));
        let yesterday = Meta {
            swept_until: Some(millis(entry.at)),
            ..Meta::default()
        };
        ledger.commit(ledger.plan(entry).unwrap()).unwrap();
        *ledger.cutoff.lock() = Cutoff::from_meta(&yesterday);

        assert!(!ledger.sweep_if_due().unwrap());
        let stored = ledger.store.get(layout::META).unwrap().unwrap();
        let stored: Meta = serde_json::from_slice(&stored).unwrap();
        assert!(stored.unconfirmed_time.is_some());
        assert_eq!(stored.applied, 1);
    }
}
