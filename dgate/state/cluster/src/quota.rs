//! Token buckets for rate limits with `scope: cluster`. The leader grants tokens from memory,
//! bypassing the Raft log.
//!
//! A node requests tokens with a *claim* and receives a *grant*. Changed buckets are replicated to
//! all nodes at each heartbeat, so that a new leader can take them over. A node without a leader
//! grants its share of the limit from its local copy.
//!
//! Buckets are measured in nanoseconds, as in the generic cell rate algorithm (GCRA):
//! `Claim::interval` is the time to refill one token, `Claim::capacity` the time to refill an empty
//! bucket, and `Grant::full` the time until the bucket is full again.
//!
//! A bucket is *refundable* if nodes return tokens to it. Such buckets refill slowly, so a count
//! that is too high would last for days. One that is too low is harmless, because a replicated
//! account enforces the same limit.

use super::peers::Recipient;
use super::{Cluster, Node, tasks, wire};
use bytes::Bytes;
use dgate_core::BoxFuture;
use dgate_core::quota::{Claim, Grant, Source};
use parking_lot::Mutex;
use std::collections::hash_map::Entry;
use std::collections::{HashMap, HashSet};
use std::io;
use std::sync::Arc;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep, timeout};

/// The maximum number of buckets across all rate limits.
const MAX_BUCKETS: usize = 200_000;

/// Maximum number of claims in a message.
const MAX_CLAIMS: usize = 1024;

/// The time in which the nodes' accounts learn of each other's requests, in nanoseconds.
const ACCOUNT_LAG: u64 = 3_000_000_000;

type PendingClaim = (Claim, oneshot::Sender<Grant>);

/// The token buckets, each stored as the time at which it will be full, in nanoseconds since
/// `started`.
struct Buckets {
    started: Instant,
    full_at: HashMap<u128, u64>,
    /// The buckets that have changed since they were last replicated.
    changed: HashSet<u128>,
    /// The refundable buckets in `changed`.
    changed_refundable: HashSet<u128>,
    /// What this node has set aside in refundable buckets while it had no leader.
    other_shares: HashMap<u128, OtherShares>,
}

/// The part of a bucket's refill time that stands for the other nodes' shares, which they may not
/// have used.
#[derive(Default)]
struct OtherShares {
    refill_time: u64,
    /// When the accounts contain what the other nodes have really used.
    expires_at: u64,
}

impl Buckets {
    fn new() -> Self {
        Self {
            started: Instant::now(),
            full_at: HashMap::new(),
            changed: HashSet::new(),
            changed_refundable: HashSet::new(),
            other_shares: HashMap::new(),
        }
    }

    fn now(&self) -> u64 {
        self.started.elapsed().as_nanos() as u64
    }

    /// Grants up to `requested_tokens` tokens. Each removes `cost_per_token` tokens from the
    /// bucket, and the last one may overdraw it. `cost_per_token` is 1 on the leader. Without a
    /// leader it is the number of nodes, which limits each node to an equal share.
    fn take(&mut self, claim: &Claim, requested_tokens: u64, cost_per_token: u64) -> Grant {
        let now = self.now();
        let interval = claim.interval.max(1);
        let is_leader = cost_per_token == 1;
        let full_before = self.full_at.get(&claim.bucket).copied();
        if is_leader {
            self.release_other_shares(claim.bucket, now);
        }
        // First credit any unused tokens that the node gives back.
        if let Some(returned) = claim.returned
            && let Some(full) = self.full_at.get_mut(&claim.bucket)
        {
            *full = full.saturating_sub(
                returned
                    .saturating_mul(interval)
                    .saturating_mul(cost_per_token),
            );
        }
        let available = |refill_time: u64| {
            (claim.capacity.saturating_sub(refill_time) / interval).div_ceil(cost_per_token)
        };
        let refill_time = self
            .full_at
            .get(&claim.bucket)
            .map_or(0, |full| full.saturating_sub(now));
        let mut grant = Grant::default();
        grant.tokens = available(refill_time).min(requested_tokens);
        grant.full =
            refill_time.saturating_add((grant.tokens * interval).saturating_mul(cost_per_token));
        grant.remaining = available(grant.full);
        grant.wait = grant
            .full
            .saturating_sub(claim.capacity.saturating_sub(interval));
        if grant.tokens > 0 {
            self.postpone_full_time(claim.bucket, now.saturating_add(grant.full));
        }
        if self.full_at.get(&claim.bucket).copied() == full_before {
            return grant;
        }
        // Replicate only the leader's changes. Local grants are multiplied by the number of nodes,
        // so replicating them would consume the other nodes' shares.
        if is_leader {
            self.changed.insert(claim.bucket);
            if claim.returned.is_some() {
                self.changed_refundable.insert(claim.bucket);
            }
        } else if let Some(returned) = claim.returned {
            let time_per_token = interval.saturating_mul(cost_per_token - 1);
            let shares = self.other_shares.entry(claim.bucket).or_default();
            shares.refill_time = shares
                .refill_time
                .saturating_add(grant.tokens.saturating_mul(time_per_token))
                .saturating_sub(returned.saturating_mul(time_per_token));
            shares.expires_at = now.saturating_add(ACCOUNT_LAG);
        }
        grant
    }

    /// Gives back what this node has set aside for the others before it became the leader.
    fn release_other_shares(&mut self, bucket: u128, now: u64) {
        if let Entry::Occupied(shares) = self.other_shares.entry(bucket)
            && shares.get().expires_at <= now
            && let Some(full) = self.full_at.get_mut(&bucket)
        {
            *full = full.saturating_sub(shares.remove().refill_time);
        }
    }

    /// Postpones the time at which a bucket is full, unless it is already later.
    fn postpone_full_time(&mut self, bucket: u128, full: u64) {
        if self.full_at.len() >= MAX_BUCKETS {
            // Evict at least the quarter of the buckets that will be full soonest.
            let mut times: Vec<u64> = self.full_at.values().copied().collect();
            let limit = self
                .now()
                .max(*times.select_nth_unstable(MAX_BUCKETS / 4).1);
            self.full_at.retain(|_, full| *full > limit);
            self.other_shares
                .retain(|bucket, _| self.full_at.contains_key(bucket));
        }
        let previous = self.full_at.entry(bucket).or_default();
        *previous = full.max(*previous);
    }

    /// The buckets that have changed since the last call, with the time until each is full.
    fn take_changes(&mut self) -> Vec<(u128, u64)> {
        let now = self.now();
        let changed = std::mem::take(&mut self.changed);
        changed
            .into_iter()
            .filter_map(|bucket| Some((bucket, self.full_at.get(&bucket)?.saturating_sub(now))))
            .collect()
    }
}

/// This node's copy of the cluster-wide token buckets.
pub(super) struct SharedBuckets(Mutex<Buckets>);

impl SharedBuckets {
    pub(super) fn new() -> Self {
        Self(Mutex::new(Buckets::new()))
    }

    /// Grants the needed tokens, and an equal share of the spare ones.
    fn grant_as_leader(&self, claims: &[Claim], node_count: u64) -> Vec<Grant> {
        let mut buckets = self.0.lock();
        let grant = |claim: &Claim| {
            let requested_tokens = claim.needed.saturating_add(claim.spare / node_count);
            buckets.take(claim, requested_tokens, 1)
        };
        claims.iter().map(grant).collect()
    }

    /// Grants tokens from this node's equal share of each limit, while no leader is reachable.
    fn grant_local_share(&self, claims: &[Claim], node_count: u64) -> Vec<Grant> {
        let mut buckets = self.0.lock();
        claims
            .iter()
            .map(|claim| buckets.take(claim, claim.needed, node_count))
            .collect()
    }

    /// Returns a message with the changed buckets, if there are any. Its second frame lists the
    /// refundable ones.
    fn take_changes(&self) -> Option<Bytes> {
        let mut buckets = self.0.lock();
        let changes = buckets.take_changes();
        let refundable = std::mem::take(&mut buckets.changed_refundable);
        drop(buckets);
        if changes.is_empty() {
            return None;
        }
        let frames = [wire::message(&changes), wire::message(&refundable)];
        Some(Bytes::from(frames.concat()))
    }

    /// Merges a message from [`Self::take_changes`] on another node. A refundable bucket takes the
    /// sender's count, and any other bucket the higher count.
    pub(super) fn merge(&self, frames: &[Bytes]) -> io::Result<()> {
        let changes: Vec<(u128, u64)> = wire::parse_head(frames)?;
        let refundable: Vec<u128> = wire::parse_head(frames.get(1..).unwrap_or_default())?;
        let mut buckets = self.0.lock();
        for bucket in refundable {
            buckets.full_at.remove(&bucket);
            buckets.other_shares.remove(&bucket);
        }
        let now = buckets.now();
        for (bucket, full) in changes {
            buckets.postpone_full_time(bucket, now.saturating_add(full));
        }
        Ok(())
    }
}

/// Queues token claims from this node's plugins. Only one claim message is in flight at a time, so
/// a request flood cannot starve heartbeats.
struct ClaimQueue {
    sender: mpsc::Sender<PendingClaim>,
    node: u64,
}

impl Source for ClaimQueue {
    fn claim(&self, claim: Claim) -> BoxFuture<Option<Grant>> {
        let queue = self.sender.clone();
        Box::pin(async move {
            let (sender, grant) = oneshot::channel();
            queue.send((claim, sender)).await.ok()?;
            grant.await.ok()
        })
    }

    fn node(&self) -> u64 {
        self.node
    }
}

impl Node {
    /// Connects this node's plugins to the cluster-wide buckets.
    pub(super) fn start_shared_rate_limits(self: &Arc<Self>) {
        let (sender, receiver) = mpsc::channel(MAX_CLAIMS);
        let cluster = self.cluster();
        let node = cluster.id;
        cluster.control.quota().connect(ClaimQueue { sender, node });
        tasks::spawn(self.clone().serve_claims(receiver));
    }

    /// Sends queued claims to the leader in batches, falling back to this node's local share.
    async fn serve_claims(self: Arc<Self>, mut queue: mpsc::Receiver<PendingClaim>) {
        let mut waiting = Vec::new();
        // An unresponsive leader and the task that probes it. Claims bypass that leader until the
        // probe succeeds.
        let mut unresponsive_leader: Option<(u64, tasks::Task<()>)> = None;
        while queue.recv_many(&mut waiting, MAX_CLAIMS).await > 0 {
            let cluster = self.cluster();
            let claims: Vec<Claim> = waiting.iter().map(|(claim, _)| *claim).collect();
            unresponsive_leader.take_if(|(_, probe)| probe.try_recv().is_ok());
            let grants = match cluster.leader() {
                Some((id, _)) if id == cluster.id => cluster.grant(&claims),
                Some((id, address))
                    if unresponsive_leader
                        .as_ref()
                        .is_none_or(|(previous, _)| *previous != id) =>
                {
                    let grants = cluster.send_claims(&address, &claims).await;
                    unresponsive_leader = grants
                        .is_none()
                        .then(|| (id, tasks::spawn_owned(cluster.clone().probe())));
                    grants
                }
                _ => None,
            };
            let grants = grants.unwrap_or_else(|| {
                let node_count = cluster.cluster_size();
                cluster.buckets.grant_local_share(&claims, node_count)
            });
            for ((_, sender), grant) in waiting.drain(..).zip(grants) {
                let _ = sender.send(grant);
            }
        }
    }
}

impl Cluster {
    fn cluster_size(&self) -> u64 {
        self.node_count().max(1) as u64
    }

    /// Grants tokens, if this node is the leader.
    pub(super) fn grant(&self, claims: &[Claim]) -> Option<Vec<Grant>> {
        if !self.is_leader() || !self.has_quorum() {
            return None;
        }
        Some(self.buckets.grant_as_leader(claims, self.cluster_size()))
    }

    async fn send_claims(&self, address: &str, claims: &[Claim]) -> Option<Vec<Grant>> {
        let time_limit = self.config.election_timeout[0].get();
        let to = Recipient::any(address);
        let message = wire::message(&claims);
        let request = self.peers.query(&to, "claim", message, time_limit);
        timeout(time_limit, request).await.ok()?.ok()?
    }

    /// Waits until a leader responds to claims again.
    async fn probe(self: Arc<Self>) {
        while !self.is_stopped() {
            if let Some((_, address)) = self.leader()
                && self.send_claims(&address, &[]).await.is_some()
            {
                return;
            }
            sleep(self.config.heartbeat.get()).await;
        }
    }

    pub(super) async fn replicate_buckets(self: Arc<Self>) {
        loop {
            sleep(self.config.heartbeat.get()).await;
            let Some(message) = self.buckets.take_changes() else {
                continue;
            };
            let time_limit = self.leader_timeout();
            for (_, to) in self.other_nodes().recipients() {
                let peers = self.peers.clone();
                let message = message.clone();
                tasks::spawn(async move {
                    let _ = peers.call_to(&to, "buckets", message, time_limit).await;
                });
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    const NODES: u64 = 3;
    const LIMIT: u64 = 20;
    const DAY: u64 = 86_400_000_000_000;

    /// A claim on a refundable bucket that refills one token a day.
    fn claim(needed: u64, returned: u64) -> [Claim; 1] {
        let mut claim = Claim::default();
        claim.bucket = u128::MAX;
        claim.interval = DAY;
        claim.capacity = LIMIT * DAY;
        claim.needed = needed;
        claim.returned = Some(returned);
        [claim]
    }

    fn remaining(leader: &SharedBuckets) -> u64 {
        leader.grant_as_leader(&claim(0, 0), NODES)[0].remaining
    }

    fn changes(leader: &SharedBuckets) -> Vec<Bytes> {
        wire::frames(leader.take_changes().unwrap()).unwrap()
    }

    #[tokio::test(start_paused = true)]
    async fn a_new_leader_knows_the_refunds() {
        for returned in [6, 7] {
            let leader = SharedBuckets::new();
            let follower = SharedBuckets::new();
            leader.grant_as_leader(&claim(7, 0), NODES);
            follower.merge(&changes(&leader)).unwrap();
            tokio::time::advance(Duration::from_secs(1)).await;
            leader.grant_as_leader(&claim(0, returned), NODES);
            follower.merge(&changes(&leader)).unwrap();
            assert_eq!(remaining(&follower), LIMIT - 7 + returned);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn requests_during_an_election_count_once_afterwards() {
        let node = SharedBuckets::new();
        node.grant_local_share(&claim(5, 0), NODES);
        node.grant_local_share(&claim(0, 1), NODES);
        assert_eq!(remaining(&node), LIMIT - 4 * NODES);
        tokio::time::advance(Duration::from_nanos(ACCOUNT_LAG)).await;
        assert_eq!(remaining(&node), LIMIT - 4);
    }
}
