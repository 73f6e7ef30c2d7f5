//! A `metrics::Recorder` that stores the current value of each series.
//!
//! The standard Prometheus exporter is not used because it cannot remove a deleted resource's
//! series and does not support exemplars.

use super::catalog::{self, Retention};
use dgate_core::internal::metrics::{EXPORTED_DURATION, MAX_BOUNDS, requested_bounds};
use dgate_core::metrics::{BUCKETS, CURRENT, FUNCTION_PREFIX, GONE};
use metrics::{Counter, Gauge, Histogram, HistogramFn, Key, KeyName, Metadata, SharedString, Unit};
use parking_lot::{Mutex, RwLock};
use std::borrow::Cow;
use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};

const SHARDS: usize = 16;
/// The number of per-thread counter sets in a histogram. Additional threads share them.
const THREAD_SLOTS: usize = 8;

#[derive(Default)]
pub(crate) struct Recorder {
    shards: [RwLock<HashMap<Key, Series>>; SHARDS],
    /// Help strings registered by the application and plugins.
    help: Mutex<HashMap<KeyName, SharedString>>,
}

struct Series {
    value: Value,
    retention: Retention,
    /// Whether the series was updated since the last scrape.
    is_fresh: AtomicBool,
}

#[derive(Clone)]
pub(crate) enum Value {
    Counter(Arc<AtomicU64>),
    /// The bits of an `f64`.
    Gauge(Arc<AtomicU64>),
    Histogram(Arc<Buckets>),
}

impl Value {
    /// Returns the sum of two counters or histograms, and otherwise this value.
    pub(super) fn plus(&self, other: &Self) -> Self {
        match (self, other) {
            (Self::Counter(first), Self::Counter(second)) => {
                let sum = first.load(Relaxed).wrapping_add(second.load(Relaxed));
                Self::Counter(Arc::new(sum.into()))
            }
            (Self::Histogram(first), Self::Histogram(second)) if first.bounds == second.bounds => {
                Self::Histogram(Arc::new(first.plus(second)))
            }
            _ => self.clone(),
        }
    }

    fn has_handle(&self) -> bool {
        match self {
            Self::Counter(value) | Self::Gauge(value) => Arc::strong_count(value) > 1,
            Self::Histogram(value) => Arc::strong_count(value) > 1,
        }
    }
}

impl Recorder {
    fn shard(&self, key: &Key) -> &RwLock<HashMap<Key, Series>> {
        &self.shards[key.get_hash() as usize % SHARDS]
    }

    /// Removes a histogram whose bounds differ, because its counts cannot be converted.
    fn remove_if_bounds_differ(&self, key: &Key, bounds: &[f64]) {
        let mut shard = self.shard(key).write();
        let value = shard.get(key).map(|series| &series.value);
        if matches!(value, Some(Value::Histogram(buckets)) if buckets.bounds() != bounds) {
            shard.remove(key);
        }
    }

    fn get_or_create(
        &self,
        key: &Key,
        metadata: &Metadata<'_>,
        make: impl FnOnce() -> Value,
    ) -> Value {
        let shard = self.shard(key);
        let touch = |series: &Series| {
            series.is_fresh.store(true, Relaxed);
            series.value.clone()
        };
        if let Some(known) = shard.read().get(key) {
            return touch(known);
        }
        let retention = match metadata.target() {
            CURRENT => Retention::Scrape,
            _ if key.name() == EXPORTED_DURATION => Retention::Resource,
            _ if key.name().starts_with(FUNCTION_PREFIX) => Retention::Resource,
            _ => catalog::find(key.name()).map_or(Retention::Process, |metric| metric.retention),
        };
        let mut shard = shard.write();
        let series = shard.entry(key.clone()).or_insert_with(|| Series {
            value: make(),
            retention,
            is_fresh: AtomicBool::new(true),
        });
        touch(series)
    }

    /// Removes the series of deleted resources.
    pub(crate) fn sweep(&self) {
        self.retain(|series| series.retention != Retention::Resource || series.value.has_handle());
    }

    /// Removes expired series and returns live handles to the rest.
    pub(crate) fn scrape(&self) -> Vec<(Key, Value)> {
        self.sweep();
        self.retain(|series| {
            series.retention != Retention::Scrape || series.is_fresh.swap(false, Relaxed)
        });
        let mut all = Vec::new();
        for shard in &self.shards {
            let shard = shard.read();
            all.extend(
                shard
                    .iter()
                    .map(|(key, series)| (key.clone(), series.value.clone())),
            );
        }
        all
    }

    fn retain(&self, keep: impl Fn(&Series) -> bool) {
        for shard in &self.shards {
            let mut shard = shard.write();
            shard.retain(|_, series| keep(series));
            let capacity = shard.len() * 4;
            shard.shrink_to(capacity);
        }
    }

    pub(crate) fn help(&self, name: &str) -> Option<SharedString> {
        self.help.lock().get(name).cloned()
    }

    fn describe(&self, name: KeyName, help: SharedString) {
        self.help.lock().insert(name, help);
    }
}

/// A series keeps its first type. A handle of another type does nothing.
impl metrics::Recorder for Recorder {
    fn describe_counter(&self, name: KeyName, _: Option<Unit>, help: SharedString) {
        self.describe(name, help);
    }

    fn describe_gauge(&self, name: KeyName, _: Option<Unit>, help: SharedString) {
        self.describe(name, help);
    }

    fn describe_histogram(&self, name: KeyName, _: Option<Unit>, help: SharedString) {
        self.describe(name, help);
    }

    fn register_counter(&self, key: &Key, metadata: &Metadata<'_>) -> Counter {
        match self.get_or_create(key, metadata, || Value::Counter(Arc::default())) {
            Value::Counter(value) => Counter::from_arc(value),
            _ => Counter::noop(),
        }
    }

    fn register_gauge(&self, key: &Key, metadata: &Metadata<'_>) -> Gauge {
        if metadata.target() == GONE {
            return Gauge::noop();
        }
        match self.get_or_create(key, metadata, || Value::Gauge(Arc::default())) {
            Value::Gauge(value) => Gauge::from_arc(value),
            _ => Gauge::noop(),
        }
    }

    fn register_histogram(&self, key: &Key, metadata: &Metadata<'_>) -> Histogram {
        let mut bounds: Cow<'static, [f64]> = Cow::Borrowed(&BUCKETS);
        if let Some(requested) = requested_bounds(metadata) {
            self.remove_if_bounds_differ(key, &requested);
            bounds = Cow::Owned(requested);
        }
        let value = self.get_or_create(key, metadata, || {
            let threads = Default::default();
            Value::Histogram(Arc::new(Buckets { bounds, threads }))
        });
        match value {
            Value::Histogram(value) => Histogram::from_arc(value),
            _ => Histogram::noop(),
        }
    }
}

/// The counts of a histogram.
pub(crate) struct Buckets {
    /// The upper bucket bounds, limited to [`MAX_BOUNDS`] entries.
    bounds: Cow<'static, [f64]>,
    threads: [OnceLock<Box<ThreadCounts>>; THREAD_SLOTS],
}

const _: () = assert!(BUCKETS.len() <= MAX_BOUNDS);

/// One thread's bucket counts, aligned to prevent false sharing.
#[derive(Default)]
#[repr(align(64))]
struct ThreadCounts {
    /// The bits of an `f64`.
    sum: AtomicU64,
    counts: [AtomicU64; MAX_BOUNDS + 1],
}

impl Buckets {
    /// The inclusive upper bounds of all buckets except the last.
    pub(crate) fn bounds(&self) -> &[f64] {
        &self.bounds
    }

    /// Returns a copy with the counts of `other` added. Both must have the same bounds.
    fn plus(&self, other: &Self) -> Self {
        let (counts, sum) = self.read();
        let (other_counts, other_sum) = other.read();
        let mut total = ThreadCounts::default();
        *total.sum.get_mut() = (sum + other_sum).to_bits();
        for (index, count) in counts.iter().enumerate() {
            *total.counts[index].get_mut() = count + other_counts[index];
        }
        let mut threads: [_; THREAD_SLOTS] = Default::default();
        threads[0] = OnceLock::from(Box::new(total));
        Self {
            bounds: self.bounds.clone(),
            threads,
        }
    }

    /// The number of values in each bucket, and the sum of all values.
    pub(crate) fn read(&self) -> (Vec<u64>, f64) {
        let mut counts = vec![0_u64; self.bounds.len() + 1];
        let mut sum = 0.0;
        for thread_counts in self.threads.iter().filter_map(OnceLock::get) {
            sum += f64::from_bits(thread_counts.sum.load(Relaxed));
            for (all, part) in counts.iter_mut().zip(&thread_counts.counts) {
                *all += part.load(Relaxed);
            }
        }
        (counts, sum)
    }
}

impl HistogramFn for Buckets {
    fn record(&self, value: f64) {
        static NEXT: AtomicUsize = AtomicUsize::new(0);
        thread_local! {
            static THREAD_INDEX: usize = NEXT.fetch_add(1, Relaxed);
        }
        let thread_index = THREAD_INDEX
            .try_with(|thread_index| *thread_index)
            .unwrap_or(0);
        let thread_counts = self.threads[thread_index % THREAD_SLOTS].get_or_init(Box::default);
        let bucket = self.bounds.iter().take_while(|le| value > **le).count();
        thread_counts.counts[bucket].fetch_add(1, Relaxed);
        let _ = thread_counts.sum.try_update(Relaxed, Relaxed, |bits| {
            Some((f64::from_bits(bits) + value).to_bits())
        });
    }
}
