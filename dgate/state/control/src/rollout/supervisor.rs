//! The background thread that advances or rolls back rollouts (canary releases). It runs only while
//! a rollout is active, and exits with its [`Control`].
//!
//! A `Split` divides a rollout's traffic between the live version and the new version, the
//! *candidate*. A *round* is a period during which their statistics accumulate without being reset.
//!
//! In a cluster, only the leader makes decisions. A node without a leader evaluates its local
//! statistics, and stops serving a candidate that fails.

use super::guard::{Approval, Baseline, RoundAnalysis, StepContext, Verdict};
use super::stage;
use crate::{Control, Rejection};
use dgate_ledger::rollouts::Action;
use dgate_ledger::{Command, Entry, RolloutCommand};
use dgate_model::config::shortened;
use dgate_model::resource::rollout::{OnFailure, Rollout};
use dgate_model::rollout_stats::RolloutStats;
use dgate_snapshot::split::Split;
use dgate_snapshot::{CandidateError, Snapshot};
use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

const LOG_TARGET: &str = "dgate::control::rollout::supervisor";

const TICK: Duration = Duration::from_millis(100);

/// How long a node waits before switching to local evaluation after losing its leader, and before
/// switching back.
const LEADER_GRACE_PERIOD: Duration = Duration::from_secs(2);

/// The retry delay after a decision could not be stored.
const RETRY_DELAY: Duration = Duration::from_secs(2);

#[derive(Default)]
struct Supervisor {
    /// Whether the cluster had a leader at the last check, and when that last changed.
    leader_presence: Option<(bool, Instant)>,
    /// The monitors, keyed by rollout ID and round.
    monitors: BTreeMap<(u64, u64), RoundMonitor>,
    /// When this node first saw each active rollout.
    first_seen: BTreeMap<u64, Instant>,
}

/// The supervisor's state for one round of a rollout.
struct RoundMonitor {
    /// When this node first saw the rollout, in any round.
    first_seen: Instant,
    baseline: Baseline,
    analysis: RoundAnalysis,
    /// Whether this node stopped serving the candidate while it had no leader.
    stopped: bool,
}

/// The guard's decision to end a round, which may commit the rollout.
pub(crate) struct Advance {
    id: u64,
    round: u64,
}

impl Advance {
    pub(crate) fn from_entry(entry: &Entry) -> Option<Self> {
        let Command::Rollout(command) = &entry.command else {
            return None;
        };
        let command: &RolloutCommand = command;
        match command {
            RolloutCommand::Steer {
                id,
                action: Action::Advance { round, .. },
                ..
            } => Some(Self {
                id: *id,
                round: *round,
            }),
            _ => None,
        }
    }

    /// Repeats the decision with the newest statistics. Requests continue while the entry waits for
    /// other changes and for its compilation.
    pub(crate) fn confirm(&self, control: &Control) -> Result<(), Rejection> {
        let snapshot = control.snapshot.load_full();
        let mut splits = snapshot.splits();
        let current =
            splits.find(|split| split.rollout.id == self.id && split.rollout.round == self.round);
        if let Some(split) = current {
            let stats = control.figures().for_rollout(&split.rollout);
            let mut monitor = RoundMonitor {
                first_seen: Instant::now(),
                baseline: stage::baseline(&split.rollout),
                analysis: RoundAnalysis::after_extension(),
                stopped: false,
            };
            if monitor.evaluate(split, &stats) == Verdict::Advance {
                return Ok(());
            }
        }
        let detail = "the rollout's newest statistics do not allow its step to end";
        Err(Rejection::Precondition(detail.to_owned()))
    }
}

impl Control {
    /// Enables automatic rollout progression and the deletion of expired documents. A cluster node
    /// must attach its log first.
    // Internal API for `dgate-gateway` and `dgate-program`.
    #[doc(hidden)]
    pub fn supervise_rollouts(self: &Arc<Self>) {
        self.supervision.lock().control = Arc::downgrade(self);
        self.wake_supervisor();
        self.send_notifications();
        self.retrying.lock().control = Arc::downgrade(self);
        self.wake_retries();
        self.ledger.start_sweeping();
    }

    pub(crate) fn wake_supervisor(&self) {
        let mut supervision = self.supervision.lock();
        if supervision.running || supervision.control.strong_count() == 0 || !self.has_rollouts() {
            return;
        }
        let control = supervision.control.clone();
        let thread = std::thread::Builder::new().name("dgate-rollouts".to_owned());
        match thread.spawn(move || Supervisor::default().run(&control)) {
            Ok(_) => supervision.running = true,
            Err(error) => {
                tracing::error!(target: LOG_TARGET, %error, "cannot start the thread that watches rollouts")
            }
        }
    }

    fn has_rollouts(&self) -> bool {
        self.state().active_rollouts().next().is_some()
    }
}

impl Supervisor {
    fn run(mut self, control: &Weak<Control>) {
        while let Some(control) = control.upgrade() {
            let mut supervision = control.supervision.lock();
            if !control.has_rollouts() {
                supervision.running = false;
                return;
            }
            drop(supervision);
            let started = Instant::now();
            let delay = self.tick(&control);
            drop(control);
            // Check less often when statistics are expensive to collect and compare, as with many
            // routes.
            std::thread::sleep(delay.max(4 * started.elapsed()).min(RETRY_DELAY));
        }
    }

    /// Checks all rollouts, and returns the time until the next check.
    fn tick(&mut self, control: &Control) -> Duration {
        let snapshot = control.snapshot.load_full();
        let is_current = |key: &(u64, u64)| {
            snapshot
                .splits()
                .any(|s| (s.rollout.id, s.rollout.round) == *key)
        };
        self.monitors.retain(|key, _| is_current(key));
        self.first_seen
            .retain(|id, _| snapshot.splits().any(|split| split.rollout.id == *id));
        if let Some(log) = control.ledger.log() {
            let leads = log.leadership();
            self.evaluate_locally(&snapshot, leads.is_some());
            if leads != Some(true) {
                return TICK;
            }
        }
        let mut delay = TICK;
        let mut store_decision = |rollout, action, stats: &RolloutStats| {
            match control.steer_rollout(rollout, action, "dgate", stats) {
                // These errors mean that a concurrent action or newer statistics came first.
                Ok(_) | Err(Rejection::Precondition(_) | Rejection::RolloutEnded(_)) => true,
                Err(error) => {
                    tracing::warn!(target: LOG_TARGET, rollout, %error, "cannot store a decision about a rollout");
                    delay = RETRY_DELAY;
                    false
                }
            }
        };
        let all = control.figures();
        let state = control.state();
        for (id, error) in &snapshot.candidate_errors {
            let reason = outdated_reason(error, snapshot.revision());
            let stats = state
                .rollouts()
                .get(id)
                .map(|rollout| all.for_rollout(rollout));
            store_decision(*id, Action::Outdate { reason }, &stats.unwrap_or_default());
        }
        for split in snapshot.splits() {
            let stats = all.for_rollout(&split.rollout);
            let monitor = self.monitor(&split.rollout);
            if let Some(action) = monitor.decide(split, &stats) {
                let failed = matches!(action, Action::Fail { .. });
                if !store_decision(split.rollout.id, action, &stats) && failed {
                    // A full disk must not keep a broken candidate in service.
                    split.suspend();
                }
            }
        }
        delay
    }

    /// Evaluates candidates locally while the cluster has no leader, to protect this node's
    /// clients.
    fn evaluate_locally(&mut self, snapshot: &Snapshot, has_leader: bool) {
        let since = match self.leader_presence {
            Some((had_leader, since)) if had_leader == has_leader => since,
            _ => Instant::now(),
        };
        self.leader_presence = Some((has_leader, since));
        let grace_period_elapsed = since.elapsed() >= LEADER_GRACE_PERIOD;
        for split in snapshot.splits() {
            let rollout = split.rollout.id;
            let monitor = self.monitor(&split.rollout);
            if monitor.stopped && has_leader && grace_period_elapsed {
                // By now, the leader has evaluated this node's statistics along with the other
                // nodes'.
                monitor.stopped = false;
                split.stop(false);
            } else if monitor.stopped {
                // Repeat the stop, because every new snapshot re-enables the candidate.
                split.stop(true);
            } else if has_leader
                || !grace_period_elapsed
                || split.rollout.settings.on_failure == OnFailure::Pause
            {
                split.counters.collect();
            } else if let Verdict::Fail(reason) = monitor.evaluate(split, &split.stats()) {
                tracing::warn!(
                    target: LOG_TARGET,
                    namespace = &*split.rollout.settings.namespace,
                    rollout,
                    reason,
                    "the cluster has no leader, so this node stops serving the candidate"
                );
                monitor.stopped = true;
                split.stop(true);
            }
        }
    }

    fn monitor(&mut self, rollout: &Rollout) -> &mut RoundMonitor {
        self.monitors
            .entry((rollout.id, rollout.round))
            .or_insert_with(|| RoundMonitor {
                first_seen: *self
                    .first_seen
                    .entry(rollout.id)
                    .or_insert_with(Instant::now),
                baseline: stage::baseline(rollout),
                analysis: RoundAnalysis::default(),
                stopped: false,
            })
    }
}

impl RoundMonitor {
    fn evaluate(&mut self, split: &Split, stats: &RolloutStats) -> Verdict {
        let observed = split.counters.age();
        let stage = StepContext {
            observed,
            ..stage::step_context(
                &split.rollout,
                &self.baseline,
                split.has_new_endpoints(),
                observed,
            )
        };
        self.analysis.evaluate(&stage, stats)
    }

    /// Evaluates the statistics, and returns the action to apply to the rollout, if any.
    fn decide(&mut self, split: &Split, stats: &RolloutStats) -> Option<Action> {
        let rollout = &split.rollout;
        let round = split.rollout.round;
        let verdict = self.evaluate(split, stats);
        // A failure that only pauses the rollout is reported once.
        let is_reported = rollout.failed_round == Some(round);
        let is_past_deadline = rollout
            .deadline_at()
            .is_some_and(|at| at <= dgate_ledger::clock::now());
        // `deadline_at` is too late if the clock was ahead when the rollout began.
        let has_run_too_long = |deadline: Duration| self.first_seen.elapsed() >= deadline;
        match (verdict, rollout.settings.deadline) {
            (Verdict::Fail(reason), _) if !is_reported => Some(Action::Fail { round, reason }),
            (verdict, Some(deadline)) if is_past_deadline || has_run_too_long(deadline.get()) => {
                let mut reason = format!("the deadline of {deadline} has passed");
                if let Verdict::Wait(wait) = verdict {
                    reason += &format!(" while the rollout waited for {}", wait.detail);
                }
                Some(Action::Expire { reason })
            }
            (Verdict::PauseForReview { approvals, reason }, _) => Some(Action::Question {
                round,
                route: Approval::to_stored(&approvals),
                reason,
            }),
            (Verdict::Advance, _) => Some(Action::Advance {
                round,
                baseline: None,
            }),
            (Verdict::Fail(_) | Verdict::Wait(_), _) => None,
        }
    }
}

fn outdated_reason(error: &CandidateError, revision: u64) -> String {
    match error {
        CandidateError::NoRoute => format!("the candidate affects no route in revision {revision}"),
        CandidateError::Invalid(problems) => {
            let errors = problems.iter().map(|p| format!("{}: {}", p.key, p.detail));
            let errors = shortened(errors.collect::<Vec<_>>().join("; "));
            format!("the candidate does not compile on revision {revision}: {errors}")
        }
    }
}
