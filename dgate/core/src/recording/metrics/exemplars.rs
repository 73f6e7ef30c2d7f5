//! One recent request for each bucket of a duration, which leads from a chart to a trace.

use super::BUCKETS;
use parking_lot::Mutex;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
use std::time::SystemTime;

/// A request with its duration.
#[derive(Clone, Debug)]
pub struct Exemplar {
    /// The index in [`BUCKETS`], or their number for a longer duration.
    pub bucket: usize,
    /// In hex.
    pub trace_id: [u8; 32],
    /// The duration.
    pub seconds: f64,
    /// When it ended.
    pub time: SystemTime,
}

/// Keeps the first request of each bucket after each scrape. All others cost one load.
#[derive(Default)]
pub(super) struct Exemplars {
    /// A bit for each bucket.
    filled: AtomicU32,
    kept: Mutex<Vec<Exemplar>>,
}

impl Exemplars {
    #[inline]
    pub(super) fn offer(&self, seconds: f64, trace_id: impl FnOnce() -> Option<[u8; 32]>) {
        let bucket = BUCKETS.iter().take_while(|le| seconds > **le).count();
        if self.filled.load(Relaxed) & (1 << bucket) == 0
            && let Some(trace_id) = trace_id()
        {
            self.keep(bucket, trace_id, seconds);
        }
    }

    #[cold]
    fn keep(&self, bucket: usize, trace_id: [u8; 32], seconds: f64) {
        let Some(mut kept) = self.kept.try_lock() else {
            return;
        };
        self.filled.fetch_or(1 << bucket, Relaxed);
        kept.retain(|old| old.bucket != bucket);
        kept.push(Exemplar {
            bucket,
            trace_id,
            seconds,
            time: SystemTime::now(),
        });
    }

    /// The exemplars. The next requests replace them.
    pub(super) fn read(&self) -> Vec<Exemplar> {
        let kept = self.kept.lock().clone();
        self.filled.store(0, Relaxed);
        kept
    }
}
