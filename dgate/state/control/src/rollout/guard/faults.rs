//! Compares the fault rates of a rollout's candidate and live versions: errors, exceeded module
//! limits and 4xx responses.
//!
//! Each route is tested individually and as part of a *pool* (the sum of several routes). A test
//! yields *evidence*, the negative natural logarithm of its p-value. `LIKELY` and `CERTAIN` are the
//! thresholds for 95 % and 99.9 % confidence.

use super::approval::{Approval, RowName};
use super::comparison::{ComparedRoutes, Comparison, MIN_SAMPLE, is_idle};
use super::evidence::{CERTAIN, LIKELY, Ranking, Rate};
use dgate_model::resource::rollout::{Guard, Percent};
use dgate_model::rollout_stats::{Client, Counts, Fault, RouteKey};

/// A route that almost always fails gets a verdict after this many failures, even below
/// `min_requests`.
pub(super) const EARLY_FAILURES: u64 = 50;

/// The minimum number of failures that can block a step indefinitely. A rarely used route may never
/// receive another request.
const MIN_FAILURES: u64 = 3;

/// The fault ratio from which a route counts as almost always failing.
pub(super) const SEVERE_FAULT_RATIO: f64 = 0.75;

/// The number of affected clients that confirms a regression when there is no live version to
/// compare with.
const MIN_AFFECTED_CLIENTS: usize = 3;

/// The fault ratio assumed for a live version without statistics.
const ASSUMED_FAULT_RATIO: f64 = 0.001;

/// The request-level equivalent of `LIKELY`. That test understates evidence by a factor of about 2.
const MIN_REQUEST_EVIDENCE: f64 = LIKELY / 2.0;

/// The allowed increase in 4xx responses, in percentage points.
const MAX_CLIENT_ERROR_INCREASE: Percent = Percent(500);

/// The guard's confidence that the candidate is worse.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Confidence {
    /// The evidence is weak, and more requests are needed.
    Likely,
    /// All observations indicate a regression, but there are too few for a verdict.
    Unrefuted,
    Certain,
}

/// A suspected or confirmed regression on a route.
pub(super) struct Finding {
    pub(super) confidence: Confidence,
    /// Whether the finding applies even before the candidate reaches `min_requests`.
    pub(super) is_early: bool,
    /// The name under which an approval of the finding is stored.
    pub(super) row: RowName,
    /// What the finding is about, such as `route shop` or `service payments`.
    pub(super) subject: String,
    pub(super) reason: String,
}

/// A type of fault to compare, with its allowed increase.
#[derive(Clone, Copy)]
enum Check {
    Errors(Percent),
    ModuleLimits(u64),
    ClientErrors,
    /// Errors and 4xx responses together.
    Unsuccessful,
}

/// Returns the strongest finding about errors or exceeded module limits.
pub(super) fn find_error_regression(guard: &Guard, comparison: &Comparison<'_>) -> Option<Finding> {
    let errors = guard.error_ratio.get().map(Check::Errors);
    let checks = [errors, guard.module_limits.get().map(Check::ModuleLimits)];
    let mut findings = Vec::new();
    for check in checks.into_iter().flatten() {
        let count = |counts: &Counts| check.count(|fault| counts.count(fault));
        if count(&comparison.totals.candidate) == 0 {
            continue;
        }
        let has_live_traffic = |subject: &ComparedRoutes<'_>| subject.live.requests > 0;
        let exceeds_limit = |sum: &ComparedRoutes<'_>| check.is_exceeded(&sum.candidate);
        let pools = [
            comparison.pool(has_live_traffic, count, exceeds_limit),
            comparison.pool(
                |s| !has_live_traffic(s) && (s.route.new || comparison.is_idle()),
                count,
                exceeds_limit,
            ),
        ];
        // `max_by_key` returns the last maximum, so a single route wins a tie with a pool.
        let subjects = pools.iter().flatten().chain(&comparison.routes);
        findings.extend(subjects.filter_map(|subject| check.evaluate(subject, comparison)));
    }
    findings
        .into_iter()
        .max_by_key(|finding| (finding.confidence, finding.is_early))
}

/// Returns the findings about increased 4xx responses, ignoring the approved rows. For
/// uses, redirects count too.
pub(super) fn find_4xx_regressions(
    guard: &Guard,
    comparison: &Comparison<'_>,
    approvals: &[Approval],
) -> Vec<Finding> {
    if guard.error_ratio.get().is_none() {
        return Vec::new();
    }
    let unreviewed_routes = comparison.routes.iter().filter(|subject| {
        let row = RowName(subject.route.name.to_string());
        subject.live.requests > 0 && !approvals.contains(&Approval::Rejections(row))
    });
    let findings = unreviewed_routes.filter_map(|subject| {
        let mut finding = Check::ClientErrors.evaluate(subject, comparison)?;
        // A bug fix may turn a 500 into a 400, so the combined rate must also increase
        // significantly.
        let sum = Check::Unsuccessful.evaluate(subject, comparison)?;
        finding.confidence = finding.confidence.min(sum.confidence);
        Some(finding)
    });
    findings.collect()
}

/// Describes errors above the allowed ratio that the live version has never had. A few of them are
/// not significant, but more requests will either confirm or dilute them.
pub(super) fn describe_unmatched_errors(
    guard: &Guard,
    comparison: &Comparison<'_>,
) -> Option<String> {
    let check = Check::Errors(guard.error_ratio.get()?);
    let subject = comparison.routes.iter().find(|subject| {
        let candidate = &subject.candidate;
        let clients = candidate.clients.values();
        let affected = clients.filter(|c| c.count(Fault::Error) > 0).count();
        let is_one_failing_client = affected == 1 && candidate.count(Fault::Error) >= MIN_FAILURES;
        check.is_exceeded(candidate) && !subject.has_live_errors() && !is_one_failing_client
    })?;
    Some(check.reason(subject))
}

/// Describes an outage that comparing the versions would miss: most requests fail on both versions,
/// or on the candidate as a whole.
pub(super) fn describe_outage(
    guard: &Guard,
    comparison: &Comparison<'_>,
    only_if_both_fail: bool,
) -> Option<String> {
    guard.error_ratio.get()?;
    let totals = comparison.totals;
    // A route that is only compiled again, because it might call a changed service, has no say.
    let uses_change = |route: &RouteKey| {
        totals.exposed_requests.is_empty() || totals.exposed_requests.contains_key(&route.name)
    };
    let is_majority = |errors: u64, requests: u64| 2 * errors > requests;
    let mostly_fails = |counts: &Counts| is_majority(counts.count(Fault::Error), counts.requests);
    let count_failing_clients = |counts: &Counts| {
        let clients = counts.clients.values();
        clients
            .filter(|c| is_majority(c.count(Fault::Error), c.requests))
            .count()
    };
    let on_both = comparison.routes.iter().find(
        |ComparedRoutes {
             route,
             live,
             candidate,
             ..
         }| {
            uses_change(route)
                && mostly_fails(live)
                && mostly_fails(candidate)
                && candidate.requests >= MIN_FAILURES
                && 2 * count_failing_clients(candidate) > candidate.clients.len().max(2)
        },
    );
    if let Some(subject) = on_both {
        return Some(format!("most requests of {subject} fail on both versions"));
    }
    if !mostly_fails(&totals.candidate) {
        return None;
    }
    if mostly_fails(&totals.live) {
        return Some("most requests fail on both versions".to_owned());
    }
    if only_if_both_fail {
        return None;
    }
    let mut failing_clients = 0;
    let mut clients = 0;
    for subject in &comparison.routes {
        failing_clients += count_failing_clients(&subject.candidate);
        clients += subject.candidate.clients.len();
    }
    (2 * failing_clients > clients).then(|| "most requests fail on the candidate".to_owned())
}

impl Check {
    fn fault(self) -> Fault {
        match self {
            Self::Errors(_) => Fault::Error,
            Self::ModuleLimits(_) => Fault::ModuleLimit,
            Self::ClientErrors | Self::Unsuccessful => Fault::ClientError,
        }
    }

    /// Counts the faults relevant to this check, given the count for each fault type.
    fn count(self, count_for: impl Fn(Fault) -> u64) -> u64 {
        match self {
            Self::Unsuccessful => count_for(Fault::Error) + count_for(Fault::ClientError),
            _ => count_for(self.fault()),
        }
    }

    fn client_rate(self, client: &Client) -> Rate {
        Rate::new(self.count(|fault| client.count(fault)), client.requests)
    }

    fn rate(self, counts: &Counts) -> Rate {
        Rate::new(self.count(|fault| counts.count(fault)), counts.requests)
    }

    /// Returns the number of additional faults allowed in `requests` requests.
    fn allowed(self, requests: f64) -> f64 {
        match self {
            Self::Errors(allowed) => allowed.ratio() * requests,
            Self::ModuleLimits(allowed) => allowed as f64,
            Self::ClientErrors | Self::Unsuccessful => MAX_CLIENT_ERROR_INCREASE.ratio() * requests,
        }
    }

    fn allowed_ratio(self, requests: f64) -> f64 {
        self.allowed(requests) / requests
    }

    fn is_exceeded(self, candidate: &Counts) -> bool {
        let rate = self.rate(candidate);
        rate.events > self.allowed(rate.requests)
    }

    /// Tests a route or pool for a regression, first across requests and then across clients.
    fn evaluate(
        self,
        subject: &ComparedRoutes<'_>,
        comparison: &Comparison<'_>,
    ) -> Option<Finding> {
        if !self.is_exceeded(&subject.candidate) {
            return None;
        }
        let requests = self.test_requests(subject, comparison);
        if requests.evidence() < MIN_REQUEST_EVIDENCE {
            return None;
        }
        let clients = self.test_clients(subject, &requests);
        let results = TestResults { requests, clients };
        Some(Finding {
            confidence: results.confidence(subject, comparison)?,
            is_early: results.requests.allows_early_verdict(),
            row: RowName(subject.route.name.to_string()),
            subject: subject.to_string(),
            reason: self.reason(subject),
        })
    }

    /// Returns whether the route is new, or its live version is idle and has no faults.
    fn has_no_live_version(
        self,
        subject: &ComparedRoutes<'_>,
        comparison: &Comparison<'_>,
    ) -> bool {
        if subject.route.new {
            return true;
        }
        let live = &*subject.live;
        let is_unused =
            is_idle(live, &subject.candidate) || live.requests == 0 && comparison.is_idle();
        is_unused && self.rate(live).events == 0.0
    }

    /// Compares the candidate's fault rate with the live rate, or with an assumed rate if there is
    /// no live traffic.
    fn test_requests(
        self,
        subject: &ComparedRoutes<'_>,
        comparison: &Comparison<'_>,
    ) -> RequestTest {
        let live = &*subject.live;
        let candidate = &*subject.candidate;
        let rate = self.rate(candidate);
        let has_no_live_version = self.has_no_live_version(subject, comparison);
        if has_no_live_version || live.requests == 0 {
            let limit = self.allowed_ratio(rate.requests) + ASSUMED_FAULT_RATIO;
            return RequestTest {
                rate,
                has_no_live_version,
                overall_evidence: rate.evidence_above_limit(limit),
                evidence_without_outliers: 0.0,
            };
        }
        let evidence = |new: Rate, old: Rate| new.evidence_above(old, self.allowed(new.requests));
        RequestTest {
            rate,
            has_no_live_version,
            overall_evidence: evidence(rate, self.rate(live)),
            evidence_without_outliers: evidence(
                self.rate_without_outliers(candidate),
                self.rate_without_outliers(live),
            ),
        }
    }

    /// Ranks the clients of both versions by their fault ratios.
    fn test_clients(self, subject: &ComparedRoutes<'_>, requests: &RequestTest) -> ClientTest {
        let ratio =
            |client: &Client| (client.requests > 0).then(|| self.client_rate(client).ratio());
        // If outliers explain the whole difference, each client must exceed the limit individually.
        let allowance = if requests.evidence_without_outliers > MIN_REQUEST_EVIDENCE {
            0.0
        } else {
            self.allowed_ratio(requests.rate.requests)
        };
        let clients = subject.candidate.clients.values();
        ClientTest {
            ranking: subject.rank(ratio, |ratio| ratio - allowance, |now, then| now - then),
            affected: clients
                .filter(|client| self.client_rate(client).events > 0.0)
                .count(),
            failed_before: subject
                .former_clients()
                .any(|client| ratio(client) > Some(0.5)),
        }
    }

    /// Returns the fault rate without outlier clients, which could mask a regression by inflating
    /// the live version's rate.
    ///
    /// An outlier has at least three faults, and fails more often than the other clients with twice
    /// the evidence of `CERTAIN`. At most a tenth of the clients (rounded up) are excluded.
    fn rate_without_outliers(self, counts: &Counts) -> Rate {
        let mut rates: Vec<_> = counts
            .clients
            .values()
            .map(|client| self.client_rate(client))
            .filter(|rate| rate.events > 2.0)
            .collect();
        rates.sort_by(|a, b| b.ratio().total_cmp(&a.ratio()));
        let mut trimmed = self.rate(counts);
        for client in rates.into_iter().take(counts.clients.len().div_ceil(10)) {
            let rest = Rate {
                events: (trimmed.events - client.events).max(0.0),
                requests: trimmed.requests - client.requests,
            };
            if rest.requests >= MIN_SAMPLE as f64
                && client.evidence_above(rest, 0.0) > 2.0 * CERTAIN
            {
                trimmed = rest;
            }
        }
        trimmed
    }

    fn reason(self, subject: &ComparedRoutes<'_>) -> String {
        let (name, verb, allowed) = match self {
            Self::Errors(allowed) => ("error_ratio", "failed", allowed.to_string()),
            Self::ModuleLimits(allowed) => {
                ("module_limits", "exceeded a limit", allowed.to_string())
            }
            Self::ClientErrors | Self::Unsuccessful if subject.is_use => (
                "4xx or 3xx",
                "were rejected or redirected",
                MAX_CLIENT_ERROR_INCREASE.to_string(),
            ),
            Self::ClientErrors | Self::Unsuccessful => (
                "4xx",
                "were rejected",
                MAX_CLIENT_ERROR_INCREASE.to_string(),
            ),
        };
        let [new, old] = [&subject.candidate, &subject.live].map(|counts| {
            let rate = self.rate(counts);
            match self {
                Self::ModuleLimits(_) => format!("{} of {}", rate.events, rate.requests),
                _ => format!("{:.1}% of {}", 100.0 * rate.ratio(), rate.requests),
            }
        });
        let mut reason = format!("{name}: {subject}: {new} requests {verb} on the candidate");
        reason += &match subject.live.requests {
            0 => format!(" (allowed: {allowed})"),
            _ => format!(
                ", and {old} on {} (allowed: {allowed} more)",
                subject.live_label()
            ),
        };
        if let Some(example) = subject.candidate.example(self.fault()) {
            reason += &format!("; for example {example}");
        }
        reason
    }
}

/// The result of comparing fault rates across requests.
struct RequestTest {
    /// The candidate's fault rate.
    rate: Rate,
    has_no_live_version: bool,
    overall_evidence: f64,
    evidence_without_outliers: f64,
}

impl RequestTest {
    fn evidence(&self) -> f64 {
        self.overall_evidence.max(self.evidence_without_outliers)
    }

    fn nearly_always_fails(&self) -> bool {
        self.rate.ratio() >= SEVERE_FAULT_RATIO
    }

    fn allows_early_verdict(&self) -> bool {
        self.nearly_always_fails() && self.rate.events >= EARLY_FAILURES as f64
    }
}

/// The result of comparing fault rates across clients.
struct ClientTest {
    ranking: Ranking,
    /// The number of candidate clients with at least one fault.
    affected: usize,
    /// Whether a candidate client already failed most of its requests on the live version.
    failed_before: bool,
}

/// The results of both tests, which together determine the confidence of a finding.
struct TestResults {
    requests: RequestTest,
    clients: ClientTest,
}

impl TestResults {
    /// Returns the confidence that the candidate is worse, or `None` if the evidence is too weak.
    fn confidence(
        &self,
        subject: &ComparedRoutes<'_>,
        comparison: &Comparison<'_>,
    ) -> Option<Confidence> {
        let is_significant = self.requests.evidence() > comparison.required_evidence();
        if is_significant && self.is_confirmed_by_clients(subject, comparison) {
            return Some(Confidence::Certain);
        }
        if is_significant && self.clients_suggest(subject) || self.is_new_total_failure(subject) {
            return Some(Confidence::Unrefuted);
        }
        let ranking = &self.clients.ranking;
        (ranking.evidence > LIKELY || ranking.all_worse_than_live).then_some(Confidence::Likely)
    }

    /// Returns whether the client-level results are strong enough for a verdict.
    fn is_confirmed_by_clients(
        &self,
        subject: &ComparedRoutes<'_>,
        comparison: &Comparison<'_>,
    ) -> bool {
        let Self { requests, clients } = self;
        let is_severe = requests.nearly_always_fails() && !clients.failed_before;
        if comparison.is_confirmed_by_clients(subject, &clients.ranking, is_severe) {
            return true;
        }
        if requests.has_no_live_version && clients.affected >= MIN_AFFECTED_CLIENTS {
            return true;
        }
        // With too few clients for a ranking, the requests decide alone.
        let requests_suffice = requests.nearly_always_fails() || requests.has_no_live_version;
        requests_suffice && !clients.failed_before && comparison.has_few_clients()
    }

    /// Returns whether the client ranking indicates a regression, even if too weakly for a verdict.
    fn clients_suggest(&self, subject: &ComparedRoutes<'_>) -> bool {
        let ranking = &self.clients.ranking;
        let are_all_worse = ranking.all_worse_than_live && subject.live.requests > 0;
        are_all_worse && !self.clients.failed_before || ranking.evidence > LIKELY + 1.0
    }

    /// Returns whether every candidate request fails, although its clients did not fail before.
    fn is_new_total_failure(&self, subject: &ComparedRoutes<'_>) -> bool {
        let min_requests = if subject.route.new || self.clients.affected > 1 {
            MIN_FAILURES
        } else {
            MIN_SAMPLE
        };
        let rate = self.requests.rate;
        rate.events == rate.requests
            && subject.candidate.requests >= min_requests
            && !self.clients.failed_before
    }
}
