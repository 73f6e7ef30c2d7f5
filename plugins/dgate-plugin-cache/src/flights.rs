//! Request coalescing (single flight). A flight is an upstream fetch in progress, which other
//! requests for the same response wait for.

use crate::vary::{CacheKey, CacheKeyHasher};
use dgate_core::ErrorKind;
use http::StatusCode;
use parking_lot::Mutex;
use quick_cache::UnitWeighter;
use quick_cache::sync::{Cache, DefaultLifecycle};
use std::collections::HashMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;

/// The running flights are spread over this many maps, so that requests seldom wait for the same
/// lock.
const SHARD_COUNT: usize = 32;
/// How long coalescing stays disabled for a key after a response that could not be shared.
const UNSHARED_TTL: Duration = Duration::from_secs(120);

type RunningFlights = HashMap<CacheKey, FlightWaiter, CacheKeyHasher>;

pub(crate) struct Flights {
    running: [Mutex<RunningFlights>; SHARD_COUNT],
    /// The time at which coalescing resumes for each key.
    unshared_until: Cache<CacheKey, Instant, UnitWeighter, CacheKeyHasher>,
}

/// A request's role in the flight for its key.
pub(crate) enum FlightRole {
    /// The first request, which fetches from the upstream.
    Leader(Flight),
    /// A later request, which waits for the leader.
    Follower(FlightWaiter),
}

/// A request to the upstream, for which others can wait. Dropping it wakes them.
pub(crate) struct Flight {
    flights: Arc<Flights>,
    key: CacheKey,
    failure: watch::Sender<Option<FailedRequest>>,
}

impl Flight {
    /// Releases all followers to fetch from the upstream concurrently.
    pub(crate) fn end_unshared(self) {
        self.flights.set_shared(self.key, false);
    }

    /// Records a failure. Followers still wait for the flight to end, because the error page may be
    /// cached.
    pub(crate) fn fail(&self, failure: FailedRequest) {
        self.failure.send_replace(Some(failure));
    }
}

/// Lets a request wait for the end of a flight.
#[derive(Clone)]
pub(crate) struct FlightWaiter(watch::Receiver<Option<FailedRequest>>);

impl FlightWaiter {
    /// Waits for the flight to end. Returns `None` if it succeeded or the leader was cancelled.
    pub(crate) async fn failure(mut self) -> Option<FailedRequest> {
        while self.0.changed().await.is_ok() {}
        *self.0.borrow()
    }
}

/// A leader's failed request.
#[derive(Clone, Copy)]
pub(crate) struct FailedRequest {
    pub(crate) failure: Failure,
    /// A hash of the request's credentials and custom headers, if known.
    pub(crate) user: Option<CacheKey>,
}

/// The reason a fetch failed. Displays as a `Cache-Status` parameter.
#[derive(Clone, Copy)]
pub(crate) enum Failure {
    Status(StatusCode),
    Error(ErrorKind),
    /// The request cannot wait any longer for a flight.
    WaitedTooLong,
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Status(status) => write!(f, "fwd-status={}", status.as_u16()),
            Self::Error(kind) => write!(f, "detail={}", kind.code()),
            Self::WaitedTooLong => Self::Error(ErrorKind::UpstreamTimeout).fmt(f),
        }
    }
}

impl Flights {
    /// Creates a tracker that can disable coalescing for up to `max_unshared_keys` keys.
    pub(crate) fn new(max_unshared_keys: usize) -> Self {
        Self {
            running: Default::default(),
            unshared_until: Cache::with(
                max_unshared_keys,
                max_unshared_keys as u64,
                UnitWeighter,
                CacheKeyHasher::default(),
                DefaultLifecycle::default(),
            ),
        }
    }

    fn shard_for(&self, key: CacheKey) -> &Mutex<RunningFlights> {
        // The map itself uses the lower half of the key.
        &self.running[(key >> 64) as usize % SHARD_COUNT]
    }

    /// Starts a flight for the key, unless one is running.
    pub(crate) fn start_or_join(self: &Arc<Self>, key: CacheKey) -> FlightRole {
        let mut running = self.shard_for(key).lock();
        if let Some(waiter) = running.get(&key) {
            return FlightRole::Follower(waiter.clone());
        }
        let (failure, receiver) = watch::channel(None);
        running.insert(key, FlightWaiter(receiver));
        FlightRole::Leader(Flight {
            flights: self.clone(),
            key,
            failure,
        })
    }

    pub(crate) fn is_unshared(&self, key: CacheKey) -> bool {
        self.unshared_until
            .get(&key)
            .is_some_and(|until| Instant::now() < until)
    }

    /// Records whether the latest response for a key could be shared with other requests.
    pub(crate) fn set_shared(&self, key: CacheKey, is_shared: bool) {
        if is_shared {
            self.unshared_until.remove(&key);
        } else {
            self.unshared_until
                .insert(key, Instant::now() + UNSHARED_TTL);
        }
    }
}

impl Drop for Flight {
    fn drop(&mut self) {
        self.flights.shard_for(self.key).lock().remove(&self.key);
    }
}
