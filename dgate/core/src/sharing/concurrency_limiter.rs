//! The concurrency limiter behind `max_inflight` and the `concurrency-limit` plugin. Each request
//! acquires a slot or waits in a queue. A [`ConcurrencyLimiter`] is the pool of slots, a [`Permit`]
//! holds one slot, and an [`Allowance`] holds the configured limits.
//!
//! During a rollout, the live and candidate versions share the slots. Each version stays within its
//! own limit, and their total stays within the higher limit. Some slots are reserved for the live
//! version in case the candidate's requests hang. A plain semaphore cannot express these rules.

use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::oneshot;

/// The concurrency and queue limits for one version of the configuration.
#[doc(alias = "ConcurrencyLimit")]
#[derive(Clone, Debug)]
pub struct Allowance {
    limits: AdmissionLimits,
    /// Dropped with this version, so that a candidate can detect when the version is gone.
    liveness_token: Arc<()>,
    candidate: Option<Candidate>,
}

/// The reduced limit for a rollout candidate, which applies while the live version exists.
#[derive(Clone, Debug)]
struct Candidate {
    /// A weak reference to the live version's `liveness_token`.
    live: Weak<()>,
    /// Replaces [`AdmissionLimits::max_in_flight`].
    usable: u32,
}

/// The effective concurrency and queue limits for one request.
#[derive(Clone, Copy, Debug)]
pub struct AdmissionLimits {
    limit: u32,
    /// `limit` minus the slots reserved for the live version.
    usable: u32,
    queue: u32,
    timeout: Duration,
    /// 0 or 1. The live and candidate versions use different indexes.
    version: usize,
}

impl Allowance {
    /// Allows `limit` concurrent requests, plus `queue` requests that wait for at most `timeout`.
    pub fn new(limit: u32, queue: u32, timeout: Duration) -> Self {
        Self {
            limits: AdmissionLimits {
                limit,
                usable: limit,
                queue,
                timeout,
                version: 0,
            },
            liveness_token: Arc::default(),
            candidate: None,
        }
    }

    /// Makes this allowance a rollout candidate that shares slots with `live`. A quarter of the
    /// slots are reserved for the live version, up to its own limit, but at least one slot remains
    /// for the candidate.
    #[must_use]
    pub fn sharing_with(mut self, live: &Self) -> Self {
        let candidate_limit = self.limits.limit;
        let live_limit = live.limits.limit;
        let total = candidate_limit.max(live_limit);
        let reserved = total
            .div_ceil(4)
            .min(live_limit)
            .min(total.saturating_sub(1));
        self.limits.version = 1 - live.limits.version;
        self.candidate = Some(Candidate {
            live: Arc::downgrade(&live.liveness_token),
            usable: candidate_limit.min(total - reserved),
        });
        self
    }

    /// Returns the limits that apply to a request. Slots are reserved for the live version only
    /// while requests belong to a rollout candidate, because a long request can keep the old
    /// version alive after the rollout ends.
    pub fn limits_for(&self, is_candidate: impl FnOnce() -> bool) -> AdmissionLimits {
        let mut limits = self.limits;
        if let Some(candidate) = &self.candidate
            && candidate.live.strong_count() > 0
            && is_candidate()
        {
            limits.usable = candidate.usable;
        }
        limits
    }
}

impl AdmissionLimits {
    /// Returns the maximum number of concurrent requests for this configuration version.
    pub fn max_in_flight(self) -> u32 {
        self.usable
    }
}

/// A pool of concurrency slots, shared by all versions of a limit.
#[derive(Debug, Default)]
pub struct ConcurrencyLimiter(Mutex<Occupancy>);

// Applications may rely on these auto traits for the public types that contain a limiter.
impl std::panic::UnwindSafe for ConcurrencyLimiter {}
impl std::panic::RefUnwindSafe for ConcurrencyLimiter {}

#[derive(Debug, Default)]
struct Occupancy {
    versions: [VersionState; 2],
    next_ticket: u64,
}

/// The in-flight and queued requests of one version.
#[derive(Debug, Default)]
struct VersionState {
    taken: u32,
    /// The limit that applied to the most recently admitted request.
    limit: u32,
    /// Keyed by ticket number, and thus in arrival order.
    waiting: BTreeMap<u64, Waiter>,
}

#[derive(Debug)]
struct Waiter {
    limits: AdmissionLimits,
    /// Notifies the request that it has been granted a slot.
    sender: oneshot::Sender<()>,
}

/// A concurrency slot, released when dropped.
#[derive(Debug)]
pub struct Permit {
    limiter: Arc<ConcurrencyLimiter>,
    version: usize,
    /// Set from when the request is queued until it receives the notification of its slot.
    ticket: Option<u64>,
}

impl ConcurrencyLimiter {
    /// Number of requests in flight.
    pub fn in_flight(&self) -> usize {
        self.0.lock().in_flight() as usize
    }

    /// Number of waiting requests.
    pub fn waiting(&self) -> usize {
        self.0.lock().waiting()
    }

    /// Returns whether a request could acquire a slot without waiting.
    pub fn has_capacity(&self, limits: AdmissionLimits) -> bool {
        self.0.lock().can_admit(limits)
    }

    /// Waits for a free slot, in arrival order. Returns `None` if the queue is full or the wait
    /// times out.
    pub async fn acquire(self: &Arc<Self>, limits: AdmissionLimits) -> Option<Permit> {
        let version = limits.version;
        let permit = |ticket| Permit {
            limiter: self.clone(),
            version,
            ticket,
        };
        let (mut permit, granted) = {
            let mut state = self.0.lock();
            if state.can_admit(limits) {
                state.take(limits);
                return Some(permit(None));
            }
            if state.versions[version].waiting.len() >= limits.queue as usize {
                return None;
            }
            let (sender, granted) = oneshot::channel();
            let ticket = state.next_ticket;
            state.next_ticket += 1;
            let waiting = &mut state.versions[version].waiting;
            waiting.insert(ticket, Waiter { limits, sender });
            (permit(Some(ticket)), granted)
        };
        let granted = tokio::time::timeout(limits.timeout, granted).await;
        granted.ok()?.ok()?;
        permit.ticket = None;
        Some(permit)
    }
}

impl Occupancy {
    fn in_flight(&self) -> u64 {
        self.versions
            .iter()
            .map(|version| u64::from(version.taken))
            .sum()
    }

    fn waiting(&self) -> usize {
        self.versions
            .iter()
            .map(|version| version.waiting.len())
            .sum()
    }

    fn can_admit(&self, limits: AdmissionLimits) -> bool {
        let total_limit = limits.limit.max(self.versions[1 - limits.version].limit);
        self.versions[limits.version].taken < limits.usable
            && self.in_flight() < u64::from(total_limit)
    }

    fn take(&mut self, limits: AdmissionLimits) {
        let version = &mut self.versions[limits.version];
        version.taken += 1;
        version.limit = limits.limit;
    }

    /// Dequeues the oldest request that can be admitted and reserves its slot.
    fn admit(&mut self) -> Option<oneshot::Sender<()>> {
        let (_, version) = self
            .versions
            .iter()
            .filter_map(|version| version.waiting.first_key_value())
            .filter(|(_, waiter)| self.can_admit(waiter.limits))
            .map(|(ticket, waiter)| (*ticket, waiter.limits.version))
            .min()?;
        let (_, waiter) = self.versions[version].waiting.pop_first()?;
        self.take(waiter.limits);
        Some(waiter.sender)
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        let mut state = self.limiter.0.lock();
        let version = &mut state.versions[self.version];
        let queue_entry = self
            .ticket
            .and_then(|ticket| version.waiting.remove(&ticket));
        if queue_entry.is_none() {
            version.taken -= 1;
        }
        while let Some(sender) = state.admit() {
            // If the request was cancelled, dropping its `Permit` releases the slot.
            let _ = sender.send(());
        }
    }
}
