//! The counters and gauges of plugins. They have their own values, which [`publish`](super::publish) passes on. A
//! handle of the `metrics` facade would stay silent, because plugins are created before the recorder is installed.

use super::CURRENT;
use super::family::Pruning;
use metrics::{counter, gauge};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering::Relaxed};

/// A name with sorted labels.
type Key = (String, Vec<(String, String)>);
/// The values. Each stays while a plugin has its handle.
type Series<T> = Mutex<(BTreeMap<Key, Arc<T>>, Pruning)>;

static COUNTERS: Series<AtomicU64> = Mutex::new((BTreeMap::new(), Pruning::new()));
static GAUGES: Series<AtomicI64> = Mutex::new((BTreeMap::new(), Pruning::new()));

/// A counter of a plugin, from `Setup::counter`.
#[derive(Clone, Debug)]
pub struct Counter(Arc<AtomicU64>);

impl Counter {
    pub(crate) fn new(name: &str, labels: &[(&str, &str)]) -> Self {
        Self(find(&COUNTERS, name, labels))
    }

    /// Adds to the counter.
    pub fn add(&self, count: u64) {
        self.0.fetch_add(count, Relaxed);
    }
}

/// A gauge of a plugin, from `Setup::gauge`.
#[derive(Clone, Debug)]
pub struct Gauge(Arc<AtomicI64>);

impl Gauge {
    pub(crate) fn new(name: &str, labels: &[(&str, &str)]) -> Self {
        Self(find(&GAUGES, name, labels))
    }

    /// Sets the gauge.
    pub fn set(&self, value: i64) {
        self.0.store(value, Relaxed);
    }

    /// Adds to the gauge, or subtracts from it.
    pub fn add(&self, difference: i64) {
        self.0.fetch_add(difference, Relaxed);
    }
}

fn find<T: Default>(all: &Series<T>, name: &str, labels: &[(&str, &str)]) -> Arc<T> {
    let owned = |(name, value): &(&str, &str)| ((*name).to_owned(), (*value).to_owned());
    let mut labels: Vec<_> = labels.iter().map(owned).collect();
    labels.sort();
    let (all, pruning) = &mut *all.lock();
    pruning.prune(all, is_used);
    all.entry((name.to_owned(), labels)).or_default().clone()
}

fn is_used<T>(value: &mut Arc<T>) -> bool {
    Arc::strong_count(value) > 1
}

fn each_used<T>(all: &Series<T>, each: impl Fn(&Key, &T)) {
    let (all, _) = &mut *all.lock();
    all.retain(|_, value| is_used(value));
    all.iter().for_each(|(key, value)| each(key, value));
}

pub(super) fn publish() {
    each_used(&COUNTERS, |(name, labels), value| {
        counter!(target: CURRENT, name.clone(), labels).absolute(value.load(Relaxed));
    });
    each_used(&GAUGES, |(name, labels), value| {
        gauge!(target: CURRENT, name.clone(), labels).set(value.load(Relaxed) as f64);
    });
}
