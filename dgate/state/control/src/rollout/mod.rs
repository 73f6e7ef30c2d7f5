//! Starts and controls rollouts (canary releases). Each action is a ledger entry, applied like any
//! other change. [`supervisor`] advances or rolls back rollouts automatically, based on the
//! analysis in [`guard`].

mod ending;
mod guard;
mod notify;
mod stage;
mod supervisor;

pub(super) use supervisor::Advance;

use super::{Applied, ChangeSet, Control, Options, Rejection};
use dgate_ledger::rollouts::Action;
use dgate_ledger::{Entry, Op, RolloutCommand};
use dgate_model::problem::Warning;
use dgate_model::resource::rollout::{Rollout, Settings, Status};
use dgate_model::resource::{Bundle, Key, Kind, State};
use dgate_model::rollout_stats::{Proof, RolloutStats};
use dgate_snapshot::CandidateError;
use std::collections::BTreeMap;
use std::sync::Weak;

const LOG_TARGET: &str = "dgate::control::rollout";

/// The state of a background thread that a [`Control`] runs only while there is work.
#[derive(Default)]
pub(super) struct OnDemandThread {
    pub(super) control: Weak<Control>,
    pub(super) running: bool,
}

/// The statistics of active rollouts, keyed by rollout ID and round.
#[derive(Default)]
pub struct RolloutStatsMap {
    stats: BTreeMap<(u64, u64), RolloutStats>,
    /// How long this node has served each round.
    observed: BTreeMap<(u64, u64), std::time::Duration>,
}

impl RolloutStatsMap {
    pub fn for_rollout(&self, rollout: &Rollout) -> RolloutStats {
        let found = self.stats.get(&(rollout.id, rollout.round));
        found.cloned().unwrap_or_default()
    }

    /// Returns a rollout's Admin API representation.
    pub fn report(&self, rollout: &Rollout) -> serde_json::Value {
        let figures = self.for_rollout(rollout);
        let mut json = rollout.to_json(figures.to_json());
        let observed = self.observed.get(&(rollout.id, rollout.round));
        let observed = observed.copied().unwrap_or_default();
        let wait = || {
            let baseline = stage::baseline(rollout);
            stage::step_context(rollout, &baseline, true, observed).wait_reason(&figures)
        };
        json["waiting_for"] = serde_json::json!(rollout.is_active().then(wait));
        json
    }
}

impl Control {
    /// Starts a rollout of a changeset. The new rollout is the last one in the resulting state.
    pub fn start_rollout(
        &self,
        mut change: ChangeSet,
        settings: Settings,
        options: Options,
    ) -> Result<Applied, Rejection> {
        let additions = self.expand_shipped(super::shipped::puts(&mut change), &options)?;
        let (collections, modules): (Bundle, Bundle) = additions
            .into_iter()
            .partition(|(spec, _)| spec.key().kind == Kind::Collection);
        change.ops.extend(ChangeSet::bundle(modules).ops);
        // `Replace` is the command for rollouts with deletions.
        let command = if change.ops.iter().any(|op| matches!(op, Op::Delete(_))) {
            RolloutCommand::Replace {
                settings,
                older: None,
            }
        } else {
            RolloutCommand::Start(settings)
        };
        if collections.is_empty() {
            return self.command(change, command, options);
        }
        // A candidate cannot contain collections, so those of shipped plugins are committed first.
        let collections = ChangeSet {
            author: change.author.clone(),
            ..ChangeSet::bundle(collections)
        };
        let preview = self.check_rollout_after(&collections, &change, &command, &options)?;
        if options.dry_run {
            return Ok(preview);
        }
        self.apply(collections, &options)?;
        self.command(change, command, options)
    }

    /// Checks that a rollout can start once `first` is committed. Returns the dry run of its result.
    fn check_rollout_after(
        &self,
        first: &ChangeSet,
        change: &ChangeSet,
        command: &RolloutCommand,
        options: &Options,
    ) -> Result<Applied, Rejection> {
        let options = Options {
            dry_run: true,
            ..options.clone()
        };
        let prepared = self.apply(first.clone(), &options)?;
        let start = Entry::with_command(command.clone().into(), change.clone(), options.clone());
        self.ledger.plan_on(prepared.resulting_state(), start)?;
        self.apply(change.clone(), &options)
    }

    /// Applies an action to a rollout. If the action ends the rollout, `figures` is stored with it.
    /// If it ends a step, `figures` becomes the new baseline.
    pub(crate) fn steer_rollout(
        &self,
        id: u64,
        action: Action,
        author: &str,
        figures: &RolloutStats,
    ) -> Result<Applied, Rejection> {
        let change = ChangeSet {
            author: author.to_owned(),
            ..ChangeSet::default()
        };
        self.steer_rollout_with(id, action, change, figures, Options::default())
    }

    /// Like `Self::steer_rollout`, but `change` supplies the author and an optional message for the
    /// revision or abort.
    pub fn steer_rollout_with(
        &self,
        id: u64,
        mut action: Action,
        change: ChangeSet,
        figures: &RolloutStats,
        options: Options,
    ) -> Result<Applied, Rejection> {
        if let Action::Advance { baseline, .. } | Action::Next { baseline, .. } = &mut action
            && let Some(rollout) = self.state().rollouts().get(&id)
        {
            *baseline = stage::next_baseline(rollout, figures);
        }
        let command = RolloutCommand::Steer {
            id,
            action,
            figures: figures.to_json(),
        };
        // An ended rollout no longer has its candidate.
        let before = self.committed();
        let author = change.author.clone();
        let is_dry_run = options.dry_run;
        let mut applied = self.command(change, command, options)?;
        let Some(rollout) = applied.resulting_state().rollouts().get(&id) else {
            return Ok(applied);
        };
        if rollout.status == Status::Completed {
            let warnings = failing_resources(rollout, figures);
            applied.warnings.extend(warnings);
        } else if !rollout.is_active()
            && !is_dry_run
            && let Some(discarded) = before.rollouts().get(&id)
        {
            self.delete_collections_created_for(discarded, &author);
        }
        Ok(applied)
    }

    fn command(
        &self,
        change: ChangeSet,
        command: RolloutCommand,
        options: Options,
    ) -> Result<Applied, Rejection> {
        self.apply_entry(Entry::with_command(command.into(), change, options), None)
    }

    /// Reverts the gauges and conditions that modules have reported for a candidate that was not
    /// committed, and settles its cache writes. Call this before reading the reports, because the
    /// candidate's last requests may end late.
    pub fn settle_candidate_reports(&self) {
        #[cfg(feature = "js")]
        {
            use dgate_js::RolloutResult;
            let state = self.state();
            if state.rollouts().is_empty() {
                return;
            }
            let _entered = self.context().enter();
            let results = |id: u64| match state.rollouts().get(&id)?.status {
                Status::Running | Status::Paused => None,
                Status::Completed => Some(RolloutResult::Committed),
                Status::RolledBack | Status::Aborted => Some(RolloutResult::Discarded),
            };
            self.snapshot.load().settle_caches(&results);
            dgate_js::settle_candidate_reports(results);
        }
    }

    /// Returns this node's rollout statistics, keyed by rollout ID and round.
    pub fn own_figures(&self) -> Vec<((u64, u64), RolloutStats)> {
        let snapshot = self.snapshot.load();
        let splits = snapshot.splits().chain(&snapshot.outdated_splits);
        splits
            .map(|split| ((split.rollout.id, split.rollout.round), split.stats()))
            .collect()
    }

    /// Returns the rollout statistics aggregated over all reachable nodes. Blocks the thread.
    pub fn figures(&self) -> RolloutStatsMap {
        let mut all: BTreeMap<_, _> = self.own_figures().into_iter().collect();
        if !all.is_empty()
            && let Some(log) = self.ledger.log()
        {
            for (round, figures) in log.rollout_stats() {
                all.entry(round).or_default().add(&figures);
            }
        }
        let mut observed = BTreeMap::new();
        for split in self.snapshot.load().splits() {
            let round = (split.rollout.id, split.rollout.round);
            observed.insert(round, split.counters.age());
        }
        RolloutStatsMap {
            stats: all,
            observed,
        }
    }
}

/// Warns about the resources that `promote` or `next` has committed although they had only failed.
fn failing_resources(rollout: &Rollout, stats: &RolloutStats) -> Vec<Warning> {
    let changes = stats.changes.iter();
    changes
        .filter(|resource| stats.proof_of(resource) == Proof::Failing)
        .map(|resource| Warning {
            key: Key::namespace(&rollout.settings.namespace),
            detail: format!(
                "{} has only failed on the candidate, and now serves all requests",
                resource.key
            ),
        })
        .collect()
}

/// The error for a new rollout whose candidate cannot serve requests.
pub(super) fn rejection(error: CandidateError, located: &BTreeMap<Key, String>) -> Rejection {
    match error {
        CandidateError::Invalid(problems) => {
            Rejection::from_problems(problems, &|key| located.get(key).cloned())
        }
        CandidateError::NoRoute => Rejection::NoAffectedRoute,
    }
}

/// Logs the rollouts that differ between two states.
pub(super) fn log(before: &State, after: &State) {
    for (rollout, current) in after.rollouts() {
        match before.rollouts().get(rollout) {
            Some(old) if old.has_same_state(current) || !old.is_active() => continue,
            None if !current.is_active() => continue,
            _ => {}
        }
        let namespace = &current.settings.namespace;
        let share = current.share();
        let reason = &current.reason;
        match current.status {
            Status::Running => {
                tracing::info!(target: LOG_TARGET, rollout, namespace, %share, "rollout running")
            }
            Status::Paused if reason.is_none() => {
                tracing::info!(target: LOG_TARGET, rollout, namespace, %share, "rollout paused")
            }
            Status::Paused => {
                tracing::warn!(target: LOG_TARGET, rollout, namespace, %share, reason, "rollout paused")
            }
            Status::Completed => tracing::info!(
                target: LOG_TARGET,
                rollout,
                namespace,
                revision = current.revision,
                "rollout completed"
            ),
            Status::RolledBack => {
                tracing::warn!(target: LOG_TARGET, rollout, namespace, reason, "rollout rolled back")
            }
            Status::Aborted => {
                tracing::info!(target: LOG_TARGET, rollout, namespace, reason, "rollout aborted")
            }
        }
    }
}
