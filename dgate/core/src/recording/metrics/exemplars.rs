//! Exemplars: one recent request per duration histogram bucket, linking the metric to a trace.

use super::BUCKETS;
use parking_lot::Mutex;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
use std::time::SystemTime;

/// A sample request that links a duration histogram bucket to a trace.
#[derive(Clone, Debug)]
pub struct Exemplar {
    /// The index into [`BUCKETS`], or the number of buckets if the duration exceeds them all.
    pub bucket: usize,
    /// The trace ID, in hexadecimal.
    pub trace_id: [u8; 32],
    /// The request's duration in seconds.
    pub seconds: f64,
    /// When the request ended.
    pub time: SystemTime,
}

/// Stores the first request in each bucket after each scrape. Later requests cost only one atomic
/// load.
#[derive(Default)]
pub(super) struct Exemplars {
    /// A bit mask of the buckets that have been filled since the last scrape.
    filled_buckets: AtomicU32,
    stored: Mutex<Vec<Exemplar>>,
}

impl Exemplars {
    #[inline]
    pub(super) fn offer(&self, seconds: f64, trace_id: impl FnOnce() -> Option<[u8; 32]>) {
        let bucket = BUCKETS
            .iter()
            .take_while(|upper_bound| seconds > **upper_bound)
            .count();
        if self.filled_buckets.load(Relaxed) & (1 << bucket) == 0
            && let Some(trace_id) = trace_id()
        {
            self.store(bucket, trace_id, seconds);
        }
    }

    #[cold]
    fn store(&self, bucket: usize, trace_id: [u8; 32], seconds: f64) {
        let Some(mut stored) = self.stored.try_lock() else {
            return;
        };
        self.filled_buckets.fetch_or(1 << bucket, Relaxed);
        stored.retain(|old| old.bucket != bucket);
        stored.push(Exemplar {
            bucket,
            trace_id,
            seconds,
            time: SystemTime::now(),
        });
    }

    /// Returns the current exemplars, and allows subsequent requests to replace them.
    pub(super) fn read(&self) -> Vec<Exemplar> {
        let stored = self.stored.lock().clone();
        self.filled_buckets.store(0, Relaxed);
        stored
    }
}
