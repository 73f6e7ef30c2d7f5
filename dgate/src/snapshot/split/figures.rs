//! Counts the requests of both versions during one round of a rollout. Each worker has its own shard.

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use serde_json::{Value as Json, json};
use slab::Slab;
use std::time::{Duration, Instant};

/// Each doubling of the latency has `1 << PRECISION` buckets, so percentiles are accurate to 3 %.
const PRECISION: u32 = 5;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Version {
    Live,
    Candidate,
}

/// The figures of both versions.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Figures {
    pub(crate) live: Counts,
    pub(crate) candidate: Counts,
}

/// The figures of one version.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Counts {
    /// Requests that have a response head, or whose client has left.
    pub(crate) requests: u64,
    /// Requests whose client has left before the response head.
    #[serde(default)]
    abandoned: u64,
    pub(crate) errors: u64,
    pub(crate) module_limits: u64,
    /// Includes waiting requests, with the time that they have taken so far.
    pub(crate) latency: Latencies,
}

/// A histogram of microseconds.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Latencies(Vec<u64>);

/// The counters of this node.
pub(crate) struct Counters(Box<[Padded]>);

#[derive(Default)]
#[repr(align(128))]
struct Padded(Mutex<Shard>);

#[derive(Default)]
struct Shard {
    figures: Figures,
    waiting: Slab<(Version, Instant)>,
}

/// A request that is being counted.
#[derive(Clone, Copy)]
pub(super) struct Ticket {
    pub(super) version: Version,
    shard: usize,
    slot: usize,
}

impl Counters {
    pub(super) fn new() -> Self {
        let shards = 0..dgate_core::upstream::workers().max(1);
        Self(shards.map(|_| Padded::default()).collect())
    }

    pub(super) fn begin(&self, version: Version, started: Instant) -> Ticket {
        let shard = dgate_core::upstream::worker() % self.0.len();
        let slot = self.0[shard].0.lock().waiting.insert((version, started));
        Ticket {
            version,
            shard,
            slot,
        }
    }

    /// Ends the wait of a request. Call it once for each ticket.
    pub(super) fn finish(&self, ticket: Ticket, abandoned: bool) {
        let mut shard = self.0[ticket.shard].0.lock();
        if let Some((version, started)) = shard.waiting.try_remove(ticket.slot) {
            let counts = shard.figures.of(version);
            counts.requests += 1;
            counts.abandoned += u64::from(abandoned);
            counts.latency.record(started.elapsed());
        }
    }

    pub(super) fn count(&self, ticket: Ticket, change: impl FnOnce(&mut Counts)) {
        change(self.0[ticket.shard].0.lock().figures.of(ticket.version));
    }

    pub(crate) fn read(&self) -> Figures {
        let (mut sum, now) = (Figures::default(), Instant::now());
        for shard in &self.0 {
            let shard = shard.0.lock();
            sum.add(&shard.figures);
            for (_, (version, started)) in &shard.waiting {
                let waited = now.saturating_duration_since(*started);
                sum.of(*version).latency.record(waited);
            }
        }
        sum
    }

    pub(crate) fn reset(&self) {
        for shard in &self.0 {
            shard.0.lock().figures = Figures::default();
        }
    }
}

impl Counts {
    /// The number of requests that have a response head.
    pub(crate) fn answered(&self) -> u64 {
        self.requests.saturating_sub(self.abandoned)
    }
}

impl Figures {
    fn of(&mut self, version: Version) -> &mut Counts {
        match version {
            Version::Live => &mut self.live,
            Version::Candidate => &mut self.candidate,
        }
    }

    pub(crate) fn add(&mut self, other: &Self) {
        for (sum, part) in [
            (&mut self.live, &other.live),
            (&mut self.candidate, &other.candidate),
        ] {
            sum.requests += part.requests;
            sum.abandoned += part.abandoned;
            sum.errors += part.errors;
            sum.module_limits += part.module_limits;
            for (bucket, count) in part.latency.0.iter().enumerate() {
                sum.latency.add(bucket, *count);
            }
        }
    }

    /// The figures as in the Admin API.
    pub(crate) fn to_json(&self) -> Json {
        let [live, candidate] = [&self.live, &self.candidate].map(|counts| {
            json!({
                "requests": counts.requests,
                "errors": counts.errors,
                "latency_p99_ms": counts.latency.p99().map(|micros| micros / 1000.0),
                "module_limits": counts.module_limits,
            })
        });
        json!({"live": live, "candidate": candidate})
    }
}

impl Latencies {
    pub(crate) fn record(&mut self, latency: Duration) {
        let micros = u32::try_from(latency.as_micros()).unwrap_or(u32::MAX);
        let shift = micros.max(1).ilog2().saturating_sub(PRECISION);
        self.add(((shift << PRECISION) + (micros >> shift)) as usize, 1);
    }

    fn add(&mut self, bucket: usize, count: u64) {
        if self.0.len() <= bucket {
            self.0.resize(bucket + 1, 0);
        }
        self.0[bucket] += count;
    }

    pub(crate) fn total(&self) -> u64 {
        self.0.iter().sum()
    }

    /// Each measured latency with the number of requests that took at least as long, slowest first.
    pub(crate) fn tail(&self) -> impl Iterator<Item = (f64, u64)> {
        let used = self.0.iter().enumerate().rev().filter(|(_, n)| **n > 0);
        used.scan(0, |seen, (bucket, count)| {
            *seen += count;
            let shift = (bucket >> PRECISION).saturating_sub(1);
            let micros = (bucket - (shift << PRECISION)) as f64 * (shift as f64).exp2();
            Some((micros, *seen))
        })
    }

    /// The 99th percentile in microseconds.
    pub(crate) fn p99(&self) -> Option<f64> {
        let above = self.total() / 100;
        Some(self.tail().find(|(_, seen)| *seen > above)?.0)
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
            let ratio = latencies.p99().unwrap() / micros as f64;
            assert!((0.968..=1.0).contains(&ratio), "{micros}: {ratio}");
        }
    }

    #[test]
    fn waiting_requests_count_with_their_time_so_far() {
        let counters = Counters::new();
        let ticket = counters.begin(Version::Candidate, Instant::now() - Duration::from_secs(2));
        let waiting = counters.read().candidate;
        assert_eq!(waiting.requests, 0);
        assert!(waiting.latency.p99().unwrap() > 1.9e6);
        counters.finish(ticket, false);
        let done = counters.read().candidate;
        assert_eq!((done.requests, done.latency.total()), (1, 1));
    }
}
