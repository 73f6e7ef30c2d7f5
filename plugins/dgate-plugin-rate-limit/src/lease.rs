//! `scope: cluster`: a node takes tokens from the cluster's bucket in batches, and spends them without asking.
//!
//! A token leaves the bucket before it is spent, so the average never exceeds the limit. A window can exceed it by the
//! tokens that the nodes held at its start, which are at most a tenth of the limit.

use crate::RateLimitConfig;
use crate::gcra::{KEYS, Rate, SHARDS, Verdict};
use dgate_core::Setup;
use dgate_core::quota::{Claim, Grant, Quota};
use parking_lot::{Mutex, MutexGuard};
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::Instant;

/// An empty bucket may collect tokens for this many nanoseconds, so that a flood causes few claims.
const COLLECT: u64 = 20_000_000;

type Shard = HashMap<u128, Lease>;

/// The tokens that this node holds for the keys of one limit.
#[derive(Debug)]
pub(crate) struct Leases {
    /// Identifies the limit in the cluster.
    pub(crate) name: String,
    quota: Quota,
    rate: Rate,
    /// Maximum number of tokens that all nodes together hold for a key.
    spare: u64,
    started: Instant,
    shards: Box<[Mutex<Shard>]>,
}

/// Times are in nanoseconds since [`Leases::started`].
#[derive(Debug, Default)]
struct Lease {
    tokens: u64,
    /// The spare tokens of the next claim. They double with each one, so that rare clients leave few unused.
    spare: u64,
    /// The tokens in the bucket after the last claim.
    remaining: u64,
    /// The bucket is empty until this time.
    empty: u64,
    /// The bucket is full at this time.
    full: u64,
    /// A claim is under way while requests wait here.
    waiting: Vec<oneshot::Sender<Verdict>>,
}

pub(crate) enum Decision {
    Now(Verdict),
    /// Fails if the cluster has stopped.
    Later(oneshot::Receiver<Verdict>),
}

impl Lease {
    fn can_decide(&self, now: u64) -> bool {
        self.tokens > 0 || now < self.empty
    }

    fn decide(&mut self, now: u64) -> Verdict {
        let until = |time: u64| Duration::from_nanos(time.saturating_sub(now).max(1));
        let wait = (self.tokens == 0).then(|| until(self.empty));
        self.tokens = self.tokens.saturating_sub(1);
        Verdict {
            wait,
            remaining: self.remaining + self.tokens,
            full: until(self.full),
        }
    }
}

impl Leases {
    pub(crate) fn new(config: &RateLimitConfig, rate: Rate, setup: &Setup) -> Self {
        let Setup {
            namespace, place, ..
        } = setup;
        let RateLimitConfig { by, limit, .. } = config;
        let Rate { interval, capacity } = rate;
        Self {
            name: format!("{namespace} {place} {by} {limit} {interval} {capacity}"),
            quota: setup.quota.clone(),
            rate,
            spare: u64::from(limit.get()).min(capacity / interval) / 10,
            started: Instant::now(),
            shards: (0..SHARDS).map(|_| Mutex::default()).collect(),
        }
    }

    pub(crate) fn in_cluster(&self) -> bool {
        self.quota.source().is_some()
    }

    /// Counts a request.
    pub(crate) fn take(self: &Arc<Self>, key: u128) -> Decision {
        let now = self.now();
        let mut shard = self.shard(key);
        if shard.len() >= KEYS && !shard.contains_key(&key) {
            // The cluster has the counts, so this loses only spare tokens.
            shard.retain(|_, lease| !lease.waiting.is_empty());
        }
        let lease = shard.entry(key).or_default();
        if lease.can_decide(now) {
            return Decision::Now(lease.decide(now));
        }
        let (sender, receiver) = oneshot::channel();
        lease.waiting.push(sender);
        if lease.waiting.len() == 1 {
            // In a task, because a cancelled request must not lose the tokens of others.
            tokio::spawn(self.clone().renew(key));
        }
        Decision::Later(receiver)
    }

    /// Claims tokens until no request waits.
    async fn renew(self: Arc<Self>, key: u128) {
        while let Some(source) = self.quota.source() {
            let (claim, asked) = (self.claim(key), self.now());
            let Some(grant) = source.claim(claim).await else {
                break;
            };
            if self.distribute(claim, asked, grant) {
                return;
            }
        }
        self.shard(key).remove(&key);
    }

    fn claim(&self, key: u128) -> Claim {
        let mut shard = self.shard(key);
        let lease = shard.entry(key).or_default();
        let mut claim = Claim::default();
        claim.bucket = key;
        claim.interval = self.rate.interval;
        claim.capacity = self.rate.capacity;
        claim.needed = lease.waiting.len() as u64;
        claim.spare = lease.spare;
        lease.spare = (2 * lease.spare + 1).min(self.spare);
        claim
    }

    /// Decides about the waiting requests. Returns false if some have arrived after the claim and need another one.
    fn distribute(&self, claim: Claim, asked: u64, grant: Grant) -> bool {
        let now = self.now();
        let mut shard = self.shard(claim.bucket);
        let lease = shard.entry(claim.bucket).or_default();
        lease.tokens = grant.tokens;
        lease.remaining = grant.remaining;
        lease.full = now.saturating_add(grant.full);
        lease.empty = match grant.wait {
            0 => 0,
            wait => asked.saturating_add(wait.max(COLLECT.min(claim.capacity / 10))),
        };
        for (at, request) in (0..).zip(std::mem::take(&mut lease.waiting)) {
            if claim.needed > at || lease.can_decide(now) {
                let _ = request.send(lease.decide(now));
            } else {
                lease.waiting.push(request);
            }
        }
        lease.waiting.is_empty()
    }

    fn shard(&self, key: u128) -> MutexGuard<'_, Shard> {
        self.shards[key as usize % SHARDS].lock()
    }

    fn now(&self) -> u64 {
        u64::try_from(self.started.elapsed().as_nanos()).unwrap_or(u64::MAX)
    }
}
