//! Submits the [files](UnsavedFiles) that earlier processes have left: their
//! [usage](super::usage::spool) and their [document writes](deferred_writes). It also
//! serves the [reads](deferred_reads) of a process that is still finishing its requests.
//!
//! A thread does this, because a cluster may have no quorum yet. It exists only while there are
//! files, or while the previous process is still finishing its requests.

use super::usage::spool::Spool;
use super::{Control, deferred_reads, deferred_writes};
use dgate_ledger::{Ledger, UnsavedFiles};
use std::io;
use std::sync::{Arc, Weak};
use std::thread;
use std::time::Duration;

const LOG_TARGET: &str = "dgate::control::unsaved";

const POLL_INTERVAL: Duration = Duration::from_millis(50);
const RETRY_DELAY: Duration = Duration::from_millis(500);

impl Control {
    /// Starts to submit what earlier processes could not save. In a cluster, call it after the node
    /// has started.
    pub fn submit_unsaved(&self) {
        let Some(files) = self.ledger.unsaved_files() else {
            return;
        };
        if let Err(error) = start(&self.ledger, files, &self.usage_spool) {
            tracing::error!(target: LOG_TARGET, %error, "cannot read what the previous process has left unsaved");
        }
    }

    /// Sends further reads and writes of modules and plugins to the next process. Call it before
    /// the storage is closed.
    pub fn begin_deferring(&self) {
        if let Some(files) = self.ledger.unsaved_files()
            && let Err(error) = files.begin_deferring()
        {
            tracing::warn!(target: LOG_TARGET, %error, "cannot pass writes to the next process");
        }
    }

    /// Leaves the usage that is still unsaved to the next process. Blocks the thread.
    pub fn end_deferring(&self) {
        self.usage_spool.finish();
        if let Some(files) = self.ledger.unsaved_files() {
            files.end_deferring();
        } else if self
            .quota
            .store()
            .is_some_and(|redis| redis.has_unsent_changes())
        {
            tracing::warn!(target: LOG_TARGET, "the counts that Redis lacks are lost, because this gateway has no storage");
        }
    }

    /// Whether the stored totals lack usage that was charged on this node more than a moment ago.
    /// Blocks the thread.
    pub fn has_unsaved_usage(&self) -> bool {
        self.usage_spool.is_overdue()
    }
}

fn start(ledger: &Arc<Ledger>, files: &Arc<UnsavedFiles>, spool: &Arc<Spool>) -> io::Result<()> {
    if !files.has_predecessor() {
        remove_leftovers(files)?;
    }
    if !has_work(files, spool)? {
        return Ok(());
    }
    // The thread reports an unreadable file, and retries it.
    let _ = spool.load_inherited(files);
    let ledger = Arc::downgrade(ledger);
    let files = files.clone();
    let spool = spool.clone();
    let builder = thread::Builder::new().name("dgate-unsaved".to_owned());
    builder
        .spawn(move || run(&ledger, &files, &spool))
        .map(drop)
}

/// Deletes the files that no process will use again.
fn remove_leftovers(files: &UnsavedFiles) -> io::Result<()> {
    for name in files.list(deferred_writes::APPLYING)? {
        tracing::warn!(target: LOG_TARGET, "a write of an earlier process was interrupted, and may be lost");
        files.remove(&name, deferred_writes::APPLYING)?;
    }
    for kind in [UnsavedFiles::PARTIAL, deferred_writes::OUTCOME] {
        for name in files.list(kind)? {
            files.remove(&name, kind)?;
        }
    }
    deferred_reads::remove_abandoned(files)
}

/// The predecessor is checked first, because it writes its last file just before it ends.
fn has_work(files: &UnsavedFiles, spool: &Spool) -> io::Result<bool> {
    Ok(files.has_predecessor()
        || !files.list(deferred_writes::WRITE)?.is_empty()
        || spool.has_inherited()?)
}

fn run(ledger: &Weak<Ledger>, files: &UnsavedFiles, spool: &Spool) {
    let mut is_failing = false;
    while !files.is_deferring()
        && has_work(files, spool).unwrap_or(true)
        && let Some(ledger) = ledger.upgrade()
    {
        // The reads are listed first, so that each sees the writes that were deferred before it.
        let reads = files.list(deferred_reads::READ);
        let saved = if ledger.is_unchanged_outside_cluster() {
            Err("this storage belongs to a cluster, which it could not rejoin after a write".into())
        } else {
            let usage = spool.submit_inherited(&ledger, files);
            usage.and(deferred_writes::submit(&ledger, files))
        };
        let served = reads.and_then(|names| deferred_reads::serve(&ledger, files, &names));
        let sent = spool.submit_backlogs(&ledger, files);
        let result = saved.and(served.map_err(Into::into)).and(sent);
        drop(ledger);
        if !is_failing && let Err(error) = &result {
            tracing::warn!(target: LOG_TARGET, %error, "cannot save what the previous process has left: retrying");
        }
        is_failing = result.is_err();
        // A predecessor's requests wait for the next round.
        thread::sleep(if is_failing && !files.has_predecessor() {
            RETRY_DELAY
        } else {
            POLL_INTERVAL
        });
    }
}
