//! A log-linear latency histogram, which provides percentiles for statistics, the dashboard and
//! rollout analysis.

use serde::{Deserialize, Serialize};
use std::time::Duration;

/// Each doubling of the latency has `1 << PRECISION` buckets, so percentiles are accurate to 3 %.
const PRECISION: u32 = 5;
/// The number of buckets in a doubling.
pub(super) const BUCKETS_PER_DOUBLING: usize = 1 << PRECISION;
/// The number of doublings. The last bucket includes everything above 70 minutes.
pub(super) const DOUBLINGS: usize = (u32::BITS - PRECISION + 1) as usize;

/// A sparse latency histogram that stores non-empty buckets in ascending order. Nodes exchange it
/// as a dense list.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(from = "Vec<u64>", into = "Vec<u64>")]
pub struct Latencies(Vec<(usize, u64)>);

/// Returns a latency's bucket index, which is less than `BUCKETS_PER_DOUBLING * DOUBLINGS`.
#[inline]
pub(super) fn bucket(latency: Duration) -> usize {
    /// Latencies of at least this many seconds go in the last bucket. Shorter ones fit in 32 bits
    /// as microseconds.
    const MAX_SECONDS: u64 = u32::MAX as u64 / 1_000_000;
    if latency.as_secs() >= MAX_SECONDS {
        return BUCKETS_PER_DOUBLING * DOUBLINGS - 1;
    }
    let micros = latency.as_secs() as u32 * 1_000_000 + latency.subsec_micros();
    let shift = (micros | (1 << PRECISION)).ilog2() - PRECISION;
    ((shift << PRECISION) + (micros >> shift)) as usize
}

impl Latencies {
    /// Builds a histogram from `(bucket, count)` pairs in ascending bucket order.
    pub(super) fn from_counts(counts: impl Iterator<Item = (usize, u64)>) -> Self {
        Self(counts.filter(|(_, count)| *count > 0).collect())
    }

    #[inline]
    fn find(&self, bucket: usize) -> Result<usize, usize> {
        self.0.binary_search_by_key(&bucket, |(used, _)| *used)
    }

    #[inline]
    fn count(&mut self, bucket: usize, count: u64) {
        match self.find(bucket) {
            Ok(at) => self.0[at].1 += count,
            Err(at) => self.0.insert(at, (bucket, count)),
        }
    }

    /// Counts one request.
    #[inline]
    pub fn record(&mut self, latency: Duration) {
        self.count(bucket(latency), 1);
    }

    /// Counts one or more requests with the same latency.
    pub fn record_many(&mut self, latency: Duration, requests: u64) {
        self.count(bucket(latency), requests);
    }

    /// Merges another histogram into this one.
    pub fn add(&mut self, other: &Self) {
        for (bucket, count) in &other.0 {
            self.count(*bucket, *count);
        }
    }

    /// Subtracts an `earlier` snapshot, leaving the requests that started after it or were still
    /// pending then.
    pub fn since(&self, earlier: &Self) -> Self {
        Self::from_counts(self.0.iter().map(|&(bucket, count)| {
            let before = earlier.find(bucket).map_or(0, |at| earlier.0[at].1);
            (bucket, count.saturating_sub(before))
        }))
    }

    /// The number of requests.
    pub fn total(&self) -> u64 {
        self.0.iter().map(|(_, count)| count).sum()
    }

    /// Yields each recorded latency in microseconds, slowest first, with the number of requests
    /// that took at least that long.
    pub fn tail(&self) -> impl Iterator<Item = (f64, u64)> {
        self.0.iter().rev().scan(0, |cumulative, (bucket, count)| {
            *cumulative += count;
            let shift = (bucket >> PRECISION).saturating_sub(1);
            let micros = (bucket - (shift << PRECISION)) as f64 * (shift as f64).exp2();
            Some((micros, *cumulative))
        })
    }

    /// Returns the latency at quantile `q` in microseconds. The result may be up to 3% too low.
    pub fn quantile(&self, q: f64) -> Option<f64> {
        // Use integers, because `1.0 - 0.9` is slightly less than 0.1 in floating point.
        let millionths = ((1.0 - q) * 1e6).round() as u32;
        let total = u128::from(self.total());
        let above = (total * u128::from(millionths) / 1_000_000).min(total.checked_sub(1)?);
        let (micros, _) = self
            .tail()
            .find(|(_, cumulative)| u128::from(*cumulative) > above)?;
        Some(micros)
    }

    /// The 99th percentile in microseconds.
    pub fn p99(&self) -> Option<f64> {
        self.quantile(0.99)
    }
}

/// A directly indexed histogram that avoids the binary search in [`Latencies::record`]. Each
/// doubling's buckets are allocated on first use.
#[derive(Default)]
pub(super) struct LatencyCounts([Option<Box<[u64; BUCKETS_PER_DOUBLING]>>; DOUBLINGS]);

impl LatencyCounts {
    #[inline]
    pub(super) fn record(&mut self, latency: Duration) {
        let bucket = bucket(latency);
        let doubling = self.0[bucket / BUCKETS_PER_DOUBLING].get_or_insert_default();
        doubling[bucket % BUCKETS_PER_DOUBLING] += 1;
    }
}

impl From<LatencyCounts> for Latencies {
    fn from(counts: LatencyCounts) -> Self {
        let all = counts.0.into_iter().enumerate();
        let used = all.filter_map(|(at, doubling)| Some((at * BUCKETS_PER_DOUBLING, doubling?)));
        Self::from_counts(used.flat_map(|(first, buckets)| (first..).zip(*buckets)))
    }
}

impl From<Vec<u64>> for Latencies {
    fn from(all: Vec<u64>) -> Self {
        Self::from_counts(all.into_iter().enumerate())
    }
}

impl From<Latencies> for Vec<u64> {
    fn from(Latencies(used): Latencies) -> Self {
        let mut all = vec![0; used.last().map_or(0, |(bucket, _)| bucket + 1)];
        for (bucket, count) in used {
            all[bucket] = count;
        }
        all
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentiles_are_accurate_from_microseconds_to_an_hour() {
        for micros in [1, 31, 32, 63, 64, 65, 999, 31_415, 3_600_000_000] {
            let mut latencies = Latencies::default();
            latencies.record(Duration::from_micros(micros));
            let received = Latencies::from(Vec::from(latencies));
            let ratio = received.p99().unwrap() / micros as f64;
            assert!((0.968..=1.0).contains(&ratio), "{micros}: {ratio}");
        }
        assert_eq!(bucket(Duration::MAX), BUCKETS_PER_DOUBLING * DOUBLINGS - 1);
    }

    #[test]
    fn collected_latencies_equal_recorded_ones() {
        let mut recorded = Latencies::default();
        let mut collected = LatencyCounts::default();
        for micros in [0, 7, 7, 64, 31_415, 4_293_999_999, 4_294_000_000, u64::MAX] {
            recorded.record(Duration::from_micros(micros));
            collected.record(Duration::from_micros(micros));
        }
        assert_eq!(recorded.0.last(), Some(&(bucket(Duration::MAX), 3)));
        assert_eq!(Latencies::from(collected).0, recorded.0);
    }
}
