//! Compares the latency of a canary release's new version (the *candidate*) with the live
//! version's.
//!
//! A candidate starts cold, and any server can stall briefly, so a slow route gets one warm-up
//! period per rollout step. The rollout fails if the route is still too slow afterwards.
//!
//! Routes are tested individually and *pooled* (summed). A test yields *evidence*, the negative
//! natural logarithm of its p-value; `CERTAIN` is the threshold for 99.9 % confidence.

use super::StepContext;
use super::comparison::{ComparedRoutes, Comparison, MIN_SAMPLE};
use super::evidence::{CERTAIN, Rate};
use super::faults::EARLY_FAILURES;
use dgate_model::resource::rollout::{Guard, Percent};
use dgate_model::rollout_stats::{Client, Counts, Fault, Latencies, RouteKey};
use std::collections::BTreeMap;
use std::f64::consts::{LN_2, LN_10};
use std::time::Duration;

/// The minimum latency increase that counts as a regression, in microseconds.
const MIN_DIFFERENCE: f64 = 5000.0;

/// The warm-up state of each route that has been slow in this step. The key `None` represents the
/// pooled routes.
#[derive(Default)]
pub(super) struct WarmUps(BTreeMap<Option<RouteKey>, WarmUp>);

struct WarmUp {
    /// The end of the warm-up, relative to the start of the step.
    until: Duration,
    /// The live and candidate statistics at the end of the warm-up.
    counts_at_end: Option<[Counts; 2]>,
}

pub(super) enum LatencyVerdict {
    Acceptable,
    /// A route was too slow, and there is not yet enough data from after its warm-up.
    Recovering,
    TooSlow(String),
}

/// The allowed relative latency increase.
#[derive(Clone, Copy)]
struct LatencyTolerance(Percent);

/// Describes a route that is too slow over the whole step, for the rollout's `waiting_for` field.
pub(super) fn describe_slow_route(guard: &Guard, comparison: &Comparison<'_>) -> Option<String> {
    let tolerance = LatencyTolerance(guard.latency_p99.get()?);
    let route = comparison
        .routes
        .iter()
        .find(|subject| tolerance.is_slow(subject, comparison));
    route
        .map(ToString::to_string)
        .or_else(|| Some(tolerance.slow_pool(comparison)?.to_string()))
}

impl WarmUps {
    /// Starts a warm-up for each newly slow route, and retests the routes whose warm-up has ended
    /// using only the requests since then.
    pub(super) fn check(
        &mut self,
        step: &StepContext<'_>,
        comparison: &Comparison<'_>,
    ) -> LatencyVerdict {
        let Some(tolerance) = step.guard.latency_p99.get().map(LatencyTolerance) else {
            return LatencyVerdict::Acceptable;
        };
        let totals = &comparison.totals.candidate;
        let started_requests =
            totals.latency.total() + totals.count(Fault::Error) + totals.count(Fault::ClientError);
        let mut latency_verdict = LatencyVerdict::Acceptable;
        let pool = tolerance.slow_pool(comparison);
        let routes = comparison
            .routes
            .iter()
            .filter(|subject| tolerance.is_slow(subject, comparison));
        for subject in routes.chain(&pool) {
            let live = &*subject.live;
            let candidate = &*subject.candidate;
            let key = (subject.routes == 1).then(|| subject.route.clone());
            let warm_up = self.0.entry(key).or_insert(WarmUp {
                until: step.elapsed + step.warm_up,
                counts_at_end: None,
            });
            let timed = candidate.latency.total();
            if step.elapsed >= warm_up.until && timed >= MIN_SAMPLE {
                warm_up
                    .counts_at_end
                    .get_or_insert_with(|| [live.clone(), candidate.clone()]);
            }
            let Some([cold_live, cold_candidate]) = &warm_up.counts_at_end else {
                latency_verdict = LatencyVerdict::Recovering;
                continue;
            };
            let mut warm_live = live.latencies_since(cold_live);
            let warm = candidate.latencies_since(cold_candidate);
            // If the live version has had less than a tenth of the candidate's traffic since the
            // warm-up, use its latencies from the whole step.
            if warm_live.latency.total() < MIN_SAMPLE
                && warm.latency.total() > 10 * warm_live.latency.total()
            {
                warm_live.clone_from(live);
            }
            let warm = subject.with_counts(warm_live, warm);
            // The candidate counts as hanging if fewer than a quarter of its timed requests have
            // received a response.
            let hangs = timed >= EARLY_FAILURES && 4 * candidate.answered() < timed;
            if (hangs || step.has_enough_requests(started_requests))
                && step.elapsed >= warm_up.until + step.warm_up / 2
                && tolerance.evidence(&warm.live.latency, &warm.candidate.latency) > CERTAIN
                && (tolerance.is_confirmed_by_clients(comparison, &warm, hangs)
                    || hangs && comparison.has_few_clients())
            {
                return LatencyVerdict::TooSlow(tolerance.reason(&warm));
            }
            // An idle live version does not block the step, because its earlier requests were
            // substituted above.
            if warm.candidate.latency.total() < MIN_SAMPLE
                || warm.live.latency.total() < MIN_SAMPLE
                || step.elapsed < warm_up.until + step.warm_up
            {
                latency_verdict = LatencyVerdict::Recovering;
            }
        }
        latency_verdict
    }
}

impl LatencyTolerance {
    /// Returns the lowest live latency for which a candidate latency of `micros` is acceptable.
    fn live_equivalent(self, micros: f64) -> f64 {
        (micros / (1.0 + self.0.ratio())).min(micros - MIN_DIFFERENCE)
    }

    fn is_slow(self, subject: &ComparedRoutes<'_>, comparison: &Comparison<'_>) -> bool {
        // Several latency thresholds are tested, so require a ten times smaller p-value.
        self.evidence(&subject.live.latency, &subject.candidate.latency)
            > comparison.required_evidence() + LN_10
    }

    /// Returns the evidence that the candidate is too slow. An acceptable candidate exceeds any
    /// latency threshold no more often than the live version exceeds that threshold's
    /// [`Self::live_equivalent`].
    fn evidence(self, live: &Latencies, candidate: &Latencies) -> f64 {
        let live_total = live.total();
        let candidate_total = candidate.total();
        let Some(old) = live.p99() else {
            return 0.0;
        };
        let Some(new) = candidate.p99() else {
            return 0.0;
        };
        if live_total < MIN_SAMPLE || self.live_equivalent(new) <= old {
            return 0.0;
        }
        // Test thresholds below the p99 too, because the tail alone contains few requests.
        let mut live_tail = live.tail().peekable();
        let mut slow_live_requests = 0;
        let evidence = candidate.tail().map(|(time, slow)| {
            while let Some((_, count)) =
                live_tail.next_if(|(old, _)| *old >= self.live_equivalent(time))
            {
                slow_live_requests = count;
            }
            Rate::new(slow, candidate_total)
                .evidence_above(Rate::new(slow_live_requests, live_total), 0.0)
        });
        evidence.fold(0.0, f64::max)
    }

    /// Returns the pooled routes if they are too slow. Routes that mostly fail on the live version
    /// are excluded.
    fn slow_pool<'a>(self, comparison: &Comparison<'a>) -> Option<ComparedRoutes<'a>> {
        comparison.pool(
            |subject| 2 * subject.live.latency.total() > subject.live.requests,
            |counts| counts.slowest.as_ref().map_or(0, |(micros, _)| *micros),
            |sum| self.is_slow(sum, comparison),
        )
    }

    /// Returns whether ranking the clients by mean or maximum latency confirms the regression.
    fn is_confirmed_by_clients(
        self,
        comparison: &Comparison<'_>,
        subject: &ComparedRoutes<'_>,
        hangs: bool,
    ) -> bool {
        let measures: [fn(&Client) -> u64; 2] = [|c| c.micros / c.timed, |c| c.longest];
        measures.into_iter().any(|measure| {
            let micros = |client: &Client| (client.timed > 0).then(|| measure(client) as f64);
            let mut ranking = subject.rank(
                micros,
                |micros| self.live_equivalent(micros),
                |now, then| now / then.max(1.0) - 1.0,
            );
            // Bonferroni correction for testing two measures.
            ranking.evidence -= LN_2;
            comparison.is_confirmed_by_clients(subject, &ranking, hangs)
        })
    }

    fn reason(self, subject: &ComparedRoutes<'_>) -> String {
        let [new, old] = [&subject.candidate, &subject.live]
            .map(|counts| counts.latency.p99().unwrap_or(0.0) / 1000.0);
        let mut reason = format!(
            "latency_p99: {subject}: {new:.2} ms on the candidate after its warm-up, and {old:.2} ms on {} \
             (allowed: {} more)",
            subject.live_label(),
            self.0
        );
        if let Some((_, example)) = &subject.candidate.slowest {
            reason += &format!("; the slowest is {example}");
        }
        reason
    }
}

#[cfg(test)]
mod tests {
    use super::super::{Baseline, EndCondition, RoundAnalysis, Verdict};
    use super::*;
    use dgate_model::rollout_stats::{Event, RolloutStats, Status, Version};

    /// A 10-second step whose candidate is always too slow. Each request comes from a different
    /// client.
    #[derive(Default)]
    struct Step {
        stats: RolloutStats,
        analysis: RoundAnalysis,
        clients: u16,
    }

    impl Step {
        /// Records requests for both versions, and evaluates the guard at `second`.
        fn at(&mut self, second: u64, live: usize, candidate: usize) -> Verdict {
            let route = RouteKey::from("all".to_owned());
            for (version, count, millis) in [
                (Version::Live, live, 10),
                (Version::Candidate, candidate, 500),
            ] {
                let event = Event {
                    counts: true,
                    latency: Some(Duration::from_millis(millis)),
                    ..Event::new("id", Status::Http(200))
                };
                for _ in 0..count {
                    self.clients += 1;
                    self.stats.record(&route, version, self.clients, &event);
                }
            }
            let step = StepContext {
                guard: &Guard {
                    min_requests: 40,
                    ..Guard::default()
                },
                needs_requests: true,
                is_shadow: false,
                interval: Duration::from_secs(10),
                elapsed: Duration::from_secs(second),
                observed: Duration::from_secs(second),
                end_condition: EndCondition::Evidence,
                warm_up: Duration::from_secs(1),
                baseline: &Baseline::new(),
                approvals: Vec::new(),
                has_clients: true,
                is_sticky: true,
                is_last: true,
                accepts_untried: false,
            };
            self.analysis.evaluate(&step, &self.stats)
        }

        fn warmed_up() -> Self {
            let mut step = Self::default();
            assert!(matches!(step.at(10, 50, 50), Verdict::Wait(_)));
            assert!(matches!(step.at(11, 0, 0), Verdict::Wait(_)));
            step
        }
    }

    #[test]
    fn a_step_waits_for_enough_live_requests_after_the_warm_up() {
        let mut step = Step::warmed_up();
        assert!(matches!(step.at(13, 10, 30), Verdict::Wait(_)));
        assert!(matches!(step.at(14, 20, 0), Verdict::Fail(_)));
    }

    #[test]
    fn an_idle_live_version_is_compared_by_its_earlier_requests() {
        assert!(matches!(Step::warmed_up().at(13, 0, 30), Verdict::Fail(_)));
    }
}
