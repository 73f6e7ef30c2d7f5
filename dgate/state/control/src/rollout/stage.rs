//! Converts a stored rollout (a canary release) to the input of the [`guard`], the analysis that
//! decides whether the rollout advances to its next traffic step.

use super::guard::{self, Approval, Baseline, EndCondition, StepContext};
use dgate_model::resource::rollout::{Percent, Rollout, Status, Step};
use dgate_model::rollout_stats::RolloutStats;
use std::sync::Arc;
use std::time::Duration;

/// Describes the rollout's current step for the guard. `observed` is how long this node has served
/// the current round.
pub(super) fn step_context<'a>(
    rollout: &'a Rollout,
    baseline: &'a Baseline,
    has_new_endpoints: bool,
    observed: Duration,
) -> StepContext<'a> {
    let settings = &rollout.settings;
    let elapsed = dgate_ledger::clock::now() - rollout.round_at;
    // `round_at` is too late if the clock was ahead when the round began.
    let elapsed = Duration::try_from(elapsed)
        .unwrap_or_default()
        .max(observed);
    let is_last = settings.steps.len() <= rollout.step + 1;
    StepContext {
        guard: &settings.guard,
        // A rollout that only deletes resources needs no traffic, because deleted routes are
        // typically unused.
        needs_requests: !rollout.candidate.0.is_empty(),
        is_shadow: rollout.serving_step() == Step::Shadow,
        has_clients: rollout.share() > Percent(0),
        is_sticky: settings.sticky.0.as_option().is_some(),
        is_last,
        accepts_untried: settings.accepts_untried(),
        interval: settings.interval.get(),
        elapsed,
        observed: elapsed,
        end_condition: match rollout.status {
            Status::Paused => EndCondition::Resume,
            _ if rollout.is_held() => EndCondition::Next,
            _ => EndCondition::new(rollout.share(), is_last),
        },
        warm_up: guard::warm_up(settings.interval.get(), has_new_endpoints),
        baseline,
        approvals: Approval::from_stored(&rollout.questioned),
    }
}

/// Returns the live version's stored statistics from earlier steps.
pub(super) fn baseline(rollout: &Rollout) -> Baseline {
    let stored = rollout.baseline.as_ref();
    stored
        .and_then(|text| serde_json::from_str(text).ok())
        .unwrap_or_default()
}

/// The value of [`Rollout::baseline`] after the current step.
pub(super) fn next_baseline(rollout: &Rollout, stats: &RolloutStats) -> Option<Arc<str>> {
    let next = guard::next_baseline(stats, &baseline(rollout));
    serde_json::to_string(&next).ok().map(Arc::from)
}
