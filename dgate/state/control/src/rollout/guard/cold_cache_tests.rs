//! Tests the rollout guard on a cached route.

use super::{Baseline, EndCondition, RoundAnalysis, StepContext, Verdict};
use dgate_model::resource::rollout::Guard;
use dgate_model::rollout_stats::{Event, Fault, RolloutStats, RouteKey, Status, Version};
use std::time::Duration;

/// The candidate's misses and errors per 100 requests. The remaining requests are hits.
#[derive(Clone, Copy, Debug)]
struct Candidate {
    misses: u16,
    miss_millis: u64,
    errors: u16,
}

const HARMLESS: Candidate = Candidate {
    misses: 40,
    miss_millis: 100,
    errors: 0,
};

/// Builds one node's statistics. The live version has only hits, and its last 200 misses took 100
/// ms each.
fn stats(candidate: Candidate, live_failures: u64, seconds: u16) -> RolloutStats {
    let route = RouteKey::from("all".to_owned());
    let mut stats = RolloutStats::default();
    let hit = Event {
        counts: true,
        latency: Some(Duration::from_millis(1)),
        is_miss: Some(false),
        ..Event::new("id", Status::Http(200))
    };
    for request in 0..100 * seconds {
        let mut event = hit;
        if request % 100 < candidate.misses {
            event.is_miss = Some(true);
            event.latency = Some(Duration::from_millis(candidate.miss_millis));
        } else if request % 100 < candidate.misses + candidate.errors {
            event.latency = None;
            event.fault = Some(Fault::Error);
        }
        stats.record(&route, Version::Live, 250 + request % 249, &hit);
        stats.record(&route, Version::Candidate, request % 249, &event);
    }
    let sample = stats.live_misses.entry(route).or_default();
    sample.latency.record_many(Duration::from_millis(100), 200);
    sample.after_failure = live_failures;
    stats
}

fn passes(candidate: Candidate, live_failures: u64) -> bool {
    let mut analysis = RoundAnalysis::default();
    for second in 1..=10 {
        let sum = stats(candidate, live_failures, second);
        let stage = StepContext {
            guard: &Guard::default(),
            needs_requests: true,
            is_shadow: false,
            interval: Duration::from_secs(10),
            elapsed: Duration::from_secs(second.into()),
            observed: Duration::from_secs(second.into()),
            end_condition: EndCondition::Evidence,
            warm_up: Duration::from_secs(1),
            baseline: &Baseline::new(),
            approvals: Vec::new(),
            has_clients: true,
            is_sticky: true,
            is_last: true,
            accepts_untried: false,
        };
        match analysis.evaluate(&stage, &sum) {
            Verdict::Advance => return true,
            Verdict::Fail(_) => return false,
            _ => {}
        }
    }
    panic!("no verdict for {candidate:?}");
}

#[test]
fn misses_may_be_as_slow_and_fail_as_often_as_those_of_the_live_version() {
    assert!(passes(HARMLESS, 0));
    assert!(passes(
        Candidate {
            errors: 4,
            ..HARMLESS
        },
        20
    ));
}

#[test]
fn misses_that_are_slower_or_fail_more_often_end_the_rollout() {
    assert!(!passes(
        Candidate {
            miss_millis: 200,
            ..HARMLESS
        },
        0
    ));
    assert!(!passes(
        Candidate {
            errors: 4,
            ..HARMLESS
        },
        0
    ));
    assert!(!passes(
        Candidate {
            errors: 30,
            ..HARMLESS
        },
        20
    ));
}

#[test]
fn a_broken_page_of_the_live_version_does_not_excuse_a_broken_candidate() {
    assert!(!passes(
        Candidate {
            misses: 5,
            errors: 30,
            ..HARMLESS
        },
        200
    ));
}
