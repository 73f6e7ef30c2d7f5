//! Per-client statistics for a rollout (canary release). They prevent one busy client from deciding
//! whether the new version, the *candidate*, is healthy.
//!
//! Each client is hashed to a `u32`. A candidate with 10% of the traffic serves the lowest 10% of
//! the hash range. The range is divided into 500 equal buckets, called *slots*, and all clients in
//! a slot are counted together. This bounds memory use and avoids storing IP addresses. Each slot
//! is also a random sample of clients, so the slots of both versions can be compared.

use super::Fault;
use crate::resource::rollout::Percent;
use serde::{Deserialize, Serialize};

pub(super) const SLOTS: u16 = 500;

/// The candidate has at least this many slots, however small its share is.
const MIN_SLOTS: u16 = 5;

/// A client's hash, which determines its version and its slot.
#[derive(Clone, Copy)]
pub struct ClientPoint(pub u32);

impl ClientPoint {
    /// Returns a random point, for a request whose version was not chosen by hashing.
    pub fn any() -> Self {
        Self(fastrand::u32(..))
    }

    /// Returns whether a candidate with this traffic share serves the client.
    pub fn is_within(self, share: Percent) -> bool {
        u64::from(self.0) * u64::from(Percent::ALL.0) < u64::from(share.0) << 32
    }

    /// Returns the client's slot. If the candidate's share covers fewer than `MIN_SLOTS` slots, its
    /// clients are distributed over extra slots numbered from `SLOTS`, so that there are enough
    /// samples to compare.
    pub fn slot(self, share: Percent) -> u16 {
        let needs_extra_slots = share.0 * u32::from(SLOTS) < Percent::ALL.0 * u32::from(MIN_SLOTS);
        if needs_extra_slots && self.is_within(share) {
            SLOTS + (self.0 % u32::from(MIN_SLOTS)) as u16
        } else {
            ((u64::from(self.0) * u64::from(SLOTS)) >> 32) as u16
        }
    }
}

/// Statistics for one slot of a route and version. Serialized as an array to keep messages between
/// nodes small.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
#[serde(from = "[u64; 7]", into = "[u64; 7]")]
pub struct Client {
    pub requests: u64,
    /// The number of failed requests, indexed by [`Fault`]: server errors, client errors and
    /// exceeded module limits.
    pub(super) faults: [u64; 3],
    /// The number of latency samples.
    pub timed: u64,
    /// The sum of the latencies in microseconds.
    pub micros: u64,
    /// The highest latency in microseconds.
    pub longest: u64,
}

impl Client {
    /// Returns the number of requests with this kind of failure.
    pub fn count(&self, fault: Fault) -> u64 {
        self.faults[fault as usize]
    }

    /// Returns the latencies recorded since an earlier snapshot. If the maximum has not risen, the
    /// period's own maximum is unknown, so its mean is used instead.
    pub(super) fn latencies_since(&self, earlier: &Self) -> Self {
        let micros = self.micros.saturating_sub(earlier.micros);
        // An in-flight request's latency can grow without adding a sample.
        let timed = self
            .timed
            .saturating_sub(earlier.timed)
            .max(u64::from(micros > 0));
        Self {
            timed,
            micros,
            longest: if self.longest > earlier.longest {
                self.longest
            } else {
                micros / timed.max(1)
            },
            ..Self::default()
        }
    }

    pub(super) fn add(&mut self, other: &Self) {
        self.requests += other.requests;
        for (sum, part) in self.faults.iter_mut().zip(other.faults) {
            *sum += part;
        }
        self.timed += other.timed;
        self.micros = self.micros.saturating_add(other.micros);
        self.longest = self.longest.max(other.longest);
    }
}

impl From<[u64; 7]> for Client {
    fn from(
        [
            requests,
            errors,
            client_errors,
            module_limits,
            timed,
            micros,
            longest,
        ]: [u64; 7],
    ) -> Self {
        Self {
            requests,
            faults: [errors, client_errors, module_limits],
            timed,
            micros,
            longest,
        }
    }
}

impl From<Client> for [u64; 7] {
    fn from(client: Client) -> Self {
        let [errors, client_errors, module_limits] = client.faults;
        [
            client.requests,
            errors,
            client_errors,
            module_limits,
            client.timed,
            client.micros,
            client.longest,
        ]
    }
}
