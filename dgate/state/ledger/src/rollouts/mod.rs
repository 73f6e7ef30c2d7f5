//! Plans the commands that start and control rollouts. A candidate's health is evaluated outside
//! the ledger, so these transitions are deterministic on every replica.
//!
//! A rollout moves traffic to a *candidate* configuration in *steps*. A new *round* begins with
//! each step and each resume. Automatic decisions carry their round number, so that outdated
//! decisions are rejected.

mod completion;
mod records;
mod supersede;

pub use super::command::{Action, RolloutEnding};
pub use supersede::ending_notice;

use super::command::{Command, RolloutCommand};
use super::notifications;
use super::plan::{self, Deletions, DocumentOp, HasDocuments};
use super::referrers::secrets_used_in;
use super::{Change, Entry, PlannedChange, Rejection, to_bytes};
use dgate_model::config::{Diagnostic, Span};
use dgate_model::resource::rollout::{
    OnFailure, Rollout, Settings, Specs, Status, supports_rollout,
};
use dgate_model::resource::{Key, Kind, State};
use serde_json::Value as Json;
use std::cell::LazyCell;
use std::sync::Arc;

/// Maximum size in bytes of a rollout with its resources, which are stored as one record.
const MAX_SIZE: usize = 16 << 20;

/// Plans an entry, including its effects on rollouts.
pub(super) fn plan(
    current: &State,
    entry: Entry,
    has_documents: HasDocuments<'_>,
) -> Result<PlannedChange, Rejection> {
    let endings = entry.options.rollout_endings.clone();
    let mut planned = plan_command(current, entry, has_documents)?;
    if let Some(next) = &mut planned.next_state {
        for ending in endings {
            keep_ending(current, next, ending);
        }
    }
    Ok(planned)
}

/// Completes the record of a rollout that is active in `current` and has ended in `next`.
fn keep_ending(current: &State, next: &mut State, ending: RolloutEnding) {
    let was_active = current.active_rollouts().any(|r| r.id == ending.id);
    if let Some(ended) = next.rollouts().get(&ending.id)
        && was_active
        && !ended.is_active()
    {
        let mut ended = Rollout::clone(ended);
        ended.figures = ended.figures.or(ending.figures);
        ended.tried = ending.tried;
        next.put_rollout(ended);
    }
}

fn plan_command(
    current: &State,
    mut entry: Entry,
    has_documents: HasDocuments<'_>,
) -> Result<PlannedChange, Rejection> {
    let command = match &entry.command {
        Command::Rollout(command) => RolloutCommand::clone(command),
        _ => return supersede::plan(current, entry, has_documents),
    };
    let (mut planned, rollout) = match command {
        RolloutCommand::Overtake => return supersede::plan(current, entry, has_documents),
        RolloutCommand::Start(settings) => start(
            current,
            entry,
            settings,
            None,
            Deletions::Checked,
            has_documents,
        )?,
        RolloutCommand::Replace { settings, older } => start(
            current,
            entry,
            settings,
            older,
            Deletions::Unchecked,
            has_documents,
        )?,
        RolloutCommand::Settle(receipt) => {
            return notifications::settle(current, entry, receipt, has_documents);
        }
        RolloutCommand::Steer {
            id,
            action,
            figures,
        } => {
            let mut rollout = apply_action(current, &entry, id, action)?;
            if rollout.status == Status::Completed {
                completion::add_candidate(&mut entry, &rollout, current, has_documents)?;
                rollout.revision = Some(current.revision() + 1);
            }
            if !rollout.is_active() {
                rollout.close(current, Some(figures));
            }
            let planned = plan::plan(current, entry, Deletions::Unchecked, has_documents)?;
            (planned, rollout)
        }
    };
    planned.rollout = Some(rollout.id);
    let next = planned.next_state.get_or_insert_with(|| current.clone());
    next.put_rollout(rollout);
    Ok(planned)
}

/// Plans a new rollout whose candidate consists of the entry's changes, leaving the live resources
/// unchanged. `older` is the ID and final statistics of an active rollout to replace.
fn start(
    current: &State,
    entry: Entry,
    settings: Settings,
    older: Option<(u64, Json)>,
    deletions: Deletions,
    has_documents: HasDocuments<'_>,
) -> Result<(PlannedChange, Rollout), Rejection> {
    let namespace = settings.namespace.clone();
    let mut active = current.active_rollouts();
    let replaced = match (active.find(|r| r.settings.namespace == namespace), older) {
        (Some(other), Some((id, figures))) if other.id == id => Some((other, figures)),
        (Some(other), _) => {
            let id = other.id;
            return Err(Rejection::RolloutInProgress { namespace, id });
        }
        (None, Some((id, _))) => return Err(Rejection::RolloutEnded(id)),
        (None, None) => None,
    };
    let now = entry.at;
    let author = entry.change.author.clone();
    let owner = entry.options.owner.clone();
    let postponed = &entry.options.findings.postponed;
    let dropped_collections = current
        .of_kind_in_namespace(Kind::Collection, &namespace)
        .filter(|(key, _)| postponed.contains(&key.to_string()))
        .map(|(key, _)| key.name.clone())
        .collect();
    let mut planned = plan::plan(current, entry, deletions, has_documents)?;
    let errors = unsupported_changes(current, &planned, &namespace);
    if !errors.is_empty() {
        return Err(Rejection::Invalid(errors));
    }
    let candidate = planned.next_state.take();
    // Manual changes stay in effect until the rollout completes.
    planned.drift.reverted.clear();
    let changes = std::mem::take(&mut planned.changes);
    let spec = |change: &Change| Some(candidate.as_ref()?.get(&change.key)?.spec.clone());
    let rollout = Rollout {
        id: current.rollouts().keys().next_back().map_or(1, |id| id + 1),
        settings,
        status: Status::Running,
        step: 0,
        round: 0,
        round_at: now,
        created_at: now,
        updated_at: now,
        author,
        owner,
        dropped_collections,
        base_revision: current.revision(),
        revision: None,
        reason: None,
        changes: changes.iter().map(Change::to_json).collect(),
        candidate: Specs(changes.iter().filter_map(spec).collect()),
        versions: Vec::new(),
        figures: None,
        tried: Vec::new(),
        baseline: None,
        questioned: Vec::new(),
        failed_round: None,
        outbox: None,
    };
    // Exclude the base64-encoded assets, which have their own size limit.
    let size_of_assets: usize = rollout
        .candidate
        .0
        .iter()
        .map(|spec| spec.size_of_files())
        .sum();
    if to_bytes(&rollout).len() > MAX_SIZE + size_of_assets.div_ceil(3) * 4 {
        let detail = "the changed resources are larger than 16 MiB: roll them out in parts";
        return Err(Rejection::invalid("/changes", detail));
    }
    if let Some((older, figures)) = replaced {
        let mut older = Rollout::clone(older);
        older.status = Status::Aborted;
        older.updated_at = now;
        older.reason = Some(format!("replaced by rollout {}", rollout.id));
        older.close(current, Some(figures));
        planned
            .next_state
            .insert(current.clone())
            .put_rollout(older);
    }
    Ok((planned, rollout))
}

/// Reports the changes that cannot be rolled out. Unchanged resources are accepted, so that the
/// same file for a whole namespace works with both `apply` and a rollout.
fn unsupported_changes(
    current: &State,
    planned: &PlannedChange,
    namespace: &str,
) -> Vec<Diagnostic> {
    let next = planned.next_state.as_ref().unwrap_or(current);
    let used_secrets = LazyCell::new(|| secrets_used_in(next, namespace));
    let resources = planned.changes.iter().filter_map(|Change { op, key }| {
        let pointer = planned
            .input_pointers
            .get(key)
            .map_or("/changes", String::as_str);
        let detail = if current.serves_streams(key) || next.serves_streams(key) {
            format!("{key}: a service used by streams cannot have two versions at once: apply it before the rollout")
        } else if key.kind != Kind::Secret || *op == "delete" || planned.entry.has_3_5_replicas {
            why_unsupported(key, namespace)?
        } else if *op == "create" && !used_secrets.contains(key) {
            format!("{key}: no resource of the rollout's namespace uses it: apply it before the rollout")
        } else {
            why_in_other_namespace(key, namespace)?
        };
        Some(Diagnostic::new(pointer, Span::NONE, detail))
    });
    // Reject all documents, because only the commit can determine whether one changes.
    let documents = planned.documents.iter().map(|op| {
        let pointer = match op {
            DocumentOp::Put { pointer, .. } => pointer.as_str(),
            DocumentOp::Delete(_) => "/changes",
        };
        let detail = "a document cannot have two versions at once: apply it separately";
        Diagnostic::new(pointer, Span::NONE, detail)
    });
    resources.chain(documents).collect()
}

/// Why a resource cannot be part of a rollout in this namespace.
fn why_unsupported(key: &Key, namespace: &str) -> Option<String> {
    if !supports_rollout(key.kind) {
        let kind = key.kind;
        return Some(format!(
            "{key}: a {kind} cannot have two versions at once: apply it before the rollout"
        ));
    }
    why_in_other_namespace(key, namespace)
}

fn why_in_other_namespace(key: &Key, namespace: &str) -> Option<String> {
    (key.namespace != namespace).then(|| {
        format!("{key}: the rollout is for namespace `{namespace}`: start one for each namespace")
    })
}

/// Applies an action to a rollout and returns the updated rollout.
fn apply_action(
    current: &State,
    entry: &Entry,
    id: u64,
    action: Action,
) -> Result<Rollout, Rejection> {
    let rollout = current
        .rollouts()
        .get(&id)
        .ok_or(Rejection::NoRollout(id))?;
    if !rollout.is_active() {
        return Err(Rejection::RolloutEnded(id));
    }
    let mut next = Rollout::clone(rollout);
    let running = rollout.status == Status::Running;
    next.updated_at = entry.at;
    (next.status, next.reason) = match action {
        Action::Pause => (Status::Paused, next.reason),
        Action::Resume => (Status::Running, None),
        Action::Promote => (Status::Completed, None),
        Action::Abort => {
            let author = &entry.change.author;
            let message = &entry.change.message;
            let colon = if message.is_empty() { "" } else { ": " };
            (
                Status::Aborted,
                Some(format!("aborted by {author}{colon}{message}")),
            )
        }
        Action::Outdate { reason } => (Status::RolledBack, Some(reason)),
        Action::Fail { round, reason } if round == rollout.round => {
            match rollout.settings.on_failure {
                OnFailure::Rollback => (Status::RolledBack, Some(reason)),
                OnFailure::Pause => {
                    next.failed_round = Some(round);
                    (Status::Paused, Some(reason))
                }
            }
        }
        Action::Expire { reason } => (Status::Aborted, Some(reason)),
        Action::Question {
            round,
            route,
            reason,
        } if round == rollout.round => {
            next.questioned.push(route);
            next.failed_round = None;
            (Status::Paused, Some(reason))
        }
        Action::Advance { round, baseline } if round == rollout.round && running => {
            (end_step(&mut next, baseline), None)
        }
        // `reason` is set when the automated analysis (the guard) has paused the rollout. A manual
        // `next` that assumed a healthy candidate must not override that.
        Action::Next { .. } if rollout.reason.is_some() => {
            let reason = rollout.reason.as_deref().unwrap_or_default();
            return Err(Rejection::Precondition(format!(
                "the guard has paused rollout {id}, so it needs `resume`, `promote` or `abort`: {reason}"
            )));
        }
        Action::Next { step, baseline } if step == rollout.step => {
            (end_step(&mut next, baseline), None)
        }
        Action::Next { .. } => {
            let step = rollout.step + 1;
            let steps = rollout.settings.steps.len();
            return Err(Rejection::Precondition(format!(
                "rollout {id} is in step {step} of {steps}, and the request was for another one"
            )));
        }
        Action::Fail { .. } | Action::Question { .. } | Action::Advance { .. } => {
            return Err(Rejection::Precondition(format!(
                "rollout {id} has changed in the meantime"
            )));
        }
    };
    if next.status == Status::Running && (!running || next.step != rollout.step) {
        next.round = rollout.round + 1;
        next.round_at = entry.at;
    }
    Ok(next)
}

/// Moves to the next step. Returns the new status.
fn end_step(rollout: &mut Rollout, baseline: Option<Arc<str>>) -> Status {
    rollout.baseline = baseline.or(rollout.baseline.take());
    if rollout.step + 1 >= rollout.settings.steps.len() {
        return Status::Completed;
    }
    rollout.step += 1;
    Status::Running
}
