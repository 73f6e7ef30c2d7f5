//! Arranges the uses of routes, services, endpoints and modules as rows that the statistical tests
//! for routes can compare. A row has the resource's own results, so it reveals failures that a
//! fallback hides or that other requests of the route dilute.

use super::comparison::{Baseline, MIN_SAMPLE, is_idle, row_key};
use super::evidence::Rate;
use super::faults::SEVERE_FAULT_RATIO;
use dgate_model::rollout_stats::{Counts, Fault, RolloutStats, RouteKey, UseKey, UseKind};

/// Returns the rows whose errors are compared. A route's errors are already in its own statistics.
pub(super) fn error_rows(stats: &RolloutStats, baseline: &Baseline) -> RolloutStats {
    let mut rows = RolloutStats::default();
    for (key, [live, candidate]) in &stats.uses {
        if key.kind == UseKind::Route || candidate.count(Fault::Error) == 0 {
            continue;
        }
        let mut row = row_key(key);
        let mut live = with_baseline(live, candidate, baseline.get(&row));
        let lacks_live_uses = live.requests == 0 || is_idle(&live, candidate);
        if key.route.is_some() && (lacks_live_uses || is_covered(key, candidate, stats)) {
            continue;
        }
        if lacks_live_uses {
            match counterpart(key, stats) {
                Some(other) => live = other,
                // No hook is expected to throw, so the threshold for a new route applies.
                None if key.kind == UseKind::Module => row.new = live.count(Fault::Error) == 0,
                None if error_ratio(candidate) >= SEVERE_FAULT_RATIO => {}
                // The usual error rate of this service or function is unknown.
                None => continue,
            }
        }
        add_row(&mut rows, row, live, candidate);
    }
    rows
}

/// Whether other rows already show the errors of one route's uses: the route's own row, unless the
/// errors are hidden from its clients, or the resource's row, if the resource has no other route.
fn is_covered(key: &UseKey, candidate: &Counts, stats: &RolloutStats) -> bool {
    let counts_of = |key: UseKey| stats.uses.get(&key).map(|[_, counts]| counts);
    let route = key
        .route
        .clone()
        .and_then(|name| counts_of(UseKey::new(UseKind::Route, name)));
    let all_routes = counts_of(UseKey {
        route: None,
        ..key.clone()
    });
    route.is_some_and(|route| route.count(Fault::Error) >= candidate.count(Fault::Error))
        || all_routes.is_some_and(|all| all.requests == candidate.requests)
}

/// Returns the rows whose rejections and redirects are compared. Those may be normal for a service,
/// so only its own live version is a valid baseline.
pub(super) fn rejection_rows(stats: &RolloutStats, baseline: &Baseline) -> RolloutStats {
    let mut rows = RolloutStats::default();
    for (key, [live, candidate]) in &stats.uses {
        if key.kind != UseKind::Endpoint
            && key.route.is_none()
            && candidate.count(Fault::ClientError) > 0
        {
            let row = row_key(key);
            let live = with_baseline(live, candidate, baseline.get(&row));
            add_row(&mut rows, row, live, candidate);
        }
    }
    rows
}

/// Adds the live version's uses from earlier steps, if it has almost none in this step.
fn with_baseline(live: &Counts, candidate: &Counts, earlier: Option<&Counts>) -> Counts {
    let mut live = live.clone();
    if let Some(earlier) = earlier
        && is_idle(&live, candidate)
    {
        live.add(earlier);
    }
    live
}

/// Finds live uses to compare with a service or endpoint that only the candidate uses, because it
/// usually replaces one. The least reliable one is chosen, so that an equal replacement passes.
fn counterpart(key: &UseKey, stats: &RolloutStats) -> Option<Counts> {
    if !matches!(key.kind, UseKind::Service | UseKind::Endpoint) {
        return None;
    }
    let others = stats.uses.iter().filter(|(other, [live, _])| {
        other.kind == key.kind && other.route.is_none() && live.requests >= MIN_SAMPLE
    });
    let (_, [live, _]) = others.max_by(|(a, [a_live, _]), (b, [b_live, _])| {
        let by_service = (a.name == key.name).cmp(&(b.name == key.name));
        by_service.then(error_ratio(a_live).total_cmp(&error_ratio(b_live)))
    })?;
    Some(live.clone())
}

fn error_ratio(counts: &Counts) -> f64 {
    Rate::new(counts.count(Fault::Error), counts.requests).ratio()
}

fn add_row(rows: &mut RolloutStats, key: RouteKey, live: Counts, candidate: &Counts) {
    rows.live.add_totals(&live);
    rows.candidate.add_totals(candidate);
    rows.routes.insert(key, [live, candidate.clone()]);
}
