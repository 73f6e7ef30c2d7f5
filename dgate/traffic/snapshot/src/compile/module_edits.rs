//! Detects module edits that weaken `module/NAME` plugin entries: removing the `authenticate`
//! export, which would make routes public, and editing a module listed in a namespace's `plugins`,
//! which only administrators may change.

use super::secrets::are_same_versions;
use super::{Artifacts, Compiler, Snapshot};
use dgate_model::problem::{CompileReason, Problem};
use dgate_model::resource::{Key, Kind, State};
use std::collections::HashSet;
use std::sync::Arc;

impl Compiler {
    /// Reports modules that stop exporting `authenticate` between `current` and `next`, including
    /// in rollout candidates. `compiled` is the snapshot for `current`, or `None` at startup.
    pub fn lost_authentication(
        &self,
        current: &State,
        compiled: Option<&Snapshot>,
        next: &Snapshot,
    ) -> Vec<Problem> {
        let live = &next.artifacts;
        let mut problems = Vec::new();
        if let Some(compiled) = compiled {
            problems = find_lost_authentication(&compiled.artifacts, live);
        } else if lists_modules(current) {
            let stored = self.compile_only_modules(CompileReason::Stored, current, live, None);
            problems = find_lost_authentication(&stored, live);
        }
        for candidate in next.candidate_artifacts.values() {
            problems.extend(find_lost_authentication(live, candidate));
        }
        problems
    }
}

impl Snapshot {
    /// Returns the modules listed in a namespace's `plugins` that have changed since `before`, in
    /// the live version or a new rollout. A module also counts as changed when a module that it
    /// binds or shares engines with changes.
    pub fn edited_namespace_modules(&self, before: &Self) -> Vec<Key> {
        let mut keys = edited_namespace_modules(&before.artifacts, &self.artifacts);
        for (id, candidate) in &self.candidate_artifacts {
            if !before.candidate_artifacts.contains_key(id) {
                keys.extend(edited_namespace_modules(&self.artifacts, candidate));
            }
        }
        keys
    }
}

fn edited_namespace_modules(before: &Artifacts, after: &Artifacts) -> Vec<Key> {
    let mut keys = Vec::new();
    for (namespace, old, new) in before.modules.differences(&after.modules, Arc::ptr_eq) {
        // Rotating a secret is not an edit.
        if old
            .zip(new)
            .is_none_or(|(old, new)| are_same_versions(&old.stored, &new.stored))
        {
            continue;
        }
        let Some(owner) = after.state.get(&Key::namespace(namespace)) else {
            continue;
        };
        for name in owner
            .spec
            .plugins()
            .iter()
            .filter_map(|usage| usage.module())
        {
            let key = Key::new(Kind::Module, namespace.as_str(), name);
            // For a module that does not compile, any other module may be connected to it.
            let versions = before
                .module(namespace, name)
                .zip(after.module(namespace, name));
            let is_unchanged = versions.is_some_and(|(old, new)| Arc::ptr_eq(old, new));
            if !is_unchanged && before.state.get(&key).is_some() {
                keys.push(key);
            }
        }
    }
    keys
}

fn lists_modules(state: &State) -> bool {
    let mut entries = state.all().flat_map(|(_, stored)| stored.spec.plugins());
    entries.any(|usage| usage.module().is_some())
}

fn find_lost_authentication(before: &Artifacts, after: &Artifacts) -> Vec<Problem> {
    let mut problems = Vec::new();
    for (_, old, new) in before.modules.differences(&after.modules, Arc::ptr_eq) {
        let Some((old, new)) = old.zip(new) else {
            continue;
        };
        for stored in &old.stored {
            let module = stored.spec.key();
            let name = &module.name;
            if old.loses_authenticate(new, name)
                && let Some(owner) = owner_of_unchanged_entry(&before.state, &after.state, &module)
            {
                let detail = format!(
                    "module `{name}` no longer exports `authenticate`, but {owner} relies on it: restore the export, or remove or change the entry `module/{name}` in the same change"
                );
                problems.push(Problem::invalid(&module, "/source", detail));
            }
        }
    }
    problems
}

/// Returns the first resource that lists `module` with an unchanged configuration. Owners are not
/// compared, because the entry may have moved or its route may have been renamed.
fn owner_of_unchanged_entry(before: &State, after: &State, module: &Key) -> Option<Key> {
    let old_configs: HashSet<_> = entries(before, module)
        .into_iter()
        .map(|(_, config)| config)
        .collect();
    let (owner, _) = entries(after, module)
        .into_iter()
        .find(|(_, config)| old_configs.contains(config))?;
    Some(owner.clone())
}

/// Returns the owner and configuration of each plugin entry for `module`.
fn entries<'a>(state: &'a State, module: &'a Key) -> Vec<(&'a Key, &'a serde_json::Value)> {
    let mut found = Vec::new();
    for kind in [Kind::Namespace, Kind::Service, Kind::Route] {
        for (owner, stored) in state.of_kind_in_namespace(kind, &module.namespace) {
            let plugins = stored.spec.plugins().iter();
            let module_entries =
                plugins.filter(|usage| usage.module() == Some(module.name.as_str()));
            found.extend(module_entries.map(|usage| (owner, &usage.config)));
        }
    }
    found
}
