//! Counts the requests in flight at an endpoint, for `dgate status` and `dgate drain`.
//!
//! An attempt is *waiting* until its response head arrives. It is then *streaming* while its
//! response body, tunnel or TCP stream remains open. Every attempt updates the waiting count, so
//! that count is sharded by thread to avoid contention.

use super::Names;
use parking_lot::Mutex;
use std::sync::atomic::Ordering::{Acquire, Relaxed};
use std::sync::atomic::{AtomicBool, AtomicU64, fence};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

const SHARDS: usize = 8;

/// An empty value whose `Arc` reference count serves as the counter. It is aligned to a cache line
/// to avoid false sharing.
#[derive(Default)]
#[repr(align(64))]
struct Shard;

/// Counts an attempt as waiting until it is dropped.
pub(crate) struct WaitingGuard {
    _shard: Arc<Shard>,
}

#[derive(Default)]
pub(crate) struct InFlight {
    waiting: [OnceLock<Arc<Shard>>; SHARDS],
    pub(super) streaming: AtomicU64,
    /// Whether a response head has arrived since the last sample.
    has_responded: AtomicBool,
    /// The first of the consecutive samples that found waiting attempts and no new response.
    silent_since: Mutex<Option<Instant>>,
}

/// The requests in flight at one endpoint.
pub struct EndpointLoad {
    /// The namespace, the service and the endpoint's label.
    pub names: Names,
    /// The normalized service URL that the endpoint was resolved from. `None` for a hook's target.
    pub url: Option<String>,
    /// All requests in flight, including WebSockets and TCP streams.
    pub requests: u64,
    /// The requests that have no response head yet.
    pub waiting: u64,
    /// A lower bound on how long requests have been waiting without any response arriving.
    pub silent_for: Duration,
}

impl InFlight {
    #[inline]
    pub(crate) fn begin(&self) -> WaitingGuard {
        let shard = self.waiting[super::thread() % SHARDS].get_or_init(Arc::default);
        WaitingGuard {
            _shard: shard.clone(),
        }
    }

    #[inline]
    pub(super) fn mark_responded(&self) {
        if !self.has_responded.load(Relaxed) {
            self.has_responded.store(true, Relaxed);
        }
    }

    fn waiting(&self) -> u64 {
        let shards = self.waiting.iter().filter_map(OnceLock::get);
        shards
            .map(|shard| Arc::strong_count(shard) as u64 - 1)
            .sum()
    }

    /// Returns the number of requests in flight.
    pub(crate) fn count(&self) -> u64 {
        let waiting = self.waiting();
        // Read `waiting` before `streaming`. An attempt increments `streaming` before it stops
        // waiting, so one that is in transition may be counted twice but is never missed.
        fence(Acquire);
        waiting + self.streaming.load(Relaxed)
    }

    /// Returns the current load, or `None` if the endpoint is idle.
    pub(super) fn sample(&self, names: &Names, url: Option<&String>) -> Option<EndpointLoad> {
        let requests = self.count();
        let waiting = self.waiting().min(requests);
        let mut silent_since = self.silent_since.lock();
        if self.has_responded.swap(false, Relaxed) || waiting == 0 {
            *silent_since = None;
        }
        if waiting > 0 && silent_since.is_none() {
            *silent_since = Some(Instant::now());
        }
        (requests > 0).then(|| EndpointLoad {
            names: names.clone(),
            url: url.cloned(),
            requests,
            waiting,
            silent_for: silent_since.map_or(Duration::ZERO, |since| since.elapsed()),
        })
    }
}
