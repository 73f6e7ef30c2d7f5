//! The counters, gauges and histograms that a module creates with `dgate/metrics`. All engines and
//! versions of the module share them.

use super::revertible::{Revertible, RolloutResults};
use dgate_core::internal::gateway::Owner;
use dgate_core::internal::metrics::histogram_with_bounds;
use dgate_core::metrics::FUNCTION_PREFIX;
use metrics::{Counter, Gauge, Histogram, Key, Label, counter, gauge};
use parking_lot::{Mutex, RwLock};
use std::collections::{BTreeMap, HashMap};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

/// Maximum number of series of one module.
const MAX_SERIES: usize = 1000;

/// A custom metric with its label values.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct CustomSeries {
    pub(crate) kind: MetricKind,
    /// The name that the module chose, without the prefix and suffix added on export.
    pub(crate) name: String,
    pub(crate) labels: BTreeMap<String, String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, serde::Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum MetricKind {
    Counter,
    Gauge,
    Histogram,
}

/// One call of a `dgate/metrics` function.
#[derive(Clone, Copy, Debug)]
pub enum Measurement<'a> {
    /// Adds to a counter.
    Count(u64),
    /// Replaces a gauge's value.
    SetGauge(f64),
    /// Adds to a gauge.
    AdjustGauge(f64),
    /// Records a value in a histogram.
    Observe { value: f64, bounds: &'a [f64] },
}

impl Measurement<'_> {
    pub(crate) fn kind(self) -> MetricKind {
        match self {
            Self::Count(_) => MetricKind::Counter,
            Self::SetGauge(_) | Self::AdjustGauge(_) => MetricKind::Gauge,
            Self::Observe { .. } => MetricKind::Histogram,
        }
    }
}

/// The version of a module that makes a measurement.
#[derive(Clone, Copy)]
pub(crate) struct MeasurementSource {
    pub(crate) revision: u64,
    /// Set for a rollout's candidate.
    pub(crate) rollout: Option<u64>,
}

/// The result of [`CustomMetrics::record`].
pub(crate) struct Recording {
    pub(crate) is_dropped: bool,
    /// A message for the module's log. Each problem is reported once.
    pub(crate) warning: Option<String>,
}

/// The custom metrics of one module.
#[derive(Default)]
pub(crate) struct CustomMetrics {
    registry: RwLock<Registry>,
    has_overflowed: AtomicBool,
}

#[derive(Default)]
struct Registry {
    handles: HashMap<CustomSeries, Handle>,
    /// Bucket bounds by histogram name. All series of a histogram share them, because series with
    /// different buckets cannot be aggregated.
    layouts: HashMap<String, BucketLayout>,
}

struct BucketLayout {
    bounds: Vec<f64>,
    /// The module revision that chose the bounds. Only a later revision replaces them, so the two
    /// versions in a rollout do not keep restarting the histogram.
    revision: u64,
    has_warned: AtomicBool,
}

enum Handle {
    Counter(Counter),
    Gauge(Gauge, Mutex<Revertible<f64>>),
    Histogram(Histogram),
    /// For a module whose metrics are not exported.
    Disabled,
}

impl CustomMetrics {
    /// Records a measurement, registering the series on first use. `module_labels` returns `None`
    /// if the module's metrics are not exported.
    pub(super) fn record(
        &self,
        series: &CustomSeries,
        measurement: Measurement<'_>,
        source: MeasurementSource,
        owner: &Owner,
        module_labels: impl FnOnce() -> Option<Vec<Label>>,
    ) -> Recording {
        let revision = source.revision;
        let registry = self.registry.read();
        if !registry.is_outdated(series, measurement, revision)
            && let Some(recording) = self.record_or_drop(&registry, series, measurement, source)
        {
            return recording;
        }
        drop(registry);

        let mut registry = self.registry.write();
        if registry.is_outdated(series, measurement, revision) {
            registry.remove_histogram(&series.name);
        }
        if let Some(recording) = self.record_or_drop(&registry, series, measurement, source) {
            return recording;
        }
        let handle =
            owner.run(|| registry.register(series, measurement, revision, module_labels()));
        let recording = registry.apply(&handle, series, measurement, source);
        registry.handles.insert(series.clone(), handle);
        recording
    }

    /// Reverts or removes the gauges that a discarded candidate has written.
    pub(super) fn settle(&self, results: RolloutResults<'_>) {
        self.registry.write().handles.retain(|_, handle| {
            let Handle::Gauge(gauge, written) = handle else {
                return true;
            };
            let written = written.get_mut();
            written.settle(results);
            written.get().inspect(|value| gauge.set(**value)).is_some()
        });
    }

    /// Returns `None` if the series must be registered first.
    fn record_or_drop(
        &self,
        registry: &Registry,
        series: &CustomSeries,
        measurement: Measurement<'_>,
        source: MeasurementSource,
    ) -> Option<Recording> {
        if let Some(handle) = registry.handles.get(series) {
            return Some(registry.apply(handle, series, measurement, source));
        }
        if registry.handles.len() < MAX_SERIES {
            return None;
        }
        let is_first = !self.has_overflowed.swap(true, Relaxed);
        let warning = is_first.then(|| {
            format!(
                "the module has {MAX_SERIES} series, so new series for `{}` and other metrics are dropped: use labels with fewer values",
                series.name
            )
        });
        Some(Recording {
            is_dropped: true,
            warning,
        })
    }
}

impl Registry {
    /// The histogram's current layout, if the measurement asks for other bounds.
    fn conflicting_layout(
        &self,
        series: &CustomSeries,
        measurement: Measurement<'_>,
    ) -> Option<&BucketLayout> {
        let Measurement::Observe { bounds, .. } = measurement else {
            return None;
        };
        let layout = self.layouts.get(&series.name)?;
        (layout.bounds != bounds).then_some(layout)
    }

    fn is_outdated(
        &self,
        series: &CustomSeries,
        measurement: Measurement<'_>,
        revision: u64,
    ) -> bool {
        self.conflicting_layout(series, measurement)
            .is_some_and(|layout| layout.revision < revision)
    }

    fn remove_histogram(&mut self, name: &str) {
        self.layouts.remove(name);
        self.handles
            .retain(|series, _| series.kind != MetricKind::Histogram || series.name != name);
    }

    /// Registers a series under a name that encodes its kind (`_total`, `current_` or `observed_`).
    /// Prometheus allows only one type per name, so one tenant's gauge could otherwise conflict
    /// with another tenant's histogram.
    fn register(
        &mut self,
        series: &CustomSeries,
        measurement: Measurement<'_>,
        revision: u64,
        module_labels: Option<Vec<Label>>,
    ) -> Handle {
        let Some(mut labels) = module_labels else {
            return Handle::Disabled;
        };
        for (name, value) in &series.labels {
            labels.push(Label::new(name.clone(), value.clone()));
        }
        let name = &series.name;
        match measurement {
            Measurement::Count(_) => {
                Handle::Counter(counter!(format!("{FUNCTION_PREFIX}{name}_total"), labels))
            }
            Measurement::SetGauge(_) | Measurement::AdjustGauge(_) => {
                let gauge = gauge!(format!("{FUNCTION_PREFIX}current_{name}"), labels);
                Handle::Gauge(gauge, Mutex::default())
            }
            Measurement::Observe { bounds, .. } => {
                let entry = self.layouts.entry(name.clone());
                let layout = entry.or_insert_with(|| BucketLayout {
                    bounds: bounds.to_vec(),
                    revision,
                    has_warned: AtomicBool::new(false),
                });
                let key = Key::from_parts(format!("{FUNCTION_PREFIX}observed_{name}"), labels);
                Handle::Histogram(histogram_with_bounds(&key, &layout.bounds))
            }
        }
    }

    fn apply(
        &self,
        handle: &Handle,
        series: &CustomSeries,
        measurement: Measurement<'_>,
        source: MeasurementSource,
    ) -> Recording {
        match (handle, measurement) {
            (Handle::Counter(counter), Measurement::Count(by)) => counter.increment(by),
            (Handle::Gauge(gauge, written), Measurement::SetGauge(value)) => {
                let mut written = written.lock();
                written.set(Some(value), source.rollout);
                gauge.set(value);
            }
            (Handle::Gauge(gauge, written), Measurement::AdjustGauge(by)) => {
                let mut written = written.lock();
                written.adjust(by, source.rollout);
                gauge.increment(by);
            }
            (Handle::Histogram(histogram), Measurement::Observe { value, .. }) => {
                histogram.record(value)
            }
            _ => {}
        }
        let mut warning = None;
        if let Some(layout) = self.conflicting_layout(series, measurement)
            && layout.revision == source.revision
            && !layout.has_warned.swap(true, Relaxed)
        {
            warning = Some(format!(
                "`{}` keeps the buckets {:?} until the module changes: pass the same buckets in every call, or use another name",
                series.name, layout.bounds
            ));
        }
        Recording {
            is_dropped: false,
            warning,
        }
    }
}
