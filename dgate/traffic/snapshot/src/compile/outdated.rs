//! Collects outdated values: values that are errors in new input, but keep their meaning where they
//! are stored. The compiler reports them with `Compilation::report_outdated`, and a plugin with
//! `Setup::warn_outdated`.
//!
//! Compilation never fails because of them. `dgate-control` rejects new input that adds one, and
//! the others are listed in a condition.

use super::errors::{Finding, KnownFindings, ValueSource};
use super::{Artifacts, Compilation, Snapshot};
use dgate_core::internal::secrets::{Scope, hide};
use dgate_model::problem::{Problem, Warning};
use dgate_model::resource::{Key, PLUGIN_RECORDS, Spec};
use std::collections::BTreeSet;
use std::sync::Arc;

const HANDLERS_LAST: &str = "`request_handlers: last` also moves guards behind the entries that they protect: \
    remove it, and add `export const position = \"last\";` to each module whose handler serves content, \
    or `export const position = \"listed\";` if it only guards or prepares the later entries";

impl Compilation<'_> {
    /// Reports an outdated value, also as a warning. Every compilation in which the resource counts
    /// as changed must report it again, even if it reuses the resource's artifact.
    pub(super) fn report_outdated(&mut self, problem: Problem) {
        let key = problem.key.clone();
        let warning = Warning {
            key: key.clone(),
            detail: problem.detail.clone(),
        };
        let artifacts = &mut self.artifacts;
        artifacts
            .likely_mistakes
            .update(&key, |all| all.push(warning));
        artifacts
            .outdated
            .update(&key, |all| Arc::make_mut(all).push(problem));
    }

    /// Reports the outdated values that do not depend on other resources.
    pub(super) fn find_outdated_values(&mut self) {
        let state = self.state;
        for key in self.changes.keys() {
            let Some(stored) = state.get(key) else {
                continue;
            };
            if let Some((pointer, detail)) = outdated_value(&stored.spec) {
                self.report_outdated(Problem::invalid(key, pointer, detail));
            }
            if stored.spec.has_handlers_last() {
                self.report_outdated(Problem::invalid(key, "/request_handlers", HANDLERS_LAST));
            }
        }
    }
}

/// Returns the JSON pointer and the message.
fn outdated_value(spec: &Spec) -> Option<(&'static str, String)> {
    match spec {
        Spec::Namespace(namespace) if namespace.name == PLUGIN_RECORDS => {
            let detail =
                "this namespace is reserved for the records of plugins: choose another name";
            Some(("/name", detail.to_owned()))
        }
        Spec::Collection(collection) => {
            Some(("/schema", collection.recursion_problem()?.to_owned()))
        }
        #[cfg(feature = "js")]
        Spec::Module(module) => Some(("/source", dgate_js::size_problem(module)?)),
        _ => super::list_lengths::outdated_length(spec),
    }
}

impl Snapshot {
    /// Returns the outdated values of the live version.
    pub fn outdated_values(&self) -> Vec<Problem> {
        let problems = self.outdated_values.get_or_init(|| {
            let live = &self.artifacts;
            let keys = live.keys_with_outdated_values(&Artifacts::default());
            let findings = keys.iter().flat_map(|key| live.outdated_values_of(key));
            findings.map(|finding| finding.problem).collect()
        });
        problems.clone()
    }

    /// Returns the outdated values that their resources did not contain in `before`, either live or
    /// in a rollout's candidate.
    pub fn outdated_values_since(&self, before: &Self) -> Vec<Problem> {
        let candidates = self.candidate_artifacts.keys().copied().map(Some);
        let mut added = Vec::new();
        for rollout in [None].into_iter().chain(candidates) {
            let version = self.artifacts_of(rollout);
            for key in version.keys_with_outdated_values(before.artifacts_of(rollout)) {
                let live = rollout.map(|_| &self.artifacts);
                let earlier = before
                    .candidate_artifacts
                    .values()
                    .chain([&before.artifacts]);
                let candidates = earlier.chain(live).map(|earlier| {
                    let mut known = KnownFindings::from_iter(earlier.outdated_values_of(&key));
                    known.subtract_from(version.outdated_values_of(&key))
                });
                added.extend(candidates.min_by_key(Vec::len).unwrap_or_default());
            }
        }
        added
    }
}

impl Artifacts {
    /// Returns the resources with outdated values, except those that are known to be unchanged since
    /// `before`.
    fn keys_with_outdated_values(&self, before: &Self) -> BTreeSet<Key> {
        let mut keys: BTreeSet<_> = self.outdated_combinations.keys().cloned().collect();
        for (key, _, now) in before.outdated.differences(&self.outdated, Arc::ptr_eq) {
            keys.extend(now.map(|_| key.clone()));
        }
        for (owner, plugin) in self.plugins.changed_in(&before.plugins) {
            if !plugin.declared.outdated.is_empty() {
                keys.insert(owner.cloned().unwrap_or_else(Key::globals));
            }
        }
        keys
    }

    fn outdated_values_of(&self, key: &Key) -> Vec<Finding<'_>> {
        let problems = self
            .outdated
            .get(key)
            .into_iter()
            .flat_map(|all| all.iter())
            .chain(self.outdated_combinations.get(key).into_iter().flatten());
        let mut findings: Vec<_> = problems.map(|problem| self.finding(problem)).collect();
        let owner = Some(key).filter(|key| !key.is_globals());
        for ((_, index), plugin) in self.plugins.all_of(owner) {
            let name = &plugin.usage.name;
            for error in &plugin.declared.outdated {
                let pointer = format!("/plugins/{index}/config{}", error.pointer());
                let detail = error.to_string();
                let detail = hide(&detail, Scope::Namespace(&key.namespace));
                let value = plugin.usage.config.pointer(error.pointer());
                let label = plugin.settings.display_name(name);
                findings.push(Finding {
                    problem: Problem::invalid(key, pointer, format!("plugin `{label}`: {detail}")),
                    source: ValueSource::Plugin { name, value },
                });
            }
        }
        findings
    }
}
