//! Compiles the candidates of rollouts. A candidate shares everything that it does not change with the live version,
//! and keeps the state of its own parts from one snapshot to the next.

use super::super::split::Split;
use super::super::split::shadow::Shadows;
use super::{Artifacts, Compiler, Problem, Snapshot};
use dgate_model::resource::rollout::{Rollout, Status};
use dgate_model::resource::{Key, Kind, State};
use std::borrow::Cow;
use std::collections::HashSet;
use std::sync::Arc;

/// Why the candidate of a rollout cannot serve requests.
pub enum CandidateError {
    Invalid(Vec<Problem>),
    /// No route differs from the live version.
    NoRoute,
}

impl Compiler {
    /// Adds the candidates of a state to its snapshot.
    pub(super) fn add_candidates(
        &self,
        live: &mut Snapshot,
        state: &State,
        previous: Option<&Snapshot>,
    ) {
        for rollout in state.active_rollouts() {
            match self.candidate(&live.artifacts, state, rollout, previous) {
                Ok((split, artifacts)) => {
                    live.splits.push(Arc::new(split));
                    live.candidate_artifacts.insert(rollout.id, artifacts);
                }
                Err(error) => drop(live.candidate_errors.insert(rollout.id, error)),
            }
        }
        live.splits.sort_by_key(|split| Arc::as_ptr(&split.live));
        live.shadows = Shadows::new(&live.splits, previous.map(|p| &p.shadows));
    }

    fn candidate(
        &self,
        live: &Artifacts,
        state: &State,
        rollout: &Arc<Rollout>,
        previous: Option<&Snapshot>,
    ) -> Result<(Split, Artifacts), CandidateError> {
        let older = previous.and_then(|previous| previous.split_with_id(rollout.id));
        let reusable = live.reusable_for_candidate(rollout.id, previous);
        let compiled =
            self.compile_resources(&state.candidate(rollout), Some(&reusable), Some(live));
        let artifacts = compiled.map_err(CandidateError::Invalid)?.artifacts;
        let table =
            |artifacts: &Artifacts| artifacts.tables.get(&rollout.settings.namespace).cloned();
        let live = table(live).ok_or(CandidateError::NoRoute)?;
        let candidate = table(&artifacts).ok_or(CandidateError::NoRoute)?;
        if Arc::ptr_eq(&live, &candidate) {
            return Err(CandidateError::NoRoute);
        }
        Ok((
            Split::new(rollout.clone(), live, candidate, older),
            artifacts,
        ))
    }
}

impl Snapshot {
    fn split_with_id(&self, id: u64) -> Option<&Split> {
        let found = self.splits.iter().find(|split| split.rollout.id == id);
        found.map(|split| &**split)
    }

    /// The parts that the next state can reuse, including those of the candidates that it completes.
    pub(super) fn reusable_for(&self, next: &State) -> Cow<'_, Artifacts> {
        let status = |split: &Split| Some(next.rollouts().get(&split.rollout.id)?.status);
        let completed = self
            .splits
            .iter()
            .filter(|split| status(split) == Some(Status::Completed));
        completed.fold(Cow::Borrowed(&self.artifacts), |artifacts, split| {
            Cow::Owned(artifacts.with_candidate(split, self))
        })
    }
}

impl Artifacts {
    /// Whether the candidate of a rollout has become the live version.
    pub(crate) fn has_completed(&self, id: u64) -> bool {
        let rollout = self.state.rollouts().get(&id);
        rollout.is_some_and(|rollout| rollout.status == Status::Completed)
    }

    /// The parts that the candidate of a rollout can reuse: these of the live version, and its own in `previous`.
    pub(super) fn reusable_for_candidate(
        &self,
        id: u64,
        previous: Option<&Snapshot>,
    ) -> Cow<'_, Self> {
        if let Some(previous) = previous
            && let Some(older) = previous.split_with_id(id)
        {
            return Cow::Owned(self.with_candidate(older, previous));
        }
        Cow::Borrowed(self)
    }

    /// A copy in which the resources of a rollout have the parts of its candidate.
    fn with_candidate(&self, split: &Split, snapshot: &Snapshot) -> Self {
        let mut all = self.clone();
        let candidate = snapshot.artifacts_of(Some(split.rollout.id));
        let namespace = &split.rollout.settings.namespace;
        let keys: HashSet<Key> = split.rollout.keys().collect();
        all.is_mixed = true;
        if let Some(routes) = candidate.routes.get(namespace) {
            all.candidate_routes
                .insert(namespace.clone(), routes.clone());
        }
        for key in &keys {
            all.plugins.take_from(&candidate.plugins, key);
        }
        for (name, service) in candidate
            .services
            .get(namespace)
            .into_iter()
            .flat_map(|all| all.iter())
        {
            if keys.contains(&Key::new(Kind::Service, &**namespace, &**name)) {
                all.services
                    .update(namespace, |all| all.insert(name.clone(), service.clone()));
            }
        }
        // After a change of another module, the candidate's modules are compiled again: that one has to be the same
        // object in both versions.
        let other_modules = |artifacts: &Self| {
            let stored = artifacts
                .modules
                .get(namespace)
                .into_iter()
                .flat_map(|m| &m.stored);
            let others = stored.filter(|stored| !keys.contains(&stored.spec.key()));
            others.map(Arc::as_ptr).collect::<Vec<_>>()
        };
        if let Some(modules) = candidate.modules.get(namespace)
            && other_modules(candidate) == other_modules(self)
        {
            all.modules.insert(namespace.clone(), modules.clone());
        }
        all
    }
}
