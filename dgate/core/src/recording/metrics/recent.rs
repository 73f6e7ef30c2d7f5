//! Per-route request statistics that accumulate until a [`TrafficReader`] drains them. Nothing is
//! recorded without a reader.
//!
//! A [`Tally`](super::Tally) is not suitable for this, because it records neither [faults](Fault)
//! nor the time to response headers, and a reader would also have to visit idle routes. Each thread
//! has its own shard, so locks are rarely contended.

use super::latencies::LatencyCounts;
use super::{CLASSES, Fault, Latencies, Names, class_of};
use crate::error::ErrorKind;
use crate::sharing::gateway_local::GatewayLocal;
use http::StatusCode;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::{Duration, Instant};

/// Process-wide: the readers of all gateways. A response that has no route yet checks it before it
/// reads the clock.
static ALL_READERS: AtomicUsize = AtomicUsize::new(0);
static RECENT: GatewayLocal<RecentTraffic> = GatewayLocal::new(|| RecentTraffic {
    readers: AtomicUsize::new(0),
    upstream_errors: [const { Mutex::new(BTreeMap::new()) }; SHARDS],
    shards: [const { Shard(Mutex::new(BTreeMap::new())) }; SHARDS],
});

/// Threads share shards only if there are more threads than this.
const SHARDS: usize = 128;

/// One gateway's statistics since they were last read.
pub(super) struct RecentTraffic {
    readers: AtomicUsize,
    /// Each thread's failed attempts, by namespace.
    upstream_errors: [Mutex<BTreeMap<Arc<str>, u64>>; SHARDS],
    shards: [Shard; SHARDS],
}

/// One thread's statistics, indexed by route ID. A route has an item for each service that it used.
#[repr(align(128))]
struct Shard(Mutex<BTreeMap<u64, Vec<RouteTraffic>>>);

/// The statistics for one route and service within a shard.
#[derive(Default)]
struct RouteTraffic {
    /// The namespace, the route and the service.
    names: Names,
    /// `traffic.latency` stays empty until `finish` fills it from `latencies`.
    traffic: TrafficStats,
    latencies: LatencyCounts,
}

impl RouteTraffic {
    #[inline]
    fn count(&mut self, status: StatusCode, error: Option<ErrorKind>, latency: Duration) {
        self.traffic.classes[class_of(status)] += 1;
        match Fault::from_outcome(status, error, false) {
            None => self.latencies.record(latency),
            Some(Fault::ClientError) => self.traffic.client_errors += 1,
            Some(Fault::Error | Fault::ModuleLimit) => self.count_error(status, error),
        }
    }

    #[cold]
    fn count_error(&mut self, status: StatusCode, error: Option<ErrorKind>) {
        let cause = match error {
            Some(kind) => ErrorCause::Error {
                code: kind.code(),
                title: kind.title(),
            },
            None => ErrorCause::Status(status.as_u16()),
        };
        self.traffic.errors += 1;
        *self.traffic.causes.entry(cause).or_default() += 1;
    }

    fn finish(mut self) -> (Names, TrafficStats) {
        self.traffic.latency = self.latencies.into();
        (self.names, self.traffic)
    }
}

/// Why a request counts as an error.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ErrorCause {
    /// The gateway has reported an error, possibly after the response headers.
    Error {
        /// The [`ErrorKind::code`].
        code: &'static str,
        /// The [`ErrorKind::title`].
        title: &'static str,
    },
    /// An upstream, a plugin or a module has responded with this status.
    Status(u16),
}

impl std::fmt::Display for ErrorCause {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Error { code, title } => write!(f, "{title} (`{code}`)"),
            Self::Status(status) => write!(f, "status {status}"),
        }
    }
}

/// Aggregated statistics for a set of requests.
#[derive(Debug, Default)]
pub struct TrafficStats {
    /// Request counts by the first digit of the status.
    pub classes: [u64; CLASSES.len()],
    /// The number of requests with a [`Fault::Error`].
    pub errors: u64,
    /// The number of those requests for each cause. Empty for modules.
    pub causes: BTreeMap<ErrorCause, u64>,
    /// The number of requests with a [`Fault::ClientError`].
    pub client_errors: u64,
    /// The time to response headers, for requests that did not fail.
    pub latency: Latencies,
    /// The CPU time in nanoseconds. Only modules record it.
    pub cpu_nanos: u64,
}

impl TrafficStats {
    /// The number of requests.
    pub fn requests(&self) -> u64 {
        self.classes.iter().sum()
    }

    /// Merges another set of statistics into this one.
    pub fn add(&mut self, other: &Self) {
        for (sum, part) in self.classes.iter_mut().zip(other.classes) {
            *sum += part;
        }
        self.errors += other.errors;
        for (cause, count) in &other.causes {
            *self.causes.entry(*cause).or_default() += count;
        }
        self.client_errors += other.client_errors;
        self.latency.add(&other.latency);
        self.cpu_nanos += other.cpu_nanos;
    }
}

/// Enables and reads recent request statistics. Reading consumes the data, so a gateway should have
/// only one reader.
pub struct TrafficReader(Vec<Arc<RecentTraffic>>);

impl TrafficReader {
    /// Starts counting the requests that the current gateway reports.
    pub fn start() -> Self {
        ALL_READERS.fetch_add(1, Relaxed);
        let sources = RECENT.visible();
        for source in &sources {
            source.readers.fetch_add(1, Relaxed);
        }
        Self(sources)
    }

    /// Drains the statistics recorded since the last call, by namespace, route and service. A route
    /// may appear several times, and unrouted requests have empty names.
    pub fn requests(&self) -> impl Iterator<Item = (Names, TrafficStats)> {
        let routes = self.0.iter().flat_map(|source| source.take_routes());
        routes.map(RouteTraffic::finish)
    }

    /// Drains the number of attempts that have failed since the last call, by namespace. A
    /// namespace may appear several times.
    pub fn upstream_errors(&self) -> impl Iterator<Item = (Arc<str>, u64)> {
        self.0
            .iter()
            .flat_map(|source| source.take_upstream_errors())
    }
}

impl Drop for TrafficReader {
    fn drop(&mut self) {
        ALL_READERS.fetch_sub(1, Relaxed);
        for source in &self.0 {
            if source.readers.fetch_sub(1, Relaxed) == 1 {
                source.take_routes().for_each(drop);
                source.take_upstream_errors().for_each(drop);
            }
        }
    }
}

/// Timing that is captured with the response headers, because it is no longer available when the
/// exchange ends.
#[derive(Clone, Copy, Default)]
pub(crate) struct HeadTiming {
    /// The time to response headers, if a body follows.
    latency: Option<Duration>,
}

/// The time to response headers and the total duration of an exchange.
pub(crate) struct ResponseTiming {
    head: HeadTiming,
    pub(super) total: Duration,
}

impl HeadTiming {
    /// Measures the time to response headers for a request that arrived at `started`.
    #[inline]
    pub(crate) fn from_response(
        response: &http::Response<impl http_body::Body>,
        started: Instant,
    ) -> Self {
        let needs_latency = ALL_READERS.load(Relaxed) != 0 && !response.body().is_end_stream();
        Self {
            latency: needs_latency.then(|| started.elapsed()),
        }
    }

    #[inline]
    pub(crate) fn until(self, total: Duration) -> ResponseTiming {
        ResponseTiming { head: self, total }
    }
}

impl From<Duration> for ResponseTiming {
    fn from(total: Duration) -> Self {
        HeadTiming::default().until(total)
    }
}

impl RecentTraffic {
    pub(super) fn of_current_gateway() -> Arc<Self> {
        RECENT.get()
    }

    #[inline]
    fn has_reader(&self) -> bool {
        self.readers.load(Relaxed) != 0
    }

    fn take_routes(&self) -> impl Iterator<Item = RouteTraffic> {
        let shards = self.shards.iter();
        shards.flat_map(|shard| std::mem::take(&mut *shard.0.lock()).into_values().flatten())
    }

    fn take_upstream_errors(&self) -> impl Iterator<Item = (Arc<str>, u64)> {
        let shards = self.upstream_errors.iter();
        shards.flat_map(|shard| std::mem::take(&mut *shard.lock()))
    }

    /// Records a finished request for the route with this ID.
    #[inline]
    pub(super) fn record(
        &self,
        (id, names): (u64, &Names),
        service: &Arc<str>,
        status: StatusCode,
        error: Option<ErrorKind>,
        timing: &ResponseTiming,
    ) {
        if !self.has_reader() {
            return;
        }
        // If the client disconnects during the body, classify the request by the status already sent.
        let closed = ErrorKind::ClientClosed;
        let error = error.filter(|kind| *kind != closed || status == closed.status());
        let latency = timing.head.latency.unwrap_or(timing.total);
        let mut shard = self.shards[super::thread() % SHARDS].0.lock();
        let services = shard.entry(id).or_default();
        let route = match services.iter_mut().find(|route| route.names[2] == *service) {
            Some(route) => route,
            None => add_service(services, names, service),
        };
        route.count(status, error, latency);
    }
}

#[cold]
fn add_service<'s>(
    services: &'s mut Vec<RouteTraffic>,
    [namespace, route, _]: &Names,
    service: &Arc<str>,
) -> &'s mut RouteTraffic {
    let index = services.len();
    // Most routes use one service.
    services.reserve_exact(1);
    services.push(RouteTraffic {
        names: [namespace.clone(), route.clone(), service.clone()],
        ..RouteTraffic::default()
    });
    &mut services[index]
}

#[cold]
pub(super) fn upstream_error(namespace: &Arc<str>) {
    RECENT.read(|recent| {
        if recent.has_reader() {
            let mut shard = recent.upstream_errors[super::thread() % SHARDS].lock();
            *shard.entry(namespace.clone()).or_default() += 1;
        }
    });
}
