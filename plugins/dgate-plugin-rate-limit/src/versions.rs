//! Coordinates the live and candidate versions of a limit during a rollout.
//!
//! A request must pass its own version's limit and a joint limit with the higher rate and burst, so
//! the two limits do not add up. Under overload, the joint limit admits requests in arrival order.
//! Letting the versions overdraw each other would instead starve the lower limit.
//!
//! An admitted request also counts against the other version if it has capacity, so that counts are
//! correct after the rollout. Requests are weighted by the ratio of the limits: if one version
//! allows ten times as much, every tenth request counts. Otherwise, a candidate with a higher limit
//! would starve the live version's clients.

use crate::Limiter;
use crate::counter::Counter;
use crate::gcra::{Rate, Verdict};
use dgate_core::Exchange;
use http::HeaderMap;
use parking_lot::RwLock;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Weak};

/// The weight of a request that counts fully.
const FULL_WEIGHT: u64 = 1 << 20;

/// The other versions of a limit.
#[derive(Debug, Default)]
pub(crate) struct OtherVersions {
    /// False if `versions` is empty, so that a limit without a rollout takes no lock.
    has_versions: AtomicBool,
    /// The newest entry that is still alive is the other version. A dry run adds a short-lived
    /// entry.
    versions: RwLock<Vec<WeakVersion>>,
    /// The sum of the weights of all requests.
    weights: AtomicU64,
}

/// An [`OtherVersion`] that may have ended.
#[derive(Debug)]
struct WeakVersion {
    version: Weak<Limiter>,
    joint: Option<Arc<Counter>>,
}

/// The other version of a limit.
pub(crate) struct OtherVersion {
    version: Arc<Limiter>,
    /// Counts the requests of both versions, if they have the same keys.
    joint: Option<Arc<Counter>>,
}

impl OtherVersions {
    pub(crate) fn add(&self, other: &Arc<Limiter>, joint: Option<Arc<Counter>>) {
        let mut versions = self.versions.write();
        let version = Arc::downgrade(other);
        versions.retain(|other| other.version.strong_count() > 0);
        versions.push(WeakVersion { version, joint });
        self.has_versions.store(true, Relaxed);
    }

    /// The other version, during a rollout.
    pub(crate) fn current(&self) -> Option<OtherVersion> {
        if !self.has_versions.load(Relaxed) {
            return None;
        }
        let newest = self.versions.read().iter().rev().find_map(|weak| {
            Some(OtherVersion {
                version: weak.version.upgrade()?,
                joint: weak.joint.clone(),
            })
        });
        if newest.is_none() {
            let mut versions = self.versions.write();
            versions.retain(|other| other.version.strong_count() > 0);
            self.has_versions.store(!versions.is_empty(), Relaxed);
        }
        newest
    }

    /// Accumulates a request's weight. Returns whether the request should count against the other
    /// version.
    fn add_weight(&self, weight: u64) -> bool {
        let before = self.weights.fetch_add(weight, Relaxed);
        // Count a request whenever the sum, rounded up, reaches the next whole request. Each node
        // has its own sum, so rounding down would undercount on every node.
        before.wrapping_sub(1) % FULL_WEIGHT + weight >= FULL_WEIGHT
    }
}

impl OtherVersion {
    /// Checks and counts a request served by the version `serving_version`.
    pub(crate) async fn decide(
        &self,
        serving_version: &Limiter,
        ctx: &Exchange,
        headers: &HeaderMap,
    ) -> Verdict {
        let counter = &serving_version.counter;
        let other = &self.version.counter;
        let verdict = counter.count_and_wait(ctx, headers).await;
        if !verdict.allowed() || counter.shares_buckets_with(other) {
            return verdict;
        }
        if let Some(joint) = &self.joint {
            let joint_verdict = joint.count_and_wait(ctx, headers).await;
            if !joint_verdict.allowed() {
                counter.refund(ctx, headers);
                return joint_verdict;
            }
        }
        if serving_version
            .other_versions
            .add_weight(weight(counter.rate, other.rate))
        {
            other.count_and_wait(ctx, headers).await;
        }
        verdict
    }
}

/// How much a request counts against the other version. Less than [`FULL_WEIGHT`] if that version's
/// rate and burst are both lower.
fn weight(serving_version: Rate, other: Rate) -> u64 {
    let by_rate = serving_version.interval as f64 / other.interval as f64;
    let by_burst = other.burst() as f64 / serving_version.burst() as f64;
    let ratio = by_rate.max(by_burst).min(1.0);
    ((ratio * FULL_WEIGHT as f64) as u64).max(1)
}

#[cfg(test)]
mod tests {
    use crate::{RateLimitConfig, RateLimitLayer, Scope};
    use dgate_core::handover::Handover;
    use dgate_core::quota::{Claim, Grant, Source};
    use dgate_core::{Body, BoxFuture, Exchange, Key, Pipeline, Setup};
    use parking_lot::Mutex;
    use std::collections::HashMap;
    use std::num::NonZeroU32;
    use std::time::Duration;
    use tokio::time::Instant;
    use tower::{Layer, ServiceExt};

    /// A mock cluster leader that holds the shared buckets.
    struct Leader {
        started: Instant,
        buckets: Mutex<HashMap<u128, u64>>,
    }

    impl Source for Leader {
        fn claim(&self, claim: Claim) -> BoxFuture<Option<Grant>> {
            let now = self.started.elapsed().as_nanos() as u64;
            let mut buckets = self.buckets.lock();
            let full = buckets.entry(claim.bucket).or_default();
            let used = full.saturating_sub(now);
            let available = claim.capacity.saturating_sub(used) / claim.interval;
            let mut grant = Grant::default();
            grant.tokens = available.min(claim.needed + claim.spare);
            grant.full = used + grant.tokens * claim.interval;
            grant.wait = (grant.full + claim.interval).saturating_sub(claim.capacity);
            *full = now + grant.full;
            Box::pin(std::future::ready(Some(grant)))
        }
    }

    /// The requests per second that the live version and the candidate admit, if each gets half of
    /// `offered`. `limits` are their rates and bursts.
    async fn admitted(limits: [(u32, u32); 2], scope: Scope, offered: u32) -> [u32; 2] {
        let mut setup = Setup::default();
        setup.quota.connect(Leader {
            started: Instant::now(),
            buckets: Mutex::default(),
        });
        let stacks = limits.map(|(rate, burst)| {
            let config = RateLimitConfig::per_second(rate).by(Key::Global);
            let mut config = config.burst(NonZeroU32::new(burst).unwrap());
            config.scope = scope;
            let layer = RateLimitLayer::with_setup(config, &setup).unwrap();
            setup.handover = Handover::for_candidate(&setup.handover);
            layer.layer(Pipeline::handler(|_: Exchange| async { "ok" }))
        });
        let mut passed = [0, 0];
        let mut random = 1u64;
        // The bursts are used up in the first ten seconds.
        for at in 0..20 * offered {
            tokio::time::advance(Duration::from_secs(1) / offered).await;
            random = random
                .wrapping_mul(6_364_136_223_846_793_005)
                .wrapping_add(1);
            let version = (random >> 63) as usize;
            let request = http::Request::new(Body::empty());
            let response = stacks[version].clone().oneshot(request).await;
            passed[version] += u32::from(response.is_ok() && at >= 10 * offered);
        }
        passed.map(|count| count / 10)
    }

    #[tokio::test(start_paused = true)]
    async fn under_overload_both_versions_share_the_higher_rate() {
        let cases = [
            [(100, 100), (120, 120)],
            [(120, 120), (100, 100)],
            [(100, 100), (100, 100)],
            [(100, 300), (120, 20)],
            [(10, 10), (200, 200)],
        ];
        let loads = dgate_core::fuzz::sample_size(2) as usize;
        for limits in cases {
            let rates = limits.map(|(rate, _)| rate);
            let highest = rates[0].max(rates[1]);
            for scope in [Scope::Node, Scope::Cluster] {
                for offered in [500, 2000].into_iter().take(loads) {
                    let passed = admitted(limits, scope, offered).await;
                    let case = format!("{limits:?} {scope:?} {offered}: {passed:?}");
                    let sum = passed[0] + passed[1];
                    assert!((highest * 9 / 10..=highest + 3).contains(&sum), "{case}");
                    for (passed, rate) in passed.into_iter().zip(rates) {
                        assert!((rate / 4..=rate + 2).contains(&passed), "{case}");
                    }
                }
            }
        }
    }
}
