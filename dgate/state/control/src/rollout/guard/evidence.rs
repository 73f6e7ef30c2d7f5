//! The two statistical tests that detect a worse rollout candidate: a likelihood-ratio test on
//! requests, and a rank test on clients.
//!
//! *Evidence* is the negative natural logarithm of the p-value.

use std::f64::consts::LN_10;

/// ln 1000, for a confidence of 99.9 %.
pub(super) const CERTAIN: f64 = 3.0 * LN_10;

/// About ln 20, for a confidence of 95 %.
pub(super) const LIKELY: f64 = 3.0;

/// An event count relative to a request count.
#[derive(Clone, Copy)]
pub(super) struct Rate {
    pub(super) events: f64,
    pub(super) requests: f64,
}

impl Rate {
    pub(super) fn new(events: u64, requests: u64) -> Self {
        Self {
            events: events.min(requests) as f64,
            requests: requests as f64,
        }
    }

    pub(super) fn ratio(self) -> f64 {
        self.events / self.requests.max(1.0)
    }

    /// Returns the log-likelihood ratio against a true ratio of `expected`. It understates the
    /// evidence (Chernoff bound), which allows the test to be repeated several times per second.
    fn log_likelihood_ratio(self, expected: f64) -> f64 {
        let term = |count: f64, ratio: f64| {
            if count > 0.0 {
                count * (count / (self.requests * ratio)).ln()
            } else {
                0.0
            }
        };
        term(self.events, expected) + term(self.requests - self.events, 1.0 - expected)
    }

    /// The evidence that the true ratio is above `limit`.
    pub(super) fn evidence_above_limit(self, limit: f64) -> f64 {
        if self.ratio() > limit {
            self.log_likelihood_ratio(limit)
        } else {
            0.0
        }
    }

    /// Returns the evidence that this rate exceeds the `live` rate by more than `allowed` events.
    pub(super) fn evidence_above(self, live: Self, allowed: f64) -> f64 {
        let events = self.events - allowed;
        let excess = Self { events, ..self };
        if excess.ratio() <= live.ratio() {
            return 0.0;
        }
        let pooled = (events + live.events) / (self.requests + live.requests);
        excess.log_likelihood_ratio(pooled) + live.log_likelihood_ratio(pooled)
    }
}

/// The result of ranking both versions' clients from worst to best.
pub(super) struct Ranking {
    /// The evidence that candidate clients are overrepresented among the worst clients. At least
    /// two must be affected.
    pub(super) evidence: f64,
    /// Whether every candidate client is worse off than every live client.
    pub(super) all_worse_than_live: bool,
    /// Whether every candidate client is worse off than it was on the live version.
    pub(super) all_worse_than_before: bool,
}

impl Ranking {
    /// Ranks clients by their scores. Higher is worse, and a score of 0 or less means that the
    /// client is unaffected.
    pub(super) fn new(live: &[f64], candidate: &[f64]) -> Self {
        let label_scores = |scores: &[f64], is_candidate| {
            scores
                .iter()
                .map(|score| (*score, is_candidate))
                .collect::<Vec<_>>()
        };
        let mut all = [label_scores(live, false), label_scores(candidate, true)].concat();
        all.retain(|(score, _)| *score > 0.0);
        all.sort_by(|a, b| b.0.total_cmp(&a.0));
        let distribution = Hypergeometric::new(live.len(), candidate.len());
        let mut ranking = Self {
            evidence: 0.0,
            all_worse_than_live: false,
            all_worse_than_before: false,
        };
        let mut cutoff = 0;
        let mut candidate_count = 0;
        for ties in all.chunk_by(|a, b| a.0 == b.0) {
            cutoff += ties.len();
            candidate_count += ties
                .iter()
                .filter(|(_, is_candidate)| *is_candidate)
                .count();
            ranking.all_worse_than_live |=
                candidate_count == cutoff && candidate_count == candidate.len();
            if candidate_count > 1 {
                ranking.evidence = ranking
                    .evidence
                    .max(distribution.evidence(cutoff, candidate_count));
            }
        }
        // Correct for multiple comparisons, because more clients give more possible cutoffs.
        // Adjacent cutoffs are strongly correlated, so count one additional comparison per 20
        // clients.
        ranking.evidence -= (1.0 + all.len() as f64 / 20.0).ln();
        ranking
    }
}

/// The hypergeometric distribution, which models the random assignment of clients to the candidate.
struct Hypergeometric {
    live: usize,
    candidate: usize,
    /// The logarithms of the factorials.
    log_factorials: Vec<f64>,
}

impl Hypergeometric {
    fn new(live: usize, candidate: usize) -> Self {
        let log_factorials = (0..=live + candidate).scan(0.0, |sum, n| {
            *sum += (n.max(1) as f64).ln();
            Some(*sum)
        });
        Self {
            live,
            candidate,
            log_factorials: log_factorials.collect(),
        }
    }

    /// Returns the evidence from Fisher's exact test, given that `candidate_count` of the `cutoff`
    /// highest-scoring clients use the candidate.
    fn evidence(&self, cutoff: usize, candidate_count: usize) -> f64 {
        let all = self.live + self.candidate;
        if candidate_count * all <= cutoff * self.candidate {
            return 0.0;
        }
        let log_binomial = |n: usize, k: usize| {
            self.log_factorials[n] - self.log_factorials[k] - self.log_factorials[n - k]
        };
        let log_probability = |k| {
            log_binomial(self.candidate, k) + log_binomial(self.live, cutoff - k)
                - log_binomial(all, cutoff)
        };
        // Sum the tail probability relative to its first term to avoid underflow, and stop once the
        // terms are negligible.
        let first = log_probability(candidate_count);
        let relative_terms = (candidate_count..=cutoff.min(self.candidate))
            .map(|k| (log_probability(k) - first).exp());
        -first
            - relative_terms
                .take_while(|part| *part > 1e-4)
                .sum::<f64>()
                .ln()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_ranking_has_the_probability_of_a_random_draw() {
        let chance = |live: &[f64], candidate: &[f64]| {
            let affected = live
                .iter()
                .chain(candidate)
                .filter(|score| **score > 0.0)
                .count();
            (-Ranking::new(live, candidate).evidence).exp() / (1.0 + affected as f64 / 20.0)
        };
        // 1 of the 190 pairs among 20 clients.
        assert!((chance(&[0.0; 18], &[1.0; 2]) - 1.0 / 190.0).abs() < 1e-9);
        // Fisher's lady tasting tea, with three of four cups right.
        assert!((chance(&[1.0, 0.0, 0.0, 0.0], &[1.0, 1.0, 1.0, 0.0]) - 17.0 / 70.0).abs() < 1e-9);
        assert!(chance(&[0.0; 5000], &[1.0]) > 0.99);
        assert!(chance(&[1.0; 9], &[1.0; 9]) > 0.99);
    }
}
