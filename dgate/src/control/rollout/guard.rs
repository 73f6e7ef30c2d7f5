//! Compares the figures of a candidate with those of the live version.
//!
//! A check fires if the candidate is worse than allowed, and chance does not explain that. The test uses the logarithm
//! `L` of the likelihood ratio: chance gives such a result with a probability of at most `e^-L` (Chernoff). The bound is
//! conservative, which leaves room for repeating the test several times a second.

use crate::resource::rollout::Guard;
use crate::snapshot::split::{Counts, Figures};

/// ln 1000, for a confidence of 99.9 %.
const CERTAIN: f64 = 3.0 * std::f64::consts::LN_10;

/// A candidate that fails every request is judged after this many, even below `min_requests`.
const TOTAL_FAILURE: u64 = 50;

/// Minimum number of requests of the live version for a comparison.
pub(super) const BASELINE: u64 = 20;

/// A number of events among a number of requests.
#[derive(Clone, Copy)]
struct Rate {
    events: f64,
    of: f64,
}

impl Rate {
    fn new(events: u64, of: u64) -> Self {
        Self {
            events: events.min(of) as f64,
            of: of as f64,
        }
    }

    fn ratio(self) -> f64 {
        self.events / self.of.max(1.0)
    }

    /// The log-likelihood ratio against a true ratio of `expected`.
    fn surprise(self, expected: f64) -> f64 {
        let term = |count: f64, ratio: f64| match count > 0.0 {
            true => count * (count / (self.of * ratio)).ln(),
            false => 0.0,
        };
        term(self.events, expected) + term(self.of - self.events, 1.0 - expected)
    }

    /// The evidence that this rate is above that of `live` by more than `allowed` events.
    fn evidence(self, live: Self, allowed: f64) -> f64 {
        let events = self.events - allowed;
        let excess = Self { events, ..self };
        if excess.ratio() <= live.ratio() {
            return 0.0;
        }
        if live.of < BASELINE as f64 && live.events == 0.0 {
            // A new route is compared with a version that fails once in 1,000 requests.
            return self.surprise((allowed / self.of + 0.001).min(self.ratio()));
        }
        let pooled = (events + live.events) / (self.of + live.of);
        excess.surprise(pooled) + live.surprise(pooled)
    }
}

/// The reason, if the candidate has too many errors or exceeds the limits of modules too often.
pub(super) fn failures(guard: &Guard, Figures { live, candidate }: &Figures) -> Option<String> {
    let total = |count: u64| count >= candidate.requests.max(TOTAL_FAILURE);
    if candidate.requests < guard.min_requests
        && !total(candidate.errors.max(candidate.module_limits))
    {
        return None;
    }
    let rates =
        |count: fn(&Counts) -> u64| [candidate, live].map(|c| Rate::new(count(c), c.requests));
    let [new, old] = rates(|counts| counts.module_limits);
    if let Some(allowed) = guard.module_limits.get()
        && new.evidence(old, allowed as f64) > CERTAIN
    {
        return Some(format!(
            "module_limits: {} of {} requests exceeded a limit on the candidate, and {} of {} on the live version \
             (allowed: {allowed} more)",
            new.events, new.of, old.events, old.of
        ));
    }
    let [new, old] = rates(|counts| counts.errors);
    let allowed = guard.error_ratio.get()?;
    (new.evidence(old, allowed.ratio() * new.of) > CERTAIN).then(|| {
        format!(
            "error_ratio: {:.1}% of {} requests failed on the candidate, and {:.1}% of {} on the live version \
             (allowed: {allowed} more)",
            new.ratio() * 100.0, new.of, old.ratio() * 100.0, old.of
        )
    })
}

/// The reason, if the candidate is too slow.
pub(super) fn slowness(guard: &Guard, figures: &Figures) -> Option<String> {
    let allowed = guard.latency_p99.get()?;
    let factor = 1.0 + allowed.ratio();
    let (live, candidate) = (&figures.live.latency, &figures.candidate.latency);
    let (old, new) = (live.p99()?, candidate.p99()?);
    let (of_live, of_candidate) = (live.total(), candidate.total());
    let total_failure = of_candidate >= TOTAL_FAILURE && figures.candidate.answered() == 0;
    let enough = (of_candidate >= guard.min_requests || total_failure) && of_live >= BASELINE;
    if !enough || new <= old * factor {
        return None;
    }
    // An acceptable candidate exceeds a time no more often than the live version exceeds that time divided by `factor`.
    let mut times = candidate
        .tail()
        .take_while(|(time, _)| *time > old * factor);
    let certain = times.any(|(time, slow)| {
        let as_slow = live.tail().take_while(|(t, _)| t * factor >= time).last();
        let live = Rate::new(as_slow.map_or(0, |(_, count)| count), of_live);
        // Several times are tested, so each needs ten times the evidence.
        Rate::new(slow, of_candidate).evidence(live, 0.0) > CERTAIN + std::f64::consts::LN_10
    });
    certain.then(|| {
        let [new, old] = [new, old].map(|micros| micros / 1000.0);
        format!("latency_p99: {new:.2} ms on the candidate, and {old:.2} ms on the live version (allowed: {allowed} more)")
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    /// Simulates a step of 10% with 3% of errors. Returns the reason if the guard fires.
    fn step(seed: u64, more_errors: f64, slower: f64) -> Option<String> {
        let (mut random, mut figures) = (fastrand::Rng::with_seed(seed), Figures::default());
        (0..40).find_map(|_| {
            for _ in 0..250 {
                let (counts, errors, millis) = match random.f64() < 0.1 {
                    true => (&mut figures.candidate, 0.03 + more_errors, 10.0 * slower),
                    false => (&mut figures.live, 0.03, 10.0),
                };
                counts.requests += 1;
                counts.errors += u64::from(random.f64() < errors);
                let seconds = (1.0 - random.f64()).ln().abs() * millis / 1000.0;
                counts.latency.record(Duration::from_secs_f64(seconds));
            }
            let guard = Guard::default();
            failures(&guard, &figures).or_else(|| slowness(&guard, &figures))
        })
    }

    #[test]
    fn accepts_identical_versions() {
        assert_eq!((0..200).find_map(|seed| step(seed, 0.0, 1.0)), None);
    }

    #[test]
    fn finds_more_errors_and_higher_latency() {
        for seed in 0..20 {
            assert!(step(seed, 0.08, 1.0).unwrap().starts_with("error_ratio"));
            assert!(step(seed, 0.0, 2.2).unwrap().starts_with("latency_p99"));
        }
    }

    #[test]
    fn total_failure_counts_from_the_fiftieth_request_without_a_live_version() {
        for (requests, fires) in [(49, false), (50, true)] {
            let mut figures = Figures::default();
            (figures.candidate.requests, figures.candidate.errors) = (requests, requests);
            assert_eq!(failures(&Guard::default(), &figures).is_some(), fires);
        }
    }
}
