//! Pairs the statistics of a canary release's new version (the *candidate*) with the live
//! version's, both per route and *pooled* (summed across routes). A release proceeds in *steps*
//! with increasing traffic shares.
//!
//! Per-client statistics are keyed by *slot*, the bucket that a client is hashed to. *Evidence* is
//! the negative natural logarithm of a p-value.

use super::approval::RowName;
use super::cold_cache::estimate_at_equal_miss_rate;
use super::evidence::{CERTAIN, LIKELY, Ranking};
use dgate_model::rollout_stats::{Client, Counts, Fault, RolloutStats, RouteKey, UseKey};
use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

/// The minimum number of requests for a comparison.
pub(super) const MIN_SAMPLE: u64 = 20;

/// The minimum number of live clients for a meaningful ranking.
const FEW_CLIENTS: usize = 5;

/// The live version's statistics from earlier steps.
pub(in crate::rollout) type Baseline = BTreeMap<RouteKey, Counts>;

/// The live and candidate statistics of one route or a pool of routes.
pub(super) struct ComparedRoutes<'a> {
    /// The route, or the pool's representative route.
    pub(super) route: &'a RouteKey,
    pub(super) routes: usize,
    pub(super) live: Cow<'a, Counts>,
    pub(super) candidate: Cow<'a, Counts>,
    /// The live version's statistics from earlier steps.
    earlier: Option<Cow<'a, Counts>>,
    /// Whether `live` includes `earlier`.
    includes_baseline: bool,
    /// Whether `live` was adjusted to the candidate's cache miss rate.
    is_estimated: bool,
    /// Whether this is a row of [uses](super::uses), whose name includes its kind.
    pub(super) is_use: bool,
}

/// The statistics of one rollout step, paired by route.
pub(super) struct Comparison<'a> {
    pub(super) totals: &'a RolloutStats,
    pub(super) routes: Vec<ComparedRoutes<'a>>,
    /// The number of rows that are tested, including those that were left out as faultless.
    tests: usize,
    /// Whether the rows are [uses](super::uses), which overlap and so cannot be pooled.
    has_uses: bool,
    /// For uses, the result of [`Self::has_few_clients`] for the routes.
    site_has_few_clients: Option<bool>,
    /// Whether the step's interval has elapsed.
    interval_elapsed: bool,
}

/// The name of a row of uses in the baseline, in messages, and in approvals.
pub(super) fn row_key(key: &UseKey) -> RouteKey {
    RouteKey {
        name: RowName::from(key).0.into(),
        new: false,
    }
}

/// The baseline for the next step.
pub(in crate::rollout) fn next_baseline(stats: &RolloutStats, baseline: &Baseline) -> Baseline {
    let mut next = baseline.clone();
    let routes = stats.routes.iter().filter(|(route, _)| !route.new);
    let routes = routes.map(|(route, counts)| (route.clone(), counts));
    let uses = stats
        .uses
        .iter()
        .map(|(key, counts)| (row_key(key), counts));
    for (route, [live, _]) in routes.chain(uses) {
        let route_baseline = next.entry(route).or_default();
        if live.requests < MIN_SAMPLE {
            route_baseline.add(live)
        } else {
            route_baseline.clone_from(live)
        }
    }
    next
}

/// Returns whether the live version receives almost none of the traffic: too few requests for a
/// comparison, and less than a tenth of the candidate's.
pub(super) fn is_idle(live: &Counts, candidate: &Counts) -> bool {
    live.requests < MIN_SAMPLE
        && candidate.requests.max(candidate.latency.total()) >= MIN_SAMPLE + 10 * live.requests
}

impl<'a> Comparison<'a> {
    pub(super) fn new(
        totals: &'a RolloutStats,
        baseline: &'a Baseline,
        interval_elapsed: bool,
    ) -> Self {
        let all_idle = is_idle(&totals.live, &totals.candidate);
        let subject = |(route, [live, candidate]): (&'a RouteKey, &'a [Counts; 2])| {
            let earlier = baseline.get(route);
            // Only concurrent traffic reveals incidents that affect both versions, so the baseline
            // is a last resort.
            let lacks_live_requests = all_idle || is_idle(live, candidate);
            let replacement = if lacks_live_requests { earlier } else { None };
            let mut live = if route.new {
                Cow::default()
            } else {
                Cow::Borrowed(live)
            };
            if let Some(earlier) = replacement {
                live.to_mut().add(earlier);
            }
            let sample = totals.live_misses.get(route);
            let estimate =
                sample.and_then(|sample| estimate_at_equal_miss_rate(&live, candidate, sample));
            ComparedRoutes {
                route,
                routes: 1,
                is_estimated: estimate.is_some(),
                live: estimate.map_or(live, Cow::Owned),
                candidate: Cow::Borrowed(candidate),
                earlier: earlier.map(Cow::Borrowed),
                includes_baseline: replacement.is_some(),
                is_use: false,
            }
        };
        let routes = totals.routes.iter().map(subject).collect();
        Self {
            totals,
            routes,
            tests: totals.routes.len(),
            has_uses: false,
            site_has_few_clients: None,
            interval_elapsed,
        }
    }

    /// Compares `rows` of [uses](super::uses) from the same step as this comparison of routes.
    pub(super) fn with_uses(&self, rows: &'a RolloutStats) -> Self {
        let subject =
            |(route, [live, candidate]): (&'a RouteKey, &'a [Counts; 2])| ComparedRoutes {
                route,
                routes: 1,
                live: Cow::Borrowed(live),
                candidate: Cow::Borrowed(candidate),
                earlier: None,
                includes_baseline: false,
                is_estimated: false,
                is_use: true,
            };
        Self {
            totals: rows,
            routes: rows.routes.iter().map(subject).collect(),
            tests: self.totals.uses.len(),
            has_uses: true,
            site_has_few_clients: Some(self.has_few_clients()),
            interval_elapsed: self.interval_elapsed,
        }
    }

    /// Sums the routes selected by `includes`, which reveals a small regression spread over many
    /// routes. Returns `None` for fewer than two routes.
    ///
    /// The route with the greatest `weight` represents the pool. Merging per-client statistics is
    /// expensive, so `is_suspect` first filters the pool by its totals.
    pub(super) fn pool(
        &self,
        includes: impl Fn(&ComparedRoutes<'_>) -> bool,
        weight: impl Fn(&Counts) -> u64,
        is_suspect: impl Fn(&ComparedRoutes<'_>) -> bool,
    ) -> Option<ComparedRoutes<'a>> {
        if self.has_uses {
            return None;
        }
        let all_idle = self.is_idle();
        let comparable_routes = self
            .routes
            .iter()
            .filter(|subject| all_idle || !subject.includes_baseline);
        let mut parts: Vec<_> = comparable_routes
            .filter(|subject| includes(subject))
            .collect();
        // Merging keeps the example requests of the route added last, so add the representative
        // route last.
        parts.sort_by_key(|subject| weight(&subject.candidate));
        if parts.len() < 2 {
            return None;
        }
        let mut sum = ComparedRoutes {
            route: parts.last()?.route,
            routes: parts.len(),
            live: Cow::default(),
            candidate: Cow::default(),
            earlier: None,
            includes_baseline: all_idle,
            is_estimated: parts.iter().any(|part| part.is_estimated),
            is_use: false,
        };
        for part in &parts {
            sum.live.to_mut().add_totals(&part.live);
            sum.candidate.to_mut().add_totals(&part.candidate);
        }
        if !is_suspect(&sum) {
            return None;
        }
        for part in &parts {
            sum.live.to_mut().add_clients(&part.live);
            sum.candidate.to_mut().add_clients(&part.candidate);
            if let Some(earlier) = &part.earlier {
                sum.earlier
                    .get_or_insert_default()
                    .to_mut()
                    .add_clients(earlier);
            }
        }
        Some(sum)
    }

    /// Returns the evidence threshold for a verdict, with a Bonferroni correction because each
    /// route is another chance of a false positive.
    pub(super) fn required_evidence(&self) -> f64 {
        CERTAIN + (self.tests.max(1) as f64).ln()
    }

    /// Returns whether the per-client ranking confirms a regression.
    ///
    /// With few clients, the rank test cannot reach significance. It then suffices that every
    /// candidate client scores worse than every live client, provided that the regression is severe
    /// or the same clients did better in an earlier step.
    pub(super) fn is_confirmed_by_clients(
        &self,
        subject: &ComparedRoutes<'_>,
        ranking: &Ranking,
        is_severe: bool,
    ) -> bool {
        let live = &subject.live.clients;
        let mut slots = subject.candidate.clients.keys();
        match (slots.next(), slots.next()) {
            _ if ranking.evidence > self.required_evidence() => true,
            _ if !ranking.all_worse_than_live || live.is_empty() => false,
            // A single client can only be compared with itself.
            (Some(slot), None) => {
                live.contains_key(slot) || ranking.all_worse_than_before && is_severe
            }
            _ => {
                is_severe
                    || ranking.all_worse_than_before && self.interval_elapsed
                    // A single route needs no correction for multiple comparisons, so about 98 %
                    // confidence suffices.
                    || self.tests == 1 && ranking.evidence > LIKELY + 1.0
            }
        }
    }

    /// Returns whether the live version receives almost none of the step's traffic.
    pub(super) fn is_idle(&self) -> bool {
        is_idle(&self.totals.live, &self.totals.candidate)
    }

    /// Returns whether the rollout has so few clients that only the request-level test can be used.
    pub(super) fn has_few_clients(&self) -> bool {
        // One resource may have a single client on a site with many.
        if let Some(has_few_clients) = self.site_has_few_clients {
            return has_few_clients;
        }
        let has_fewer_clients = |limit: usize, version: fn(&'_ ComparedRoutes<'a>) -> Vec<u16>| {
            let slots = self.routes.iter().flat_map(version);
            slots.collect::<BTreeSet<_>>().len() < limit
        };
        fn first_clients(counts: &Counts) -> Vec<u16> {
            counts.clients.keys().take(FEW_CLIENTS).copied().collect()
        }
        // At most two candidate clients, and too few live clients to rank them against.
        has_fewer_clients(3, |subject| first_clients(&subject.candidate))
            && has_fewer_clients(FEW_CLIENTS, |subject| first_clients(&subject.live))
    }
}

impl ComparedRoutes<'_> {
    /// Describes the source of `live` for a verdict message.
    pub(super) fn live_label(&self) -> &'static str {
        if self.is_estimated {
            "the live version with as many cache misses"
        } else {
            "the live version"
        }
    }

    /// Returns whether the live version has had an error, in this step or an earlier one.
    pub(super) fn has_live_errors(&self) -> bool {
        let mut all = self.earlier.iter().chain([&self.live]);
        all.any(|counts| counts.count(Fault::Error) > 0)
    }

    /// Returns the same routes with different statistics.
    pub(super) fn with_counts(&self, live: Counts, candidate: Counts) -> Self {
        Self {
            live: Cow::Owned(live),
            candidate: Cow::Owned(candidate),
            earlier: self.earlier.clone(),
            ..*self
        }
    }

    /// Returns the statistics that the candidate's clients had on the live version in earlier
    /// steps.
    pub(super) fn former_clients(&self) -> impl Iterator<Item = &Client> {
        let slots = self.candidate.clients.keys();
        slots.filter_map(|slot| self.earlier.as_ref()?.clients.get(slot))
    }

    /// Ranks the clients of both versions by `score`, after applying `allowance` to the candidate's
    /// scores.
    ///
    /// Clients are also ranked by `change(current_score, earlier_score)`. This paired comparison
    /// detects a regression even among a few very different clients.
    pub(super) fn rank(
        &self,
        score: impl Fn(&Client) -> Option<f64>,
        allowance: impl Fn(f64) -> f64,
        change: impl Fn(f64, f64) -> f64,
    ) -> Ranking {
        let ranking = |adjust: &dyn Fn(&u16, f64) -> Option<f64>| {
            let live = self.live.clients.iter();
            let live = live.filter_map(|(slot, client)| adjust(slot, score(client)?));
            let candidate = self.candidate.clients.iter();
            let candidate =
                candidate.filter_map(|(slot, client)| adjust(slot, allowance(score(client)?)));
            Ranking::new(&live.collect::<Vec<_>>(), &candidate.collect::<Vec<_>>())
        };
        let mut combined_ranking = ranking(&|_, now| Some(now));
        if !self.includes_baseline
            && let Some(earlier) = &self.earlier
        {
            let changed =
                ranking(&|slot, now| Some(change(now, score(earlier.clients.get(slot)?)?)));
            combined_ranking.evidence = combined_ranking.evidence.max(changed.evidence);
            combined_ranking.all_worse_than_before = changed.all_worse_than_live;
        }
        combined_ranking
    }
}

impl fmt::Display for ComparedRoutes<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = &self.route.name;
        match (self.routes, self.route.new) {
            _ if self.is_use => f.write_str(name),
            (1, false) => write!(f, "route {name}"),
            (1, true) => write!(f, "new route {name}"),
            (routes, false) => write!(f, "{routes} routes, especially {name}"),
            (routes, true) => write!(f, "{routes} new routes, especially {name}"),
        }
    }
}
