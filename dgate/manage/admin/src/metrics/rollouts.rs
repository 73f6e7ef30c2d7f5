//! Publishes the state and traffic share of rollouts as metrics.

use dgate_model::resource::rollout::{Rollout, Status};
use dgate_model::resource::{Key, State};
use metrics::{counter, gauge};
use std::collections::BTreeMap;

const STATES: [&str; 6] = [
    "running",
    "held",
    "paused",
    "completed",
    "rolled_back",
    "aborted",
];

/// Sets the gauges for each namespace's newest rollout, and initializes the counters to 0.
pub(super) fn publish(state: &State) {
    for result in ["delivered", "retried", "failed"] {
        counter!("dgate_rollout_notifications_total", "result" => result).increment(0);
    }
    let newest: BTreeMap<&str, &Rollout> = state
        .rollouts()
        .values()
        .map(|rollout| (&*rollout.settings.namespace, &**rollout))
        .filter(|(namespace, _)| state.get(&Key::namespace(namespace)).is_some())
        .collect();
    for (namespace, rollout) in newest {
        for state in STATES {
            gauge!("dgate_rollout_state", "namespace" => namespace.to_owned(), "state" => state)
                .set(u8::from(state == state_of(rollout)));
        }
        let share = if rollout.is_active() {
            rollout.share().ratio()
        } else {
            0.0
        };
        gauge!("dgate_rollout_share_ratio", "namespace" => namespace.to_owned()).set(share);
    }
}

fn state_of(rollout: &Rollout) -> &'static str {
    match rollout.status {
        Status::Running if rollout.is_held() => "held",
        Status::Running => "running",
        Status::Paused => "paused",
        Status::Completed => "completed",
        Status::RolledBack => "rolled_back",
        Status::Aborted => "aborted",
    }
}
