//! Histograms with custom bucket bounds. The `metrics` facade has no parameter for bounds, so they
//! reach DGate's recorder in the metadata's target. Other recorders use their own buckets.

use metrics::{Histogram, Key, Level, Metadata};

/// The maximum number of bounds, excluding `+Inf`.
pub const MAX_BOUNDS: usize = 20;

const TARGET_PREFIX: &str = "dgate::bounds=";

/// Registers a histogram with ascending upper bounds. An existing series with other bounds
/// restarts.
pub fn histogram_with_bounds(key: &Key, bounds: &[f64]) -> Histogram {
    let bounds: Vec<String> = bounds.iter().map(f64::to_string).collect();
    let target = format!("{TARGET_PREFIX}{}", bounds.join(","));
    let metadata = Metadata::new(&target, Level::INFO, None);
    metrics::with_recorder(|recorder| recorder.register_histogram(key, &metadata))
}

/// The bounds that were passed to [`histogram_with_bounds`], or `None` for any other metric.
pub fn requested_bounds(metadata: &Metadata<'_>) -> Option<Vec<f64>> {
    let list = metadata.target().strip_prefix(TARGET_PREFIX)?;
    let bounds = list.split(',').take(MAX_BOUNDS);
    bounds.map(|bound| bound.parse().ok()).collect()
}
