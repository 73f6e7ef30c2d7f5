//! Route, endpoint, consumer and plugin metrics, reported through the `metrics` facade. Handles are
//! cached, so recording a request takes only a few atomic operations. They do nothing if no
//! recorder is installed.

pub(crate) mod bounds;
mod consumers;
pub(crate) mod endpoints;
pub(crate) mod exemplars;
pub(crate) mod exported;
pub(crate) mod family;
pub(crate) mod fault;
pub(crate) mod in_flight;
pub(crate) mod latencies;
mod plugins;
pub(crate) mod recent;
mod route_limit;
pub(crate) mod routes;
pub(crate) mod tally;
pub(crate) mod tokens;
pub(crate) mod watch;

pub(crate) use plugins::SeriesClaim;
pub use plugins::{Counter, Gauge};
pub use route_limit::set_max_routes;
pub use routes::RouteMetrics;
#[doc(hidden)]
pub use tally::{Counts, Subject, Tally, since, tallies, tally};
pub(crate) use watch::SrvStatus;
#[doc(hidden)]
pub use watch::{Seen, Watched, watch, watched};

pub(crate) use fault::Fault;
pub(crate) use latencies::Latencies;
pub use tokens::TokenUsage;
pub(crate) use {
    consumers::ConsumerMetrics,
    endpoints::{BreakerMetrics, DnsMetrics, EndpointMetrics, MissingResponse, StreamingGuard},
    exported::{RequestAttributes, exports_durations},
    in_flight::WaitingGuard,
    recent::HeadTiming,
};

/// The labels that identify a measured object: its namespace, its name, and a kind-specific third
/// value, such as an endpoint URL.
pub type Names = [std::sync::Arc<str>; 3];

/// The upper bounds of the duration histogram buckets, in seconds. They range from a cached
/// response on loopback to a long timeout.
// Used by `dgate-js` and `dgate-telemetry`.
#[doc(hidden)]
pub const BUCKETS: [f64; 17] = [
    0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 7.5, 10.0,
    15.0, 30.0,
];

/// The name prefix for metrics that modules create. They are removed with their module.
// Used by `dgate-js` and `dgate-telemetry`.
#[doc(hidden)]
pub const FUNCTION_PREFIX: &str = "dgate_function_";

/// The metadata target for series that are set on every scrape, and removed once they are no longer
/// set.
// Used by `dgate-admin` and `dgate-telemetry`.
#[doc(hidden)]
pub const CURRENT: &str = "dgate::current";

/// The metadata target for the final value of a `CURRENT` series, for recorders that cannot remove
/// series.
// Used by `dgate-telemetry`.
#[doc(hidden)]
pub const GONE: &str = "dgate::gone";

/// The values of the `status` label.
const CLASSES: [&str; 6] = ["other", "1xx", "2xx", "3xx", "4xx", "5xx"];

/// Returns a status code's index in [`CLASSES`].
#[inline]
fn class_of(status: http::StatusCode) -> usize {
    usize::from(status.as_u16() / 100).min(5)
}

/// Returns a unique number for the current thread, used to select a shard and avoid contention.
#[inline]
fn thread() -> usize {
    use std::cell::Cell;
    use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
    static NEXT: AtomicUsize = AtomicUsize::new(1);
    thread_local! {
        /// 0 until a number is assigned.
        static THREAD_NUMBER: Cell<usize> = const { Cell::new(0) };
    }
    #[cold]
    fn assign() -> usize {
        THREAD_NUMBER.set(NEXT.fetch_add(1, Relaxed));
        THREAD_NUMBER.get()
    }
    match THREAD_NUMBER.get() {
        0 => assign(),
        number => number,
    }
}

/// The `reason` label for an upload that was aborted after its response was sent.
pub(crate) const UPLOAD_STALLED: &str = "upload_stalled";

/// Returns the counter of client connections that the gateway closed for `reason`.
pub(crate) fn closed_connections_counter(reason: &'static str) -> metrics::Counter {
    metrics::counter!("dgate_connections_closed_total", "reason" => reason)
}

/// Refreshes the metrics before they are scraped or exported.
///
/// Updates the state gauges `dgate_endpoint_healthy` (1 or 0), `dgate_circuit_breaker_state` (0
/// closed, 1 half-open, 2 open), `dgate_upstream_inflight_requests` and
/// `dgate_upstream_waiting_requests`. Removed objects are reported as healthy, closed and idle.
/// Also updates plugin metrics and initializes error counters to 0.
pub fn publish() {
    // Publish routes before plugins, because this may give routes their own series.
    routes::publish();
    plugins::publish();
    watch::publish();
    endpoints::publish();
    closed_connections_counter(UPLOAD_STALLED).increment(0);
}
