//! Drives the guard through whole rollouts with the default settings, in simulated traffic of 100
//! requests a second. The table in `docs/reference/rollouts.md` comes from `table`:
//!
//! ```sh
//! cargo test --release -p dgate-control --lib guard::simulation::table -- --ignored --nocapture
//! ```

use super::{Baseline, EndCondition, RoundAnalysis, StepContext, Verdict, next_baseline, warm_up};
use dgate_core::fuzz::sample_size;
use dgate_model::resource::rollout::{Guard, Percent};
use dgate_model::rollout_stats::{
    ClientPoint, Event, Fault, RolloutStats, RouteKey, Status, Version,
};
use fastrand::Rng;
use std::time::Duration;

const STEPS: [Percent; 3] = [Percent(100), Percent(1000), Percent(5000)];
const INTERVAL: Duration = Duration::from_secs(300);
const RATE: usize = 100;

/// A step that has not ended after this many seconds counts as waiting.
const MAX_STEP_SECONDS: u64 = 1200;

/// The traffic share of the least used route.
const SMALLEST_ROUTE_SHARE: f64 = 0.005;

#[derive(Clone, Copy)]
struct TrafficModel {
    name: &'static str,
    clients: usize,
    /// Zipf-distributed clients: the nth client sends 1/n as many requests as the first. Each has
    /// its own typical latency, and one of the ten busiest always fails.
    skewed: bool,
    /// Clients send bursts of 20 requests. Every two minutes, both versions are slow and fail half
    /// of their requests for 3 s.
    bursts: bool,
    /// One request in 20 has a Pareto-distributed latency with infinite variance.
    heavy_tails: bool,
    /// The number of routes in addition to the least used one. They differ in traffic, error rate
    /// and latency.
    routes: usize,
    /// The candidate is up to ten times slower in the first 45 s of its use in each step.
    warm_up: bool,
}

const EVEN: TrafficModel = TrafficModel {
    name: "1,000 equal clients",
    clients: 1000,
    skewed: false,
    bursts: false,
    heavy_tails: false,
    routes: 1,
    warm_up: false,
};

#[rustfmt::skip]
const MODELS: [TrafficModel; 8] = [
    EVEN,
    TrafficModel { name: "1,000 skewed clients", skewed: true, ..EVEN },
    TrafficModel { name: "20 skewed clients", clients: 20, skewed: true, ..EVEN },
    TrafficModel { name: "bursts", bursts: true, ..EVEN },
    TrafficModel { name: "heavy tails", heavy_tails: true, ..EVEN },
    TrafficModel { name: "20 routes", routes: 19, ..EVEN },
    TrafficModel { name: "warm-up", warm_up: true, ..EVEN },
    TrafficModel { name: "all of these, 1,000 clients", clients: 1000, skewed: true, bursts: true, heavy_tails: true, routes: 19, warm_up: true },
];

#[derive(Clone, Copy, Debug, PartialEq)]
enum Change {
    Identical,
    SmallestRouteFails,
    TwoPointsOfErrors,
    TwiceAsSlow,
    /// A third of the requests gets 500 from the live version, and 400 from the candidate.
    ErrorsBecomeRejections,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum RolloutOutcome {
    Committed,
    RolledBack,
    Waiting,
}

/// Cumulative weights for sampling a random index.
struct Weights(Vec<f64>);

impl Weights {
    fn new(weights: impl Iterator<Item = f64>) -> Self {
        let sums = weights.scan(0.0, |sum, weight| {
            *sum += weight;
            Some(*sum)
        });
        Self(sums.collect())
    }

    fn draw(&self, random: &mut Rng) -> usize {
        let point = random.f64() * self.0[self.0.len() - 1];
        self.0.partition_point(|sum| *sum < point)
    }
}

struct Traffic {
    model: TrafficModel,
    change: Change,
    random: Rng,
    /// Each client's position in the traffic split and its latency factor.
    clients: Vec<(ClientPoint, f64)>,
    senders: Weights,
    failing: Option<usize>,
    /// Each route's key, error ratio and median latency in milliseconds.
    routes: Vec<(RouteKey, f64, f64)>,
    targets: Weights,
    /// The second in which the candidate got the first request of this step.
    first_use: Option<u64>,
    /// The phase of the two-minute cycle of upstream incidents, in seconds.
    incident_phase: u64,
}

/// A log-normal factor with the median 1.
fn log_normal(random: &mut Rng, sigma: f64) -> f64 {
    let normal =
        (-2.0 * (1.0 - random.f64()).ln()).sqrt() * (std::f64::consts::TAU * random.f64()).cos();
    (sigma * normal).exp()
}

impl Traffic {
    fn new(model: TrafficModel, change: Change, seed: u64) -> Self {
        let mut random = Rng::with_seed(seed);
        let sigma = if model.skewed { 0.5 } else { 0.0 };
        let clients = (0..model.clients)
            .map(|_| (ClientPoint(random.u32(..)), log_normal(&mut random, sigma)));
        let clients = clients.collect();
        let routes = (0..=model.routes).map(|n| {
            (
                n.to_string().into(),
                0.01 * random.f64(),
                20.0 * log_normal(&mut random, 1.0),
            )
        });
        let routes = routes.collect();
        let by_rank = |n: usize| 1.0 / (n + 1) as f64;
        let others: f64 = (0..model.routes).map(by_rank).sum();
        let targets = (0..model.routes).map(|n| by_rank(n) / others * (1.0 - SMALLEST_ROUTE_SHARE));
        Self {
            model,
            change,
            clients,
            senders: Weights::new(
                (0..model.clients).map(|n| if model.skewed { by_rank(n) } else { 1.0 }),
            ),
            failing: model.skewed.then(|| random.usize(..10)),
            routes,
            targets: Weights::new(targets.chain([SMALLEST_ROUTE_SHARE])),
            first_use: None,
            incident_phase: random.u64(..120),
            random,
        }
    }

    /// Adds the requests of one second.
    fn send(&mut self, second: u64, share: Percent, stats: &mut RolloutStats) {
        let burst_size = if self.model.bursts { 20 } else { 1 };
        for _ in 0..RATE / burst_size {
            let client = self.senders.draw(&mut self.random);
            (0..burst_size).for_each(|_| self.request(second, share, client, stats));
        }
    }

    fn request(&mut self, second: u64, share: Percent, client: usize, stats: &mut RolloutStats) {
        let model = self.model;
        let random = &mut self.random;
        let (point, factor) = self.clients[client];
        let target = self.targets.draw(random);
        let (route, base_errors, median_millis) = &self.routes[target];
        let mut errors = *base_errors;
        let mut millis = median_millis * factor * log_normal(random, 0.5);
        if model.heavy_tails && random.f64() < 0.05 {
            millis = (2.0 * millis / (1.0 - random.f64()).powf(1.0 / 1.2)).min(30_000.0);
        }
        if model.bursts && (second + self.incident_phase) % 120 < 3 {
            errors = 0.5;
            millis *= 5.0;
        }
        if self.failing == Some(client) {
            errors = 1.0;
        }
        let is_fix = self.change == Change::ErrorsBecomeRejections;
        if is_fix {
            errors = 0.3;
        }
        let mut version = Version::Live;
        if point.is_within(share) {
            version = Version::Candidate;
            let used = second - *self.first_use.get_or_insert(second);
            if model.warm_up && used < 45 {
                millis *= 10.0 - used as f64 / 5.0;
            }
            match self.change {
                Change::SmallestRouteFails if target == model.routes => errors = 1.0,
                Change::TwoPointsOfErrors => errors += 0.02,
                Change::TwiceAsSlow => millis *= 2.0,
                _ => {}
            }
        }
        let failed = random.f64() < errors;
        let (fault, status) = if is_fix && matches!(version, Version::Candidate) {
            (Fault::ClientError, 400)
        } else {
            (Fault::Error, 500)
        };
        let event = Event {
            counts: true,
            latency: (!failed).then(|| Duration::from_secs_f64(millis / 1000.0)),
            fault: failed.then_some(fault),
            ..Event::new("id", Status::Http(if failed { status } else { 200 }))
        };
        stats.record(route, version, point.slot(share), &event);
    }
}

/// Simulates one rollout, evaluating the guard every `tick` seconds.
fn roll_out(model: TrafficModel, change: Change, seed: u64, tick: u64) -> RolloutOutcome {
    let mut traffic = Traffic::new(model, change, seed);
    let guard = Guard::default();
    let mut baseline = Baseline::new();
    'steps: for share in STEPS {
        let mut stats = RolloutStats::default();
        let mut analysis = RoundAnalysis::default();
        traffic.first_use = None;
        for second in 1..=MAX_STEP_SECONDS {
            traffic.send(second, share, &mut stats);
            if second % tick != 0 {
                continue;
            }
            let stage = StepContext {
                guard: &guard,
                needs_requests: true,
                is_shadow: false,
                interval: INTERVAL,
                elapsed: Duration::from_secs(second),
                observed: Duration::from_secs(second),
                end_condition: EndCondition::new(share, Some(&share) == STEPS.last()),
                warm_up: warm_up(INTERVAL, true),
                baseline: &baseline,
                approvals: Vec::new(),
                has_clients: true,
                is_sticky: true,
                is_last: Some(&share) == STEPS.last(),
                accepts_untried: false,
            };
            match analysis.evaluate(&stage, &stats) {
                Verdict::Wait(_) => {}
                Verdict::Advance => {
                    baseline = next_baseline(&stats, &baseline);
                    continue 'steps;
                }
                Verdict::PauseForReview { .. } => return RolloutOutcome::Waiting,
                Verdict::Fail(_) => return RolloutOutcome::RolledBack,
            }
        }
        return RolloutOutcome::Waiting;
    }
    RolloutOutcome::Committed
}

/// Returns the fraction of simulated rollouts that has each of the outcomes in `ends`.
fn shares<const N: usize>(
    model: TrafficModel,
    change: Change,
    runs: u64,
    tick: u64,
    ends: [RolloutOutcome; N],
) -> [f64; N] {
    let all: Vec<_> = (0..runs)
        .map(|seed| roll_out(model, change, seed, tick))
        .collect();
    ends.map(|end| all.iter().filter(|found| **found == end).count() as f64 / runs as f64)
}

#[test]
#[ignore = "takes minutes in a release build"]
fn table() {
    let runs = 200;
    let mut worst = 0.0_f64;
    // Each evaluation can produce a verdict, so infrequent evaluations are the stricter test for a
    // bad candidate.
    for model in MODELS {
        let [undone, waiting] = shares(
            model,
            Change::Identical,
            runs,
            2,
            [RolloutOutcome::RolledBack, RolloutOutcome::Waiting],
        );
        let bad = [
            Change::SmallestRouteFails,
            Change::TwoPointsOfErrors,
            Change::TwiceAsSlow,
        ];
        let [route, errors, slow] =
            bad.map(|change| shares(model, change, runs, 10, [RolloutOutcome::Committed])[0]);
        let cells =
            [undone, waiting, route, errors, slow].map(|share| format!("{:.1}%", 100.0 * share));
        println!("| {} | {} |", model.name, cells.join(" | "));
        worst = worst.max(undone).max(route).max(errors);
    }
    assert!(worst <= 0.02);
}

/// Runs a small sample of one [`table`] column, and asserts that the outcome is never `wrong`.
fn sample(change: Change, wrong: RolloutOutcome) {
    for model in MODELS {
        assert_eq!(
            shares(model, change, sample_size(4), 10, [wrong]),
            [0.0],
            "{}",
            model.name
        );
    }
}

#[test]
fn an_identical_version_is_not_rolled_back() {
    sample(Change::Identical, RolloutOutcome::RolledBack);
}

#[test]
fn a_small_route_that_always_fails_is_not_committed() {
    sample(Change::SmallestRouteFails, RolloutOutcome::Committed);
}

#[test]
fn two_more_points_of_errors_are_not_committed() {
    sample(Change::TwoPointsOfErrors, RolloutOutcome::Committed);
}

#[test]
fn rejections_that_replace_errors_do_not_pause() {
    let change = Change::ErrorsBecomeRejections;
    let runs = sample_size(6);
    assert_eq!(
        shares(MODELS[5], change, runs, 10, [RolloutOutcome::Committed]),
        [1.0]
    );
}

#[test]
fn an_identical_version_is_committed_and_a_slow_one_is_not() {
    assert_eq!(
        roll_out(MODELS[6], Change::Identical, 0, 10),
        RolloutOutcome::Committed
    );
    assert_eq!(
        roll_out(MODELS[6], Change::TwiceAsSlow, 0, 10),
        RolloutOutcome::RolledBack
    );
}
