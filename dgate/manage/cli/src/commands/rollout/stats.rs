//! Formats rollout statistics: request counts, errors and latencies for the live and candidate
//! versions, in total and for the routes that regressed most, and the evidence for each changed
//! resource.

use std::cmp::Ordering;

use crate::commands::table::{Table, optional};
use dgate_api::messages::{Measurements, RolloutFigures, RouteMeasurements, UseCounts};

/// Maximum number of routes in the table.
const MAX_ROUTES: usize = 10;

const COLUMNS: [&str; 6] = [
    "version",
    "requests",
    "errors",
    "4xx",
    "p99",
    "module limits",
];

/// A table with one row per version.
pub(super) fn totals(stats: &RolloutFigures) -> String {
    let mut rows = Table::new(COLUMNS.into());
    rows.row(cells("live", &stats.live.total));
    rows.row(cells("candidate", &stats.candidate.total));
    rows.text()
}

/// A table with both versions of each route, the worst route first. It starts with an empty line.
pub(super) fn by_route(stats: &RolloutFigures) -> String {
    let pairs = stats.live.routes.iter().zip(&stats.candidate.routes);
    let mut routes: Vec<_> = pairs
        .map(|(live, candidate)| Comparison { live, candidate })
        .collect();
    if routes.is_empty() {
        return String::new();
    }
    routes.sort_by(Comparison::worst_first);
    let mut rows = Table::new([&["route"][..], &COLUMNS[..]].concat());
    for route in routes.iter().take(MAX_ROUTES) {
        let name = route.candidate.route.clone();
        let live = cells("live", &route.live.measurements);
        let candidate = cells("candidate", &route.candidate.measurements);
        if route.candidate.is_new {
            rows.row([vec![name + " (new)"], candidate].concat());
        } else {
            rows.row([vec![name], live].concat());
            rows.row([vec![String::new()], candidate].concat());
        }
    }
    match routes.len().saturating_sub(MAX_ROUTES) {
        0 => format!("\n{}", rows.text()),
        more => format!("\n{}and {more} more in `-o json`\n", rows.text()),
    }
}

/// A table with one row per changed resource. It starts with an empty line.
pub(super) fn by_resource(stats: &RolloutFigures, is_in_progress: bool) -> String {
    let resources = &stats.candidate.resources;
    if resources.is_empty() {
        return String::new();
    }
    let uses = |counts: &UseCounts| match (counts.uses, counts.errors) {
        (uses, 0) => uses.to_string(),
        (uses, errors) => format!("{uses} ({errors} failed)"),
    };
    let mut rows = Table::new(vec!["changed", "evidence", "candidate uses", "live uses"]);
    for resource in resources {
        let name = &resource.name;
        let label = match &resource.url {
            Some(url) => format!("endpoint {url} of {name}"),
            None => format!("{} {name}", resource.kind),
        };
        let state = match &*resource.state {
            "not_tried" if resource.candidate.uses > 0 => "no success".to_owned(),
            "not_tried" if is_in_progress => "not tried yet".to_owned(),
            state => state.replace('_', " "),
        };
        let state = match &resource.failing_part {
            Some(part) if *part != label => format!("{state}: {part}"),
            _ => state,
        };
        rows.row(vec![
            label,
            state,
            uses(&resource.candidate),
            uses(&resource.live),
        ]);
    }
    format!("\n{}", rows.text())
}

/// Both versions of one route.
struct Comparison<'a> {
    live: &'a RouteMeasurements,
    candidate: &'a RouteMeasurements,
}

impl Comparison<'_> {
    /// Orders by the increase of errors, then of 4xx, then of the latency.
    fn worst_first(&self, other: &Self) -> Ordering {
        let by = |measure: fn(&Measurements) -> f64| {
            other.increase(measure).total_cmp(&self.increase(measure))
        };
        let errors = by(|version| ratio(version.errors, version));
        let client_errors = by(|version| ratio(version.client_errors.unwrap_or(0), version));
        let latency = by(|version| version.latency_p99_ms.unwrap_or(0.0));
        errors.then(client_errors).then(latency)
    }

    /// How much higher a value is for the candidate. 0 if it is lower.
    fn increase(&self, measure: fn(&Measurements) -> f64) -> f64 {
        let difference = measure(&self.candidate.measurements) - measure(&self.live.measurements);
        difference.max(0.0)
    }
}

/// Returns `count` as a fraction of the version's requests.
fn ratio(count: u64, version: &Measurements) -> f64 {
    count as f64 / version.requests.max(1) as f64
}

/// The cells for [`COLUMNS`].
fn cells(name: &str, version: &Measurements) -> Vec<String> {
    let with_percentage = |count: u64| match count {
        0 => "0".to_owned(),
        _ => format!("{count} ({:.1}%)", 100.0 * ratio(count, version)),
    };
    let p99 = match version.latency_p99_ms {
        Some(ms) => format!("{ms:.1} ms"),
        None => "-".to_owned(),
    };
    vec![
        name.to_owned(),
        version.requests.to_string(),
        with_percentage(version.errors),
        optional(version.client_errors.map(with_percentage)),
        p99,
        version.module_limits.to_string(),
    ]
}
