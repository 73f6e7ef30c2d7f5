//! Clock synchronization. Cluster time is the median of the nodes' clocks.
//!
//! Each voter reads its peers' clocks from their status responses and corrects [its own
//! time](dgate_core::clock). Learners adopt the voters' corrected time. Elections do not use the
//! wall clock.
//!
//! Only the leader's time is written to the log, as the timestamp of an entry, so nodes of all
//! releases apply an entry identically.

use super::Cluster;
use dgate_core::internal::clock;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

/// Clock skew above this threshold is reported as a problem.
const TOLERANCE_MILLIS: u64 = 2000;

/// Clock skew up to this threshold is not corrected.
const PRECISION_MILLIS: u64 = 50;

/// Returns this node's uncorrected time in milliseconds since the Unix epoch.
pub(super) fn now() -> i64 {
    millis(clock::uncorrected())
}

fn millis(time: SystemTime) -> i64 {
    let since = time.duration_since(UNIX_EPOCH).unwrap_or_default();
    since.as_millis() as i64
}

/// The time that another node has reported.
#[derive(Clone, Copy)]
pub(super) struct PeerClock {
    /// Milliseconds since 1970.
    time: i64,
    /// The milliseconds that the node adds to `time`.
    correction: i64,
    requested_at: Instant,
    round_trip: Duration,
}

impl PeerClock {
    /// Creates a clock reading from a response that has just arrived.
    pub(super) fn new(time: i64, correction: i64, requested_at: Instant) -> Self {
        Self {
            time,
            correction,
            requested_at,
            round_trip: requested_at.elapsed(),
        }
    }

    /// Applies the peer's correction, which yields the peer's estimate of cluster time.
    fn corrected(self) -> Self {
        Self {
            time: self.time.saturating_add(self.correction),
            correction: 0,
            ..self
        }
    }

    /// Returns how many milliseconds the peer is ahead of `local_time`, the local time at
    /// `read_at`.
    ///
    /// The peer read its clock at an unknown point during the round trip. The result is the
    /// smallest possible offset, so a slow response never makes an accurate clock appear skewed.
    fn offset(&self, local_time: i64, read_at: Instant) -> i64 {
        let since_request = read_at.duration_since(self.requested_at).as_millis() as i64;
        let highest = self.time.saturating_add(since_request - local_time);
        let lowest = highest.saturating_sub(self.round_trip.as_millis() as i64);
        0.clamp(lowest, highest)
    }
}

/// Returns the median clock offset in milliseconds, counting the local clock as 0. `peer_offsets`
/// contains the peers' offsets, and `previous` is the last correction that was based on a majority
/// of the clocks.
pub(super) fn correction(mut peer_offsets: Vec<i64>, previous: Option<i64>) -> i64 {
    peer_offsets.push(0);
    median(peer_offsets, previous)
}

/// Returns the median offset, or 0 if it is too small to correct. `offsets` must not be empty.
fn median(mut offsets: Vec<i64>, previous: Option<i64>) -> i64 {
    offsets.sort_unstable();
    let earlier = offsets[(offsets.len() - 1) / 2];
    let later = offsets[offsets.len() / 2];
    // With an even number of clocks, either middle value may be correct. A running node keeps its
    // time, so that one slow clock cannot revive expired keys. A newly started node picks the
    // earlier value, so that nothing expires prematurely.
    let median = previous.map_or(earlier, |previous| previous.clamp(earlier, later));
    if median.unsigned_abs() > PRECISION_MILLIS {
        median
    } else {
        0
    }
}

/// Returns whether the clocks of a majority of the voters are known. Only voters count, because a
/// learner or a node that knows no voters could otherwise mistake its own clock for a majority.
fn is_majority(voters: &[u64], has_clock: impl Fn(u64) -> bool) -> bool {
    let clock_count = voters.iter().filter(|id| has_clock(**id)).count();
    2 * clock_count > voters.len()
}

/// How many milliseconds each clock is ahead of `local_time`.
fn offsets(clocks: &[PeerClock], local_time: SystemTime) -> Vec<i64> {
    let local_time = millis(local_time);
    let read_at = Instant::now();
    clocks
        .iter()
        .map(|clock| clock.offset(local_time, read_at))
        .collect()
}

impl Cluster {
    /// Adjusts this node's time to cluster time.
    pub(super) fn correct_clock(&self) {
        let has_majority_of_clocks = self.has_majority_of_clocks();
        let members = self.members();
        clock::correct(|local_time| {
            let voters = members.voter_ids().filter_map(|id| self.statuses.clock(id));
            let voters: Vec<_> = voters.map(PeerClock::corrected).collect();
            let mut previous = self.clock_correction.lock();
            let millis =
                if members.has_voter(self.id) || !has_majority_of_clocks || voters.is_empty() {
                    correction(offsets(&self.statuses.clocks(), local_time), *previous)
                } else {
                    median(offsets(&voters, local_time), *previous)
                };
            if has_majority_of_clocks {
                *previous = Some(millis);
            }
            millis
        });
    }

    /// Returns whether this node has read enough clocks to detect its own clock skew.
    pub(super) fn has_majority_of_clocks(&self) -> bool {
        let voters: Vec<_> = self.members().voter_ids().collect();
        is_majority(&voters, |id| {
            id == self.id || self.statuses.clock(id).is_some()
        })
    }

    /// Returns a problem description if this node's system clock differs from most peers' clocks.
    pub(super) fn clock_problem(&self) -> Option<String> {
        let offsets = offsets(&self.statuses.clocks(), SystemTime::now());
        let differing = offsets
            .iter()
            .filter(|offset| offset.unsigned_abs() > TOLERANCE_MILLIS)
            .count();
        if 2 * differing <= offsets.len() {
            return None;
        }
        let problem = "the clock of this node differs from the others by more than 2s: synchronize the clocks";
        Some(problem.to_owned())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_local_clock_is_a_majority_only_on_a_sole_voter() {
        let is_local = |id| id == 2;
        assert!(is_majority(&[2], is_local));
        assert!(!is_majority(&[], is_local));
        assert!(!is_majority(&[1], is_local));
        assert!(!is_majority(&[1, 2], is_local));
        assert!(is_majority(&[1, 2, 3], |id| id < 3));
    }

    #[test]
    fn a_slow_response_is_not_mistaken_for_clock_skew() {
        let requested_at = Instant::now();
        let round_trip = Duration::from_secs(5);
        let local_time = 1_800_000_000_000;
        let offset = |time| {
            let clock = PeerClock {
                time,
                correction: 0,
                requested_at,
                round_trip,
            };
            clock.offset(local_time, requested_at + round_trip)
        };
        assert_eq!(offset(local_time - 2500), 0);
        assert_eq!(offset(local_time + 60_000), 60_000);
        assert_eq!(offset(local_time - 60_000), -55_000);
        assert!(offset(i64::MIN) < 0 && offset(i64::MAX) > 0);
    }
}
