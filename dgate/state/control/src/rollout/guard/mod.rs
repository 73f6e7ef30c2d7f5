//! Automated canary analysis: decides from one step's statistics whether a rollout advances, waits,
//! pauses or fails. The guard reads no clock and does no I/O, so a simulation can drive it.
//!
//! A *step* sends a fixed share of the traffic to the candidate. A *round* is a period of a step
//! during which statistics accumulate without being reset.
//!
//! Each route's candidate is compared with its live version. A regression must exceed the
//! configured limit and be significant across both requests and clients, because a rollout assigns
//! whole clients to a version and one client can send any number of failing requests. The same
//! tests apply to the [`uses`] of each service, endpoint and module. Finding no regression is not
//! enough: the commit also needs a [`proof`] that each changed resource works.

mod approval;
mod cold_cache;
#[cfg(test)]
mod cold_cache_tests;
mod comparison;
mod evidence;
mod faults;
mod latency;
mod proof;
#[cfg(test)]
mod simulation;
mod uses;

pub(super) use approval::Approval;
pub(super) use comparison::{Baseline, next_baseline};

use comparison::Comparison;
use dgate_model::resource::rollout::{Guard, Percent};
use dgate_model::rollout_stats::RolloutStats;
use faults::{Confidence, Finding};
use latency::{LatencyVerdict, WarmUps};
use proof::MissingProof;
use std::collections::BTreeSet;
use std::time::Duration;

/// Steps up to this traffic share (10 %) can end without `min_requests`, because with few clients
/// the candidate may receive no requests.
const SMALL_SHARE: Percent = Percent(1000);

/// The warm-up time for JavaScript engines and connections.
const MIN_WARM_UP: Duration = Duration::from_secs(1);

/// The maximum warm-up time for new endpoints.
const MAX_WARM_UP: Duration = Duration::from_secs(60);

/// The minimum observation time after a restart, unless the step's interval is shorter.
const MIN_OBSERVATION: Duration = Duration::from_secs(60);

/// The settings and progress of a rollout's current step.
pub(super) struct StepContext<'a> {
    pub(super) guard: &'a Guard,
    /// Whether a step needs `min_requests` to end.
    pub(super) needs_requests: bool,
    pub(super) is_shadow: bool,
    /// Whether the candidate serves a share of the clients, and not only previews or copies.
    pub(super) has_clients: bool,
    /// Whether each client stays on one version.
    pub(super) is_sticky: bool,
    /// Whether the change is committed after this step.
    pub(super) is_last: bool,
    /// Whether a resource that no request has tried may be committed without a pause.
    pub(super) accepts_untried: bool,
    pub(super) interval: Duration,
    /// The time since the start of the round.
    pub(super) elapsed: Duration,
    /// How long this node has been collecting statistics. It is shorter than `elapsed` after a
    /// restart.
    pub(super) observed: Duration,
    pub(super) end_condition: EndCondition,
    pub(super) warm_up: Duration,
    pub(super) baseline: &'a Baseline,
    /// What an operator has accepted after earlier pauses.
    pub(super) approvals: Vec<Approval>,
}

/// The condition that ends a step.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum EndCondition {
    /// The interval has elapsed.
    Interval,
    /// The interval has elapsed, and enough requests show that the candidate is healthy.
    Evidence,
    /// An operator runs `dgate rollout next`.
    Next,
    /// An operator resumes the paused rollout.
    Resume,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    Wait(Wait),
    Advance,
    /// Pause, so that an operator can review a decrease in successes or a missing proof.
    PauseForReview {
        /// What resuming the rollout accepts.
        approvals: Vec<Approval>,
        reason: String,
    },
    Fail(String),
}

/// The reason a step cannot end yet, exposed as `waiting_for` in the Admin API.
#[derive(Debug, PartialEq, Eq, serde::Serialize)]
pub(super) struct Wait {
    code: &'static str,
    pub(super) detail: String,
}

/// The guard's state across evaluations within one round.
#[derive(Default)]
pub(super) struct RoundAnalysis {
    warm_ups: WarmUps,
    /// The elapsed time since which only inconclusive findings have blocked the step.
    inconclusive_since: Option<Duration>,
}

impl EndCondition {
    /// Returns the end condition for a running step with the given traffic share.
    pub(super) fn new(share: Percent, is_last: bool) -> Self {
        if share > Percent(0) && share <= SMALL_SHARE && !is_last {
            Self::Interval
        } else {
            Self::Evidence
        }
    }
}

/// Returns the warm-up time that a slow candidate is given to recover.
pub(super) fn warm_up(interval: Duration, has_new_endpoints: bool) -> Duration {
    if has_new_endpoints {
        (interval / 5).clamp(MIN_WARM_UP, MAX_WARM_UP)
    } else {
        MIN_WARM_UP
    }
}

impl Wait {
    /// Whether the step waits for requests or successes, which may never come.
    fn is_for_traffic(&self) -> bool {
        matches!(self.code, "requests" | "success")
    }

    fn new(code: &'static str, detail: impl Into<String>) -> Self {
        let detail = detail.into();
        Self { code, detail }
    }
}

/// The suspected regressions of a step, among its routes and its uses.
struct Findings {
    /// The strongest finding about errors or module limits.
    failure: Option<Finding>,
    /// The findings about rejections and redirects, the strongest last.
    rejections: Vec<Finding>,
    unmatched_errors: Option<String>,
}

impl RoundAnalysis {
    /// Returns an analysis that checks a decision to advance. It does not extend the step again.
    pub(super) fn after_extension() -> Self {
        Self {
            inconclusive_since: Some(Duration::ZERO),
            ..Self::default()
        }
    }

    /// Evaluates the step's statistics, and decides how the rollout proceeds.
    pub(super) fn evaluate(&mut self, step: &StepContext<'_>, stats: &RolloutStats) -> Verdict {
        let comparison = step.compare(stats);
        let findings = step.find_regressions(&comparison);
        if let Some(failure) = &findings.failure
            && step.is_conclusive(failure, stats)
        {
            return Verdict::Fail(failure.reason.clone());
        }
        let latency_verdict = self.warm_ups.check(step, &comparison);
        if let LatencyVerdict::TooSlow(reason) = latency_verdict {
            return Verdict::Fail(reason);
        }
        let unmet_requirement = step.unmet_requirement(&comparison);
        if let Some(finding) = findings.rejections.last()
            && step.needs_review(finding, stats, unmet_requirement.is_none())
        {
            return review_rejections(finding, &findings.rejections);
        }
        let missing = MissingProof::new(step, stats);
        if !missing.is_overdue(unmet_requirement.as_ref()) {
            if let Some(wait) = unmet_requirement
                .or_else(|| missing.wait())
                .or_else(|| missing.wait_for_exposure())
            {
                return Verdict::Wait(wait);
            }
        } else if !missing.is_acceptable() {
            return Verdict::PauseForReview {
                approvals: missing.approvals(),
                reason: missing.pause_reason(),
            };
        } else if let Some(wait) = missing.wait_for_exposure() {
            return Verdict::Wait(wait);
        }
        // Weak evidence extends the step only once, because more evidence may never come.
        let since = *self.inconclusive_since.get_or_insert(step.elapsed);
        let within_extension = step.elapsed < since + step.interval.max(2 * step.warm_up);
        let recovering = within_extension && matches!(latency_verdict, LatencyVerdict::Recovering);
        step.wait_for_evidence(&comparison, findings, within_extension, recovering)
            .map_or(Verdict::Advance, Verdict::Wait)
    }
}

impl StepContext<'_> {
    /// Returns what the step is waiting for. This needs no `RoundAnalysis`, so any node can report
    /// it.
    pub(super) fn wait_reason(&self, stats: &RolloutStats) -> Option<Wait> {
        let comparison = self.compare(stats);
        let missing = MissingProof::new(self, stats);
        self.unmet_requirement(&comparison)
            .or_else(|| missing.wait())
            .or_else(|| missing.wait_for_exposure())
            .or_else(|| {
                let findings = self.find_regressions(&comparison);
                self.wait_for_evidence(&comparison, findings, true, true)
            })
    }

    /// Tests the routes and the uses. Among equally strong findings, a route's comes last.
    fn find_regressions(&self, routes: &Comparison<'_>) -> Findings {
        let guard = self.guard;
        let error_rows = uses::error_rows(routes.totals, self.baseline);
        let errors = routes.with_uses(&error_rows);
        let failures = [&errors, routes].map(|rows| faults::find_error_regression(guard, rows));
        let rejection_rows = uses::rejection_rows(routes.totals, self.baseline);
        let mut rejections = [&routes.with_uses(&rejection_rows), routes]
            .map(|rows| faults::find_4xx_regressions(guard, rows, &self.approvals))
            .into_iter()
            .flatten()
            .collect::<Vec<_>>();
        rejections.sort_by_key(|finding| finding.confidence);
        Findings {
            failure: failures
                .into_iter()
                .flatten()
                .max_by_key(|finding| (finding.confidence, finding.is_early)),
            rejections,
            unmatched_errors: faults::describe_unmatched_errors(guard, routes)
                .or_else(|| faults::describe_unmatched_errors(guard, &errors)),
        }
    }

    fn compare<'a>(&'a self, stats: &'a RolloutStats) -> Comparison<'a> {
        Comparison::new(stats, self.baseline, self.elapsed >= self.interval)
    }

    /// Returns whether a finding is certain and based on enough requests.
    fn is_conclusive(&self, finding: &Finding, stats: &RolloutStats) -> bool {
        finding.confidence == Confidence::Certain
            && (finding.is_early || self.has_enough_requests(stats.candidate.requests))
    }

    /// Returns whether increased 4xx responses pause the rollout for an operator's review. An
    /// unrefuted finding does so only when the step could otherwise end.
    fn needs_review(&self, finding: &Finding, stats: &RolloutStats, could_end: bool) -> bool {
        if self.end_condition == EndCondition::Resume {
            return false;
        }
        let blocks_step = finding.confidence == Confidence::Unrefuted
            && could_end
            && self.end_condition == EndCondition::Evidence;
        blocks_step || self.is_conclusive(finding, stats)
    }

    /// Returns whether `requests` is a large enough sample for a verdict. Any sample suffices once
    /// the step could end without `min_requests`.
    fn has_enough_requests(&self, requests: u64) -> bool {
        requests >= self.guard.min_requests
            || (self.end_condition == EndCondition::Interval || !self.needs_requests)
                && self.elapsed >= self.interval
    }

    /// Returns the first unmet requirement for ending the step: an operator's action, time, or
    /// successful requests.
    fn unmet_requirement(&self, comparison: &Comparison<'_>) -> Option<Wait> {
        match self.end_condition {
            EndCondition::Resume => {
                return wait("resume", "`dgate rollout resume`, `promote` or `abort`");
            }
            EndCondition::Next => return wait("next", "`dgate rollout next`"),
            _ if self.elapsed < self.interval => {
                return wait("interval", "the end of the interval");
            }
            _ if self.observed < self.interval.min(MIN_OBSERVATION) => {
                return wait("interval", "new statistics after a restart");
            }
            EndCondition::Interval | EndCondition::Evidence => {}
        }
        let by_time = self.end_condition == EndCondition::Interval;
        if let Some(outage) = faults::describe_outage(self.guard, comparison, by_time) {
            return wait("success", format!("successful responses: {outage}"));
        }
        let RolloutStats {
            live, candidate, ..
        } = comparison.totals;
        let detail = match self.guard.min_requests.saturating_sub(candidate.answered()) {
            missing if missing == 0 || by_time || !self.needs_requests => return None,
            _ if self.has_accepted_all(comparison.totals) => return None,
            missing if self.is_shadow => {
                format!(
                    "{missing} more copies; `dgate rollout diff` counts the requests that are skipped or discarded"
                )
            }
            1 => "1 more request on the candidate".to_owned(),
            missing if !self.has_clients => {
                format!("{missing} more previews, which are the candidate's only requests at 0%")
            }
            missing if self.is_sticky && candidate.requests == 0 && live.requests >= missing => {
                format!(
                    "{missing} requests on the candidate, which has no clients yet; with few clients, start the rollout with `sticky` set to `none`"
                )
            }
            missing => format!("{missing} more requests on the candidate"),
        };
        wait("requests", detail)
    }

    /// Returns a reason to wait for more evidence. A small step defers inconclusive faults to the
    /// next step, which has more clients.
    fn wait_for_evidence(
        &self,
        comparison: &Comparison<'_>,
        mut findings: Findings,
        includes_weak_findings: bool,
        recovering: bool,
    ) -> Option<Wait> {
        let finding = [findings.failure, findings.rejections.pop()]
            .into_iter()
            .flatten()
            .find(|finding| includes_weak_findings || finding.confidence > Confidence::Likely);
        if self.end_condition == EndCondition::Evidence {
            if let Some(Finding { reason, .. }) = finding {
                return wait(
                    "evidence",
                    format!("more clients, to confirm or refute {reason}"),
                );
            }
            if let Some(reason) = findings.unmatched_errors
                && self.is_last
                && !self.has_waited_long()
            {
                return wait(
                    "evidence",
                    format!("more requests, to confirm or refute {reason}"),
                );
            }
        }
        if !recovering {
            return None;
        }
        let slow = latency::describe_slow_route(self.guard, comparison)?;
        wait("evidence", format!("the end of the warm-up of {slow}"))
    }
}

/// Pauses for `strongest`. The same requests appear in several rows, so one review covers all
/// findings, and the reason names each of them.
fn review_rejections(strongest: &Finding, all: &[Finding]) -> Verdict {
    let mut others: BTreeSet<_> = all.iter().map(|finding| finding.subject.as_str()).collect();
    others.remove(strongest.subject.as_str());
    let mut reason = strongest.reason.clone();
    if !others.is_empty() {
        reason += &format!("; also affected: {}", Vec::from_iter(others).join(", "));
    }
    Verdict::PauseForReview {
        approvals: all
            .iter()
            .map(|finding| Approval::Rejections(finding.row.clone()))
            .collect(),
        reason: reason + "; if that is intended, resume the rollout",
    }
}

fn wait(code: &'static str, detail: impl Into<String>) -> Option<Wait> {
    Some(Wait::new(code, detail))
}
