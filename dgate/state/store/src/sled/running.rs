//! Wraps an open sled database to contain its behaviour after a failed write: it may hang, and it
//! panics on drop. Every call that can make sled write goes through the [`Barrier`] first.

use super::barrier::Barrier;
use super::{catch_panic, engine};
use parking_lot::{Mutex, MutexGuard};
use std::fs::File;
use std::io;
use std::ops::Deref;
use std::sync::atomic::{AtomicI64, Ordering::Relaxed};
use std::sync::mpsc::{self, RecvTimeoutError, Sender};
use std::thread::JoinHandle;
use std::time::Duration;

/// The watchdog's polling interval, which bounds how long a call can hang after a failed write.
const WATCH_INTERVAL: Duration = Duration::from_millis(500);

/// An open database. The optional fields are `None` only during drop.
pub(super) struct OpenDatabase {
    db: Option<engine::Db>,
    watcher: Option<(Sender<()>, JoinHandle<()>)>,
    flushing: Mutex<()>,
    barrier: Barrier,
    /// The segment in which the last batch ended.
    last_batch_segment: AtomicI64,
}

impl OpenDatabase {
    pub(super) fn start(config: &engine::Config, log: File) -> engine::Result<Self> {
        let db = catch_panic(|| config.open())?;
        let context = db.context.clone();
        let mut running = Self {
            db: Some(db),
            watcher: None,
            flushing: Mutex::new(()),
            barrier: Barrier::new(log),
            last_batch_segment: AtomicI64::new(-1),
        };
        let (stop, stopped) = mpsc::channel();
        let watch = move || {
            while stopped.recv_timeout(WATCH_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                // If the first write of a batch fails, sled does not wake the threads that wait for
                // it. This call does.
                if context.global_error().is_err() {
                    let _ = context.pagecache.log.make_stable(i64::MAX);
                }
            }
            release(context);
        };
        let thread = std::thread::Builder::new().name("dgate-storage".to_owned());
        let thread: io::Result<_> = thread.spawn(watch);
        running.watcher = Some((stop, thread?));
        Ok(running)
    }

    /// Writes the log's buffers to its file.
    pub(super) fn flush(&self) -> engine::Result<usize> {
        let _flushing = self.flushing.lock();
        self.sync_at_boundary()?;
        engine::Tree::flush(self)
    }

    /// Syncs everything that sled has written to the file.
    pub(super) fn sync(&self) -> io::Result<()> {
        self.barrier.sync(self.position())
    }

    /// Syncs the log if it has crossed a segment boundary. Call this before each write outside a
    /// batch.
    pub(super) fn sync_at_boundary(&self) -> io::Result<()> {
        self.barrier.sync_at_boundary(self.position())
    }

    /// Flushes buffered writes. Call this before each batch, because the batch's segment headers
    /// declare all earlier writes complete.
    pub(super) fn prepare_batch(&self) -> engine::Result<()> {
        self.flush()?;
        Ok(self.sync_at_boundary()?)
    }

    /// Records where a batch ended. Call this after each batch, before unblocking readers.
    pub(super) fn finish_batch(&self) {
        self.last_batch_segment
            .store(self.newest_segment(), Relaxed);
    }

    /// The position of the segment that sled is filling.
    fn newest_segment(&self) -> engine::Lsn {
        let log = &self.context.pagecache.log;
        let mut segments = log.iter_from(log.stable_offset()).segments.into_keys();
        segments.next_back().unwrap_or_default()
    }

    /// Reads a value.
    pub(super) fn get(&self, key: &[u8]) -> engine::Result<Option<engine::IVec>> {
        self.read(|| engine::Tree::get(self, key))
    }

    /// Runs one lookup, or one step of an iterator. Both can write, because they split and merge
    /// the pages on their path.
    pub(super) fn read<T>(&self, step: impl FnOnce() -> T) -> T {
        // Reads also run on worker threads, so sync only in the rare case that a segment was
        // started outside a batch.
        if self.barrier.has_crossed_boundary(self.position())
            && self.newest_segment() > self.last_batch_segment.load(Relaxed)
        {
            // Reads continue on a failed disk. The barrier reports the error to the next writer
            // that syncs.
            let _ = self.sync_at_boundary();
        }
        step()
    }

    /// Blocks [`Self::flush`] until the guard is dropped. A flush that starts during a batch would
    /// deadlock on the batch's last buffer.
    pub(super) fn pause_flushes(&self) -> MutexGuard<'_, ()> {
        self.flushing.lock()
    }

    /// Whether a write has failed. sled writes nothing after that.
    pub(super) fn has_stopped_writing(&self) -> bool {
        self.context.global_error().is_err()
    }

    /// Runs epoch-based garbage collection to free the pages that a batch replaced, about 5 KiB per
    /// write. sled frees only a few on every hundredth call, so an idle gateway would retain them.
    /// Empty segments also become reusable through this mechanism.
    pub(super) fn free_replaced(&self, writes: usize) {
        // After the first two calls, each call frees up to 512 objects.
        for _ in 0..4 + writes / 32 {
            engine::crossbeam_pin().flush();
        }
    }

    /// Returns the number of segments that sled cannot overwrite, in linear time.
    pub(super) fn segments_in_use(&self) -> u64 {
        self.context.pagecache.log.iter_from(0).segments.len() as u64
    }

    /// The positions of the segments that sled cannot overwrite.
    pub(super) fn live_segments(&self) -> Vec<u64> {
        let segments = self.context.pagecache.log.iter_from(0).segments;
        segments
            .into_keys()
            .map(|position| position as u64)
            .collect()
    }

    /// The position up to which the log has been written.
    pub(super) fn position(&self) -> u64 {
        (self.context.pagecache.log.stable_offset() + 1) as u64
    }
}

impl Deref for OpenDatabase {
    type Target = engine::Db;

    fn deref(&self) -> &engine::Db {
        self.db.as_ref().expect("only `drop` takes it")
    }
}

impl Drop for OpenDatabase {
    fn drop(&mut self) {
        let _ = self.sync_at_boundary();
        // Dropping the database flushes it, so the watchdog must still be running.
        release(self.db.take());
        if let Some((stop, thread)) = self.watcher.take() {
            drop(stop);
            let _ = thread.join();
        }
    }
}

/// Drops a sled handle. Dropping the last one syncs the log and panics on failure, which is safe to
/// ignore because no acknowledged write depends on that sync.
fn release<T>(handle: T) {
    let _ = catch_panic(|| {
        drop(handle);
        Ok(())
    });
}
