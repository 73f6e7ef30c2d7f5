//! Compiles rollout candidates. A *candidate* is a namespace with a rollout's changes applied, and
//! a `Split` divides traffic between it and the live version. A candidate shares all unchanged
//! compiled resources (`Artifacts`) with the live version, and its own artifacts keep their state
//! across snapshots.
//!
//! A candidate's first compilation covers every resource in its namespace. Later compilations are
//! incremental.

use super::super::split::Split;
use super::super::split::shadow::Shadows;
use super::rollout_changes::{changed_modules, changed_resources, reconfigured_modules};
use super::{Artifacts, Compiler, Problem, Snapshot, secrets};
use dgate_model::problem::CompileReason;
use dgate_model::resource::rollout::{Rollout, Status};
use dgate_model::resource::{Key, Kind, State, Stored};
use std::borrow::Cow;
use std::collections::HashSet;
use std::sync::Arc;

/// Why the candidate of a rollout cannot serve requests.
pub enum CandidateError {
    Invalid(Vec<Problem>),
    /// No route differs from the live version.
    NoRoute,
}

/// The versions from which a candidate is compiled.
#[derive(Clone, Copy)]
pub(super) struct CandidateOrigin<'a> {
    /// The live version, with which the candidate shares state such as rate limit counters.
    pub(super) live: &'a Artifacts,
    /// The same candidate in the previous snapshot.
    pub(super) previous_version: Option<&'a Artifacts>,
}

impl<'a> CandidateOrigin<'a> {
    pub(super) fn new(
        live: &'a Artifacts,
        rollout: &Rollout,
        previous: Option<&'a Snapshot>,
    ) -> Self {
        let previous_version =
            previous.and_then(|previous| previous.candidate_artifacts.get(&rollout.id));
        Self {
            live,
            previous_version,
        }
    }

    /// The resources of the candidate.
    pub(super) fn state(&self, rollout: &Rollout) -> State {
        self.live.state.candidate(
            rollout,
            self.previous_version
                .map(|previous_version| &previous_version.state),
        )
    }
}

impl Compiler {
    /// Adds the candidates of a state to its snapshot.
    pub(super) fn add_candidates(
        &self,
        reason: CompileReason,
        live: &mut Snapshot,
        state: &State,
        previous: Option<&Snapshot>,
    ) {
        for rollout in state.active_rollouts() {
            match self.candidate(reason, &live.artifacts, rollout, previous) {
                Ok((split, artifacts)) => {
                    live.splits.push(Arc::new(split));
                    live.candidate_artifacts.insert(rollout.id, artifacts);
                }
                Err(error) => {
                    live.candidate_errors.insert(rollout.id, error);
                    let earlier = previous
                        .into_iter()
                        .flat_map(|previous| previous.splits().chain(&previous.outdated_splits));
                    let last = earlier.filter(|split| split.rollout.id == rollout.id);
                    live.outdated_splits.extend(last.cloned());
                }
            }
        }
        live.splits.sort_by_key(|split| Arc::as_ptr(&split.live));
        live.shadows = Shadows::new(&live.splits, previous.map(|p| &p.shadows));
    }

    fn candidate(
        &self,
        reason: CompileReason,
        live: &Artifacts,
        rollout: &Arc<Rollout>,
        previous: Option<&Snapshot>,
    ) -> Result<(Split, Artifacts), CandidateError> {
        let previous_version = previous.and_then(|previous| previous.split_with_id(rollout.id));
        let mut reusable = live.reusable_for_candidate(rollout.id, previous);
        let mut origin = CandidateOrigin::new(live, rollout, previous);
        let state = origin.state(rollout);
        // If the live version gained its first route whose modules can select a service, it has
        // just compiled the set of selectable services. Recompile the whole candidate so that it
        // shares this set.
        let namespace = &rollout.settings.namespace;
        if live.has_service_selecting_route(namespace)
            && previous
                .is_some_and(|previous| !previous.artifacts.has_service_selecting_route(namespace))
        {
            origin.previous_version = None;
        }
        // A live change can alter which modules need engines of their own in the candidate.
        if let Some(previous) = previous
            && let Some(older) = previous.candidate_artifacts.get(&rollout.id)
            && let Some(modules) = live.modules.get(namespace)
            && let Some(older_modules) = previous.artifacts.modules.get(namespace)
            && (modules.generations != older_modules.generations
                || reconfigured_modules(rollout, live, &state)
                    != reconfigured_modules(rollout, &previous.artifacts, &older.state))
        {
            origin.previous_version = None;
            reusable
                .to_mut()
                .modules
                .insert(namespace.clone(), modules.clone());
        }
        let compiled = self.compile_resources(reason, &state, Some(&reusable), Some(origin));
        let artifacts = compiled.artifacts;
        let errors = artifacts.errors_since(live);
        if !errors.is_empty() {
            return Err(CandidateError::Invalid(errors));
        }
        let changes = changed_resources(rollout, live, &artifacts);
        let modules = changed_modules(rollout, live, &artifacts);
        let table = |artifacts: &Artifacts| artifacts.tables.get(namespace).cloned();
        let live = table(live).ok_or(CandidateError::NoRoute)?;
        let candidate = table(&artifacts).ok_or(CandidateError::NoRoute)?;
        if Arc::ptr_eq(&live, &candidate) {
            return Err(CandidateError::NoRoute);
        }
        Ok((
            Split::new(
                rollout.clone(),
                changes,
                modules,
                live,
                candidate,
                previous_version,
            ),
            artifacts,
        ))
    }
}

impl Snapshot {
    fn split_with_id(&self, id: u64) -> Option<&Split> {
        let found = self.splits.iter().find(|split| split.rollout.id == id);
        found.map(|split| &**split)
    }

    /// Returns the artifacts that `next` can reuse, including from the rollouts that it completes.
    pub(super) fn reusable_for(&self, next: &State) -> Cow<'_, Artifacts> {
        let status = |split: &Split| Some(next.rollouts().get(&split.rollout.id)?.status);
        let completed = self
            .splits
            .iter()
            .filter(|split| status(split) == Some(Status::Completed));
        let live = if self.artifacts.has_default_order_of(next) {
            Cow::Borrowed(&self.artifacts)
        } else {
            Cow::Owned(self.artifacts.without_chains())
        };
        completed.fold(live, |artifacts, split| {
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

    /// Returns the artifacts that a candidate can reuse: the live artifacts, overlaid with the
    /// candidate's own from `previous`.
    pub(super) fn reusable_for_candidate(
        &self,
        id: u64,
        previous: Option<&Snapshot>,
    ) -> Cow<'_, Self> {
        if let Some(previous) = previous
            && let Some(previous_version) = previous.split_with_id(id)
        {
            return Cow::Owned(self.with_candidate(previous_version, previous));
        }
        Cow::Borrowed(self)
    }

    /// Returns a copy that uses the candidate's artifacts for the resources that the rollout
    /// changes.
    fn with_candidate(&self, split: &Split, snapshot: &Snapshot) -> Self {
        let mut all = self.clone();
        let candidate = snapshot.artifacts_of(Some(split.rollout.id));
        let namespace = &split.rollout.settings.namespace;
        let keys: HashSet<Key> = split.rollout.keys().collect();
        all.has_candidate_artifacts = true;
        all.candidate_plugins = candidate.plugins.clone();
        if let Some(routes) = candidate.routes.get(namespace) {
            all.candidate_routes
                .insert(namespace.clone(), routes.clone());
        }
        for key in &keys {
            all.plugins.take_from(&candidate.plugins, key);
            if key.kind == Kind::Service
                && let Some(services) = candidate.services.get(namespace)
                && let Some((name, service)) = services.get_key_value(&*key.name)
            {
                all.services
                    .update(namespace, |all| all.insert(name.clone(), service.clone()));
            }
        }
        // If a module outside the rollout or one of its secrets has changed, the candidate's
        // modules must be recompiled so that both versions share the new instance.
        if let Some(modules) = candidate.modules.get(namespace)
            && secrets::are_same_versions(
                &candidate.other_modules(namespace, &keys),
                &self.other_modules(namespace, &keys),
            )
        {
            all.modules.insert(namespace.clone(), modules.clone());
        }
        all
    }

    /// The modules of a namespace and their secrets, except for those in `changed`.
    fn other_modules(&self, namespace: &str, changed: &HashSet<Key>) -> Vec<Arc<Stored>> {
        let mut found = Vec::new();
        let modules = self.state.of_kind_in_namespace(Kind::Module, namespace);
        for (_, module) in modules.filter(|(key, _)| !changed.contains(key)) {
            found.push(module.clone());
            for name in secrets::names_in_resource(module) {
                let key = Key::new(Kind::Secret, namespace, name);
                if !changed.contains(&key) {
                    found.extend(self.state.get(&key).cloned());
                }
            }
        }
        found
    }
}
