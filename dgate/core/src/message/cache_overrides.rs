//! Response headers that override `Cache-Control` in CDNs and nginx, such as `Surrogate-Control`.

use http::{HeaderMap, HeaderName};

/// Removes all overriding headers, so that downstream caches obey `Cache-Control`.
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
