//! Keeps a rollout from committing a resource that has not been seen to work.
//!
//! Each changed resource needs a success on the candidate. While one is missing, the step waits. If
//! waiting does not help, the rollout pauses and names the resource, and resuming it accepts that.

use super::approval::{Approval, RowName};
use super::{EndCondition, StepContext, Wait};
use dgate_model::rollout_stats::{ChangedResource, Proof, RolloutStats, UseKey, UseKind, Version};
use std::time::Duration;

/// The number of intervals after which a step stops waiting for a use that no traffic has suggested.
const SHORT_WAIT_INTERVALS: u32 = 3;

/// The number of intervals after which a step stops waiting for a use that it has reason to expect.
const LONG_WAIT_INTERVALS: u32 = 12;
const MIN_LONG_WAIT: Duration = Duration::from_secs(30);

/// The maximum number of resources that a message names.
const MAX_NAMES: usize = 10;

/// The changed resources that still keep a step from ending.
pub(super) struct MissingProof<'a> {
    step: &'a StepContext<'a>,
    stats: &'a RolloutStats,
    /// The most serious comes first.
    open: Vec<(Proof, &'a ChangedResource)>,
}

impl StepContext<'_> {
    pub(super) fn has_waited_long(&self) -> bool {
        self.observed >= (self.interval * LONG_WAIT_INTERVALS).max(MIN_LONG_WAIT)
    }

    fn has_waited_briefly(&self) -> bool {
        self.observed >= self.interval * SHORT_WAIT_INTERVALS
    }

    /// Whether an operator has resumed the rollout after a pause for this missing proof.
    fn is_accepted(&self, proof: Proof, resource: &ChangedResource) -> bool {
        self.approvals.contains(&approval_for(proof, &resource.key))
    }

    /// Whether an operator has confirmed that a resource's rejections or redirects are intended.
    fn expects_rejections(&self, resource: &ChangedResource, stats: &RolloutStats) -> bool {
        let key = &resource.key;
        let mut rows: Vec<_> = stats
            .rows_of(resource)
            .iter()
            .map(|(row, _)| RowName::from(*row))
            .collect();
        match key.kind {
            UseKind::Route => rows.push(RowName(key.name.to_string())),
            UseKind::Endpoint => {
                rows.push(RowName::from(&UseKey::new(
                    UseKind::Service,
                    key.name.clone(),
                )));
            }
            _ => {}
        }
        let mut needed = rows.into_iter().map(Approval::Rejections);
        needed.any(|approval| self.approvals.contains(&approval))
    }

    /// Whether an operator has accepted every change without a success, so that no traffic may ever
    /// come.
    pub(super) fn has_accepted_all(&self, stats: &RolloutStats) -> bool {
        let mut proofs = stats.changes.iter().map(|r| (stats.proof_of(r), r));
        !stats.changes.is_empty()
            && proofs.all(|(proof, resource)| match proof {
                Proof::NotNeeded => true,
                Proof::Succeeded => false,
                _ => self.is_accepted(proof, resource),
            })
    }
}

impl<'a> MissingProof<'a> {
    pub(super) fn new(step: &'a StepContext<'a>, stats: &'a RolloutStats) -> Self {
        let mut missing = Self {
            step,
            stats,
            open: Vec::new(),
        };
        // An earlier step leaves the proof to the later ones, unless nothing has succeeded yet.
        let needs_proof = step.is_last || !missing.has_success();
        if step.end_condition == EndCondition::Evidence && needs_proof {
            let all = stats.changes.iter().map(|r| (stats.proof_of(r), r));
            missing.open = all
                .filter(|(proof, r)| missing.is_open(*proof, r))
                .collect();
            missing.open.sort_by_key(|(proof, _)| *proof);
        }
        missing
    }

    fn is_open(&self, proof: Proof, resource: &ChangedResource) -> bool {
        let Self { step, stats, .. } = self;
        if matches!(proof, Proof::Succeeded | Proof::NotNeeded) || step.is_accepted(proof, resource)
        {
            return false;
        }
        if step.guard.error_ratio.get().is_none() {
            let [_, candidate] = stats.totals_of(resource);
            return candidate.uses == 0 && step.guard.min_requests > 0;
        }
        proof == Proof::Failing
            || step.guard.min_requests > 0 && !step.expects_rejections(resource, stats)
    }

    /// Whether any resource that the rollout creates or updates has succeeded on the candidate.
    fn has_success(&self) -> bool {
        let mut changes = self.stats.changes.iter();
        changes.any(|r| !r.is_deleted && self.stats.proof_of(r) == Proof::Succeeded)
    }

    /// Whether the step has stopped waiting for the open resources. `unmet` is what else it needs.
    pub(super) fn is_overdue(&self, unmet: Option<&Wait>) -> bool {
        let step = self.step;
        if self.open.is_empty() {
            return false;
        }
        if let Some(unmet) = unmet {
            let is_idle = unmet.is_for_traffic() && !self.has_success();
            return is_idle && step.has_clients && step.has_waited_long();
        }
        self.open.iter().all(|(proof, resource)| match proof {
            Proof::Unused if self.may_await_own_traffic(resource) => step.has_waited_long(),
            Proof::Unused => resource.key.kind == UseKind::Job || step.has_waited_briefly(),
            _ => step.has_waited_long(),
        })
    }

    /// Whether the requests so far may all be those of modules that only could call this service.
    fn may_await_own_traffic(&self, resource: &ChangedResource) -> bool {
        let is_module = |key: &UseKey| matches!(key.kind, UseKind::Module | UseKind::Function);
        matches!(resource.key.kind, UseKind::Service | UseKind::Endpoint)
            && !self.has_success()
            && self.stats.use_totals.keys().any(is_module)
    }

    /// Whether the rollout's settings accept all open resources. They never accept a failing one.
    pub(super) fn is_acceptable(&self) -> bool {
        self.step.accepts_untried && self.open.iter().all(|(proof, _)| *proof != Proof::Failing)
    }

    /// What resuming the rollout accepts.
    pub(super) fn approvals(&self) -> Vec<Approval> {
        let open = self.open.iter();
        open.map(|(proof, resource)| approval_for(*proof, &resource.key))
            .collect()
    }

    pub(super) fn pause_reason(&self) -> String {
        let mut parts = Vec::new();
        parts.extend(
            self.names(&[Proof::Failing])
                .map(|names| format!("only failures: {names}")),
        );
        let untried = self.names(&[Proof::LiveOnly, Proof::Unused]);
        parts.extend(untried.map(|names| format!("not tried: {names}")));
        parts.push("resume the rollout to accept that".to_owned());
        parts.join("; ")
    }

    /// Describes the most serious kind of missing proof.
    pub(super) fn wait(&self) -> Option<Wait> {
        let (proof, _) = self.open.first()?;
        let names = self.names(&[*proof])?;
        let detail = match proof {
            Proof::Failing => {
                format!("a success of {names}: so far, the candidate has only failures")
            }
            Proof::LiveOnly => {
                format!(
                    "a success of {names} on the candidate: so far, only the live version has one"
                )
            }
            _ => format!("a success of {names}: not tried yet"),
        };
        Some(Wait::new("success", detail))
    }

    /// Returns a reason to wait if too few of the candidate's requests have used the change.
    pub(super) fn wait_for_exposure(&self) -> Option<Wait> {
        let Self { step, stats, .. } = self;
        if step.end_condition != EndCondition::Evidence
            || step.guard.min_requests == 0
            || step.has_waited_long()
            || !self.has_success()
        {
            return None;
        }
        let by_route = stats.exposed_requests.values();
        let exposed = by_route.map(|both| both[Version::Candidate as usize]).sum();
        let missing = step.guard.min_requests.saturating_sub(exposed);
        if missing > 0 {
            let detail = format!(
                "more requests that use the change on the candidate: {missing} of {} are missing",
                step.guard.min_requests
            );
            return Some(Wait::new("evidence", detail));
        }
        if !step.is_last || step.has_waited_briefly() {
            return None;
        }
        let mut routes = stats.exposed_requests.iter();
        let (route, _) = routes.find(|(_, [live, candidate])| *live > 0 && *candidate == 0)?;
        let detail = format!("a request on the candidate for route {route}, which uses the change");
        Some(Wait::new("evidence", detail))
    }

    /// Lists the open resources that have one of these proofs.
    fn names(&self, proofs: &[Proof]) -> Option<String> {
        let matching = self.open.iter().filter(|(proof, _)| proofs.contains(proof));
        let mut names: Vec<_> = matching.map(|(_, r)| describe(self.stats, r)).collect();
        let more = names.len().saturating_sub(MAX_NAMES);
        names.truncate(MAX_NAMES);
        match (names.join(", "), more) {
            (list, _) if list.is_empty() => None,
            (list, 0) => Some(list),
            (list, more) => Some(format!("{list} and {more} more")),
        }
    }
}

/// Names a resource, and the part that has failed if that is something narrower.
fn describe(stats: &RolloutStats, resource: &ChangedResource) -> String {
    let whole = &resource.key;
    match stats.failing_part(resource) {
        part if part == whole => whole.to_string(),
        part if part.kind == whole.kind && part.name == whole.name => part.to_string(),
        part => format!("{whole} ({part})"),
    }
}

fn approval_for(proof: Proof, key: &UseKey) -> Approval {
    match proof {
        Proof::Failing => Approval::Failures(key.into()),
        _ => Approval::Untried(key.into()),
    }
}
