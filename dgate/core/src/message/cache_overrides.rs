//! The headers that CDNs and nginx prefer to `Cache-Control`.

use http::{HeaderMap, HeaderName};

/// Removes them.
pub(crate) fn remove(headers: &mut HeaderMap) {
    let overrides = |name: &&HeaderName| {
        let name = name.as_str();
        name.ends_with("-cache-control")
            || matches!(
                name,
                "surrogate-control" | "edge-control" | "x-accel-expires"
            )
    };
    let names: Vec<_> = headers.keys().filter(overrides).cloned().collect();
    for name in names {
        headers.remove(name);
    }
}
